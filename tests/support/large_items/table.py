"""A table of large items with a stream and both kinds of index. Every write is recorded in its ledger."""

import concurrent.futures
import uuid
from collections.abc import Iterator

from support.large_items.client import Client, await_no_difference
from support.large_items.items import Key, Ledger, new_item, new_revision, summary, text
from support.recovery.tables import STREAM

BATCH_WRITES_MAX = 25
WRITERS = 4
LOCAL_INDEX = "by-title"
GLOBAL_INDEX = "by-artist"
LOCAL_ATTRIBUTES = ("id", "part", "title", "revision")


def key_schema(*names: str) -> list[dict]:
    kinds = zip(names, ("HASH", "RANGE"), strict=False)
    return [{"AttributeName": name, "KeyType": kind} for name, kind in kinds]


def string_attributes(*names: str) -> list[dict]:
    return [{"AttributeName": name, "AttributeType": "S"} for name in names]


def global_index(name: str, attribute: str) -> dict:
    return {"IndexName": name, "KeySchema": key_schema(attribute), "Projection": {"ProjectionType": "ALL"}}


KEYS = {"AttributeDefinitions": string_attributes("id", "part"), "KeySchema": key_schema("id", "part")}
DEFINITION = KEYS | {
    "AttributeDefinitions": string_attributes("id", "part", "title", "artist"),
    "StreamSpecification": STREAM,
    "GlobalSecondaryIndexes": [global_index(GLOBAL_INDEX, "artist")],
    "LocalSecondaryIndexes": [
        {
            "IndexName": LOCAL_INDEX,
            "KeySchema": key_schema("id", "title"),
            # A copy of the body would count towards the size of the item.
            "Projection": {"ProjectionType": "INCLUDE", "NonKeyAttributes": ["revision"]},
        }
    ],
}


def setting(attributes: dict) -> dict:
    """The parameters of an update that sets one attribute."""
    [(name, value)] = attributes.items()
    return {
        "UpdateExpression": "SET #name = :value",
        "ExpressionAttributeNames": {"#name": name},
        "ExpressionAttributeValues": {":value": value},
    }


