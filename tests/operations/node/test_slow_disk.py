"""The `slow-disk` fault reaches a real node, which reports it and gives up its leaderships."""

import contextlib
import http.client
import json
import subprocess

import pytest

from support.meridian import create_table, get, insist, playground, put, until


def verdict(node):
    """From the probe header, which a node also sends while it is not ready."""
    address = node["endpoint"].removeprefix("http://")
    with contextlib.closing(http.client.HTTPConnection(address, timeout=5)) as link:
        link.request("GET", "/health/ready")
        return link.getresponse().headers["x-meridian-health"].split(",")[0].removeprefix("verdict=")


@pytest.mark.ci
def test_a_node_with_a_hung_disk_is_evicted(program, folder):
    with playground(program, folder, "--regions", "us-east-1") as running:
        cluster = json.loads(running.line)
        slow, other, _ = cluster["regions"][0]["nodes"]

        def fault(*words):
            command = [program, "admin", "--cluster", folder / "cluster.json", "fault", *words]
            return subprocess.run(command, check=True, capture_output=True, text=True).stdout

        def is_evicted():
            lines = get(f"{slow['admin']}/metrics").splitlines()
            return {"meridian_node_evicted 1", "meridian_partitions_led 0"} <= set(lines)

        create_table(other["endpoint"], "notes")
        fault("start", "slow-disk", "--hang", "--node", str(slow["id"]), "--for", "5m")
        assert "slow-disk (hung)" in fault("list")
        until("the node is stalled", lambda: verdict(slow) == "stalled")
        until("it leads no partition", is_evicted)
        for number in range(20):
            put(cluster["router"], "notes", str(number), ask=insist)
        for port in ("endpoint", "admin"):
            url = f"{other[port]}/health/region"
            assert until("the region serves", lambda url=url: get(url)) == "ready"
        fault("stop")
        until("the node is on probation", lambda: verdict(slow) == "slow-disk")
