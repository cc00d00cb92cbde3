"""Checks the cost of many unused tables, whose partitions sleep: the time to create one, the resources of an
idle node, the restart of a node, and the first write to a table.

A *followed* table has point-in-time recovery and a replica in a second region. With such tables, the test
also checks the lag of the archive and the replica while a node is down, and times evacuation and failback.
Most limits are several times the values in `docs/reference/figures.md`, for up to as many tables as there.
"""

import json
import os
import signal
import statistics
import subprocess
import time

import pytest

from support.figures import Figures
from support.meridian import cpu_seconds, create_table, get, insist, playground, put, resident_mb, until

# The number of tables whose creation times form one median.
SOME = 20
# The test stops creating followed tables while this many partitions are awake: all nodes share one machine.
AWAKE_MAX = 200


def timed(done):
    began = time.monotonic()
    done()
    return time.monotonic() - began


def median_ms(seconds):
    return statistics.median(seconds) * 1000


def partition_gauges(node):
    lines = get(f"{node['admin']}/metrics").splitlines()
    return dict(line.rsplit(" ", 1) for line in lines if line.startswith("meridian_partitions"))


def awake(node):
    """How many partitions of a node do not sleep."""
    shown = partition_gauges(node)
    return float(shown["meridian_partitions"]) - float(shown["meridian_partitions_asleep"])


def await_sleep(nodes):
    until("all partitions sleep", lambda: not any(awake(node) for node in nodes), 600)


def admin(program, folder, *words):
    command = [program, "admin", *words, "--cluster", f"{folder}/cluster.json", "--output", "json"]
    return json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout)


def make(url, name, followed):
    create_table(url, name)
    if followed:
        recovery = {"PointInTimeRecoverySpecification": {"PointInTimeRecoveryEnabled": True}}
        insist(url, "UpdateContinuousBackups", {"TableName": name, **recovery})
        insist(url, "UpdateTable", {"TableName": name, "ReplicaUpdates": [{"Create": {"RegionName": "b"}}]})


def check_lag(figures, url, names, other):
    """How far the archive of some tables is behind, and all tables at a node of the other region."""

    def behind(name):
        shown = insist(url, "DescribeContinuousBackups", {"TableName": name})["ContinuousBackupsDescription"]
        return time.time() - shown["PointInTimeRecoveryDescription"]["LatestRestorableDateTime"]

    lines = get(f"{other['admin']}/metrics").splitlines()
    lags = [float(line.split()[-1]) for line in lines if line.startswith("meridian_replication_lag_ms")]
    figures.check("archive lag", max(map(behind, names)), 10, "s")
    figures.check("replication lag", max(lags) / 1000, 10, "s")


def check_idle(figures, nodes, seconds):
    before = [cpu_seconds(node["pid"]) for node in nodes]
    time.sleep(seconds)
    used = [cpu_seconds(node["pid"]) - was for node, was in zip(nodes, before, strict=True)]
    for node, cpu in zip(nodes, used, strict=True):
        figures.check(f"idle node {node['id']}, processor time", 100 * cpu / seconds, 10, "% of a core")
        figures.check(f"idle node {node['id']}, memory", resident_mb(node["pid"]), 300, "MB")


def measure(figures, program, folder, nodes, tables, followed, idle_seconds):
    url, names = nodes[0]["endpoint"], [f"table{n}" for n in range(tables)]
    some, away = names[:: max(1, tables // 40)], nodes[1]
    made = []
    for name in names:
        made.append(timed(lambda name=name: make(url, name, followed)))
        if followed and len(made) % SOME == 0:
            until("most partitions sleep", lambda: awake(nodes[0]) < AWAKE_MAX, 600)
    first_ms, last_ms = median_ms(made[:SOME]), median_ms(made[-SOME:])
    figures.check("creating one of the first tables", first_ms, 10_000 if followed else 1000, "ms")
    figures.check("creating one of the last tables", last_ms, 3 * first_ms + 100, "ms")
    # The gauges are updated periodically, so they may not count any of a few new tables yet.
    counted = lambda node: float(partition_gauges(node)["meridian_partitions"])
    until("the gauges count the tables", lambda: all(counted(node) >= tables for node in nodes))
    await_sleep(nodes)
    check_idle(figures, nodes, idle_seconds)
    figures.check("awake after the idle period", sum(map(awake, nodes)), 0, "replicas")
    os.kill(away["pid"], signal.SIGTERM)
    until("the node has ended", lambda: not os.path.exists(f"/proc/{away['pid']}"))
    if followed:
        print("while a node is down:")
        check_idle(figures, [node for node in nodes if node is not away], idle_seconds)
        check_lag(figures, url, some, nodes[-1])

    def start():
        admin(program, folder, "node", "start", str(away["id"]))
        until("it is ready", lambda: get(f"{away['admin']}/health/ready"), 600)

    figures.check("restart of a node", timed(start), 10, "s")
    if followed:
        await_sleep(nodes)
        for step, limit_s in [("evacuate", 15), ("failback", 30)]:
            figures.check(step, admin(program, folder, "region", step, "a")["took_ms"] / 1000, limit_s, "s")
        await_sleep(nodes)
    # These come last, because the archive lets a node put only two written partitions a minute back to sleep.
    first = [timed(lambda name=name: put(url, name, "a")) for name in some]
    figures.check("first write to a table", median_ms(first), 500, "ms")


def run(program, folder, tables, followed, idle_seconds):
    shape = ["--regions", "a,b" if followed else "a", "--nodes-per-region", 3, "--no-console"]
    with Figures() as figures, playground(program, folder, *shape) as running:
        nodes = [node for region in json.loads(running.line)["regions"] for node in region["nodes"]]
        measure(figures, program, folder, nodes, tables, followed, idle_seconds)


@pytest.mark.soak(minutes=2)
def test_plain_tables(program, folder, tables=250, idle_seconds=30):
    run(program, folder, tables, False, idle_seconds)


@pytest.mark.soak(minutes=3)
def test_followed_tables(program, folder, tables=20, idle_seconds=30):
    run(program, folder, tables, True, idle_seconds)
