"""What a drill and `report` print for a person."""

import json
import os
import pty
import subprocess

import pytest

from operations.drills.test_unattended import runs
from support.drills.deployment import small_playground
from support.drills.drill import LIGHT

ESCAPE = "\x1b["


def on_terminal(command, environment):
    """What the command prints when its standard output is a terminal."""
    screen, terminal = pty.openpty()
    subprocess.run(command, stdout=terminal, env=environment, check=True, timeout=120)
    printed = os.read(screen, 1 << 16).decode()
    os.close(screen)
    os.close(terminal)
    return printed


@pytest.mark.soak(minutes=2)
def test_a_drill_shows_its_plan_and_ends_with_its_verdict(program, folder):
    with small_playground(program, folder) as cluster:

        def run(*words):
            command = [cluster.program, *words, "--cluster", "data/cluster.json"]
            done = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=600)
            print(done.stderr, done.stdout)
            assert all(len(line) <= 100 for line in (done.stderr + done.stdout).splitlines()), done
            assert ESCAPE not in done.stderr + done.stdout, done
            return done

        cluster.create_table()
        cluster.client().create_table("sessions", [])
        before = cluster.healthy_state()
        evacuate = ["drill", "evacuate", "--trials", "1", "--state-dir", "journals", *LIGHT]
        refused = run(*evacuate, "--dry-run")
        assert refused.returncode == 1 and "--keep-regional" in refused.stderr
        planned = run(*evacuate, "--keep-regional", "--dry-run")
        assert planned.returncode == 0 and "Plan of evacuate" in planned.stderr
        assert not (folder / "drill-report").exists() and not runs(cluster)

        done = run(*evacuate, "--keep-regional", "--yes", "--p99-limit", "900ms")
        assert done.returncode == 0 and done.stderr.startswith("Cluster: data/cluster.json")
        assert "PASSED: " in done.stdout.splitlines()[-1]
        tables = json.loads((folder / "drill-report/report.json").read_text())["tables"]
        assert {table["outcome"] for table in tables} <= {"unaffected", "recovered"}, tables
        cluster.expect_state(before)

        *_, verdict, page = (period := run("report").stdout).splitlines()
        assert "1 drill: 1 passed." in period and "PASSED: " in verdict
        assert page == "Report: recovery-report/report.html"

        report = [cluster.program, "report", "--cluster", cluster.file, "--report", folder / "coloured"]
        environment = os.environ | {"TERM": "xterm", "NO_COLOR": ""}
        assert ESCAPE in on_terminal(report, environment)
        assert ESCAPE not in on_terminal(report, environment | {"NO_COLOR": "1"})
