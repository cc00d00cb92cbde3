"""Measures RTO and RPO on the deployed cluster of `cluster.py`, and prints them as a Markdown table. Requires
root, and an otherwise idle machine.

The drills run at 100 writes, 100 reads and 20 updates of counters a second, which leaves two cores some
headroom. Beside them, an independent client writes 50 times a second through the router; its figure is the
longest gaps between two successful writes, as many as there are trials. A drill that does not pass ends its
row, and makes the exit status 1.

With `--load`, the rate is a fraction of the highest that the cluster serves to a global table through its
router, with as many strong reads as writes. The drill's own client needs CPU time too.
"""

import copy
import dataclasses
import itertools
import json
import pathlib
import shlex
import statistics
import subprocess
import sys
import time
from typing import Any

sys.path.append(str(pathlib.Path(__file__).resolve().parents[2]))

from support.drills.client import Load
from support.drills.deployment import argument_parser, deployed, enter_namespaces, recreate
from support.drills.drill import Drill
from support.drills.handle import TABLE, Cluster
from support.meridian import ROOT, until


@dataclasses.dataclass
class Row:
    title: str
    drill: list[object]
    trials: int = 5
    # A node that was slow is avoided for 30 s or more. A new cluster for each trial takes less time.
    needs_new_cluster: bool = False
    node_variables: str = ""


def region_loss(fault: str) -> list[object]:
    return ["region-loss", "--fault", fault]


def scenario(name: str) -> list[object]:
    return ["run", ROOT / f"deploy/drills/{name}.toml", "--yes"]


ROWS = {
    "kill": Row("`kill -9`", region_loss("kill"), trials=30),
    "nftables": Row("packets dropped by nftables", region_loss("blackhole-net")),
    "evacuation": Row("evacuation", ["evacuate"]),
    "crash": Row("injected `crash`", region_loss("kill")),
    "blackhole": Row("injected `blackhole`", region_loss("blackhole")),
    "slow-node": Row("one node is 200 ms slower", scenario("slow-node"), needs_new_cluster=True),
    "hung-node": Row("the disk of one node hangs", scenario("hung-node"), needs_new_cluster=True),
    "hung-disks": Row("all disks hang", region_loss("hung-disks")),
    "slow-disks": Row("all syncs take 600 ms", region_loss("slow-disks")),
    "full-disks": Row("all disks are full", region_loss("full-disks")),
    # Two cores cannot write 8 MiB/s on each of nine nodes, so this lowers the threshold for a busy disk.
    "busy-hung-disks": Row(
        "all disks hang while they are busy",
        [*region_loss("hung-disks"), "--item-bytes", 4000],
        node_variables="MERIDIAN_BUSY_DISK_BYTES_PER_S=131072",
    ),
}
# Every trial compares the whole table, so long drills slow down.
TRIALS_PER_DRILL = 5
RATE = 100
OPTIONS = "--update-rate 20 --warmup 2s --cooldown 1s"
PEAK_TABLE = "peak"
# The columns with a median and a maximum, and those with a total over all trials.
DISTRIBUTIONS = {
    "rto_ms": "RTO, ms",
    "independent_gap_ms": "independent client's gap, ms",
    "rpo_ms": "RPO, ms",
    "rpo_writes": "RPO, writes",
    "failed": "failed requests",
    "unknown": "unknown outcomes",
}
TOTALS = {"lost": "lost writes", "lost_updates": "lost updates"}


def cluster_options(cluster: Cluster, row: str) -> list[str]:
    """Without pids and --stop-node, a drill injects its faults through the admin API."""
    if row == "kill":
        return [*cluster.options, "--stop-node", cluster.stop_node, "--start-node", cluster.start_node]
    if row != "nftables":
        return cluster.options
    layout, file = copy.deepcopy(cluster.layout), cluster.folder / "cluster-with-pids.json"
    for region in layout["regions"]:
        for node in region["nodes"]:
            node["pid"] = cluster.pid(node["id"])
    file.write_text(json.dumps(layout))
    return ["--cluster", str(file), "--cluster-secret-file", str(cluster.secret_file)]


def peak_rate(cluster: Cluster) -> float:
    """The most writes a second, beside as many reads. It leaves a table behind."""

    def bench(seconds: int) -> float:
        command = [cluster.program, "bench", "--endpoint", cluster.layout["router"], "--output", "json"]
        command += ["--table", PEAK_TABLE, "--closed", "--clients", "128", "--duration", f"{seconds}s"]
        return json.loads(subprocess.check_output(command, env=cluster.environment))["ok"] / seconds / 2

    def is_global() -> bool:
        replicas = cluster.client().call("DescribeTable", table)["Table"].get("Replicas", [])
        return {it["RegionName"] for it in replicas if it["ReplicaStatus"] == "ACTIVE"} >= set(others)

    # The first run creates the table.
    bench(1)
    table, others = {"TableName": PEAK_TABLE}, cluster.regions[1:]
    updates = [{"Create": {"RegionName": region}} for region in others]
    cluster.client().call("UpdateTable", table | {"ReplicaUpdates": updates})
    until(f"the replicas of {PEAK_TABLE} are active", is_global, 120)
    return statistics.median(bench(3) for _ in range(3))


