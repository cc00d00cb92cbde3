"""The router is restarted while clients write and read through it, and no request fails.

Like systemd, the test holds the listening socket and passes it to each router as its standard input.
"""

import http.client
import json
import os
import signal
import socket
import subprocess
import threading
import time
from pathlib import Path

import pytest

from support.meridian import Running, call, create_table, free_ports, get, until

CLIENTS = 8
RESTARTS = 3
# Requests of each client between two restarts.
REQUESTS = 100


class Client(threading.Thread):
    """Writes and reads what it wrote. Every other client keeps its connection while the router lets it."""

    def __init__(self, number, port):
        super().__init__(daemon=True)
        self.number, self.port, self.keeps = number, port, number % 2 == 0
        self.done, self.slowest, self.failure, self.is_over = 0, 0.0, None, False

    def ask(self, connection, operation, body):
        headers = {"X-Amz-Target": f"DynamoDB_20120810.{operation}"}
        connection.request("POST", "/", json.dumps(body), headers)
        answer = connection.getresponse()
        text = answer.read().decode()
        if answer.status != 200:
            raise OSError(f"{answer.status}: {text}")
        if not self.keeps:
            connection.close()
        return json.loads(text)

    def run(self):
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=30)
        key = {"id": {"S": f"client-{self.number}"}}
        try:
            while not self.is_over:
                began = time.monotonic()
                item = {**key, "n": {"N": str(self.done)}}
                self.ask(connection, "PutItem", {"TableName": "orders", "Item": item})
                read = {"TableName": "orders", "Key": key, "ConsistentRead": True}
                found = self.ask(connection, "GetItem", read)
                if found.get("Item") != item:
                    raise OSError(f"{found} in place of {item}")
                self.done += 1
                self.slowest = max(self.slowest, time.monotonic() - began)
        except (OSError, http.client.HTTPException) as error:
            self.failure = f"client {self.number}, request {self.done}: {error!r}"


def configure(folder, port, admin, node):
    Path(folder, "router.toml").write_text(
        f'listen = "127.0.0.1:{port}"\nlisten_admin = "127.0.0.1:{admin}"\n'
        f'[[regions]]\nname = "us-east-1"\nendpoints = ["{node}"]\nadmin_endpoints = []\n'
    )


def start(program, folder, listener, admin):
    words = [program, "router", "--config", f"{folder}/router.toml"]
    process = subprocess.Popen(words, stdin=listener)
    until("the router is ready", lambda: get(f"http://127.0.0.1:{admin}/health/ready"))
    return process


@pytest.mark.ci
@pytest.mark.soak(minutes=1)
def test_router_restart(program, folder):
    (admin,) = free_ports(1)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
        with Running(program, "dev", "--in-memory", "--listen", "127.0.0.1:0") as dev:
            node = dev.line.split("//")[1].strip()
            configure(folder, port, admin, node)
            create_table(f"http://{node}", "orders")
            router = start(program, folder, listener, admin)
            clients = [Client(number, port) for number in range(CLIENTS)]
            for client in clients:
                client.start()

            def has_gone_on():
                before = [client.done for client in clients]
                until(
                    "all clients go on",
                    lambda: (
                        any(client.failure for client in clients)
                        or all(client.done >= b + REQUESTS for client, b in zip(clients, before, strict=True))
                    ),
                )

            for _ in range(RESTARTS):
                has_gone_on()
                router.send_signal(signal.SIGTERM)
                if router.wait(timeout=60) != 0:
                    raise AssertionError(f"the router ended with {router.returncode}")
                router = start(program, folder, listener, admin)
            has_gone_on()
            for client in clients:
                client.is_over = True
            for client in clients:
                client.join()
            router.terminate()
            router.wait(timeout=60)
            call(f"http://{node}", "ListTables", {})
    failures = [client.failure for client in clients if client.failure]
    slowest = max(client.slowest for client in clients) * 1000
    done = sum(client.done for client in clients)
    print(f"{RESTARTS} restarts, {2 * done} requests, {len(failures)} failed; slowest pair {slowest:.0f} ms")
    if failures:
        raise AssertionError("\n".join(failures))


@pytest.mark.ci
def test_connections_are_served_after_systemd_has_reloaded_the_router(program, folder):
    (admin,) = free_ports(1)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
        with Running(program, "dev", "--in-memory", "--listen", "127.0.0.1:0") as dev:
            configure(folder, port, admin, dev.line.split("//")[1].strip())
            router = start(program, folder, listener, admin)
            # systemd does this to the standard input of every command of the unit, including `ExecReload`.
            os.set_blocking(listener.fileno(), True)
            for _ in range(5):
                call(f"http://127.0.0.1:{port}", "ListTables", {}, timeout=30)
            router.send_signal(signal.SIGHUP)
            until("the socket is non-blocking again", lambda: not os.get_blocking(listener.fileno()))
