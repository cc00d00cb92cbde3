"""Checks that an idle node costs not much more than ten times as much in a region with ten times the nodes.

Every node exchanges health reports with every other, so its calls follow the number of its peers. Work that
is quadratic on one node, such as the region's leader, would exceed the limit, so the test checks the busiest
node as well as the median one. It compares counts, not times.

Measure with a release build. Nodes that respond slowly report their health more often, so the calls are not
checked if the large region overloads the machine. The simulation's budget test always checks them.
"""

import collections
import contextlib
import json
import statistics
import time

import pytest

from support import usage
from support.figures import Figures
from support.meridian import until
from support.servers import Cluster

# How each node is selected, and by how much its cost may outgrow the region. The busiest node may lead both
# control groups in one region, but not in the other.
NODES = [("median", statistics.median, 1.5), ("busiest", max, 2)]
CALLS, ENTRIES, SYNCS, MEMORY = "calls a second", "Raft entries a second", "log syncs a second", "peak MB"
# A smaller cost is noise, and counts as this one.
FLOORS = {CALLS: 1, ENTRIES: 0.1, SYNCS: 0.1, MEMORY: 1}
# With a greater mean, many round trips approach the threshold of a slow network.
ROUND_TRIP_MS_MAX = 10
ROUND_TRIP = "mean round trip"


def counts(node):
    """Nodes do not publish the log index of the region group, so only the syncs show its entries."""
    found = collections.Counter({"seconds": time.monotonic()})
    for name, labels, value in node.samples():
        if name == "transport_messages_total" and labels["direction"] == "sent":
            found[CALLS] += 0 if labels["kind"] == "answer" else value
        elif name == "log_sync_seconds_count":
            found[SYNCS] += value
        elif name.startswith("transport_round_trip_seconds_") and labels["kind"] == "control":
            found[name.rpartition("_")[2]] += value
    return found


def entries(node):
    return node.log_indexes().total() + json.loads(node.page("/admin/regions"))["applied"]


def is_asleep(node):
    return node.total("partitions_asleep") == node.total("partitions")


def measure(program, folder, size, seconds):
    """The costs of each node of a region whose table sleeps."""
    folder = folder / str(size)
    folder.mkdir()
    with contextlib.ExitStack() as held:
        cluster = Cluster.start(program, folder, held, size=size)
        # Stopping the nodes one by one would make the remaining ones hand over and elect repeatedly.
        for server in cluster.servers:
            held.callback(server.process.kill)
        servers = cluster.servers[:-1]
        nodes = [usage.NodeReader(server.admin) for server in servers]
        has_table = lambda: any(node.total("partitions") for node in nodes)
        until("the table sleeps", lambda: has_table() and all(map(is_asleep, nodes)) or time.sleep(1), 300)
        # A request for the status makes a node call its peers, so none is sent while the calls are counted.
        began = time.monotonic()
        entries_before = [entries(node) for node in nodes]
        before = [counts(node) for node in nodes]
        for server in servers:
            usage.reset_peak_memory(server.process.pid)
        time.sleep(seconds)
        memory = [usage.peak_memory_mb(server.process.pid) for server in servers]
        grown = [counts(node) - first for node, first in zip(nodes, before, strict=True)]
        applied = [entries(node) - first for node, first in zip(nodes, entries_before, strict=True)]
        entries_s = time.monotonic() - began
    rates = {name: [it[name] / it["seconds"] for it in grown] for name in (CALLS, SYNCS)}
    rates[ROUND_TRIP] = 1000 * sum(it["sum"] for it in grown) / sum(it["count"] for it in grown)
    rates |= {ENTRIES: [count / entries_s for count in applied], MEMORY: memory}
    print(f"{size} nodes, {ROUND_TRIP}: {rates[ROUND_TRIP]:.1f} ms")
    for name in FLOORS:
        figures = ", ".join(f"{node} {select(rates[name]):.1f}" for node, select, _ in NODES)
        print(f"{size} nodes, {name}: {figures}", flush=True)
    return rates


@pytest.mark.soak(minutes=3)
def test_an_idle_node_grows_with_its_region(program, folder, small=3, large=30, seconds=30):
    before, after = (measure(program, folder, size, seconds) for size in (small, large))
    is_overloaded = after[ROUND_TRIP] > ROUND_TRIP_MS_MAX
    with Figures() as figures:
        for name, floor in FLOORS.items():
            for node, select, excess_max in NODES:
                if name == CALLS and is_overloaded:
                    continue
                growth = select(after[name]) / max(select(before[name]), floor)
                figures.check(f"growth of {name}, {node} node", growth, excess_max * large / small, "times")
    if is_overloaded:
        pytest.skip(f"the calls were not checked, because a round trip took {after[ROUND_TRIP]:.0f} ms")
