"""Kills the command and every node in each phase of the long operations on tables, because the leaders of
partitions and control groups share the work. After their restart, the operation must complete unaided.

A phase ends with an entry in the log of a control group. Each operation is run repeatedly, and is interrupted
one entry later each time, until it has ended before the interruption."""

import contextlib
import itertools
import json
import os
import signal
import subprocess
import threading
import time

import pytest

from support.console import REGIONS, playground
from support.meridian import call, create_table, get, insist, put, until
from support.operations import nodes, operations, restart, start
from support.servers import all_items

TABLE, PARTITIONS = "music", 2
ITEMS = {f"item-{number}" for number in range(50)}
KEY = {
    "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
    "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
}


@pytest.fixture
def cluster(program, folder):
    with playground(program, folder, "--partitions", PARTITIONS, regions=1, nodes=3) as started:
        fill(started, TABLE)
        yield started


@pytest.fixture
def three_regions(program, folder):
    with playground(program, folder, "--partitions", 1) as started:
        yield started


def fill(cluster, table, size=100):
    create_table(cluster.endpoint(), table)
    for item in ITEMS:
        put(cluster.endpoint(), table, item, size=size, ask=insist)


def archive(cluster, table):
    recovery = {"PointInTimeRecoverySpecification": {"PointInTimeRecoveryEnabled": True}}
    insist(cluster.endpoint(), "UpdateContinuousBackups", {"TableName": table, **recovery})
    until(f"{table} is archived", lambda: archived_until(cluster, table))


def archived_until(cluster, table):
    rows = cluster.admin("archive", "list")["archived"]
    return next((row["latest"] for row in rows if row["name"] == table), None)


def running(listed, verb):
    return [it for it in listed if it["id"].startswith(f"{verb}/") and it["state"] == "Running"]


def observe(cluster, verb):
    """The total length of the control logs, and the running operations."""
    regions = [
        [json.loads(get(f"{node['admin']}/admin/operations")) for node in region["nodes"]]
        for region in cluster.cluster["regions"]
    ]
    latest = [max(region, key=lambda it: it["region_revision"]) for region in regions]
    length = sum(it["region_revision"] for it in latest) + max(it["revision"] for it in latest)
    return length, [one for it in latest for one in running(it["operations"], verb)]


class Phase:
    def __init__(self, cluster, entries):
        self.cluster, self.entries, self.name, self.is_last = cluster, entries, f"phase-{entries}", True

    def command(self, verb, *words):
        self.slow_down()
        with start(self.cluster, nodes(self.cluster)[1], *words) as process:
            try:
                until(f"{verb} runs", lambda: observe(self.cluster, verb)[1])
            finally:
                process.kill()
        self.interrupt(verb)

    def request(self, verb, operation, body):
        """The request can outlast several phases. It is retried only until the operation has begun."""
        self.slow_down()
        begun = threading.Event()

        def send():
            return begun.is_set() or call(self.cluster.endpoint(), operation, body, 60)

        threading.Thread(target=until, args=(f"{operation} is accepted", send), daemon=True).start()
        until(f"{verb} runs", lambda: observe(self.cluster, verb)[1])
        begun.set()
        self.interrupt(verb)

    def slow_down(self):
        """Otherwise a phase can end between two polls."""
        for region in self.cluster.cluster["regions"]:
            fault = ("slow-disk", "--delay", "100ms", "--region", region["name"], "--for", "2m")
            self.cluster.admin("fault", "start", *fault)

    def interrupt(self, verb):
        cluster, victims = self.cluster, nodes(self.cluster).values()
        length, listed = observe(cluster, verb)
        target, deadline = length + self.entries, time.monotonic() + 120
        while listed and length < target:
            assert time.monotonic() < deadline, listed
            time.sleep(0.01)
            length, listed = observe(cluster, verb)
        for node in victims:
            os.kill(node["pid"], signal.SIGKILL)
        self.is_last &= not listed
        print(f"{verb} killed after {self.entries} entries: {[it['progress'] for it in listed]}")
        restart(cluster, *victims)
        until("the fault has stopped", lambda: cluster.admin("fault", "stop"))

        def has_ended():
            is_replayed = observe(cluster, verb)[0] >= length
            return is_replayed and not any(running(operations(node), verb) for node in victims)

        until(f"{verb} ends", has_ended, 180)
        assert not [it for node in victims for it in operations(node) if it["state"] == "Failed"]


