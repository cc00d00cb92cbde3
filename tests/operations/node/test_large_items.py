"""Every feature on items of 400 KB, while each node and the router has a memory limit of 512 MiB.

A global and a strong table each have a stream, a trigger, both kinds of index and point-in-time recovery.
No server may exit, no copy of the data may differ from the test's ledger, and no request may fail, including
the small ones to a third table. Only throttles and conflicts are retried without failing the test.

Files in memory count towards the limit, so `TMPDIR` must be on a disk.
"""

import collections
import concurrent.futures
import dataclasses
import functools
import subprocess
import time

import pytest

from support.consumer import consumer
from support.large_items.changes import Change, StreamReader, delivered
from support.large_items.client import PATIENCE_S, Client
from support.large_items.items import collection, document, new_item, scattered
from support.large_items.table import (
    DEFINITION,
    KEYS,
    LOCAL_INDEX,
    LargeTable,
    global_index,
    string_attributes,
)
from support.meridian import call, create_table, insist, insist_on_table, until
from support.phases import Phases
from support.recovery.tables import TIME_TO_LIVE, Table
from support.servers import REGIONS, Cluster, Load, add_replica, make_strong

HOME, NEXT, THIRD = REGIONS
TRANSACTION_ITEMS_MAX = 100
ALBUM = collection("album", TRANSACTION_ITEMS_MAX)
SINGLES = scattered("single", 24)
DOCUMENTS = scattered("document", 4)
NEW_INDEX = "backfilled"
BUCKET = "lake"
SMALL_WRITES_PER_S = 10
# About as long as an AWS SDK retries a throttled request.
SMALL_PATIENCE_S = 25
# A slow machine must neither time a large request out nor move the traffic. A crash still moves it at once.
ROUTER_SETTINGS = "request_timeout_ms = 60000\nleave_after_ms = 20000\nleave_refused_after_ms = 100"


@dataclasses.dataclass
class Subject:
    """A table under test, and how much is asked of it."""

    table: LargeTable
    # The regions that have the table.
    regions: list[str]
    readers: int
    # The items that expire together, and those that are deleted during the outage, each in one partition.
    expired: int
    deleted: int


class Run:
    """The cluster, its clients, and the steps that several phases share."""

    def __init__(self, program, folder, held, memory_mib):
        self.program, self.held = program, held
        self.calls, destinations = consumer(held, keep=Change.of)
        self.cluster = Cluster.start(
            program,
            folder,
            held,
            regions=REGIONS,
            size={HOME: 3, NEXT: 1, THIRD: 1},
            node_settings=storage_settings(folder) + destinations,
            router_settings=ROUTER_SETTINGS,
            memory_mib=memory_mib,
        )
        # Stopping the nodes gracefully would only take time.
        for region in REGIONS:
            held.callback(self.cluster.kill, region)
        self.phases = Phases(program, self.cluster.servers)
        self.client = Client()
        self.loads: list[Load] = []

    def table(self, name):
        return LargeTable(self.client, self.cluster.endpoint, name)

    def endpoint(self, region):
        return self.cluster.nodes(region)[0].endpoint

    def settings_of(self, table, region=HOME):
        return Table(self.endpoint(region), region, table.name)

    def admin(self, *words):
        return self.cluster.admin(self.program, *words, "--in", HOME)

    def change_region(self, verb):
        """The command is refused until the other regions have noticed that the nodes are down, or back."""
        deadline = time.monotonic() + 2 * PATIENCE_S
        while True:
            try:
                return self.cluster.admin(self.program, "region", verb, HOME)
            except AssertionError as refusal:
                if time.monotonic() > deadline:
                    raise
                print(refusal)
            time.sleep(2)

    def await_traffic_in(self, region):
        until(f"the router uses {region}", lambda: self.cluster.router_status()["region"] == region)

    def await_active(self, table, regions=(HOME,), indexes=1):
        """Waits until the router, and each node of the regions, has the table and its global indexes."""

        def is_active(endpoint):
            described = call(endpoint, "DescribeTable", {"TableName": table.name})["Table"]
            states = [index["IndexStatus"] for index in described.get("GlobalSecondaryIndexes", [])]
            return described["TableStatus"] == "ACTIVE" and states == ["ACTIVE"] * indexes

        endpoints = [node.endpoint for region in regions for node in self.cluster.nodes(region)]
        for endpoint in *endpoints, self.cluster.endpoint:
            until(f"{table.name} is active at {endpoint}", functools.partial(is_active, endpoint), PATIENCE_S)

    def await_restorable(self, table, second):
        recovery = self.settings_of(table).recovery
        is_restorable = lambda: recovery().get("LatestRestorableDateTime", 0) > second
        until(f"{table.name} is archived", is_restorable, PATIENCE_S)

    def complete(self, kind, operation, request):
        """Runs an export or an import, and returns its last description."""
        ask = functools.partial(insist, self.endpoint(HOME))
        [(field, started)] = ask(operation, request | {"ClientToken": kind}).items()
        describe = lambda: ask(f"Describe{kind}", {f"{kind}Arn": started[f"{kind}Arn"]})[field]
        ended = until(f"the {kind.lower()} ends", lambda: "EndTime" in (it := describe()) and it, PATIENCE_S)
        assert ended[f"{kind}Status"] == "COMPLETED", ended
        return ended

    def start_small_requests(self):
        ask = functools.partial(self.client.ask, patience_s=SMALL_PATIENCE_S)
        load = Load(self.cluster.endpoint, f"load-{len(self.loads)}", ask, writes_per_s=SMALL_WRITES_PER_S)
        self.held.callback(load.stop)
        self.loads.append(load)

    def phase(self, function, *subjects, is_required=False):
        """Runs a phase once for each subject, or once if there is none. Failed requests are charged to it.

        Returns whether the last run succeeded.
        """
        perform = self.phases.require if is_required else self.phases.run
        for arguments in [(subject,) for subject in subjects] or [()]:
            name = ", ".join([function.__name__.replace("_", " "), *(it.table.name for it in arguments)])
            has_succeeded = perform(name, function, self, *arguments)
            for faults in self.client.faults, *(load.faults for load in self.loads):
                if count := len(faults):
                    self.phases.fail(f"{count} requests failed, the first: {faults[:3]}")
                    del faults[:count]
        return has_succeeded


