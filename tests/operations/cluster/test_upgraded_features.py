"""A cluster of release 0.5.0 that combines its features is upgraded under load, rolled back, upgraded again
and finalized. After each step, every setting is unchanged, every consumer has every write, and the backups,
copies, exports and unfinished work of the previous step are usable. The command line and the console are
those of the old release throughout.
"""

import base64
import dataclasses
import json
import shutil
import subprocess
import time

import pytest

from support.console import Visitor, started
from support.consumer import ARN, consumer
from support.meridian import Failed, call, create_table, has, insist, insist_on_table, put, until
from support.servers import REGIONS, TABLE, Load, add_replica, all_items, check_content, founded
from support.single_node import SingleNode

NOTES, PLACES, LEDGER = ({"TableName": name} for name in (TABLE, "places", "ledger"))
# A table that has been strong, and one that has been global.
REVERTED, SINGLE = {"TableName": "reverted"}, {"TableName": "single"}
PLAN = f"""name = "often"
tables = ["{TABLE}", "ledger"]
recovery_days = 7
schedules = ["* * * * *"]
restore_test = "* * * * *"
region = "r"
vault = "far"
retention.last = 2
adopt = ["removed"]
"""
PAUSED_PLAN = """name = "paused"
tables = ["places"]
schedules = ["* * * * *"]
retention.last = 1
paused = true
"""
SCENARIO = """[[step]]
fault = "delay"
region = "t"
delay = "50ms"
for = "3s"
"""
STREAM = {"StreamSpecification": {"StreamEnabled": True, "StreamViewType": "NEW_AND_OLD_IMAGES"}}
PAGES = [
    "/",
    "/nodes",
    "/events",
    "/operations",
    "/requests",
    "/tables",
    "/replication",
    "/readiness",
    "/backups",
    "/drills",
]
STATEMENT = {"Effect": "Allow", "Action": "dynamodb:GetItem", "Resource": "*"}
VECTOR_INDEX = {
    "IndexName": "nearby",
    "VectorAttribute": {"AttributeName": "at"},
    "Dimensions": 2,
    "DistanceFunction": "EUCLIDEAN",
    "Projection": {"ProjectionType": "ALL"},
}
TIMEOUT_S = 240


@dataclasses.dataclass
class Saved:
    """The copies of the table at one time, and its keys."""

    keys: set
    time: float
    backup: int
    export: str


def node_settings(folder):
    for number, name in enumerate(["archive", "vault", "master", "named", "cluster"]):
        (folder / f"{name}.key").write_text(f"a{number}" * 32)
        (folder / f"{name}.key").chmod(0o600)
    for name in "archive", "vault", "unmounted", "buckets/lake":
        (folder / name).mkdir(parents=True)
    return f"""read_leases = true
allow_faults = true
archive_dir = "{folder}/archive"
archive_key_file = "{folder}/archive.key"
bucket_dir = "{folder}/buckets"
encryption_key_file = "{folder}/master.key"
named_keys.places.file = "{folder}/named.key"
vaults.far = {{ url = "file://{folder}/vault", key_file = "{folder}/vault.key" }}
vaults.unmounted = {{ url = "file://{folder}/unmounted", key_file = "{folder}/vault.key" }}
"""


def point(number):
    return [{"N": str(number)}, {"N": "1"}]


