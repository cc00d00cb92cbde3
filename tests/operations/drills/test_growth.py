"""Runs `drill growth`, which fails if anything is lost, duplicated or reordered while a table splits."""

import json
import subprocess

import pytest

from support.console import playground

OBJECTIVE_MISSED = 3


def grow(program, folder, partitions, *words):
    """Returns the drill's figures."""
    command = [program, "drill", "growth", "--until-partitions", partitions, *words]
    command += ["--report", folder / "report"]
    status = subprocess.run(list(map(str, command))).returncode
    report = json.loads((folder / "report" / "report.json").read_text())
    # The pause of a split depends on how busy the machine is.
    assert status in (0, OBJECTIVE_MISSED), report["reasons"]
    assert report["objectives"]["failed_requests"]["met"], report["warnings"]
    assert report["objectives"]["bytes_deviation_percent"]["met"], report["reasons"]
    figures = report["trials"][0]["measures"]
    assert figures["partitions_at_start"] == 4 and figures["partitions_at_end"] >= partitions
    assert figures["stream_records"] == figures["acknowledged_writes"] > 0
    assert figures["stream_shards"] >= 2 * partitions - 4
    assert figures["index_entries"] == figures["items_checked"] > 0
    return figures


@pytest.mark.soak(minutes=2)
def test_a_small_table_grows(program, folder):
    small = ["--split-bytes", 32768, "--rate", 60, "--restore-points", 2, "--deviation-max", 35]
    figures = grow(program, folder, 12, *small)
    assert (figures["nodes_at_end"], figures["restore_points"]) == (6, 2)


@pytest.mark.soak(minutes=8)
def test_a_table_grows_to_200_partitions_and_6_nodes(program, folder):
    assert grow(program, folder, 200, "--rate", 100)["nodes_at_end"] == 6


@pytest.mark.soak(minutes=2)
def test_the_drill_requests_the_splits_in_an_existing_cluster(program, folder):
    with playground(program, folder, regions=2, nodes=3) as cluster:
        grow(program, folder, 16, "--cluster", cluster.data / "cluster.json", "--state-dir", folder / "state")
        assert cluster.admin("tables")["tables"] == []
