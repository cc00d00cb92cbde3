"""Makes the data directories of earlier releases that `crates/node/tests/legacy` opens.

    PYTHONPATH=tests python3 tests/legacy/make_fixtures.py RELEASES [FIXTURE ...]

RELEASES is a folder with the programs `meridian-0.1.0` to `meridian-0.6.0`, built from the commits 5f45926,
aa82f1f, 15e7423, dd4b0e8, d4dc354 and 89232466. A fixture with a backup plan takes a few minutes,
because a plan runs at most once a minute. Different fixtures can be made at the same time.

A fixture holds the directories of nodes that were killed, their archive, vault and keys, and `manifest.json`,
which says what a later release must find in them. The keys protect nothing else.

A node that opens a fixture dials the stored addresses of its peers until its seeds correct them. Each fixture
therefore has a loopback address of its own, on which no test listens. That makes this script require Linux.
"""

import argparse
import contextlib
import json
import pathlib
import shutil
import socket
import subprocess
import tarfile
import tempfile
import time
from collections.abc import Callable, Iterable
from typing import Any

from support.meridian import call, create_table, get, insist, insist_on_table, until
from support.servers import add_replica

Json = dict[str, Any]

# The feature level of a cluster that release 0.N.0 has created, by N.
LEVELS = {1: 1, 2: 1, 3: 2, 4: 3, 5: 4, 6: 5}
HOME, AWAY = "east", "west"
# In a cluster, node 1 takes the requests, node 3 dies early, and node 4 is the second region.
CLUSTER = {1: HOME, 2: HOME, 3: HOME, 4: AWAY}
DEAD_NODE, AWAY_NODE = 3, 4
# Below the ports of the end-to-end tests, and below the ephemeral range.
BASE_PORT = 19_000
SECRET = "the-secret-of-this-fixture"
TIMEOUT_S = 240
# Each round of writes to `orders` overwrites half of the previous round's items.
ITEMS_PER_ROUND = 12
# Together, these exceed what release 0.1.0 keeps in memory. They compress to almost nothing.
LARGE_ITEMS, LARGE_BYTES = 20, 300_000
# The test's clocks begin a minute after the kill.
SHORT_SESSION_S = 45
FIXTURE_BYTES_MAX = 1_500_000
ALLOW_READS = {"Effect": "Allow", "Action": "dynamodb:GetItem", "Resource": "*"}


def order(number: int, writer: str) -> Json:
    """An item with every type of attribute. Every fifth one is in no index."""
    indexed = {"writer": {"S": writer}, "rank": {"S": f"{9999 - number}"}} if number % 5 else {}
    return indexed | {
        "id": {"S": f"é-{number % 7}"},
        "number": {"N": str(number)},
        "nested": {"M": {"list": {"L": [{"NULL": True}, {"BOOL": True}, {"S": ""}, {"N": "-0.5"}]}}},
        "binary": {"B": "AAEC"},
        "strings": {"SS": ["a", writer]},
        "numbers": {"NS": ["1", "2.5"]},
        "binaries": {"BS": ["AA==", "AQ=="]},
    }


def key_schema(partition: str, sort: str) -> list[Json]:
    return [{"AttributeName": partition, "KeyType": "HASH"}, {"AttributeName": sort, "KeyType": "RANGE"}]


def index(name: str, partition: str) -> Json:
    projection = {"ProjectionType": "ALL"}
    return {"IndexName": name, "KeySchema": key_schema(partition, "rank"), "Projection": projection}


