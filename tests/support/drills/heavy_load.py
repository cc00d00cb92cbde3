"""Client workloads that saturate a region without any fault: parallel scans, a hot key and imports."""

import collections
import itertools
import json
import pathlib
import threading
from collections.abc import Callable
from typing import Any

from support.drills.client import Client
from support.meridian import Failed, until

SCANNED = "events"
HOT_KEY_WRITERS = 8
IMPORT_TIMEOUT_S = 600
# The pause after a failure, as an SDK's backoff.
BACKOFF_S = 0.2


class HeavyLoad:
    """Runs all three workloads inside a `with` block, each as fast as it can, and counts their outcomes."""

    def __init__(self, client: Client, table: str, buckets: pathlib.Path, items: int, scanners: int) -> None:
        """`table` gets the hot key. `buckets` is the nodes' `bucket_dir`. Imports the table to scan."""
        self.client, self.table = client, table
        self.succeeded: collections.Counter[str] = collections.Counter()
        self.failed: collections.Counter[str] = collections.Counter()
        self.stopped, self.numbers = threading.Event(), itertools.count()
        self.only_imports = False
        (buckets / "lake").mkdir(parents=True)
        lines = (json.dumps({"Item": {"id": {"S": str(n)}, "kind": {"S": "click"}}}) for n in range(items))
        (buckets / "lake/items.json").write_text("\n".join(lines) + "\n")
        self.import_table(SCANNED)
        steps = [self.scan] * scanners + [self.update_hot_key] * HOT_KEY_WRITERS + [self.import_and_delete]
        self.threads = [threading.Thread(target=self.repeat, args=(step,), daemon=True) for step in steps]

    def __enter__(self) -> "HeavyLoad":
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stopped.set()
        for thread in self.threads:
            thread.join()

    def await_successes(self) -> None:
        """An import has a low priority and restarts with its node, so it may need the other load to end."""
        until("a scan and an update succeed", lambda: {"scan", "update_hot_key"} <= self.succeeded.keys())
        self.only_imports = True
        until("an import succeeds", lambda: self.succeeded["import_and_delete"], 300)

    def repeat(self, step: Callable[[], None]) -> None:
        while not self.stopped.is_set() and (not self.only_imports or step == self.import_and_delete):
            try:
                step()
                self.succeeded[step.__name__] += 1
            except (Failed, OSError, AssertionError):
                self.failed[step.__name__] += 1
                self.stopped.wait(BACKOFF_S)

    def scan(self) -> None:
        """The filter matches nothing, so the nodes do all the work and the client none."""
        request = {"FilterExpression": "kind = :kind", "ExpressionAttributeValues": {":kind": {"S": "sale"}}}
        self.client.call("Scan", {"TableName": SCANNED, **request})

    def update_hot_key(self) -> None:
        request = {"UpdateExpression": "ADD n :one", "ExpressionAttributeValues": {":one": {"N": "1"}}}
        self.client.call("UpdateItem", {"TableName": self.table, "Key": {"id": {"S": "hot"}}, **request})

    def import_and_delete(self) -> None:
        name = f"imported-{next(self.numbers)}"
        self.import_table(name)
        self.client.call("DeleteTable", {"TableName": name})

    def import_table(self, name: str) -> None:
        table = {
            "TableName": name,
            "BillingMode": "PAY_PER_REQUEST",
            "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
            "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
        }
        request = {"S3BucketSource": {"S3Bucket": "lake"}, "InputFormat": "DYNAMODB_JSON"}
        begun = self.client.call("ImportTable", request | {"TableCreationParameters": table})
        arn = {"ImportArn": begun["ImportTableDescription"]["ImportArn"]}

        def job() -> dict[str, Any]:
            return self.client.call("DescribeImport", arn)["ImportTableDescription"]

        def has_ended() -> bool:
            return self.stopped.wait(0.5) or job()["ImportStatus"] != "IN_PROGRESS"

        until(f"the import of {name} ends", has_ended, IMPORT_TIMEOUT_S)
        assert job()["ImportStatus"] == "COMPLETED", job()
