"""A region that restarts after its traffic has left, with a router that restarts beside it."""

import contextlib
import json
import threading
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import pytest

from support.drills.client import Load
from support.drills.deployment import small_playground
from support.drills.handle import TABLE
from support.links import DirectLinks, Nodes
from support.meridian import Failed, call, create_table, get, insist, put, until

EAST, WEST = "east", "west"
# The backlog of the outage then takes ten seconds.
SLOW_LINK = ("--bytes-per-s", "1000000", "--for", "5m")
INCREMENT = {
    "TableName": "stock",
    "Key": {"id": {"S": "counter"}},
    "UpdateExpression": "ADD n :one",
    "ExpressionAttributeValues": {":one": {"N": "1"}},
    "ReturnValues": "ALL_NEW",
}


@pytest.fixture
def nodes(program, folder):
    """One node in each region, and the global table `stock`."""
    nodes = Nodes(program, folder, DirectLinks(), [EAST, WEST])
    for node in nodes.ports:
        configure(nodes, node, "allow_faults = true\nstale_wait_ms = 3000")
    nodes.found()
    create_table(nodes.endpoint(1), "stock")
    nodes.add_replicas("stock", [WEST])
    yield nodes
    nodes.stop()


def configure(nodes, node, settings):
    with open(f"{nodes.folder}/{node}.toml", "a") as config:
        config.write(f"{settings}\n")


def increment(endpoint, ask=insist):
    return int(ask(endpoint, "UpdateItem", INCREMENT)["Attributes"]["n"]["N"])


def currency(nodes, node):
    with urllib.request.urlopen(f"{nodes.endpoint(node)}/health/ready", timeout=10) as response:
        members = response.headers["x-meridian-health"].split(", ")
    return next(member for member in members if member.startswith("currency=")).removeprefix("currency=")


@pytest.mark.soak(minutes=1)
def test_a_router_that_returns_with_its_region_loses_no_update(nodes):
    increment(nodes.endpoint(1))
    nodes.command(2, "fault", "start", "bandwidth", "--region", WEST, "--peer-region", EAST, *SLOW_LINK)
    nodes.lose(1)
    for number in range(100):
        put(nodes.endpoint(2), "stock", f"backlog{number}", size=100_000, ask=insist)
    last = max(increment(nodes.endpoint(2)) for _ in range(50))

    nodes.start(1)
    until("the node is ready", lambda: nodes.is_ready(1))
    assert currency(nodes, 1) == "catching-up"
    with contextlib.ExitStack() as stack:
        router = nodes.start_router(stack, leave_after_ms=3000)
        assert increment(router) > last
        until("the region has caught up", lambda: get(f"{nodes.endpoint(1)}/health/region"))
        assert increment(router) > last + 1


@pytest.mark.soak(minutes=1)
def test_a_region_awaits_a_survivor_that_was_down_when_the_partition_ended(nodes):
    increment(nodes.endpoint(1))
    nodes.command(1, "fault", "start", "bandwidth", "--region", WEST, "--peer-region", EAST, *SLOW_LINK)
    nodes.command(1, "fault", "start", "isolate", "--region", EAST, "--for", "20s")
    healed_at = time.monotonic() + 20
    for number in range(100):
        put(nodes.endpoint(2), "stock", f"backlog{number}", size=100_000, ask=insist)
    last = max(increment(nodes.endpoint(2)) for _ in range(50))
    nodes.lose(2)
    time.sleep(max(0, healed_at - time.monotonic()))

    nodes.start(2)
    until("the east awaits the backlog", lambda: currency(nodes, 1) == "catching-up")
    with contextlib.ExitStack() as stack:
        assert increment(nodes.start_router(stack, leave_after_ms=3000)) > last


@pytest.mark.soak(minutes=1)
def test_a_region_that_starts_alone_reports_that_it_may_be_stale(nodes):
    nodes.stop()
    nodes.start(1)
    with contextlib.ExitStack() as stack:
        assert increment(nodes.start_router(stack)) >= 1
    assert currency(nodes, 1) == "may-be-stale"
    (finding,) = json.loads(nodes.command(1, "status"))["currency"]
    assert (finding["state"], finding["unreachable"]) == ("may-be-stale", [WEST])

    nodes.start(2)
    until("both regions are current", lambda: currency(nodes, 1) == currency(nodes, 2) == "current")


@pytest.mark.soak(minutes=1)
def test_a_region_can_wait_for_an_operator_instead(nodes):
    nodes.stop()
    configure(nodes, 1, 'stale_region_policy = "wait"')
    nodes.start(1)
    with contextlib.ExitStack() as stack:
        router = nodes.start_router(stack)
        # Each attempt is held for longer than `stale_wait_ms`.
        for _ in range(2):
            with pytest.raises(Failed, match="ServiceUnavailable"):
                increment(router, ask=call)
        fail = ("region", "fail", WEST, "--without-majority")
        until("the operator gives it up", lambda: nodes.command(1, *fail))
        assert increment(router) == 1
        assert currency(nodes, 1) == "current"


@pytest.mark.soak(minutes=1)
def test_reads_from_a_socket_buffer_do_not_show_that_a_region_kept_serving(program, folder, readers=32):
    with small_playground(program, folder) as cluster, ThreadPoolExecutor(readers) as pool:
        cluster.create_table()
        home, client = cluster.regions[0], cluster.client()
        (node,) = cluster.nodes(home)
        read = {"TableName": TABLE, "Key": {"id": {"S": "any"}}, "ConsistentRead": True}
        stopped = threading.Event()

        def keep_reading():
            while not stopped.wait(0.2):
                with contextlib.suppress(Failed, OSError):
                    client.call("GetItem", read)

        def state():
            regions = json.loads(cluster.get(f"{cluster.nodes()[-1]['admin']}/admin/regions"))["regions"]
            return next(region["state"] for region in regions if region["name"] == home)

        with contextlib.ExitStack() as held:
            held.callback(stopped.set)
            for _ in range(readers):
                pool.submit(keep_reading)
            held.enter_context(Load(client, TABLE, 10))
            cluster.admin("fault", "start", "blackhole", "--node", node["id"], "--for", "20s")
            # The client port returns before the links to the other regions.
            cluster.admin("fault", "start", "isolate", "--region", home, "--for", "23s")
            until("the region is marked Lost", lambda: state() == "Lost")
            until("the fault has ended", lambda: not cluster.faults(home))
            time.sleep(10)
            assert state() == "Lost", "the region has failed itself back"
