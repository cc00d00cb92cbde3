"""Kills the command and the executing node in each phase of the long operations on regions and nodes. Each
operation must end unaided, and the same command must then report its outcome."""

import contextlib
import json
import os
import signal
import subprocess
import time

import pytest

from support.console import REGIONS, Visitor, playground
from support.meridian import get, has, insist, put, until
from support.servers import new_nodes

REGION = REGIONS[0]
TABLE = "music"


def nodes(cluster):
    listed = json.loads((cluster.data / "cluster.json").read_text())["regions"]
    return {node["id"]: node for region in listed for node in region["nodes"]}


def operation(node, name):
    listed = json.loads(get(f"{node['admin']}/admin/operations"))["operations"]
    return next((one for one in listed if one["id"] == name), {})


def start(cluster, node, *words):
    command = [cluster.program, "admin", "--endpoint", node["admin"], *map(str, words)]
    return subprocess.Popen(command, stdout=subprocess.DEVNULL)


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
    until("the node restarts", lambda: cluster.admin("node", "start", victim["id"]))
    until("it is ready", lambda: get(f"{victim['admin']}/health/ready"))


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
    with killed(cluster, node, evacuation, "", start(cluster, node, *evacuate)):
        await_end(cluster, evacuation)
        assert cluster.admin(*evacuate)["state"] == "Evacuated"
    cluster.admin(*failback)

    for phase in ("", "listing", "handing"):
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
    # In a playground, a node's peer port is 200 above its client port.
    seeds = [f"127.0.0.1:{int(node['endpoint'].rsplit(':', 1)[1]) + 200}"]
    old = [one["pid"] for one in regions[0]["nodes"]]
    for new_id, phase in enumerate(("inviting", "region group", "are filled"), 101):
        for pid in old:
            os.kill(pid, signal.SIGKILL)
        old = [one.pid for one in new_nodes(cluster.program, folder, REGION, [new_id], seeds)]
        until("the region is Lost", lambda: cluster.admin("region", "fail", REGION))
        until("the survivors are equal", lambda: region(cluster).get("survivors_equal"))
        with killed(cluster, node, name, phase, start(cluster, node, *rebuild)):
            await_end(cluster, name)
        assert has(f"http://{region(cluster)['endpoints'][0]['client']}", TABLE, "kept")
        again = cluster.admin(*rebuild)
        assert (again["nodes"], [table["name"] for table in again["tables"]]) == ([new_id], [TABLE])


def region(cluster):
    return next(one for one in cluster.admin("regions")["regions"] if one["name"] == REGION)


@pytest.mark.soak(minutes=1)
def test_interrupted_node_removal(program, folder):
    with playground(program, folder, regions=1, nodes=3) as cluster:
        cluster.create_global_table(TABLE)
        assert "it keeps them" in cluster.admin("node", "drain", 3)["warnings"][0]
        visitor = Visitor(cluster.url)
        until("the console lists the drain", lambda: "drain/3" in visitor.get("/operations").text)
        assert visitor.get("/review/cancel-operation", id="drain/3").status == 200
        assert visitor.post("/do/cancel-operation", id="drain/3", confirm="drain/3").status == 303
        until("the drain is cancelled", lambda: cluster.admin("operations")["operations"] == [])

        # Otherwise the phase can end between two polls.
        cluster.admin("fault", "start", "slow-disk", "--delay", "250ms", "--node", 2, "--for", "20s")
        node, remove = nodes(cluster)[1], ("node", "remove", 3)
        with killed(cluster, node, "remove-node/3", "holds", start(cluster, node, *remove)):
            # The two remaining voters need the killed node.
            pass
        await_end(cluster, "remove-node/3")
        assert cluster.admin(*remove)["state"] == "Removed"