class Nodes:
    """The processes of one fixture. With an `engine`, the only node runs `meridian dev`."""

    def __init__(
        self, folder: pathlib.Path, host: str, program: str, regions: dict[int, str], engine: str | None
    ) -> None:
        self.folder, self.host, self.program = folder, host, program
        self.regions, self.dev_engine = regions, engine
        self.settings = ""
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        # A request must never reach another program that has one of the ports.
        for node in regions:
            for listener in "client", "admin", "peer":
                socket.create_server((host, self.port(node, listener))).close()

    def port(self, node: int, listener: str) -> int:
        return BASE_PORT + 10 * node + ("client", "admin", "peer").index(listener)

    def address(self, node: int, listener: str) -> str:
        return f"{self.host}:{self.port(node, listener)}"

    def endpoint(self, node: int = 1) -> str:
        return f"http://{self.address(node, 'client')}"

    def command(self, node: int, settings: str) -> list[str]:
        data = f"{self.folder}/data-{node}"
        if self.dev_engine:
            listen = ["--listen", self.address(node, "client"), "--listen-admin", self.address(node, "admin")]
            return ["dev", *listen, "--data-dir", data, "--engine", self.dev_engine, "--partitions", "2"]
        config = self.folder.parent / f"{node}.toml"
        config.write_text(f"""
node_id = {node}
region = "{self.regions[node]}"
zone = "z{node}"
listen_client = "{self.address(node, "client")}"
listen_admin = "{self.address(node, "admin")}"
listen_peer = "{self.address(node, "peer")}"
seeds = {json.dumps([self.address(seed, "peer") for seed in self.regions])}
data_dir = "{data}"
partitions = 2
cluster_secret_file = "{self.folder}/cluster.secret"
{self.settings}
{settings}
""")
        return ["serve", "--config", str(config)]

    def start(self, nodes: Iterable[int], settings: str = "") -> None:
        for node in nodes:
            with open(self.folder.parent / f"{node}.log", "a") as log:
                command = [self.program, *self.command(node, settings)]
                self.processes[node] = subprocess.Popen(command, stdout=log, stderr=log)

    def await_ready(self) -> None:
        for node in self.processes:
            url = f"http://{self.address(node, 'admin')}/health/ready"
            until(f"node {node} is ready", lambda url=url: get(url) is not None, TIMEOUT_S)

    def kill(self, nodes: Iterable[int] | None = None) -> None:
        killed = [self.processes.pop(node) for node in list(nodes or self.processes)]
        for process in killed:
            process.kill()
        for process in killed:
            process.wait()

    def restart(self, settings: str = "") -> None:
        """Stops all nodes gracefully, so that their engines have files, and starts them again."""
        for process in self.processes.values():
            process.terminate()
        for process in self.processes.values():
            process.wait(TIMEOUT_S)
        self.start(self.regions, settings)
        self.await_ready()

    def admin_command(self, *words: object) -> list[str]:
        target = ["--endpoint", f"http://{self.address(1, 'admin')}"]
        secret = ["--cluster-secret-file", f"{self.folder}/cluster.secret"]
        return [self.program, "admin", *map(str, words), *target, *secret, "--output", "json"]

    def admin(self, *words: object) -> Json:
        """Repeats `meridian admin` until it succeeds, and returns its result."""
        deadline = time.monotonic() + TIMEOUT_S
        while (done := subprocess.run(self.admin_command(*words), text=True, capture_output=True)).returncode:
            assert time.monotonic() < deadline, f"admin {words} failed: {done.stderr}"
            print(f"repeating admin {words}: {done.stderr.strip()}")
            time.sleep(1)
        return json.loads(done.stdout.splitlines()[-1])

    def away_state(self) -> str:
        regions = self.admin("regions")["regions"]
        return next(region["state"] for region in regions if region["name"] == AWAY)


