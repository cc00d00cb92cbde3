"""The shard ids, sequence numbers and iterators that an earlier release issued continue without a gap after
the upgrade, and across the first rollover.
"""

import subprocess

import pytest

from support.meridian import call, create_table, insist, put, until
from support.region import Region
from support.triggers import STREAM, TABLE


@pytest.mark.soak
@pytest.mark.requires("faketime")
def test_checkpoints_continue(released, program, folder, held, monkeypatch):
    region = Region(released, folder / "region", held, "")
    create_table(region.endpoint, TABLE, **STREAM)
    arn = insist(region.endpoint, "DescribeTable", {"TableName": TABLE})["Table"]["LatestStreamArn"]
    written, received, checkpoints, iterators = [], [], {}, {}

    def ask(operation, **body):
        return until(operation, lambda: call(region.endpoint, operation, body, service="DynamoDBStreams"))

    def write():
        for _ in range(40):
            written.append(str(len(written)))
            put(region.endpoint, TABLE, written[-1], ask=insist)

    def read(limit):
        shards = ask("DescribeStream", StreamArn=arn)["StreamDescription"]["Shards"]
        for shard in (it["ShardId"] for it in shards):
            if not iterators.get(shard):
                start = checkpoints.get(shard, {"ShardIteratorType": "TRIM_HORIZON"})
                response = ask("GetShardIterator", StreamArn=arn, ShardId=shard, **start)
                iterators[shard] = response["ShardIterator"]
            page = ask("GetRecords", ShardIterator=iterators[shard], Limit=limit)
            iterators[shard] = page.get("NextShardIterator")
            for record in (it["dynamodb"] for it in page["Records"]):
                received.append(record["Keys"]["id"]["S"])
                number = record["SequenceNumber"]
                checkpoints[shard] = {"ShardIteratorType": "AFTER_SEQUENCE_NUMBER", "SequenceNumber": number}

    write()
    # Releases before 0.3.0 refuse this.
    region.run("partition", "split", TABLE)
    write()
    read(2)
    old_shards, region.program = set(iterators), program
    for server in region.servers:
        server.replace(program)
    until("it is finalized", lambda: region.run("upgrade", "finalize").returncode == 0)
    write()
    read(2)
    assert set(iterators) == old_shards
    log = lambda: "".join(it.read_text() for it in region.folder.glob("node-*.log"))
    until("the rollover is enabled", lambda: "shard_rollover_enabled" in log())

    region.kill()
    library = subprocess.check_output(["faketime", "-m", "now", "printenv", "LD_PRELOAD"], text=True).strip()
    with monkeypatch.context() as later:
        later.setenv("LD_PRELOAD", library)
        later.setenv("FAKETIME", "+5h")
        later.setenv("FAKETIME_DONT_FAKE_MONOTONIC", "1")
        for server in region.servers:
            server.start(program)
    until("all are ready", lambda: all(server.is_ready() for server in region.servers))
    write()
    iterators.clear()
    read(1000)
    assert sorted(received) == sorted(written)
    assert {shard for shard, iterator in iterators.items() if not iterator} == old_shards