def phases(cluster):
    for entries in itertools.count():
        phase = Phase(cluster, entries)
        yield phase
        if phase.is_last and entries > 0:
            return


def describe(cluster, table, region=0):
    return call(cluster.endpoint(region), "DescribeTable", {"TableName": table})["Table"]


def await_absence(cluster, table):
    until(f"{table} is gone", lambda: table not in call(cluster.endpoint(), "ListTables", {})["TableNames"])


def delete(cluster, table):
    until(f"{table} is deleted", lambda: call(cluster.endpoint(), "DeleteTable", {"TableName": table}))
    await_absence(cluster, table)


@pytest.mark.soak(minutes=2)
def test_interrupted_split(cluster):
    for phase in phases(cluster):
        fill(cluster, phase.name)
        split = ("partition", "split", phase.name)
        phase.command("split-table", *split)
        assert len(cluster.admin(*split)["splits"]) == PARTITIONS
        assert len(cluster.admin("partition", "list", phase.name)["partitions"]) == 2 * PARTITIONS
        assert all_items(cluster.endpoint(), table=phase.name) == ITEMS
        delete(cluster, phase.name)


@pytest.mark.soak(minutes=1)
def test_interrupted_index(cluster):
    for phase in phases(cluster):
        index = {"KeySchema": KEY["KeySchema"], "Projection": {"ProjectionType": "ALL"}}
        update = {
            "TableName": TABLE,
            "AttributeDefinitions": KEY["AttributeDefinitions"],
            "GlobalSecondaryIndexUpdates": [{"Create": {"IndexName": phase.name, **index}}],
        }
        phase.request("add-index", "UpdateTable", update)
        scan = {"TableName": TABLE, "IndexName": phase.name}
        until(
            "it is complete", lambda scan=scan: call(cluster.endpoint(), "Scan", scan)["Count"] == len(ITEMS)
        )


@pytest.mark.soak(minutes=2)
def test_interrupted_backup_and_restore(cluster):
    for phase in phases(cluster):
        fill(cluster, phase.name)
        phase.request("backup", "CreateBackup", {"TableName": phase.name, "BackupName": "first"})
        restore = ("restore", "--backup", phase.name, "copy")
        phase.command("restore", *restore)
        assert all_items(cluster.endpoint(), table="copy") == ITEMS
        assert cluster.admin(*restore)["status"] == "Active"
        with pytest.raises(OSError, match=f"its restore from {phase.name} as of .* has completed"):
            cluster.admin(*restore)
        delete(cluster, "copy")


@pytest.mark.soak(minutes=2)
def test_interrupted_verification(cluster):
    archive(cluster, TABLE)
    verify = ("backup", "verify", TABLE)
    for phase in phases(cluster):
        phase.command("verify-backup", *verify)
        await_absence(cluster, f"{TABLE}.verify")
        before, result = cluster.admin("operations")["operations"], cluster.admin(*verify)
        assert (result["partitions"], result["items_restored"], result["wrong"]) == (
            PARTITIONS,
            len(ITEMS),
            0,
        )
        assert cluster.admin("operations")["operations"] == before, "it has started another verification"


