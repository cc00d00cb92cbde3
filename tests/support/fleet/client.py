"""The fleet's event loop, for plaintext HTTP/1.1 on Linux.

Calls arrive at random times that do not depend on the responses, and their latency counts from that time.
Each SDK client has a bounded pool and a retry quota, and closes a connection whose attempt times out. A fleet
that falls behind its schedule fails the test, because its figures would describe the client.

The fleet shares a core with the router. It therefore uses epoll directly, and handles events in batches.
"""

import collections
import concurrent.futures
import contextlib
import dataclasses
import gc
import heapq
import itertools
import math
import os
import random
import re
import resource
import select
import socket
import threading
import time
import urllib.parse
from collections.abc import Iterator

from support.fleet.report import PROMPT_S, Report
from support.fleet.workloads import Outcome, Workload

CLIENTS = 40
POOL_CONNECTIONS = 50
POOL_WAIT_S = 1.0
TIMEOUT_S = 1.0
ATTEMPTS = 3
# The retry rules of botocore's mode `standard`.
QUOTA_TOKENS = 500
THROTTLE_TOKENS = 5
ERROR_TOKENS = 14
THROTTLE_BACKOFF_S = 1.0
ERROR_BACKOFF_S = 0.025
RETRY_AFTER_EXTRA_S_MAX = 5.0

CAPACITY_CALLERS = 128
CAPACITY_TIMEOUT_S = 5.0
CAPACITY_WARMUP_S = 2
TICK_S = 0.002
LATE_S_MAX = 0.25
NICENESS = -10
RECEIVE_BYTES = 4096
CONTENT_LENGTH = re.compile(rb"\ncontent-length: *(\d+)")
RETRY_AFTER_MS = re.compile(rb"\nx-amz-retry-after: *(\d+)")


@dataclasses.dataclass(slots=True)
class Client:
    """One SDK client. `busy` counts the connections that have an attempt."""

    idle: list["Connection"] = dataclasses.field(default_factory=list)
    waiting: collections.deque["Attempt"] = dataclasses.field(default_factory=collections.deque)
    busy: int = 0
    tokens: int = QUOTA_TOKENS


@dataclasses.dataclass(slots=True, eq=False)
class Attempt:
    client: Client
    request: int
    # When the call was scheduled.
    due: float
    number: int = 1
    # What a success returns to the retry quota.
    refund: int = 1
    deadline: float = math.inf
    connection: "Connection | None" = None


@dataclasses.dataclass(slots=True, eq=False)
class Connection:
    socket: socket.socket
    client: Client
    attempt: Attempt | None = None
    is_established: bool = False
    was_throttled: bool = False
    received: bytes = b""


