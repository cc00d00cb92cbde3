"""A cluster of release 0.4.0 that combines its features is upgraded under load, rolled back, upgraded again
and finalized. After each step, every setting is unchanged, every consumer has every write, and the backups,
copies and exports of the previous step are usable. The command line is that of the old release throughout.
"""

import base64
import dataclasses
import json
import subprocess
import time

import pytest

from support.consumer import ARN, consumer
from support.meridian import call, create_table, has, insist, insist_on_table, until
from support.servers import REGIONS, TABLE, Load, all_items, check_content, founded

NOTES, PLACES, LEDGER = ({"TableName": name} for name in (TABLE, "places", "ledger"))
PLAN = f"""name = "often"
tables = ["{TABLE}", "ledger"]
recovery_days = 7
schedules = ["* * * * *"]
restore_test = "* * * * *"
region = "r"
vault = "far"
retention.last = 2
"""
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
    for name in "archive", "vault", "buckets/lake":
        (folder / name).mkdir(parents=True)
    return f"""read_leases = true
archive_dir = "{folder}/archive"
archive_key_file = "{folder}/archive.key"
bucket_dir = "{folder}/buckets"
encryption_key_file = "{folder}/master.key"
named_keys.places.file = "{folder}/named.key"
vaults.far = {{ url = "file://{folder}/vault", key_file = "{folder}/vault.key" }}
"""


def point(number):
    return [{"N": str(number)}, {"N": "1"}]


class Cluster:
    def __init__(self, old, folder, held):
        self.old, self.folder, self.places = old, folder, 0
        self.records, destinations = consumer(held)
        settings = node_settings(folder) + destinations
        self.servers, self.endpoint, self.tools = founded(
            old, folder, held, folder / "cluster.key", REGIONS, node_settings=settings
        )

    def ask(self, operation, body):
        return insist(self.endpoint, operation, body)

    def admin(self, *words):
        command = [self.old, "admin", *map(str, words), *self.tools, "--output", "json"]
        done = subprocess.run(command, text=True, capture_output=True)
        assert done.returncode == 0, done
        return json.loads(done.stdout)

    def active(self, table):
        describe = lambda: call(self.endpoint, "DescribeTable", table)["Table"]
        return until(f"{table} is active", lambda: (it := describe())["TableStatus"] == "ACTIVE" and it, 120)

    def ended(self, kind, started):
        """Waits for an export, an import or a bulk put, and returns its description."""
        [(field, description)] = started.items()
        describe = lambda: self.ask(f"Describe{kind}", {f"{kind}Arn": description[f"{kind}Arn"]})[field]
        ended = until(f"the {kind} ends", lambda: "EndTime" in (it := describe()) and it, TIMEOUT_S)
        assert "FailureCode" not in ended, ended
        return ended

    def create_tables(self):
        key = {"Enabled": True, "SSEType": "KMS", "KMSMasterKeyId": "places"}
        create_table(self.endpoint, "places", VectorIndexes=[VECTOR_INDEX], SSESpecification=key)
        expiry = {"Enabled": True, "AttributeName": "ends"}
        self.ask("UpdateTimeToLive", PLACES | {"TimeToLiveSpecification": expiry})
        create_table(self.endpoint, "ledger")
        strong = {
            "MultiRegionConsistency": "STRONG",
            "ReplicaUpdates": [{"Create": {"RegionName": "s"}}],
            "GlobalTableWitnessUpdates": [{"Create": {"RegionName": "t"}}],
        }
        self.ask("UpdateTable", LEDGER | strong)
        self.active(LEDGER)
        if "StreamSpecification" not in self.active(NOTES):
            stream = {"StreamEnabled": True, "StreamViewType": "NEW_AND_OLD_IMAGES"}
            self.ask("UpdateTable", NOTES | {"StreamSpecification": stream})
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
        (self.folder / "plan.toml").write_text(PLAN)
        self.admin("user", "add", "alice")
        self.admin("policy", "put", "reader", self.folder / "policy.json", "--user", "alice")
        self.admin("key", "add", "alice")
        self.admin("table", "move", TABLE, "--to", "r")
        self.admin("table", "share-reads", TABLE, "--to", "s", "--percent", 10)
        self.admin("table", "set-rpo", TABLE, "60s")
        trigger = ["--table", TABLE, "--destination", "hook", "--in", "s", "--from-trim-horizon"]
        self.admin("trigger", "create", "billing", *trigger)
        self.admin("backup", "plan", "apply", self.folder / "plan.toml")
        until("the table is archived", self.latest_restorable)
        until("Kinesis is active", lambda: self.kinesis()[0]["DestinationStatus"] == "ACTIVE")

    def kinesis(self):
        return self.ask("DescribeKinesisStreamingDestination", NOTES)["KinesisDataStreamDestinations"]

    def latest_restorable(self):
        backups = self.ask("DescribeContinuousBackups", NOTES)["ContinuousBackupsDescription"]
        return backups["PointInTimeRecoveryDescription"].get("LatestRestorableDateTime", 0)

    def settings(self):
        kept = "TableId", "LatestStreamArn", "DeletionProtectionEnabled", "GlobalTableWitnesses"
        resource, tables = {"ResourceArn": self.arn}, self.admin("tables", "--in", "r")["tables"]
        [route] = self.admin("table", "routes")["table_routes"]
        return {
            "tables": [list(map(self.active(table).get, kept)) for table in (NOTES, PLACES, LEDGER)],
            "named key": self.active(PLACES)["SSEDescription"]["KMSMasterKeyArn"],
            "tags": self.ask("ListTagsOfResource", resource),
            "resource policy": self.ask("GetResourcePolicy", resource),
            "kinesis": self.kinesis(),
            "route": (route["write_region"], route["read_share"]),
            "limit": [table["rpo_limit_ms"] for table in tables if table["name"] == TABLE],
            **{kind: self.admin(kind, "list") for kind in ("user", "policy", "key", "trigger")},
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
            rows = [row for row in self.admin("backup", "status", "--in", "r")["backups"] if row["plans"]]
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


@pytest.mark.soak(minutes=10)
def test_every_feature_survives_an_upgrade_and_its_rollback(released, program, folder, held):
    cluster, keys, saved = Cluster(released, folder, held), set(), []
    if cluster.admin("status").get("feature_level") != 3:
        pytest.skip("--released is not release 0.4.0")
    cluster.create_tables()
    cluster.configure()
    settings = cluster.settings()
    steps = {"old": None, "upgraded": program, "rolled-back": released, "again": program, "finalized": None}
    for step, binary in steps.items():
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
        changed = time.time()
        load.go_on()
        load.end()
        keys.update(load.acknowledged)
        check_content(released, cluster.endpoint, load, cluster.tools)
        assert cluster.settings() == settings
        cluster.check_consumers(keys)
        cluster.check_places()
        if saved:
            cluster.check_restores(step, saved[-1])
        saved.append(cluster.save(step, keys))
        cluster.check_plan(changed)
        print(f"{step}: {len(keys)} writes, none lost")
    cluster.check_restores("first", saved[0])
    cluster.check_restores("last", saved[-1])
