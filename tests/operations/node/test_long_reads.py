"""Large reads of every kind run as long work and return everything. Small queries do not wait for them."""

import json
import re

import pytest

from support.meridian import call, create_table, get, insist, playground

ITEMS = 1500
LARGE = [{"id": {"S": f"large-{number}"}} for number in range(3)]


def count(node, histogram):
    found = re.search(rf"(?m)^{histogram}_count (\d+)", get(f"{node['admin']}/metrics"))
    return int(found[1]) if found else 0


def fill(endpoint):
    stream = {"StreamEnabled": True, "StreamViewType": "NEW_IMAGE"}
    create_table(endpoint, "events", StreamSpecification=stream)
    puts = [{"PutRequest": {"Item": {"id": {"S": str(number)}}}} for number in range(ITEMS)]
    for start in range(0, ITEMS, 25):
        left = {"events": puts[start : start + 25]}
        while left:
            left = insist(endpoint, "BatchWriteItem", {"RequestItems": left})["UnprocessedItems"]
    create_table(endpoint, "documents")
    for key in LARGE:
        insist(endpoint, "PutItem", {"TableName": "documents", "Item": key | {"v": {"S": "x" * 200_000}}})


def stream_records(endpoint):
    def streams(operation, **body):
        return call(endpoint, operation, body, service="DynamoDBStreams")

    arn = call(endpoint, "DescribeTable", {"TableName": "events"})["Table"]["LatestStreamArn"]
    records = []
    for shard in streams("DescribeStream", StreamArn=arn)["StreamDescription"]["Shards"]:
        start = {"StreamArn": arn, "ShardId": shard["ShardId"], "ShardIteratorType": "TRIM_HORIZON"}
        iterator = streams("GetShardIterator", **start)["ShardIterator"]
        records += streams("GetRecords", ShardIterator=iterator)["Records"]
    return records


@pytest.mark.ci
def test_long_reads(program, folder):
    shape = ("--regions", "us-east-1", "--nodes-per-region", 1, "--partitions", 2)
    with playground(program, f"{folder}/play", *shape) as running:
        node = json.loads(running.line)["regions"][0]["nodes"][0]
        endpoint = node["endpoint"]
        fill(endpoint)

        def ask(operation, **body):
            return insist(endpoint, operation, body)

        one = {"KeyConditionExpression": "id = :id", "ExpressionAttributeValues": {":id": {"S": "7"}}}
        assert ask("Query", TableName="events", **one)["Count"] == 1
        assert ask("Scan", TableName="events", Limit=100)["Count"] == 100
        assert count(node, "meridian_long_read_wait_seconds") == 0

        for name, read in {
            "Scan": lambda: ask("Scan", TableName="events")["Items"],
            "PartiQL": lambda: ask("ExecuteStatement", Statement="SELECT id FROM events")["Items"],
            "GetRecords": lambda: stream_records(endpoint),
        }.items():
            before = count(node, "meridian_long_read_wait_seconds")
            assert len(read()) >= ITEMS and count(node, "meridian_long_read_wait_seconds") > before, name

        gets = [{"TableName": "documents", "Key": key} for key in LARGE]
        select = [{"Statement": "SELECT * FROM documents WHERE id = ?", "Parameters": [LARGE[0]["id"]]}]
        for operation, body in {
            "GetItem": gets[0],
            "BatchGetItem": {"RequestItems": {"documents": {"Keys": LARGE}}},
            "TransactGetItems": {"TransactItems": [{"Get": one} for one in gets]},
            "BatchExecuteStatement": {"Statements": select},
            "ExecuteTransaction": {"TransactStatements": select},
        }.items():
            before = count(node, "meridian_long_work_wait_seconds")
            assert "x" * 200_000 in json.dumps(ask(operation, **body)), operation
            assert count(node, "meridian_long_work_wait_seconds") > before, operation
