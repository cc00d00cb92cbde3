"""A partition that exceeds `split_bytes` and cannot split is reported."""

import pytest

from support.meridian import insist, put, until
from support.single_node import TABLE, SingleNode

pytestmark = pytest.mark.ci

OVERSIZED = "meridian_partitions_oversized"


def test_an_oversized_partition_is_reported_until_it_shrinks(program, folder):
    with SingleNode(program, folder / "node", "split_bytes = 65536") as node:
        node.create()
        put(node.url, TABLE, "large", size=200_000, ask=insist)
        until("the reason is logged", lambda: "it holds a single item" in node.log.read_text())
        assert node.metric(OVERSIZED) == 1
        insist(node.url, "DeleteItem", {"TableName": TABLE, "Key": {"id": {"S": "large"}}})
        until("the gauge is reset", lambda: node.metric(OVERSIZED) == 0)
        assert node.log.read_text().count("an oversized partition cannot split") == 1
