"""A mock of another store with DynamoDB's API, on loopback: one global table in two regions.

Like DynamoDB, it names no region in a header, takes time to create a table and a replica, and can check the
region of a signature. It does not verify the signature itself.
"""

import collections
import contextlib
import http.server
import json
import threading
import time

REGIONS = ("us-east-1", "eu-west-1")
CREATION_S = 1


class Refused(Exception):
    """Its argument is the name of the error."""


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    wbufsize = -1

    def log_message(self, *_):
        pass

    def handle(self):
        with contextlib.suppress(ConnectionError):
            super().handle()

    def do_GET(self):
        self.server.store.other_requests.add(self.path)
        self.respond(200, {})

    def do_POST(self):
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        store = self.server.store
        try:
            with store.lock:
                response = store.serve(self.server.region, self.headers, body)
        except Refused as refused:
            self.respond(400, {"__type": f"com.amazonaws.dynamodb.v20120810#{refused}"})
        else:
            self.respond(200, response)

    def respond(self, status, response):
        text = json.dumps(response).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text)


class OtherStore:
    """A context manager. A test changes its attributes while it runs."""

    def __init__(self, token, checks_region):
        self.token = token
        self.checks_region = checks_region
        self.lock = threading.Lock()
        self.items = {region: {} for region in REGIONS}
        # When each replica becomes active.
        self.active_from = {}
        self.has_stream = False
        self.is_replicating = True
        # The writes that await replication, as pairs of the target region and the item.
        self.backlog = []
        # For each operation, how many of its next requests are throttled.
        self.throttled = collections.Counter()
        self.operations = collections.Counter()
        # The paths of the GET requests.
        self.other_requests = set()
        self.servers = []
        self.urls = {}

    def __enter__(self):
        for region in REGIONS:
            server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
            server.store = self
            server.region = region
            threading.Thread(target=server.serve_forever, daemon=True).start()
            self.servers.append(server)
            self.urls[region] = f"http://127.0.0.1:{server.server_port}"
        return self

    def __exit__(self, *_):
        for server in self.servers:
            server.shutdown()
            server.server_close()

    def resume_replication(self):
        with self.lock:
            for region, item in self.backlog:
                if not item["pk"]["S"].startswith("lag"):
                    self.items[region][item["pk"]["S"]] = item
            self.backlog.clear()
            self.is_replicating = True

    def status(self, region):
        return "ACTIVE" if time.monotonic() >= self.active_from[region] else "CREATING"

    def serve(self, region, headers, body):
        operation = headers["X-Amz-Target"].rpartition(".")[2]
        self.operations[operation] += 1
        if headers["X-Amz-Security-Token"] != self.token:
            raise Refused("UnrecognizedClientException")
        if self.checks_region and f"/{region}/dynamodb/" not in headers["Authorization"]:
            raise Refused("InvalidSignatureException")
        if self.throttled[operation] > 0:
            self.throttled[operation] -= 1
            raise Refused("ThrottlingException")
        if operation == "CreateTable":
            self.has_stream = "StreamSpecification" in body
            return self.create(region)
        if region not in self.active_from:
            raise Refused("ResourceNotFoundException")
        if operation == "DescribeTable":
            return self.describe(region)
        if self.status(region) != "ACTIVE":
            raise Refused("ResourceNotFoundException")
        if operation == "UpdateTable":
            if not self.has_stream:
                raise Refused("ValidationException")
            return self.create(body["ReplicaUpdates"][0]["Create"]["RegionName"])
        return self.serve_items(region, operation, body)

    def create(self, region):
        if region in self.active_from:
            raise Refused("ResourceInUseException")
        self.active_from[region] = time.monotonic() + CREATION_S
        return {}

    def describe(self, region):
        others = [other for other in self.active_from if other != region]
        table = {
            "TableArn": f"arn:aws:dynamodb:{region}:000000000000:table/meridian-monitor",
            "TableStatus": self.status(region),
            "Replicas": [{"RegionName": other, "ReplicaStatus": self.status(other)} for other in others],
        }
        return {"Table": table}

    def serve_items(self, region, operation, body):
        items = self.items[region]
        if operation == "PutItem":
            for target in REGIONS:
                if target == region or self.is_replicating:
                    self.items[target][body["Item"]["pk"]["S"]] = body["Item"]
                else:
                    self.backlog.append((target, body["Item"]))
            return {}
        if operation == "GetItem":
            key = body["Key"]["pk"]["S"]
            return {"Item": items[key]} if key in items else {}
        if operation == "Scan":
            return {"Items": list(items.values())}
        if operation == "DeleteItem":
            return self.delete(body)
        if operation == "BatchGetItem":
            ((table, wanted),) = body["RequestItems"].items()
            keys = [key["pk"]["S"] for key in wanted["Keys"]]
            return {"Responses": {table: [items[key] for key in keys if key in items]}}
        if operation == "BatchWriteItem":
            (writes,) = body["RequestItems"].values()
            for write in writes:
                self.delete(write["DeleteRequest"])
            return {"UnprocessedItems": {}}
        raise Refused("UnknownOperationException")

    def delete(self, request):
        for items in self.items.values():
            items.pop(request["Key"]["pk"]["S"], None)
        return {}