class Fleet:
    """Schedules `rate` calls per second, or else keeps `callers` calls in progress, for at most `seconds`."""

    def __init__(
        self,
        endpoint: str,
        workload: Workload,
        seconds: float,
        rate: float = 0,
        callers: int = 0,
        timeout_s: float = TIMEOUT_S,
    ) -> None:
        url = urllib.parse.urlsplit(endpoint)
        self.address = (url.hostname, url.port)
        self.workload = workload
        self.end = seconds
        self.rate = rate
        self.callers = callers
        self.timeout_s = timeout_s
        self.report = Report()
        self.clients = [Client() for _ in range(CLIENTS)]
        self.connections: dict[int, Connection] = {}
        # The attempts in the order of their deadlines, including some that have ended.
        self.sent: collections.deque[Attempt] = collections.deque()
        # A heap by time. The serial number breaks ties.
        self.retries: list[tuple[float, int, Attempt]] = []
        self.serials = itertools.count()
        self.epoll = select.epoll()
        self.began = time.monotonic()
        self.now = 0.0

    def elapsed_s(self) -> float:
        return time.monotonic() - self.began

    def is_running(self) -> bool:
        return self.elapsed_s() < self.end

    def sleep_until(self, second: float) -> None:
        time.sleep(max(0, second - self.elapsed_s()))

    def stop(self) -> None:
        """Schedules no more calls or retries. The attempts in progress still end normally."""
        self.end = min(self.end, self.elapsed_s())

    def run(self) -> None:
        # The router must not delay the schedule when their core is saturated. This affects only this thread.
        with contextlib.suppress(PermissionError):
            os.setpriority(os.PRIO_PROCESS, threading.get_native_id(), NICENESS)
        try:
            self._loop()
        finally:
            for connection in self.connections.values():
                connection.socket.close()
            self.epoll.close()
        self.report.seconds = self.end
        self.report.cores = time.thread_time() / self.now

    def _loop(self) -> None:
        for _ in range(self.callers):
            self._call(0)
        due = random.expovariate(self.rate) if self.rate else math.inf
        while self.now < self.end or any(client.busy for client in self.clients):
            time.sleep(max(0, self.now + TICK_S - self.elapsed_s()))
            before = self.now
            self.now = self.elapsed_s()
            self.report.late_s = max(self.report.late_s, self.now - before - TICK_S)
            # Responses come first, so that one that has arrived is never counted as a timeout.
            for descriptor, _ in self.epoll.poll(0, CLIENTS * POOL_CONNECTIONS):
                self._handle(self.connections[descriptor])
            self._expire()
            while self.retries and self.retries[0][0] <= self.now < self.end:
                self._begin(heapq.heappop(self.retries)[-1])
            while due <= min(self.now, self.end):
                self._call(due)
                due += random.expovariate(self.rate)

    def _call(self, due: float) -> None:
        self.report.at(due).due += 1
        client = self.clients[int(random.random() * CLIENTS)]
        self._begin(Attempt(client, self.workload.choose(), due))

    def _begin(self, attempt: Attempt) -> None:
        if attempt.client.busy < POOL_CONNECTIONS:
            self._send(attempt)
        else:
            attempt.deadline = self.now + POOL_WAIT_S
            attempt.client.waiting.append(attempt)

    def _send(self, attempt: Attempt) -> None:
        client = attempt.client
        client.busy += 1
        connection = client.idle.pop() if client.idle else self._connect(client)
        connection.attempt = attempt
        attempt.connection = connection
        attempt.deadline = self.now + self.timeout_s
        self.sent.append(attempt)
        if connection.is_established:
            self._write(connection)

    def _connect(self, client: Client) -> Connection:
        connection = Connection(socket.socket(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK), client)
        connection.socket.connect_ex(self.address)
        self.connections[connection.socket.fileno()] = connection
        self.epoll.register(connection.socket, select.EPOLLOUT)
        self.report.connections += 1
        return connection

    def _write(self, connection: Connection) -> None:
        """A request always fits into the socket's empty buffer. The next poll reports a broken connection."""
        with contextlib.suppress(ConnectionError):
            connection.socket.send(self.workload.requests[connection.attempt.request])

    def _close(self, connection: Connection) -> None:
        del self.connections[connection.socket.fileno()]
        connection.socket.close()

    def _handle(self, connection: Connection) -> None:
        if not connection.is_established:
            connection.is_established = True
            self.epoll.modify(connection.socket, select.EPOLLIN)
            self._write(connection)
            return
        try:
            data = connection.socket.recv(RECEIVE_BYTES)
        except OSError:
            data = b""
        if data:
            connection.received += data
            self._parse(connection)
            return
        self.report.throttles_that_closed += connection.was_throttled
        self._close(connection)
        if connection.attempt:
            self._release(connection.attempt, Outcome.UNKNOWN)
        else:
            connection.client.idle.remove(connection)

    def _parse(self, connection: Connection) -> None:
        head, separator, body = connection.received.partition(b"\r\n\r\n")
        head = head.lower()
        if not separator or len(body) < int(CONTENT_LENGTH.search(head)[1]):
            return
        attempt = connection.attempt
        outcome = outcome_of(int(head[9:12]), body)
        connection.attempt = None
        connection.received = b""
        connection.was_throttled = outcome is Outcome.THROTTLED
        if b"\nconnection: close" in head:
            self.report.throttles_that_closed += connection.was_throttled
            self._close(connection)
        else:
            connection.client.idle.append(connection)
        retry_after = None if outcome is Outcome.SERVED else RETRY_AFTER_MS.search(head)
        if outcome is Outcome.THROTTLED and not retry_after:
            self.report.throttles_without_delay += 1
        if outcome is Outcome.REJECTED and not self.report.first_rejection:
            self.report.first_rejection = head[:12] + b" " + body
        self._release(attempt, outcome, body, int(retry_after[1]) / 1000 if retry_after else 0)

    def _expire(self) -> None:
        while self.sent and self.sent[0].deadline <= self.now:
            attempt = self.sent.popleft()
            if attempt.connection:
                self._close(attempt.connection)
                self._release(attempt, Outcome.TIMED_OUT)

    def _release(
        self, attempt: Attempt, outcome: Outcome, body: bytes = b"", retry_after_s: float = 0
    ) -> None:
        """Ends an attempt that was sent, and passes its place in the pool to one that still waits."""
        client = attempt.client
        attempt.connection = None
        client.busy -= 1
        while client.waiting and client.busy < POOL_CONNECTIONS:
            waiting = client.waiting.popleft()
            if self.now < waiting.deadline:
                self._send(waiting)
            else:
                self._finish(waiting, Outcome.POOL_FULL)
        self._finish(attempt, outcome, body, retry_after_s)

    def _finish(
        self, attempt: Attempt, outcome: Outcome, body: bytes = b"", retry_after_s: float = 0
    ) -> None:
        self.report.at(self.now).outcomes[outcome] += 1
        self.workload.record(attempt.request, outcome, body)
        if outcome is Outcome.SERVED:
            attempt.client.tokens = min(QUOTA_TOKENS, attempt.client.tokens + attempt.refund)
            self.report.at(attempt.due).prompt += self.now - attempt.due <= PROMPT_S
        elif self._retry(attempt, outcome, retry_after_s):
            return
        if self.callers and self.now < self.end:
            self._call(self.now)

    def _retry(self, attempt: Attempt, outcome: Outcome, retry_after_s: float) -> bool:
        """Schedules the call's next attempt, if it may have one."""
        is_throttled = outcome is Outcome.THROTTLED
        cost = THROTTLE_TOKENS if is_throttled else ERROR_TOKENS
        if attempt.number == ATTEMPTS or attempt.client.tokens < cost:
            return False
        if outcome in (Outcome.POOL_FULL, Outcome.REJECTED):
            return False
        attempt.client.tokens -= cost
        base_s = THROTTLE_BACKOFF_S if is_throttled else ERROR_BACKOFF_S
        backoff_s = random.random() * base_s * 2 ** (attempt.number - 1)
        delay_s = min(max(backoff_s, retry_after_s), backoff_s + RETRY_AFTER_EXTRA_S_MAX)
        following = Attempt(attempt.client, attempt.request, attempt.due, attempt.number + 1, cost)
        heapq.heappush(self.retries, (self.now + delay_s, next(self.serials), following))
        return True