def run_drill(cluster: Cluster, row: str, count: int, more: list[str]) -> list[dict[str, Any]]:
    words = [*ROWS[row].drill, "--trials", count, *more]
    with Load(cluster.client(), TABLE) as load:
        with Drill(cluster, *words, options=cluster_options(cluster, row)) as drill:
            trials = drill.finish("passed")["trials"]
    trials = [trial | trial["measures"] for trial in trials]
    times = sorted(load.completed)
    gaps = sorted((1000 * (later - earlier) for earlier, later in itertools.pairwise(times)), reverse=True)
    for trial, gap in zip(trials, gaps, strict=False):
        trial["independent_gap_ms"] = gap
    return [{name: round(trial.get(name, 0)) for name in DISTRIBUTIONS | TOTALS} for trial in trials]


def print_table(results: dict[str, list[dict[str, Any]]]) -> None:
    titles = ["fault", "trials", *DISTRIBUTIONS.values(), *TOTALS.values()]
    print(
        f"Median / maximum over the trials; lost writes and updates are totals.\n\n| {' | '.join(titles)} |"
    )
    print("|---" * len(titles) + "|")
    for row, trials in results.items():
        cells = [ROWS[row].title, str(len(trials))]
        for name in DISTRIBUTIONS:
            values = [trial[name] for trial in trials]
            cells.append(f"{statistics.median(values):g} / {max(values)}")
        cells += [str(sum(trial[name] for trial in trials)) for name in TOTALS]
        print(f"| {' | '.join(cells)} |")


def main() -> None:
    parser = argument_parser(__doc__)
    defaults = [f"{name}={row.trials}" for name, row in ROWS.items()]
    parser.add_argument("rows", nargs="*", metavar="ROW[=TRIALS]", help=f"default: {' '.join(defaults)}")
    parser.add_argument("--options", default=OPTIONS, help=f"for each drill (default: {OPTIONS})")
    rates = parser.add_mutually_exclusive_group()
    rates.add_argument("--rate", type=int, default=RATE, help=f"writes a second (default: {RATE})")
    rates.add_argument("--load", type=float, metavar="FRACTION", help="of the peak rate, such as 0.5")
    parser.add_argument("--json", type=pathlib.Path, metavar="FILE", help="also write the trials of each row")
    arguments = parser.parse_args()
    if arguments.load is not None and not 0 < arguments.load <= 1:
        parser.error("--load must be above 0 and at most 1")
    counts = {}
    for word in arguments.rows or defaults:
        row, _, count = word.partition("=")
        if row not in ROWS or not (count or "1").isdigit():
            parser.error(f"{word} is not of the form {defaults[0]}, with a row of {', '.join(ROWS)}")
        counts[row] = int(count or ROWS[row].trials)
    with deployed(arguments.program, enter_namespaces()) as cluster:
        results: dict[str, list[dict[str, Any]]] = {}
        # The state to which a drill must return the cluster; None while the cluster is new.
        before, is_spent = None, False
        rate = arguments.rate
        if arguments.load:
            peak = peak_rate(cluster)
            rate, is_spent = max(1, round(arguments.load * peak)), True
            print(f"The drills send {rate} writes and reads a second each, of a peak of {peak:.0f}.\n")
        options, failed = ["--rate", str(rate), *shlex.split(arguments.options)], []
        try:
            for row, count in counts.items():
                size = 1 if ROWS[row].needs_new_cluster else TRIALS_PER_DRILL
                for done in range(0, count, size):
                    started = time.monotonic()
                    if is_spent or ROWS[row].node_variables:
                        recreate(cluster, ROWS[row].node_variables)
                        before = None
                    if before is None:
                        cluster.create_table()
                        before = cluster.healthy_state()
                    try:
                        trials = run_drill(cluster, row, min(size, count - done), options)
                    except AssertionError as error:
                        print(f"{row}: {error}", file=sys.stderr)
                        failed.append(row)
                        is_spent = True
                        break
                    results.setdefault(row, []).extend(trials)
                    print(f"{row}, {time.monotonic() - started:.0f} s: {json.dumps(trials)}", file=sys.stderr)
                    is_spent = ROWS[row].needs_new_cluster or bool(ROWS[row].node_variables)
                    if not is_spent:
                        cluster.expect_state(before)
        finally:
            print_table(results)
            if arguments.json:
                arguments.json.write_text(json.dumps({ROWS[row].title: results[row] for row in results}))
        if failed:
            sys.exit(f"these rows are incomplete, because a drill did not pass: {', '.join(failed)}")


if __name__ == "__main__":
    main()