@pytest.mark.soak(minutes=1)
def test_a_failed_verification_names_the_object_and_deletes_its_table(cluster):
    insist(cluster.endpoint(), "CreateBackup", {"TableName": TABLE, "BackupName": "first"})
    until("the backup is available", lambda: not running(operations(nodes(cluster)[1]), "backup"))
    objects = [it for it in (cluster.data / "archive").rglob("*") if it.is_file() and "/backups/" in str(it)]
    largest, verify = max(objects, key=lambda it: it.stat().st_size), ("backup", "verify", "--backup", TABLE)
    content = largest.read_bytes()
    largest.write_bytes(content[:-20] + bytes(20))
    with pytest.raises(OSError, match=largest.name):
        cluster.admin(*verify)
    await_absence(cluster, f"backup-{TABLE}.verify")
    largest.write_bytes(content)
    assert cluster.admin(*verify)["items_restored"] == len(ITEMS)


@contextlib.contextmanager
def after_a_loss(program, folder, tables):
    """Yields a new cluster that has the archive of a lost one, and the command that restores its tables."""
    old, new = folder / "old", folder / "new"
    old.mkdir()
    (new / "data").mkdir(parents=True)
    with playground(program, old, "--partitions", 1, regions=1) as lost:
        for table in tables:
            fill(lost, table)
            archive(lost, table)
        last = archived_until(lost, tables[-1])
        until("they have a common time", lambda: all(archived_until(lost, it) > last for it in tables))
        source = ("--from-cluster", lost.admin("status")["cluster_id"], "--from-region", REGIONS[0])
    for kept in ["archive", "archive.key"]:
        (old / "data" / kept).rename(new / "data" / kept)
    with playground(program, new, "--partitions", 1, regions=1, nodes=3) as cluster:
        yield cluster, ("archive", "rebuild", *source)


@pytest.mark.soak(minutes=3)
def test_interrupted_rebuild_from_the_archive(program, folder):
    tables = ["films", TABLE]
    with after_a_loss(program, folder, tables) as (cluster, rebuild):
        for phase in phases(cluster):
            phase.command("rebuild-archive", *rebuild)
            assert all(all_items(cluster.endpoint(), table=table) == ITEMS for table in tables)
            made = cluster.admin(*rebuild)["made"]
            assert [it["table"] for it in made] == tables and made[0]["at"] == made[1]["at"]
            with pytest.raises(OSError, match="2 of 2 tables were not restored"):
                cluster.admin(*rebuild)
            for table in tables:
                delete(cluster, table)


@pytest.mark.soak(minutes=1)
def test_a_repeated_restore_waits_for_the_running_one(program, folder):
    with playground(program, folder, "--restore-bytes-per-s-max", 100_000, regions=1) as cluster:
        fill(cluster, TABLE, size=20_000)
        node, restore = nodes(cluster)[1], ("restore", "--backup", TABLE, "copy")
        insist(cluster.endpoint(), "CreateBackup", {"TableName": TABLE, "BackupName": "first"})
        until("the backup is available", lambda: not running(operations(node), "backup"))
        with start(cluster, node, *restore) as command:
            until("the restore runs", lambda: describe(cluster, "copy"))
            command.kill()
        for other in [("--all-settings",), ("--from-region", "elsewhere")]:
            with pytest.raises(OSError, match=r"table copy exists, Creating: .* is running"):
                cluster.admin(*restore, *other)
        assert cluster.admin(*restore)["status"] == "Active"
        assert all_items(cluster.endpoint(), table="copy") == ITEMS


