"""The previous release stores data in two regions of one node, and is killed. The new binary starts on the
same directories and configuration files, and has all of it, before and after the upgrade is finalized. No
peer can repair a node, so whatever it serves comes from its own files.
"""

import base64
import json
import random
import subprocess
import time

import pytest

from support.meridian import call, create_table, has, insist, insist_on_table, until
from support.servers import INDEX, REGIONS, TABLE, Cluster, add_replica

ORDERS = {"TableName": "orders"}
# The tables that get every write, with their keys and indexes. Both are global.
KEYS = {TABLE: ["id"], "orders": ["id", "number"]}
INDEXES = {TABLE: ["by-writer"], "orders": ["by-writer", "by-rank"]}
ITEMS_PER_ROUND = 200
# Together, the large items exceed the memory that any of the engines has for unflushed writes.
LARGE_ITEMS, LARGE_BYTES = 160, 300_000
TIMEOUT_S = 240


def binary(content):
    return {"B": base64.b64encode(content).decode()}


def item(number, writer):
    """An item with every type of attribute. Every fifth one is in no index."""
    indexed = {"writer": {"S": writer}, "rank": binary(bytes([number % 256, 0]))} if number % 5 else {}
    return indexed | {
        "id": {"S": f"é-{number}"},
        "number": {"N": f"-{number}.5"},
        "nested": {"M": {"list": {"L": [{"NULL": True}, {"BOOL": True}, {"S": ""}, {"N": "9" * 38}]}}},
        "strings": {"SS": ["a", writer]},
        "numbers": {"NS": ["1", "2.5"]},
        "binaries": {"BS": ["AA==", "AQ=="]},
    }


def large_item(number):
    return {"id": {"S": str(number)}, "content": binary(random.Random(number).randbytes(LARGE_BYTES))}


def by_id(items):
    return sorted(items, key=lambda it: it["id"]["S"])


def scan(endpoint, table, **request):
    page = insist(endpoint, "Scan", {"TableName": table, **request})
    if "LastEvaluatedKey" not in page:
        return by_id(page["Items"])
    rest = scan(endpoint, table, **request | {"ExclusiveStartKey": page["LastEvaluatedKey"]})
    return by_id(page["Items"] + rest)


def check_table(endpoint, table, indexes, items):
    expected = by_id(items.values())
    until(f"{table} has its items", lambda: scan(endpoint, table) == expected, TIMEOUT_S)
    entries = [it for it in expected if "writer" in it]
    for index in indexes:
        until(f"{table} has {index}", lambda it=index: scan(endpoint, table, IndexName=it) == entries)