class LargeTable:
    """Requests go to `router`, unless a method is given the endpoint of a node."""

    def __init__(self, client: Client, router: str, name: str):
        self.client, self.router, self.name = client, router, name
        self.ledger = Ledger()

    def copy(self, name: str) -> "LargeTable":
        """Stands for another table that must have the present items of this one."""
        copy = LargeTable(self.client, self.router, name)
        copy.ledger.history.update({key: [None, item] for key, item in self.ledger.items().items()})
        copy.ledger.unknown.update(self.ledger.unknown)
        return copy

    def ask(self, operation: str, endpoint: str | None = None, **request) -> dict:
        return self.client.ask(endpoint or self.router, operation, {"TableName": self.name, **request})

    def put(self, keys: list[Key], body=text, **attributes) -> None:
        self.write({key: new_item(key, body()) | attributes for key in keys})

    def delete(self, keys: list[Key]) -> None:
        self.write(dict.fromkeys(keys))

    def write(self, items: dict[Key, dict | None]) -> None:
        """Several clients send full batches at the same time."""
        requests = [
            {"PutRequest": {"Item": item}} if item else {"DeleteRequest": {"Key": key.attributes()}}
            for key, item in items.items()
        ]

        def send(first: int) -> None:
            batch = {self.name: requests[first : first + BATCH_WRITES_MAX]}
            list(self.client.batch(self.router, "BatchWriteItem", batch))

        with self.ledger.recording({key: summary(item) for key, item in items.items()}):
            with concurrent.futures.ThreadPoolExecutor(WRITERS) as pool:
                list(pool.map(send, range(0, len(requests), BATCH_WRITES_MAX)))

    def update(self, key: Key) -> None:
        """Sets a new revision, and checks the item in the response."""
        revision = new_revision()
        expected = self.ledger.items()[key] | revision
        request = {"Key": key.attributes(), "ReturnValues": "ALL_NEW"} | setting(revision)
        with self.ledger.recording({key: expected}):
            response = self.ask("UpdateItem", **request)
        self.check_read("UpdateItem", [response["Attributes"]], [key])

    def transact(self, updated: list[Key], put: tuple[dict, ...] = ()) -> None:
        """Sets a new revision in some items, and puts others."""
        revision, before, table = new_revision(), self.ledger.items(), {"TableName": self.name}
        actions = [{"Update": table | {"Key": key.attributes()} | setting(revision)} for key in updated]
        actions += [{"Put": table | {"Item": item}} for item in put]
        states = {key: before[key] | revision for key in updated}
        states |= {Key.of(item): summary(item) for item in put}
        request = {"TransactItems": actions, "ClientRequestToken": uuid.uuid4().hex}
        with self.ledger.recording(states):
            self.client.ask(self.router, "TransactWriteItems", request)

    def batch_get(self, keys: list[Key]) -> Iterator[dict]:
        request = {self.name: {"Keys": [key.attributes() for key in keys], "ConsistentRead": True}}
        for response in self.client.batch(self.router, "BatchGetItem", request):
            yield from response["Responses"].get(self.name, [])

    def transact_get(self, keys: list[Key]) -> list[dict]:
        gets = [{"Get": {"TableName": self.name, "Key": key.attributes()}} for key in keys]
        response = self.client.ask(self.router, "TransactGetItems", {"TransactItems": gets})
        return [one["Item"] for one in response["Responses"] if "Item" in one]

    def query(self, identity: str, **request) -> Iterator[dict]:
        values = {":id": {"S": identity}}
        condition = {"KeyConditionExpression": "id = :id", "ExpressionAttributeValues": values}
        return self.read("Query", ConsistentRead=True, **condition, **request)

    def read(self, operation: str, endpoint: str | None = None, **request) -> Iterator[dict]:
        """The items of all pages of a query or scan."""
        while True:
            page = self.ask(operation, endpoint, **request)
            yield from page["Items"]
            if "LastEvaluatedKey" not in page:
                return
            request["ExclusiveStartKey"] = page["LastEvaluatedKey"]

    def differences(self, items, expected: dict[Key, dict]) -> list[str]:
        found = {}
        for item in items:
            key = Key.of(item)
            assert key not in found, f"a read of {self.name} returns {key} twice"
            found[key] = summary(item)
        return self.ledger.differences(found, expected)

    def check_read(self, what: str, items, keys: list[Key]) -> None:
        current = self.ledger.items()
        expected = {key: current[key] for key in keys if key in current}
        await_no_difference(f"{what} of {self.name}", lambda: self.differences(items, expected), 0)

    def check_items(self) -> None:
        """A strongly consistent scan must show every acknowledged write at once."""
        self.check_read("Scan", self.read("Scan", ConsistentRead=True), list(self.ledger.items()))

    def await_items(self, endpoint: str, index: str | None = None) -> None:
        """Waits until a region's copy of the table or of an index equals the ledger."""
        expected = self.ledger.items()
        if index == LOCAL_INDEX:
            expected = {key: {name: it[name] for name in LOCAL_ATTRIBUTES} for key, it in expected.items()}
        request = {"IndexName": index} if index else {}
        differences = lambda: self.differences(self.read("Scan", endpoint, **request), expected)
        await_no_difference(f"{index or 'the items'} of {self.name} at {endpoint}", differences)

    def await_items_and_indexes(self, endpoint: str) -> None:
        for index in None, LOCAL_INDEX, GLOBAL_INDEX:
            self.await_items(endpoint, index)

    def await_changes(self, what: str, read) -> None:
        """Waits until `read` returns every change of the ledger, in order and with both images."""
        expected = self.ledger.changes()
        await_no_difference(f"{what} of {self.name}", lambda: self.ledger.differences(read(), expected))
