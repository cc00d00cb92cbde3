"""Has boto3 and the AWS SDK for JavaScript each call every operation of their service models successfully.

Both execute operation_steps.py, against two regions that have an archive, buckets and a mock of Kinesis.

Usage: PYTHONPATH=tests every_operation.py PATH_OF_MERIDIAN FOLDER_OF_PREPARE
"""

import concurrent.futures
import contextlib
import gzip
import http.server
import json
import os
import pathlib
import subprocess
import sys
import tempfile
import threading

import boto3
import botocore

from operation_steps import KEY, KINESIS_ARN, LARGE_BUCKET, REGIONS, call_everything
from support.region import Region


class Kinesis(http.server.BaseHTTPRequestHandler):
    """Responds to DescribeStream. No item is written while the destination is enabled."""

    def do_POST(self):
        self.rfile.read(int(self.headers["content-length"]))
        body = json.dumps({"StreamDescription": {"StreamARN": KINESIS_ARN, "StreamStatus": "ACTIVE"}})
        self.send_response(200)
        self.send_header("content-length", len(body))
        self.end_headers()
        self.wfile.write(body.encode())

    def log_message(self, *_):
        pass


class Boto3:
    def __init__(self, endpoint):
        services = ("dynamodb", "dynamodbstreams")
        clients = [boto3.client(it, endpoint_url=endpoint, region_name=REGIONS[0]) for it in services]
        self.operations = {name: it for it in clients for name in it.meta.service_model.operation_names}

    def call(self, operation, parameters):
        return getattr(self.operations[operation], botocore.xform_name(operation))(**parameters)


class JavaScript:
    def __init__(self, endpoint, clients, held):
        command, pipe = ["node", f"{clients}/js/relay.mjs", endpoint], subprocess.PIPE
        self.relay = held.enter_context(subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True))
        self.operations = json.loads(self.relay.stdout.readline())

    def call(self, operation, parameters):
        print(json.dumps([operation, parameters]), file=self.relay.stdin, flush=True)
        return json.loads(self.relay.stdout.readline())


def check(sdk):
    name, succeeded = type(sdk).__name__, set()

    def call(operation, **parameters):
        response = sdk.call(operation, parameters)
        succeeded.add(operation)
        return response

    call_everything(call, name.lower())
    assert succeeded == set(sdk.operations), f"{name} did not call {set(sdk.operations) - succeeded}"
    return f"{name} called all {len(succeeded)} operations"


def main(program, clients, held):
    os.environ.update(AWS_ACCESS_KEY_ID="any", AWS_SECRET_ACCESS_KEY="any", AWS_MAX_ATTEMPTS="10")
    folder = pathlib.Path(held.enter_context(tempfile.TemporaryDirectory()))
    kinesis = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Kinesis)
    threading.Thread(target=kinesis.serve_forever, daemon=True).start()
    (folder / "archive.key").write_text("ab" * 32)
    large = folder / "buckets" / LARGE_BUCKET
    large.mkdir(parents=True)
    (large / "rows").write_bytes(gzip.compress((json.dumps({"Item": KEY}) + "\n").encode() * 200_000))
    settings = f"""
archive_dir = "{folder}/archive"
archive_key_file = "{folder}/archive.key"
bucket_dir = "{folder}/buckets"
[destinations.kinesis]
kind = "kinesis"
url = "http://127.0.0.1:{kinesis.server_port}"
streams = ["{KINESIS_ARN}"]
"""
    cluster = Region(program, folder / "cluster", held, settings, regions=REGIONS)
    # A single node describes the changes that it has made without delay.
    endpoint = json.loads((cluster.folder / "cluster.json").read_text())["regions"][0]["endpoints"][0]
    with concurrent.futures.ThreadPoolExecutor() as pool:
        print(*pool.map(check, [Boto3(endpoint), JavaScript(endpoint, clients, held)]), sep="\n")


if __name__ == "__main__":
    with contextlib.ExitStack() as stack:
        main(*sys.argv[1:], stack)
