"""Kills the command and the executing node in each phase of the long operations on regions and nodes. Each
operation must end unaided, and the same command must then report its outcome."""

import contextlib
import os
import signal
import time

import pytest

from support.console import REGIONS, Visitor, playground
from support.meridian import has, insist, put, until
from support.operations import nodes, operations, restart, router_region, start
from support.servers import new_nodes

REGION = REGIONS[0]
TABLE = "music"


def operation(node, name):
    return next((one for one in operations(node) if one["id"] == name), {})


def in_phase(node, name, phase):
    found = operation(node, name)
    return found if found.get("state") == "Running" and phase in found["progress"] else None


@contextlib.contextmanager
def killed(cluster, node, name, phase, command):
    """Kills a command and the executor of its operation in a phase, and restarts that node afterwards."""
    found = until(f"{name} is at {phase!r}", lambda: in_phase(node, name, phase))
    victim = nodes(cluster)[found["executor"] or node["id"]]
    command.kill()
    os.kill(victim["pid"], signal.SIGKILL)
    began = time.monotonic()
    yield
    print(f"{name} ended {time.monotonic() - began:.1f} s after it was interrupted at {phase!r}")
    command.wait()
    restart(cluster, victim)


def await_end(cluster, name, state="Completed"):
    def ended():
        listed = cluster.admin("operations")["operations"]
        return next((one for one in listed if one["id"] == name and one["state"] != "Running"), None)

    found = until(f"{name} ends", ended, 180)
    assert found["state"] == state, found


@pytest.fixture
def cluster(program, folder):
    # With this latency, each phase lasts for several polls.
    with playground(program, folder, "--latency", "100ms", nodes=3) as started:
        started.create_global_table(TABLE)
        yield started


@pytest.mark.soak(minutes=3)
def test_interrupted_evacuation_and_failback(cluster):
    node = cluster.cluster["regions"][2]["nodes"][0]
    evacuate, failback = ("region", "evacuate", REGION), ("region", "failback", REGION)
    evacuation, recovery = f"evacuate/{REGION}", f"failback/{REGION}"
    for phase in ("", "frozen"):
        with killed(cluster, node, evacuation, phase, start(cluster, node, *evacuate)):
            await_end(cluster, evacuation)
            assert cluster.admin(*evacuate)["state"] == "Evacuated"
        cluster.admin(*failback)

    for phase in ("", "catching up", "listing", "handing"):
        cluster.admin("fault", "start", "pause-replication", "--region", REGION, "--for", "2m")
        put(cluster.endpoint(), TABLE, f"at {phase}", ask=insist)
        cluster.admin("region", "fail", REGION, "--force")
        cluster.admin("fault", "stop")
        with killed(cluster, node, recovery, phase, start(cluster, node, *failback)):
            await_end(cluster, recovery)
        first, second = cluster.admin(*failback), cluster.admin(*failback)
        assert first["unchanged"] and first["epoch"] == second["epoch"], (first, second)
        assert {"id": {"S": f"at {phase}"}} in [write["key"] for write in first["stranded"]]

    # Without a quorum in the target, the drain cannot complete before it is aborted.
    paused = [one["pid"] for one in cluster.cluster["regions"][1]["nodes"][1:]]
    try:
        for pid in paused:
            os.kill(pid, signal.SIGSTOP)
        put(cluster.endpoint(), TABLE, "undelivered", ask=insist)
        time.sleep(10)
        drain = start(cluster, node, *evacuate)
        until("the drain begins", lambda: in_phase(node, evacuation, "frozen"))
        with killed(cluster, node, evacuation, "undoing", start(cluster, node, *evacuate, "--abort")):
            for pid in paused:
                os.kill(pid, signal.SIGCONT)
            await_end(cluster, evacuation, "Cancelled")
    finally:
        for pid in paused:
            os.kill(pid, signal.SIGCONT)
    assert drain.wait() != 0
    assert cluster.admin(*evacuate, "--abort")["state"] == "Active"


@pytest.mark.soak(minutes=1)
def test_interrupted_table_move(cluster):
    node, name = cluster.cluster["regions"][2]["nodes"][2], f"move-tables/{REGION}"
    move = ("table", "move", TABLE, "--to", REGION)
    with killed(cluster, node, name, "", start(cluster, node, *move)):
        until("the move ends", lambda: not any(one["is_moving"] for one in routes(cluster)))
        put(cluster.endpoint(1), TABLE, "after", ask=insist)
    # The killed node may have led a partition, in which case the move can be rolled back.
    until("its outcome is listed", lambda: operation(node, name).get("ended_ms"))
    outcome = operation(node, name)
    assert (cluster.admin(*move)["took_ms"] is None) == (outcome["state"] == "Completed"), outcome
    assert [one["write_region"] for one in routes(cluster)] == [REGION]


def routes(cluster):
    return cluster.admin("table", "routes")["table_routes"]