def storage_settings(folder):
    key = folder / "archive.key"
    key.write_text("ab" * 32)
    key.chmod(0o600)
    for name in "archive", f"buckets/{BUCKET}":
        (folder / name).mkdir(parents=True)
    return f'archive_dir = "{folder}/archive"\narchive_key_file = "{key}"\nbucket_dir = "{folder}/buckets"\n'


def moment():
    """A whole second that lies clearly between the earlier and the later writes."""
    second = int(time.time() + 0.3) + 1
    until("the second has passed", lambda: time.time() > second + 0.3)
    return second


def create(run, subject):
    table, home = subject.table, run.endpoint(HOME)
    create_table(home, table.name, **DEFINITION)
    if THIRD in subject.regions:
        make_strong(run.cluster.servers[:-1], table.name)
    else:
        add_replica(home, NEXT, table.name)
    run.await_active(table, subject.regions)
    run.settings_of(table).enable_recovery()
    run.await_restorable(table, 0)
    run.admin("trigger", "create", table.name, "--table", table.name, "--destination", "hook")


def write_batches(run, subject):
    subject.table.put(ALBUM + SINGLES)
    subject.table.put(DOCUMENTS, document)


def read_batches(run, subject):
    table = subject.table
    read = lambda keys: table.check_read("BatchGetItem", table.batch_get(keys), keys)
    with concurrent.futures.ThreadPoolExecutor(subject.readers + 1) as pool:
        list(pool.map(read, [ALBUM] * subject.readers + [DOCUMENTS + SINGLES]))
    # The local index lacks the bodies, so this query fetches them from the table.
    table.check_read("Query", table.query("album", IndexName=LOCAL_INDEX, Select="ALL_ATTRIBUTES"), ALBUM)


def transact_in_one_partition(run, subject):
    """The request has a few kilobytes, and its old and new images have 80 MB."""
    subject.table.transact(ALBUM)
    subject.table.check_items()


def transact_across_partitions(run, subject):
    subject.table.transact((SINGLES + ALBUM)[:TRANSACTION_ITEMS_MAX])
    subject.table.check_items()


