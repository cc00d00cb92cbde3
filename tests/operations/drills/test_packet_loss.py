"""nftables drops 0, 1, 5 and 20 % of the packets between three regions, each with a router and clients.

The routers form one group, so two of them probe and use the serving region through the lossy links. The
traffic never returns to a region that it has left, the `auto` policy marks no region Lost, and no
acknowledged write is lost.
"""

import concurrent.futures
import dataclasses
import itertools
import json
import math
import statistics
import time
from collections.abc import Callable
from typing import Any

import pytest

from support.drills.deployment import deployed, start_router
from support.drills.handle import TABLE, Cluster
from support.meridian import Failed, until
from support.servers import all_items

STRONG_TABLE = "ledger"
# Through each router.
WRITES_PER_S = {TABLE: 10, STRONG_TABLE: 2}
# Enough for the writes that wait until the router's timeout.
THREADS = 100


@dataclasses.dataclass
class Write:
    table: str
    key: str
    # Whether the router's own region had its traffic.
    is_local: bool
    seconds: float
    error: str | None


class Site:
    """The router and the clients of one region. Its methods must run in its threads; see `submit`."""

    def __init__(self, cluster: Cluster, number: int, held) -> None:
        self.cluster, self.region = cluster, cluster.regions[number - 1]
        self.nodes = cluster.nodes(self.region)
        self.router, self.node = cluster.client(), cluster.client(self.nodes[0]["endpoint"])
        self.is_local = number == 1
        threads = concurrent.futures.ThreadPoolExecutor(THREADS, "", cluster.network.enter, (number,))
        self.submit = held.enter_context(threads).submit
        if number != 1:
            self.submit(start_router, cluster, f"router-{number}", cluster.layout["router_admin"]).result()

    def admin(self, path: str) -> Any:
        return json.loads(self.cluster.get(f"{self.nodes[0]['admin']}/admin/{path}"))

    def write(self, table: str, key: str) -> Write:
        is_local, began, error = self.is_local, time.monotonic(), None
        try:
            self.router.call("PutItem", {"TableName": table, "Item": {"id": {"S": key}}})
        except (Failed, OSError) as failure:
            error = str(failure)
        return Write(table, key, is_local, time.monotonic() - began, error)

    def sample(self) -> dict[str, Any]:
        self.is_local = self.cluster.router()["region"] == self.region
        lags = [it["lag_ms"] for it in self.admin("lag")["lag"] if it["table"] == TABLE]
        group = next(it for it in self.admin("status")["groups"] if it["group"] == "global")
        return {"lags_ms": [lag for lag in lags if lag is not None], "leader": group["leader"]}

    def moves(self, since: float) -> list[dict[str, Any]]:
        moves = self.cluster.router()["moves"]
        return [move for move in moves if time.monotonic() - move["age_ms"] / 1000 >= since]

    def epochs(self) -> dict[str, int]:
        return {region["name"]: region["epoch"] for region in self.admin("regions")["regions"]}

    def await_writes(self, table: str, ledger: list[Write]) -> None:
        keys = {write.key for write in ledger if write.table == table and not write.error}

        def is_complete() -> bool:
            return keys <= all_items(None, lambda _, *request: self.node.call(*request), table)

        until(f"{self.region} has every acknowledged write to {table}", is_complete, 120)

    def await_first_region(self) -> None:
        def has_returned() -> bool:
            router = self.cluster.router()
            is_clean = all(it["healthy"] and not it["abandoned"] for it in router["regions"])
            return is_clean and router["region"] == self.cluster.regions[0]

        until(f"the router of {self.region} uses the first region", has_returned, 120)
        self.is_local = self.region == self.cluster.regions[0]


def everywhere(sites: list[Site], method: Callable, *arguments: object) -> list:
    return [done.result() for done in [site.submit(method, site, *arguments) for site in sites]]


