"""`playground --layout`: the first region is lost together with its router, and returns."""

import json
import os
import signal
import socket
import subprocess
import urllib.parse

import pytest

from support.console import Visitor, started
from support.meridian import create_table, free_base_port, get, has, insist, playground, put, until

LAYOUTS = ["three-regions", "witness", "standby"]


def run(program, folder, *words):
    command = [program, *map(str, words), "--cluster", folder / "data"]
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def is_closed(url):
    with socket.socket() as connection:
        return connection.connect_ex(("127.0.0.1", urllib.parse.urlparse(url).port)) != 0


def routed(admin):
    return json.loads(get(f"{admin}/admin/router/status"))["region"]


@pytest.mark.soak(minutes=1)
@pytest.mark.parametrize("layout", LAYOUTS)
def test_the_first_region_is_lost_with_its_router(program, folder, layout):
    with playground(program, folder / "data", "--layout", layout, "--partitions", 1) as running:
        cluster = json.loads(running.line)
        endpoint = cluster["router"]
        first, second = cluster["regions"][:2]
        admins = cluster["router_admins"]
        assert len(admins) == (3 if layout == "three-regions" else 2)
        create_table(endpoint, "orders")
        put(endpoint, "orders", "before", ask=insist)
        run(program, folder, "protect", "orders", "--regions", "all", "--yes")

        for node in first["nodes"]:
            os.kill(node["pid"], signal.SIGKILL)
        until("the region's router has ended", lambda: is_closed(admins[0]))
        until("the item is served", lambda: has(endpoint, "orders", "before"))
        put(endpoint, "orders", "during", ask=insist)
        assert routed(admins[1]) == second["name"]

        def is_lost():
            regions = json.loads(get(f"{second['nodes'][0]['admin']}/admin/regions"))["regions"]
            return any(one["name"] == first["name"] and one["state"] == "Lost" for one in regions)

        if layout == "standby":
            assert not is_lost()
            run(program, folder, "admin", "region", "fail", first["name"], "--without-majority")
        until("the region is marked Lost", is_lost)

        for node in first["nodes"]:
            run(program, folder, "admin", "node", "start", node["id"])
        until("the returning router follows the others", lambda: routed(admins[0]) == second["name"])
        assert has(endpoint, "orders", "during")
        run(program, folder, "failback", first["name"], "--yes")
        until("every router has returned", lambda: {routed(admin) for admin in admins} == {first["name"]})
        until("the item is served", lambda: has(endpoint, "orders", "during"))
    until("the routers have ended", lambda: all(map(is_closed, admins)))


@pytest.mark.soak(minutes=2)
@pytest.mark.parametrize("layout", LAYOUTS)
def test_the_console_kills_and_restores_the_first_region(program, folder, layout):
    words = ["--layout", layout, "--nodes-per-region", 1, "--partitions", 1, "--sample", "--output", "json"]
    words += ["--base-port", free_base_port(), "--data-dir", folder / "data"]
    with started(program, folder, "playground", *words) as running:
        admins = running.cluster["router_admins"]
        run(program, folder, "protect", "orders", "--regions", "all", "--rto", "60s", "--yes")
        visitor = Visitor(running.url)
        until("the console offers the button", lambda: "Kill us-east-1" in visitor.get("/").text, 120)
        assert visitor.post("/do/drill", scenario="region-loss", region="us-east-1").status == 303
        until("the region's router has ended", lambda: is_closed(admins[0]), 180)
        until("the drill has ended", lambda: "Open the report" in visitor.get("/").text, 300)

        (file,) = (folder / "data/reports").glob("*/report.json")
        report = json.loads(file.read_text())
        assert report["verdict"] == "passed", report
        # The probes stand in for the counts that were lost with the router.
        (table,) = report["trials"][0]["tables"]
        assert table["is_met"] is True, table
        assert {routed(admin) for admin in admins} == {"us-east-1"}

        run(program, folder, "evacuate", "us-east-1", "--yes")
        until("every router has left", lambda: {routed(admin) for admin in admins} == {"eu-west-1"})


@pytest.mark.soak(minutes=1)
def test_the_servers_have_the_settings_of_the_layout_and_end_with_the_playground(program, folder):
    data = folder / "data"
    with playground(program, data, "--layout", "standby", "--nodes-per-region", 1) as running:
        assert 'region_failure_policy = "manual"' in (data / "nodes/11/node.toml").read_text()
        for region, leave_after_ms in ("us-east-1", 1000), ("eu-west-1", 5000):
            lines = (data / "routers" / region / "router.toml").read_text().splitlines()
            assert {f"leave_after_ms = {leave_after_ms}", "leave_degraded = false"} <= set(lines)
        admins = json.loads(running.line)["router_admins"]
        assert not any(map(is_closed, admins))
        running.process.kill()
        until("the routers have ended", lambda: all(map(is_closed, admins)))


@pytest.mark.ci
def test_a_layout_names_its_own_regions(program):
    for flag in ("--regions", "--witness"):
        words = [program, "playground", "--layout", "standby", flag, "a"]
        done = subprocess.run(words, capture_output=True, text=True)
        assert done.returncode == 2 and "cannot be used with" in done.stderr
