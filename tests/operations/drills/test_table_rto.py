"""Drills and the monitor report the RTO of each application table to within 15 % or one probe interval of
the longest time for which an independent client of that table had no successful write.
"""

import contextlib
import itertools
import json
import subprocess
import time
from collections.abc import Iterator
from typing import Any

import pytest

from support.drills.client import Load
from support.drills.deployment import small_playground
from support.drills.drill import SHORT, Drill, check
from support.drills.handle import Cluster
from support.meridian import until

# `pinned` has a write region and `regional` has no replica. `idle` is like `orders`, but has no client.
LOADED = ("orders", "pinned", "regional")
CLIENT_RATE = 40
FAULTS = {"blackhole": 'fault = "blackhole"', "hung-disks": 'fault = "slow-disk"\nhang = true'}


@contextlib.contextmanager
def tables_under_load(cluster: Cluster) -> Iterator[dict[str, Load]]:
    for table in (*LOADED, "idle"):
        cluster.client().create_table(table, [] if table == "regional" else cluster.regions[1:])
    until("the table moves", lambda: cluster.admin("table", "move", "pinned", "--to", cluster.regions[0]))
    with contextlib.ExitStack() as held:
        yield {table: held.enter_context(Load(cluster.client(), table, CLIENT_RATE)) for table in LOADED}


def compare(report: dict[str, Any], loads: dict[str, Load], began: float) -> dict[str, Any]:
    """Checks the outages that began with the fault, and returns the results by table."""
    results, wrong = {one["table"]: one for one in report["tables"]}, []
    check(set(results) == {*LOADED, "idle"}, f"the report has the tables {list(results)}")
    for table, load in loads.items():
        pairs = itertools.pairwise(sorted(load.completed))
        gap_ms = 1000 * max(end - start for start, end in pairs if end > began - 1 and start < began + 5)
        rto_ms, interval_ms = results[table]["rto_ms"], results[table]["probe_interval_ms"]
        print(f"{table}: client {gap_ms:.0f} ms, report {rto_ms} ms, probed every {interval_ms} ms")
        # The client's own gap is too long by up to one of its periods.
        if rto_ms is None or abs(rto_ms - gap_ms) > max(0.15 * gap_ms, interval_ms) + 1000 / CLIENT_RATE:
            wrong.append(table)
    check(not wrong, f"the RTO of {wrong} differs from that of the client")
    check(results["idle"]["rto_ms"] is not None, f"a table without traffic: {results['idle']}")
    return results


@pytest.mark.soak(minutes=2)
@pytest.mark.parametrize("fault", FAULTS)
def test_a_drill_measures_each_table(program, folder, fault, seconds=20):
    scenario = folder / "scenario.toml"
    scenario.write_text(f'[[step]]\n{FAULTS[fault]}\nfor = "{seconds}s"\n')
    with small_playground(program, folder) as cluster:
        with tables_under_load(cluster) as loads:
            words = ["run", scenario, "--yes", "--trials", 1, "--rto-max", f"{seconds - 2}s", *SHORT]
            with Drill(cluster, *words) as drill:
                until("the fault begins", lambda: cluster.faults(cluster.regions[0]), 120)
                began = time.monotonic()
                report = drill.finish("objective_missed" if fault == "hung-disks" else "passed")
        results = compare(report, loads, began)
        check(results["regional"]["outcome"] == "unavailable", str(results["regional"]))
        # Hung disks do not make a region Lost, so its write regions do not move.
        check(results["pinned"]["is_met"] == (fault != "hung-disks"), str(results["pinned"]))
        check((results["idle"]["rpo_ms"], results["idle"]["stranded"]) == (0, 0), str(results["idle"]))
        check(cluster.client().call("Scan", {"TableName": "idle"})["Count"] == 0, "a probe wrote an item")


@pytest.mark.soak(minutes=2)
def test_the_monitor_measures_each_table(program, folder):
    with small_playground(program, folder) as cluster, contextlib.ExitStack() as held:
        loads, home = held.enter_context(tables_under_load(cluster)), cluster.regions[0]
        (node,), reports, log = cluster.nodes(home), folder / "outages", folder / "monitor.log"
        command = [cluster.program, "monitor", *cluster.options, "--report", reports, "--window", "3s"]
        output = held.enter_context(open(log, "w"))
        monitor = held.enter_context(subprocess.Popen(command, env=cluster.environment, stderr=output))
        held.callback(monitor.terminate)
        until("the monitor is ready", lambda: "monitor ready" in log.read_text(), 120)
        loads["orders"].wait_for_writes(5)
        earlier = set(reports.glob("*/report.json"))
        cluster.shell(cluster.stop_node, node["id"])
        began = time.monotonic()

        def outage() -> dict[str, Any]:
            files = sorted(set(reports.glob("*/report.json")) - earlier)
            return json.loads(files[0].read_text()) if files else {"tables": []}

        def result(table: str) -> dict[str, Any]:
            return next((one for one in outage()["tables"] if one["table"] == table), {})

        until("the write region moves", lambda: result("pinned").get("outcome") == "recovered", 120)
        check(result("regional")["outcome"] == "not_recovered", str(result("regional")))
        cluster.shell(cluster.start_node, node["id"])
        cluster.wait_until_ready(node)
        until("the failback succeeds", lambda: cluster.admin("region", "failback", home), 180)
        until("the regional table recovers", lambda: result("regional")["outcome"] == "recovered", 60)
        until("the RPO is known", lambda: result("idle")["rpo_ms"] == 0, 60)
        loads["regional"].wait_for_writes(1)
        compare(outage(), loads, began)

        def is_stored() -> bool:
            runs = json.loads(cluster.get(f"{node['admin']}/admin/runs"))["runs"]
            tables = [one for run in runs if run["region"] == home for one in run["tables"]]
            return any((one["table"], one["outcome"]) == ("regional", "recovered") for one in tables)

        until("the cluster has the updated outage", is_stored, 90)
