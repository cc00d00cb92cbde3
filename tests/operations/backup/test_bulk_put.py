"""A large bulk put whose leader is killed."""

import gzip
import json
import time

import pytest

from support.meridian import create_table, get, insist, until
from support.region import Region
from support.servers import TABLE, all_items

OBJECTS = 3
# In every thousand rows, one is invalid and one has a false condition.
PERIOD, INVALID, FALSE_CONDITION = 1000, 1, 2


def row(number):
    """The condition of a valid row holds only once, so a repeated write could be mistaken for a failure."""
    key = {"N" if number % PERIOD == INVALID else "S": str(number)}
    function = "attribute_exists" if number % PERIOD == FALSE_CONDITION else "attribute_not_exists"
    return json.dumps({"Item": {"id": key, "v": {"S": "x" * 50}}, "ConditionExpression": f"{function}(id)"})


def reported(bucket, kind):
    """The numbers of the rows in one kind of report."""
    files = bucket.glob(f"AWSDynamoDB/BulkOperation/*/output/{kind}/*.json.gz")
    lines = [line for file in files for line in gzip.decompress(file.read_bytes()).splitlines()]
    places = [json.loads(line)["itemLocation"] for line in lines]
    return sorted(place["itemIndex"] * OBJECTS + int(place["inputSourceArn"][-1]) for place in places)


def running_node(region):
    def counters(node):
        return {line for line in get(f"{node.admin}/metrics").splitlines() if "bulk_put_items" in line}

    before = {node: counters(node) for node in region.nodes}
    return until("a node writes items", lambda: [it for it in before if counters(it) != before[it]])[0]


@pytest.mark.soak(minutes=4)
def test_a_bulk_put_survives_a_leader_kill(program, folder, held, items=1_000_000):
    bucket = folder / "buckets" / "lake"
    (bucket / "in").mkdir(parents=True)
    parts = [range(first, items, OBJECTS) for first in range(OBJECTS)]
    for part in parts:
        with gzip.open(bucket / "in" / str(part.start), "wt", compresslevel=1) as file:
            file.writelines(f"{row(number)}\n" for number in part)
    region = Region(program, folder / "region", held, f'bucket_dir = "{bucket.parent}"\n', partitions=4)
    create_table(region.endpoint, TABLE)
    request = {
        "TableName": TABLE,
        "ClientToken": "once",
        # The operation must last long enough to be interrupted.
        "MaxWriteRequestUnits": max(1024, items // 15),
        "InputS3Configuration": {
            "S3Bucket": "lake",
            "InputFormat": "DYNAMODB_JSON",
            "InputCompressionType": "GZIP",
        },
        "OutputS3Configuration": {"S3Bucket": "lake", "OutputType": ["ERROR", "CONDITION_CHECK_FAILURE"]},
    }
    began, patience_s = time.monotonic(), 120 + items / 1000
    started = insist(region.endpoint, "StartBulkPutItems", request)["BulkOperationDescription"]

    def describe():
        operation = {"BulkOperationArn": started["BulkOperationArn"]}
        return insist(region.endpoint, "DescribeBulkOperation", operation)["BulkOperationDescription"]

    until("40 % are processed", lambda: describe()["ProcessedItemCount"] >= 0.4 * items, patience_s)
    leader = running_node(region)
    leader.process.kill()
    leader.process.wait()
    at_kill = describe()["ProcessedItemCount"]
    assert at_kill < items
    ended = until("the operation ends", lambda: "EndTime" in (it := describe()) and it, patience_s)
    print(f"{items} items in {time.monotonic() - began:.1f} s; the leader was killed after {at_kill}")

    invalid, false = (list(range(first, items, PERIOD)) for first in (INVALID, FALSE_CONDITION))
    assert ended["BulkOperationStatus"] == "COMPLETED_WITH_ERRORS", ended
    assert (ended["ProcessedItemCount"], ended["FailedItemCount"]) == (items, len(invalid))
    stored_bytes = sum(file.stat().st_size for file in (bucket / "in").iterdir())
    assert ended["ProcessedInputBytes"] == ended["TotalInputBytes"] == stored_bytes
    assert reported(bucket, "errors") == invalid
    assert reported(bucket, "condition-check-failures") == false
    (manifest,) = bucket.glob("AWSDynamoDB/BulkOperation/*/manifest-files.json")
    ranges = [json.loads(line)["processedRanges"] for line in manifest.read_text().splitlines()]
    assert ranges == [[[0, len(part) - 1]] for part in parts]
    expected = set(range(items)) - {*invalid, *false}
    assert not expected ^ set(map(int, all_items(region.endpoint)))
