"""`playground --trigger`, and the playground's summary."""

import json
import os
import re
import signal
import subprocess

import pytest

from support.meridian import create_table, free_base_port, get, insist, playground, until
from support.triggers import STREAM, TABLE, Function, write

SMALL = ("--regions", "a,b", "--nodes-per-region", 1, "--partitions", 1, "--latency", 0)


@pytest.mark.ci
def test_the_summary_has_the_console_and_a_trigger_delivers(program, folder, held):
    function = Function(held)
    words = [*SMALL, "--base-port", free_base_port(), "--trigger", f"{TABLE}={function.url}/events"]
    command = [program, "playground", "--data-dir", folder / "data", *map(str, words)]
    process = held.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
    held.callback(process.terminate)
    router = process.stdout.readline().split()[1]
    assert re.match(r"console http://127\.0\.0\.1:\d+", process.stdout.readline())
    create_table(router, TABLE, **STREAM)
    write(router, "k", 1, insist)
    until("it is delivered", lambda: 1 in function.values())


@pytest.mark.soak(minutes=1)
def test_a_trigger_follows_a_failover_and_ends_with_its_flag(program, folder, held):
    function = Function(held)
    with playground(program, folder, *SMALL, "--trigger", f"{TABLE}={function.url}/events") as running:
        known = json.loads(running.line)
        router, (first, second) = known["router"], (region["nodes"][0] for region in known["regions"])
        create_table(router, TABLE, **STREAM)
        replica = {"TableName": TABLE, "ReplicaUpdates": [{"Create": {"RegionName": "b"}}]}
        insist(router, "UpdateTable", replica)

        def is_active():
            table = insist(second["endpoint"], "DescribeTable", {"TableName": TABLE})["Table"]
            return {table["TableStatus"], *(one["ReplicaStatus"] for one in table["Replicas"])} == {"ACTIVE"}

        until("the replica is active", is_active)
        os.kill(first["pid"], signal.SIGKILL)
        write(second["endpoint"], "k", 2, insist)
        until("the other region delivers", lambda: 2 in function.values())
    with playground(program, folder) as running:
        admin = json.loads(running.line)["regions"][0]["nodes"][0]["admin"]
        assert json.loads(get(f"{admin}/admin/triggers"))["triggers"] == []
