"""Instructions for each request in a router, as callgrind counts them.

Usage: instructions.py PROGRAM [OTHER_PROGRAM ...], with release builds of meridian. It requires valgrind, and
takes about a minute for each program. The counts include the background work of the router.
"""

import concurrent.futures
import contextlib
import http.client
import json
import pathlib
import re
import statistics
import subprocess
import sys
import tempfile
import urllib.parse
from typing import Any

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1]))

from support.meridian import create_table, free_ports, get, until

TABLE = "notes"
ROUNDS = 3
CONNECTIONS = 8
REQUESTS_PER_CONNECTION = 100
OPERATIONS = ("GetItem", "PutItem", "BatchWriteItem", "TransactGetItems", "ExecuteStatement")
CALLGRIND = ("valgrind", "--quiet", "--tool=callgrind", "--fair-sched=yes")


def request_body(operation: str, identity: str) -> dict[str, Any]:
    key = {"id": {"S": identity}}
    item = key | {"text": {"S": "x" * 100}}
    others = [{"id": {"S": f"{identity}-{number}"}} for number in range(10)]
    gets = [{"Get": {"TableName": TABLE, "Key": it}} for it in others[:2]]
    bodies: dict[str, dict[str, Any]] = {
        "GetItem": {"TableName": TABLE, "Key": key},
        "PutItem": {"TableName": TABLE, "Item": item},
        "BatchWriteItem": {"RequestItems": {TABLE: [{"PutRequest": {"Item": item | it}} for it in others]}},
        "TransactGetItems": {"TransactItems": gets},
        "ExecuteStatement": {"Statement": f"SELECT * FROM {TABLE} WHERE id = '{identity}'"},
    }
    return bodies[operation]


def send_requests(endpoint: str, operation: str, identity: str) -> None:
    headers = {"X-Amz-Target": f"DynamoDB_20120810.{operation}", "Content-Type": "application/x-amz-json-1.0"}
    body = json.dumps(request_body(operation, identity)).encode()
    address = urllib.parse.urlsplit(endpoint).netloc
    with contextlib.closing(http.client.HTTPConnection(address, timeout=60)) as connection:
        for _ in range(REQUESTS_PER_CONNECTION):
            connection.request("POST", "/", body, headers)
            response = connection.getresponse()
            text = response.read()
            if response.status != http.HTTPStatus.OK:
                raise RuntimeError(f"{operation} failed with status {response.status}: {text!r}")


def apply_load(endpoint: str, operation: str) -> None:
    with concurrent.futures.ThreadPoolExecutor(CONNECTIONS) as pool:
        clients = [pool.submit(send_requests, endpoint, operation, f"k{it}") for it in range(CONNECTIONS)]
    for client in clients:
        client.result()


def measure(pid: int, folder: pathlib.Path, endpoint: str, operation: str) -> float:
    """The median of the instructions for each request in a process that runs under callgrind."""
    apply_load(endpoint, operation)
    counts = []
    for _ in range(ROUNDS):
        subprocess.run(["callgrind_control", "--zero", str(pid)], check=True, capture_output=True)
        apply_load(endpoint, operation)
        subprocess.run(["callgrind_control", "--dump", str(pid)], check=True, capture_output=True)
        dump = max(folder.glob(f"callgrind.out.{pid}.*"), key=lambda path: int(path.suffix[1:]))
        [total] = re.findall(r"^totals: (\d+)", dump.read_text(), re.MULTILINE)
        counts.append(int(total) / (CONNECTIONS * REQUESTS_PER_CONNECTION))
    return statistics.median(counts)


def measure_program(program: str, folder: pathlib.Path, held: contextlib.ExitStack) -> dict[str, float]:
    client, admin, listen, listen_admin = (f"127.0.0.1:{port}" for port in free_ports(4))

    def start(*words: str) -> subprocess.Popen[bytes]:
        quiet = subprocess.DEVNULL
        process = held.enter_context(subprocess.Popen(words, cwd=folder, stdout=quiet, stderr=quiet))
        held.callback(process.kill)
        return process

    start(program, "dev", "--in-memory", "--no-console", "--listen", client, "--listen-admin", admin)
    until("the node is ready", lambda: get(f"http://{admin}/health/ready"))
    create_table(f"http://{client}", TABLE)
    (folder / "router.toml").write_text(
        f'listen = "{listen}"\nlisten_admin = "{listen_admin}"\n'
        f'[[regions]]\nname = "us-east-1"\nendpoints = ["{client}"]\nadmin_endpoints = ["{admin}"]\n'
    )
    router = start(*CALLGRIND, program, "router", "--config", "router.toml")
    until("the router is ready", lambda: get(f"http://{listen_admin}/health/ready"))
    return {it: measure(router.pid, folder, f"http://{listen}", it) for it in OPERATIONS}


def main(programs: list[str]) -> None:
    if not programs:
        sys.exit(__doc__)
    print(f"| instructions for each request | {' | '.join(OPERATIONS)} |")
    print("|---" * (len(OPERATIONS) + 1) + "|")
    for program in programs:
        with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as held:
            counts = measure_program(str(pathlib.Path(program).resolve()), pathlib.Path(folder), held)
        print(f"| {program} | {' | '.join(f'{count:,.0f}' for count in counts.values())} |", flush=True)


if __name__ == "__main__":
    main(sys.argv[1:])
