"""`admin archive recover` and its drill."""

import contextlib
import json
import shutil
import subprocess

import pytest

from support.consumer import ARN, consumer
from support.meridian import Failed, call, create_table, get, insist, put, until
from support.region import Region
from support.servers import REGIONS, all_items

RECOVER = ("archive", "recover", "--vault", "far")
STREAM = {"StreamSpecification": {"StreamEnabled": True, "StreamViewType": "NEW_AND_OLD_IMAGES"}}
PLAN = """name = "leap"
tables = ["*"]
schedules = ["0 0 29 2 *"]
region = "s"
vault = "far"
retention.last = 3
"""


def archive(folder, name):
    (folder / f"{name}.key").write_text("ab" * 32)
    (folder / f"{name}-archive").mkdir()
    return f'archive_dir = "{folder}/{name}-archive"\narchive_key_file = "{folder}/{name}.key"\n'


def endpoints(cluster):
    """The client URL of each region's last node."""
    regions = json.loads((cluster.folder / "cluster.json").read_text())["regions"]
    return {region["name"]: region["endpoints"][-1] for region in regions}


def succeed(cluster, *words):
    until(f"{words} succeeds", lambda: cluster.run(*words).returncode == 0)


def fill(endpoint, table, prefix="k"):
    keys = {f"{prefix}{number}" for number in range(30)}
    for key in keys:
        put(endpoint, table, key, ask=insist)
    return keys


def await_replicas(endpoint, table, count):
    def are_active():
        described = call(endpoint, "DescribeTable", {"TableName": table})["Table"]
        states = [one["ReplicaStatus"] for one in described.get("Replicas", [])]
        return described["TableStatus"] == "ACTIVE" and states == ["ACTIVE"] * count

    until(f"{table} has its replicas", are_active, 120)


def copy(cluster, region, table):
    request = {"TableName": table, "BackupName": "manual"}
    until("a backup begins", lambda: call(endpoints(cluster)[region], "CreateBackup", request))

    def number():
        backups = cluster.admin("backup", "list", "--in", region)["backups"]
        return max(
            (one["number"] for one in backups if one["table"] == table and not one["vaults"]), default=0
        )

    succeed(cluster, "backup", "copy", until("it is listed", number), "--vault", "far", "--in", region)


def lose(cluster):
    cluster.kill()
    shutil.rmtree(cluster.folder)
    shutil.rmtree(cluster.folder.with_name(f"{cluster.folder.name}-archive"))


def recover(cluster, *words, status=0):
    done = cluster.run(*RECOVER, *words)
    assert done.returncode == status, (done.stdout, done.stderr)
    return json.loads(done.stdout)


def states(result, part, key):
    return {row[key]: row["state"] for row in result[part]}


def kinesis_status(endpoint):
    response = insist(endpoint, "DescribeKinesisStreamingDestination", {"TableName": "orders"})
    return [one["DestinationStatus"] for one in response["KinesisDataStreamDestinations"]]


