"""Admission control: point requests beside heavy work, and a region under three times its capacity.

Measure with a release build on an idle machine.
"""

import concurrent.futures
import contextlib
import http.client
import itertools
import json
import os
import resource
import threading
import time

import pytest

from support.bench import Bench
from support.figures import Figures
from support.meridian import create_table, get, insist, resident_mb, until
from support.servers import founded
from support.single_node import SingleNode

LARGE = "large"
BATCH_ITEMS = 25


class Work:
    """Each public method repeats some heavy work while `goes_on()`, and returns how much it has done."""

    def __init__(self, node):
        self.node, self.numbers = node, itertools.count()

    def _ask(self, operation, **body):
        return insist(self.node.url, operation, body)

    def _repeat(self, workers, operation, make_body, goes_on):
        def run(_):
            done = 0
            with contextlib.closing(http.client.HTTPConnection(self.node.clients, timeout=60)) as link:
                while goes_on():
                    link.request("POST", "/", make_body(), {"X-Amz-Target": f"DynamoDB_20120810.{operation}"})
                    response = link.getresponse()
                    done += b"PutRequest" not in response.read() and response.status == 200
            return done

        with concurrent.futures.ThreadPoolExecutor(workers) as pool:
            return sum(pool.map(run, range(workers)))

    def _table(self, name):
        return self._ask("DescribeTable", TableName=name)["Table"]

    def scan(self, goes_on):
        body = json.dumps({"TableName": LARGE, "FilterExpression": "attribute_exists(absent)"}).encode()
        return self._repeat(64, "Scan", lambda: body, goes_on)

    def load(self, goes_on, table="loaded"):
        items = [
            {"id": {"S": f"{n}-@"}, "g": {"S": f"@-{n}"}, "v": {"S": "x" * 200}} for n in range(BATCH_ITEMS)
        ]
        body = json.dumps(
            {"RequestItems": {table: [{"PutRequest": {"Item": item}} for item in items]}}
        ).encode()
        return self._repeat(
            16, "BatchWriteItem", lambda: body.replace(b"@", b"%d" % next(self.numbers)), goes_on
        )

    def backfill(self, goes_on):
        for done in itertools.count():
            if not goes_on():
                return done
            index = {"IndexName": f"index-{next(self.numbers)}"}
            shape = {
                "KeySchema": [{"AttributeName": "g", "KeyType": "HASH"}],
                "Projection": {"ProjectionType": "ALL"},
            }
            change = {
                "TableName": LARGE,
                "AttributeDefinitions": [{"AttributeName": "g", "AttributeType": "S"}],
            }
            indexes = lambda: self._table(LARGE).get("GlobalSecondaryIndexes")
            self._ask("UpdateTable", **change, GlobalSecondaryIndexUpdates=[{"Create": index | shape}])
            until("the index is active", lambda at=indexes: at()[0]["IndexStatus"] == "ACTIVE", 600)
            self._ask("UpdateTable", TableName=LARGE, GlobalSecondaryIndexUpdates=[{"Delete": index}])
            until("the index is deleted", lambda at=indexes: not at())

    def backup(self, goes_on):
        for done in itertools.count():
            if not goes_on():
                return done
            self.arn = self._ask("CreateBackup", TableName=LARGE, BackupName="full")["BackupDetails"][
                "BackupArn"
            ]
            details = lambda: self._ask("DescribeBackup", BackupArn=self.arn)["BackupDescription"][
                "BackupDetails"
            ]
            until("the backup is available", lambda at=details: at()["BackupStatus"] == "AVAILABLE", 600)

    def restore(self, goes_on):
        for done in itertools.count():
            if not goes_on():
                return done
            name = f"restored-{next(self.numbers)}"
            self._ask("RestoreTableFromBackup", TargetTableName=name, BackupArn=self.arn)
            until("the table is active", lambda name=name: self._table(name)["TableStatus"] == "ACTIVE", 600)
            self._ask("DeleteTable", TableName=name)


def speed(work, goes_on):
    began = time.monotonic()
    return work(goes_on) / (time.monotonic() - began)


def p99_ms(probe):
    result = probe.result()
    assert result["errors"] == 0, result
    return result["latency_ms"]["p99"]