class Data:
    def __init__(self, old, folder, held):
        self.old, self.folder, self.items, self.changes, self.rounds = old, folder, {}, 0, 0
        for number, name in enumerate(["archive", "master", "named", "cluster"]):
            (folder / f"{name}.key").write_text(f"a{number}" * 32)
            (folder / f"{name}.key").chmod(0o600)
        (folder / "archive").mkdir()
        settings = f'archive_dir = "{folder}/archive"\narchive_key_file = "{folder}/archive.key"\n'
        settings += f'encryption_key_file = "{folder}/master.key"\nengine_memory_bytes = {16 << 20}\n'
        settings += f'named_keys.orders.file = "{folder}/named.key"\n'
        secret = folder / "cluster.key"
        self.cluster = Cluster.start(old, folder, held, secret, REGIONS[:2], node_settings=settings, size=1)
        regions = json.loads((folder / "cluster.json").read_text())["regions"]
        self.home, self.away = (region["endpoints"][0] for region in regions)

    def ask(self, operation, body):
        return insist(self.home, operation, body)

    def create(self):
        key = lambda second: [
            {"AttributeName": "id", "KeyType": "HASH"},
            {"AttributeName": second, "KeyType": "RANGE"},
        ]
        types = {"id": "S", "writer": "S", "number": "N", "rank": "B"}
        local = {"IndexName": "by-rank", "KeySchema": key("rank"), "Projection": {"ProjectionType": "ALL"}}
        named = {"Enabled": True, "SSEType": "KMS", "KMSMasterKeyId": "orders"}
        create_table(
            self.home,
            "orders",
            AttributeDefinitions=[{"AttributeName": name, "AttributeType": it} for name, it in types.items()],
            KeySchema=key("number"),
            LocalSecondaryIndexes=[local],
            GlobalSecondaryIndexes=INDEX["GlobalSecondaryIndexes"],
            StreamSpecification={"StreamEnabled": True, "StreamViewType": "NEW_AND_OLD_IMAGES"},
            Tags=[{"Key": "team", "Value": "orders"}],
            SSESpecification=named,
        )
        add_replica(self.home, REGIONS[1], "orders")
        recovery = {"PointInTimeRecoverySpecification": {"PointInTimeRecoveryEnabled": True}}
        self.ask("UpdateContinuousBackups", ORDERS | recovery)
        self.restorable_time()
        for name in "large", "sessions", "deleted":
            create_table(self.home, name)
        expiry = {"Enabled": True, "AttributeName": "ends"}
        self.ask("UpdateTimeToLive", {"TableName": "sessions", "TimeToLiveSpecification": expiry})
        self.ask("DeleteTable", {"TableName": "deleted"})
        until("the table is deleted", lambda: "deleted" not in self.ask("ListTables", {})["TableNames"])
        self.cluster.admin(self.old, "user", "add", "carol", "--admin", "look")
        key = self.cluster.admin(self.old, "key", "add", "carol")
        (self.folder / "carol.json").write_text(json.dumps(key))

    def write(self, endpoint):
        """Overwrites half of the previous round's items, adds as many, and deletes some in transactions."""
        first = self.rounds * ITEMS_PER_ROUND // 2
        self.rounds += 1
        for number in range(first, first + ITEMS_PER_ROUND):
            self.items[number] = item(number, f"round-{self.rounds}")
            for table in KEYS:
                insist(endpoint, "PutItem", {"TableName": table, "Item": self.items[number]})
            self.changes += 1
        for number in list(self.items)[::11]:
            deleted = self.items.pop(number)
            keys = {table: {name: deleted[name] for name in names} for table, names in KEYS.items()}
            actions = [{"Delete": {"TableName": table, "Key": key}} for table, key in keys.items()]
            request = {"TransactItems": actions, "ClientRequestToken": f"{self.rounds}-{number}"}
            insist(endpoint, "TransactWriteItems", request)
            self.changes += 1

    def restorable_time(self):
        """A second that follows all writes, once the archive has it."""
        second = int(time.time()) + 2
        backups = lambda: self.ask("DescribeContinuousBackups", ORDERS)["ContinuousBackupsDescription"]
        latest = lambda: backups()["PointInTimeRecoveryDescription"].get("LatestRestorableDateTime", 0)
        until("the writes are archived", lambda: latest() > second, TIMEOUT_S)
        return second

    def back_up(self):
        details = self.ask("CreateBackup", ORDERS | {"BackupName": "old"})["BackupDetails"]
        backup = {"BackupArn": details["BackupArn"]}
        status = lambda: self.ask("DescribeBackup", backup)["BackupDescription"]["BackupDetails"]
        until("the backup is available", lambda: status()["BackupStatus"] == "AVAILABLE", TIMEOUT_S)
        return backup

    def settings(self):
        kept = "TableId", "TableArn", "CreationDateTime", "KeySchema", "LatestStreamArn", "SSEDescription"
        names = [*KEYS, "large", "sessions"]
        tables = [self.ask("DescribeTable", {"TableName": name})["Table"] for name in names]
        return {
            "names": self.ask("ListTables", {}),
            "tables": [list(map(table.get, kept)) for table in tables],
            "tags": self.ask("ListTagsOfResource", {"ResourceArn": tables[1]["TableArn"]}),
            "time to live": self.ask("DescribeTimeToLive", {"TableName": "sessions"}),
        }

    def stream(self):
        """The changes of `orders` by their shard and sequence number."""
        arn, changes = {"StreamArn": self.ask("DescribeTable", ORDERS)["Table"]["LatestStreamArn"]}, {}
        ask = lambda name, body: until(name, lambda: call(self.home, name, body, service="DynamoDBStreams"))
        for shard in (it["ShardId"] for it in ask("DescribeStream", arn)["StreamDescription"]["Shards"]):
            start = arn | {"ShardId": shard, "ShardIteratorType": "TRIM_HORIZON"}
            iterator = ask("GetShardIterator", start)["ShardIterator"]
            while iterator and (page := ask("GetRecords", {"ShardIterator": iterator}))["Records"]:
                for change in (it["dynamodb"] for it in page["Records"]):
                    images = [change.get(part) for part in ("Keys", "OldImage", "NewImage")]
                    changes[shard, change["SequenceNumber"]] = images
                iterator = page.get("NextShardIterator")
        return changes

    def whole_stream(self):
        return until("the stream has every change", lambda: len(it := self.stream()) == self.changes and it)

    def kill_and_start(self, program):
        for server in self.cluster.servers:
            server.process.kill()
        for server in self.cluster.servers:
            server.process.wait()
            server.start(program)
        for server in self.cluster.servers:
            until(f"{server.path} is ready", server.is_ready, TIMEOUT_S)

    def check_items(self):
        for endpoint in self.home, self.away:
            for table, indexes in INDEXES.items():
                check_table(endpoint, table, indexes, self.items)

    def check_restore(self, name, operation, source, items):
        table = {"TableName": name}
        insist_on_table(self.home, operation, source | {"TargetTableName": name})
        status = lambda: self.ask("DescribeTable", table)["Table"]["TableStatus"]
        until(f"{name} is restored", lambda: status() == "ACTIVE", TIMEOUT_S)
        check_table(self.home, name, INDEXES["orders"], items)
        until(f"{name} is being deleted", lambda: self.ask("DeleteTable", table))
        until(f"{name} is deleted", lambda: name not in self.ask("ListTables", {})["TableNames"], TIMEOUT_S)


