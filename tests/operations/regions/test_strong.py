"""Strong tables on a playground of three regions with a round trip of 60 ms.

The drill checks linearizability across regions, and its objective for the RPO is zero.
"""

import contextlib
import dataclasses
import json
import subprocess
import urllib.parse

import pytest

from support.drills.deployment import small_playground
from support.drills.drill import SHORT, Drill
from support.figures import Figures, median_ms
from support.meridian import call, create_table, free_ports, has, insist, put, until

ROUND_TRIP_MS = 60
RTO_MS_MAX = 2000
# In round trips, for a write in the leader's region and for a strong read anywhere.
LATENCY_MAX = 1.3


def step(fault, seconds, more=""):
    return f'[[step]]\nfault = "{fault}"\nfor = "{seconds}s"\n{more}\n'


# The region is marked Lost once clients have recovered. The `auto` policy could do so after the trial.
ISOLATION = step("isolate", 8) + '[[step]]\nat = "6s"\naction = "fail"\n'


def drill(cluster, *words, mode="strong"):
    """The report of a drill that must pass."""
    with Drill(cluster, *words, "--consistency", mode, "--yes") as running:
        return running.finish("passed")


def scenario(cluster, *steps):
    (cluster.folder / "scenario.toml").write_text("".join(steps))
    return ["run", cluster.folder / "scenario.toml"]


def make_strong(cluster, table):
    first, *others = endpoints = [cluster.nodes(region)[0]["endpoint"] for region in cluster.regions]
    create_table(first, table)
    updates = [{"Create": {"RegionName": region}} for region in cluster.regions[1:]]
    change = {"TableName": table, "MultiRegionConsistency": "STRONG", "ReplicaUpdates": updates}
    insist(first, "UpdateTable", change)
    status = lambda endpoint: call(endpoint, "DescribeTable", {"TableName": table})["Table"]["TableStatus"]
    until(f"{table} is strong", lambda: all(status(one) == "ACTIVE" for one in [*others, first]), 120)
    return endpoints


@pytest.mark.ci
def test_the_router_avoids_an_isolated_region(program, folder):
    with small_playground(program, folder) as cluster:
        before = cluster.healthy_state()
        lenient = ["--p99-limit", "900ms", "--recovery-timeout", "180s"]
        report = drill(cluster, *scenario(cluster, ISOLATION), "--trials", 1, *SHORT, *lenient)
        (trial,) = report["trials"]
        print(f"RTO {trial['rto_ms']:.0f} ms, {trial['failed']} failed, {trial['unknown']} unknown")
        assert trial["rpo_writes"] == trial["lost"] == 0
        assert report["summary"]["requests_across_regions"]["p50"] > 0
        assert cluster.metrics(cluster.layout["router_admin"])["meridian_router_resends_total"] > 0
        cluster.expect_state(before)


@contextlib.contextmanager
def without_last_region(cluster):
    """The cluster with a router and a cluster file that list only the other regions."""
    regions = cluster.layout["regions"][:-1]
    listen, admin = (f"127.0.0.1:{port}" for port in free_ports(2))
    config = f'listen = "{listen}"\nlisten_admin = "{admin}"\npreferred = "{cluster.regions[0]}"\n'
    for region in regions:
        config += f'[[regions]]\nname = "{region["name"]}"\n'
        for setting, field in ("endpoints", "endpoint"), ("admin_endpoints", "admin"):
            addresses = [urllib.parse.urlsplit(node[field]).netloc for node in region["nodes"]]
            config += f"{setting} = {json.dumps(addresses)}\n"
    (cluster.folder / "router.toml").write_text(config)
    file = cluster.folder / "served.json"
    layout = {"router": f"http://{listen}", "router_admin": f"http://{admin}", "regions": regions}
    file.write_text(json.dumps(layout))
    with subprocess.Popen([cluster.program, "router", "--config", cluster.folder / "router.toml"]) as router:
        try:
            yield dataclasses.replace(cluster, file=file)
        finally:
            router.terminate()


