"""The router learns from real nodes where to send each key."""

import re

import pytest

from support import console
from support.meridian import create_table, get, put, until


def puts_served(node):
    counts = re.findall(
        r'^meridian_requests_total\{.*"PutItem".*\} (\d+)', get(node["admin"] + "/metrics"), re.M
    )
    return sum(map(int, counts))


@pytest.mark.ci
def test_the_router_sends_each_key_to_one_node(program, folder):
    with console.playground(program, folder, regions=1, nodes=3) as cluster:
        nodes = cluster.cluster["regions"][0]["nodes"]
        create_table(cluster.endpoint(), "orders")

        def only_server(key):
            before = [puts_served(node) for node in nodes]
            for _ in range(6):
                put(cluster.cluster["router"], "orders", key)
            served = [puts_served(node) - count for node, count in zip(nodes, before, strict=True)]
            return 6 in served and nodes[served.index(6)]["id"]

        for key in "abcdefgh":
            until(f"one node gets all writes of {key}", lambda key=key: only_server(key))
