"""What a fleet sends. Requests are encoded in advance, so that a call costs the client little."""

import collections
import dataclasses
import enum
import json
import random
import re

from support.servers import TABLE

KEYS = 10_000
VALUE_BYTES = 100
COUNTERS = 200
NUMBER = re.compile(rb'"N": ?"(\d+)"')


class Outcome(enum.IntEnum):
    """How an attempt ended."""

    SERVED = enum.auto()
    THROTTLED = enum.auto()
    # HTTP 503, which promises that the request had no effect.
    UNAVAILABLE = enum.auto()
    # Another server error, or a connection that broke.
    UNKNOWN = enum.auto()
    TIMED_OUT = enum.auto()
    # The client's pool had no free connection in time, so nothing was sent.
    POOL_FULL = enum.auto()
    # Any other response. It fails the test, because all requests are valid.
    REJECTED = enum.auto()


def encode(operation: str, **parameters: object) -> bytes:
    body = json.dumps({"TableName": TABLE, **parameters})
    head = [
        "POST / HTTP/1.1",
        "Host: localhost",
        "Content-Type: application/x-amz-json-1.0",
        f"X-Amz-Target: DynamoDB_20120810.{operation}",
        f"Content-Length: {len(body)}",
    ]
    return "\r\n".join([*head, "", body]).encode()


def key(number: int) -> dict:
    return {"id": {"S": f"key-{number}"}}


class Workload:
    """Each call sends one of `requests`, chosen at random."""

    def __init__(self, requests: list[bytes]) -> None:
        self.requests = requests

    def choose(self) -> int:
        return int(random.random() * len(self.requests))

    def record(self, request: int, outcome: Outcome, body: bytes) -> None:
        """Is called at the end of every attempt, with the position of its request."""


def puts() -> Workload:
    value = {"v": {"S": "x" * VALUE_BYTES}}
    return Workload([encode("PutItem", Item=key(number) | value) for number in range(KEYS)])


def puts_and_gets() -> Workload:
    """Half of the calls are strongly consistent reads."""
    gets = [encode("GetItem", Key=key(number), ConsistentRead=True) for number in range(KEYS)]
    return Workload(puts().requests + gets)


@dataclasses.dataclass
class Account:
    """The attempts to increment one counter."""

    # The new value that each acknowledged attempt returned.
    acknowledged: list[int] = dataclasses.field(default_factory=list)
    refused: int = 0
    unknown: int = 0

    def violation(self, final: int) -> str | None:
        """Why the counter cannot have this value in the end, if so."""
        count = len(self.acknowledged)
        if not count <= final <= count + self.unknown:
            return f"is {final} after {count} acknowledged, {self.unknown} unknown and {self.refused} refused"
        # An unknown attempt that was applied could hide a lost update from the bounds.
        returned = collections.Counter(self.acknowledged)
        if repeated := [value for value, times in returned.items() if times > 1]:
            return f"returned {repeated[:5]} more than once"
        if final < max(self.acknowledged, default=0):
            return f"is {final} after it returned {max(self.acknowledged)}"
        return None


class Increments(Workload):
    """Increments the attribute `n` of `COUNTERS` items, and keeps a ledger of the attempts."""

    def __init__(self) -> None:
        update = {
            "UpdateExpression": "ADD n :one",
            "ExpressionAttributeValues": {":one": {"N": "1"}},
            "ReturnValues": "UPDATED_NEW",
        }
        super().__init__([encode("UpdateItem", Key=key(number), **update) for number in range(COUNTERS)])
        self.ledger = [Account() for _ in range(COUNTERS)]

    def record(self, request: int, outcome: Outcome, body: bytes) -> None:
        account = self.ledger[request]
        if outcome is Outcome.SERVED:
            account.acknowledged.append(int(NUMBER.search(body)[1]))
        elif outcome in (Outcome.UNKNOWN, Outcome.TIMED_OUT):
            account.unknown += 1
        elif outcome is not Outcome.POOL_FULL:
            account.refused += 1
