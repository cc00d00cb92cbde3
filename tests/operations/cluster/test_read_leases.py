"""A leader that is stopped, replaced and resumed serves no stale read under its lease."""

import contextlib
import http.client
import json
import os
import re
import signal

import pytest

from support import console
from support.meridian import call, create_table, get, insist, until

KEY = {"id": {"S": "register"}}
READ = {"TableName": "registers", "Key": KEY, "ConsistentRead": True}


def write(endpoint, value):
    insist(endpoint, "PutItem", {"TableName": "registers", "Item": {**KEY, "v": {"N": str(value)}}})


def lease_reads(node):
    found = re.search(r"^meridian_lease_reads_total\S* (\d+)", get(node["admin"] + "/metrics"), re.M)
    return int(found[1]) if found else 0


def lease_holder(nodes):
    before = [lease_reads(node) for node in nodes]
    call(nodes[0]["endpoint"], "GetItem", READ)
    return next((node for node, count in zip(nodes, before, strict=True) if lease_reads(node) > count), None)


def connect(node):
    link = http.client.HTTPConnection(node["endpoint"].removeprefix("http://"), timeout=30)
    link.connect()
    return link


def replace_stopped_leaders(program, folder, trials):
    with console.playground(program, folder, "--partitions", 1, regions=1, nodes=3) as cluster:
        nodes, served = cluster.cluster["regions"][0]["nodes"], 0
        create_table(cluster.endpoint(), "registers")
        write(cluster.endpoint(), 0)
        for value in range(1, trials + 1):
            leader = until("a node serves reads under a lease", lambda: lease_holder(nodes))
            with contextlib.ExitStack() as stack:
                links = [stack.enter_context(contextlib.closing(connect(leader))) for _ in range(8)]
                os.kill(leader["pid"], signal.SIGSTOP)
                try:
                    write(next(node for node in nodes if node is not leader)["endpoint"], value)
                    # The reads wait in the sockets, so they race with the messages of the new leader.
                    for link in links:
                        headers = {"X-Amz-Target": "DynamoDB_20120810.GetItem"}
                        link.request("POST", "/", json.dumps(READ).encode(), headers)
                finally:
                    os.kill(leader["pid"], signal.SIGCONT)
                for response in (link.getresponse() for link in links):
                    if response.status == 200:
                        assert json.loads(response.read())["Item"]["v"] == {"N": str(value)}
                        served += 1
        print(f"{served} of {8 * trials} reads were served, none of them stale")
        assert served


@pytest.mark.ci
def test_a_resumed_leader_serves_no_stale_read(program, folder):
    replace_stopped_leaders(program, folder, 2)


@pytest.mark.soak(minutes=4)
def test_fifty_resumed_leaders(program, folder, trials=50):
    replace_stopped_leaders(program, folder, trials)
