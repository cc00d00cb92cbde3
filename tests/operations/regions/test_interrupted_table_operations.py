"""Kills the command and every node of the region during each long operation on a table, because the leaders
of its partitions and of the region group share the work. After their restart, it must complete unaided."""

import contextlib
import os
import re
import signal

import pytest

from support.console import REGIONS, playground
from support.meridian import call, create_table, insist, put, until
from support.operations import nodes, operations, restart, start
from support.servers import all_items

TABLE, PARTITIONS = "music", 4
ITEMS = {f"item-{number}" for number in range(200)}
KEY = {
    "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
    "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
}


@contextlib.contextmanager
def with_items(program, folder, regions):
    with playground(program, folder, "--partitions", PARTITIONS, regions=regions, nodes=3) as cluster:
        create_table(cluster.endpoint(), TABLE)
        for item in ITEMS:
            put(cluster.endpoint(), TABLE, item, ask=insist)
        yield cluster


def running(node, verb):
    return [it for it in operations(node) if it["id"].startswith(f"{verb}/") and it["state"] == "Running"]


def slow_down(cluster, region=0):
    """Otherwise an operation can end between two polls. Returns the region's nodes."""
    cluster.admin(
        "fault", "start", "slow-disk", "--delay", "100ms", "--region", REGIONS[region], "--for", "2m"
    )
    return [nodes(cluster)[it["id"]] for it in cluster.cluster["regions"][region]["nodes"]]


def interrupt(cluster, verb, begin, region=0, phase=""):
    """`begin` returns a response or a process. Returns that, once the operation has ended."""
    victims = slow_down(cluster, region)
    begun = begin()
    until(f"{verb} runs", lambda: any(re.match(phase, it["progress"]) for it in running(victims[0], verb)))
    if not isinstance(begun, dict):
        begun.kill()
        begun.wait()
    for node in victims:
        os.kill(node["pid"], signal.SIGKILL)
    restart(cluster, *victims)
    until("the fault has stopped", lambda: cluster.admin("fault", "stop"))
    until(f"{verb} ends", lambda: not any(running(node, verb) for node in victims), 180)
    assert all(it["state"] != "Failed" for it in operations(victims[0]))
    return begun


def accepted(cluster, operation, body):
    return lambda: until(f"{operation} is accepted", lambda: call(cluster.endpoint(), operation, body))


def describe(cluster, region=0, table=TABLE):
    return call(cluster.endpoint(region), "DescribeTable", {"TableName": table})["Table"]


@pytest.mark.soak(minutes=1)
def test_interrupted_split_and_index(program, folder):
    with with_items(program, folder, 1) as cluster:
        node, split = nodes(cluster)[1], ("partition", "split", TABLE)
        for parents, phase in [(PARTITIONS, ""), (2 * PARTITIONS, "[2-7] of")]:
            interrupt(cluster, "split-table", lambda: start(cluster, node, *split), phase=phase)
            assert len(cluster.admin(*split)["splits"]) == parents
            assert len(cluster.admin("partition", "list", TABLE)["partitions"]) == 2 * parents
        assert all_items(cluster.endpoint(), table=TABLE) == ITEMS

        index = {"IndexName": "copy", "KeySchema": KEY["KeySchema"], "Projection": {"ProjectionType": "ALL"}}
        update = {
            "TableName": TABLE,
            "AttributeDefinitions": KEY["AttributeDefinitions"],
            "GlobalSecondaryIndexUpdates": [{"Create": index}],
        }
        interrupt(cluster, "add-index", lambda: insist(cluster.endpoint(), "UpdateTable", update))
        scan = {"TableName": TABLE, "IndexName": "copy"}
        until("the index is complete", lambda: call(cluster.endpoint(), "Scan", scan)["Count"] == len(ITEMS))


@pytest.mark.soak(minutes=1)
def test_interrupted_backup_and_restore(program, folder):
    with with_items(program, folder, 1) as cluster:
        node, request = nodes(cluster)[1], {"TableName": TABLE, "BackupName": "first"}
        interrupt(cluster, "backup", lambda: insist(cluster.endpoint(), "CreateBackup", request))
        restore = ("restore", "--backup", TABLE)
        interrupt(cluster, "restore", lambda: start(cluster, node, *restore, "copy"))
        assert all_items(cluster.endpoint(), table="copy") == ITEMS
        with pytest.raises(OSError, match=f"its restore from {TABLE} as of .* has completed"):
            cluster.admin(*restore, "copy")