def populate(lost):
    """Creates tables of every kind, copies them to the vault, and returns the keys of those that remain."""
    at, keys = endpoints(lost), {}
    create_table(at["r"], "orders", **STREAM)
    insist(
        at["r"], "UpdateTable", {"TableName": "orders", "ReplicaUpdates": [{"Create": {"RegionName": "s"}}]}
    )
    await_replicas(at["r"], "orders", 1)
    keys["orders"] = fill(at["r"], "orders")
    copy(lost, "r", "orders")
    keys["orders"] |= fill(at["r"], "orders", "later")
    succeed(lost, "table", "move", "orders", "--to", "r")
    succeed(lost, "table", "set-rpo", "orders", "1h")
    succeed(lost, "table", "share-reads", "orders", "--to", "s", "--percent", 10)
    copy(lost, "s", "orders")

    create_table(at["r"], "ledger")
    strong = {
        "TableName": "ledger",
        "MultiRegionConsistency": "STRONG",
        "ReplicaUpdates": [{"Create": {"RegionName": "s"}}],
        "GlobalTableWitnessUpdates": [{"Create": {"RegionName": "t"}}],
    }
    insist(at["r"], "UpdateTable", strong)
    await_replicas(at["r"], "ledger", 1)
    keys["ledger"] = fill(at["r"], "ledger")
    copy(lost, "r", "ledger")

    for region, table in [("s", "users"), ("t", "users"), ("t", "gone")]:
        create_table(at[region], table)
        keys[f"{table} in {region}"] = fill(at[region], table, region)
        copy(lost, region, table)
    insist(at["t"], "DeleteTable", {"TableName": "gone"})

    insist(at["r"], "EnableKinesisStreamingDestination", {"TableName": "orders", "StreamArn": ARN})
    until("the destination is active", lambda: kinesis_status(at["r"]) == ["ACTIVE"])
    for name in ("billing", "retired"):
        succeed(lost, "trigger", "create", name, "--table", "orders", "--destination", "hook", "--in", "s")
    succeed(lost, "trigger", "pause", "retired")
    (lost.folder / "plan.toml").write_text(PLAN)
    succeed(lost, "backup", "plan", "apply", lost.folder / "plan.toml")

    query = f"vault=far&cluster={lost.admin('status')['cluster_id']}"

    def is_described():
        found = json.loads(get(f"{lost.nodes[0].admin}/admin/recovery/descriptions?{query}"))["descriptions"]
        return [len(one["cluster"]["plans"]) for one in found] == [1] * len(REGIONS)

    until("every region has described the cluster", is_described)
    return keys


def interrupt(new):
    """Kills the command once it has created a table, and repeats it while that region's nodes restart."""
    words = [new.program, "admin", *RECOVER, "--cluster", new.folder / "cluster.json"]
    with subprocess.Popen(words) as command:
        until("a table is created", lambda: new.admin("tables", "--in", "s")["tables"])
        command.kill()
    words = [*words, "--output", "json"]
    with subprocess.Popen(words, stdout=subprocess.PIPE, text=True) as command:
        for node in new.nodes[3:6]:
            node.replace(new.program)
        output = command.communicate()[0]
    assert command.returncode == 1, output
    return json.loads(output)


@pytest.mark.soak(minutes=2)
@pytest.mark.timeout(900)
@pytest.mark.requires("micromamba", modules=["boto3"])
def test_a_cluster_is_recovered_from_a_locked_vault_without_touching_production(program, folder, monkeypatch):
    from support.seaweed import Seaweed

    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "test")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "test")
    with contextlib.ExitStack() as held:
        store = Seaweed(folder, held)
        calls, destinations = consumer(held)
        shared = store.vault_settings(folder) + destinations
        lost = Region(program, folder / "lost", held, archive(folder, "lost") + shared, regions=REGIONS)
        keys = populate(lost)
        lose(lost)
        assert not store.denied, "nothing was overwritten or deleted"
        calls.clear()
        stored = store.names("vault")

        new = Region(program, folder / "new", held, archive(folder, "new") + shared, regions=REGIONS)
        at = endpoints(new)
        preview = recover(new, "--dry-run", status=1)
        assert states(preview, "tables", "table") == {"ledger": "planned", "orders": "planned"}
        assert [row["table"] for row in preview["deleted"]] == ["gone"]
        assert [row["regions"] for row in preview["ambiguous"]] == [["s"], ["t"]]
        assert preview["failed"] == [] and new.admin("tables")["tables"] == []

        result = interrupt(new)
        assert result["failed"] == [] and result["ambiguous"] == preview["ambiguous"], result
        result = recover(new, "--choose", "users=t")
        print(json.dumps(result, indent=1))
        assert states(result, "tables", "table") == dict.fromkeys(("ledger", "orders", "users"), "recovered")
        assert states(result, "activities", "name") == dict.fromkeys(
            ("billing", "retired", ARN, "leap"), "paused"
        )
        for region in ("r", "s"):
            assert all_items(at[region], table="orders") == keys["orders"]
            assert all_items(at[region], table="ledger") == keys["ledger"]
        local = {"TableName": "orders", "Select": "COUNT"}
        for region in ("r", "s"):
            until("it has a replica", lambda url=at[region]: call(url, "Scan", local)["Count"] == 60)
        assert all_items(at["t"], table="users") == keys["users in t"]
        with pytest.raises(Failed):
            call(at["t"], "DescribeTable", {"TableName": "gone"})
        tables = {row["name"]: row for row in new.admin("tables", "--in", "r")["tables"]}
        assert (tables["orders"]["rpo_limit_ms"], tables["ledger"]["witness"]) == (3_600_000, "t")
        [route] = new.admin("table", "routes")["table_routes"]
        assert (route["write_region"], route["read_share"]) == ("r", {"region": "s", "percent": 10})
        assert kinesis_status(at["r"]) == ["DISABLED"]

        put(at["r"], "orders", "rehearsed", ask=insist)
        succeed(new, "table", "move", "orders", "--to", "s")
        assert recover(new, "--choose", "users=t") == result
        assert new.admin("table", "routes")["table_routes"][0]["write_region"] == "s"
        assert not calls and store.names("vault") == stored and not store.denied

        resumed = recover(new, "--resume")
        running = dict.fromkeys(("billing", ARN, "leap"), "running")
        assert states(resumed, "activities", "name") == running | {"retired": "paused"}
        put(at["s"], "orders", "live", ask=insist)
        until("both consumers are called", lambda: {"hook", "PutRecords"} <= set(calls))
        until("the new cluster describes itself", lambda: len(store.names("vault")) > len(stored))
        assert not store.denied


