"""On a cluster that requires its secret and access keys, `key create` gives exactly the use of some tables,
`protect` adds a replica that never serves without the table's policy, and `rewind` and the backups on request
need no region. Repeating a command is safe.
"""

import json
import pathlib
import secrets
import shlex
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import boto3
import pytest
from botocore.exceptions import ClientError

from support.meridian import until
from support.servers import INDEX, servers_of

DENIED = "AccessDeniedException"
KEY = {"id": {"S": "1"}}
ITEM = KEY | {"writer": {"S": "w"}}
PROTECT = ("protect", "orders", "--regions", "all", "--rto", "10s", "--rpo", "2s")


def secret_file(folder, name):
    path = pathlib.Path(folder, name)
    path.touch(mode=0o600)
    path.write_text(secrets.token_hex(32))
    return str(path)


def error_of(operation, **body):
    try:
        operation(**body)
    except ClientError as error:
        return error.response["Error"]["Code"]
    return None


class Secured:
    """The regions `r` and `s`, which `Cluster.start` cannot start because it signs no request."""

    def __init__(self, program, folder, held):
        self.program, self.folder = program, folder
        secret = secret_file(folder, "secret")
        settings = f"""require_access_keys = true
archive_dir = "{folder}/archive"
archive_key_file = "{secret_file(folder, "archive.key")}"
"""
        servers, _ = servers_of(folder, f'cluster_secret_file = "{secret}"', ("r", "s"), 1, settings)
        for server in servers:
            held.callback(server.stop)
            server.start(program)
        self.tools = ["--cluster", f"{folder}/cluster.json", "--cluster-secret-file", secret]
        until(
            "it is initialized", lambda: self.run("admin", "cluster", "init", "--nodes", "6").returncode == 0
        )
        for server in servers:
            until(f"{server.path} is ready", server.is_ready)
        regions = json.loads(pathlib.Path(folder, "cluster.json").read_text())["regions"]
        self.endpoints = {region["name"]: region["endpoints"][0] for region in regions}

    def run(self, *words):
        command = [self.program, *words, *self.tools]
        done = subprocess.run(command, text=True, capture_output=True, stdin=subprocess.DEVNULL)
        done.stderr = " ".join(done.stderr.split())
        return done

    def json(self, *words):
        done = self.run(*words, "--output", "json")
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)

    def client(self, key, region, service="dynamodb"):
        client = boto3.client(
            service,
            endpoint_url=self.endpoints[region],
            region_name=region,
            aws_access_key_id=key["access_key_id"],
            aws_secret_access_key=key["secret_access_key"],
        )
        listing = client.list_tables if service == "dynamodb" else client.list_streams
        until("the key is known", lambda: error_of(listing) in (None, DENIED))
        return client

    def owner(self):
        document = pathlib.Path(self.folder, "all.json")
        statement = {"Effect": "Allow", "Action": "dynamodb:*", "Resource": "*"}
        document.write_text(json.dumps({"Version": "2012-10-17", "Statement": statement}))
        self.json("admin", "user", "add", "owner")
        assert "has no policy" in self.run("admin", "key", "add", "owner").stderr
        self.json("admin", "policy", "put", "all", str(document), "--user", "owner")
        return self.json("admin", "key", "add", "owner")


def create_table(client, name, **more):
    schema = [{"AttributeName": "id", "KeyType": "HASH"}]
    client.create_table(TableName=name, KeySchema=schema, BillingMode="PAY_PER_REQUEST", **INDEX, **more)
    until("it is active", lambda: client.describe_table(TableName=name)["Table"]["TableStatus"] == "ACTIVE")


def protect_while_scanning(cluster, client):
    """Returns the outcomes of the scans that the new region received meanwhile."""
    outcomes = set()
    with ThreadPoolExecutor() as pool:
        protecting = pool.submit(cluster.json, *PROTECT)
        while not protecting.done():
            outcomes.add(error_of(client.scan, TableName="orders"))
        assert protecting.result()["tables"][0]["recovery_days"] == {"r": 35, "s": 35}
    until("the replica refuses scans", lambda: error_of(client.scan, TableName="orders") == DENIED)
    return outcomes


def check_key(cluster, key, region):
    client, streams = cluster.client(key, region), cluster.client(key, region, "dynamodbstreams")
    orders = {"TableName": "orders"}
    client.put_item(**orders, Item=ITEM)
    assert client.get_item(**orders, Key=KEY, ConsistentRead=True)["Item"] == ITEM
    client.batch_write_item(RequestItems={"orders": [{"PutRequest": {"Item": ITEM}}]})
    client.batch_get_item(RequestItems={"orders": {"Keys": [KEY]}})
    check = orders | {"Key": {"id": {"S": "none"}}, "ConditionExpression": "attribute_not_exists(id)"}
    client.transact_write_items(TransactItems=[{"Put": orders | {"Item": ITEM}}, {"ConditionCheck": check}])
    client.transact_get_items(TransactItems=[{"Get": orders | {"Key": KEY}}])
    client.execute_statement(Statement="UPDATE orders SET writer = 'w' WHERE id = '1'")
    condition = {"KeyConditionExpression": "writer = :w", "ExpressionAttributeValues": {":w": {"S": "w"}}}
    until(
        "the index serves",
        lambda: error_of(client.query, **orders, IndexName="by-writer", **condition) is None,
    )
    stream = {"StreamArn": client.describe_table(**orders)["Table"]["LatestStreamArn"]}
    streams.list_streams(**orders)
    shard = until("a shard exists", lambda: streams.describe_stream(**stream)["StreamDescription"]["Shards"])[
        0
    ]
    start = streams.get_shard_iterator(**stream, ShardId=shard["ShardId"], ShardIteratorType="TRIM_HORIZON")
    streams.get_records(ShardIterator=start["ShardIterator"])
    for operation, body in [
        (client.get_item, {"TableName": "payroll", "Key": KEY}),
        (client.describe_table, {"TableName": "payroll"}),
        (client.execute_statement, {"Statement": "SELECT * FROM payroll"}),
        (client.list_tables, {}),
        (client.delete_table, orders),
        (client.update_table, orders | {"DeletionProtectionEnabled": False}),
        (client.create_backup, orders | {"BackupName": "mine"}),
        (streams.list_streams, {}),
    ]:
        assert error_of(operation, **body) == DENIED, (region, operation.__name__)


