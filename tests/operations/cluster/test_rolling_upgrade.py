"""Three regions of the previous release and their router are upgraded one by one under 100 writes a second,
rolled back, upgraded again and finalized. Clients that retry like the AWS SDKs see no failure, no
acknowledged write is lost, and all replicas are equal. Finalizing is refused while a node runs the old
binary, and afterwards the old binary is refused. The load includes a table with an RPO limit and a strong
table, and a backfill lasts from before the upgrade until after its finalization.
"""

import json
import pathlib
import subprocess

import pytest

from support.meridian import call, create_table, has, insist, put, until
from support.servers import NODES, REGIONS, Cluster, Load, Server, add_replica, all_items

RELEASED_FEATURE_LEVEL = 5
FEATURE_LEVEL = 6
WRITES_PER_RESTART = 50


def expect(is_true, what):
    if not is_true:
        raise AssertionError(f"expected: {what}")


def admin(program, tools, *words):
    command = [program, "admin", *words, *tools, "--output", "json"]
    return subprocess.run(command, text=True, capture_output=True)


def check_not_finalized(new, tools, old_node):
    """While a node is old, status shows it and finalizing is refused."""

    def names_the_node():
        refused = admin(new, tools, "upgrade", "finalize")
        expect(refused.returncode == 1, f"finalizing is refused: {refused}")
        return f"node {old_node} runs version" in refused.stderr

    until("finalizing names the old node", names_the_node)
    status = json.loads(admin(new, tools, "status").stdout)
    levels = {node["id"]: node.get("feature_level_max") for node in status["nodes"]}
    expect(status["feature_level"] == levels[old_node] < levels[1], f"mixed levels: {status}")


def check_old_is_refused(old, new, server):
    """The old program neither opens a node's data nor joins with an empty directory."""
    server.stop()
    config = pathlib.Path(f"{server.path}.toml")
    ended = subprocess.run([old, "serve", "--config", config], text=True, capture_output=True, timeout=60)
    is_explained = "older versions of Meridian" in ended.stderr or "start a newer version" in ended.stderr
    expect(ended.returncode != 0 and is_explained, f"a refusal: {ended}")
    empty = Server("serve", f"{server.path}-empty", config.read_text().replace("/data-", "/empty-"), None)
    empty.start(old)
    try:
        log = pathlib.Path(f"{empty.path}.log")
        until("its peers refuse the old program", lambda: "has to be upgraded" in log.read_text())
    finally:
        empty.stop()
    server.replace(new)


def create_bounded_and_strong_tables(old, endpoint, tools):
    create_table(endpoint, "bounded")
    add_replica(endpoint, REGIONS[1], "bounded")
    expect(admin(old, tools, "table", "set-rpo", "bounded", "30s").returncode == 0, "the limit is set")
    create_table(endpoint, "strong")
    strong, updates = {"TableName": "strong"}, [{"Create": {"RegionName": name}} for name in REGIONS[1:]]
    insist(endpoint, "UpdateTable", strong | {"MultiRegionConsistency": "STRONG", "ReplicaUpdates": updates})
    status = lambda: call(endpoint, "DescribeTable", strong)["Table"]["TableStatus"]
    until("the table is strong", lambda: status() == "ACTIVE", 120)
    return ["bounded", "strong"]


class Backfill:
    """A new replica in the second region, whose backfill a fault suspends."""

    TABLE = "filling"

    def __init__(self, old, endpoint, tools):
        self.endpoint, self.tools, self.written = endpoint, tools, set()
        nodes = json.loads(pathlib.Path(tools[1]).read_text())["regions"][1]["nodes"]
        self.replica = nodes[-1]["endpoint"]
        create_table(endpoint, self.TABLE)
        self.go_on(endpoint, 200)
        # The fault accepts only a global table.
        add_replica(endpoint, REGIONS[2], self.TABLE)
        fault = ["pause-replication", "--region", REGIONS[1], "--table", self.TABLE, "--for", "1h"]
        started = admin(old, tools, "fault", "start", *fault)
        expect(started.returncode == 0, f"the fault starts: {started.stderr}")
        update = {"TableName": self.TABLE, "ReplicaUpdates": [{"Create": {"RegionName": REGIONS[1]}}]}
        until("the replica is added", lambda: call(endpoint, "UpdateTable", update))

    def go_on(self, endpoint, count=5):
        for _ in range(count):
            identity = f"item-{len(self.written)}"
            put(endpoint, self.TABLE, identity, ask=insist)
            self.written.add(identity)

    def status(self):
        replicas = insist(self.endpoint, "DescribeTable", {"TableName": self.TABLE})["Table"]["Replicas"]
        return next(one["ReplicaStatus"] for one in replicas if one["RegionName"] == REGIONS[1])

    def finish(self, new):
        expect(until("the replica forwards", lambda: has(self.replica, self.TABLE, "item-0")), "an old item")
        self.go_on(self.replica)
        expect(self.status() == "CREATING", "the backfill is in progress")
        expect(admin(new, self.tools, "fault", "stop").returncode == 0, "the fault stops")
        until("the backfill ends", lambda: self.status() == "ACTIVE")
        for endpoint in self.endpoint, self.replica:
            expect(all_items(endpoint, table=self.TABLE) == self.written, "the replica has every item")


@pytest.mark.soak(minutes=2)
def test_rolling_upgrade(released, program, folder, held, other_nodes=1):
    """The first region has three nodes, and each of the others has `other_nodes`."""
    old, new = released, program
    sizes = dict.fromkeys(REGIONS, other_nodes) | {REGIONS[0]: NODES}
    faults = "allow_faults = true"
    cluster = Cluster.start(old, folder, held, regions=REGIONS, node_settings=faults, size=sizes)
    servers, endpoint, tools = cluster
    last_node, tables = len(servers) - 1, create_bounded_and_strong_tables(old, endpoint, tools)
    backfill = Backfill(old, endpoint, tools)

    def check(load, what, level):
        cluster.verify(new, load)
        assert cluster.admin(new, "status")["feature_level"] == level
        print(
            f"{what}: {len(load.acknowledged)} writes, none lost, no request failed, replicas equal; "
            f"the longest write with its read took {load.slowest_s:.1f} s"
        )

    for binary, what in ((new, "upgraded"), (old, "rolled back"), (new, "upgraded again")):
        with Load(endpoint, what, tables=tables) as load:
            for number, server in enumerate(servers, 1):
                if what == "upgraded" and number == last_node:
                    check_not_finalized(new, tools, last_node)
                server.replace(binary)
                load.go_on(WRITES_PER_RESTART)
                backfill.go_on(endpoint)
        check(load, what, RELEASED_FEATURE_LEVEL)

    with Load(endpoint, "finalized", tables=tables) as load:
        assert cluster.admin(new, "upgrade", "finalize")["raised"]
        load.go_on()
        backfill.finish(new)
        add_replica(endpoint, REGIONS[2], "bounded")
        check_old_is_refused(old, new, servers[1])
        load.go_on()
    check(load, "finalized", FEATURE_LEVEL)