class Fixture:
    """Stores data in the nodes, and records in the manifest what they have acknowledged."""

    def __init__(self, nodes: Nodes, release: int) -> None:
        self.nodes, self.release = nodes, release
        self.orders: dict[int, Json] = {}
        self.rounds = 0
        self.deleted_backup: Json = {}
        self.regional: dict[str, list[Json]] = {}
        self.manifest: Json = {
            "feature_level": LEVELS[release],
            "nodes": [{"id": node, "region": region} for node, region in nodes.regions.items()],
            "engine": nodes.dev_engine or "lsm",
            "is_dev": bool(nodes.dev_engine),
            **{name: [] for name in ("responses", "backups", "held_backups", "copies", "history")},
        }

    def ask(self, operation: str, body: Json, node: int = 1) -> Json:
        return insist(self.nodes.endpoint(node), operation, body)

    def write_secret(self, name: str, text: str) -> pathlib.Path:
        path = self.nodes.folder / name
        path.touch(0o600)
        path.write_text(text)
        return path

    def start(self) -> None:
        """Starts the nodes, with encryption and a vault if the release has them."""
        nodes = self.nodes
        if not nodes.dev_engine:
            self.write_secret("cluster.secret", SECRET)
            (nodes.folder / "archive").mkdir()
            nodes.settings = f'archive_dir = "{nodes.folder}/archive"\n'
            nodes.settings += f'archive_key_file = "{self.write_secret("archive.key", "a0" * 32)}"\n'
        if self.release >= 2:
            nodes.settings += f'encryption_key_file = "{self.write_secret("master.key", "a1" * 32)}"\n'
            nodes.settings += f'named_keys.orders.file = "{self.write_secret("orders.key", "a2" * 32)}"\n'
        if self.release >= 4:
            (nodes.folder / "vault").mkdir()
            nodes.settings += f'vaults.offsite.url = "file://{nodes.folder}/vault"\n'
            nodes.settings += f'vaults.offsite.key_file = "{self.write_secret("vault.key", "a3" * 32)}"\n'
        nodes.start(nodes.regions)
        if not nodes.dev_engine:
            nodes.admin("cluster", "init", "--nodes", len(nodes.regions))
        nodes.await_ready()
        if self.release >= 3:
            assert nodes.admin("upgrade", "finalize")["feature_level"] == LEVELS[self.release]

    def create_orders(self) -> None:
        types = {"id": "S", "number": "N", "writer": "S", "rank": "S"}
        named_key = {"Enabled": True, "SSEType": "KMS", "KMSMasterKeyId": "orders"}
        create_table(
            self.nodes.endpoint(),
            "orders",
            AttributeDefinitions=[{"AttributeName": name, "AttributeType": it} for name, it in types.items()],
            KeySchema=key_schema("id", "number"),
            LocalSecondaryIndexes=[index("by-rank", "id")],
            GlobalSecondaryIndexes=[index("by-writer", "writer")],
            StreamSpecification={"StreamEnabled": True, "StreamViewType": "NEW_AND_OLD_IMAGES"},
            Tags=[{"Key": "team", "Value": "orders"}],
            **({"SSESpecification": named_key} if self.release >= 2 else {}),
        )
        recovery = {"PointInTimeRecoverySpecification": {"PointInTimeRecoveryEnabled": True}}
        self.ask("UpdateContinuousBackups", {"TableName": "orders"} | recovery)

    def create_regional(self, name: str, count: int = 8, size: int = 100) -> None:
        create_table(self.nodes.endpoint(), name)
        self.regional[name] = [{"id": {"S": f"{name}-{n}"}, "v": {"S": "x" * size}} for n in range(count)]
        for item in self.regional[name]:
            self.ask("PutItem", {"TableName": name, "Item": item})

    def create_sessions(self) -> None:
        """A regional table with a time to live and a resource policy."""
        self.create_regional("sessions")
        expiry = {"Enabled": True, "AttributeName": "ends"}
        self.ask("UpdateTimeToLive", {"TableName": "sessions", "TimeToLiveSpecification": expiry})
        arn = self.describe("sessions")["TableArn"]
        statement = ALLOW_READS | {"Principal": {"AWS": arn.split(":")[4]}, "Resource": arn}
        policy = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
        self.ask("PutResourcePolicy", {"ResourceArn": arn, "Policy": policy})

    def create_user(self) -> None:
        policy = self.nodes.folder.parent / "policy.json"
        policy.write_text(json.dumps({"Version": "2012-10-17", "Statement": [ALLOW_READS]}))
        self.nodes.admin("user", "add", "carol", "--admin", "look")
        self.nodes.admin("policy", "put", "reads", policy, "--user", "carol")
        key = self.nodes.admin("key", "add", "carol")
        self.manifest["access_key"] = {"id": key["access_key_id"], "secret": key["secret_access_key"]}

    def describe(self, table: str) -> Json:
        return self.ask("DescribeTable", {"TableName": table})["Table"]

    def delete(self, table: str) -> None:
        del self.regional[table]
        self.ask("DeleteTable", {"TableName": table})
        until(f"{table} is deleted", lambda: table not in self.ask("ListTables", {})["TableNames"])

    def put_orders(self, numbers: Iterable[int], writer: str, node: int = 1) -> None:
        for number in numbers:
            self.orders[number] = order(number, writer)
            self.ask("PutItem", {"TableName": "orders", "Item": self.orders[number]}, node)

    def write_round(self) -> None:
        """Overwrites and adds items, and deletes two in a transaction."""
        first = self.rounds * ITEMS_PER_ROUND // 2
        self.rounds += 1
        self.put_orders(range(first, first + ITEMS_PER_ROUND), f"round-{self.rounds}")
        deleted = [self.orders.pop(number) for number in (first + 1, first + 2)]
        keys = [{"id": item["id"], "number": item["number"]} for item in deleted]
        actions = [{"Delete": {"TableName": "orders", "Key": key}} for key in keys]
        self.ask("TransactWriteItems", {"TransactItems": actions, "ClientRequestToken": f"t{self.rounds}"})

    def await_orders(self, node: int) -> None:
        def has_orders() -> bool:
            items = self.ask("Scan", {"TableName": "orders"}, node)["Items"]
            return {int(item["number"]["N"]): item for item in items} == self.orders

        until(f"node {node} has all orders", has_orders, TIMEOUT_S)

    def back_up(self, table: str, items: Iterable[Json]) -> Json:
        request = {"TableName": table, "BackupName": f"{table}-by-hand"}
        arn = self.ask("CreateBackup", request)["BackupDetails"]["BackupArn"]
        details = lambda: self.ask("DescribeBackup", {"BackupArn": arn})["BackupDescription"]["BackupDetails"]
        until("the backup is available", lambda: details()["BackupStatus"] == "AVAILABLE", TIMEOUT_S)
        return {"arn": arn, "items": list(items)}

    def record_history(self) -> None:
        """Records a second that follows all writes, once the archive has it."""
        second = int(time.time()) + 2

        def is_archived() -> bool:
            found = self.ask("DescribeContinuousBackups", {"TableName": "orders"})
            recovery = found["ContinuousBackupsDescription"]["PointInTimeRecoveryDescription"]
            return recovery.get("LatestRestorableDateTime", 0) > second

        until("the writes are archived", is_archived, TIMEOUT_S)
        self.manifest["history"].append({"second": second, "items": list(self.orders.values())})

    def fill(self) -> None:
        """Stores what every fixture has: tables, a user, backups and archived history."""
        self.create_sessions()
        if self.release >= 4:
            # The plan runs once a minute, during the following steps.
            self.create_regional("planned")
            self.apply_plan("* * * * *")
        self.create_orders()
        if self.release >= 2:
            self.create_user()
        self.write_round()
        self.manifest["backups"].append(self.back_up("orders", self.orders.values()))
        self.create_regional("deleted", count=20, size=600)
        self.deleted_backup = self.back_up("deleted", self.regional["deleted"])
        self.manifest["backups"].append(self.deleted_backup)
        self.delete("deleted")
        self.nodes.restart()
        # The global state is persisted at most until here, so the replica is recorded only in the log.
        if AWAY_NODE in self.nodes.regions:
            add_replica(self.nodes.endpoint(), AWAY, "orders")
        self.write_round()
        self.record_history()

    def apply_plan(self, schedule: str) -> None:
        plan = self.nodes.folder.parent / "plan.toml"
        plan.write_text(f"""
name = "plan"
tables = ["planned", "sessions"]
schedules = ["{schedule}"]
vault = "offsite"
retention.last = 2
""")
        self.nodes.admin("backup", "plan", "apply", plan, "--yes")

    def backups_of(self, table: str) -> list[Json]:
        """The available backups of a table, oldest first."""
        backups = self.nodes.admin("backup", "list")["backups"]
        available = [backup for backup in backups if backup["table"] == table and backup["available"]]
        return sorted(available, key=lambda backup: backup["at"])

    def end_plan(self) -> None:
        """Waits until the plan, which has `last = 2`, has copied its backups of a table, and deletes it."""
        items = self.regional["planned"]
        # From level 4, a later run of the plan makes all but the newest backup of a deleted table expire.
        is_held = LEVELS[self.release] < 4
        counts = {2} if is_held else {1, 2}

        def is_between_runs() -> bool:
            time.sleep(2)
            backups = self.nodes.admin("backup", "list")["backups"]
            copies = [backup["vaults"] for backup in backups if backup["table"] == "planned"]
            return len(copies) in counts and all(copies) and 3 <= time.gmtime().tm_sec < 50

        until("the plan has copied its backups", is_between_runs, TIMEOUT_S)
        self.delete("planned")
        *older, newer = self.backups_of("planned")
        if is_held:
            has_run = lambda: self.backups_of("sessions")[-1]["name"] > newer["name"]
            until("the plan has run again", lambda: time.sleep(2) or has_run(), TIMEOUT_S)
        # The plan must not run during the test, so its next run is half a year away.
        self.apply_plan(f"0 0 1 {(time.gmtime().tm_mon + 5) % 12 + 1} *")
        summaries = self.ask("ListBackups", {"TableName": "planned"})["BackupSummaries"]
        arns = {summary["BackupName"]: summary["BackupArn"] for summary in summaries}
        self.manifest["backups"].append({"arn": arns[newer["name"]], "items": items})
        self.manifest["copies"].append({"number": newer["number"], "items": items})
        if is_held:
            self.manifest["held_backups"].append({"arn": arns[older[0]["name"]], "items": items})

    def copy_orders(self) -> None:
        (backup,) = self.backups_of("orders")
        self.nodes.admin("backup", "copy", backup["number"], "--vault", "offsite")
        items = self.manifest["backups"][0]["items"]
        self.manifest["copies"].append({"number": backup["number"], "items": items})

    def interrupt_failback(self, home_settings: str) -> None:
        """Strands writes in the second region, marks it Lost, and kills it during its failback."""
        nodes = self.nodes
        home = [node for node, region in nodes.regions.items() if region == HOME]
        self.await_orders(AWAY_NODE)
        nodes.kill(home)
        self.put_orders(range(500, 504), "stranded", AWAY_NODE)
        nodes.kill([AWAY_NODE])
        nodes.start(home, home_settings)
        nodes.await_ready()
        nodes.admin("region", "fail", AWAY)
        self.write_round()
        # The latency makes the failback last long enough to be interrupted.
        nodes.start([AWAY_NODE], "latency_ms = 600")
        nodes.await_ready()
        command = nodes.admin_command("region", "restore" if self.release == 1 else "failback", AWAY)
        deadline = time.monotonic() + TIMEOUT_S
        while nodes.away_state() == "Lost":
            assert time.monotonic() < deadline, "the failback did not begin"
            # The command is refused until the region is seen to respond.
            with subprocess.Popen(command, stdout=subprocess.DEVNULL) as failback:
                try:
                    until("it begins", lambda: failback.poll() is not None or nodes.away_state() != "Lost")
                finally:
                    failback.kill()
        nodes.kill([AWAY_NODE])
        assert nodes.away_state() == "Recovering", "the failback was too fast; run this script again"
        self.manifest["recovering_region"] = AWAY

    def begin_restore(self) -> None:
        request = {"BackupArn": self.deleted_backup["arn"], "TargetTableName": "unfinished"}
        insist_on_table(self.nodes.endpoint(), "RestoreTableFromBackup", request)
        self.manifest["unfinished_restore"] = self.deleted_backup
        # The partitions open and begin to read.
        time.sleep(3)

    def record_settings(self) -> None:
        orders, sessions = self.describe("orders"), self.describe("sessions")
        kept = "TableId", "TableArn", "CreationDateTime", "KeySchema", "LatestStreamArn"
        for table in orders, sessions:
            response = {"Table": {name: table[name] for name in kept if name in table}}
            self.expect("DescribeTable", {"TableName": table["TableName"]}, response)
        for operation, request in (
            ("DescribeTimeToLive", {"TableName": "sessions"}),
            ("GetResourcePolicy", {"ResourceArn": sessions["TableArn"]}),
            ("ListTagsOfResource", {"ResourceArn": orders["TableArn"]}),
        ):
            self.expect(operation, request, self.ask(operation, request))

    def expect(self, operation: str, request: Json, response: Json) -> None:
        self.manifest["responses"].append({"operation": operation, "request": request, "response": response})

    def expect_query(self, index_name: str, attribute: str, value: str) -> None:
        items = [it for it in self.orders.values() if "rank" in it and it[attribute] == {"S": value}]
        request = {
            "TableName": "orders",
            "IndexName": index_name,
            "KeyConditionExpression": "#key = :value",
            "ExpressionAttributeNames": {"#key": attribute},
            "ExpressionAttributeValues": {":value": {"S": value}},
        }
        assert items, f"no item has {value}"
        self.expect("Query", request, {"Items": sorted(items, key=lambda it: it["rank"]["S"])})

    def record_stream(self) -> None:
        """Records the changes of `orders` with their positions, which consumers have stored."""
        stream = {"StreamArn": self.describe("orders")["LatestStreamArn"]}
        endpoint = self.nodes.endpoint()
        ask = lambda name, body: until(name, lambda: call(endpoint, name, body, service="DynamoDBStreams"))
        records = []
        for shard in ask("DescribeStream", stream)["StreamDescription"]["Shards"]:
            start = stream | {"ShardId": shard["ShardId"], "ShardIteratorType": "TRIM_HORIZON"}
            iterator = ask("GetShardIterator", start)["ShardIterator"]
            while iterator and (page := ask("GetRecords", {"ShardIterator": iterator}))["Records"]:
                for record in page["Records"]:
                    parts = "SequenceNumber", "Keys", "OldImage", "NewImage"
                    change = {part: record["dynamodb"].get(part) for part in parts}
                    records.append(change | {"ShardId": shard["ShardId"]})
                iterator = page.get("NextShardIterator")
        assert len(records) >= ITEMS_PER_ROUND, records
        self.manifest["stream"] = {"arn": stream["StreamArn"], "records": records}

    def finish(self) -> None:
        """Kills the nodes right after more writes, so that only their logs have those."""
        self.record_settings()
        self.record_stream()
        for name, seconds in ("short", SHORT_SESSION_S), ("long", 86_400):
            session = {"id": {"S": name}, "ends": {"N": str(int(time.time()) + seconds)}}
            self.ask("PutItem", {"TableName": "sessions", "Item": session})
        self.regional["sessions"].append(session)
        self.write_round()
        if "unfinished_restore" in self.manifest:
            assert self.describe("unfinished")["TableStatus"] == "CREATING", "the restore has finished"
        self.nodes.kill()
        self.expect_query("by-writer", "writer", f"round-{self.rounds}")
        self.expect_query("by-rank", "id", "é-3")
        self.manifest["killed_ms"] = int(time.time() * 1000)
        self.manifest["orders"] = list(self.orders.values())
        self.manifest["regional_tables"] = self.regional
        (self.nodes.folder / "manifest.json").write_text(json.dumps(self.manifest))


