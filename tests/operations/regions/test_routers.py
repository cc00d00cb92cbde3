"""Two routers in front of two regions: stream routing, a degraded region, and the last resort."""

import contextlib
import signal
import time
import urllib.request

import pytest

from support.links import DirectLinks, Nodes
from support.meridian import Failed, call, create_table, has, insist, put, until

EAST, WEST = "east", "west"
LEAVE_AFTER_MS = 3000


@pytest.fixture
def nodes(program, folder):
    """One node in each region, and the global table `orders`."""
    nodes = Nodes(program, folder, DirectLinks(), [EAST, WEST])
    for node in nodes.ports:
        with open(f"{folder}/{node}.toml", "a") as config:
            config.write("allow_faults = true\npartitions = 1\n")
    nodes.found()
    stream = {"StreamEnabled": True, "StreamViewType": "NEW_AND_OLD_IMAGES"}
    create_table(nodes.endpoint(1), "orders", StreamSpecification=stream)
    nodes.add_replicas("orders", [WEST])
    yield nodes
    nodes.stop()


def await_region(routers, region):
    def serving(router):
        with urllib.request.urlopen(router, timeout=10) as response:
            return response.headers["x-meridian-region"]

    until(f"the routers use {region}", lambda: all(serving(router) == region for router in routers))


def streams(endpoint, operation, body):
    return call(endpoint, operation, body, service="DynamoDBStreams")


def assert_unavailable(endpoint, position):
    with pytest.raises(Failed) as failed:
        streams(endpoint, "GetRecords", {"ShardIterator": position})
    assert "ServiceUnavailable" in failed.value.body


@pytest.mark.ci
def test_a_stream_consumer_survives_an_evacuation(nodes):
    with contextlib.ExitStack() as stack:
        router = nodes.start_router(stack, LEAVE_AFTER_MS)
        table = insist(nodes.endpoint(1), "DescribeTable", {"TableName": "orders"})["Table"]
        stream = {"StreamArn": table["LatestStreamArn"]}
        (shard,) = streams(router, "DescribeStream", stream)["StreamDescription"]["Shards"]
        start = {**stream, "ShardId": shard["ShardId"], "ShardIteratorType": "TRIM_HORIZON"}
        position = streams(router, "GetShardIterator", start)["ShardIterator"]

        until("the evacuation ends", lambda: nodes.command(1, "region", "evacuate", EAST, "--to", WEST))
        await_region([router], WEST)
        put(router, "orders", "moved", ask=insist)
        records = until(
            "the record arrives",
            lambda: streams(router, "GetRecords", {"ShardIterator": position})["Records"],
        )
        assert records[0]["dynamodb"]["Keys"] == {"id": {"S": "moved"}}

        assert_unavailable(nodes.endpoint(2), position)
        nodes.lose(1)
        assert_unavailable(router, position)


@pytest.mark.ci
def test_a_write_that_waited_in_a_paused_region_overwrites_nothing(nodes):
    def size(node):
        request = {"TableName": "orders", "Key": {"id": {"S": "order"}}, "ConsistentRead": True}
        return len(insist(nodes.endpoint(node), "GetItem", request)["Item"]["v"]["S"])

    with contextlib.ExitStack() as stack:
        router = nodes.start_router(stack, LEAVE_AFTER_MS)
        put(router, "orders", "order", size=1, ask=insist)
        nodes.processes[1].send_signal(signal.SIGSTOP)
        with contextlib.suppress(Failed, OSError):
            put(router, "orders", "order", size=300_000)
        await_region([router], WEST)
        put(router, "orders", "order", size=3, ask=insist)
        # The failover can precede the expiry by a probe interval.
        time.sleep(1)
        nodes.processes[1].send_signal(signal.SIGCONT)

        put(nodes.endpoint(1), "orders", "resumed", ask=insist)
        until("the region replicates again", lambda: has(nodes.endpoint(2), "orders", "resumed"))
        until("the regions converge", lambda: size(1) == size(2))
        assert size(2) == 3


@pytest.mark.soak(minutes=1)
def test_routers_leave_a_degraded_region_together_and_return_as_the_last_resort(nodes):
    create_table(nodes.endpoint(1), "local")
    put(nodes.endpoint(1), "local", "kept", ask=insist)
    with contextlib.ExitStack() as stack:
        follows = "follow_routers = true"
        leader = nodes.start_router(stack, LEAVE_AFTER_MS, settings=f"{follows}\nleave_degraded = true")
        routers = [leader, nodes.start_router(stack, LEAVE_AFTER_MS, settings=follows)]
        await_region(routers, EAST)

        nodes.command(1, "fault", "start", "full-disk", "--region", EAST, "--for", "5m")
        await_region(routers, WEST)
        for router in routers:
            put(router, "orders", "moved", ask=insist)
            assert has(router, "local", "kept"), "a regional table is served at home"

        until("the fault ends", lambda: nodes.command(1, "fault", "stop"))
        until("the disk has room", lambda: put(nodes.endpoint(1), "local", "later") or True)
        until("the write replicates", lambda: has(nodes.endpoint(1), "orders", "moved"))
        # The recovered region stays abandoned while the other one serves.
        time.sleep(LEAVE_AFTER_MS / 1000)
        await_region(routers, WEST)
        nodes.lose(2)
        await_region(routers, EAST)
        put(leader, "orders", "returned", ask=insist)
