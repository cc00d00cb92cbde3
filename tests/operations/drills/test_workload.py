"""`drill --workload` with real processes and signals, and `drill compare` on the reports that it leaves."""

import json
import pathlib
import shlex
import signal
import subprocess
import sys

import pytest

from support.drills.deployment import has_ended
from support.drills.drill import read_report
from support.meridian import until

# Uses an SDK with nothing but its environment, and reports its result when it is terminated.
WORKLOAD = """
import os, signal, sys, time, boto3
client = boto3.client("dynamodb")
assert client.meta.endpoint_url.startswith("http://127.0.0.1:")
client.list_tables()
signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
print(os.getpid(), flush=True)
time.sleep(600)
"""


def start_drill(program, folder, warmup):
    """Returns a drill on its own playground, once its workload is running, and the pid of that workload."""
    log = folder / "report/workload-1.log"
    log.unlink(missing_ok=True)
    words = "evacuate --regions a,b --nodes-per-region 1 --trials 1 --rate 20 --window 1s --cooldown 0s"
    command = [program, "drill", *words.split(), "--warmup", warmup, "--report", folder / "report"]
    workload = shlex.join(["exec", sys.executable, "-c", WORKLOAD])
    variables = {"PATH": "/usr/bin:/bin", "HOME": str(folder), "TMPDIR": str(folder)}
    variables["AWS_EC2_METADATA_DISABLED"] = "true"
    drill = subprocess.Popen([*command, "--workload", workload], env=variables, stdout=subprocess.DEVNULL)
    return drill, int(until("the workload is running", lambda: log.read_text().partition("\n")[0], 120))


def last_words(report: pathlib.Path) -> str:
    return (report / "workload-1.log").read_text().split()[-1]


@pytest.mark.ci
def test_an_interrupted_drill_ends_its_workload(program, folder):
    drill, workload = start_drill(program, folder, "10m")
    drill.send_signal(signal.SIGINT)
    assert drill.wait(120) == 130
    assert has_ended(workload) and last_words(folder / "report") == "terminated"
    (kept,) = (folder / "report/history").iterdir()
    assert read_report(kept)["verdict"] == "interrupted" and last_words(kept) == "terminated"


@pytest.mark.soak(minutes=1)
def test_a_killed_drill_ends_its_workload(program, folder):
    drill, workload = start_drill(program, folder, "10m")
    drill.kill()
    drill.wait()
    until("the workload has ended", lambda: has_ended(workload))
    assert last_words(folder / "report") == "terminated"


@pytest.mark.soak(minutes=1)
def test_a_failed_workload_misses_the_objective_and_reports_are_compared(program, folder):
    drill, _ = start_drill(program, folder, "10m")
    drill.terminate()
    assert drill.wait(120) == 130
    drill, _ = start_drill(program, folder, "5s")
    assert drill.wait(300) == 3
    assert read_report(folder / "report")["reasons"] == ["The workload failed with exit status 1."]
    compare = [program, "drill", "compare", "--report", folder / "report", "--output", "json"]
    compared = json.loads(subprocess.check_output(compare))
    assert [compared[side]["verdict"] for side in ("first", "second")] == ["interrupted", "objective_missed"]
    assert compared["figures"]["lost_updates"]["second"]["max"] == 0