@pytest.mark.soak(minutes=3)
def test_interrupted_rebuild(cluster, folder):
    regions = cluster.cluster["regions"]
    # This node has no vote in the global group, which needs all its other voters while the region is lost.
    node, name, rebuild = regions[2]["nodes"][2], f"rebuild/{REGION}", ("region", "rebuild", REGION)
    put(cluster.endpoint(1), TABLE, "kept", ask=insist)
    old = [one["pid"] for one in regions[0]["nodes"]]
    for new_id, phase in enumerate(("inviting", "region group", "are filled"), 101):
        for pid in old:
            os.kill(pid, signal.SIGKILL)
        old = [one.pid for one in new_nodes(cluster.program, folder, REGION, [new_id], seeds_of(node))]
        until("the region is Lost", lambda: cluster.admin("region", "fail", REGION))
        until("the survivors are equal", lambda: region(cluster).get("survivors_equal"))
        with killed(cluster, node, name, phase, start(cluster, node, *rebuild)):
            await_end(cluster, name)
        assert has(f"http://{region(cluster)['endpoints'][0]['client']}", TABLE, "kept")
        until("the router has returned", lambda: router_region(cluster.cluster) == REGION)
        again = cluster.admin(*rebuild)
        assert (again["nodes"], [table["name"] for table in again["tables"]]) == ([new_id], [TABLE])


def seeds_of(node):
    """In a playground, a node's peer port is 200 above its client port."""
    return [f"127.0.0.1:{int(node['endpoint'].rsplit(':', 1)[1]) + 200}"]


@pytest.mark.soak(minutes=2)
def test_interrupted_addition_of_a_region(cluster, folder):
    node = cluster.cluster["regions"][2]["nodes"][2]
    put(cluster.endpoint(), TABLE, "kept", ask=insist)
    for new_id, phase in enumerate(("inviting", "region group", "are filled"), 101):
        new = f"new-{new_id}"
        new_nodes(cluster.program, folder, new, [new_id], seeds_of(node))
        name, add = f"add-region/{new}", ("region", "add", new, "--tables", TABLE)
        with killed(cluster, node, name, phase, start(cluster, node, *add)):
            await_end(cluster, name)
        assert has(f"http://{region(cluster, new)['endpoints'][0]['client']}", TABLE, "kept")
        assert cluster.admin(*add)["nodes"] == [new_id]


def region(cluster, name=REGION):
    return next(one for one in cluster.admin("regions")["regions"] if one["name"] == name)


@pytest.mark.soak(minutes=1)
def test_interrupted_node_removal(program, folder):
    with playground(program, folder, regions=1, nodes=3) as cluster:
        cluster.create_global_table(TABLE)
        assert "it keeps them" in cluster.admin("node", "drain", 3)["warnings"][0]
        visitor = Visitor(cluster.url)
        until("the console lists the drain", lambda: "drain/3" in visitor.get("/operations").text)
        assert visitor.get("/review/cancel-operation", id="drain/3").status == 200
        assert visitor.post("/do/cancel-operation", id="drain/3", confirm="drain/3").status == 303
        await_end(cluster, "drain/3", "Cancelled")

        # Otherwise the phase can end between two polls.
        cluster.admin("fault", "start", "slow-disk", "--delay", "250ms", "--node", 2, "--for", "20s")
        node, remove = nodes(cluster)[1], ("node", "remove", 3)
        with killed(cluster, node, "remove-node/3", "holds", start(cluster, node, *remove)):
            # The two remaining voters need the killed node.
            pass
        await_end(cluster, "remove-node/3")
        assert cluster.admin(*remove)["state"] == "Removed"


@pytest.mark.soak(minutes=1)
def test_interrupted_node_addition_and_drain(program, folder):
    with playground(program, folder, regions=1, nodes=3) as cluster:

        def holders():
            partitions = cluster.admin("partition", "list", TABLE)["partitions"]
            return {holder for one in partitions for holder in one["replicas"]}

        cluster.create_global_table(TABLE)
        put(cluster.endpoint(), TABLE, "kept", ask=insist)
        cluster.admin("node", "start", 4)
        node = nodes(cluster)[1]
        for verb, words, outcome, is_done in [
            ("add-node/4", ("node", "add", 4), ("added", True), lambda: 4 in holders()),
            ("drain/3", ("node", "drain", 3), ("state", "Draining"), lambda: holders() == {1, 2, 4}),
        ]:
            cluster.admin(
                "fault", "start", "slow-disk", "--delay", "250ms", "--region", REGION, "--for", "10s"
            )
            with killed(cluster, node, verb, "", start(cluster, node, *words)):
                pass
            until(f"{verb} has moved the replicas", is_done, 180)
            assert outcome in cluster.admin(*words).items()
        assert has(cluster.endpoint(), TABLE, "kept")
