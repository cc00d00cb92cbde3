"""A debug bundle of a secured cluster contains none of its secrets and no item, searched as bytes.

Two regions of one node each, and a router, have TLS, access keys, encryption at rest, a conflict, and an
archive whose object store rejects every request with a response that quotes it.
"""

import base64
import contextlib
import gzip
import http.server
import json
import os
import secrets
import subprocess
import tarfile
import threading

import pytest

from support import signed
from support.meridian import free_ports, until
from support.servers import Server

SECONDS = 120
REGIONS = {1: signed.REGION, 2: "s"}
NODE_FILES = {f"{name}.json" for name in ("status", "regions", "tasks", "config", "tables", "lag", "faults")}
NODE_FILES |= {"objectives.json", "metrics.txt"}
ROUTER_FILES = {"status.json", "config.json", "metrics.txt"}


class RejectingStore(http.server.BaseHTTPRequestHandler):
    def reject(self):
        self.rfile.read(int(self.headers["content-length"] or 0))
        body = f"<Error><Token>{self.headers['x-amz-security-token']}</Token></Error>".encode()
        self.send_response(400)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_PUT = do_POST = do_HEAD = do_DELETE = reject


class Cluster:
    def __init__(self, program, folder, held):
        self.program, self.folder = program, folder
        names = ("cluster secret", "data key", "archive key", "store secret", "store token", "URL password")
        self.hidden = {name: secrets.token_hex(32) for name in (*names, "item key", "item value")}
        self.hidden["key of the credentials file"] = signed.SECRET
        (folder / "cluster.secret").write_text(self.hidden["cluster secret"])
        (folder / "archive.key").write_text(self.hidden["archive key"])
        credential = f'access_key_id = "{signed.KEY}"\nsecret_access_key = "{signed.SECRET}"'
        (folder / "keys.toml").write_text(f"[[credential]]\n{credential}\n")
        self.run(f"cert ca test --dir {folder}")
        for holder in ("node 1", "node 2", "client router"):
            self.run(f"cert {holder} --host 127.0.0.1 --dir {folder}")
        for file in folder.glob("*.key"):
            for number, line in enumerate(file.read_text().splitlines()):
                if file.name != "archive.key" and len(line) >= 20 and not line.startswith("-"):
                    self.hidden[f"line {number} of {file.name}"] = line

        store = held.enter_context(http.server.ThreadingHTTPServer(("127.0.0.1", 0), RejectingStore))
        threading.Thread(target=store.serve_forever, args=(0.01,), daemon=True).start()
        held.callback(store.shutdown)
        self.store = f"127.0.0.1:{store.server_port}"
        ports = iter(free_ports(9))
        self.at = {
            name: {kind: f"127.0.0.1:{next(ports)}" for kind in ("client", "admin", "peer")}
            for name in (*REGIONS, "router")
        }
        self.servers = {node: self.node(node) for node in REGIONS} | {"router": self.router()}
        for server in self.servers.values():
            server.start(program)
            held.callback(server.process.wait)
            held.callback(server.process.kill)
        self.write_cluster_file()

    def url(self, name, kind="admin"):
        return f"https://{self.at[name][kind]}"

    def security(self, holder):
        return f"""cluster_secret_file = "{self.folder}/cluster.secret"
[tls]
mode = "required"
clients = "optional"
certificate_file = "{self.folder}/{holder}.crt"
key_file = "{self.folder}/{holder}.key"
authority_file = "{self.folder}/ca.crt"
"""

    def node(self, node):
        listeners = "\n".join(f'listen_{kind} = "{address}"' for kind, address in self.at[node].items())
        options = f"""aws_region = "us-east-1"
aws_allow_http = "true"
aws_access_key_id = "store"
aws_secret_access_key = "{self.hidden["store secret"]}"
aws_session_token = "{self.hidden["store token"]}"
"""
        settings = f"""node_id = {node}
region = "{REGIONS[node]}"
{listeners}
seeds = ["{self.at[1]["peer"]}"]
data_dir = "{self.folder}/data-{node}"
partitions = 1
allow_faults = true
credentials_file = "{self.folder}/keys.toml"
encryption_key_command = "echo {self.hidden["data key"]}"
archive_url = "s3://archive"
archive_key_file = "{self.folder}/archive.key"
{self.security(f"node-{node}")}
[archive_options]
{options}aws_endpoint = "http://{self.store}"
[buckets]
exports = "s3://exports"
[bucket_options]
{options}aws_endpoint = "http://user:{self.hidden["URL password"]}@{self.store}"
"""
        return Server("serve", f"{self.folder}/node-{node}", settings, self.url(node))

    def router(self):
        at = self.at["router"]
        settings = f'listen = "{at["client"]}"\nlisten_admin = "{at["admin"]}"\n{self.security("router")}'
        for node, region in REGIONS.items():
            settings += f'[[regions]]\nname = "{region}"\nendpoints = ["{self.at[node]["client"]}"]\n'
            settings += f'admin_endpoints = ["{self.at[node]["admin"]}"]\n'
        return Server("router", f"{self.folder}/router", settings, self.url("router"))

    def write_cluster_file(self):
        """The file lacks node 2, which the commands have to discover."""
        node = {"id": 1, "endpoint": self.url(1, "client"), "admin": self.url(1)}
        file = {"router": self.url("router", "client"), "router_admins": [self.url("router")], "ca": "ca.crt"}
        file["regions"] = [{"name": REGIONS[1], "endpoints": [node["endpoint"]], "nodes": [node]}]
        (self.folder / "cluster.json").write_text(json.dumps(file))

    def attempt(self, line):
        variables = {
            "MERIDIAN_CLUSTER": f"{self.folder}/cluster.json",
            "MERIDIAN_ADMIN_SECRET_FILE": f"{self.folder}/cluster.secret",
        }
        words = [self.program, *line.split(), "--output", "json"]
        return subprocess.run(words, env=os.environ | variables, capture_output=True, text=True, timeout=300)

    def run(self, line):
        done = self.attempt(line)
        assert done.returncode == 0, done
        return json.loads(done.stdout)

    def insist(self, line):
        """Repeats a command until it succeeds; an earlier attempt of `add` may have succeeded unnoticed."""
        attempts = []

        def is_done():
            attempts.append(self.attempt(line))
            return attempts[-1].returncode == 0 or "already" in attempts[-1].stderr

        until(line, is_done, SECONDS)
        return json.loads(attempts[-1].stdout)

    def ask(self, node, operation, body):
        """Calls an operation on the table until it succeeds or has been done before."""
        host, port = self.at[node]["client"].split(":")

        def is_done():
            try:
                signed.Client((host, int(port))).ask(operation, {"TableName": "notes", **body})
            except OSError as error:
                return "already" in str(error)
            return True

        until(f"{operation} succeeds", is_done, SECONDS)