def change_documents(run, subject):
    table = subject.table
    table.transact(DOCUMENTS[:2] + SINGLES[:2], put=tuple(new_item(key, document()) for key in DOCUMENTS[2:]))
    table.update(DOCUMENTS[0])
    keys = DOCUMENTS + SINGLES[:4]
    table.check_read("TransactGetItems", table.transact_get(keys), keys)


def expire(run, subject):
    """Time to live is enabled last, so that its first pass finds all of these items expired."""
    table, keys = subject.table, collection("session", subject.expired)
    expiry = {TIME_TO_LIVE: {"N": str(int(time.time()) - 60)}}
    table.put(keys[:-2], **expiry)
    table.put(keys[-2:], document, **expiry)
    with table.ledger.recording(dict.fromkeys(keys)):
        enabled = {"Enabled": True, "AttributeName": TIME_TO_LIVE}
        run.settings_of(table).ask("UpdateTimeToLive", TimeToLiveSpecification=enabled)
        are_deleted = lambda: time.sleep(1) or next(table.query("session", Limit=1), None) is None
        until("the expired items are deleted", are_deleted, PATIENCE_S)
    table.check_items()


def split(run, subject):
    name = subject.table.name
    splits = run.admin("partition", "split", name, "--yes")["splits"]
    children = {child for one in splits for child in one["children"]}
    assert children

    def active():
        rows = run.admin("partition", "list", name)["partitions"]
        return {row["partition"] for row in rows if row["state"] == "Active"}

    until("the children are active", lambda: children <= active(), PATIENCE_S)
    subject.table.check_items()


def rewind(run, subject):
    table, before, to = subject.table, subject.table.ledger.items(), moment()
    deleted, replaced, added = ALBUM[:30] + DOCUMENTS[:1], SINGLES[:4], scattered("mistake", 2)
    table.delete(deleted)
    table.put(replaced + added)
    table.update(DOCUMENTS[1])
    period = ["--to", to, "--until", moment()]
    damaged = [*deleted, *replaced, *added, DOCUMENTS[1]]
    with table.ledger.recording({key: before.get(key) for key in damaged}):
        done = run.admin("table", "rewind", table.name, *period, "--yes", "--timeout", f"{PATIENCE_S}s")
        assert done["state"] == "Completed", done["state"]
    table.check_items()


def restore(run, subject):
    table, second = subject.table, moment()
    restored = table.copy(f"{table.name}-restored")
    table.update(ALBUM[-1])
    run.await_restorable(table, second)
    request = {"SourceTableName": table.name, "TargetTableName": restored.name, "RestoreDateTime": second}
    insist_on_table(run.endpoint(HOME), "RestoreTableToPointInTime", request)
    run.await_active(restored)
    restored.await_items_and_indexes(run.endpoint(HOME))


def export_and_import(run, subject):
    table = subject.table
    imported = table.copy(f"{table.name}-imported")
    run.await_restorable(table, moment())
    request = {"TableArn": run.settings_of(table).arn, "S3Bucket": BUCKET, "S3Prefix": table.name}
    manifest = run.complete("Export", "ExportTableToPointInTime", request)["ExportManifest"]
    request = {
        "S3BucketSource": {"S3Bucket": BUCKET, "S3KeyPrefix": manifest.rpartition("/")[0] + "/data/"},
        "InputFormat": "DYNAMODB_JSON",
        "InputCompressionType": "GZIP",
        "TableCreationParameters": KEYS | {"TableName": imported.name, "BillingMode": "PAY_PER_REQUEST"},
    }
    run.complete("Import", "ImportTable", request)
    run.await_active(imported, indexes=0)
    imported.check_items()


def backfill_an_index(run, subject):
    table, change = subject.table, functools.partial(run.settings_of(subject.table).ask, "UpdateTable")
    creation = {"Create": global_index(NEW_INDEX, "title")}
    change(AttributeDefinitions=string_attributes("title"), GlobalSecondaryIndexUpdates=[creation])
    table.put(SINGLES[:2])
    run.await_active(table, subject.regions, indexes=2)
    for region in subject.regions:
        table.await_items(run.endpoint(region), NEW_INDEX)
    # Another copy of every item would slow the remaining phases down.
    change(GlobalSecondaryIndexUpdates=[{"Delete": {"IndexName": NEW_INDEX}}])
    run.await_active(table, subject.regions)


