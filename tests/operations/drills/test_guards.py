"""The guards of a drill: its question, its permissions, and its watch over the applications' requests."""

import json
import os
import pty
import subprocess

import pytest

from operations.drills.test_unattended import LENIENT, begun, get, holder, runs, scenario
from support.drills.client import Load
from support.drills.deployment import small_playground
from support.drills.drill import Drill


@pytest.mark.soak(minutes=1)
def test_a_drill_without_consent_changes_nothing(program, folder):
    with small_playground(program, folder) as cluster:
        cluster.create_table()
        before = cluster.healthy_state()
        places = ["--report", folder / "report", "--state-dir", folder / "journals"]
        for name in "region-loss", "evacuate", "chaos", "restore", "growth":
            keyboard, terminal = pty.openpty()
            os.write(keyboard, b"n\n")
            command = [program, "drill", name, *cluster.options, *places]
            done = subprocess.run(command, stdin=terminal, capture_output=True, text=True, timeout=120)
            os.close(keyboard)
            os.close(terminal)
            assert done.returncode == 1 and "[y/N]" in done.stderr, done
            assert "".join(done.stderr.split()).startswith(f"Cluster:{cluster.file},router"), done
            assert done.stderr.index("Plan of ") < done.stderr.index("[y/N]"), done
            report = json.loads((folder / "report/report.json").read_text())
            assert report["effect"]["changed_nothing"], report
            assert report["cluster"]["id"] == get(cluster, "/admin/status")["cluster_id"]

        with Drill(cluster, "region-loss", "--unattended", *LENIENT) as drill:
            error = drill.finish("skipped")["error"]
        # The capacity of a busy machine can make the cluster unready.
        assert "--allow-lost-updates does not name: orders;" in error or "not ready for" in error
        assert all(run["verdict"] == "skipped" and run["region"] is None for run in runs(cluster))
        cluster.expect_state(before)


@pytest.mark.soak(minutes=2)
def test_an_unattended_drill_stops_when_an_application_keeps_failing(program, folder):
    with small_playground(program, folder) as cluster:
        words = scenario(cluster, '[[step]]\nat = "15s"\nfault = "crash"\nfor = "500s"\n')
        has_table = lambda: holder(cluster) and cluster.client().call("ListTables", {})["TableNames"]
        with begun(cluster, words, has_table) as drill:
            # The drill was admitted before this table existed, and the crash takes down its only replica.
            cluster.client().create_table("late", [])
            with Load(cluster.client(), "late", rate=5) as load:
                report = drill.finish("failed")
                load.wait_for_writes(1)
        assert report["ending"] == "aborted" and "table late have failed" in report["error"], report
        assert not cluster.faults()
        (run,) = runs(cluster)
        assert (run["verdict"], run["region"], run["is_planned"]) == ("failed", cluster.regions[0], False)
