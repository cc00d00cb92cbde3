"""A DynamoDB client that shares no code with the drill, and a steady load that measures outages with it."""

import collections
import concurrent.futures
import itertools
import json
import socket
import ssl
import threading
import time
import urllib.parse
from typing import Any

from support.meridian import Failed, until
from support.signed import answer, request

TIMEOUT_S = 10
# A connection that was idle for longer is not reused, because the server may have closed it.
IDLE_S_MAX = 2
# Enough for the requests that the router holds during a failover. Further ones are skipped, not queued.
REQUESTS_IN_FLIGHT_MAX = 200
# The number of items that the load overwrites in turn.
KEYS = 1000
# A slower write was held by the router, or delayed by a busy machine.
PROMPT_S = 0.3


class Client:
    """Sends signed requests and never retries. Threads may share it."""

    def __init__(self, url: str, tls: ssl.SSLContext | None, key_id: str, secret: str) -> None:
        self.url, self.tls, self.key_id, self.secret = urllib.parse.urlparse(url), tls, key_id, secret
        self.idle: collections.deque[tuple[float, socket.socket]] = collections.deque()

    def connection(self) -> socket.socket:
        try:
            while True:
                since, connection = self.idle.pop()
                if time.monotonic() - since < IDLE_S_MAX:
                    return connection
                connection.close()
        except IndexError:
            connection = socket.create_connection((self.url.hostname, self.url.port), TIMEOUT_S)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return self.tls.wrap_socket(connection, server_hostname=self.url.hostname) if self.tls else connection

    def call(self, operation: str, body: dict[str, Any]) -> Any:
        """Raises `Failed` for an error response, and `OSError` if there is no response."""
        signed = request(operation, json.dumps(body).encode(), self.secret, None, self.key_id, "us-east-1")
        connection = self.connection()
        try:
            connection.sendall(signed)
            status, response = answer(connection)
        except (OSError, IndexError) as error:
            connection.close()
            raise OSError(f"no response to {operation}: {error!r}") from error
        # A server closes the connection after some errors of the client.
        if 400 <= status < 500:
            connection.close()
        else:
            self.idle.append((time.monotonic(), connection))
        if status != 200:
            raise Failed(status, response.decode())
        return json.loads(response)

    def create_table(
        self, name: str, other_regions: list[str], more: dict | None = None, replication: dict | None = None
    ) -> None:
        """Creates a table with replicas in other regions, and waits until all of them are active.

        `more` has further parameters of the table, and `replication` those of its replicas.
        """
        table = {"TableName": name}
        schema = {
            "BillingMode": "PAY_PER_REQUEST",
            "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
            "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
        }

        def is_active(regions: list[str]) -> bool:
            found = self.call("DescribeTable", table)["Table"]
            states = {one["RegionName"]: one["ReplicaStatus"] for one in found.get("Replicas", [])}
            return found["TableStatus"] == "ACTIVE" and all(states.get(one) == "ACTIVE" for one in regions)

        self.call("CreateTable", table | schema | (more or {}))
        until(f"{name} is active", lambda: is_active([]))
        if not other_regions:
            return
        updates = [{"Create": {"RegionName": region}} for region in other_regions]
        self.call("UpdateTable", table | {"ReplicaUpdates": updates} | (replication or {}))
        until(f"the replicas of {name} are active", lambda: is_active(other_regions), 120)


class Load:
    """Writes at a constant rate inside a `with` block, whether or not earlier writes have completed."""

    def __init__(self, client: Client, table: str, rate: int = 50) -> None:
        self.client, self.table, self.rate = client, table, rate
        self.completed: list[float] = []
        # The times of those writes that completed promptly.
        self.prompt: list[float] = []
        self.errors: list[str] = []
        # Each error with the times at which its write was sent and failed, in seconds since the Unix epoch.
        self.timed_errors: list[tuple[float, float, str]] = []
        self.stopped = threading.Event()
        self.thread = threading.Thread(target=self.run, daemon=True)

    def __enter__(self) -> "Load":
        self.thread.start()
        try:
            self.wait_for_writes(1)
        except BaseException:
            self.stopped.set()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.stopped.set()
        self.thread.join()

    def run(self) -> None:
        started, slots = time.monotonic(), threading.Semaphore(REQUESTS_IN_FLIGHT_MAX)
        with concurrent.futures.ThreadPoolExecutor(REQUESTS_IN_FLIGHT_MAX) as pool:
            for number in itertools.count():
                if self.stopped.wait(started + number / self.rate - time.monotonic()):
                    break
                if slots.acquire(blocking=False):
                    pool.submit(self.write, number).add_done_callback(lambda _: slots.release())

    def write(self, number: int) -> None:
        sent = time.monotonic()
        try:
            self.client.call("PutItem", {"TableName": self.table, "Item": {"id": {"S": str(number % KEYS)}}})
            ended = time.monotonic()
            self.completed.append(ended)
            if ended - sent < PROMPT_S:
                self.prompt.append(ended)
        except (Failed, OSError) as error:
            self.errors.append(str(error))
            now = time.time()
            self.timed_errors.append((now - (time.monotonic() - sent), now, str(error)))

    def wait_for_writes(self, seconds: float) -> None:
        """Waits until as many more writes have succeeded as are sent in that time."""
        enough = len(self.completed) + seconds * self.rate
        try:
            until("writes succeed", lambda: len(self.completed) >= enough, 60 + 2 * seconds)
        except AssertionError as timeout:
            counts = f"{len(self.completed)} succeeded, {len(self.errors)} failed"
            raise AssertionError(f"{timeout}: {counts}, most recently {self.errors[-1:]}") from None

    def longest_gap_ms(self, since: float = 0) -> float:
        """The longest time without a successful write that ended after `since`, on the monotonic clock."""
        pairs = itertools.pairwise(sorted(self.completed))
        return 1000 * max(end - start for start, end in pairs if end > since)
