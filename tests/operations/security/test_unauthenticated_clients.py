"""A node with little memory serves signed writes while unauthenticated clients load it: connections that send
one byte a second, large bodies with a missing or wrong signature, and many small requests with wrong
signatures. No write fails or is slow, and the node stays within its memory.
"""

import contextlib
import multiprocessing
import resource
import socket
import threading
import time

import pytest

from support.meridian import cpu_seconds, until
from support.signed import Client, answer, request, started
from support.usage import peak_memory_mb

PUTS_PER_S = 50
SLOWEST_S = 5
# What the node may use, and its settings: those that a machine of this size has by itself.
MEMORY_MB = 300
SETTINGS = """
engine_memory_bytes = 16777216
engine_cache_bytes = 39321600
request_memory_bytes = 67108864
[audit]
file = "{folder}/audit.log"
"""
SLOW_CONNECTIONS = 2000
BODY_BYTES = 16 * 1024 * 1024
BODY_SENDERS = 4
WRONG_PER_S = 1000
WRONG_SENDERS = 10


def slow(address, over, count):
    """Keeps many connections, and sends one byte a second on each."""
    head = b"POST / HTTP/1.1\r\nhost: db\r\nx-slow: " + b"x" * 10_000
    connections = {}
    while not over.is_set():
        began = time.monotonic()
        for number in range(SLOW_CONNECTIONS):
            connection, sent = connections.pop(number, (None, 0))
            try:
                if connection is None:
                    connection = socket.socket()
                    connection.setblocking(False)
                    connection.connect_ex(address)
                else:
                    connection.send(head[sent : sent + 1])
                    sent += 1
                    count.value += 1
                connections[number] = (connection, sent)
            except BlockingIOError:
                connections[number] = (connection, sent)
            except OSError:
                connection.close()
        over.wait(max(0, 1 - (time.monotonic() - began)))


def bodies(address, over, count):
    """Sends large bodies without a signature, and with a wrong one."""
    filler = bytes(BODY_BYTES)
    heads = [
        f"POST / HTTP/1.1\r\nhost: db\r\ncontent-length: {BODY_BYTES}\r\n\r\n".encode(),
        request("PutItem", b"", "wrong", BODY_BYTES),
    ]

    def send(number):
        while not over.wait(1):
            with contextlib.suppress(OSError), socket.create_connection(address, timeout=30) as connection:
                connection.sendall(heads[number % len(heads)])
                connection.sendall(filler)
                answer(connection)
            count.value += 1

    together(send, BODY_SENDERS)


def wrong(address, over, count):
    """Sends requests with wrong signatures, each answered before the next one."""
    asked = request("ListTables", b"{}", "wrong")

    def send(_):
        due = time.monotonic()
        connection = None
        while not over.is_set():
            due += WRONG_SENDERS / WRONG_PER_S
            time.sleep(max(0, due - time.monotonic()))
            try:
                connection = connection or socket.create_connection(address, timeout=30)
                connection.sendall(asked)
                status, body = answer(connection)
                assert status == 400 and b"InvalidSignatureException" in body, body
                with count.get_lock():
                    count.value += 1
            except (OSError, IndexError):
                # It was closed to make space for others.
                connection = None

    together(send, WRONG_SENDERS)


def together(run, count):
    threads = [threading.Thread(target=run, args=(number,)) for number in range(count)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()


class Writer:
    """Puts signed items, every other one over a new connection; nothing is tried again."""

    def __init__(self, address):
        self.client, self.faults, self.times = Client(address), [], []

    def put(self, number):
        if number % 2:
            self.client.kept = None
        began = time.monotonic()
        try:
            item = {"id": {"S": f"{number}"}, "v": {"S": "x" * 1000}}
            self.client.ask("PutItem", {"TableName": "notes", "Item": item})
        except OSError as fault:
            self.faults.append(f"put {number} failed after {time.monotonic() - began:.1f} s: {fault}")
        self.times.append(time.monotonic() - began)


def write(address, seconds):
    """Puts at a steady rate, whatever the ones before take."""
    writers = [Writer(address) for _ in range(PUTS_PER_S)]

    def run(at):
        for turn in range(seconds):
            time.sleep(max(0, began + turn + at / PUTS_PER_S - time.monotonic()))
            writers[at].put(turn * PUTS_PER_S + at)

    began = time.monotonic()
    together(run, PUTS_PER_S)
    return [fault for writer in writers for fault in writer.faults], sorted(
        seconds for writer in writers for seconds in writer.times
    )


def write_under_load(program, folder, seconds):
    most = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    with contextlib.ExitStack() as held:
        node, address = started(program, folder, held, SETTINGS.format(folder=folder))
        over = multiprocessing.Event()
        counts = {send: multiprocessing.Value("q", 0) for send in (slow, bodies, wrong)}
        senders = [
            multiprocessing.Process(target=send, args=(address, over, count))
            for send, count in counts.items()
        ]
        for sender in senders:
            sender.start()
        held.callback(lambda: [sender.join() for sender in senders])
        held.callback(over.set)
        until("all clients are sending", lambda: all(count.value for count in counts.values()))
        faults, times = write(address, seconds)
        enough = WRONG_PER_S * seconds
        until("all wrong signatures were sent", lambda: counts[wrong].value >= enough, 10 * seconds)
        if node.process.poll() is not None:
            raise AssertionError(f"the node ended with {node.process.returncode}")
        peak = peak_memory_mb(node.process.pid)
        print(
            f"{len(times)} puts, {len(faults)} failed, the slowest took {times[-1]:.2f} s, the median "
            f"{times[len(times) // 2] * 1000:.1f} ms; beside them {counts[slow].value} single bytes over "
            f"{SLOW_CONNECTIONS} connections, {counts[bodies].value} bodies of 16 MB, {counts[wrong].value} "
            f"wrong signatures; the node had at most {peak:.0f} MB resident, and took "
            f"{cpu_seconds(node.process.pid):.0f} s of processor time"
        )
        if faults or times[-1] > SLOWEST_S or peak > MEMORY_MB:
            raise AssertionError(f"a write failed or was slow, or the node is too large: {faults[:3]}")


@pytest.mark.ci
def test_short_load(program, folder):
    write_under_load(program, folder, seconds=5)


@pytest.mark.soak(minutes=2)
def test_long_load(program, folder, seconds=100):
    write_under_load(program, folder, seconds)