@pytest.mark.soak(minutes=6)
def test_latency_beside_heavy_work(
    program,
    folder,
    items=300_000,
    seconds=15,
    kinds="scan,backup,restore,backfill,load",
    slack=3,
    slowdown_max=3,
):
    """Compares the p99 latency beside each kind of work with its objective, multiplied by `slack`."""
    (folder / "key").write_text("ab" * 32)
    (folder / "archive").mkdir()
    settings = f'archive_dir = "{folder}/archive"\narchive_key_file = "{folder}/key"'
    with Figures() as figures, SingleNode(program, folder, settings, partitions=4) as node:
        node.create()
        work, batches = Work(node), itertools.count()
        for table in LARGE, "loaded":
            create_table(node.url, table)
        work.load(lambda: next(batches) < items // BATCH_ITEMS, LARGE)

        def probe(duration):
            return Bench(program, node.url, rate=400, keys=1000, duration=f"{duration}s")

        probe(3).result()
        undisturbed = p99_ms(probe(seconds))
        print(f"p99 undisturbed: {undisturbed:.1f} ms")
        for kind in kinds.split(","):
            run, end = getattr(work, kind), time.monotonic() + seconds / 2
            alone = speed(run, lambda end=end: time.monotonic() < end)
            running = probe(seconds)
            beside = speed(run, lambda running=running: running.process.poll() is None)
            ratio, floor = (1.5, 5) if kind in ("backup", "restore") else (3, 10)
            figures.check(
                f"p99 beside {kind}", p99_ms(running), slack * max(ratio * undisturbed, floor), "ms"
            )
            figures.check(f"slowdown of {kind}", alone / beside, slowdown_max, "times")


def metric(servers, name):
    lines = itertools.chain.from_iterable(get(f"{one.admin}/metrics").splitlines() for one in servers)
    return sum(float(line.split()[-1]) for line in lines if line.startswith(name))


@pytest.mark.soak(minutes=3)
def test_three_times_the_capacity(program, folder, seconds=60, clients=2000, memory_mb_max=600, loss_max=40):
    """The nodes share one core, and the clients have another. The objective is `loss_max=20`.

    Each node gets `clients` connections. They fall behind their schedule once the node delays its refusals.
    """
    cores = sorted(os.sched_getaffinity(0))
    if len(cores) < 2:
        pytest.skip("it needs two cores")
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    with Figures() as figures, contextlib.ExitStack() as held:
        held.callback(os.sched_setaffinity, 0, cores)
        os.sched_setaffinity(0, cores[:1])
        # The first elections of a split's children would count as lost leaders.
        no_splits = "split_requests_per_second = 1000000000"
        nodes = founded(program, folder, held, node_settings=no_splits)[0][:3]
        os.sched_setaffinity(0, cores[1:2])
        urls = json.loads((folder / "cluster.json").read_text())["regions"][0]["endpoints"]
        Bench(program, urls[0], op="put", duration="1s").result()

        def offer(**options):
            runs = [Bench(program, url, op="put", **options) for url in urls]
            return [run.result() for run in runs]

        def total(results, field):
            return sum(result[field] for result in results)

        peak = max(
            total(offer(closed=True, clients=count, duration="5s"), "per_s") for count in (32, 128, 256)
        )
        elections, memory, ended = metric(nodes, "meridian_vote_requests_total"), [], threading.Event()

        def watch_memory():
            while not ended.wait(0.5):
                memory.extend(resident_mb(node.process.pid) for node in nodes)

        threading.Thread(target=watch_memory, daemon=True).start()
        results = offer(rate=round(peak), clients=clients, duration=f"{seconds}s")
        ended.set()
        after = offer(rate=round(peak / 30), duration="2s")
        recovered = offer(rate=round(peak / 30), duration="3s")
        offered = (total(results, "ok") + total(results, "errors")) / max(
            one["duration_s"] for one in results
        )
        p99 = [max(one["latency_ms"]["p99"] for one in step) for step in (results, after, recovered)]
        print(f"peak {peak:.0f}/s, sent {offered:.0f}/s; p99 during, after and 2 s later: {p99} ms")
        print(f"completed {total(results, 'per_s'):.0f}/s")
        assert total(results, "errors") == total(results, "throttled") > 0, json.dumps(results)
        assert total(recovered, "errors") == 0
        assert metric(nodes, "meridian_vote_requests_total") == elections
        figures.check("loss against the peak", 100 - 100 * total(results, "per_s") / peak, loss_max, "%")
        figures.check("p99 after 2 s", p99[2], 100, "ms")
        figures.check("memory of a node", max(memory), memory_mb_max, "MB")
