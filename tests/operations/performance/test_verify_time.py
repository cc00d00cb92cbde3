"""Times `verify` for a small global table on an idle playground of nine nodes."""

import json
import statistics
import subprocess
import time

import pytest

from support.figures import Figures
from support.meridian import create_table, get, has, insist, playground, put, until

TABLE = "small"


def verify_ms(program, folder, items):
    command = [program, "verify", TABLE, "--cluster", f"{folder}/cluster.json", "--output", "json"]
    began = time.monotonic()
    [table] = json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout)["tables"]
    assert (table["items"], len(table["regions"])) == (items, 3)
    return (time.monotonic() - began) * 1000


def is_asleep(node):
    lines = get(f"{node['admin']}/metrics").splitlines()
    shown = dict(line.rsplit(" ", 1) for line in lines if line.startswith("meridian_partitions"))
    return float(shown["meridian_partitions"]) == float(shown["meridian_partitions_asleep"]) > 0


def add_replica(url, region):
    def is_active():
        table = insist(url, "DescribeTable", {"TableName": TABLE})["Table"]
        states = {one["RegionName"]: one["ReplicaStatus"] for one in table.get("Replicas", [])}
        return table["TableStatus"] == states.get(region) == "ACTIVE"

    insist(url, "UpdateTable", {"TableName": TABLE, "ReplicaUpdates": [{"Create": {"RegionName": region}}]})
    until(f"the replica in {region} is active", is_active)


@pytest.mark.soak(minutes=2)
def test_verify_time(program, folder, items=100, limit_ms=1000):
    shape = ["--regions", "a,b,c", "--nodes-per-region", 3]
    with Figures() as figures, playground(program, folder, *shape) as running:
        nodes = [node for region in json.loads(running.line)["regions"] for node in region["nodes"]]
        url = nodes[0]["endpoint"]
        create_table(url, TABLE)
        for number in range(items):
            put(url, TABLE, str(number))
        for region in "bc":
            add_replica(url, region)
        until("every node serves it", lambda: all(has(node["endpoint"], TABLE, "0") for node in nodes))
        times = [verify_ms(program, folder, items) for _ in range(5)]
        figures.check("verify, median of 5", statistics.median(times), limit_ms, "ms")
        until("all partitions sleep", lambda: all(map(is_asleep, nodes)), 300)
        figures.check("verify of the sleeping table", verify_ms(program, folder, items), limit_ms, "ms")
