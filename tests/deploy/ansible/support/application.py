"""An application that uses boto3 with its default retries, and that checks every request."""

import contextlib
import itertools
import threading
import time
from collections.abc import Iterator
from typing import Any

import boto3

from support.drills.handle import TABLE, Cluster
from support.meridian import until

WRITERS = 2
INTERVAL_S = 0.1


def client(cluster: Cluster, url: str, region: str) -> Any:
    session = boto3.Session(cluster.key_id, cluster.secret_key, region_name=region)
    return session.client("dynamodb", endpoint_url=url, verify=str(cluster.authority))


class Application:
    """Writes distinct items through the router, and reads each one back."""

    def __init__(self, cluster: Cluster) -> None:
        self.router = client(cluster, cluster.layout["router"], cluster.regions[0])
        self.numbers = itertools.count()
        self.written: set[str] = set()
        self.failures: list[str] = []
        self.retries = 0
        self.slowest_s = 0.0

    def write_until(self, stopped: threading.Event) -> None:
        while not stopped.wait(INTERVAL_S):
            key, started = {"id": {"S": str(next(self.numbers))}}, time.monotonic()
            try:
                put = self.router.put_item(TableName=TABLE, Item=key)
                self.written.add(key["id"]["S"])
                got = self.router.get_item(TableName=TABLE, Key=key, ConsistentRead=True)
                assert "Item" in got, f"a consistent read did not find {key}"
                self.retries += sum(one["ResponseMetadata"]["RetryAttempts"] for one in (put, got))
            except Exception as error:
                self.failures.append(f"{time.strftime('%T')} {error!r}")
            self.slowest_s = max(self.slowest_s, time.monotonic() - started)

    def wait_for_writes(self) -> None:
        enough = len(self.written) + 10
        until("the application writes", lambda: self.failures or len(self.written) >= enough)

    @contextlib.contextmanager
    def running(self, during: str) -> Iterator[None]:
        """No request may fail inside the block."""
        stopped, before, self.retries, self.slowest_s = threading.Event(), len(self.written), 0, 0.0
        threads = [threading.Thread(target=self.write_until, args=[stopped]) for _ in range(WRITERS)]
        for thread in threads:
            thread.start()
        try:
            self.wait_for_writes()
            yield
            self.wait_for_writes()
        finally:
            stopped.set()
            for thread in threads:
                thread.join()
        counts = f"{len(self.written) - before} writes and reads, {self.retries} retries"
        print(f"{during}: {counts}, {len(self.failures)} failed, slowest {self.slowest_s:.1f} s", flush=True)
        assert not self.failures, self.failures[:5]

    def expect_all_writes(self, cluster: Cluster) -> None:
        """Every region must have every acknowledged write."""
        for region in cluster.regions:
            scan = client(cluster, cluster.nodes(region)[-1]["endpoint"], region).get_paginator("scan")

            def has_all(scan: Any = scan) -> bool:
                pages = scan.paginate(TableName=TABLE, ConsistentRead=True)
                return self.written <= {item["id"]["S"] for page in pages for item in page["Items"]}

            until(f"{region} has all {len(self.written)} writes", has_all, 120)