def cluster(fixture: Fixture, upgrade_to: str | None = None) -> None:
    """Two regions with a dead member and an unfinished restore, and either a failback or an upgrade."""
    fixture.fill()
    if fixture.release >= 4:
        fixture.copy_orders()
        fixture.end_plan()
    stalls_restores = "restore_bytes_per_s_max = 1"
    if upgrade_to:
        fixture.nodes.program = upgrade_to
        fixture.nodes.restart(stalls_restores)
        fixture.write_round()
        fixture.record_history()
    else:
        fixture.interrupt_failback(stalls_restores)
    fixture.begin_restore()
    assert fixture.nodes.away_state() == ("Active" if upgrade_to else "Recovering")
    fixture.nodes.kill([DEAD_NODE])
    fixture.manifest["dead_node"] = DEAD_NODE


def dev(fixture: Fixture) -> None:
    fixture.create_regional("large", LARGE_ITEMS, LARGE_BYTES)
    fixture.fill()


def pack(folder: pathlib.Path, target: pathlib.Path) -> None:
    def anonymous(member: tarfile.TarInfo) -> tarfile.TarInfo:
        member.uid, member.gid, member.uname, member.gname = 0, 0, "", ""
        return member

    # From 0.5.0, a node records the path of its archive and the mount point. The test uses another path.
    for record in folder.glob("data-*/archive-mount"):
        version = record.read_text().splitlines()[0]
        record.write_text(f"{version}\n/fixture/archive\n/\n")
    with tarfile.open(target, "w:gz", format=tarfile.GNU_FORMAT) as archive:
        for path in sorted(folder.iterdir()):
            archive.add(path, path.name, filter=anonymous)
    size = target.stat().st_size
    assert size <= FIXTURE_BYTES_MAX, f"{target} has {size} bytes"
    print(f"{target.name}: {size} bytes")