@pytest.mark.soak(minutes=1)
def test_a_repeated_restore_waits_for_the_running_one(program, folder):
    with playground(program, folder, "--restore-bytes-per-s-max", 100_000, regions=1) as cluster:
        create_table(cluster.endpoint(), TABLE)
        for item in ITEMS:
            put(cluster.endpoint(), TABLE, item, size=5_000, ask=insist)
        node, restore = nodes(cluster)[1], ("restore", "--backup", TABLE, "copy")
        insist(cluster.endpoint(), "CreateBackup", {"TableName": TABLE, "BackupName": "first"})
        until("the backup is available", lambda: not running(node, "backup"))
        with start(cluster, node, *restore) as command:
            until("the restore runs", lambda: running(node, "restore"))
            command.kill()
        for other in [("--all-settings",), ("--from-region", "elsewhere")]:
            with pytest.raises(OSError, match=r"table copy exists, Creating: .* is running"):
                cluster.admin(*restore, *other)
        assert cluster.admin(*restore)["status"] == "Active"
        assert all_items(cluster.endpoint(), table="copy") == ITEMS


@pytest.mark.soak(minutes=1)
def test_interrupted_export_and_import(program, folder):
    with with_items(program, folder, 1) as cluster:
        (cluster.data / "buckets" / "lake").mkdir(parents=True)
        recovery = {"PointInTimeRecoverySpecification": {"PointInTimeRecoveryEnabled": True}}
        insist(cluster.endpoint(), "UpdateContinuousBackups", {"TableName": TABLE, **recovery})

        def run(kind, operation, request):
            (job,) = interrupt(cluster, kind.lower(), accepted(cluster, operation, request)).values()
            (job,) = call(cluster.endpoint(), f"Describe{kind}", {f"{kind}Arn": job[f"{kind}Arn"]}).values()
            assert job[f"{kind}Status"] == "COMPLETED"
            return job

        source = {"TableArn": describe(cluster)["TableArn"], "S3Bucket": "lake"}
        manifest = run("Export", "ExportTableToPointInTime", source)["ExportManifest"]
        request = {
            "S3BucketSource": {"S3Bucket": "lake", "S3KeyPrefix": f"{os.path.dirname(manifest)}/data/"},
            "InputFormat": "DYNAMODB_JSON",
            "InputCompressionType": "GZIP",
            "TableCreationParameters": {"TableName": "copy", "BillingMode": "PAY_PER_REQUEST", **KEY},
        }
        run("Import", "ImportTable", request)
        assert all_items(cluster.endpoint(), table="copy") == ITEMS


@pytest.mark.soak(minutes=2)
def test_interrupted_changes_of_replicas(program, folder):
    with with_items(program, folder, 3) as cluster:

        def update(action, regions, **more):
            updates = [{action: {"RegionName": region}} for region in regions]
            return accepted(cluster, "UpdateTable", {"TableName": TABLE, "ReplicaUpdates": updates, **more})

        interrupt(cluster, "add-replica", update("Create", REGIONS[1:2]), region=1)
        until("the replica is active", lambda: cluster.is_settled(TABLE))
        assert all_items(cluster.endpoint(1), table=TABLE) == ITEMS
        put(cluster.endpoint(1), TABLE, "last", ask=insist)
        interrupt(cluster, "remove-replica", update("Delete", REGIONS[1:2]), region=1)
        until("the table is regional", lambda: not describe(cluster).get("Replicas"))
        assert all_items(cluster.endpoint(), table=TABLE) == ITEMS | {"last"}

        create_table(cluster.endpoint(), "strong")
        convert = update("Create", REGIONS[1:], TableName="strong", MultiRegionConsistency="STRONG")
        interrupt(cluster, "convert", convert)
        until("the table is strong", lambda: describe(cluster, 2, "strong")["TableStatus"] == "ACTIVE")
        put(cluster.endpoint(), "strong", "first", ask=insist)
        assert all_items(cluster.endpoint(2), table="strong") == {"first"}
