"""For the tests of `meridian migrate`: the command, a writer, and a proxy that injects faults."""

import collections
import contextlib
import functools
import http.client
import http.server
import json
import os
import random
import re
import subprocess
import threading
import urllib.parse

from support.meridian import Running, free_ports, insist, until
from support.usage import peak_memory_mb


def stream(view_type="NEW_AND_OLD_IMAGES"):
    return {"StreamSpecification": {"StreamEnabled": True, "StreamViewType": view_type}}


def items(count, **more):
    return [{"id": {"S": f"k{number}"}, **more} for number in range(count)]


def at(endpoint):
    return functools.partial(insist, endpoint)


def by_id(call, table):
    return {item["id"]["S"]: item for item in content(call, table)}


def described(endpoint, table):
    return insist(endpoint, "DescribeTable", {"TableName": table})["Table"]


@contextlib.contextmanager
def dev(program, folder, *words):
    """Yields the URLs of the API and of the admin listener."""
    ports = free_ports(2)
    listen = ["--listen", f"127.0.0.1:{ports[0]}", "--listen-admin", f"127.0.0.1:{ports[1]}"]
    with Running(program, "dev", "--data-dir", folder, *listen, *words):
        yield tuple(f"http://127.0.0.1:{port}" for port in ports)


class Migrate:
    """The command for two endpoints. It sees no credentials of the machine."""

    def __init__(self, program, folder, source, target, *words, settle_s=1):
        self.program, self.folder, self.process = program, folder, None
        self.words = ["--from", source, "--to", target, "--state-dir", folder / "state", *words]
        self.words += ["--settle-time", f"{settle_s}s"]
        self.environment = {name: value for name, value in os.environ.items() if "AWS_" not in name}
        self.environment["AWS_EC2_METADATA_DISABLED"] = "true"
        self.environment["AWS_CONFIG_FILE"] = str(folder / "aws-config")
        self.environment["AWS_SHARED_CREDENTIALS_FILE"] = str(folder / "aws-credentials")

    def command(self, step, words):
        return [self.program, "--output", "json", "migrate", *step, *map(str, [*self.words, *words])]

    def run(self, *words, step=()):
        command = self.command(step, words)
        return subprocess.run(command, env=self.environment, capture_output=True, text=True, timeout=1500)

    def verify(self, *words):
        return self.run(*words, step=["verify"])

    def finish(self, *words):
        return self.run(*words, step=["finish"])

    def start(self, *words):
        self.output = self.folder / "migrate.out"
        with open(self.output, "w") as out, open(self.folder / "migrate.log", "a") as log:
            self.process = subprocess.Popen(
                self.command((), words), env=self.environment, stdout=out, stderr=log
            )

    def wait_for(self, what, holds, seconds=120):
        """Waits for a line of progress of the running command."""

        def found():
            is_running = self.process.poll() is None
            lines = self.output.read_text().split("\n")[:-1]
            assert is_running, lines[-1:]
            return lines and holds(progress := json.loads(lines[-1])) and progress

        return until(what, found, seconds)

    def wait_until_following(self, seconds=120):
        return self.wait_for("it follows the stream", lambda it: it["phase"] == "following", seconds)

    @contextlib.contextmanager
    def editing_state(self, table):
        path = self.folder / "state" / table / "state.json"
        state = json.loads(path.read_text())
        yield state
        path.write_text(json.dumps(state))

    def kill(self):
        """Returns the peak resident memory, MB."""
        peak_mb = self.peak_mb()
        self.process.kill()
        self.process.wait()
        return peak_mb

    def peak_mb(self):
        return peak_memory_mb(self.process.pid)


def result(done):
    assert done.returncode == 0, done
    return json.loads(done.stdout)


def refusal(done):
    assert done.returncode == 1, done
    return done.stderr


@contextlib.contextmanager
def changing(call, table, keys, interval_s=0.005):
    """Puts, updates and deletes the items `k0` and so on. `call` takes an operation and a request."""
    ends, errors = threading.Event(), []

    def change():
        generator = random.Random(7)
        try:
            while not ends.wait(interval_s):
                key, value = (
                    {"id": {"S": f"k{generator.randrange(keys)}"}},
                    {"N": str(generator.randrange(10**9))},
                )
                update = {"UpdateExpression": "SET n = :n", "ExpressionAttributeValues": {":n": value}}
                operation, request = generator.choice(
                    [
                        ("PutItem", {"Item": {**key, "n": value}}),
                        ("UpdateItem", {"Key": key, **update}),
                        ("DeleteItem", {"Key": key}),
                    ]
                )
                call(operation, {"TableName": table, **request})
        except Exception as error:
            errors.append(error)

    thread = threading.Thread(target=change)
    thread.start()
    try:
        yield
    finally:
        ends.set()
        thread.join()
    assert not errors


