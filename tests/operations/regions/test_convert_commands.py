"""`protect --rpo 0`, `admin table revert` and `admin table convert` change filled tables that have time to
live and a local index.
"""

import subprocess
import time

import pytest

from support.meridian import create_table, has, insist, put, until
from support.servers import TABLE, Cluster

REGIONS = ("r", "s", "t")
ITEMS = 20
EVENTS = {
    "AttributeDefinitions": [{"AttributeName": name, "AttributeType": "S"} for name in ("id", "at", "kind")],
    "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}, {"AttributeName": "at", "KeyType": "RANGE"}],
    "LocalSecondaryIndexes": [
        {
            "IndexName": "by-kind",
            "KeySchema": [
                {"AttributeName": "id", "KeyType": "HASH"},
                {"AttributeName": "kind", "KeyType": "RANGE"},
            ],
            "Projection": {"ProjectionType": "ALL"},
        }
    ],
}


def add_event(endpoint, kind, expires_in_s):
    item = {"id": {"S": "1"}, "at": {"S": kind}, "kind": {"S": kind}}
    item["expires"] = {"N": str(int(time.time()) + expires_in_s)}
    insist(endpoint, "PutItem", {"TableName": "events", "Item": item})


def kinds(endpoint):
    query = {
        "TableName": "events",
        "IndexName": "by-kind",
        "ConsistentRead": True,
        "KeyConditionExpression": "id = :id",
        "ExpressionAttributeValues": {":id": {"S": "1"}},
    }
    return [item["kind"]["S"] for item in insist(endpoint, "Query", query)["Items"]]


@pytest.mark.soak(minutes=2)
def test_filled_tables_become_strong_and_regional(program, folder, held):
    key = folder / "archive.key"
    key.touch(mode=0o600)
    key.write_text("ab" * 32)
    archive = f'archive_dir = "{folder}/archive"\narchive_key_file = "{key}"'
    cluster = Cluster.start(program, folder, held, regions=REGIONS, node_settings=archive)
    nodes = cluster.admin(program, "status")["nodes"]
    r, s, t = (f"http://{next(it['client'] for it in nodes if it['region'] == name)}" for name in REGIONS)

    def run(*words):
        return subprocess.run([program, *words, *cluster.tools], text=True, capture_output=True)

    def described(endpoint, table):
        return insist(endpoint, "DescribeTable", {"TableName": table})["Table"]

    create_table(r, "accounts")
    create_table(r, "events", **EVENTS)
    expiry = {"Enabled": True, "AttributeName": "expires"}
    insist(r, "UpdateTimeToLive", {"TableName": "events", "TimeToLiveSpecification": expiry})
    insist(r, "UpdateTable", {"TableName": "accounts", "DeletionProtectionEnabled": True})
    for number in range(ITEMS):
        put(r, "accounts", str(number), ask=insist)
    add_event(r, "before", 3600)

    refused = run("protect", TABLE, "--rpo", "0", "--yes")
    assert refused.returncode == 1 and "only one copy" in " ".join(refused.stderr.split()), refused.stderr
    protect = ("protect", "accounts", "events", "--rpo", "0")
    plan = " ".join(run(*protect, "--dry-run").stdout.split())
    assert "Make accounts and events strong in r, s and t" in plan and "longer than now" in plan, plan
    assert f"will be refused: {TABLE}." in plan, plan
    done = run(*protect, "--yes")
    assert done.returncode == 0 and "accounts is strong in r, s and t" in done.stdout, done
    assert "Nothing was changed" in run(*protect, "--yes").stdout
    assert described(s, "accounts")["DeletionProtectionEnabled"]
    add_event(s, "after", 3600)
    add_event(t, "expired", -1)
    until("the item has left the index", lambda: kinds(t) == ["after", "before"])

    revert = ("table", "revert", "accounts,events", "--in", "s")
    assert "protected against deletion" in " ".join(run("admin", *revert).stderr.split())
    for endpoint in r, t:
        insist(endpoint, "UpdateTable", {"TableName": "accounts", "DeletionProtectionEnabled": False})
    assert cluster.admin(program, *revert)["is_complete"]
    until("the other regions have left", lambda: "Replicas" not in described(s, "accounts"))
    convert = ("table", "convert", "accounts,events", "--in", "s", "--replicas", "r", "--witness", "t")
    until("the tables are strong again", lambda: run("admin", *convert).returncode == 0, 180)
    until("r has all items", lambda: all(has(r, "accounts", str(number)) for number in range(ITEMS)))
    assert kinds(r) == ["after", "before"]
