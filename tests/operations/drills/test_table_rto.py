"""Drills and the monitor report the RTO of each application table to within 15 % or one probe interval of
the longest time for which an independent client of that table had no successful write.

On a busy machine, probes time out that a client would await, and regions stall again. The RTO may then be
as long as the longest time without a prompt write.
"""

import contextlib
import itertools
import json
import time
from collections.abc import Iterator
from typing import Any

import pytest

from operations.drills.test_monitor import Monitor, running_monitor
from support.drills.client import Load
from support.drills.deployment import small_playground
from support.drills.drill import LIGHT, Drill, check
from support.drills.handle import TABLE, Cluster
from support.meridian import until

# `pinned` has a write region and `regional` has no replica. `idle` is like `orders`, but has no client.
LOADED = ("orders", "pinned", "regional")
CLIENT_RATE = 10
PROBE_TIMEOUT_MS = 1000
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
        prompt = itertools.pairwise(sorted([*load.prompt, max(load.completed)]))
        slow_ms = max(gap_ms, 1000 * max(end - start for start, end in prompt if end > began - 1))
        rto_ms, interval_ms = results[table]["rto_ms"], results[table]["probe_interval_ms"]
        print(f"{table}: client {gap_ms:.0f} to {slow_ms:.0f} ms, report {rto_ms} ms, interval {interval_ms}")
        # The client's own gap is too long by up to one of its periods.
        tolerance_ms = max(0.15 * gap_ms, interval_ms) + 1000 / CLIENT_RATE
        # A bound includes the latency of a probe, which is long on a busy machine.
        is_bound = results[table]["figures"]["rto_ms"]["kind"] == "at_most"
        excess_ms = PROBE_TIMEOUT_MS if is_bound else 0
        if rto_ms is None or not gap_ms - tolerance_ms <= rto_ms <= slow_ms + tolerance_ms + excess_ms:
            wrong.append(table)
    check(not wrong, f"the RTO of {wrong} differs from that of the client")
    check(results["idle"]["rto_ms"] is not None, f"a table without traffic: {results['idle']}")
    return results


def loss_of(region: str, monitor: Monitor) -> dict[str, Any]:
    losses = monitor.losses_of(region)
    return json.loads((losses[-1] / "report.json").read_text()) if losses else {"tables": []}


def result_of(table: str, report: dict[str, Any]) -> dict[str, Any]:
    return next((one for one in report["tables"] if one["table"] == table), {})


@pytest.mark.soak(minutes=2)
@pytest.mark.parametrize("fault", FAULTS)
def test_a_drill_measures_each_table(program, folder, fault, seconds=20):
    scenario = folder / "scenario.toml"
    scenario.write_text(f'[[step]]\n{FAULTS[fault]}\nfor = "{seconds}s"\n')
    with small_playground(program, folder) as cluster:
        with tables_under_load(cluster) as loads:
            words = ["run", scenario, "--yes", "--trials", 1, "--rto-max", f"{seconds - 2}s", *LIGHT]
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


@pytest.mark.soak(minutes=3)
def test_a_drill_counts_the_stranded_writes_of_an_automatic_failback(program, folder):
    # The second step gives the cluster time to fail the region back. The second trial begins at the
    # resulting epoch.
    scenario = folder / "scenario.toml"
    scenario.write_text(
        '[[step]]\nfault = "isolate"\nfor = "25s"\n'
        '[[step]]\nat = "45s"\nfault = "pause-replication"\nfor = "3s"\n'
    )
    with small_playground(program, folder) as cluster:
        cluster.client().create_table("orders", cluster.regions[1:])
        words = ["run", scenario, "--yes", "--trials", 2, *LIGHT]
        with Load(cluster.client(), "orders", CLIENT_RATE), Drill(cluster, *words) as drill:
            report = drill.finish("passed")
        for trial in report["trials"]:
            stranded = {one["table"]: one["stranded"] for one in trial["user_tables"]}
            check(stranded.get("orders", 0) > 0, f"the trial counted the stranded writes {stranded}")


