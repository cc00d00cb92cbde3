"""Starts the binary under test, waits for conditions, and calls the API with the standard library alone."""

import contextlib
import http.client
import json
import os
import pathlib
import random
import signal
import socket
import subprocess
import time
import urllib.parse

ROOT = pathlib.Path(__file__).resolve().parents[2]
# The ports for servers. They lie below the ephemeral range, so a server that restarts finds its ports free.
PORTS = range(20_000, 32_000)
# How many ports a playground takes from its base port on: see `meridian playground --help`.
PLAYGROUND_PORTS = 300


class Failed(Exception):
    """A response whose status is not 200."""

    def __init__(self, status, body):
        super().__init__(f"{status}: {body}")
        self.status, self.body = status, body


def call(endpoint, operation, body, timeout=10, service="DynamoDB"):
    """Calls an operation of the API; raises `Failed`, or `OSError` if there is no response."""
    host = urllib.parse.urlparse(endpoint).netloc
    connection = http.client.HTTPConnection(host, timeout=timeout)
    try:
        headers = {"X-Amz-Target": f"{service}_20120810.{operation}"}
        connection.request("POST", "/", json.dumps(body), headers)
        answer = connection.getresponse()
        text = answer.read().decode()
        if answer.status != 200:
            raise Failed(answer.status, text)
        return json.loads(text or "{}")
    except http.client.HTTPException as error:
        raise OSError(str(error)) from error
    finally:
        connection.close()


def insist(endpoint, operation, body, timeout=30, send=call):
    """Calls an operation and, like the AWS SDKs, retries after a server error or a missing response.

    A transaction that has timed out can hold its items until it is aborted, so its retry may conflict with
    it. That conflict is retried too, as the guide to errors advises. A conflict of the first attempt is not.
    """
    for attempt in range(10):
        try:
            return send(endpoint, operation, body, timeout)
        except Failed as failed:
            again = failed.status >= 500 or "TransactionInProgressException" in failed.body
            again = again or (attempt > 0 and '"Code":"TransactionConflict"' in failed.body)
            if not again or attempt == 9:
                raise
        except OSError:
            if attempt == 9:
                raise
        time.sleep(0.05 * 2**attempt)


def get(url):
    """The body of a page that answers 200."""
    parts = urllib.parse.urlparse(url)
    connection = http.client.HTTPConnection(parts.netloc, timeout=5)
    try:
        connection.request("GET", parts._replace(scheme="", netloc="").geturl())
        answer = connection.getresponse()
        body = answer.read().decode()
        if answer.status != 200:
            raise Failed(answer.status, body)
        return body
    finally:
        connection.close()


def until(what, holds, seconds=60):
    """Polls a condition and returns its first true value. `OSError` and `Failed` count as false."""
    deadline = time.monotonic() + seconds
    while True:
        with contextlib.suppress(OSError, Failed):
            if value := holds():
                return value
        if time.monotonic() >= deadline:
            raise AssertionError(f"timed out after {seconds} s waiting until {what}")
        time.sleep(0.05)


def free_ports(count):
    """Ports that are not in use."""
    with contextlib.ExitStack() as held:
        ports = []
        for port in random.sample(PORTS, len(PORTS)):
            found = held.enter_context(socket.socket())
            with contextlib.suppress(OSError):
                found.bind(("127.0.0.1", port))
                ports.append(port)
            if len(ports) == count:
                return ports
    raise AssertionError("no port is free")


class Running:
    """A process of the program that prints one line when it is ready."""

    def __init__(self, program, *words):
        self.started = time.monotonic()
        command = [program, *map(str, words)]
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
        self.line = self.process.stdout.readline()
        self.ready_ms = (time.monotonic() - self.started) * 1000
        if not self.line:
            raise AssertionError(f"{command} ended with {self.process.wait()}")

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.send_signal(signal.SIGTERM)
        self.process.wait(timeout=60)


def free_base_port():
    """A port for `--base-port`: those that a playground takes from it on are free."""
    bases = PORTS[::PLAYGROUND_PORTS]
    for base in random.sample(bases, len(bases)):
        with contextlib.suppress(OSError), contextlib.ExitStack() as held:
            for port in range(base, base + PLAYGROUND_PORTS):
                held.enter_context(socket.create_server(("127.0.0.1", port)))
            return base
    raise AssertionError(f"nowhere are {PLAYGROUND_PORTS} ports in a row free")


def playground(program, folder, *words):
    """A running playground with its data in a folder; its line is the content of its cluster file."""
    words = ["--base-port", free_base_port(), "--data-dir", folder, "--output", "json", *words]
    return Running(program, "playground", *words)


def insist_on_table(endpoint, operation, body):
    """Creates or restores a table. If it exists, an earlier attempt succeeded and its response was lost."""
    exists = ("ResourceInUseException", "TableAlreadyExistsException", "TableInUseException")
    try:
        insist(endpoint, operation, body)
    except Failed as refused:
        if not any(name in refused.body for name in exists):
            raise


def create_table(endpoint, name, **more):
    """Makes a table with the partition key `id`, and waits until it is active."""
    table = {
        "TableName": name,
        "BillingMode": "PAY_PER_REQUEST",
        "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
        "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
        **more,
    }
    insist_on_table(endpoint, "CreateTable", table)

    def active():
        described = call(endpoint, "DescribeTable", {"TableName": name})
        return described["Table"]["TableStatus"] == "ACTIVE"

    until(f"{name} is active", active)


def put(endpoint, table, identity, timeout=10, size=100, ask=call):
    """Puts an item."""
    item = {"id": {"S": identity}, "v": {"S": "x" * size}}
    ask(endpoint, "PutItem", {"TableName": table, "Item": item}, timeout)


def has(endpoint, table, identity):
    """True when a strong read finds the item."""
    key = {"TableName": table, "Key": {"id": {"S": identity}}, "ConsistentRead": True}
    return "Item" in call(endpoint, "GetItem", key)


def cpu_seconds(pid):
    """Processor time that a process has used."""
    with open(f"/proc/{pid}/stat") as file:
        fields = file.read().rsplit(")", 1)[1].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def resident_mb(pid):
    """Resident memory of a process, MB."""
    with open(f"/proc/{pid}/statm") as file:
        return int(file.read().split()[1]) * os.sysconf("SC_PAGE_SIZE") / 1e6
