"""Reading the head of a queue costs the same however many jobs have passed through it."""

import contextlib
import http.client
import json
import time

import pytest

from support.figures import Figures
from support.meridian import cpu_seconds, create_table, playground
from support.servers import add_replica

SORTED = {
    "AttributeDefinitions": [
        {"AttributeName": "id", "AttributeType": "S"},
        {"AttributeName": "job", "AttributeType": "N"},
    ],
    "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}, {"AttributeName": "job", "KeyType": "RANGE"}],
}
HEAD = {
    "TableName": "jobs",
    "Limit": 1,
    "KeyConditionExpression": "id = :id",
    "ExpressionAttributeValues": {":id": {"S": "queue"}},
}


def ask(link, operation, body):
    link.request("POST", "/", json.dumps(body).encode(), {"X-Amz-Target": f"DynamoDB_20120810.{operation}"})
    response = link.getresponse()
    assert response.status == 200, response.read()
    return json.loads(response.read())


def write(link, kind, member, numbers):
    keys = [{"id": {"S": "queue"}, "job": {"N": str(number)}} for number in numbers]
    left = {"jobs": [{kind: {member: key}} for key in keys]}
    while left:
        left = ask(link, "BatchWriteItem", {"RequestItems": left})["UnprocessedItems"]


def head_ms(link, pid):
    """The node's CPU time per query in the last of three seconds."""
    for seconds in 2, 1:
        before, end, queries = cpu_seconds(pid), time.monotonic() + seconds, 0
        while time.monotonic() < end:
            queries += ask(link, "Query", HEAD)["Count"]
    return (cpu_seconds(pid) - before) / queries * 1000


@pytest.mark.soak(minutes=4)
@pytest.mark.parametrize("regions", ["a", "a,b"])
def test_queue(program, folder, regions, jobs=1_000_000, factor=3):
    shape = ("--regions", regions, "--nodes-per-region", 1)
    with Figures() as figures, playground(program, folder, *shape) as running:
        node = json.loads(running.line)["regions"][0]["nodes"][0]
        create_table(node["endpoint"], "jobs", **SORTED)
        if "b" in regions:
            add_replica(node["endpoint"], "b", "jobs")
        address = node["endpoint"].removeprefix("http://")
        with contextlib.closing(http.client.HTTPConnection(address, timeout=30)) as link:
            write(link, "PutRequest", "Item", [jobs])
            first = head_ms(link, node["pid"])
            print(f"at first: {first * 1000:.0f} µs")
            for done in range(25, jobs + 1, 25):
                write(link, "PutRequest", "Item", range(done - 25, done))
                write(link, "DeleteRequest", "Key", range(done - 25, done))
                if done % 500 == 0:
                    ask(link, "Query", HEAD)
                if done in (jobs // 10, jobs):
                    cost = head_ms(link, node["pid"])
                    figures.check(f"after {done} jobs", cost * 1000, factor * first * 1000, "µs")
