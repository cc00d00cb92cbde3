"""What backups and restores of large tables cost. Measure with a release build on an idle machine."""

import base64
import collections
import concurrent.futures
import contextlib
import http.client
import itertools
import os
import shutil
import statistics
import time

import pytest

from support.bench import Bench
from support.figures import Figures
from support.meridian import call, insist, resident_mb, until
from support.region import Region
from support.single_node import SingleNode

MB = 1_000_000
BATCH_ITEMS = 25
PAIRS = 3
SETTLED_MS_MAX = 20
COPY = "copy"


def archive_settings(folder):
    key = folder / "archive.key"
    key.write_text("ab" * 32)
    return f'archive_dir = "{folder}/archive"\narchive_key_file = "{key}"\n'


def probe(program, endpoint, table, seconds):
    """Reads and writes a table, which it creates if necessary."""
    return Bench(program, endpoint, table=table, rate=400, keys=1000, duration=f"{seconds}s")


def p99_ms(running):
    result = running.result()
    assert result["errors"] == 0, result
    return result["latency_ms"]["p99"]


def settle(program, endpoint, table):
    """Waits until earlier work, such as compactions and writeback, no longer shows in the latency."""
    os.sync()
    recent = collections.deque(maxlen=4)

    def is_steady():
        recent.append(p99_ms(probe(program, endpoint, table, 5)))
        return len(recent) == recent.maxlen and max(recent) < 2 * min(recent) < 2 * SETTLED_MS_MAX

    until("the latency is steady", is_steady, 600)