@pytest.mark.soak(minutes=2)
def test_a_replica_and_the_witness_survive_an_isolated_region(program, folder):
    with small_playground(program, folder) as whole, without_last_region(whole) as cluster:
        before = cluster.healthy_state()
        witness = ["--witness", whole.regions[-1]]
        report = drill(cluster, *scenario(cluster, ISOLATION), *witness, "--trials", 1, *SHORT)
        (trial,) = report["trials"]
        print(f"RTO {trial['rto_ms']:.0f} ms")
        assert trial["rpo_writes"] == trial["lost"] == 0
        cluster.expect_state(before)


@pytest.mark.soak(minutes=1)
def test_monitor_and_status(program, folder):
    with small_playground(program, folder) as cluster:

        def monitor(*flags):
            words = ["--for", "3s", "--report", folder / "outages", "--p99-limit", "5s", "--output", "json"]
            return json.loads(cluster.run("monitor", *words, *flags))["verdict"]

        assert monitor("--consistency", "strong") == monitor() == "passed"
        with pytest.raises(OSError, match="is strongly consistent"):
            monitor("--consistency", "bounded")
        assert monitor("--table", "plain") == "passed"
        with pytest.raises(OSError, match="is eventually consistent"):
            monitor("--table", "plain", "--consistency", "strong")

        status = cluster.admin("status", "--check")
        rows = [(one["table"], one["role"], one["voters"]) for one in status["strong_tables"]]
        assert rows == [("meridian-monitor", "replica", 1)] * 3
        assert any("strong partitions" in warning for warning in status["warnings"])


@pytest.mark.soak(minutes=8)
@pytest.mark.parametrize("fault", ["kill", "blackhole", "isolate", "crash_and_node"])
def test_loss_of_the_leaders_region(program, folder, fault, trials=0, mode="strong", nodes_per_region=3):
    """With another `mode`, this measures the same faults for comparison."""
    with small_playground(program, folder, nodes_per_region) as cluster, Figures() as figures:
        survivor = f'region = "{cluster.regions[1]}"\nnode = "any"'
        words, default_trials = {
            "kill": lambda: (["region-loss"], 10),
            "blackhole": lambda: (["region-loss", "--fault", "blackhole"], 10),
            "isolate": lambda: (scenario(cluster, ISOLATION), 10),
            "crash_and_node": lambda: (scenario(cluster, step("crash", 8), step("crash", 8, survivor)), 5),
        }[fault]()
        report = drill(cluster, *words, "--trials", trials or default_trials, *SHORT, mode=mode)
        for name in "rto_ms", "rpo_ms", "rpo_writes", "write_ms_p50", "read_ms_p50":
            print(name, report["summary"][name])
        if mode == "strong":
            led = [trial["measures"]["leaders_in_region_percent"] for trial in report["trials"]]
            assert set(led) == {100}
            figures.check("longest RTO", max(one["rto_ms"] for one in report["trials"]), RTO_MS_MAX, "ms")


@pytest.mark.soak(minutes=2)
def test_latency(program, folder, requests=100, nodes_per_region=3):
    with small_playground(program, folder, nodes_per_region) as cluster, Figures() as figures:
        endpoints = make_strong(cluster, "strong")
        limit_ms = LATENCY_MAX * ROUND_TRIP_MS
        own = {node["id"] for node in cluster.nodes(cluster.regions[0])}

        def leads():
            median_ms(lambda key: put(endpoints[0], "strong", key), 20)
            return {one["leader"] for one in cluster.admin("status")["partitions"]} <= own

        until("the first region leads every partition", leads, 120)
        write_ms = median_ms(lambda key: put(endpoints[0], "strong", key), requests)
        figures.check("median write in the leaders' region", write_ms, limit_ms, "ms")
        # Few enough that the leaders do not follow.
        remote_ms = median_ms(lambda key: put(endpoints[1], "strong", key), 15)
        print(f"median write in another region: {remote_ms:.1f} ms")
        for region, endpoint in zip(cluster.regions, endpoints, strict=True):
            read_ms = median_ms(lambda key, endpoint=endpoint: has(endpoint, "strong", key), requests)
            figures.check(f"median strong read in {region}", read_ms, limit_ms, "ms")
