"""Calls the admin routes of a playground, and records the exchanges."""

import json
import urllib.error
import urllib.request

from support.console import REGIONS, playground
from support.meridian import create_table, insist, put, until

HOME, AWAY, THIRD = REGIONS
POLICY = json.dumps({"Statement": {"Effect": "Allow", "Action": "dynamodb:GetItem", "Resource": "*"}})


class Recorder:
    def __init__(self, started):
        self.started, self.samples = started, {}
        self.nodes = [region["nodes"][0] for region in started.cluster["regions"]]

    def send(self, path, body=None, url=None):
        """Sends a GET, or a POST if there is a body, by default to the first node."""
        data = None if body is None else json.dumps(body).encode()
        try:
            response = urllib.request.urlopen(
                f"{url or self.nodes[0]['admin']}/admin/{path}", data, timeout=180
            )
        except urllib.error.HTTPError as error:
            response = error
        with response:
            return {
                "path": f"/admin/{path}",
                "request": body,
                "status": response.status,
                "response": json.load(response),
            }

    def __call__(self, name, path, body=None, url=None, when=lambda _: True):
        """Repeats a call until it has the expected outcome, and keeps that exchange."""

        def attempt():
            sample = self.samples[name] = self.send(path, body, url)
            is_expected = (
                400 <= sample["status"] < 500 if name.startswith("error:") else sample["status"] == 200
            )
            return is_expected and when(sample["response"])

        try:
            until(f"{name} is recorded", attempt)
        except AssertionError as error:
            raise AssertionError(self.samples.get(name)) from error
        return self.samples[name]["response"]


def identities(record):
    alice = {"user": "alice"}
    record("add_holder", "user/alice/add", {"admin": ["read"]})
    record("add_holder:group", "group/staff/add", {})
    record("add_holder:role", "role/job/add", {})
    record("set_holder_permissions", "user/alice/rights", {"admin": ["operate"]})
    record("join_group", "group/staff/join", alice)
    record("put_policy", "policy/reads/put", {"document": POLICY})
    record("put_policy:inline", "policy/own/put", alice | {"document": POLICY})
    record("attach_policy", "policy/reads/attach", alice)
    key = record("add_key", "key/add", alice)
    record("add_key:temporary", "key/add", {"role": "job", "session": "nightly", "seconds": 60})
    record("identities", "identities")
    for name, verb in [("disable_key", "off"), ("enable_key", "on"), ("remove_key", "remove")]:
        record(name, f"key/{key['access_key_id']}/{verb}", {})
    record("detach_policy", "policy/reads/detach", alice)
    record("remove_policy", "policy/reads/remove", {})
    record("leave_group", "group/staff/leave", alice)
    record("remove_holder", "group/staff/remove", {})


def inspection(record):
    endpoint = record.started.endpoint()
    create_table(endpoint, "ledger")
    replicas = [{"Create": {"RegionName": region}} for region in (AWAY, THIRD)]
    insist(
        endpoint,
        "UpdateTable",
        {"TableName": "ledger", "ReplicaUpdates": replicas, "MultiRegionConsistency": "STRONG"},
    )
    until("the strong table is active", lambda: record.started.is_settled("ledger"))
    record("set_rpo_limit", "table/set-rpo", {"table": "orders", "rpo_limit_ms": 3_600_000})
    record(
        "status",
        "status",
        when=lambda status: "rpo_limits" in status and all(one["leader"] for one in status["partitions"]),
    )
    record("list_regions", "regions?survivors=true")
    for name in ("tables", "lag", "tasks"):
        record(name, name)
    record("partitions:strong", "partitions/ledger")
    record("finalize_upgrade", "upgrade/finalize", {})
    record("error:already_bootstrapped", "cluster/init", {})
    record("error:table_not_found", "conflicts/-")
    record("error:unknown_route", "nothing")
    record("error:not_found", "node/drain", {"node": 999})
    record("error:invalid_request", "node/drain", {})
    record("error:refused", f"region/{AWAY}/fail", {})


