"""Time to live in a partition whose expired items, as old images of a stream, exceed a Raft entry."""

import time

import pytest

from support.meridian import create_table, has, insist, put, until
from support.servers import Cluster

TABLE = "sessions"


@pytest.mark.soak(minutes=1)
def test_large_items_expire(program, folder, held, items=260, item_bytes=400_000):
    cluster = Cluster.start(program, folder, held, partitions=1)
    stream = {"StreamEnabled": True, "StreamViewType": "NEW_AND_OLD_IMAGES"}
    create_table(cluster.endpoint, TABLE, StreamSpecification=stream)
    attributes = {"v": {"S": "x" * item_bytes}, "expires": {"N": str(int(time.time()) - 60)}}
    remaining = [f"item-{number:04}" for number in range(items)]
    for identity in remaining:
        item = {"id": {"S": identity}} | attributes
        insist(cluster.endpoint, "PutItem", {"TableName": TABLE, "Item": item})
    assert has(cluster.endpoint, TABLE, remaining[0])

    # It is enabled last, so that the first pass finds all items expired.
    expiry = {"Enabled": True, "AttributeName": "expires"}
    insist(cluster.endpoint, "UpdateTimeToLive", {"TableName": TABLE, "TimeToLiveSpecification": expiry})

    def are_ready():
        """Fails the test at once if a server has exited."""
        exited = [server for server in cluster.servers if server.process.poll() is not None]
        return all(server.is_ready() for server in exited + cluster.servers)

    def are_deleted():
        are_ready()
        while remaining and not has(cluster.endpoint, TABLE, remaining[-1]):
            remaining.pop()
        return not remaining

    until("the expired items are deleted", are_deleted, 120)
    put(cluster.endpoint, TABLE, "later", ask=insist)
    assert has(cluster.endpoint, TABLE, "later")
    until("all servers are ready", are_ready)
