"""Large items, their summaries, and a ledger of the states that each item has had."""

import base64
import collections
import contextlib
import itertools
import json
import random
import zlib
from collections.abc import Iterator
from typing import NamedTuple

# The limit of 409,600 bytes also covers the other attributes and the entry of the local index.
BODY_BYTES = 400_000
# What an element of `document` adds to the size of an item.
ELEMENT_BYTES = 28
REVISIONS = itertools.count(1)


class Key(NamedTuple):
    id: str
    part: str

    @classmethod
    def of(cls, item: dict) -> "Key":
        return cls(item["id"]["S"], item["part"]["S"])

    def attributes(self) -> dict:
        return {"id": {"S": self.id}, "part": {"S": self.part}}


def collection(identity: str, count: int, first: int = 0) -> list[Key]:
    """Keys that share a partition key, and therefore a partition."""
    return [Key(identity, f"{number:04}") for number in range(first, first + count)]


def scattered(prefix: str, count: int) -> list[Key]:
    return [Key(f"{prefix}-{number}", "0000") for number in range(count)]


def text() -> dict:
    """A random string, in which a compressor finds no repetition."""
    return {"S": base64.b64encode(random.randbytes(BODY_BYTES * 3 // 4)).decode()}


def document() -> dict:
    """A list of small maps, which takes far more memory and time to decode than a string."""
    elements = range(BODY_BYTES // ELEMENT_BYTES)
    return {"L": [{"M": {"n": {"N": str(n)}, "s": {"S": random.randbytes(8).hex()}}} for n in elements]}


def new_revision() -> dict:
    return {"revision": {"N": str(next(REVISIONS))}}


def new_item(key: Key, body: dict) -> dict:
    indexed = {"title": {"S": f"title-{key.part}"}, "artist": {"S": f"artist-{key.id}"}}
    return key.attributes() | indexed | new_revision() | {"body": body}


def summary(item: dict | None) -> dict | None:
    """The item with a checksum in the place of its body."""
    if item is None or "body" not in item:
        return item
    content = item["body"].get("S") or json.dumps(item["body"], sort_keys=True)
    return item | {"body": zlib.crc32(content.encode())}


class Ledger:
    """The summaries that each item has had. `None` stands for an absent item."""

    def __init__(self):
        self.history: dict[Key, list[dict | None]] = collections.defaultdict(lambda: [None])
        # The keys of failed writes. Comparisons omit them, so that one failure does not fail later phases.
        self.unknown: set[Key] = set()

    @contextlib.contextmanager
    def recording(self, states: dict[Key, dict | None]) -> Iterator[None]:
        """Surrounds the requests that give items these states."""
        for key, state in states.items():
            if self.history[key][-1] != state:
                self.history[key].append(state)
        try:
            yield
        except BaseException:
            self.unknown.update(states)
            raise

    def items(self) -> dict[Key, dict]:
        return {key: states[-1] for key, states in self.history.items() if states[-1]}

    def changes(self) -> dict[Key, list[tuple]]:
        """The old and new state of each change, in order."""
        return {key: list(itertools.pairwise(states)) for key, states in self.history.items() if states[1:]}

    def differences(self, found: dict, expected: dict) -> list[str]:
        return [
            f"{key} is {found.get(key)} instead of {expected.get(key)}"
            for key in sorted((found.keys() | expected.keys()) - self.unknown)
            if found.get(key) != expected.get(key)
        ]
