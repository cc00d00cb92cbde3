"""Strong tables of an earlier release gain transactions, splits, time to live and balancing by finalizing."""

import json
import re
import subprocess
import time

import pytest

from support.meridian import Failed, call, create_table, has, insist, put, until
from support.servers import REGIONS, Cluster, Load, new_nodes
from support.transfers import TABLES, Transfers, transfer_request

# The feature level of these features.
LEVEL = 5
NEW_NODE = 100
TIMEOUT_S = 240
EXPIRY = {"TableName": TABLES[0], "TimeToLiveSpecification": {"Enabled": True, "AttributeName": "ends"}}


def create_strong_table(endpoint, table):
    create_table(endpoint, table)
    updates = [{"Create": {"RegionName": region}} for region in REGIONS[1:]]
    change = {"TableName": table, "MultiRegionConsistency": "STRONG", "ReplicaUpdates": updates}
    insist(endpoint, "UpdateTable", change)
    status = lambda: call(endpoint, "DescribeTable", {"TableName": table})["Table"]["TableStatus"]
    until(f"{table} is strong", lambda: status() == "ACTIVE", TIMEOUT_S)


def expect_refusals(endpoint):
    requests = {"TransactWriteItems": transfer_request("a", 1, "a"), "UpdateTimeToLive": EXPIRY}
    for operation, body in requests.items():
        with pytest.raises(Failed) as refused:
            insist(endpoint, operation, body)
        assert refused.value.status == 400, refused.value


@pytest.mark.soak(minutes=5)
def test_old_strong_tables_gain_the_new_features(released, program, folder, held):
    cluster = Cluster.start(released, folder, held, regions=REGIONS)
    if cluster.admin(released, "status").get("feature_level") not in range(2, LEVEL):
        pytest.skip("--released has no strong tables, or already has these features")
    endpoint = cluster.endpoint
    for table in TABLES:
        create_strong_table(endpoint, table)
    # No expiry entry is written with this item, so a sweep must find it.
    expired = {"id": {"S": "expired"}, "ends": {"N": str(int(time.time()) - 60)}}
    insist(endpoint, "PutItem", {"TableName": TABLES[0], "Item": expired})
    put(endpoint, TABLES[0], "kept", ask=insist)

    def partitions(region):
        listed = cluster.admin(program, "status", "--in", region)["partitions"]
        return [one for one in listed if one["region"] == region and one["table"] in TABLES]

    with Load(endpoint, "upgrade", tables=TABLES) as load:
        for server in cluster.servers:
            server.replace(program)
        load.go_on()
        expect_refusals(endpoint)
        assert cluster.admin(program, "upgrade", "finalize")["raised"]
        probe = transfer_request("probe", 1, "probe")
        until("transactions are accepted", lambda: call(endpoint, "TransactWriteItems", probe) is not None)
    regions = json.loads((folder / "cluster.json").read_text())["regions"]

    with Transfers([region["endpoints"] for region in regions]) as transfers:
        transfers.go_on()
        before = len(partitions(REGIONS[0]))
        for table, region in zip(TABLES, REGIONS, strict=False):
            cluster.admin(program, "partition", "split", table, "--in", region)
        for region in REGIONS:
            until(f"{region} lists the children", lambda at=region: len(partitions(at)) == 2 * before)
        transfers.go_on()

        insist(endpoint, "UpdateTimeToLive", EXPIRY)
        until("the item expires", lambda: not has(endpoint, TABLES[0], "expired"), TIMEOUT_S)
        until("the other item stays", lambda: has(endpoint, TABLES[0], "kept"))

        seeds = json.loads(re.search(r"(?m)^seeds = (.*)", (folder / "node-1.toml").read_text())[1])
        [node] = new_nodes(program, folder, REGIONS[1], [NEW_NODE], seeds)
        held.callback(node.wait)
        held.callback(node.kill)
        add = [program, "admin", "node", "add", str(NEW_NODE), *cluster.tools]
        until("the node is added", lambda: subprocess.run(add, capture_output=True).returncode == 0)
        votes = lambda one: NEW_NODE in one["replicas"] and NEW_NODE not in one["learners"]
        until("the new node has a voter", lambda: any(map(votes, partitions(REGIONS[1]))), TIMEOUT_S)
        transfers.go_on()
    cluster.verify(program, load)
