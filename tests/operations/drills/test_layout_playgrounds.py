"""`playground --layout`: the first region is lost together with its router, and returns."""

import json
import os
import signal
import socket
import subprocess
import urllib.parse

import pytest

from support.meridian import create_table, get, has, insist, playground, put, until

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
def test_the_drill_passes(program, folder, layout):
    with playground(program, folder / "data", "--layout", layout, "--partitions", 1):
        run(program, folder, "drill", "region-loss", "--trials", 1, "--yes")


@pytest.mark.ci
def test_a_layout_names_its_own_regions(program):
    for flag in ("--regions", "--witness"):
        words = [program, "playground", "--layout", "standby", flag, "a"]
        done = subprocess.run(words, capture_output=True, text=True)
        assert done.returncode == 2 and "cannot be used with" in done.stderr
