"""The router must not fail over without a failure. On a deployed cluster, under load and
with every processor busy, all nodes are restarted as in `docs/operations/maintenance.md` and the router
is paused with SIGSTOP, in rounds until the time is over. Neither heavy client workloads nor disks that are
equally slow in all regions may move traffic either.
"""

import concurrent.futures
import json
import os
import pathlib
import signal
import subprocess
import time
from typing import Any

import pytest

from support.drills.client import Load
from support.drills.deployment import deployed
from support.drills.drill import check
from support.drills.handle import TABLE, Cluster
from support.drills.heavy_load import HeavyLoad
from support.meridian import until

RATE = 100
# Both shorter and longer than the router's `leave_after_ms`.
PAUSES_S = (0.5, 3)
# Undisturbed load before each round.
STEADY_S = 15


def restart(cluster: Cluster, node: dict[str, Any]) -> None:
    """What `systemctl restart` does with the shipped unit, followed by the runbook's checks."""
    pid = cluster.pid(node["id"])
    os.kill(pid, signal.SIGTERM)
    until(f"node {node['id']} exits", lambda: not pathlib.Path(f"/proc/{pid}").exists())
    config = cluster.folder / f"node-{node['id']}.toml"
    subprocess.run([cluster.program, "serve", "--config", config, "--check-config"], check=True)
    cluster.shell(cluster.start_node, node["id"])
    cluster.wait_until_ready(node)

    def is_healthy() -> bool:
        check_no_moves(cluster, f"the restart of node {node['id']}")
        return cluster.admin("status")["healthy"]

    until("the cluster is healthy", is_healthy)


def pause_router(cluster: Cluster, seconds: float) -> None:
    assert cluster.router_pid is not None
    os.kill(cluster.router_pid, signal.SIGSTOP)
    time.sleep(seconds)
    os.kill(cluster.router_pid, signal.SIGCONT)


def check_no_failover(cluster: Cluster, load: Load, during: str, seconds: float = 2) -> None:
    """Lets the load run for a time, since a failover may follow its cause with a delay."""
    load.wait_for_writes(seconds)
    check_no_moves(cluster, during)


def check_no_moves(cluster: Cluster, during: str) -> None:
    moves = cluster.metrics(cluster.layout["router_admin"])["meridian_router_moves_total"]
    status = cluster.router()
    check(moves == 0 and status["region"] == cluster.regions[0], f"a failover during {during}: {status}")
    # The router would not use such a region in a later failover.
    abandoned = [region["name"] for region in status["regions"] if region["abandoned"]]
    check(not abandoned, f"the router abandoned {abandoned} during {during}")


def check_automation_is_on(cluster: Cluster) -> None:
    router = cluster.router()
    check(router["leave_degraded"] and router["follow_routers"], f"the router only reports: {router}")


def allow_imports(cluster: Cluster) -> None:
    statement = {"Effect": "Allow", "Action": ["s3:ListBucket", "s3:GetObject"], "Resource": "*"}
    policy = cluster.folder / "imports.json"
    policy.write_text(json.dumps({"Version": "2012-10-17", "Statement": statement}))
    cluster.admin("policy", "put", "imports", policy, "--user", "app")


def occupy_processors(seconds: float) -> None:
    """The loops end with the PID namespace, or else after their timeout."""
    for _ in os.sched_getaffinity(0):
        subprocess.Popen(["setsid", "timeout", str(seconds + 600), "sh", "-c", "while :; do :; done"])


def run_round(cluster: Cluster, load: Load) -> None:
    check_no_failover(cluster, load, "steady load", STEADY_S)
    for node in cluster.nodes():
        restart(cluster, node)
        check_no_failover(cluster, load, f"the restart of node {node['id']}")
    for seconds in PAUSES_S:
        pause_router(cluster, seconds)
        check_no_failover(cluster, load, f"a pause of the router for {seconds} s")


@pytest.mark.soak(minutes=12)
@pytest.mark.root(namespaces=True)
def test_no_failover(program, folder, minutes=10, nodes_per_region=3, router_extra=""):
    """At least one round runs, however small `minutes` is."""
    with deployed(program, folder, nodes_per_region, router_extra=router_extra) as cluster:
        cluster.create_table()
        started, seconds, rounds = time.monotonic(), 60 * minutes, 0
        occupy_processors(seconds)
        with Load(cluster.client(), TABLE, RATE) as load:
            while rounds == 0 or time.monotonic() < started + seconds:
                run_round(cluster, load)
                rounds += 1
                print(f"round {rounds}: no failover after {time.monotonic() - started:.0f} s", flush=True)
        print(f"{len(load.completed)} writes succeeded, {len(load.errors)} failed", *set(load.errors[:3]))


@pytest.mark.soak(minutes=4)
@pytest.mark.root(namespaces=True)
def test_single_node_regions(program, folder, minutes=2):
    """A restart is neither an outage nor a crash. The settings allow for the occupied processors."""
    settings = "leave_after_ms = 5000\nleave_refused_after_ms = 100\n"
    test_no_failover(program, folder, minutes, nodes_per_region=1, router_extra=settings)


@pytest.mark.soak(minutes=14)
@pytest.mark.root(namespaces=True)
def test_heavy_workloads(program, folder, minutes=10, nodes_per_region=3, scanners=32, items=20_000):
    """Parallel scans, a hot key and imports, during rolling restarts. Every node restarts at least once."""
    buckets = folder / "buckets"
    with deployed(program, folder, nodes_per_region, extra=f'bucket_dir = "{buckets}"\n') as cluster:
        check_automation_is_on(cluster)
        allow_imports(cluster)
        cluster.create_table()
        heavy = HeavyLoad(cluster.client(), TABLE, buckets, items, scanners)
        started, seconds, rounds = time.monotonic(), 60 * minutes, 0
        occupy_processors(seconds)
        with Load(cluster.client(), TABLE, RATE // 5) as load, heavy:
            while rounds == 0 or time.monotonic() < started + seconds:
                check_no_failover(cluster, load, "heavy load", STEADY_S)
                for node in cluster.nodes():
                    restart(cluster, node)
                    check_no_failover(cluster, load, f"heavy load and the restart of node {node['id']}")
                rounds += 1
                print(f"round {rounds}: no failover after {time.monotonic() - started:.0f} s", flush=True)
            heavy.await_successes()
        check_no_moves(cluster, "heavy load")
        print(f"succeeded: {dict(heavy.succeeded)}; failed: {dict(heavy.failed)}")


@pytest.mark.soak(minutes=3)
@pytest.mark.root(namespaces=True)
def test_all_regions_degraded(program, folder, seconds=30, nodes_per_region=3):
    """No region is better than the current one, so traffic stays."""
    with deployed(program, folder, nodes_per_region) as cluster:
        check_automation_is_on(cluster)
        cluster.create_table()

        def start_fault(region: str) -> None:
            cluster.admin(
                "fault", "start", "slow-disk", "--region", region, "--delay", "400ms", "--for", "10m"
            )

        def degraded() -> list[bool]:
            return [region["degraded"] for region in cluster.router()["regions"]]

        with Load(cluster.client(), TABLE, RATE // 5) as load:
            with concurrent.futures.ThreadPoolExecutor() as pool:
                list(pool.map(start_fault, cluster.regions))
            until("the router sees every region degraded", lambda: all(degraded()), 120)
            check_no_failover(cluster, load, "the degradation of all regions", seconds)
            check(all(degraded()), f"the fault did not last: {degraded()}")
            cluster.admin("fault", "stop")
            until("no region is degraded", lambda: not any(degraded()), 120)
            check_no_failover(cluster, load, "their recovery", 10)
