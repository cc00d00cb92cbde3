"""SeaweedFS as a real S3 server, behind a proxy that counts requests and adds what SeaweedFS lacks."""

import collections
import contextlib
import http.client
import http.server
import json
import os
import re
import shutil
import subprocess
import threading
import urllib.parse

import boto3
import botocore.exceptions

from support.meridian import ROOT, free_ports, until

VERSION = "4.18"
HOST = "127.0.0.1"
# Each access key can use only the bucket that its name begins with.
KEYS = ("archive-old", "archive-new", "vault-key")


def program():
    prefix = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / f"seaweedfs-{VERSION}"
    if not (prefix / "installed").exists():
        shutil.rmtree(prefix, ignore_errors=True)
        words = ["micromamba", "create", "-qy", "-p", prefix, "-c", "conda-forge", f"seaweedfs={VERSION}"]
        subprocess.run(words, check=True)
        (prefix / "installed").touch()
    return prefix / "bin/weed"


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    upstream = None

    def log_message(self, *_):
        pass

    def respond(self, status, headers, body):
        self.send_response_only(status)
        for name, value in headers:
            if name.lower() not in ("content-length", "transfer-encoding", "connection"):
                self.send_header(name, value)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def refusal(self, path):
        store, is_vault = self.server.store, path.startswith("/vault")
        if self.command == "PUT" and store.is_frozen:
            return 503, "ServiceUnavailable"
        if self.command == "PUT" and not any(
            name.lower().startswith("x-amz-checksum-") for name in self.headers
        ):
            return (400, "InvalidRequest") if store.requires_checksums else None
        if is_vault and (
            self.command in ("DELETE", "POST") or (self.command == "PUT" and path in store.classes)
        ):
            store.denied.append(f"{self.command} {path}")
            return 403, "AccessDenied"
        if self.command == "GET" and store.is_cold and store.classes.get(path):
            return 403, "InvalidObjectState"
        return None

    def forward(self):
        store, path = self.server.store, urllib.parse.urlparse(self.path).path
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        store.requests["LIST" if "list-type" in self.path else self.command] += 1
        store.last_key = re.search("Credential=(.*?)/", self.headers["Authorization"])[1]
        if refusal := self.refusal(path):
            return self.respond(refusal[0], [], f"<Error><Code>{refusal[1]}</Code></Error>".encode())
        self.upstream = self.upstream or http.client.HTTPConnection(HOST, store.direct_port)
        self.upstream.request(self.command, self.path, body, dict(self.headers))
        response = self.upstream.getresponse()
        if self.command == "PUT" and response.status == 200:
            store.puts[path] += 1
            store.classes[path] = self.headers.get("x-amz-storage-class")
        return self.respond(response.status, response.getheaders(), response.read())

    do_GET = do_PUT = do_POST = do_DELETE = forward


class Proxy(http.server.ThreadingHTTPServer):
    request_queue_size = 512

    def handle_error(self, *_):
        """Nodes that stop drop their connections."""


class Seaweed:
    """The buckets `archive` and `vault`. The vault has Object Lock, and refuses overwrites and deletions."""

    def __init__(self, folder, held):
        self.requests, self.puts = collections.Counter(), collections.Counter()
        self.classes, self.denied, self.last_key = {}, [], None
        self.requires_checksums = self.is_cold = self.is_frozen = False
        self.start(folder / "seaweed", held)
        keys = {"aws_access_key_id": "admin", "aws_secret_access_key": "admin-secret"}
        url = f"http://{HOST}:{self.direct_port}"
        self.client = boto3.client("s3", endpoint_url=url, region_name="us-east-1", **keys)
        until("SeaweedFS stores objects", self.make_buckets)
        proxy = Proxy((HOST, 0), Handler)
        proxy.store, self.port = self, proxy.server_port
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        held.callback(proxy.shutdown)

    def start(self, data, held):
        data.mkdir()

        def identity(key, actions):
            credentials = [{"accessKey": key, "secretKey": f"{key}-secret"}]
            return {"name": key, "credentials": credentials, "actions": actions}

        users = [
            identity(key, [f"{verb}:{key.split('-')[0]}" for verb in ("Read", "Write", "List")])
            for key in KEYS
        ]
        (data / "s3.json").write_text(json.dumps({"identities": [identity("admin", ["Admin"]), *users]}))
        names = [
            f"{part}.port{kind}" for part in ("s3", "master", "volume", "filer") for kind in ("", ".grpc")
        ]
        ports = free_ports(len(names))
        self.direct_port = ports[0]
        words = [
            program(),
            "server",
            f"-dir={data}",
            f"-ip={HOST}",
            f"-ip.bind={HOST}",
            "-master.telemetry=false",
        ]
        words += ["-s3", f"-s3.config={data}/s3.json", f"-s3.ip.bind={HOST}", "-s3.port.iceberg=0"]
        words += ["-volume.max=100", "-master.volumeSizeLimitMB=256"]
        words += [f"-{name}={port}" for name, port in zip(names, ports, strict=True)]
        with open(data / "server.log", "w") as log:
            server = subprocess.Popen(words, stdout=log, stderr=log, cwd=data)
        held.callback(server.wait)
        held.callback(server.kill)

    def make_buckets(self):
        with contextlib.suppress(botocore.exceptions.BotoCoreError, botocore.exceptions.ClientError):
            existing = [bucket["Name"] for bucket in self.client.list_buckets()["Buckets"]]
            for name in {"archive", "vault"}.difference(existing):
                self.client.create_bucket(Bucket=name, ObjectLockEnabledForBucket=name == "vault")
            rule = {"DefaultRetention": {"Mode": "COMPLIANCE", "Days": 1}}
            lock = {"ObjectLockEnabled": "Enabled", "Rule": rule}
            self.client.put_object_lock_configuration(Bucket="vault", ObjectLockConfiguration=lock)
            return self.client.put_object(Bucket="archive", Key="ready", Body=b"x")
        return None

    def names(self, bucket):
        pages = self.client.get_paginator("list_objects_v2").paginate(Bucket=bucket)
        return [one["Key"] for page in pages for one in page.get("Contents", [])]

    def use_key(self, folder, key):
        """Writes the files with the credentials of a bucket."""
        bucket = key.split("-")[0]
        (folder / f"{bucket}.id").write_text(key)
        (folder / f"{bucket}.secret").write_text(f"{key}-secret")

    def options(self, folder, key, table):
        """The lines of a node's configuration that reach a bucket through the proxy."""
        self.use_key(folder, key)
        bucket = key.split("-")[0]
        options = {
            "aws_region": "us-east-1",
            "aws_endpoint": f"http://{HOST}:{self.port}",
            "aws_allow_http": "true",
            "aws_access_key_id_file": f"{folder}/{bucket}.id",
            "aws_secret_access_key_file": f"{folder}/{bucket}.secret",
        }
        return "".join(f'{table}.{name} = "{value}"\n' for name, value in options.items())

    def archive_settings(self, folder):
        (folder / "archive.key").write_text("ab" * 32)
        settings = f'archive_url = "s3://archive"\narchive_key_file = "{folder}/archive.key"\n'
        return settings + self.options(folder, "archive-old", "archive_options")

    def vault_settings(self, folder):
        (folder / "vault.key").write_text("cd" * 32)
        settings = {"url": "s3://vault/copies", "key_file": folder / "vault.key", "storage_class": "GLACIER"}
        lines = "".join(f'vaults.far.{name} = "{value}"\n' for name, value in settings.items())
        return lines + self.options(folder, "vault-key", "vaults.far.options")
