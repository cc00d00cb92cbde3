"""What many tables cost that nobody uses. They are made one after the other in a region of three nodes, and
fall asleep. Prints how long the first and the last ones took, what an idle node needs, how long the first
write to a table takes, and how soon a node is ready that is started again.

With --followed each table has point-in-time recovery and a replica in a second region. It also prints how
far archive and replica are behind while a node is away, and how long evacuation and failback take.

Usage: many_tables.py PROGRAM [TABLES] [--followed]
"""

import argparse
import json
import os
import signal
import statistics
import subprocess
import tempfile
import time

from meridian import cpu_seconds, create_table, get, insist, playground, put, resident_mb, until

TABLES = 2500
# So many tables are timed together.
SOME = 20
# For how long processor time is counted.
IDLE_S = 30
# With so many followed partitions awake, no more are made: all nodes share one machine.
AWAKE_MAX = 200


def timed(done):
    began = time.monotonic()
    done()
    return time.monotonic() - began


def median_ms(seconds):
    return f"{statistics.median(seconds) * 1000:.0f} ms"


def awake(node):
    """How many partitions of a node do not sleep."""
    lines = get(f"{node['admin']}/metrics").splitlines()
    shown = dict(line.rsplit(" ", 1) for line in lines if line.startswith("meridian_partitions"))
    return float(shown["meridian_partitions"]) - float(shown["meridian_partitions_asleep"])


def admin(program, folder, *words):
    command = [program, "admin", *words, "--cluster", f"{folder}/cluster.json", "--output", "json"]
    return json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout)


def make(url, name, followed):
    create_table(url, name)
    if followed:
        recovery = {"PointInTimeRecoverySpecification": {"PointInTimeRecoveryEnabled": True}}
        insist(url, "UpdateContinuousBackups", {"TableName": name, **recovery})
        insist(url, "UpdateTable", {"TableName": name, "ReplicaUpdates": [{"Create": {"RegionName": "b"}}]})


def show_lag(url, names, other):
    """How far the archive of some tables is behind, and all tables at a node of the other region."""

    def behind(name):
        shown = insist(url, "DescribeContinuousBackups", {"TableName": name})["ContinuousBackupsDescription"]
        return time.time() - shown["PointInTimeRecoveryDescription"]["LatestRestorableDateTime"]

    lines = get(f"{other['admin']}/metrics").splitlines()
    lags = [float(line.split()[-1]) for line in lines if line.startswith("meridian_replication_lag_ms")]
    print(f"behind at most: archive {max(map(behind, names)):.1f} s, replica {max(lags) / 1000:.1f} s")


def show_idle(nodes):
    before = [cpu_seconds(node["pid"]) for node in nodes]
    time.sleep(IDLE_S)
    used = [cpu_seconds(node["pid"]) - was for node, was in zip(nodes, before, strict=True)]
    print("an idle node:", ", ".join(f"{100 * s / IDLE_S:.1f} %" for s in used), "of a core,", end=" ")
    print(", ".join(f"{resident_mb(node['pid']):.0f} MB" for node in nodes), end="; ")
    print(f"{sum(map(awake, nodes)):.0f} replicas are awake", flush=True)


def measure(args, folder, nodes):
    url, names = nodes[0]["endpoint"], [f"table{n}" for n in range(args.tables)]
    some, away = names[:: max(1, args.tables // 40)], nodes[1]
    made = []
    for name in names:
        made.append(timed(lambda name=name: make(url, name, args.followed)))
        if args.followed and len(made) % SOME == 0:
            until("most partitions sleep", lambda: awake(nodes[0]) < AWAKE_MAX, 600)
    print(f"making a table: {median_ms(made[:SOME])}, the last: {median_ms(made[-SOME:])}", flush=True)
    until("all partitions sleep", lambda: not any(awake(node) for node in nodes), 600)
    show_idle(nodes)
    os.kill(away["pid"], signal.SIGTERM)
    until("the node has ended", lambda: not os.path.exists(f"/proc/{away['pid']}"))
    if args.followed:
        print("while a node is away")
        show_idle([node for node in nodes if node is not away])
        show_lag(url, some, nodes[-1])

    def start():
        admin(args.program, folder, "node", "start", str(away["id"]))
        until("it is ready", lambda: get(f"{away['admin']}/health/ready"), 600)

    print(f"a node that is started again is ready after {timed(start):.1f} s")
    first = [timed(lambda name=name: put(url, name, "a")) for name in some]
    print(f"the first write to a table: {median_ms(first)}", flush=True)
    for step in ["evacuate", "failback"] if args.followed else []:
        print(f"{step}: {admin(args.program, folder, 'region', step, 'a')['took_ms']} ms", flush=True)


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("program")
    parser.add_argument("tables", type=int, nargs="?", default=TABLES)
    parser.add_argument("--followed", action="store_true")
    args = parser.parse_args()
    shape = ["--regions", "a,b" if args.followed else "a", "--nodes-per-region", 3]
    with tempfile.TemporaryDirectory() as folder, playground(args.program, folder, *shape) as running:
        regions = json.loads(running.line)["regions"]
        measure(args, folder, [node for region in regions for node in region["nodes"]])


main()