def add_identities(cluster):
    cluster.insist("admin user add support --admin read")
    cluster.insist("admin role add batch")
    key, session = cluster.insist("admin key add support"), cluster.insist("admin role issue batch")
    (cluster.folder / "support.json").write_text(json.dumps(key))
    cluster.hidden["user's secret"] = key["secret_access_key"]
    cluster.hidden["session's secret"] = session["secret_access_key"]
    cluster.hidden["session token"] = session["session_token"]


def add_conflict_and_failing_archive(cluster):
    table = {
        "BillingMode": "PAY_PER_REQUEST",
        "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
        "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
    }
    cluster.ask(1, "CreateTable", table)
    cluster.ask(1, "UpdateTable", {"ReplicaUpdates": [{"Create": {"RegionName": REGIONS[2]}}]})
    cluster.ask(2, "PutItem", {"Item": {"id": {"S": "first"}}})
    until("a conflict is recorded", lambda: write_concurrently(cluster), SECONDS)
    recovery = {"PointInTimeRecoverySpecification": {"PointInTimeRecoveryEnabled": True}}
    cluster.ask(1, "UpdateContinuousBackups", recovery)
    quotes_token = lambda: cluster.hidden["store token"] in cluster.attempt("admin tasks").stdout
    until("the error of a task quotes a secret", quotes_token, SECONDS)
    reports_token = lambda: cluster.hidden["store token"] in cluster.attempt("admin status").stdout
    until("the status quotes it too", reports_token, SECONDS)


