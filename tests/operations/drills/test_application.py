"""An application with its own key and policy runs beside each scenario of `deploy/drills`. Neither the
drill nor `meridian report` shows a table as better than the application found it, or a healthy one as failed.
"""

import collections
import concurrent.futures
import contextlib
import dataclasses
import itertools
import json
import re
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from operations.drills.test_scenarios import SCENARIOS
from support.drills.client import Client
from support.drills.deployment import small_playground
from support.drills.drill import Drill, check
from support.drills.handle import Cluster
from support.meridian import Failed, until

# `pinned` has a write region, `limited` has an RPO limit, and `regional` is only in the first region.
TABLES = ("orders", "pinned", "limited", "strong", "regional")
PAUSE_S = 1
RTO_OBJECTIVE_MS = 8000
# The limits of the scenarios assume an idle machine.
LENIENT = ["--rto-max", "60s", "--rpo-max", "60s", "--p99-limit", "2s"]
LIGHT = ["--trials", 1, "--rate", 10, "--clients", 4, "--update-rate", 2, "--warmup", "3s", "--window", "3s"]


def create_tables(cluster: Cluster, tables: list[str]) -> None:
    client = cluster.client()
    for table in tables:
        index = {
            "IndexName": "by-shelf",
            "KeySchema": [{"AttributeName": "shelf", "KeyType": "HASH"}],
            "Projection": {"ProjectionType": "KEYS_ONLY"},
        }
        schema = {
            "AttributeDefinitions": [{"AttributeName": it, "AttributeType": "S"} for it in ("id", "shelf")],
            "GlobalSecondaryIndexes": [index],
        }
        replication = {"MultiRegionConsistency": "STRONG"} if table == "strong" else {}
        client.create_table(table, [] if table == "regional" else cluster.regions[1:], schema, replication)
    until("the table moves", lambda: cluster.admin("table", "move", "pinned", "--to", cluster.regions[0]))
    cluster.admin("table", "set-rpo", "limited", "5s")
    cluster.admin("objective", "set", "gold", "--table", "*", "--rto-max", f"{RTO_OBJECTIVE_MS}ms")


def application_client(cluster: Cluster, tables: list[str]) -> Client:
    arns = [f"arn:aws:dynamodb:*:*:table/{table}{part}" for table in tables for part in ("", "/index/*")]
    actions = [f"dynamodb:{action}" for action in ("PutItem", "UpdateItem", "BatchWriteItem", "Query")]
    statement = {"Effect": "Allow", "Action": actions, "Resource": arns}
    policy = cluster.folder / "shop.json"
    policy.write_text(json.dumps({"Version": "2012-10-17", "Statement": [statement]}))
    cluster.admin("user", "add", "shop")
    cluster.admin("policy", "put", "shop", policy)
    cluster.admin("policy", "attach", "shop", "--user", "shop")
    key = cluster.admin("key", "add", "shop")
    return Client(cluster.layout["router"], None, key["access_key_id"], key["secret_access_key"])


@dataclasses.dataclass
class Downtime:
    """A period in which one operation did not succeed, in seconds since the drill started."""

    operation: str
    start_s: float
    end_s: float

    @property
    def ms(self) -> float:
        """Its length, less a pause at each end."""
        return 1000 * max(self.end_s - self.start_s - 2 * PAUSE_S, 0)

    def __str__(self) -> str:
        return f"no {self.operation} succeeded from {self.start_s:.1f} s to {self.end_s:.1f} s of the drill"


@dataclasses.dataclass
class Trial:
    """When the drill started, and the seconds after that between which it judges the tables."""

    began: float
    start_s: int
    end_s: int

    @classmethod
    def of(cls, drill: Drill, began: float) -> "Trial":
        output = (drill.folder / "output.log").read_text()

        def start_of(step: str) -> int:
            found = re.search(rf"^\[ *(\d+) s\] trial 1/1: {step}", output, re.MULTILINE)
            assert found, f"the drill in {drill.folder} has no step '{step}'"
            return int(found[1])

        # The output has whole seconds.
        return cls(began, start_of("running the scenario"), start_of("comparing the regions") + 1)