def fill(endpoint, table, items):
    for start in range(0, len(items), 25):
        request = {table: [{"PutRequest": {"Item": item}} for item in items[start : start + 25]]}
        while request:
            request = insist(endpoint, "BatchWriteItem", {"RequestItems": request})["UnprocessedItems"]


def content(call, table):
    """Yields the items of a table, without `migrate`."""
    request = {"TableName": table, "ConsistentRead": True}
    while True:
        page = call("Scan", request)
        yield from page["Items"]
        if "LastEvaluatedKey" not in page:
            return
        request["ExclusiveStartKey"] = page["LastEvaluatedKey"]


class Proxy(http.server.ThreadingHTTPServer):
    """Adds throttling, unprocessed requests, empty pages, paged shard lists and expired iterators."""

    def __init__(self, upstream, held, fault_rate=0.15):
        super().__init__(("127.0.0.1", 0), ProxyHandler)
        self.upstream, self.fault_rate = urllib.parse.urlparse(upstream).netloc, fault_rate
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.faults, self.operations, self.keys = (collections.Counter() for _ in range(3))
        # Called with the operation, the request and the access key; returns a response, or None to go on.
        self.intercept = lambda operation, request, key: None
        # Called with the operation and a successful response; returns another response, or None to keep it.
        self.revise = lambda operation, response: None
        threading.Thread(target=self.serve_forever, daemon=True).start()
        held.callback(self.shutdown)

    def handle_error(self, *_):
        """The tests kill the client."""

    def strikes(self, fault):
        """The first opportunity always does, so that a short test sees every fault."""
        if self.fault_rate and (not self.faults[fault] or random.random() < self.fault_rate):
            self.faults[fault] += 1
            return True
        return False


def error(name):
    return 400, {"__type": f"com.amazonaws.dynamodb.v20120810#{name}", "message": "injected"}


class ProxyHandler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, *_):
        pass

    def do_POST(self):
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        operation = self.headers["X-Amz-Target"].split(".")[1]
        key = re.search(r"Credential=([^/]*)", self.headers["Authorization"])[1]
        self.server.operations[operation] += 1
        self.server.keys[key] += 1
        status, response = self.server.intercept(operation, request, key) or self.respond(operation, request)
        if status == 200:
            status, response = self.server.revise(operation, response) or (status, response)
        body = json.dumps(response).encode()
        self.send_response(status)
        self.send_header("Content-Length", len(body))
        self.end_headers()
        self.wfile.write(body)

    def forward(self, request):
        with contextlib.closing(http.client.HTTPConnection(self.server.upstream, timeout=60)) as connection:
            headers = {
                name: value for name, value in self.headers.items() if name.lower() != "content-length"
            }
            connection.request("POST", "/", json.dumps(request), headers)
            response = connection.getresponse()
            # The response to TagResource has no body.
            return response.status, json.loads(response.read() or "{}")

    def respond(self, operation, request):
        strikes = self.server.strikes
        if strikes("throttling"):
            return error("ProvisionedThroughputExceededException")
        if operation == "GetRecords" and strikes("empty page"):
            return 200, {"Records": [], "NextShardIterator": request["ShardIterator"]}
        if operation == "GetRecords" and strikes("expired iterator"):
            return error("ExpiredIteratorException")
        if operation == "DescribeStream" and strikes("paged shard list"):
            request["Limit"] = 1
        if operation == "BatchWriteItem" and strikes("unprocessed write"):
            ((table, writes),) = request["RequestItems"].items()
            status, response = self.forward({"RequestItems": {table: writes[:1]}})
            rest = response.get("UnprocessedItems", {}).get(table, []) + writes[1:]
            return status, {**response, "UnprocessedItems": {table: rest} if rest else {}}
        if operation == "BatchGetItem" and strikes("unprocessed read"):
            return 200, {"Responses": {}, "UnprocessedKeys": request["RequestItems"]}
        response = self.forward(request)
        return (500, {}) if strikes("lost response") else response