def backfill_a_replica(run, subject):
    add_replica(run.endpoint(HOME), THIRD, subject.table.name)
    run.await_active(subject.table, REGIONS)
    subject.regions.append(THIRD)


def compare_regions(run, subject):
    for region in subject.regions:
        subject.table.await_items_and_indexes(run.endpoint(region))


def prepare_the_outage(run, subject):
    subject.table.put(collection("album", subject.deleted)[len(ALBUM) :])
    subject.table.await_items(run.endpoint(NEXT))


def fail_over(run):
    """The small requests pause, because a read would miss the writes that the failure strands."""
    assert run.cluster.router_status()["region"] == HOME, run.cluster.router_status()["moves"]
    run.loads[-1].stop()
    run.phases.kill(run.cluster.nodes(HOME))
    run.await_traffic_in(NEXT)
    run.change_region("fail")
    run.start_small_requests()


def write_during_the_outage(run, subject):
    """Each delete is replicated as a key, to which the returning region adds an old image of 400 KB."""
    table = subject.table
    # The partitions of the strong table may still be electing leaders.
    with run.client.expecting_errors():
        table.check_items()
    table.delete(collection("album", subject.deleted))
    table.put(scattered("outage", 10))
    table.transact(DOCUMENTS[:2] + SINGLES[:10])
    table.check_items()


def fail_back(run):
    with run.client.expecting_errors():
        run.phases.revive()
        run.change_region("failback")
        run.await_traffic_in(HOME)
        for server in run.cluster.servers:
            until(f"{server.path} is ready", server.is_ready, PATIENCE_S)


def compare_replicas(run, subject):
    """Unlike a scan, `verify` reads the copy of every node."""
    command = [run.program, "verify", subject.table.name, *run.cluster.tools]
    done = subprocess.run(command, text=True, capture_output=True, timeout=2 * PATIENCE_S)
    assert done.returncode == 0, (done.stdout + done.stderr)[:2000]


def read_the_stream(run, subject):
    arn = run.settings_of(subject.table).describe()["LatestStreamArn"]
    subject.table.await_changes("the stream", StreamReader(run.client, run.endpoint(HOME), arn).read_on)


def check_the_trigger(run, subject):
    table = subject.table
    table.await_changes("the trigger", lambda: delivered(run.calls.get("hook", []), table.name))


def check_small_requests(run):
    for load in run.loads:
        load.stop()
    for load in run.loads:
        print(f"{len(load.acknowledged)} small writes; the slowest, with its read: {load.slowest_s:.1f} s")
        assert load.acknowledged
        run.cluster.verify(run.program, load)
    print(f"retries after a throttle or a conflict: {dict(collections.Counter(run.client.backoffs))}")


@pytest.mark.root
@pytest.mark.soak(minutes=8)
def test_every_feature_works_on_large_items(program, folder, held, memory_mib=512, items=260, readers=16):
    """As old images, the default number of `items` exceeds the largest entry that a Raft log accepts."""
    run = Run(program, folder, held, memory_mib)
    replicated = Subject(run.table("global"), [HOME, NEXT], readers, expired=items, deleted=items)
    strong = Subject(run.table("strong"), list(REGIONS), readers=4, expired=30, deleted=len(ALBUM))
    both = replicated, strong
    with run.phases:
        run.await_traffic_in(HOME)
        run.start_small_requests()
        run.phase(create, *both, is_required=True)
        run.phase(write_batches, *both, is_required=True)
        run.phase(read_batches, *both)
        run.phase(transact_in_one_partition, *both)
        run.phase(transact_across_partitions, *both)
        run.phase(change_documents, *both)
        run.phase(expire, *both)
        run.phase(split, *both)
        run.phase(rewind, *both)
        run.phase(restore, *both)
        run.phase(export_and_import, replicated)
        run.phase(backfill_an_index, *both)
        run.phase(backfill_a_replica, replicated)
        run.phase(compare_regions, *both)
        run.phase(prepare_the_outage, replicated)
        if run.phase(fail_over):
            run.phase(write_during_the_outage, *both)
        run.phase(fail_back)
        run.phase(compare_regions, *both)
        run.phase(compare_replicas, *both)
        run.phase(read_the_stream, *both)
        run.phase(check_the_trigger, *both)
        run.phase(check_small_requests)
