"""Splits by load, and splits of a table that the previous release created."""

import contextlib
import http.client
import json
import random
import subprocess
import time
import urllib.parse
from concurrent.futures import ProcessPoolExecutor

import pytest

from support.meridian import (
    Running,
    call,
    create_table,
    free_base_port,
    insist,
    insist_on_table,
    playground,
    put,
    until,
)

ONE_REGION = ["--regions", "a", "--nodes-per-region", 3]


def admin(program, folder, *words):
    command = [program, "admin", "--cluster", folder / "cluster.json", "--output", "json", *words]
    return json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)


def endpoint_of(running):
    return json.loads(running.line)["regions"][0]["endpoints"][0]


def write_for(endpoint, table, sort_keys, seconds):
    """Writes items of one partition key, and returns their number."""
    place, written = urllib.parse.urlparse(endpoint).netloc, 0
    headers, end = {"X-Amz-Target": "DynamoDB_20120810.PutItem"}, time.monotonic() + seconds
    with contextlib.ExitStack() as stack:
        connections = [http.client.HTTPConnection(place, timeout=60) for _ in range(48)]
        for connection in connections:
            stack.callback(connection.close)
        while time.monotonic() < end:
            for connection in connections:
                item = {"id": {"S": "hot"}, "at": {"N": str(random.randrange(sort_keys))}}
                item["v"] = {"N": str(random.randrange(10**9))}
                connection.request("POST", "/", json.dumps({"TableName": table, "Item": item}), headers)
            for connection in connections:
                response = connection.getresponse()
                response.read()
                written += response.status == 200
    return written


@pytest.mark.soak(minutes=4)
def test_a_hot_partition_key_spreads_and_a_hot_item_does_not(program, folder, seconds=75):
    names = [{"AttributeName": "id", "AttributeType": "S"}, {"AttributeName": "at", "AttributeType": "N"}]
    keys = [{"AttributeName": "id", "KeyType": "HASH"}, {"AttributeName": "at", "KeyType": "RANGE"}]
    with playground(program, folder, *ONE_REGION, "--no-console") as running, ProcessPoolExecutor(1) as pool:
        endpoint = endpoint_of(running)

        def listed(table):
            return admin(program, folder, "partition", "list", table)["partitions"]

        for table in ["item", "collection"]:
            create_table(endpoint, table, AttributeDefinitions=names, KeySchema=keys)
        rate = write_for(endpoint, "item", 1, seconds) / seconds
        print(f"one item: {rate:.0f} writes per second")
        if rate < 2200:
            pytest.skip("this machine does not reach split_requests_per_second")
        assert len(listed("item")) == 4

        def leaders_under_load():
            load = pool.submit(write_for, endpoint, "collection", 10**9, 15)
            time.sleep(12)
            leaders = {row["leader"] for row in listed("collection") if row["requests_per_s"]}
            load.result()
            return leaders

        began = time.monotonic()
        until("several nodes lead the collection", lambda: len(leaders_under_load()) > 1, 300)
        print(f"one partition key: spread after {time.monotonic() - began:.0f} s")


def sizes(endpoint, table):
    """The length of each item's value."""
    found, request = {}, {"TableName": table, "ConsistentRead": True}
    while True:
        page = insist(endpoint, "Scan", request)
        found |= {item["id"]["S"]: len(item["v"]["S"]) for item in page["Items"]}
        if "LastEvaluatedKey" not in page:
            return found
        request["ExclusiveStartKey"] = page["LastEvaluatedKey"]


def fill(endpoint, size):
    """Writes all items, and returns a time at which they can be restored."""
    for number in range(200):
        put(endpoint, "old", f"item-{number}", size=size, ask=insist)
    at = int(time.time()) + 2

    def is_restorable():
        described = call(endpoint, "DescribeContinuousBackups", {"TableName": "old"})
        window = described["ContinuousBackupsDescription"]["PointInTimeRecoveryDescription"]
        return window.get("LatestRestorableDateTime", 0) >= at

    until("the writes are archived", is_restorable, 120)
    return at


def stream_sizes(endpoint, arn):
    """The lengths that each item's value has had, reading parents before their children."""

    def ask(operation, body):
        return call(endpoint, operation, body, service="DynamoDBStreams")

    history = {}
    for shard in ask("DescribeStream", {"StreamArn": arn})["StreamDescription"]["Shards"]:
        start = {"StreamArn": arn, "ShardId": shard["ShardId"], "ShardIteratorType": "TRIM_HORIZON"}
        for record in ask("GetRecords", ask("GetShardIterator", start))["Records"]:
            item = record["dynamodb"]["NewImage"]
            history.setdefault(item["id"]["S"], []).append(len(item["v"]["S"]))
    return history


@pytest.mark.soak(minutes=1)
def test_a_table_of_the_previous_release_splits_and_restores(program, released, folder):
    words = ["playground", "--base-port", free_base_port(), "--data-dir", folder, "--output", "json"]
    with Running(released, *words, *ONE_REGION) as running:
        endpoint = endpoint_of(running)
        stream = {"StreamEnabled": True, "StreamViewType": "NEW_IMAGE"}
        create_table(endpoint, "old", StreamSpecification=stream)
        recovery = {"PointInTimeRecoverySpecification": {"PointInTimeRecoveryEnabled": True}}
        insist(endpoint, "UpdateContinuousBackups", {"TableName": "old", **recovery})
        times = {1000: fill(endpoint, 1000)}
    with Running(program, *words, "--split-bytes", 16384, "--no-console"):

        def partitions():
            return admin(program, folder, "partition", "list", "old")["partitions"]

        times[1001] = fill(endpoint, 1001)
        until("the table splits before the upgrade is finalized", lambda: len(partitions()) > 4, 120)
        admin(program, folder, "upgrade", "finalize")
        until("the table has split twice", lambda: len(partitions()) >= 16, 120)
        times[1002] = fill(endpoint, 1002)
        for size, at in times.items():
            name = f"restored-{size}"
            restore = {"SourceTableName": "old", "TargetTableName": name, "RestoreDateTime": at}
            insist_on_table(endpoint, "RestoreTableToPointInTime", restore)
            described = lambda name=name: call(endpoint, "DescribeTable", {"TableName": name})["Table"]
            until(f"{name} is active", lambda state=described: state()["TableStatus"] == "ACTIVE", 120)
            assert sizes(endpoint, name) == {f"item-{number}": size for number in range(200)}
        arn = call(endpoint, "DescribeTable", {"TableName": "old"})["Table"]["LatestStreamArn"]
        assert stream_sizes(endpoint, arn) == {f"item-{number}": list(times) for number in range(200)}
