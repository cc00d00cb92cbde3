"""All nodes of three regions lose power, and start again without an operator."""

import contextlib

import pytest

from support.links import DirectLinks, Nodes
from support.meridian import create_table, get, insist, until

REGIONS = ["east", "west", "north"]
KEY = {"TableName": "stock", "Key": {"id": {"S": "counter"}}}
INCREMENT = {
    **KEY,
    "UpdateExpression": "ADD n :one",
    "ExpressionAttributeValues": {":one": {"N": "1"}},
    "ReturnValues": "ALL_NEW",
}


@pytest.fixture
def nodes(program, folder):
    """One node in each region with the default wait for a current region, and the global table `stock`."""
    nodes = Nodes(program, folder, DirectLinks(), REGIONS)
    nodes.found()
    create_table(nodes.endpoint(1), "stock")
    nodes.add_replicas("stock", REGIONS[1:])
    yield nodes
    nodes.stop()


def increment(endpoint):
    return int(insist(endpoint, "UpdateItem", INCREMENT)["Attributes"]["n"]["N"])


def has_count(nodes, node, count):
    item = insist(nodes.endpoint(node), "GetItem", KEY).get("Item")
    return item is not None and int(item["n"]["N"]) >= count


@pytest.mark.soak(minutes=1)
@pytest.mark.parametrize("missing", [None, 1, 3], ids=["all", "without-preferred", "without-last"])
def test_the_cluster_serves_after_a_cold_start(nodes, missing):
    count = max(increment(nodes.endpoint(1)) for _ in range(10))
    for node in nodes.ports:
        until(f"node {node} has the counter", lambda node=node: has_count(nodes, node, count))
    nodes.stop()

    for node in nodes.ports:
        if node != missing:
            nodes.start(node)
    with contextlib.ExitStack() as stack:
        router = nodes.start_router(stack, leave_after_ms=3000)
        after_start = increment(router)
        assert after_start > count

        if missing:
            nodes.start(missing)
        for node in nodes.ports:
            until(f"region {node} serves", lambda node=node: get(f"{nodes.endpoint(node)}/health/region"))
        assert increment(router) > after_start
