"""A region of three nodes keeps its archive and its buckets in an object store. Point-in-time restores,
backups, exports and imports reproduce the table. While the store refuses connections, hangs or truncates its
responses, writes continue, and afterwards the archive catches up. A damaged object is named in the log, and
nothing is restored from it.
"""

import contextlib
import json
import math
import os
import signal
import socket
import subprocess
import threading
import time

import pytest

from support.meridian import (
    Failed,
    call,
    create_table,
    free_ports,
    get,
    insist,
    insist_on_table,
    put,
    until,
)
from support.object_stores import STORES

TABLE = "notes"
ITEMS = 300
NODES = 3
BUCKETS = ("archive", "lake")


class Proxy:
    """Forwards connections to a port, or imitates a failing store, depending on `mode`."""

    def __init__(self, target):
        self.target, self.mode, self.connections = target, "pass", 0
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.port = self.listener.getsockname()[1]
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        while True:
            client, _ = self.listener.accept()
            self.connections += 1
            if self.mode == "refuse":
                client.close()
                continue
            server = socket.create_connection(("127.0.0.1", self.target))
            for source, sink, answers in ((client, server, False), (server, client, True)):
                pump = threading.Thread(target=self.pump, args=(source, sink, answers), daemon=True)
                pump.start()

    def pump(self, source, sink, answers):
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                while self.mode == "hang":
                    time.sleep(0.02)
                if self.mode == "refuse":
                    break
                if self.mode == "cut" and answers:
                    sink.sendall(data[: len(data) // 2])
                    break
                sink.sendall(data)
        for end in (source, sink):
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)
            end.close()


@contextlib.contextmanager
def ended(process):
    try:
        yield process
    finally:
        process.send_signal(signal.SIGTERM)
        try:
            process.wait(timeout=30)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()


def node_file(folder, node, ports, seeds, store, store_port):
    """Writes the configuration of a node."""
    client, admin, peer = ports
    options = store.options(store_port, f"{folder}/secret").items()
    options = "\n".join(f"{name} = {json.dumps(value)}" for name, value in options)
    text = f"""
node_id = {node}
region = "r"
zone = "z{node}"
listen_client = "127.0.0.1:{client}"
listen_admin = "127.0.0.1:{admin}"
listen_peer = "127.0.0.1:{peer}"
seeds = {json.dumps(seeds)}
data_dir = "{folder}/{node}"
partitions = 2
archive_url = "{store.url("archive")}/of/meridian"
archive_key_file = "{folder}/archive.key"
[archive_options]
{options}
[buckets]
lake = "{store.url("lake")}/exports"
missing = "{store.url("no-such-bucket")}"
[bucket_options]
{options}
"""
    path = f"{folder}/node-{node}.toml"
    with open(path, "w") as file:
        file.write(text)
    return path


class Region:
    """Three nodes."""

    def __init__(self, program, folder, store, store_port, held):
        self.folder = folder
        with open(f"{folder}/archive.key", "w") as file:
            file.write(os.urandom(32).hex())
        with open(f"{folder}/secret", "w") as file:
            file.write(store.secret + "\n")
        free = free_ports(3 * NODES)
        ports = [free[at : at + 3] for at in range(0, len(free), 3)]
        seeds = [f"127.0.0.1:{peer}" for _, _, peer in ports]
        nodes = []
        for node, its in enumerate(ports, 1):
            path = node_file(folder, node, its, seeds, store, store_port)
            words = [program, "serve", "--config", path]
            subprocess.run([*words, "--check-config"], check=True)
            with open(self.log(node), "w") as log:
                process = subprocess.Popen(words, stderr=log)
            held.enter_context(ended(process))
            urls = [f"http://127.0.0.1:{port}" for port in its[:2]]
            nodes.append({"id": node, "pid": None, "endpoint": urls[0], "admin": urls[1]})
        self.endpoints = [node["endpoint"] for node in nodes]
        regions = [{"name": "r", "endpoints": self.endpoints, "nodes": nodes}]
        with open(f"{folder}/cluster.json", "w") as file:
            json.dump({"router": self.endpoints[0], "regions": regions}, file)
        found = [program, "admin", "cluster", "init", "--nodes", str(NODES)]
        found += ["--cluster", f"{folder}/cluster.json"]

        def founded():
            return subprocess.run(found, capture_output=True).returncode == 0

        until("the cluster is initialized", founded)
        for node in nodes:
            until("a node is ready", lambda node=node: get(f"{node['admin']}/health/ready"))

    def log(self, node):
        return f"{self.folder}/node-{node}.log"

    def call(self, operation, body):
        return insist(self.endpoints[0], operation, body)

    def said(self, *words):
        """A line of a log that holds all of some words."""
        for node in range(1, NODES + 1):
            with open(self.log(node)) as log:
                for line in log:
                    if all(word in line for word in words):
                        return line
        return None

    def status(self, table):
        return self.call("DescribeTable", {"TableName": table})["Table"]["TableStatus"]

    def arn(self, table):
        return self.call("DescribeTable", {"TableName": table})["Table"]["TableArn"]

    def content(self, table):
        items, page = {}, {}
        while page is not None:
            start = {"ExclusiveStartKey": page} if page else {}
            answer = self.call("Scan", {"TableName": table, "ConsistentRead": True, **start})
            items |= {item["id"]["S"]: item["v"]["S"] for item in answer["Items"]}
            page = answer.get("LastEvaluatedKey")
        return items

    def latest(self):
        described = self.call("DescribeContinuousBackups", {"TableName": TABLE})
        described = described["ContinuousBackupsDescription"]["PointInTimeRecoveryDescription"]
        return described.get("LatestRestorableDateTime", 0)

    def begin_restore(self, name, moment):
        request = {"SourceTableName": TABLE, "TargetTableName": name, "RestoreDateTime": moment}
        insist_on_table(self.endpoints[0], "RestoreTableToPointInTime", request)

    def is_equal(self, name, expected):
        until(f"{name} is active", lambda: self.status(name) == "ACTIVE", 120)
        found = self.content(name)
        differing = [key for key in expected | found if expected.get(key) != found.get(key)]
        assert not differing, f"{name} differs in {differing[:5]} and {len(differing)} in all"


class History:
    """What was written, and what the table held at some moments."""

    def __init__(self, region):
        self.region, self.now, self.took_ms, self.sizes = region, {}, [], 100

    def write(self, first, count):
        for number in range(first, first + count):
            self.sizes += 1
            began = time.monotonic()
            put(self.region.endpoints[number % NODES], TABLE, f"k{number}", size=self.sizes, ask=insist)
            self.took_ms.append((time.monotonic() - began) * 1000)
            self.now[f"k{number}"] = "x" * self.sizes

    def delete(self, number):
        key = {"id": {"S": f"k{number}"}}
        self.region.call("DeleteItem", {"TableName": TABLE, "Key": key})
        self.now.pop(f"k{number}", None)

    def write_ms(self):
        """How long a write took of those since the last call: nine of ten, and the slowest."""
        took, self.took_ms = sorted(self.took_ms), []
        return took[len(took) * 9 // 10], took[-1]

    def moment(self):
        """A moment after all that was written and before all that will be, and what there is then."""
        # Moments are whole seconds, commit times whole milliseconds; a new leader's are up to 250 ms ahead.
        moment = math.ceil(time.time() + 0.25)
        until("the moment has passed", lambda: time.time() > moment + 0.001)
        return moment, dict(self.now)


def comes_back(region, name, moment, expected, what):
    began = time.monotonic()
    until(f"{what} is archived", lambda: region.latest() > moment)
    archived = time.monotonic() - began
    region.begin_restore(name, moment)
    region.is_equal(name, expected)
    took = time.monotonic() - began - archived
    print(f"{what}: archived after {archived:.1f} s, restored in {took:.1f} s, equal")


def create_backup(region, name):
    made = region.call("CreateBackup", {"TableName": TABLE, "BackupName": name})
    arn = made["BackupDetails"]["BackupArn"]

    def available():
        described = region.call("DescribeBackup", {"BackupArn": arn})["BackupDescription"]
        return described["BackupDetails"]["BackupStatus"] == "AVAILABLE"

    until("the backup is available", available)
    return arn


def backups(region, history):
    expected = dict(history.now)
    arn = create_backup(region, "of-notes")
    request = {"TargetTableName": "of-backup", "BackupArn": arn}
    insist_on_table(region.endpoints[0], "RestoreTableFromBackup", request)
    region.is_equal("of-backup", expected)
    print("a backup: restored, equal")


def import_of(table, bucket, prefix):
    return {
        "S3BucketSource": {"S3Bucket": bucket, "S3KeyPrefix": prefix},
        "InputFormat": "DYNAMODB_JSON",
        "InputCompressionType": "GZIP",
        # Asked twice, it is the same import.
        "ClientToken": f"of-{table}",
        "TableCreationParameters": {
            "TableName": table,
            "BillingMode": "PAY_PER_REQUEST",
            "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
            "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
        },
    }


def jobs(region, history):
    def export_to(bucket):
        request = {"TableArn": region.arn(TABLE), "S3Bucket": bucket}
        arn = region.call("ExportTableToPointInTime", request)["ExportDescription"]["ExportArn"]
        return ended_job("DescribeExport", "ExportDescription", {"ExportArn": arn}, "ExportStatus")

    def import_from(table, bucket, prefix):
        begun = region.call("ImportTable", import_of(table, bucket, prefix))
        arn = {"ImportArn": begun["ImportTableDescription"]["ImportArn"]}
        return ended_job("DescribeImport", "ImportTableDescription", arn, "ImportStatus")

    def ended_job(operation, part, arn, status):
        def described():
            return region.call(operation, arn)[part]

        until("the job has ended", lambda: described()[status] != "IN_PROGRESS", 120)
        return described()

    expected = dict(history.now)
    export = export_to("lake")
    assert export["ExportStatus"] == "COMPLETED", export
    folder = os.path.dirname(export["ExportManifest"])
    imported = import_from("imported", "lake", f"{folder}/data/")
    assert imported["ImportStatus"] == "COMPLETED", imported
    region.is_equal("imported", expected)
    print(f"an export of {export['ItemCount']} items: imported, equal")
    for job in (export_to("missing"), import_from("never", "missing", "")):
        assert job["FailureCode"] == "S3NoSuchBucket", job
    print("a bucket that is not there: S3NoSuchBucket")


def faults(region, history, proxy):
    history.write_ms()
    history.write(0, 300)
    most, slowest = history.write_ms()
    print(f"while it answers: nine of ten writes took {most:.0f} ms, the slowest {slowest:.0f} ms")
    for number, mode in enumerate(("refuse", "cut", "hang")):
        proxy.mode = mode
        for round in range(3):
            history.write(100 * round, 100)
        moment, expected = history.moment()
        most, slowest = history.write_ms()
        print(f"while it does {mode}: nine of ten writes took {most:.0f} ms, the slowest {slowest:.0f} ms")
        # Were the store waited for, each would take as long as a call of it may.
        assert most < 5_000
        proxy.mode = "pass"
        comes_back(region, f"after-{number}", moment, expected, f"a moment in the {mode}")
    assert region.said("WARN", "uploading the watermarks of this node failed"), "nobody said so"


def damage_a_segment(store):
    """Damages the first segment, and returns its name and original content."""
    key = min(key for key in store.names("archive") if "/tables/" in key and "/log/" in key)
    body = store.read("archive", key)
    middle = len(body) // 2
    store.write("archive", key, body[:middle] + bytes([body[middle] ^ 1]) + body[middle + 1 :])
    return key, body


def damage(region, history, store):
    expected = dict(history.now)
    arn = create_backup(region, "last")
    # An archiver would repair the segment, or restart the history when its partition gets a new leader.
    region.call("DeleteTable", {"TableName": TABLE})
    until("the table is deleted", lambda: TABLE not in region.call("ListTables", {})["TableNames"], 180)
    key, body = damage_a_segment(store)
    request = {"TargetTableName": "damaged", "BackupArn": arn}
    insist_on_table(region.endpoints[0], "RestoreTableFromBackup", request)
    name = key.removeprefix("of/meridian/")
    words = ("restoring a partition failed", name, "is damaged at byte")
    until("the damage is named", lambda: region.said(*words))
    print(region.said(*words).split(" why=")[-1].strip())
    assert region.status("damaged") == "CREATING"
    try:
        page = call(region.endpoints[0], "Scan", {"TableName": "damaged"})
        raise AssertionError(f"a table that is not restored shows {page}")
    except Failed:
        pass
    store.write("archive", key, body)
    region.is_equal("damaged", expected)
    print("put back as it was: restored by itself, equal")


@pytest.mark.soak(minutes=3)
@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    "kind",
    [
        pytest.param("s3", marks=pytest.mark.requires(modules=["moto", "flask"])),
        pytest.param("azure", marks=pytest.mark.requires("azurite-blob", modules=["azure"])),
    ],
)
def test_object_store(program, folder, kind):
    with contextlib.ExitStack() as held:
        (port,) = free_ports(1)
        store = STORES[kind](port, folder)
        log = held.enter_context(open(f"{folder}/store.log", "w"))
        environment = {**os.environ, **store.environment}
        server = subprocess.Popen(store.words, env=environment, stdout=log, stderr=log)
        held.enter_context(ended(server))

        def is_made(bucket):
            try:
                store.make(bucket)
                return True
            except Exception as error:
                raise OSError(str(error)) from error

        for bucket in BUCKETS:
            until("the store has made a bucket", lambda bucket=bucket: is_made(bucket))
        proxy = Proxy(port)
        region = Region(program, folder, store, proxy.port, held)
        create_table(region.endpoints[0], TABLE)
        history = History(region)
        history.write(0, ITEMS)
        recovery = {"PointInTimeRecoveryEnabled": True}
        request = {"TableName": TABLE, "PointInTimeRecoverySpecification": recovery}
        region.call("UpdateContinuousBackups", request)
        until("the archive has begun", lambda: region.latest() > 0)
        history.write(ITEMS // 2, ITEMS)
        for number in range(0, 40):
            history.delete(number)
        moment, expected = history.moment()
        history.write(0, ITEMS)
        comes_back(region, "restored", moment, expected, "a moment")
        backups(region, history)
        jobs(region, history)
        faults(region, history, proxy)
        damage(region, history, store)
        print(f"{proxy.connections} connections to the store")
