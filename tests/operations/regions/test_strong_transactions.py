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
from support.meridian import Failed, call, create_table, put, until
from support.servers import all_items
from support.transfers import TABLES, TIMEOUT_S, Transfers, read_request, transfer_request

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


def say(text):
    print(time.strftime("%H:%M:%S"), text, flush=True)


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

        def is_written():
            nonlocal left
            left = call(endpoint, "BatchWriteItem", {"RequestItems": left}, 30).get("UnprocessedItems")
            return not left

        until(f"{table} accepts a batch", is_written, 120)

    with concurrent.futures.ThreadPoolExecutor(4) as pool:
        list(pool.map(write, range(0, len(keys), BATCH_ITEMS)))
    return set(keys)


def convert(cluster):
    home, *replicas = data_regions(cluster)
    witness = ["--witness", WITNESS] if WITNESS in cluster.regions else []
    placement = ["--in", home, "--replicas", ",".join(replicas), *witness]
    cluster.run("admin", "table", "convert", ",".join(TABLES), *placement, "--timeout", "30m")
    for table in TABLES:
        described = call(endpoints(cluster, home)[0], "DescribeTable", {"TableName": table})["Table"]
        assert described["MultiRegionConsistency"] == "STRONG"


def split(cluster):
    """Splits every partition, each table from another region. Returns the number of children."""
    count = 2 * len(partitions(cluster, cluster.regions[0]))
    assert count > 0
    for table, region in zip(TABLES, data_regions(cluster), strict=False):
        cluster.run("admin", "partition", "split", table, "--in", region, "--yes")
    for region in data_regions(cluster):
        until(f"{region} lists the children", lambda it=region: len(partitions(cluster, it)) == count)
    return count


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


def fail_back(cluster, region):
    def is_back():
        try:
            return cluster.admin("region", "failback", region)
        except OSError as error:
            say(error)
            time.sleep(1)

    until(f"{region} is back", is_back, 300)
    cluster.healthy_state()


def check_unavailable(cluster, region):
    with pytest.raises((Failed, OSError)):
        call(endpoints(cluster, region)[0], "TransactGetItems", read_request("absent"), TIMEOUT_S)


def measure_outage(cluster, transfers, region, fault):
    """Returns the longest time for which any client completed no transfer."""
    if region != WITNESS:
        attract_leaders(cluster, region, transfers.clients[:DIRECT_CLIENTS])
    transfers.go_on(1)
    began = time.monotonic()
    with fault(cluster, region):
        time.sleep(OUTAGE_S)
        transfers.go_on()
        gaps_s = [client.longest_gap_s(began) for client in transfers.clients]
        shown = ", ".join(f"{gap_s:.1f}" for gap_s in gaps_s)
        say(f"{region} {fault.__name__}: RTO {max(gaps_s):.1f} s (by client, the router's last: {shown})")
        if region != WITNESS:
            check_unavailable(cluster, region)
    fail_back(cluster, region)
    say(f"{region} is back")
    return max(gaps_s)


@contextlib.contextmanager
def step(transfers, what):
    """Prints how long a step took, and how long it interrupted the transfers."""
    transfers.go_on()
    say(f"{what} begins")
    began = time.monotonic()
    yield
    took_s = time.monotonic() - began
    transfers.go_on()
    gap_s = max(client.longest_gap_s(began) for client in transfers.clients)
    say(f"{what} took {took_s:.0f} s; transfers paused for up to {gap_s:.1f} s")


@pytest.mark.soak(minutes=12)
@pytest.mark.parametrize("layout", ["three_regions", "witness"])
def test_transfers_survive_conversion_splits_and_outages(
    program, folder, layout, megabytes=200, nodes_per_region=3
):
    options = ["--no-console", *(["--witness", WITNESS] if layout == "witness" else [])]
    with small_playground(program, folder, nodes_per_region, *options) as cluster, Figures() as figures:
        home = cluster.regions[0]
        endpoint = endpoints(cluster, home)[0]
        for table in TABLES:
            create_table(endpoint, table)
        say(f"writing {megabytes} MB to each table")
        with concurrent.futures.ThreadPoolExecutor() as pool:
            fillers = list(pool.map(lambda table: fill(endpoint, table, megabytes), TABLES))
        # The load can make the router leave the only region that has the tables.
        if cluster.router()["region"] != home:
            fail_back(cluster, home)
        at_home = [endpoints(cluster, home, number)[:1] for number in range(DIRECT_CLIENTS)]
        with Transfers([*at_home, [cluster.layout["router"]]]) as transfers:
            with step(transfers, "the conversion"):
                convert(cluster)
            with step(transfers, "the split"):
                say(f"the tables have {split(cluster)} partitions")
            rtos_s = []
            for region in cluster.regions:
                for fault in killed, cut_off:
                    rto_s = measure_outage(cluster, transfers, region, fault)
                    # The witness leads nothing, so its loss would flatter the median.
                    rtos_s += [rto_s] if region != WITNESS else []
            figures.check("median RTO of transactions", statistics.median(rtos_s), RTO_S_MAX, "s")
        count = sum(len(client.times) for client in transfers.clients)
        say(f"each of {count} transfers was applied once, and {transfers.audits} audits balanced")
        accounts = {client.account for client in transfers.clients}
        scan = lambda table: all_items(endpoints(cluster, cluster.regions[1])[0], table=table)
        with concurrent.futures.ThreadPoolExecutor() as pool:
            for table, keys, found in zip(TABLES, fillers, pool.map(scan, TABLES), strict=True):
                assert not found ^ (keys | accounts), table
        for table in TABLES:
            say(cluster.run("verify", table).strip())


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
