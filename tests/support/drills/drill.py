"""Runs drills against a cluster, checks their reports, and runs a list of test cases."""

import contextlib
import json
import re
import subprocess
import tempfile
import time
import xml.etree.ElementTree
from collections.abc import Callable
from pathlib import Path
from typing import Any

from support.drills.handle import Cluster
from support.meridian import Failed

EXIT_STATUS = {"passed": 0, "failed": 1, "objective_missed": 3, "skipped": 4, "interrupted": 130}
# Shorter than the defaults, for tests that do not measure.
SHORT_TIMES = ["--window", "3s", "--warmup", "1s", "--warmup-jitter", "1s", "--cooldown", "1s"]
SHORT = ["--rate", "50", *SHORT_TIMES]
# For tests that fail if the load makes a healthy region stall on a busy machine.
LIGHT = ["--rate", "10", "--clients", "4", *SHORT_TIMES]
TIMEOUT_S = 30 * 60


def check(condition: object, message: str) -> None:
    if not condition:
        raise AssertionError(message)


def read_report(folder: Path) -> dict[str, Any]:
    """The JSON report, after checking that the HTML and JUnit reports have the same verdict."""
    report = json.loads((folder / "report.json").read_text())
    verdict = report["verdict"]
    shown = re.findall(r'data-verdict="([^"]*)"', (folder / "report.html").read_text())
    check(shown == [verdict], f"report.json says {verdict}, report.html {shown}")
    junit = xml.etree.ElementTree.parse(folder / "junit.xml")
    stated = [one.get("value") for one in junit.iterfind(".//property[@name='verdict']")]
    check(stated == [verdict], f"report.json says {verdict}, junit.xml {stated}")
    failures = junit.findall(".//failure") + junit.findall(".//error")
    check(bool(failures) == (verdict != "passed"), f"{verdict}, but junit.xml has {len(failures)} failures")
    return report


class Drill:
    """A running `meridian drill`, which is killed at the end of the `with` block."""

    def __init__(self, cluster: Cluster, *words: object, options: list[str] | None = None) -> None:
        """`options` replaces those that name the cluster."""
        self.folder = Path(tempfile.mkdtemp(prefix="drill-", dir=cluster.folder))
        command = [cluster.program, "drill", *words, *(options or cluster.options), "--report", self.folder]
        command = [str(word) for word in (*command, "--state-dir", cluster.folder / "journals")]
        with open(self.folder / "output.log", "w") as log:
            self.process = subprocess.Popen(
                command, env=cluster.environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def __enter__(self) -> "Drill":
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def describe_exit(self) -> str:
        last = (self.folder / "output.log").read_text().splitlines()[-8:]
        return "\n    ".join([f"the drill in {self.folder} exited with {self.process.returncode}", *last])

    def check_running(self) -> None:
        if self.process.poll() is not None:
            raise AssertionError(self.describe_exit())

    def finish(self, *verdicts: str) -> dict[str, Any]:
        """Waits for the drill, which must end with one of the verdicts, and returns its report."""
        status = self.process.wait(TIMEOUT_S)
        check(status in (EXIT_STATUS[verdict] for verdict in verdicts), self.describe_exit())
        report = read_report(self.folder)
        check(EXIT_STATUS[report["verdict"]] == status, f"{report['verdict']}, but {self.describe_exit()}")
        return report


def clean_up(cluster: Cluster) -> None:
    journals = cluster.folder / "journals"
    cluster.run("drill", "cleanup", "--state-dir", journals, "--start-node", cluster.start_node)


def run_cases(cluster: Cluster, cases: dict[str, Callable[[], str]]) -> None:
    """Prints a line for each case, with the summary that it returns. Each must leave the cluster as it was.

    The cases after a failed one run only if `drill cleanup` restores the cluster.
    """
    before, failed = cluster.healthy_state(), []
    for name, case in cases.items():
        started = time.monotonic()
        try:
            summary = case()
            cluster.expect_state(before)
            print(f"{name:<24}passed {time.monotonic() - started:4.0f} s  {summary}", flush=True)
        except (AssertionError, OSError, Failed, subprocess.SubprocessError) as error:
            print(f"{name:<24}FAILED {time.monotonic() - started:4.0f} s  {error}", flush=True)
            failed.append(f"{name}: {error}")
            with contextlib.suppress(OSError):
                clean_up(cluster)
            cluster.expect_state(before)
    check(not failed, "\n".join(failed))