@dataclasses.dataclass
class Usage:
    """The application's requests for one table, and what became of them."""

    client: Client
    table: str
    # By operation, when each request succeeded.
    successes: dict[str, list[float]] = dataclasses.field(default_factory=dict)
    errors: list[str] = dataclasses.field(default_factory=list)
    acknowledged: set[str] = dataclasses.field(default_factory=set)
    counter_values: list[str] = dataclasses.field(default_factory=list)

    def operations(self) -> list[Callable[[int], None]]:
        return [self.count, self.batch, self.query, self.transact]

    def count(self, _: int) -> None:
        update = {"UpdateExpression": "ADD n :one", "ExpressionAttributeValues": {":one": {"N": "1"}}}
        body = {"TableName": self.table, "Key": {"id": {"S": "counter"}}, "ReturnValues": "ALL_NEW"}
        self.counter_values.append(self.client.call("UpdateItem", body | update)["Attributes"]["n"]["N"])

    def batch(self, number: int) -> None:
        keys = [f"batch-{number}-{part}" for part in "ab"]
        puts = [{"PutRequest": {"Item": {"id": {"S": key}, "shelf": {"S": "top"}}}} for key in keys]
        if self.client.call("BatchWriteItem", {"RequestItems": {self.table: puts}}).get("UnprocessedItems"):
            raise OSError("the batch has unprocessed items")
        self.acknowledged.update(keys)

    def transact(self, number: int) -> None:
        keys = [f"transaction-{number}-{part}" for part in "ab"]
        puts = [{"Put": {"TableName": self.table, "Item": {"id": {"S": key}}}} for key in keys]
        self.client.call("TransactWriteItems", {"TransactItems": puts})
        self.acknowledged.update(keys)

    def query(self, _: int) -> None:
        shelf = {
            "KeyConditionExpression": "shelf = :top",
            "ExpressionAttributeValues": {":top": {"S": "top"}},
        }
        self.client.call("Query", {"TableName": self.table, "IndexName": "by-shelf", "Limit": 3} | shelf)

    def repeat(self, operation: Callable[[int], None], stopped: threading.Event) -> None:
        for number in itertools.count():
            try:
                operation(number)
                self.successes.setdefault(operation.__name__, []).append(time.monotonic())
            except (Failed, OSError) as error:
                self.errors.append(f"{operation.__name__}: {error}")
            if stopped.wait(PAUSE_S):
                return

    def await_success(self) -> None:
        now = time.monotonic()

        def is_served() -> bool:
            times = [self.successes.get(operation.__name__, [0]) for operation in self.operations()]
            return all(one[-1] > now for one in times)

        try:
            until(f"every operation on {self.table} succeeds", is_served, 90)
        except AssertionError as timeout:
            raise AssertionError(f"{timeout}: {self.errors[-3:]}") from None

    def downtime(self, trial: Trial) -> Downtime:
        """The longest part of the trial in which one of the operations did not succeed."""
        gaps = [
            Downtime(operation, max(start - trial.began, trial.start_s), min(end - trial.began, trial.end_s))
            for operation, times in self.successes.items()
            for start, end in itertools.pairwise(times)
        ]
        return max(gaps, key=lambda gap: gap.end_s - gap.start_s)

    def lost_updates(self) -> int:
        return sum(count - 1 for count in collections.Counter(self.counter_values).values())


@contextlib.contextmanager
def application(client: Client, tables: list[str]) -> Iterator[list[Usage]]:
    usages = [Usage(client, table) for table in tables]
    stopped = threading.Event()
    with concurrent.futures.ThreadPoolExecutor(4 * len(tables)) as pool:
        loops = [pool.submit(usage.repeat, one, stopped) for usage in usages for one in usage.operations()]
        try:
            for usage in usages:
                usage.await_success()
            for usage in usages:
                usage.errors.clear()
            yield usages
            for usage in usages:
                usage.await_success()
        finally:
            stopped.set()
        for loop in loops:
            loop.result()


def upper_bound(figure: dict[str, Any]) -> float:
    return figure["value"] if figure["kind"] in ("measured", "at_most") else float("inf")


