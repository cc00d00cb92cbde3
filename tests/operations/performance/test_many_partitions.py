"""Checks the cost of many awake partitions, each of which is written every ten seconds, in regions of
three nodes: processor time, memory, write latency, and the time until writes succeed after a node is killed.

With `regions=2`, the tables are global and only the first region is written.
"""

import json
import os
import signal
import statistics
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from support.figures import Figures
from support.meridian import call, cpu_seconds, create_table, insist, playground, put, resident_mb, until

TABLE_PARTITIONS_MAX = 100
PERIOD_S = 10


def key_of_each_partition(url, table, partitions):
    """The segments of a Scan divide the hash space as the partitions of a new table do."""
    for start in range(0, 15 * partitions, 25):
        puts = [{"PutRequest": {"Item": {"id": {"S": f"key{start + n}"}}}} for n in range(25)]
        left = {table: puts}
        while left:
            left = insist(url, "BatchWriteItem", {"RequestItems": left})["UnprocessedItems"]
    scan = {"TableName": table, "TotalSegments": partitions, "Limit": 1}
    pages = [insist(url, "Scan", {**scan, "Segment": segment}) for segment in range(partitions)]
    return [page["Items"][0]["id"]["S"] for page in pages]


def add_replica(url, table):
    insist(url, "UpdateTable", {"TableName": table, "ReplicaUpdates": [{"Create": {"RegionName": "b"}}]})

    def is_active():
        described = call(url, "DescribeTable", {"TableName": table})["Table"]
        states = [replica["ReplicaStatus"] for replica in described.get("Replicas", [])]
        return {described["TableStatus"], *states} == {"ACTIVE"}

    until("the replica is active", is_active, 300)


def write_rounds(urls, targets, rounds):
    """Writes each target once per period, evenly spaced and through all nodes. Returns latencies in ms."""

    def write(number):
        began = time.monotonic()
        table, key = targets[number % len(targets)]
        # A put that changes nothing would not be replicated.
        item = {"id": {"S": key}, "v": {"S": os.urandom(50).hex()}}
        insist(urls[number % len(urls)], "PutItem", {"TableName": table, "Item": item})
        return (time.monotonic() - began) * 1000

    with ThreadPoolExecutor(32) as pool:
        began, writes = time.monotonic(), []
        for number in range(rounds * len(targets)):
            time.sleep(max(0, began + number * PERIOD_S / len(targets) - time.monotonic()))
            writes.append(pool.submit(write, number))
        return [one.result() for one in writes]


def check_load(figures, nodes, urls, targets, rounds, percent_max):
    write_rounds(urls, targets, 1)
    began, before = time.monotonic(), [cpu_seconds(node["pid"]) for node in nodes]
    latencies = write_rounds(urls, targets, rounds)
    seconds = time.monotonic() - began
    for node, was in zip(nodes, before, strict=True):
        percent = 100 * (cpu_seconds(node["pid"]) - was) / seconds
        figures.check(f"node {node['id']}, processor time", percent, percent_max, "% of a core")
        figures.check(f"node {node['id']}, memory", resident_mb(node["pid"]), 200 + len(targets) / 2, "MB")
    figures.check("write latency, p50", statistics.median(latencies), 100, "ms")
    figures.check("write latency, p99", statistics.quantiles(latencies, n=100)[-1], 2000, "ms")


def check_failover(figures, victim, url, targets):
    """One target of every ten is written, so that the writes themselves take little of the time."""
    began = time.monotonic()
    os.kill(victim["pid"], signal.SIGKILL)
    with ThreadPoolExecutor(32) as pool:
        list(pool.map(lambda target: put(url, *target, ask=insist), targets[::10]))
    figures.check("writes succeed after a node is killed", time.monotonic() - began, 10, "s")


@pytest.mark.soak(minutes=3)
def test_awake_partitions(program, folder, partitions=400, regions=1, rounds=3, percent_max=25):
    names, per_table = ",".join("ab"[:regions]), min(partitions, TABLE_PARTITIONS_MAX)
    shape = ["--regions", names, "--nodes-per-region", 3, "--partitions", per_table, "--no-console"]
    with Figures() as figures, playground(program, folder, *shape) as running:
        nodes = [node for region in json.loads(running.line)["regions"] for node in region["nodes"]]
        urls = [node["endpoint"] for node in nodes[:3]]
        tables = [f"table{n}" for n in range(partitions // per_table)]
        for table in tables:
            create_table(urls[0], table)
            if regions > 1:
                add_replica(urls[0], table)
        keys = key_of_each_partition(urls[0], tables[0], per_table)
        targets = [(table, key) for key in keys for table in tables]
        check_load(figures, nodes, urls, targets, rounds, percent_max)
        check_failover(figures, nodes.pop(2), urls[0], targets)
        print("while a node is down:")
        check_load(figures, nodes, urls[:2], targets, 1, 2 * percent_max)
