"""Transactions between two tables that become strong, on a playground with a round trip of 60 ms."""

import concurrent.futures
import contextlib
import os
import signal
import statistics
import time

import pytest

from support.drills.deployment import small_playground
from support.figures import Figures, median_ms
from support.meridian import call, create_table, insist, put, until
from support.servers import all_items
from support.transfers import TABLES, Transfers, transfer_request

ROUND_TRIP_MS = 60
# In round trips, in the leaders' region.
WRITE_LATENCY_MAX = 1.3
TRANSACTION_LATENCY_MAX = 5
RTO_S_MAX = 5
ITEM_BYTES = 10_000
BATCH_ITEMS = 25
WITNESS = "witness"
# The clients that begin each outage in the affected region. One more uses the router.
DIRECT_CLIENTS = 4
# The least time for which a region is away.
OUTAGE_S = 8


def data_regions(cluster):
    return [region for region in cluster.regions if region != WITNESS]


def endpoints(cluster, first, number=0):
    """One node of each data region, beginning with `first`."""
    regions = sorted(data_regions(cluster), key=lambda region: region != first)
    return [(nodes := cluster.nodes(region))[number % len(nodes)]["endpoint"] for region in regions]


def fill(endpoint, table, megabytes):
    """Returns the keys."""
    keys = [f"filler-{number}" for number in range(int(megabytes * 1e6) // ITEM_BYTES)]

    def write(start):
        filler = lambda: {"S": os.urandom(ITEM_BYTES // 2).hex()}
        items = [{"id": {"S": key}, "v": filler()} for key in keys[start : start + BATCH_ITEMS]]
        left = {table: [{"PutRequest": {"Item": item}} for item in items]}
        while left:
            left = insist(endpoint, "BatchWriteItem", {"RequestItems": left}).get("UnprocessedItems")

    with concurrent.futures.ThreadPoolExecutor(4) as pool:
        list(pool.map(write, range(0, len(keys), BATCH_ITEMS)))
    return set(keys)


def convert(cluster):
    home, *replicas = data_regions(cluster)
    witness = ["--witness", WITNESS] if WITNESS in cluster.regions else []
    placement = ["--in", home, "--replicas", ",".join(replicas), *witness]
    cluster.run("admin", "table", "convert", ",".join(TABLES), *placement, "--timeout", "30m")


def partitions(cluster, region):
    """The partitions of both tables, as a region lists them."""
    listed = cluster.admin("status", "--in", region)["partitions"]
    return [one for one in listed if one["region"] == region and one["table"] in TABLES]


def attract_leaders(cluster, region, clients=()):
    """Sends the clients to a region, and deletes absent items there until it leads every partition."""

    def leads():
        # A client moves on after any error.
        for number, client in enumerate(clients):
            client.endpoints = endpoints(cluster, region, number)
        for table in TABLES * 3:
            keys = [{"id": {"S": os.urandom(8).hex()}} for _ in range(BATCH_ITEMS)]
            deletes = [{"DeleteRequest": {"Key": key}} for key in keys]
            call(endpoints(cluster, region)[0], "BatchWriteItem", {"RequestItems": {table: deletes}})
        return {one.get("leader_region") for one in partitions(cluster, region)} == {region}

    until(f"{region} leads every partition", leads, 180)


@contextlib.contextmanager
def killed(cluster, region):
    for pid in [cluster.pid(node["id"]) for node in cluster.nodes(region)]:
        os.kill(pid, signal.SIGKILL)
    yield
    for node in cluster.nodes(region):
        cluster.shell(cluster.start_node, node["id"])


@contextlib.contextmanager
def cut_off(cluster, region):
    cluster.run("admin", "fault", "start", "isolate", "--region", region, "--for", "10m")
    yield
    cluster.run("admin", "fault", "stop")


def measure_outage(cluster, transfers, region, fault):
    """Returns the longest time for which any client completed no transfer."""
    if region != WITNESS:
        attract_leaders(cluster, region, transfers.clients[:DIRECT_CLIENTS])
    transfers.go_on(1)
    with fault(cluster, region):
        began = time.monotonic()
        time.sleep(OUTAGE_S)
        transfers.go_on()
        rto_s = max(client.longest_gap_s(began) for client in transfers.clients)
    until(f"{region} is back", lambda: cluster.admin("region", "failback", region), 300)
    cluster.healthy_state()
    print(f"{region} {fault.__name__}: RTO {rto_s:.1f} s", flush=True)
    return rto_s


@pytest.mark.soak(minutes=12)
@pytest.mark.parametrize("layout", ["three_regions", "witness"])
def test_transfers_survive_conversion_splits_and_outages(
    program, folder, layout, megabytes=200, nodes_per_region=3
):
    options = ["--no-console", *(["--witness", WITNESS] if layout == "witness" else [])]
    with small_playground(program, folder, nodes_per_region, *options) as cluster, Figures() as figures:
        home = cluster.regions[0]
        endpoint = endpoints(cluster, home)[0]
        fillers = {}
        for table in TABLES:
            create_table(endpoint, table)
            fillers[table] = fill(endpoint, table, megabytes)
        at_home = [endpoints(cluster, home, number)[:1] for number in range(DIRECT_CLIENTS)]
        with Transfers([*at_home, [cluster.layout["router"]]]) as transfers:
            transfers.go_on()
            began = time.monotonic()
            convert(cluster)
            transfers.go_on()
            gap_s = max(client.longest_gap_s(began) for client in transfers.clients)
            print(f"converted in {time.monotonic() - began:.0f} s; transfers paused for up to {gap_s:.1f} s")

            before = len(partitions(cluster, home))
            for table, region in zip(TABLES, data_regions(cluster), strict=False):
                cluster.run("admin", "partition", "split", table, "--in", region)
            for region in data_regions(cluster):
                is_split = lambda region=region: len(partitions(cluster, region)) == 2 * before
                until(f"{region} lists the children", is_split)
            transfers.go_on()

            rtos_s = []
            for region in cluster.regions:
                for fault in killed, cut_off:
                    rto_s = measure_outage(cluster, transfers, region, fault)
                    # The witness leads nothing, so its loss would flatter the median.
                    rtos_s += [rto_s] if region != WITNESS else []
        accounts = {client.account for client in transfers.clients}
        for table in TABLES:
            found = all_items(endpoints(cluster, cluster.regions[1])[0], table=table)
            assert found == fillers[table] | accounts
            cluster.run("verify", table)
        count = sum(len(client.times) for client in transfers.clients)
        print(f"{count} transfers and {transfers.audits} audits")
        figures.check("median RTO of transactions", statistics.median(rtos_s), RTO_S_MAX, "s")


@pytest.mark.soak(minutes=2)
def test_latency(program, folder, requests=100, nodes_per_region=3):
    with small_playground(program, folder, nodes_per_region, "--no-console") as cluster, Figures() as figures:
        home = cluster.regions[0]
        endpoint = endpoints(cluster, home)[0]
        for table in TABLES:
            create_table(endpoint, table)
        convert(cluster)
        write = lambda key: put(endpoint, TABLES[0], key)
        transfer = lambda key: call(endpoint, "TransactWriteItems", transfer_request(key, 1, key))
        attract_leaders(cluster, home)
        for name, request, limit in (
            ("write", write, WRITE_LATENCY_MAX),
            ("transaction", transfer, TRANSACTION_LATENCY_MAX),
        ):
            what = f"median {name} in the leaders' region"
            figures.check(what, median_ms(request, requests), limit * ROUND_TRIP_MS, "ms")