def outcome_of(status: int, body: bytes) -> Outcome:
    if status == 200:
        return Outcome.SERVED
    if status == 400 and b"ThrottlingException" in body:
        return Outcome.THROTTLED
    if status == 503:
        return Outcome.UNAVAILABLE
    return Outcome.UNKNOWN if status >= 500 else Outcome.REJECTED


@contextlib.contextmanager
def running(fleet: Fleet) -> Iterator[Fleet]:
    """Runs the fleet in a thread. The block's end waits for it, and prints and validates its report."""
    files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    # A full garbage collection would delay the schedule.
    gc.disable()
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        try:
            loop = pool.submit(fleet.run)
            yield fleet
            loop.result()
        finally:
            fleet.stop()
            gc.enable()
    report = fleet.report
    print(f"  {report}", flush=True)
    if report.first_rejection:
        raise AssertionError(f"a valid request was rejected: {report.first_rejection!r}")
    if report.late_s > LATE_S_MAX:
        raise AssertionError(
            f"the client fell {report.late_s:.2f} s behind its schedule; use an idle machine"
        )


def measure_capacity(endpoint: str, workload: Workload, seconds: float = 6) -> float:
    """The calls per second that closed-loop callers complete."""
    print(f"{CAPACITY_CALLERS} closed-loop callers:")
    fleet = Fleet(endpoint, workload, seconds, callers=CAPACITY_CALLERS, timeout_s=CAPACITY_TIMEOUT_S)
    with running(fleet):
        pass
    capacity = fleet.report.rate(Outcome.SERVED, CAPACITY_WARMUP_S)
    print(f"capacity: {capacity:.0f} calls/s", flush=True)
    if capacity < CAPACITY_CALLERS:
        raise AssertionError("the capacity is too low for a measurement: a call takes more than 1 s")
    return capacity