@pytest.mark.soak(minutes=1)
def test_the_copies_of_the_previous_release_are_recovered_into_another_region(program, released, folder):
    (folder / "vault").mkdir()
    (folder / "vault.key").write_text("cd" * 32)
    vault = f'vaults.far.url = "file://{folder}/vault"\nvaults.far.key_file = "{folder}/vault.key"\n'
    with contextlib.ExitStack() as held:
        lost = Region(released, folder / "lost", held, archive(folder, "lost") + vault)
        keys = {}
        for table in ("orders", "users"):
            create_table(lost.endpoint, table)
            keys[table] = fill(lost.endpoint, table)
            copy(lost, "r", table)
        keys["orders"] |= fill(lost.endpoint, "orders", "later")
        expiry = {"Enabled": True, "AttributeName": "ends"}
        insist(lost.endpoint, "UpdateTimeToLive", {"TableName": "orders", "TimeToLiveSpecification": expiry})
        copy(lost, "r", "orders")
        until("the vault has a description", lambda: list(folder.glob("vault/*/r/tables/0/meta/*[0-9]")))
        lose(lost)

        new = Region(program, folder / "new", held, vault, regions=("x",))
        homeless = recover(new, status=1)
        assert ["--map-region r=REGION" in row["why"] for row in homeless["failed"]] == [True, True]
        early = recover(new, "--map-region", "r=x", "--resume", status=1)
        assert ["has not been recovered" in row["why"] for row in early["failed"]] == [True, True]
        create_table(new.endpoint, "users")
        taken = recover(new, "--map-region", "r=x", status=1)
        assert states(taken, "tables", "table") == {"orders": "recovered"}
        assert ["another table of this name" in row["why"] for row in taken["failed"]] == [True]
        warnings = " ".join(row["warning"] for row in taken["warnings"])
        assert "the vault has no description" not in warnings
        assert "attribute ends" in warnings
        insist(new.endpoint, "DeleteTable", {"TableName": "users"})
        until("it is gone", lambda: len(new.admin("tables")["tables"]) == 1)
        recover(new, "--map-region", "r=x")
        assert {table: all_items(new.endpoint, table=table) for table in keys} == keys


@pytest.mark.ci
def test_the_drill_recovers_a_global_table_and_reports_its_rto(program, folder):
    words = ["--trials", 1, "--items", 100, "--nodes-per-region", 1, "--latency", "0ms", "--report", folder]
    command = [program, "drill", "vault-recovery", *map(str, words), "--output", "json"]
    done = subprocess.run(command, text=True, capture_output=True)
    assert done.returncode == 0, done
    assert "every item, the routes and the paused plan" in json.loads(done.stdout)["statement"]
    assert "recover_ms" in (folder / "report.html").read_text()
