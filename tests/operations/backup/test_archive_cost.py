"""Requests, recovery lag and restore time of an archive with many continuously written partitions."""

import collections
import contextlib
import statistics
import threading
import time

import pytest

from support.figures import Figures
from support.meridian import create_table, insist, until
from support.region import Region
from support.servers import NODES, TABLE, all_items


def latest(region):
    described = insist(region.endpoint, "DescribeContinuousBackups", {"TableName": TABLE})
    recovery = described["ContinuousBackupsDescription"]["PointInTimeRecoveryDescription"]
    return recovery.get("LatestRestorableDateTime", 0)


def lag(region, store):
    """What the loss of the cluster would cost now. Reading the window of many partitions takes seconds."""
    time.sleep(15)
    store.is_frozen, frozen = True, time.time()
    found = until("the window is read", lambda: (end := latest(region)) > frozen - 10 and end, 120)
    store.is_frozen = False
    return frozen - found


@contextlib.contextmanager
def writing(region, writes_per_s):
    """Yields the ids that have been written."""
    written, ends = [], threading.Event()

    def write():
        began = time.monotonic()
        while not ends.wait(max(0, began + len(written) / writes_per_s - time.monotonic())):
            ids = [f"k{len(written) + number}" for number in range(25)]
            puts = [{"PutRequest": {"Item": {"id": {"S": one}, "v": {"S": "x" * 100}}}} for one in ids]
            request = {TABLE: puts}
            while request:
                request = insist(region.endpoint, "BatchWriteItem", {"RequestItems": request})[
                    "UnprocessedItems"
                ]
            written.extend(ids)

    thread = threading.Thread(target=write)
    thread.start()
    try:
        yield written
    finally:
        ends.set()
        thread.join()


@pytest.mark.soak(minutes=9)
@pytest.mark.timeout(2400)
@pytest.mark.requires("micromamba", modules=["boto3"])
def test_requests_do_not_grow_with_partitions(
    program, folder, partitions=200, writes_per_s=200, seconds=390, samples=3, restores=3
):
    """The default duration includes the time from which partitions store their own segments."""
    from support.seaweed import Seaweed

    with contextlib.ExitStack() as held, Figures() as figures:
        store = Seaweed(folder, held)
        region = Region(program, folder / "one", held, store.archive_settings(folder), partitions)
        create_table(region.endpoint, TABLE)
        recovery = {"PointInTimeRecoverySpecification": {"PointInTimeRecoveryEnabled": True}}
        insist(region.endpoint, "UpdateContinuousBackups", {"TableName": TABLE, **recovery})
        until(
            "every partition is archived",
            lambda: sum(name.endswith("/watermark") for name in list(store.puts)) >= partitions,
            300,
        )
        with writing(region, writes_per_s) as written:
            time.sleep(20)
            store.puts.clear()
            periods = []
            for _ in range(seconds // 30):
                before = collections.Counter(store.requests)
                time.sleep(30)
                periods.append(store.requests - before)
            print("requests in each 30 s:", [dict(counts) for counts in periods])
            overwrites = max(store.puts.values())
            lags = [lag(region, store) for _ in range(samples)]
        end = time.time() + 0.3
        until("everything is archived", lambda: latest(region) > end, 300)
        print(
            f"{len(written)} writes; GET requests: {sum(it['GET'] for it in periods) / seconds:.1f} a second"
        )
        print(f"recovery lag: median {statistics.median(lags):.1f} s, maximum {max(lags):.1f} s")

        took = []
        for number in range(restores):
            began = time.monotonic()
            region.admin("restore", TABLE, f"again-{number}", "--timeout", "10m")
            took.append(round(time.monotonic() - began, 1))
            assert all_items(region.endpoint, table=f"again-{number}") == set(written)
            insist(region.endpoint, "DeleteTable", {"TableName": f"again-{number}"})
            until(
                "it is deleted",
                lambda: insist(region.endpoint, "ListTables", {})["TableNames"] == [TABLE],
                300,
            )
        print(f"restores took {took} s")
        rate = sum(counts["PUT"] + counts["LIST"] for counts in periods) / seconds
        figures.check("PUT and LIST requests of a node", rate / NODES, 1.4, "a second")
        figures.check("uploads of one name", overwrites, 2, "times")
        figures.check("the median recovery lag", statistics.median(lags), 3, "s")