@pytest.mark.soak(minutes=1)
def test_a_restore_that_is_killed_while_it_prints_can_be_repeated(program, folder):
    with playground(program, folder, regions=1) as cluster:
        fill(cluster, TABLE)
        node, restore = nodes(cluster)[1], ("restore", "--backup", TABLE, "copy")
        insist(cluster.endpoint(), "CreateBackup", {"TableName": TABLE, "BackupName": "first"})
        until("the backup is available", lambda: not running(operations(node), "backup"))
        unread, full = os.pipe2(os.O_NONBLOCK)
        with contextlib.suppress(BlockingIOError):
            while True:
                os.write(full, b"x")
        os.set_blocking(full, True)
        words = [cluster.program, "admin", "--endpoint", node["admin"], *restore]
        with subprocess.Popen(words, stdout=full) as command:
            try:
                until("it is restored", lambda: describe(cluster, "copy")["TableStatus"] == "ACTIVE")
                time.sleep(3)
                assert command.poll() is None
            finally:
                command.kill()
        os.close(unread)
        os.close(full)
        assert cluster.admin(*restore)["status"] == "Active"
        with pytest.raises(OSError, match="has completed"):
            cluster.admin(*restore)


@pytest.mark.soak(minutes=2)
def test_interrupted_export_and_import(cluster):
    (cluster.data / "buckets" / "lake").mkdir(parents=True)
    archive(cluster, TABLE)
    source = {"TableArn": describe(cluster, TABLE)["TableArn"], "S3Bucket": "lake"}
    for phase in phases(cluster):
        export = ("ExportTableToPointInTime", {**source, "ClientToken": phase.name})
        phase.request("export", *export)
        manifest = insist(cluster.endpoint(), *export)["ExportDescription"]["ExportManifest"]
        request = {
            "S3BucketSource": {"S3Bucket": "lake", "S3KeyPrefix": f"{os.path.dirname(manifest)}/data/"},
            "InputFormat": "DYNAMODB_JSON",
            "InputCompressionType": "GZIP",
            "TableCreationParameters": {"TableName": phase.name, "BillingMode": "PAY_PER_REQUEST", **KEY},
        }
        phase.request("import", "ImportTable", request)
        imports = call(cluster.endpoint(), "ListImports", {})["ImportSummaryList"]
        assert [it["ImportStatus"] for it in imports] == ["COMPLETED"] * (phase.entries + 1)
        until("the table serves", lambda it=phase.name: describe(cluster, it)["TableStatus"] == "ACTIVE")
        assert all_items(cluster.endpoint(), table=phase.name) == ITEMS


def update_replicas(phase, verb, action, regions, **more):
    updates = [{action: {"RegionName": region}} for region in regions]
    phase.request(verb, "UpdateTable", {"TableName": phase.name, "ReplicaUpdates": updates, **more})


@pytest.mark.soak(minutes=2)
def test_interrupted_changes_of_replicas(three_regions):
    cluster = three_regions
    for phase in phases(cluster):
        table = phase.name
        fill(cluster, table)
        update_replicas(phase, "add-replica", "Create", REGIONS[1:2])
        until("the replica is active", lambda it=table: cluster.is_settled(it))
        assert all_items(cluster.endpoint(1), table=table) == ITEMS
        put(cluster.endpoint(1), table, "last", ask=insist)
        update_replicas(phase, "remove-replica", "Delete", REGIONS[1:2])
        until("the table is regional", lambda it=table: not describe(cluster, it).get("Replicas"))
        assert all_items(cluster.endpoint(), table=table) == ITEMS | {"last"}


@pytest.mark.soak(minutes=10)
def test_interrupted_conversion_and_reversal(three_regions):
    cluster = three_regions
    for phase in phases(cluster):
        table = phase.name
        create_table(cluster.endpoint(), table)
        update_replicas(phase, "convert", "Create", REGIONS[1:], MultiRegionConsistency="STRONG")
        until("the table is strong", lambda it=table: describe(cluster, it, 2)["TableStatus"] == "ACTIVE")
        put(cluster.endpoint(1), table, "first", ask=insist)
        assert all_items(cluster.endpoint(2), table=table) == {"first"}
        update_replicas(phase, "convert", "Delete", REGIONS[1:])
        until("the table is regional", lambda it=table: not describe(cluster, it).get("Replicas"))
        assert all_items(cluster.endpoint(), table=table) == {"first"}
        delete(cluster, table)