def apply_load(sites: list[Site], prefix: str, seconds: int) -> tuple[list, dict[str, list]]:
    """Writes at a constant rate. Returns the futures of the writes, and those of each region's samples."""
    writes, samples = [], {site.region: [] for site in sites}
    rate, began = WRITES_PER_S[TABLE], time.monotonic()
    for tick in range(seconds * rate):
        for number, site in enumerate(sites):
            time.sleep(max(0, began + (tick + number / len(sites)) / rate - time.monotonic()))
            for table, table_rate in WRITES_PER_S.items():
                if tick % (rate // table_rate) == 0:
                    writes.append(site.submit(site.write, table, f"{prefix}-{site.region}-{tick}"))
            if tick % rate == 1:
                samples[site.region].append(site.submit(site.sample))
    return writes, samples


def latency(writes: list[Write]) -> str:
    """The median and 99th percentile of the acknowledged writes."""
    times = sorted(1000 * write.seconds for write in writes if not write.error)
    if not times:
        return "none"
    return f"{statistics.median(times):,.0f} / {times[math.ceil(0.99 * len(times)) - 1]:,.0f}"


def write_figures(writes: list[Write]) -> dict[str, object]:
    figures = {}
    for table, kind in (TABLE, "global"), (STRONG_TABLE, "strong"):
        for is_local, router in (True, "local"), (False, "remote"):
            own = [write for write in writes if (write.table, write.is_local) == (table, is_local)]
            name = f"{kind} table, {router} router"
            figures[f"{name}: failed writes"] = f"{sum(bool(it.error) for it in own)} of {len(own):,}"
            figures[f"{name}: median / p99, ms"] = latency(own)
    return figures


def leader_changes(samples: list[dict[str, Any]]) -> int:
    leaders = [sample["leader"] for sample in samples if sample["leader"] is not None]
    return sum(before != after for before, after in itertools.pairwise(leaders))


def measure(cluster: Cluster, sites: list[Site], percent: int, seconds: int, ledger: list[Write]) -> dict:
    """Applies one rate of loss, adds its writes to the ledger, and returns its figures."""
    epochs, began = sites[0].epochs(), time.monotonic()
    with cluster.network.packet_loss(percent) as packets:
        pending, sampling = apply_load(sites, f"{percent}-{len(ledger)}", seconds)
        ended = time.monotonic()
    writes = [write.result() for write in pending]
    ledger += writes
    everywhere(sites, Site.await_writes, TABLE, ledger)
    converged_s = time.monotonic() - ended
    everywhere(sites, Site.await_writes, STRONG_TABLE, ledger)

    samples = [[sample.result() for sample in of_region] for of_region in sampling.values()]
    lags_ms = [lag for sample in itertools.chain(*samples) for lag in sample["lags_ms"]]
    moves = everywhere(sites, Site.moves, began)
    state_changes = sum(epoch - epochs[region] for region, epoch in sites[0].epochs().items())
    figures = {
        "packets dropped": f"{packets.dropped:,} of {packets.sent:,}",
        **write_figures(writes),
        "replication lag: median / maximum, ms": f"{statistics.median(lags_ms):,.0f} / {max(lags_ms):,}",
        "moves of the traffic": max(map(len, moves)),
        "changes of a region's state": state_changes,
        "changes of the global group's leader": max(map(leader_changes, samples)),
        "convergence after the loss, s": f"{converged_s:.1f}",
    }
    print(f"{percent} %: {figures}", flush=True)
    for site, of_router in zip(sites, moves, strict=True):
        route = [cluster.regions[0], *(move["to"] for move in of_router if move["to"] != move["from"])]
        assert len(route) == len(set(route)), f"the router of {site.region} moved back and forth: {of_router}"
    assert state_changes == 0, sites[0].admin("regions")
    assert abs(100 * packets.dropped / packets.sent - percent) <= percent / 2
    return figures


def fail_back(cluster: Cluster, sites: list[Site]) -> None:
    for region in reversed(cluster.router()["regions"]):
        if region["abandoned"]:
            cluster.run("admin", "region", "failback", region["name"])
    everywhere(sites, Site.await_first_region)


@pytest.mark.soak(minutes=5)
@pytest.mark.root(namespaces=True)
def test_lossy_links(program, folder, held, seconds=60, percents="0,1,5,20"):
    cluster = held.enter_context(deployed(program, folder, extra='region_failure_policy = "auto"\n'))
    cluster.create_table()
    strong = {"MultiRegionConsistency": "STRONG"}
    cluster.client().create_table(STRONG_TABLE, cluster.regions[1:], replication=strong)
    sites = [Site(cluster, number, held) for number in range(1, len(cluster.regions) + 1)]
    everywhere(sites, Site.await_first_region)

    ledger, columns = [], {}
    for percent in map(int, percents.split(",")):
        columns[f"{percent} %"] = measure(cluster, sites, percent, seconds, ledger)
        fail_back(cluster, sites)
    cluster.healthy_state()

    print(f"\n| packet loss | {' | '.join(columns)} |\n|---{'|---' * len(columns)}|")
    for name in next(iter(columns.values())):
        print(f"| {name} | {' | '.join(str(column[name]) for column in columns.values())} |")
    print(f"\n{sum(not write.error for write in ledger):,} acknowledged writes are in every region")