def make(name: str, releases: pathlib.Path) -> None:
    program = lambda release: str(releases / f"meridian-0.{release}.0")
    release = NAMES[name]
    regions, engine = CLUSTER, None
    steps: Callable[[Fixture], None] = cluster
    if name.startswith("dev-"):
        regions, engine, steps = {1: "us-east-1"}, name.split("-")[1], dev
    elif name.startswith("pair-"):
        regions, steps = {1: HOME, 2: HOME}, Fixture.fill
    elif name.startswith("unfinalized-"):
        steps = lambda fixture: cluster(fixture, upgrade_to=program(release + 1))

    work = pathlib.Path(tempfile.mkdtemp(prefix=f"{name}-"))
    print(f"{name}: the logs are in {work} until it is complete")
    (work / "fixture").mkdir()
    host = f"127.86.{list(NAMES).index(name) + 1}.1"
    nodes = Nodes(work / "fixture", host, program(release), regions, engine)
    with contextlib.ExitStack() as held:
        held.callback(nodes.kill)
        fixture = Fixture(nodes, release)
        fixture.start()
        steps(fixture)
        fixture.finish()
    pack(work / "fixture", pathlib.Path(__file__).with_name(f"{name}.tar.gz"))
    shutil.rmtree(work)


# The fixtures, each with the N of the release 0.N.0 that creates it.
NAMES = {f"cluster-0.{release}.0": release for release in LEVELS} | {
    "unfinalized-0.6.0": 5,
    "pair-0.2.0": 2,
    "dev-lsm-0.1.0": 1,
    "dev-sled-0.1.0": 1,
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("releases", type=pathlib.Path)
    parser.add_argument("fixtures", nargs="*", help=f"by default, all of {', '.join(NAMES)}")
    arguments = parser.parse_args()
    if unknown := set(arguments.fixtures) - set(NAMES):
        parser.error(f"unknown fixtures: {', '.join(unknown)}")
    for name in arguments.fixtures or NAMES:
        make(name, arguments.releases.resolve())


if __name__ == "__main__":
    main()
