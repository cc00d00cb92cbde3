"""`drill region-rebuild`."""

import subprocess

import pytest

from support.drills.drill import read_report


@pytest.mark.ci
def test_the_drill_refuses_a_cluster(program, folder):
    command = [program, "drill", "region-rebuild", "--cluster", folder / "cluster.json", "--report", folder]
    done = subprocess.run(command, text=True, capture_output=True)
    assert done.returncode == 1 and "takes no --cluster" in done.stderr, done


@pytest.mark.soak(minutes=3)
def test_the_drill_rebuilds_a_region_under_load(program, folder, items=20_000, nodes=3):
    words = ["--items", items, "--nodes-per-region", nodes, "--report", folder]
    subprocess.run([program, "drill", "region-rebuild", *map(str, words)], check=True)
    report = read_report(folder)
    [trial] = report["trials"]
    figures = trial["measures"]
    assert trial["lost"] == 0 and trial["regions_equal"], trial
    assert 0 < figures["rebuild_command_ms"] < figures["rebuild_ms"] <= figures["return_ms"], figures
    assert figures["rebuilt_mb"] * 1e6 > items * 1024 and figures["acknowledged_writes"] > 0, figures
    assert "The rebuilt region was complete" in report["statement"]