class Cluster:
    def __init__(self, old, folder, held):
        self.old, self.folder, self.places, self.verdicts = old, folder, 0, []
        self.records, self.destinations = consumer(held)
        settings = node_settings(folder) + self.destinations
        self.servers, self.endpoint, self.tools = founded(
            old, folder, held, folder / "cluster.key", REGIONS, node_settings=settings
        )
        layout = json.loads((folder / "cluster.json").read_text())
        (folder / "cluster.json").write_text(json.dumps(layout | {"router_admin": self.servers[-1].admin}))
        self.at = {region["name"]: region["endpoints"][0] for region in layout["regions"]}

    def ask(self, operation, body):
        return insist(self.endpoint, operation, body)

    def run(self, *words):
        command = [self.old, *map(str, words), *self.tools, "--output", "json"]
        return subprocess.run(command, text=True, capture_output=True, cwd=self.folder)

    def succeed(self, *words):
        done = self.run(*words)
        assert done.returncode == 0, f"{words}: {done.stderr}{done.stdout}"
        return json.loads(done.stdout)

    def admin(self, *words):
        return self.succeed("admin", *words)

    def retry(self, *words):
        """For a command that a busy or restarted cluster may refuse at first."""
        deadline = time.monotonic() + 60
        while (done := self.run("admin", *words)).returncode != 0:
            assert time.monotonic() < deadline, f"{words}: {done.stderr}"
            time.sleep(1)

    def active(self, table, region=None):
        describe = lambda: call(self.at.get(region, self.endpoint), "DescribeTable", table)["Table"]
        return until(f"{table} is active", lambda: (it := describe())["TableStatus"] == "ACTIVE" and it, 120)

    def ended(self, kind, response):
        """Waits for an export, an import or a bulk put, and returns its description."""
        [(field, description)] = response.items()
        describe = lambda: self.ask(f"Describe{kind}", {f"{kind}Arn": description[f"{kind}Arn"]})[field]
        ended = until(f"the {kind} ends", lambda: "EndTime" in (it := describe()) and it, TIMEOUT_S)
        assert "FailureCode" not in ended, ended
        return ended

    def reset_access_keys(self):
        """Replaces the cluster secret as if it had been lost, which gives the cluster a new identity key."""
        self.admin("user", "add", "carol", "--admin", "read")
        self.admin("key", "add", "carol")
        for server in self.servers:
            server.process.kill()
            server.process.wait()
        (self.folder / "cluster.key").write_text("b0" * 32)
        for server in self.servers:
            server.start(self.old)
        until("all are ready", lambda: all(server.is_ready() for server in self.servers))
        self.retry("key", "reset", "--yes")
        (self.folder / "carol.json").write_text(json.dumps(self.admin("key", "add", "carol")))

    def create_tables(self):
        key = {"Enabled": True, "SSEType": "KMS", "KMSMasterKeyId": "places"}
        create_table(self.endpoint, "places", VectorIndexes=[VECTOR_INDEX], SSESpecification=key)
        expiry = {"Enabled": True, "AttributeName": "ends"}
        self.ask("UpdateTimeToLive", PLACES | {"TimeToLiveSpecification": expiry})
        strong = {
            "MultiRegionConsistency": "STRONG",
            "ReplicaUpdates": [{"Create": {"RegionName": "s"}}],
            "GlobalTableWitnessUpdates": [{"Create": {"RegionName": "t"}}],
        }
        for name in "ledger", "reverted":
            create_table(self.endpoint, name)
            self.ask("UpdateTable", {"TableName": name} | strong)
            self.active({"TableName": name})
        regional = {
            "ReplicaUpdates": [{"Delete": {"RegionName": "r"}}],
            "GlobalTableWitnessUpdates": [{"Delete": {"RegionName": "t"}}],
        }
        self.active(REVERTED, "s")
        insist(self.at["s"], "UpdateTable", REVERTED | regional)
        until("it is regional", lambda: "MultiRegionConsistency" not in self.active(REVERTED, "s"), TIMEOUT_S)
        create_table(self.endpoint, "drafts", **STREAM)
        create_table(self.endpoint, "single")
        add_replica(self.endpoint, "s", "single")
        if "StreamSpecification" not in self.active(NOTES):
            self.ask("UpdateTable", NOTES | STREAM)
        self.arn = self.active(NOTES)["TableArn"]

    def configure(self):
        resource = {"ResourceArn": self.arn}
        self.ask("UpdateTable", NOTES | {"DeletionProtectionEnabled": True})
        self.ask("TagResource", resource | {"Tags": [{"Key": "team", "Value": "notes"}]})
        principal = {"Principal": {"AWS": f"arn:aws:iam::{self.arn.split(':')[4]}:user/alice"}}
        policy = lambda statement: json.dumps({"Version": "2012-10-17", "Statement": [statement]})
        self.ask("PutResourcePolicy", resource | {"Policy": policy(STATEMENT | principal)})
        self.ask("EnableKinesisStreamingDestination", NOTES | {"StreamArn": ARN})
        (self.folder / "policy.json").write_text(policy(STATEMENT))
        self.admin("user", "add", "alice")
        self.admin("policy", "put", "reader", self.folder / "policy.json", "--user", "alice")
        self.admin("key", "add", "alice")
        self.retry("table", "move", TABLE, "--to", "r")
        self.admin("table", "share-reads", TABLE, "--to", "s", "--percent", 10)
        self.admin("table", "set-rpo", TABLE, "60s")
        trigger = ["--table", TABLE, "--destination", "hook", "--in", "s", "--from-trim-horizon"]
        dotted = json.dumps({"dynamodb.Keys.id.S": [{"exists": True}]})
        self.admin("trigger", "create", "billing", *trigger, "--filter", dotted)
        self.admin("trigger", "create", "editing", "--table", "drafts", "--destination", "hook", "--in", "r")
        for plan in PLAN, PAUSED_PLAN:
            (self.folder / "plan.toml").write_text(plan)
            self.admin("backup", "plan", "apply", self.folder / "plan.toml")
        self.admin("objective", "set", "gold", "--tag", "team=notes", "--rto-max", "5m", "--rpo-max", "2m")
        self.retry("table", "move", "single", "--to", "r")
        self.admin("table", "set-rpo", "single", "90s")
        self.ask("UpdateTable", SINGLE | {"ReplicaUpdates": [{"Delete": {"RegionName": "s"}}]})
        until("one replica is left", lambda: not self.active(SINGLE).get("Replicas"), TIMEOUT_S)
        until("the table is archived", self.latest_restorable)
        until("Kinesis is active", lambda: self.kinesis()[0]["DestinationStatus"] == "ACTIVE")

    def kinesis(self):
        return self.ask("DescribeKinesisStreamingDestination", NOTES)["KinesisDataStreamDestinations"]

    def latest_restorable(self):
        backups = self.ask("DescribeContinuousBackups", NOTES)["ContinuousBackupsDescription"]
        return backups["PointInTimeRecoveryDescription"].get("LatestRestorableDateTime", 0)

    def route(self, table):
        [route] = [it for it in self.admin("table", "routes")["table_routes"] if it["table"] == table]
        return route["write_region"], route["read_share"]

    def settings(self):
        kept = "TableId", "LatestStreamArn", "DeletionProtectionEnabled", "GlobalTableWitnesses"
        resource, tables = {"ResourceArn": self.arn}, self.admin("tables", "--in", "r")["tables"]
        return {
            "tables": [list(map(self.active(table).get, kept)) for table in (NOTES, PLACES, LEDGER)],
            "named key": self.active(PLACES)["SSEDescription"]["KMSMasterKeyArn"],
            "tags": self.ask("ListTagsOfResource", resource),
            "resource policy": self.ask("GetResourcePolicy", resource),
            "kinesis": self.kinesis(),
            "route": self.route(TABLE),
            "limit": [table["rpo_limit_ms"] for table in tables if table["name"] == TABLE],
            **{kind: self.admin(kind, "list") for kind in ("user", "policy", "key", "trigger")},
            "objectives": self.admin("objective", "list") | {"revision": None},
            "plans": self.admin("backup", "plan", "list"),
        }

    def check_consumers(self, keys):
        def has_all(operation, decode):
            records = map(decode, list(self.records.get(operation, [])))
            return keys <= {record["dynamodb"]["Keys"]["id"]["S"] for record in records}

        until("the trigger has every write", lambda: has_all("hook", dict), TIMEOUT_S)
        decode = lambda record: json.loads(base64.b64decode(record["Data"]))
        until("Kinesis has every write", lambda: has_all("PutRecords", decode), TIMEOUT_S)

    def check_places(self):
        """A bulk put adds a vector and an expired item, and searches find the vectors of every step."""
        self.places += 1
        items = [
            {"id": {"S": str(self.places)}, "at": {"L": point(self.places)}},
            {"id": {"S": "expired"}, "ends": {"N": str(int(time.time()) - 60)}},
        ]
        name = f"places-{self.places}.json"
        lines = [json.dumps({"Item": item}) for item in items]
        (self.folder / "buckets/lake" / name).write_text("\n".join(lines))
        source = {"S3Bucket": "lake", "S3KeyPrefix": name, "InputFormat": "DYNAMODB_JSON"}
        request = PLACES | {
            "ClientToken": name,
            "InputS3Configuration": source,
            "OutputS3Configuration": {"S3Bucket": "lake", "OutputType": ["ERROR"]},
        }
        assert self.ended("BulkOperation", self.ask("StartBulkPutItems", request))["ProcessedItemCount"] == 2
        search = PLACES | {"IndexName": "nearby", "SearchVector": point(0), "TopK": 10}
        results = lambda: self.ask("SearchVectors", search)["SearchResults"]
        found = lambda: [int(result["Item"]["id"]["S"]) for result in results()]
        until("the vectors are found", lambda: found() == list(range(1, self.places + 1)))
        until("the item expires", lambda: not has(self.endpoint, "places", "expired"), TIMEOUT_S)

    def check_plan(self, since):
        def is_current():
            rows = self.admin("backup", "status", "--in", "r")["backups"]
            rows = [row for row in rows if "often" in row["plans"]]
            ages = [row.get(age) for row in rows for age in ("copy_age_s", "restore_test_age_s")]
            time.sleep(1)
            return len(rows) == 2 and None not in ages and max(ages) < time.time() - since

        until("the plan has copied and tested its backups", is_current, TIMEOUT_S)

    def save(self, name, keys):
        now = time.time()
        self.ask("CreateBackup", NOTES | {"BackupName": name})
        backups = lambda: self.admin("backup", "list", "--in", "r")["backups"]
        backup = until("it is listed", lambda: [it["number"] for it in backups() if it["name"] == name])[0]
        until("the time is restorable", lambda: self.latest_restorable() > now)
        request = {"TableArn": self.arn, "S3Bucket": "lake", "S3Prefix": name, "ExportFormat": "ION"}
        manifest = self.ended("Export", self.ask("ExportTableToPointInTime", request))["ExportManifest"]
        listed = lambda: self.ask("ListBackups", NOTES)["BackupSummaries"]
        states = lambda: {it["BackupStatus"] for it in listed() if it["BackupName"] == name}
        until("the backup is available", lambda: states() == {"AVAILABLE"}, TIMEOUT_S)
        self.admin("backup", "copy", backup, "--vault", "far", "--in", "r")
        return Saved(set(keys), now, backup, manifest.rpartition("/")[0] + "/data/")

    def check_restores(self, step, saved):
        names = [f"{step}-{source}" for source in ("time", "backup", "vault", "export")]
        request = {"SourceTableName": TABLE, "TargetTableName": names[0], "RestoreDateTime": saved.time}
        insist_on_table(self.endpoint, "RestoreTableToPointInTime", request)
        self.admin("restore", saved.backup, names[1], "--backup", "--in", "r")
        self.admin("restore", saved.backup, names[2], "--backup", "--vault", "far", "--in", "r")
        ledger = self.active(LEDGER)
        table = {name: ledger[name] for name in ("AttributeDefinitions", "KeySchema")}
        request = {
            "S3BucketSource": {"S3Bucket": "lake", "S3KeyPrefix": saved.export},
            "InputFormat": "ION",
            "InputCompressionType": "GZIP",
            "TableCreationParameters": table | {"TableName": names[3], "BillingMode": "PAY_PER_REQUEST"},
        }
        self.ended("Import", self.ask("ImportTable", request))
        for name in names:
            self.active({"TableName": name})
            assert all_items(self.endpoint, table=name) == saved.keys, name
            self.ask("DeleteTable", {"TableName": name})

    def check_recovery(self, program, step, saved):
        """A new cluster of `program` recovers the tables, triggers, plans and objectives from the vault."""
        (self.folder / step / "archive").mkdir(parents=True)
        settings = f"""archive_dir = "{self.folder}/{step}/archive"
archive_key_file = "{self.folder}/archive.key"
vaults.far = {{ url = "file://{self.folder}/vault", key_file = "{self.folder}/vault.key" }}
{self.destinations}"""
        with SingleNode(program, self.folder / step, settings) as node:
            node.create()
            insist(node.url, "DeleteTable", NOTES)
            until("the cluster is empty", lambda: not call(node.url, "ListTables", {})["TableNames"])
            regions = [f"--map-region={region}=eu-west-1" for region in REGIONS]
            uncopied = [f"--exclude={name}" for name in ("places", "reverted", "drafts", "single")]
            done = node.ask("archive", "recover", "--vault", "far", *regions, *uncopied)
            assert done.returncode == 0, done.stderr + done.stdout
            assert all_items(node.url) == saved.keys
            for kind, name in ("trigger", "billing"), ("backup plan", "often"), ("objective", "gold"):
                assert name in node.ask(*kind.split(), "list").stdout

    def check_drill(self):
        """A drill measures the tables, and the report has the drills of all steps."""
        (self.folder / "scenario.toml").write_text(SCENARIO)
        load = "--trials 1 --rate 10 --clients 2 --p99-limit 10s --warmup 2s --window 1s --cooldown 1s"
        done = self.run("drill", "run", "scenario.toml", "--yes", *load.split())
        # A busy machine can stall a table for the whole fault, which misses its objective.
        assert done.returncode in (0, 3), done.stderr + done.stdout
        drill = json.loads((self.folder / "drill-report/report.json").read_text())
        assert {TABLE, "ledger"} <= {it["table"] for it in drill["tables"]}
        self.verdicts.append(drill["verdict"])
        self.succeed("report")
        runs = json.loads((self.folder / "recovery-report/report.json").read_text())["runs"]
        assert [run["verdict"] for run in runs if run["kind"] == "drill"] == self.verdicts

    def check_tools(self):
        # The status recommends this setting to a cluster that has lost its safe defaults.
        assert "require_admin_nonces" not in json.dumps(self.admin("status"))
        for command in "readiness", "regions", "lag", "tasks", "top", "compare show":
            self.admin(*command.split())
        assert not self.admin("archive", "rewrap", "--vault", "far", "--in", "r")["failed"]
        key = ["--cluster", self.folder / "cluster.json", "--access-key-file", self.folder / "carol.json"]
        subprocess.run([self.old, "admin", "tables", *key], check=True, stdout=subprocess.DEVNULL)

    def check_console(self):
        with started(self.old, self.folder, "console", "--listen", "127.0.0.1:0", *self.tools) as console:
            visitor, table = Visitor(console.url), {"region": "r", "table": TABLE}
            assert visitor.get(f"/?{visitor.url.query}").status == 303
            is_current = lambda text: TABLE in text and "no data" not in text and "stale" not in text
            until("the console has polled every region", lambda: is_current(visitor.get("/tables").text))
            for path in *PAGES, "/table", "/items":
                page = visitor.get(path, **({} if path in PAGES else table))
                # Every page has one hidden alert, and the readiness page has one for each problem.
                has_error = page.body.count('role="alert"') > 1 and path != "/readiness"
                assert page.status == 200 and not has_error, f"{path}: {page.text}"

    def transact(self, step, value):
        item = PLACES | {"Item": {"id": {"S": step}, "value": {"S": value}}}
        actions = [{"Put": item | {"ConditionExpression": "attribute_not_exists(id)"}}]
        self.ask("TransactWriteItems", {"TransactItems": actions, "ClientRequestToken": step})

    def begin_work(self, step, saved):
        """Leaves a write to rewind, the backlog of a swapped table, a stalled copy, a fault and a token."""
        before_damage = int(time.time()) + 1
        self.admin("trigger", "pause", "editing")
        self.admin("restore", saved.backup, "swapped", "--backup", "--in", "r")
        put(self.endpoint, "drafts", f"{step}-before-swap", ask=insist)
        self.admin("table", "swap", "drafts", "swapped", "--in", "r")
        put(self.endpoint, "drafts", f"{step}-after-swap", ask=insist)
        until("the second is over", lambda: time.time() > before_damage + 1)
        put(self.endpoint, TABLE, "damage", ask=insist)
        shutil.rmtree(self.folder / "unmounted")
        copy = ["backup", "copy", saved.backup, "--vault", "unmounted", "--in", "r", "--timeout", "2s"]
        assert self.run("admin", *copy).returncode != 0
        link = ["--region", "s", "--peer-region", "t", "--bytes-per-s", 10**9]
        self.admin("fault", "start", "bandwidth", *link, "--for", "1h")
        self.transact(step, "first")
        return step, saved, before_damage

    def finish_work(self, step, saved, before_damage):
        self.transact(step, "first")
        with pytest.raises(Failed, match="IdempotentParameterMismatch"):
            self.transact(step, "second")
        assert "bandwidth" in json.dumps(self.admin("fault", "list"))
        self.admin("fault", "stop")
        self.admin("operations", "cancel", f"copy-backup/r/{saved.backup}/unmounted")
        (self.folder / "unmounted").mkdir()
        assert has(self.endpoint, TABLE, "damage")
        key = ["--key-condition", "id = :id", "--values", json.dumps({":id": {"S": "damage"}})]
        self.admin("table", "rewind", TABLE, "--to", before_damage, *key, "--yes", "--in", "r")
        assert not has(self.endpoint, TABLE, "damage")
        assert all_items(self.endpoint, table="drafts") == saved.keys | {f"{step}-after-swap"}
        self.admin("trigger", "resume", "editing")
        delivered = lambda: {it["dynamodb"]["Keys"]["id"]["S"] for it in list(self.records["hook"])}
        backlog = {f"{step}-before-swap", f"{step}-after-swap"}
        until("the trigger has the writes of both tables", lambda: backlog <= delivered(), TIMEOUT_S)
        until("the old table can go", lambda: self.ask("DeleteTable", {"TableName": "swapped"}), TIMEOUT_S)
        until("it is gone", lambda: "swapped" not in self.ask("ListTables", {})["TableNames"], TIMEOUT_S)

    def check_retained_route(self):
        add_replica(self.endpoint, "t", "single")
        assert self.route("single")[0] == "r"
        tables = self.admin("tables", "--in", "r")["tables"]
        assert [table["rpo_limit_ms"] for table in tables if table["name"] == "single"] == [90_000]