def regional_table(record):
    endpoint = record.started.endpoint()
    index = {
        "IndexName": "by-v",
        "KeySchema": [{"AttributeName": "v", "KeyType": "HASH"}],
        "Projection": {"ProjectionType": "ALL"},
    }
    attributes = [{"AttributeName": name, "AttributeType": "S"} for name in ("id", "v")]
    create_table(endpoint, "music", AttributeDefinitions=attributes, GlobalSecondaryIndexes=[index])
    for key in "abcd":
        put(endpoint, "music", key, size=1, ask=insist)
    partition = record("partitions", "partitions/music")["partitions"][0]["partition"]
    record("replicas", "replicas/music")
    record("digest", "digest/music")
    record("index_digest", "digest/music/by-v")
    record("dump", f"dump/music?partition={partition}")
    record("entries", f"entries/music/by-v?partition={partition}")

    recovery = {"PointInTimeRecoveryEnabled": True}
    insist(
        endpoint,
        "UpdateContinuousBackups",
        {"TableName": "music", "PointInTimeRecoverySpecification": recovery},
    )
    record("archive", "archive", when=lambda archive: any(one["latest"] for one in archive["archived"]))
    record("rewrap", "rewrap", {})
    record("error:time_not_archived", "restore", {"source": "music", "at_ms": 1, "to": "copy"})
    at_ms = record("restore", "restore", {"source": "music", "to": "copy", "scratch": True})["at_ms"]
    record("restore_progress", "restoring/copy", when=lambda progress: progress["status"] == "Active")
    record(
        "compare", "compare", {"source": "music", "at_ms": at_ms, "restored": "copy", "partition": partition}
    )
    record("drop_table", "table/drop", {"table": "copy"})
    create_table(endpoint, "films")
    record("swap_tables", "table/swap", {"first": "music", "second": "films"})
    record("split_partition", "partition/split", {"table": "films", "partition": partition})


def failover(record):
    away, router = record.nodes[1]["admin"], record.started.cluster["router_admin"]
    isolation = {"id": "cut", "kind": "isolate", "target": {"region": AWAY}, "duration_ms": 600_000}
    record("start_fault", "faults/start", isolation, away)
    record("faults", "faults", url=away)
    record("fault_members", "faults/nodes")
    for region in (1, 0):
        put(record.started.endpoint(region), "orders", "contested", size=1 + region, ask=insist)
    record("fail_region", f"region/{AWAY}/fail", {"force": True})
    record("stop_fault", "faults/stop", {"id": "cut"}, away)
    assert record("fail_back_region", f"region/{AWAY}/restore", {})["stranded"]
    record("conflicts", "conflicts/orders", when=lambda listed: listed["conflicts"])
    record("evacuate_region", f"region/{HOME}/evacuate", {"target": AWAY, "abort": False}, away)
    record("router_status", "router/status", url=router, when=lambda status: status["moves"])
    record("fail_back_region:evacuated", f"region/{HOME}/restore", {}, away)
    record("router_return", "router/return", {"region": HOME}, router)
    record("set_blackhole", "blackhole", {"on": False})
    record("set_untimed_faults", "fault", {"clock_ahead_ms": 0})


def membership(record):
    record("add_region", f"region/{AWAY}/add", {"rebuild": False})
    record("fill_region", f"region/{AWAY}/fill", {"tables": ["orders"]})
    spare = {"node": record.nodes[0]["id"] + 1}
    record("start_node", "node/start", spare, record.started.cluster["control"])
    for verb in ("add", "drain", "remove"):
        record(f"{verb}_node", f"node/{verb}", spare)
    record("fail_region:responding", f"region/{THIRD}/fail", {"force": True})
    record("remove_region", f"region/{THIRD}/remove", {"force": True})


def record_all(program, folder):
    """The exchanges, by the name of their function in `admin::calls`."""
    with playground(program, folder, "--partitions", 1, "--latency", 0) as started:
        started.create_global_table("orders")
        recorder = Recorder(started)
        for step in (identities, failover, inspection, regional_table, membership):
            step(recorder)
        return recorder.samples