def check_repetitions(cluster, key):
    assert cluster.json(*PROTECT)["steps"] == []
    weaker = cluster.json("protect", "orders", "--regions", "r", "--rto", "1m", "--recovery-days", "1")
    assert weaker["steps"] == [] and len(weaker["notes"]) == 4, weaker
    assert weaker["tables"][0]["objective"] == {"rto_ms_max": 10_000, "rpo_ms_max": 2000}
    assert "strong table" in cluster.run("protect", "orders", "--rpo", "0").stderr
    printed = cluster.run("key", "create", "shop", "--tables", "orders*").stdout
    exports = [shlex.split(line)[1] for line in printed.splitlines() if line.startswith("  export ")]
    assert dict(one.split("=", 1) for one in exports)["AWS_ACCESS_KEY_ID"] != key["access_key_id"]
    assert all(len(line) <= 100 for line in printed.splitlines()), printed
    policies = cluster.json("admin", "policy", "show", "tables", "--user", "shop")
    assert "changes no existing user" in cluster.run("key", "create", "shop", "--tables", "*").stderr
    assert cluster.json("admin", "policy", "show", "tables", "--user", "shop") == policies


def check_rewind(cluster, client):
    def exists():
        return "Item" in client.get_item(TableName="orders", Key=KEY, ConsistentRead=True)

    def has_window():
        rows = cluster.json("admin", "backup", "status")["tables"]
        return all(" UTC to " in row["restorable"] for row in rows if row["table"] == "orders")

    until("both regions have a history", has_window)
    time.sleep(2)
    before = time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime())
    client.delete_item(TableName="orders", Key=KEY)
    assert "The earliest time is" in cluster.run("rewind", "orders", "--to", "1h ago").stderr
    assert "meridian protect payroll" in cluster.run("rewind", "payroll", "--to", "1s").stderr
    preview = cluster.run("rewind", "orders", "--to", before, "--dry-run").stdout
    assert "would recreate 1 item" in " ".join(preview.split()) and not exists()
    undo = cluster.json("rewind", "orders", "--to", before)["undo"]
    until("the item is back", exists)
    subprocess.run([cluster.program, *shlex.split(undo)[1:], "--yes"], check=True)
    until("the rewind is undone", lambda: not exists())


def check_backups(cluster):
    def payroll():
        rows = cluster.json("admin", "backup", "status")["tables"]
        return next(row["restorable"] for row in rows if row["table"] == "payroll")

    assert payroll() == "unprotected"
    assert cluster.json("admin", "backup", "create", "payroll")["region"] == "r"
    until("the backup is listed", lambda: payroll() == "only from its backups")
    plan = pathlib.Path(cluster.folder, "plan.toml")
    # Both regions have written. If the responsibility moved during the run, each would take a backup.
    settings = 'name = "all"\ntables = ["*"]\nregion = "r"\nschedules = ["@yearly"]\n'
    plan.write_text(settings + "retention = { last = 2 }\n")
    cluster.json("admin", "backup", "plan", "apply", str(plan))
    taken = cluster.json("admin", "backup", "plan", "run", "all")["backups"]
    assert sorted(backup["table"] for backup in taken) == ["orders", "payroll"]
    assert cluster.json("admin", "backup", "status")["plans"][0]["next_run"].endswith("-01-01 00:00:00 UTC")


@pytest.mark.soak(minutes=2)
def test_protect_with_only_the_cluster_secret(program, folder, held):
    cluster = Secured(program, folder, held)
    refusal = cluster.run("admin", "key", "add", "nobody").stderr
    assert refusal.startswith("error: there is no user nobody"), refusal
    owner_key = cluster.owner()
    owner = cluster.client(owner_key, "r")
    no_scans = {
        "Effect": "Deny",
        "Principal": "*",
        "Action": "dynamodb:Scan",
        "Resource": "arn:aws:dynamodb:r:000000000000:table/orders",
    }
    policy = json.dumps({"Version": "2012-10-17", "Statement": [no_scans]})
    create_table(owner, "orders", ResourcePolicy=policy, DeletionProtectionEnabled=True)
    create_table(owner, "payroll")
    owner.put_item(TableName="orders", Item=ITEM)

    key = cluster.json("key", "create", "shop", "--tables", "orders*")
    assert key["warnings"] == []
    assert len(cluster.json(*PROTECT, "--dry-run")["plan"]["steps"]) == 3
    outcomes = protect_while_scanning(cluster, cluster.client(key, "s"))
    assert outcomes <= {"ResourceNotFoundException", DENIED}, "the replica served without its policy"
    assert cluster.client(owner_key, "s").describe_table(TableName="orders")["Table"][
        "DeletionProtectionEnabled"
    ]
    for region in "rs":
        check_key(cluster, key, region)
    check_repetitions(cluster, key)
    check_rewind(cluster, owner)
    check_backups(cluster)
