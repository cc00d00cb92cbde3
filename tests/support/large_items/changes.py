"""Reads the records of streams and triggers into the form in which a ledger lists changes."""

import collections
from collections.abc import Iterable
from typing import NamedTuple

from support.large_items.client import Client
from support.large_items.items import Key, summary


class Change(NamedTuple):
    event_id: str
    # Only the records of a trigger name their stream.
    stream_arn: str
    key: Key
    old: dict | None
    new: dict | None

    @classmethod
    def of(cls, record: dict) -> "Change":
        change = record["dynamodb"]
        old, new = summary(change.get("OldImage")), summary(change.get("NewImage"))
        return cls(record["eventID"], record.get("eventSourceARN", ""), Key.of(change["Keys"]), old, new)


def by_key(changes: Iterable[Change]) -> dict[Key, list[tuple]]:
    """Omits the records that change nothing, which a repeated write may cause."""
    found = collections.defaultdict(list)
    for change in changes:
        if change.old != change.new:
            found[change.key].append((change.old, change.new))
    return found


def delivered(changes: list[Change], table: str) -> dict[Key, list[tuple]]:
    """A trigger delivers at least once, so this omits the repetitions of an event."""
    own = (change for change in list(changes) if f":table/{table}/stream/" in change.stream_arn)
    return by_key({change.event_id: change for change in own}.values())


class StreamReader:
    """Reads a stream from its start, and each shard only after its parent."""

    def __init__(self, client: Client, endpoint: str, arn: str):
        self.client, self.endpoint, self.arn = client, endpoint, arn
        self.changes: list[Change] = []
        self.iterators: dict[str, str] = {}
        self.finished: set[str] = set()

    def ask(self, operation: str, **request) -> dict:
        return self.client.ask(self.endpoint, operation, request, service="DynamoDBStreams")

    def read_on(self) -> dict[Key, list[tuple]]:
        """Returns all changes that have been read so far."""
        shards = self.ask("DescribeStream", StreamArn=self.arn)["StreamDescription"]["Shards"]
        listed = {shard["ShardId"] for shard in shards}
        for shard in shards:
            unfinished = listed - self.finished
            if shard["ShardId"] in unfinished and shard.get("ParentShardId") not in unfinished:
                self.read_shard(shard["ShardId"])
        return by_key(self.changes)

    def read_shard(self, shard: str) -> None:
        if shard not in self.iterators:
            start = {"StreamArn": self.arn, "ShardId": shard, "ShardIteratorType": "TRIM_HORIZON"}
            self.iterators[shard] = self.ask("GetShardIterator", **start)["ShardIterator"]
        while True:
            page = self.ask("GetRecords", ShardIterator=self.iterators[shard])
            self.changes += map(Change.of, page["Records"])
            if not page.get("NextShardIterator"):
                self.finished.add(shard)
                return
            self.iterators[shard] = page["NextShardIterator"]
            if not page["Records"]:
                return
