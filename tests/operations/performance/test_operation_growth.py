"""Checks that no operation on a table costs much more than ten times as much with ten times the partitions.

The smallest cluster that has calls within and between regions is two regions of three nodes. The test
compares counts, not times. It also subtracts the background work of the operation's duration, at the rate
that follows the operation, because that work would grow with the slowness of the machine.
"""

import collections
import contextlib
import time

import pytest

from support import usage
from support.figures import Figures
from support.meridian import Failed, call, insist, insist_on_table, until
from support.migration import fill
from support.region import Region
from support.servers import INDEX, REGIONS, TABLE

GROWTH_MAX = 1.5
ITEMS_PER_PARTITION = 3
TIMEOUT_S = 900
# Longer than the slowest period of background work.
BACKGROUND_S = 5
COPY = "copy"
HOME, OTHER = REGIONS[:2]
COUNTS = {"calls": "calls", "entries": "Raft entries", "bytes": "KB sent"}
MEMORY = "memory"


def wait(what, holds):
    """Polls slowly, because a description costs calls too."""
    return until(what, lambda: holds() or time.sleep(0.5), TIMEOUT_S)


class Table:
    """The operations, in an order in which each prepares the next. Each returns when it is complete."""

    def __init__(self, cluster, partitions):
        self.cluster, self.partitions, self.url = cluster, partitions, cluster.endpoint
        self.nodes = [usage.NodeReader(node.admin) for node in cluster.nodes]
        self.backup_arn = self.rewind_to = None

    def admin(self, *words):
        done = self.cluster.run(*words, "--timeout", f"{TIMEOUT_S}s")
        assert done.returncode == 0, done

    def describe(self, name=TABLE):
        return call(self.url, "DescribeTable", {"TableName": name}, 60)["Table"]

    def await_active(self, name=TABLE, replicas=0):
        def is_active():
            table = self.describe(name)
            states = [it["ReplicaStatus"] for it in table.get("Replicas", []) if it["RegionName"] != HOME]
            indexes = [it["IndexStatus"] for it in table.get("GlobalSecondaryIndexes", [])]
            return len(states) == replicas and {table["TableStatus"], *states, *indexes} == {"ACTIVE"}

        wait(f"{name} is active", is_active)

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
        wait("all partitions sleep", lambda: all(map(asleep, self.nodes[:3])))

    def wake(self):
        self.write("first")

    def back_up(self):
        details = insist(self.url, "CreateBackup", {"TableName": TABLE, "BackupName": "all"}, TIMEOUT_S)
        self.backup_arn = details["BackupDetails"]["BackupArn"]
        request = {"BackupArn": self.backup_arn}
        wait("the backup is available", lambda: "AVAILABLE" in str(call(self.url, "DescribeBackup", request)))

    def restore(self):
        request = {"TargetTableName": COPY, "BackupArn": self.backup_arn}
        insist_on_table(self.url, "RestoreTableFromBackup", request)
        self.await_active(COPY)

    def delete(self):
        insist(self.url, "DeleteTable", {"TableName": COPY})

        def is_gone():
            try:
                self.describe(COPY)
            except Failed as failed:
                return "ResourceNotFoundException" in failed.body
            return False

        wait("the table is gone", is_gone)
        has_removed = lambda node: node.total("partitions") == self.partitions
        wait("its replicas are gone", lambda: all(map(has_removed, self.nodes[:3])))

    def enable_recovery(self):
        enabled = {"PointInTimeRecoverySpecification": {"PointInTimeRecoveryEnabled": True}}
        insist(self.url, "UpdateContinuousBackups", {"TableName": TABLE} | enabled)
        request = ("DescribeContinuousBackups", {"TableName": TABLE}, 60)
        wait("the history has begun", lambda: "LatestRestorable" in str(call(self.url, *request)))

    def damage(self):
        self.rewind_to = int(time.time()) + 2
        time.sleep(self.rewind_to + 0.5 - time.time())
        self.write("second")

    def rewind(self):
        self.admin("table", "rewind", TABLE, "--to", self.rewind_to, "--yes", "--in", HOME)

    def add_replica(self):
        updates = [{"Create": {"RegionName": OTHER}}]
        insist(self.url, "UpdateTable", {"TableName": TABLE, "ReplicaUpdates": updates})
        self.await_active(replicas=1)

    def compare(self):
        self.admin("compare", "run", TABLE)

    def evacuate(self):
        self.admin("region", "evacuate", HOME)

    def fail_back(self):
        # On a busy machine, the handover can run out of time, and the command then asks to be repeated.
        first = self.cluster.run("region", "failback", HOME)
        if first.returncode != 0:
            print(f"repeating after {first.stderr.strip()!r}; ", end="")
            self.admin("region", "failback", HOME)

    def add_index(self):
        updates = [{"Create": INDEX["GlobalSecondaryIndexes"][0]}]
        request = {"TableName": TABLE, "AttributeDefinitions": INDEX["AttributeDefinitions"]}
        insist(self.url, "UpdateTable", request | {"GlobalSecondaryIndexUpdates": updates})
        wait("the index exists", lambda: "GlobalSecondaryIndexes" in self.describe())
        self.await_active(replicas=1)