def disagreements(usage: Usage, downtime: Downtime, drill: dict, period: dict, slack_ms: int) -> list[str]:
    def row(rows: list[dict]) -> dict:
        return next(one for one in rows if one["table"] == usage.table)

    downtime_ms = downtime.ms
    result = row(drill["tables"])
    summary = row(period["tables"])
    records = period["planned_moves"] + period["drill_outages"]
    effects = [one for record in records for one in record["tables"] if one["table"] == usage.table]
    # The reports show the interruption of a failback apart from the RTO.
    failback_ms = max((one["failback_interruption_ms"].get("value", 0) for one in effects), default=0)
    proven_ms = min(0.85 * downtime_ms, downtime_ms - slack_ms)
    is_healthy = not usage.errors and downtime_ms <= slack_ms
    stranded = [
        upper_bound(result["figures"]["stranded"]),
        *(upper_bound(one["stranded"]) for one in effects),
    ]
    print(
        f"{usage.table}: down for {downtime_ms:.0f} ms ({downtime}), with {len(usage.errors)} errors and "
        f"{usage.lost_updates()} lost updates; drill: {result['outcome']}, {result['figures']}; "
        f"failback: {failback_ms} ms; report: {summary['verdict']}"
    )
    findings = {
        "the drill's RTO is too short": max(upper_bound(result["figures"]["rto_ms"]), failback_ms)
        < proven_ms,
        "the report's RTO is too short": max(upper_bound(summary["rto_ms"]), failback_ms) < proven_ms,
        "it is said to have met its objective": proven_ms > max(RTO_OBJECTIVE_MS, failback_ms)
        and (result["is_met"] or summary["verdict"] == "met"),
        "it lost updates, but is said to have no stranded writes": usage.lost_updates()
        and min(stranded) == 0,
        "it was healthy, but is said to have failed": is_healthy
        and (result["is_met"] is False or summary["verdict"] in ("missed", "unavailable")),
        "its only copy is shown as protected": usage.table == "regional"
        and summary["assessment"]["condition"] == "protected",
    }
    evidence = f"{downtime}; the drill's RTO: {result['figures']['rto_ms']}; first error: {usage.errors[:1]}"
    return [f"{usage.table}: {text}: {evidence}" for text, holds in findings.items() if holds]


def check_writes(cluster: Cluster, usage: Usage) -> None:
    def has_all() -> bool:
        scan = {"TableName": usage.table, "ConsistentRead": True}
        return usage.acknowledged <= {
            item["id"]["S"] for item in cluster.client().call("Scan", scan)["Items"]
        }

    until(f"{usage.table} has every acknowledged write", has_all)


@pytest.mark.soak(minutes=2)
@pytest.mark.parametrize("scenario", SCENARIOS)
def test_the_reports_agree_with_an_application(program, folder, scenario, slack_ms=1500):
    """`slack_ms` is how much the scheduling of a busy machine may add to the application's downtime."""
    steps = SCENARIOS[scenario].read_text()
    nodes_per_region = 3 if re.search(r"^(node|zone) =", steps, re.MULTILINE) else 1
    # A region cannot be evacuated while it has the only copy of a table.
    tables = [table for table in TABLES if table != "regional" or '"evacuate"' not in steps]
    keys = folder / "keys.toml"
    keys.touch(0o600)
    keys.write_text('[[credential]]\naccess_key_id = "any"\nsecret_access_key = "any"\n')
    with small_playground(program, folder, nodes_per_region, "--credentials", keys) as cluster:
        create_tables(cluster, tables)
        with application(application_client(cluster, tables), tables) as usages:
            began = time.monotonic()
            words = ["run", SCENARIOS[scenario], "--yes", *LIGHT, *LENIENT]
            with Drill(cluster, *words) as drill:
                report = drill.finish("passed", "objective_missed")
        for usage in usages:
            check_writes(cluster, usage)
        cluster.run("report", "--report", folder / "period")
    period = json.loads((folder / "period/report.json").read_text())
    trial = Trial.of(drill, began)
    wrong = [
        text
        for usage in usages
        for text in disagreements(usage, usage.downtime(trial), report, period, slack_ms)
    ]
    check(not wrong, "\n".join(wrong))
    check(not period["outages"], f"the drill is reported as a real outage: {period['outages']}")
