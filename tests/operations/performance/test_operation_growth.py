"""Checks that no operation on a table costs much more than ten times as much with ten times the partitions.

The smallest cluster that has calls within and between regions is two regions of three nodes. The test
compares counts, not times. It also subtracts the background work of the operation's duration, at the rate
that follows the operation, because that work would grow with the slowness of the machine.

Each result is printed as soon as it is measured. After a failure, the steps that do not need the failed one
still run. `--set only=restore,comparison` runs only the named steps and those that they need.
"""

import collections
import contextlib
import json
import time
from collections.abc import Callable
from typing import NamedTuple

import pytest

from support import usage
from support.figures import Figures
from support.meridian import Failed, call, insist, insist_on_table, until
from support.migration import fill
from support.region import Region
from support.servers import INDEX, REGIONS, TABLE, all_items

# Growth relative to that of the partitions. Retries and the subtracted background work vary by a third
# between runs, so a run can miss the objective without failing. A quadratic cost would reach 10.
GROWTH_OBJECTIVE = 1.5
GROWTH_MAX = 2
ITEMS_PER_PARTITION = 3
TIMEOUT_S = 300
# A multiple of the periods of health reports and health checks.
BACKGROUND_S = 4
# How long a partition holds cursors and announcements, once the archive or another region follows it.
FOLLOWED_BACKGROUND_S = 10
COPY = "copy"
HOME, OTHER = REGIONS[:2]
COUNTS = {"calls": "calls", "entries": "Raft entries", "bytes": "KB sent"}
MEMORY = "memory"
COLUMNS = COUNTS | {MEMORY: "peak MB of a node"}