def fill(node, table, megabytes, item_bytes):
    """Writes items that do not compress, and returns how many."""
    batches = megabytes * MB // item_bytes // BATCH_ITEMS

    def write(numbers):
        with contextlib.closing(http.client.HTTPConnection(node.clients, timeout=60)) as link:
            for number in numbers:
                text = base64.b64encode(os.urandom(item_bytes * BATCH_ITEMS * 3 // 4))
                puts = b",".join(
                    b'{"PutRequest":{"Item":{"pk":{"S":"%d-%d"},"v":{"S":"%s"}}}}'
                    % (number, at, text[at * item_bytes : (at + 1) * item_bytes])
                    for at in range(BATCH_ITEMS)
                )
                body = b'{"RequestItems":{"%s":[%s]}}' % (table.encode(), puts)
                while True:
                    link.request("POST", "/", body, {"X-Amz-Target": "DynamoDB_20120810.BatchWriteItem"})
                    response = link.getresponse()
                    if b"PutRequest" not in response.read() and response.status == 200:
                        break

    with concurrent.futures.ThreadPoolExecutor(8) as pool:
        list(pool.map(write, (range(first, batches, 8) for first in range(8))))
    return batches * BATCH_ITEMS


def back_up(endpoint, table):
    """Returns the seconds until the backup is available."""
    began = time.monotonic()
    request = {"TableName": table, "BackupName": "measured"}
    details = insist(endpoint, "CreateBackup", request)["BackupDetails"]

    def is_available():
        described = call(endpoint, "DescribeBackup", {"BackupArn": details["BackupArn"]})
        return described["BackupDescription"]["BackupDetails"]["BackupStatus"] == "AVAILABLE"

    until("the backup is available", is_available, 900)
    return time.monotonic() - began


@pytest.mark.soak(minutes=8)
def test_a_backup_costs_the_same_at_any_size(program, folder, small_mb=100, large_mb=5000, seconds=14):
    sizes = {"small": small_mb, "large": large_mb}
    with Figures() as figures, SingleNode(program, folder, archive_settings(folder), partitions=8) as node:
        node.create()
        for table, megabytes in sizes.items():
            probe(program, node.url, table, 1).result()
            fill(node, table, megabytes, 20_000)
            enabled = {"PointInTimeRecoverySpecification": {"PointInTimeRecoveryEnabled": True}}
            insist(node.url, "UpdateContinuousBackups", {"TableName": table} | enabled)
            asked = ("DescribeContinuousBackups", {"TableName": table})
            until("the history has begun", lambda it=asked: "Latest" in str(call(node.url, *it)), 900)
            # It waits until the first base backups are verified.
            back_up(node.url, table)
        settle(program, node.url, "small")
        took_s, ratios = {}, {}
        for table in sizes:
            undisturbed, beside, times = [], [], []
            for _ in range(PAIRS):
                undisturbed.append(p99_ms(probe(program, node.url, table, seconds)))
                running = probe(program, node.url, table, seconds)
                times.append(back_up(node.url, table))
                beside.append(p99_ms(running))
            print(f"{table}: backups of {times} s, with p99 of {beside} instead of {undisturbed} ms")
            took_s[table] = statistics.median(times)
            ratios[table] = statistics.median(beside) / statistics.median(undisturbed)
        written = sum(it.stat().st_size for it in folder.glob("archive/*/*/backups/**/*") if it.is_file())
        figures.check("objects of all backups", written / MB, 1, "MB")
        shorter_s, longer_s = sorted(took_s.values())
        figures.check("longer backup against the shorter", longer_s / shorter_s, 2, "times")
        for table, ratio in ratios.items():
            figures.check(f"p99 beside a backup of the {table} table", ratio, 1.2, "times")


class Target:
    """A new region of three nodes that restores the only backup in the archive."""

    numbers = itertools.count()

    def __init__(self, program, folder, held, settings=""):
        self.program, own = program, folder / f"target-{next(self.numbers)}"
        held.callback(shutil.rmtree, own)
        self.region = Region(program, own, held, archive_settings(folder) + settings, partitions=4)
        backup = next(folder.glob("archive/*/*/backups/*"))
        cluster, region = backup.parts[-4:-2]
        self.words = ["restore", backup.name, COPY, "--backup"]
        self.words += ["--from-cluster", cluster, "--from-region", region]

    def restore(self, meanwhile=lambda: time.sleep(0.2)):
        """Returns the seconds until the table is active."""
        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            began = time.monotonic()
            command = pool.submit(lambda: (self.region.admin(*self.words), time.monotonic())[1])
            while not command.done():
                meanwhile()
            return command.result() - began

    def count(self):
        request, count = {"TableName": COPY, "Select": "COUNT", "ConsistentRead": True}, 0
        while True:
            page = insist(self.region.endpoint, "Scan", request)
            count += page["Count"]
            if "LastEvaluatedKey" not in page:
                return count
            request["ExclusiveStartKey"] = page["LastEvaluatedKey"]


def measure_restore(program, folder):
    """Returns the seconds, and the most memory of a node."""
    with contextlib.ExitStack() as held:
        target, memory = Target(program, folder, held), [0]

        def watch():
            memory.extend(resident_mb(node.process.pid) for node in target.region.nodes)
            time.sleep(0.2)

        return target.restore(watch), max(memory)


def check_kills(program, folder, items, took_s):
    """Kills one node during the restore, and all of them as soon as the table is active."""
    with contextlib.ExitStack() as held:
        target, killed = Target(program, folder, held), []

        def kill_one():
            time.sleep(0.05 if killed else took_s / 3)
            if not killed:
                killed.append(target.region.nodes[2])
                killed[0].process.kill()

        target.restore(kill_one)
        target.region.kill()
        for server in target.region.servers:
            server.start(program)
        for server in target.region.servers:
            until(f"{server.path} is ready", server.is_ready, 600)
        assert target.count() == items


def measure_latency(program, folder, bytes_per_s):
    """Returns the seconds of a restore at about that rate, and the p99 latency without and beside it."""
    with contextlib.ExitStack() as held:
        # Each of the three nodes counts a third of the bytes, and a quarter more for reading them.
        target = Target(program, folder, held, f"restore_bytes_per_s_max = {int(bytes_per_s * 1.25 / 3)}\n")
        measure = lambda: p99_ms(probe(program, target.region.endpoint, "live", 5))
        settle(program, target.region.endpoint, "live")
        undisturbed, beside = [measure() for _ in range(PAIRS)], []
        took_s = target.restore(lambda: beside.append(measure()))
        print(f"p99 of {beside} ms instead of {undisturbed} ms")
        # The last measurement outlasts the restore.
        return took_s, statistics.median(undisturbed), statistics.median(beside[:-1] or beside)


@pytest.mark.soak(minutes=12)
def test_a_restore_of_an_older_backup_is_no_slower_and_survives_kills(
    released, program, folder, megabytes=2000, memory_mb_max=800
):
    with SingleNode(released, folder / "source", archive_settings(folder), partitions=4) as node:
        node.create()
        Bench(program, node.url, table="large", op="put", keys=1, duration="1s").result()
        items = 1 + fill(node, "large", megabytes, 1000)
        back_up(node.url, "large")
    shutil.rmtree(folder / "source")
    runs = [[measure_restore(it, folder) for it in (released, program)] for _ in range(PAIRS)]
    print(f"seconds and MB of memory, before and now: {runs}")
    before_s, now_s = (statistics.median(run[side][0] for run in runs) for side in (0, 1))
    check_kills(program, folder, items, now_s)
    limited_s, undisturbed, beside = measure_latency(program, folder, 0.6 * megabytes * MB / now_s)
    with Figures() as figures:
        figures.check("time against the older release", now_s / before_s, 1.5, "times")
        figures.check("memory of a node", max(run[1][1] for run in runs), memory_mb_max, "MB")
        figures.check("time with a rate limit", limited_s / now_s, 2, "times")
        figures.compare("p99 with a rate limit", beside / undisturbed, 2, "times")
