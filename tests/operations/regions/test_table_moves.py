"""A table moves between three regions while clients of each, and of the router, increment one counter."""

import concurrent.futures
import statistics
import threading
import time

import pytest

from support.console import REGIONS, playground
from support.meridian import Failed, call, insist, until

TABLE = "orders"
KEY = {"TableName": TABLE, "Key": {"id": {"S": "counter"}}}
INCREMENT = KEY | {"UpdateExpression": "ADD n :one", "ExpressionAttributeValues": {":one": {"N": "1"}}}


def increment(endpoint, stop):
    """Returns the time and the result of each increment, and the requests that failed. None is retried."""
    acknowledged, failures = [], []
    while not stop.wait(0.02):
        try:
            response = call(endpoint, "UpdateItem", INCREMENT | {"ReturnValues": "ALL_NEW"})
            acknowledged.append((time.monotonic(), int(response["Attributes"]["n"]["N"])))
        except (Failed, OSError) as error:
            failures.append(error)
    return acknowledged, failures


def longest_gap(times, start, end):
    gaps = zip(times, times[1:], strict=False)
    return max(later - earlier for earlier, later in gaps if later > start and earlier < end)


@pytest.mark.soak(minutes=2)
def test_table_moves(program, folder, moves=20, pause_max=2.0):
    with playground(program, folder, "--latency", "60ms", nodes=3) as cluster:
        cluster.create_global_table(TABLE)
        router, stop, spans = cluster.cluster["router"], threading.Event(), []
        endpoints = [router, *map(cluster.endpoint, range(len(REGIONS)))]
        cluster.admin("table", "move", TABLE, "--to", REGIONS[0])
        with concurrent.futures.ThreadPoolExecutor(len(endpoints)) as pool:
            clients = [pool.submit(increment, endpoint, stop) for endpoint in endpoints]
            try:
                for number in range(1, moves + 1):
                    time.sleep(1)
                    began = time.monotonic()
                    cluster.admin("table", "move", TABLE, "--to", REGIONS[number % len(REGIONS)])
                    spans.append((began, time.monotonic()))
                time.sleep(2)
            finally:
                stop.set()
        results = [client.result() for client in clients]
        values = [value for acknowledged, _ in results for _, value in acknowledged]
        failures = [error for _, failed in results for error in failed]
        times = [[at for at, _ in acknowledged] for acknowledged, _ in results]
        pauses = [max(longest_gap(one, *span) for one in times) for span in spans]
        median = statistics.median(pauses)
        print(f"{len(values)} increments, {len(failures)} failures: {failures[:3]}")
        print(f"pause of the slowest client: median {median:.2f} s, {min(pauses):.2f} to {max(pauses):.2f} s")
        assert len(set(values)) == len(values), "an update was lost"
        total = int(insist(router, "GetItem", KEY | {"ConsistentRead": True})["Item"]["n"]["N"])
        assert (total, failures) == (len(values), [])
        assert median < pause_max
        assert cluster.admin("conflicts", TABLE)["conflicts"] == []


@pytest.mark.ci
def test_routes_through_the_router(program, folder):
    with playground(program, folder, regions=2) as cluster:
        cluster.create_global_table(TABLE)
        router, transaction = cluster.cluster["router"], {"TransactItems": [{"Update": INCREMENT}]}
        until("the table moves", lambda: cluster.admin("table", "move", TABLE, "--to", REGIONS[1]))
        assert cluster.admin("table", "move", TABLE, "--to", REGIONS[1])["took_ms"] is None
        insist(router, "TransactWriteItems", transaction)
        with pytest.raises(Failed, match=f"write region of table {TABLE} is {REGIONS[1]}"):
            call(cluster.endpoint(), "TransactWriteItems", transaction)
        with pytest.raises(Failed, match="meridian admin table move"):
            insist(cluster.endpoint(1), "DeleteTable", {"TableName": TABLE})

        cluster.admin("table", "share-reads", TABLE, "--to", REGIONS[0], "--percent", 25)
        [route] = cluster.admin("table", "routes")["table_routes"]
        assert route["write_region"] == REGIONS[1]
        assert route["read_share"] == {"region": REGIONS[0], "percent": 25}
        for words, reason in [
            (("absent", "--to", REGIONS[0]), "there is no global table absent"),
            ((TABLE, "--to", "mars"), "mars is not an Active region"),
            ((TABLE,), "--anywhere"),
        ]:
            with pytest.raises(OSError, match=reason):
                cluster.admin("table", "move", *words)
        cluster.admin("table", "share-reads", TABLE, "--off")
        until("the table moves", lambda: cluster.admin("table", "move", TABLE, "--anywhere"))
        assert cluster.admin("table", "routes")["table_routes"] == []
        insist(cluster.endpoint(), "TransactWriteItems", transaction)
