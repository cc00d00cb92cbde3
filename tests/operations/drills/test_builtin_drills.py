"""Runs the built-in drills, each on a playground that it starts itself.

A drill exits with a failure if an acknowledged write is lost, a planned move loses an update, or the
replicas differ at the end.
"""

import json
import os
import subprocess

import pytest

from support.console import REGIONS, playground


def drill(name, minutes, words):
    return pytest.param(words, id=name, marks=pytest.mark.soak(minutes=minutes))


@pytest.mark.parametrize(
    "words",
    [
        pytest.param(
            "region-loss --trials 1 --rate 15 --update-rate 5 --window 3s --recovery-timeout 180s",
            id="region-loss-short",
            marks=pytest.mark.ci,
        ),
        drill("node-loss", 3, "node-loss --trials 5"),
        drill("node-stop", 3, "node-loss --trials 5 --fault stop"),
        drill("clock-ahead", 3, "node-loss --fault clock-ahead"),
        drill("clock-behind", 3, "node-loss --fault clock-behind"),
        drill("full-disk", 2, "node-loss --fault full-disk"),
        drill("hung-disk", 2, "node-loss --fault hung-disk --trials 2"),
        drill("old-disk", 2, "node-loss --fault old-disk"),
        drill("transactions", 4, "transactions --trials 6"),
        drill("region-loss", 6, "region-loss"),
        drill("region-blackhole", 3, "region-loss --fault blackhole --rate 100"),
        drill("region-majority", 3, "region-loss --fault kill-majority --rate 100"),
        drill("region-hung-disks", 2, "region-loss --fault hung-disks --rate 100 --trials 2"),
        drill("region-slow-disks", 2, "region-loss --fault slow-disks --rate 100 --trials 2"),
        drill("region-full-disks", 2, "region-loss --fault full-disks --rate 100 --trials 2"),
        drill("evacuate", 5, "evacuate"),
        drill("strong-node-loss", 3, "node-loss --consistency strong --rate 50"),
        drill("strong-evacuate", 3, "evacuate --consistency strong --rate 50 --indexes 1"),
        drill("restore", 8, "restore --items 50000"),
    ],
)
def test_drill(program, folder, words):
    subprocess.run([program, "drill", *words.split(), "--report", folder / "report"], check=True)


@pytest.mark.soak(minutes=1)
@pytest.mark.requires("faketime")
def test_the_restore_drill_tolerates_the_clock_skew_of_its_host(program, folder):
    library = subprocess.check_output(["faketime", "-m", "now", "printenv", "LD_PRELOAD"], text=True).strip()
    words = "restore --yes --trials 1 --items 400 --item-bytes 100 --rate 100 --clients 4 --warmup 2s"
    with playground(program, folder, regions=1) as cluster:
        command = [program, "drill", *words.split(), "--cluster", cluster.data / "cluster.json"]
        command += ["--report", folder / "report", "--state-dir", folder / "state"]
        for offset in "+0.2", "-0.2":
            skew = {"LD_PRELOAD": library, "FAKETIME": offset, "FAKETIME_DONT_FAKE_MONOTONIC": "1"}
            subprocess.run(command, env=os.environ | skew, check=True)


@pytest.mark.soak(minutes=1)
@pytest.mark.parametrize(
    "words",
    [
        pytest.param("restore --trials 1 --items 400 --item-bytes 100 --warmup 2s", id="restore"),
        pytest.param(
            "growth --until-partitions 6 --split-bytes 16384 --restore-points 2 --pause-max 1m", id="growth"
        ),
    ],
)
def test_a_drill_checks_the_region_that_serves_its_clients(program, folder, words):
    with playground(program, folder, "--latency", "200ms", regions=2) as cluster:
        # Like the file for a load balancer, it has no admin URL that would reveal that region.
        listed = json.loads((cluster.data / "cluster.json").read_text())
        listed = {key: value for key, value in listed.items() if not key.startswith("router_admin")}
        listed["regions"].reverse()
        file = cluster.data / "reversed.json"
        file.write_text(json.dumps(listed))
        command = [program, "drill", *words.split(), "--rate", "40", "--clients", "4", "--yes"]
        command += ["--cluster", file, "--report", folder / "report", "--state-dir", folder / "state"]
        subprocess.run(command, check=True)
    settings = json.loads((folder / "report" / "report.json").read_text())["settings"]
    assert settings.get("region", settings.get("regions")).startswith(REGIONS[0]), settings