# The steps without a name are not measured.
STEPS = [
    ("creation", Table.create),
    (None, Table.await_sleep),
    ("waking", Table.wake),
    ("full backup", Table.back_up),
    ("restore", Table.restore),
    ("deletion", Table.delete),
    ("enabling recovery", Table.enable_recovery),
    (None, Table.damage),
    ("rewind", Table.rewind),
    ("adding a replica", Table.add_replica),
    ("comparison", Table.compare),
    ("evacuation", Table.evacuate),
    ("failback", Table.fail_back),
    ("adding an index", Table.add_index),
]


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


def measure(table, operation):
    """The cost of an operation, and the background work that was subtracted from it."""
    pids = [node.process.pid for node in table.cluster.nodes]
    for pid in pids:
        usage.reset_peak_memory(pid)
    cpu_s = sum(map(usage.precise_cpu_seconds, pids))
    gross, seconds = count(table, lambda: operation(table))
    cpu_s = sum(map(usage.precise_cpu_seconds, pids)) - cpu_s
    memory_mb = max(map(usage.peak_memory_mb, pids))
    idle, idle_s = count(table, lambda: time.sleep(BACKGROUND_S))
    background = collections.Counter({name: idle[name] * seconds / idle_s for name in COUNTS})
    cost = {name: max(0, gross[name] - background[name]) for name in COUNTS}
    totals = ", ".join(f"{gross[name]:.0f} {label}" for name, label in COUNTS.items())
    print(f"{seconds:.1f} s, {cpu_s:.1f} s of CPU time, {totals}, {memory_mb:.0f} MB", flush=True)
    return cost | {MEMORY: memory_mb}, background


def measure_all(program, folder, partitions):
    key = folder / "archive.key"
    key.write_text("ab" * 32)
    settings = f'archive_dir = "{folder}/archive"\narchive_key_file = "{key}"\n'
    results = {}
    with contextlib.ExitStack() as held:
        cluster = Region(program, folder / str(partitions), held, settings, partitions, REGIONS[:2])
        table = Table(cluster, partitions)
        for name, step in STEPS:
            if name:
                print(f"{partitions} partitions, {name}: ", end="", flush=True)
                results[name] = measure(table, step)
            else:
                step(table)
        cluster.kill()
    return results


@pytest.mark.soak(minutes=10)
def test_operations_grow_with_their_table(program, folder, small=64, large=640):
    before, after = (measure_all(program, folder, partitions) for partitions in (small, large))
    columns = COUNTS | {MEMORY: "peak MB of a node"}
    rows = [["operation", *columns.values()], ["---"] * (len(columns) + 1)]
    with Figures() as figures:
        for name, (cost, background) in before.items():
            rows.append([name])
            for column, label in columns.items():
                grown = after[name][0][column]
                # A cost below the background work or the number of partitions is mostly noise.
                growth = grown / max(cost[column], background[column], small)
                figures.check(f"{name}, {label}", growth, GROWTH_MAX * large / small, "times")
                rows[-1].append(f"{cost[column]:,.0f} → {grown:,.0f} ({growth:.1f})")
        print(f"\nCells show the cost with {small} and {large} partitions, and its growth.\n")
        print("\n".join(f"| {' | '.join(row)} |" for row in rows))
