"""What `admin status` reports about slow nodes, degraded regions and stalled replication."""

import json
import subprocess

import pytest

from support.drills.deployment import small_playground
from support.meridian import until

SECONDS = 120


def status(cluster, *flags):
    """The exit code and the output of `admin status --check`."""
    command = [cluster.program, "admin", "status", "--check", *flags, "--output", "json", *cluster.options]
    done = subprocess.run(command, capture_output=True, text=True, timeout=SECONDS)
    return done.returncode, json.loads(done.stdout)


def finding(cluster, kind, words):
    def reported():
        return [line for line in status(cluster)[1][kind] if words in line]

    return until(f"the {kind} include: {words}", reported, SECONDS)[0]


def start_fault(cluster, *words):
    cluster.admin("fault", "start", *words, "--for", "5m")


@pytest.mark.soak(minutes=2)
def test_a_slow_node_fails_only_the_strict_check(program, folder):
    with small_playground(program, folder, nodes_per_region=3) as cluster:
        cluster.create_table()
        node = cluster.nodes()[1]["id"]
        start_fault(cluster, "slow-disk", "--node", node, "--delay", "400ms")
        finding(cluster, "concerns", f"node {node} of {cluster.regions[0]} is slow: its disk")
        # The fault is a problem by itself, and the verdict outlasts it by 30 s.
        cluster.admin("fault", "stop")

        def only_strict_fails():
            return (status(cluster)[0], status(cluster, "--strict")[0]) == (0, 1)

        until("only the strict check fails", only_strict_fails, SECONDS)
        cluster.run("admin", "status", "--watch", "--check", "--strict", "--timeout", "5m")


@pytest.mark.soak(minutes=2)
def test_degradation_and_stalled_replication_are_problems(program, folder):
    with small_playground(program, folder) as cluster:
        cluster.create_table()
        first, second, third = cluster.regions
        start_fault(cluster, "slow-disk", "--region", third, "--hang")
        finding(cluster, "problems", f"region {third} is degraded")
        cluster.admin("fault", "stop")
        start_fault(cluster, "pause-replication", "--region", second)
        line = finding(cluster, "problems", f"replication from {first} to {second} is stalled")
        assert "behind in table orders" in line, line
        cluster.admin("fault", "stop")
        until("the check passes", lambda: status(cluster)[0] == 0, SECONDS)