class Table:
    """The operations, in an order in which each prepares the next. Each returns when it is complete."""

    def __init__(self, cluster, partitions):
        self.cluster, self.partitions = cluster, partitions
        # The router is bypassed, because it may prefer the other region while the nodes start or are busy.
        regions = json.loads((cluster.folder / "cluster.json").read_text())["regions"]
        self.urls = {region["name"]: region["endpoints"][0] for region in regions}
        self.url = self.urls[HOME]
        self.nodes = [usage.NodeReader(node.admin) for node in cluster.nodes]
        self.backup_arn = self.rewind_to = None
        self.background_s = BACKGROUND_S
        # The regions that serve the table's items.
        self.serving = set()
        self.has_copy = False

    def wait(self, what, holds):
        """Polls slowly, because a description costs work too. Fails at once if a node has exited."""

        def poll():
            exited = [node.path for node in self.cluster.nodes if node.process.poll() is not None]
            assert not exited, f"{exited} exited"
            return holds() or time.sleep(0.25)

        until(what, poll, TIMEOUT_S)

    def keep_awake(self):
        """Otherwise only the large table, whose steps take longer, would fall asleep between them."""
        for region in self.serving:
            assert len(all_items(self.urls[region])) == ITEMS_PER_PARTITION * self.partitions
        if self.has_copy:
            assert len(all_items(self.url, table=COPY)) == ITEMS_PER_PARTITION * self.partitions

    def admin(self, *words):
        done = self.cluster.run(*words, "--timeout", f"{TIMEOUT_S}s")
        assert done.returncode == 0, f"{done.stderr}{done.stdout}"
        return done.stdout

    def await_active(self, name=TABLE, region=HOME, replicas=0, indexes=0):
        def is_active():
            table = call(self.urls[region], "DescribeTable", {"TableName": name}, 60)["Table"]
            others = [it["ReplicaStatus"] for it in table.get("Replicas", []) if it["RegionName"] != region]
            indexed = [it["IndexStatus"] for it in table.get("GlobalSecondaryIndexes", [])]
            has_all = len(others) >= replicas and len(indexed) == indexes
            return has_all and {table["TableStatus"], *others, *indexed} == {"ACTIVE"}

        self.wait(f"{name} is active in {region}", is_active)

    def write(self, value):
        keys = range(ITEMS_PER_PARTITION * self.partitions)
        fill(self.url, TABLE, [{"id": {"S": str(key)}, "writer": {"S": f"{value}{key}"}} for key in keys])

    def create(self):
        key = {"KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}], "BillingMode": "PAY_PER_REQUEST"}
        definition = {"TableName": TABLE, "AttributeDefinitions": INDEX["AttributeDefinitions"][:1], **key}
        insist_on_table(self.url, "CreateTable", definition)
        self.await_active()

    def await_sleep(self):
        asleep = lambda node: node.total("partitions_asleep") == self.partitions
        self.wait("all partitions sleep", lambda: all(map(asleep, self.nodes[:3])))

    def wake(self):
        self.write("first")
        self.serving.add(HOME)

    def back_up(self):
        details = insist(self.url, "CreateBackup", {"TableName": TABLE, "BackupName": "all"}, TIMEOUT_S)
        self.backup_arn = details["BackupDetails"]["BackupArn"]
        request = ("DescribeBackup", {"BackupArn": self.backup_arn}, 60)
        self.wait("the backup is available", lambda: "AVAILABLE" in str(call(self.url, *request)))

    def restore(self):
        request = {"TargetTableName": COPY, "BackupArn": self.backup_arn}
        insist_on_table(self.url, "RestoreTableFromBackup", request)
        self.await_active(COPY)
        self.has_copy = True

    def delete(self):
        self.has_copy = False
        insist(self.url, "DeleteTable", {"TableName": COPY})
        # A description would ask the other nodes for each replica that is already closed.
        self.wait("the table is gone", lambda: COPY not in call(self.url, "ListTables", {})["TableNames"])
        has_removed = lambda node: node.total("partitions") == self.partitions
        self.wait("its replicas are gone", lambda: all(map(has_removed, self.nodes[:3])))

    def enable_recovery(self):
        enabled = {"PointInTimeRecoverySpecification": {"PointInTimeRecoveryEnabled": True}}
        insist(self.url, "UpdateContinuousBackups", {"TableName": TABLE} | enabled)
        request = ("DescribeContinuousBackups", {"TableName": TABLE}, 60)
        self.background_s = FOLLOWED_BACKGROUND_S
        self.wait("the history has begun", lambda: "LatestRestorable" in str(call(self.url, *request)))

    def damage(self):
        self.rewind_to = int(time.time()) + 1
        time.sleep(self.rewind_to + 0.3 - time.time())
        self.write("second")

    def rewind(self):
        output = self.admin("table", "rewind", TABLE, "--to", self.rewind_to, "--yes", "--in", HOME)
        assert json.loads(output)["restored"] == ITEMS_PER_PARTITION * self.partitions, output

    def add_replica(self):
        updates = [{"Create": {"RegionName": OTHER}}]
        insist(self.url, "UpdateTable", {"TableName": TABLE, "ReplicaUpdates": updates})
        self.background_s = FOLLOWED_BACKGROUND_S
        self.await_active(replicas=1)
        self.await_active(region=OTHER)
        self.serving.add(OTHER)

    def compare(self):
        self.admin("compare", "run", TABLE)

    def evacuate(self):
        self.admin("region", "evacuate", HOME)
        self.serving.remove(HOME)

    def fail_back(self):
        # On a busy machine, the handover can run out of time, and the command then asks to be repeated.
        first = self.cluster.run("region", "failback", HOME, "--timeout", f"{TIMEOUT_S}s")
        if first.returncode != 0:
            print(f"repeating after {first.stderr.strip()!r}; ", end="")
            self.admin("region", "failback", HOME)
        self.serving.add(HOME)

    def add_index(self):
        updates = [{"Create": INDEX["GlobalSecondaryIndexes"][0]}]
        request = {"TableName": TABLE, "AttributeDefinitions": INDEX["AttributeDefinitions"]}
        insist(self.url, "UpdateTable", request | {"GlobalSecondaryIndexUpdates": updates})
        for region in sorted({HOME, *self.serving}):
            self.await_active(region=region, indexes=1)


class Step(NamedTuple):
    name: str
    run: Callable
    # The step that must have succeeded.
    needs: Callable | None
    is_measured: bool = True


STEPS = [
    Step("creation", Table.create, None),
    Step("falling asleep", Table.await_sleep, Table.create, is_measured=False),
    Step("waking", Table.wake, Table.create),
    Step("full backup", Table.back_up, Table.wake),
    Step("restore", Table.restore, Table.back_up),
    Step("deletion", Table.delete, Table.restore),
    Step("enabling recovery", Table.enable_recovery, Table.wake),
    Step("overwriting", Table.damage, Table.enable_recovery, is_measured=False),
    Step("rewind", Table.rewind, Table.damage),
    Step("adding a replica", Table.add_replica, Table.wake),
    Step("comparison", Table.compare, Table.add_replica),
    Step("evacuation", Table.evacuate, Table.add_replica),
    Step("failback", Table.fail_back, Table.evacuate),
    Step("adding an index", Table.add_index, Table.wake),
]


def select_steps(only):
    """The steps that a comma-separated list names, and those that they need. An empty list selects all."""
    names = set(only.split(",")) if only else {step.name for step in STEPS}
    assert names <= {step.name for step in STEPS}, f"unknown step in {only!r}"
    selected = []
    for step in reversed(STEPS):
        if step.name in names or any(later.needs is step.run for later in selected):
            selected.insert(0, step)
    return selected


def count(table, work):
    """By how much the counts of all nodes grow during `work`, and the seconds that it takes."""
    log_indexes = lambda: table.nodes[0].log_indexes() + table.nodes[3].log_indexes()
    sent = lambda: sum((usage.sent(node.samples()) for node in table.nodes), collections.Counter())
    indexes_before, sent_before, began = log_indexes(), sent(), time.monotonic()
    work()
    grown, seconds = sent() - sent_before, time.monotonic() - began
    grown["entries"] = (log_indexes() - indexes_before).total()
    grown["bytes"] /= 1000
    return grown, seconds


class Result(NamedTuple):
    cost: dict
    # The work that was subtracted from the cost.
    background: dict


def measure(table, operation):
    pids = [node.process.pid for node in table.cluster.nodes]
    for pid in pids:
        usage.reset_peak_memory(pid)
    cpu_s = sum(map(usage.precise_cpu_seconds, pids))
    gross, seconds = count(table, lambda: operation(table))
    cpu_s = sum(map(usage.precise_cpu_seconds, pids)) - cpu_s
    memory_mb = max(map(usage.peak_memory_mb, pids))
    totals = ", ".join(f"{gross[name]:.0f} {label}" for name, label in COUNTS.items())
    print(f"{seconds:.1f} s, {cpu_s:.1f} s of CPU time, {totals}, {memory_mb:.0f} MB", flush=True)
    table.keep_awake()
    idle, idle_s = count(table, lambda: time.sleep(table.background_s))
    background = {name: idle[name] * seconds / idle_s for name in COUNTS}
    cost = {name: max(0, gross[name] - background[name]) for name in COUNTS}
    return Result(cost | {MEMORY: memory_mb}, background)


def measure_all(program, folder, partitions, steps, failures):
    """Yields the name and the result of each operation that succeeds, and adds the others to `failures`."""
    key = folder / "archive.key"
    key.write_text("ab" * 32)
    settings = f'archive_dir = "{folder}/archive-{partitions}"\narchive_key_file = "{key}"\n'
    with contextlib.ExitStack() as held:
        cluster = Region(program, folder / str(partitions), held, settings, partitions, REGIONS[:2])
        held.callback(cluster.kill)
        table = Table(cluster, partitions)
        succeeded = {None}
        for step in steps:
            if step.needs not in succeeded:
                continue
            title = f"{partitions} partitions, {step.name}"
            print(f"{title}: ", end="", flush=True)
            try:
                if step.is_measured:
                    yield step.name, measure(table, step.run)
                else:
                    step.run(table)
                    print("done", flush=True)
                succeeded.add(step.run)
            except (AssertionError, Failed, OSError, LookupError, ValueError) as error:
                print(f"FAILED: {error!r}", flush=True)
                failures.append(f"{title}: {error!r}")


def row(*cells):
    return f"| {' | '.join(cells)} |"


@pytest.mark.soak(minutes=10)
def test_operations_grow_with_their_table(program, folder, small=64, large=640, only=""):
    steps, failures, before = select_steps(only), [], {}
    for name, result in measure_all(program, folder, small, steps, failures):
        before[name] = result
        print(row(name, *(f"{result.cost[column]:,.0f}" for column in COLUMNS)), flush=True)
    rows = [row("operation", *COLUMNS.values()), row(*["---"] * (len(COLUMNS) + 1))]
    with Figures() as figures:
        for name, result in measure_all(program, folder, large, steps, failures):
            cells = []
            for column, label in COLUMNS.items():
                grown = result.cost[column]
                if name not in before:
                    cells.append(f"? → {grown:,.0f}")
                    continue
                cost, background = before[name]
                # A count below the background work or the number of partitions is mostly noise.
                floor = max(background[column], small) if column in COUNTS else 0
                growth = grown / max(cost[column], floor)
                figures.compare(f"{name}, {label}", growth, GROWTH_OBJECTIVE * large / small, "times")
                if growth > GROWTH_MAX * large / small:
                    failures.append(f"{name}, {label}: {growth:.1f} times")
                cells.append(f"{cost[column]:,.0f} → {grown:,.0f} ({growth:.1f})")
            rows.append(row(name, *cells))
            print(rows[-1], flush=True)
        print(f"\nCells show the cost with {small} and {large} partitions, and its growth.\n")
        print("\n".join(rows), flush=True)
        assert not failures, "\n".join(failures)