def write_concurrently(cluster):
    """Writes one item in both regions. Returns false if the initial copy has ordered the writes."""
    key, value = cluster.hidden["item key"], cluster.hidden["item value"]
    cluster.insist(f"admin fault start pause-replication --region {REGIONS[2]} --for 10m")
    for node in REGIONS:
        cluster.ask(node, "PutItem", {"Item": {"id": {"S": key}, "v": {"S": f"{value}{node}"}}})
    cluster.insist("admin fault stop")
    with contextlib.suppress(AssertionError):
        until("the writes replicate", lambda: key in cluster.attempt("admin conflicts notes").stdout, 10)
        return True
    return False


def spellings(text):
    """The text and, if it is hexadecimal, its bytes: raw, in hexadecimal, and in base64 at each alignment."""
    values = [text.encode()]
    with contextlib.suppress(ValueError):
        values.append(bytes.fromhex(text))
    for value in values:
        yield from (value, value.hex().encode(), value.hex().upper().encode())
        for encode in (base64.b64encode, base64.urlsafe_b64encode):
            yield from (encode(bytes(shift) + value)[4:-4] for shift in range(3))


def bundle(cluster, name, flags=""):
    """Collects and searches a bundle; returns its files by path."""
    path = cluster.folder / f"{name}.tar.gz"
    cluster.run(f"admin debug-bundle --out {path} {flags}")
    assert path.stat().st_mode & 0o077 == 0
    unpacked = gzip.decompress(path.read_bytes())
    assert b'"notes"' in unpacked, "the search sees the contents of the files"
    found = [name for name, text in cluster.hidden.items() if any(one in unpacked for one in spellings(text))]
    assert not found
    with tarfile.open(path) as archive:
        return {one.name.split("/", 1)[1]: archive.extractfile(one).read() for one in archive}


def files_of(files, server):
    return {path.split("/")[1] for path in files if path.startswith(f"{server}/")}


@pytest.mark.ci
def test_a_bundle_has_no_secret_and_no_item(program, folder, monkeypatch):
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    with contextlib.ExitStack() as held:
        cluster = Cluster(program, folder, held)
        cluster.run("admin cluster init --nodes 2 --if-needed --timeout 2m")
        cluster.insist("admin status --check")
        add_identities(cluster)
        add_conflict_and_failing_archive(cluster)

        files = bundle(cluster, "whole")
        manifest = json.loads(files["manifest.json"])
        assert manifest["missing"] == [] and all(server["version"] for server in manifest["servers"])
        assert files_of(files, "node-1") == files_of(files, "node-2") == NODE_FILES
        assert files_of(files, "router-1") == ROUTER_FILES
        assert json.loads(files["node-2/config.json"])["settings"]["region"] == REGIONS[2]
        assert b'"<omitted>"' in files["node-1/tasks.json"] and b"meridian_" in files["node-1/metrics.txt"]
        assert len(json.loads(files["status.json"])["nodes"]) == 2
        current = json.loads(cluster.attempt("admin cluster-file").stdout)
        assert (current["ca"], current["router_admins"]) == ("ca.crt", [cluster.url("router")])

        before = (folder / "whole.tar.gz").read_bytes()
        assert "already exists" in cluster.attempt(f"admin debug-bundle --out {folder}/whole.tar.gz").stderr
        assert (folder / "whole.tar.gz").read_bytes() == before
        anonymous = f"--endpoint {cluster.url(1)} --ca {folder}/ca.crt"
        denied = cluster.attempt(f"admin debug-bundle --out {folder}/denied.tar.gz {anonymous}")
        assert "secret is missing" in denied.stderr and not (folder / "denied.tar.gz").exists()

        files = bundle(cluster, "discovered", f"{anonymous} --cluster-secret-file {folder}/cluster.secret")
        assert files_of(files, "node-1") == files_of(files, "node-2") == NODE_FILES

        cluster.servers[2].process.kill()
        cluster.servers[2].process.wait()
        files = bundle(cluster, "partial", f"--access-key-file {folder}/support.json")
        assert files_of(files, "node-1") == NODE_FILES, "the permission `read` is sufficient"
        missing = json.loads(files["manifest.json"])["missing"]
        assert {file for row in missing if row["server"] == "node-2" for file in row["files"]} == NODE_FILES