@pytest.mark.soak(minutes=3)
def test_a_drill_accepts_two_automatic_failbacks_in_one_trial(program, folder):
    # The last step gives the cluster time for the second failback.
    scenario = folder / "scenario.toml"
    scenario.write_text(
        '[[step]]\nfault = "isolate"\nfor = "25s"\n'
        '[[step]]\nat = "50s"\nfault = "isolate"\nfor = "25s"\n'
        '[[step]]\nat = "95s"\nfault = "pause-replication"\nfor = "3s"\n'
    )
    with small_playground(program, folder) as cluster:
        cluster.client().create_table("orders", cluster.regions[1:])
        words = ["run", scenario, "--yes", "--trials", 1, *LIGHT]
        with Load(cluster.client(), "orders", CLIENT_RATE), Drill(cluster, *words) as drill:
            report = drill.finish("passed")
        stranded = {one["table"]: one["stranded"] for one in report["trials"][0]["user_tables"]}
        check(stranded.get("orders", 0) > 0, f"the trial counted the stranded writes {stranded}")


@pytest.mark.soak(minutes=2)
def test_the_monitor_measures_each_table(program, folder):
    with small_playground(program, folder) as cluster, contextlib.ExitStack() as held:
        loads, home = held.enter_context(tables_under_load(cluster)), cluster.regions[0]
        (node,), monitor = cluster.nodes(home), held.enter_context(running_monitor(cluster))
        loads["orders"].wait_for_writes(5)
        monitor.wait_until_quiet()
        cluster.shell(cluster.stop_node, node["id"])
        began = time.monotonic()

        def result(table: str) -> dict[str, Any]:
            return result_of(table, loss_of(home, monitor))

        until("the write region moves", lambda: result("pinned").get("outcome") == "recovered", 120)
        check(result("regional")["outcome"] == "not_recovered", str(result("regional")))
        cluster.shell(cluster.start_node, node["id"])
        cluster.wait_until_ready(node)
        until("the failback succeeds", lambda: cluster.admin("region", "failback", home), 180)
        until("the regional table returns", lambda: result("regional")["outcome"] == "unavailable", 60)
        until("the RPO is known", lambda: result("idle")["rpo_ms"] == 0, 60)
        loads["regional"].wait_for_writes(1)
        compare(loss_of(home, monitor), loads, began)
        # A write after the failback must not stretch the RPO over the whole outage.
        check(result("orders")["rpo_ms"] < result("regional")["rto_ms"] / 2, str(result("orders")))

        def is_stored() -> bool:
            runs = json.loads(cluster.get(f"{node['admin']}/admin/runs"))["runs"]
            tables = [one for run in runs if run["region"] == home for one in run["tables"]]
            return any((one["table"], one["outcome"]) == ("regional", "unavailable") for one in tables)

        until("the cluster has the updated outage", is_stored, 90)


@pytest.mark.soak(minutes=1)
def test_the_monitor_dates_a_stop_at_the_rpo_limit_from_its_beginning(program, folder, limit_s=5):
    with small_playground(program, folder, 1, "--regions", "home,standby") as cluster:
        cluster.create_table()
        cluster.run("admin", "table", "set-rpo", TABLE, f"{limit_s}s")
        with running_monitor(cluster) as monitor, Load(cluster.client(), TABLE, CLIENT_RATE) as load:
            (node,) = cluster.nodes("standby")
            load.wait_for_writes(5)
            monitor.wait_until_quiet()
            cluster.shell(cluster.stop_node, node["id"])
            began = time.monotonic()
            result = lambda: result_of(TABLE, loss_of("standby", monitor))
            until("the table stops", lambda: result().get("outcome") == "not_recovered", 120)
            cluster.shell(cluster.start_node, node["id"])
            until("the table recovers", lambda: result()["outcome"] == "recovered", 120)
            load.wait_for_writes(1)
            gap_ms, rto_ms = load.longest_gap_ms(since=began), result()["rto_ms"]
        print(f"client {gap_ms:.0f} ms, report {rto_ms} ms")
        check(abs(rto_ms - gap_ms) < 1000 * limit_s / 2, "the RTO differs from that of the client")
