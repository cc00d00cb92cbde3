"""A drill judges each table by its application's requests, which can fail while every probe succeeds."""

import time

import pytest

from support.drills.client import Load
from support.drills.deployment import small_playground
from support.drills.drill import Drill
from support.meridian import Failed

# After the loss of the first region, no region has both tables.
APART = ("orders", "stock")
LIGHT = ["--trials", 1, "--rate", 5, "--update-rate", 3, "--warmup", "2s", "--window", "3s"]


class Batches(Load):
    def write(self, number: int) -> None:
        put = {"PutRequest": {"Item": {"id": {"S": str(number)}}}}
        try:
            self.client.call("BatchWriteItem", {"RequestItems": {table: [put] for table in APART}})
            self.completed.append(time.monotonic())
        except (Failed, OSError) as error:
            self.errors.append(str(error))


@pytest.mark.soak(minutes=2)
def test_failing_batches_fail_the_drill(program, folder):
    with small_playground(program, folder) as cluster:
        client = cluster.client()
        client.create_table("orders", [cluster.regions[1]])
        client.create_table("stock", [cluster.regions[2]])
        client.create_table("carts", cluster.regions[1:])
        client.create_table("sessions", [])
        cluster.admin("objective", "set", "silver", "--table", "sessions", "--rpo-max", "2s")
        with (
            Batches(client, "orders", 4),
            Load(client, "carts", 4),
            Drill(cluster, "region-loss", "--yes", "--p99-limit", "2s", *LIGHT) as drill,
        ):
            report = drill.finish("failed")
    tables = {table["table"]: table for table in report["tables"]}
    assert report["trials"][0]["findings"] == ["application tables did not recover: orders, stock"]
    for name in APART:
        assert tables[name]["figures"]["probe_rto_ms"]["kind"] in ("measured", "at_most"), tables[name]
        assert tables[name]["rto_ms"] is None and tables[name]["traffic"]["failed"]["value"] > 0
    carts = tables["carts"]
    assert carts["outcome"] in ("recovered", "unaffected") and carts["rto_ms"] is not None, carts
    assert carts["traffic"]["succeeded"]["value"] > 0, carts
    sessions = tables["sessions"]
    assert sessions["figures"]["rpo_ms"]["kind"] == "unbounded" and sessions["is_met"] is False, sessions
    assert sessions["assessment"]["condition"] == "single_copy", sessions
