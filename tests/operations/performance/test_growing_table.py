"""Grows a table of 1 KB items in `meridian dev` with default settings. Compares the processor time per get
and put at two sizes, both of which exceed the cache, and checks the peak memory against the engine's limits.
"""

import base64
import contextlib
import http.client
import json
import os
import random
import statistics
import time
from concurrent.futures import ProcessPoolExecutor

import pytest

from support.figures import Figures
from support.meridian import Running, cpu_seconds, create_table, free_ports, insist, until
from support.usage import peak_memory_mb

TABLE = "growing"
ITEMS_PER_MB = 1000
BATCH = 25
CONNECTIONS = 16
ROUNDS = 3
# `engine_memory_bytes` and `engine_cache_bytes` of `dev`.
ENGINE_MB = 2 * 64 * 1.048576
# The binary, requests in flight, the Raft log's index and the allocator's free memory.
OTHER_MB = 128


def key(number):
    return {"id": {"S": f"item-{number:09}"}}


def item(number):
    """About 1 KB that cannot be compressed much."""
    return {**key(number), "v": {"S": base64.b64encode(os.urandom(738)).decode()}}


def load(endpoint, starts):
    for start in starts:
        left = {TABLE: [{"PutRequest": {"Item": item(start + n)}} for n in range(BATCH)]}
        while left:
            left = insist(endpoint, "BatchWriteItem", {"RequestItems": left})["UnprocessedItems"]


def fill(endpoint, first, end):
    starts, loaders = range(first, end, BATCH), 3
    with ProcessPoolExecutor(loaders) as pool:
        list(pool.map(load, [endpoint] * loaders, [starts[n::loaders] for n in range(loaders)]))


def settle(pid):
    """Waits until flushes and compactions are done."""

    def is_idle():
        before = cpu_seconds(pid)
        time.sleep(1)
        return cpu_seconds(pid) - before < 0.05

    until("the node is idle", is_idle, 900)


def disk_read_bytes(pid):
    """What a process has read that was not in the kernel's page cache."""
    with open(f"/proc/{pid}/io") as file:
        return next(int(line.split()[1]) for line in file if line.startswith("read_bytes"))


def cost_us(port, pid, operation, body, requests):
    """The node's processor time per request, including the compactions that the requests cause."""
    settle(pid)
    before, read_before = cpu_seconds(pid), disk_read_bytes(pid)
    headers = {"X-Amz-Target": f"DynamoDB_20120810.{operation}"}
    with contextlib.ExitStack() as stack:
        opened = (http.client.HTTPConnection("127.0.0.1", port, timeout=60) for _ in range(CONNECTIONS))
        connections = [stack.enter_context(contextlib.closing(one)) for one in opened]
        for _ in range(requests // CONNECTIONS):
            for connection in connections:
                connection.request("POST", "/", json.dumps({"TableName": TABLE, **body()}).encode(), headers)
            for connection in connections:
                response = connection.getresponse()
                text = response.read()
                assert response.status == 200 and (operation == "PutItem" or b'"Item"' in text), text
    settle(pid)
    cost = (cpu_seconds(pid) - before) / requests * 1e6
    read_kb = (disk_read_bytes(pid) - read_before) / requests / 1e3
    print(f"{operation}: {cost:.0f} µs and {read_kb:.1f} KB read from the disk per request", flush=True)
    return cost


def measure(port, pid, items, requests):
    """The medians of a get and of a put of random items, in µs."""
    bodies = {
        "GetItem": lambda: {"Key": key(random.randrange(items)), "ConsistentRead": True},
        "PutItem": lambda: {"Item": item(random.randrange(items))},
    }
    rounds = [[cost_us(port, pid, *one, requests) for one in bodies.items()] for _ in range(ROUNDS)]
    get_us, put_us = map(statistics.median, zip(*rounds, strict=True))
    print(f"at {items // ITEMS_PER_MB} MB: get {get_us:.0f} µs, put {put_us:.0f} µs", flush=True)
    return get_us, put_us


@pytest.mark.soak(minutes=4)
def test_cost_per_request(program, folder, small_mb=200, large_mb=1000, requests=30_000, percent_max=150):
    (port,) = free_ports(1)
    words = ["--listen", f"127.0.0.1:{port}", "--data-dir", folder, "--output", "json"]
    with Figures() as figures, Running(program, "dev", *words) as running:
        endpoint, pid = f"http://127.0.0.1:{port}", running.process.pid
        create_table(endpoint, TABLE)
        filled, costs = 0, []
        for items in [small_mb * ITEMS_PER_MB, large_mb * ITEMS_PER_MB]:
            fill(endpoint, filled, items)
            filled = items
            costs.append(measure(port, pid, items, requests))
            print(f"peak memory so far: {peak_memory_mb(pid):.0f} MB", flush=True)
        for name, small, large in zip(["get", "put"], *costs, strict=True):
            figures.check(f"{name} in the larger table", 100 * large / small, percent_max, "% of the smaller")
        figures.check("peak memory", peak_memory_mb(pid), ENGINE_MB + OTHER_MB, "MB")