@pytest.mark.soak(minutes=15)
def test_every_feature_survives_an_upgrade_and_its_rollback(released, program, folder, held):
    cluster, keys, saved, work = Cluster(released, folder, held), set(), [], None
    if cluster.admin("status").get("feature_level") != 4:
        pytest.skip("--released is not release 0.5.0")
    cluster.reset_access_keys()
    cluster.create_tables()
    cluster.configure()
    settings = cluster.settings()
    steps = {"old": None, "upgraded": program, "rolled-back": released, "again": program, "finalized": None}
    for number, (step, binary) in enumerate(steps.items(), 1):
        load = Load(cluster.endpoint, step, tables=["ledger"])
        held.callback(load.over.set)
        load.go_on()
        for server in cluster.servers if binary else ():
            server.replace(binary)
            load.go_on()
        if step == "finalized":
            assert cluster.admin("upgrade", "finalize")["raised"]
        if step in ("upgraded", "finalized"):
            cluster.admin("partition", "split", TABLE, "--in", "r")
        put(cluster.at["s"], "reverted", step, ask=insist)
        if step in ("old", "finalized"):
            cluster.admin("partition", "split", "reverted", "--in", "s")
        changed = time.time()
        load.go_on()
        load.end()
        keys.update(load.acknowledged)
        check_content(released, cluster.endpoint, load, cluster.tools)
        assert all_items(cluster.at["s"], table="reverted") == set(list(steps)[:number])
        if work:
            cluster.finish_work(*work)
        assert cluster.settings() == settings
        cluster.check_consumers(keys)
        cluster.check_places()
        if saved:
            cluster.check_restores(step, saved[-1])
        saved.append(cluster.save(step, keys))
        cluster.check_tools()
        cluster.check_drill()
        cluster.check_console()
        cluster.check_plan(changed)
        cluster.check_recovery(released if step == "upgraded" else program, step, saved[-1])
        if step != "finalized":
            work = cluster.begin_work(step, saved[-1])
        print(f"{step}: {len(keys)} writes, none lost")
    cluster.check_restores("first", saved[0])
    cluster.check_restores("last", saved[-1])
    cluster.check_retained_route()