@pytest.mark.soak(minutes=3)
def test_the_data_of_the_previous_release_opens_whole(released, program, folder, held):
    data = Data(released, folder, held)
    data.create()
    data.write(data.home)
    backup, backed_up = data.back_up(), dict(data.items)
    data.check_items()
    data.write(data.away)
    data.check_items()
    history = {data.restorable_time(): dict(data.items)}
    large = {number: large_item(number) for number in range(LARGE_ITEMS)}
    for it in large.values():
        data.ask("PutItem", {"TableName": "large", "Item": it})
    flushed = lambda: sum(it.stat().st_size for it in folder.glob("data-1/engine/**/*") if it.is_file())
    until("the engine has flushed", lambda: flushed() > LARGE_ITEMS * LARGE_BYTES / 4)
    settings, stream = data.settings(), data.whole_stream()

    for step in "opened", "finalized":
        # The kill follows these writes at once, so that only the Raft log has them.
        data.write(data.home)
        for name, seconds in ("short", 10), ("long", 86_400):
            session = {"id": {"S": f"{step}-{name}"}, "ends": {"N": str(int(time.time()) + seconds)}}
            data.ask("PutItem", {"TableName": "sessions", "Item": session})
        data.kill_and_start(program)

        data.check_items()
        assert scan(data.home, "large", ConsistentRead=True) == by_id(large.values())
        assert data.settings() == settings
        earlier, stream = stream, data.whole_stream()
        assert {position: stream.get(position) for position in earlier} == earlier
        until("the item expires", lambda it=step: not has(data.home, "sessions", f"{it}-short"), TIMEOUT_S)
        assert has(data.home, "sessions", "opened-long")
        key = ["--cluster", folder / "cluster.json", "--access-key-file", folder / "carol.json"]
        subprocess.run([program, "admin", "tables", *key], check=True, stdout=subprocess.DEVNULL)
        history[data.restorable_time()] = dict(data.items)
        data.check_restore(f"{step}-backup", "RestoreTableFromBackup", backup, backed_up)
        for second, items in history.items():
            source = {"SourceTableName": "orders", "RestoreDateTime": second}
            data.check_restore(f"{step}-{second}", "RestoreTableToPointInTime", source, items)
        data.write(data.away)
        data.check_items()
        subprocess.run([program, "verify", *data.cluster.tools], check=True, stdout=subprocess.DEVNULL)
        if step == "opened":
            assert data.cluster.admin(program, "upgrade", "finalize")["raised"]
        print(f"{step}: {len(data.items)} items, {data.changes} changes and {len(history) + 1} restores")
