"""Tests the rules of `suite.py` and the cleanup of `conftest.py`, on a copy of the suite."""

import json
import pathlib
import shutil
import subprocess
import sys

import pytest

from support.meridian import ROOT

pytestmark = pytest.mark.soak

PASSING = "@pytest.mark.ci\ndef test_passes(): pass\n"


@pytest.fixture
def run(folder):
    """Runs pytest on one test file with the given source, and returns the exit status and the output."""
    shutil.copytree(ROOT / "tests/support", folder / "tests/support")
    for name in ("pytest.ini", "tests/suite.py", "tests/conftest.py"):
        shutil.copy(ROOT / name, folder / name)

    def run(source, *arguments):
        (folder / "tests/test_sample.py").write_text(f"import pytest\n{source}")
        command = [sys.executable, "-B", "-m", "pytest", *arguments]
        done = subprocess.run(command, cwd=folder, text=True, capture_output=True)
        return done.returncode, done.stdout + done.stderr

    return run


def expect_failure(result, message):
    status, output = result
    assert status != 0 and message in output, output


def test_nothing_can_be_forgotten(run, folder):
    assert run(PASSING, "-m", "ci")[0] == 0
    expect_failure(run(PASSING + "def test_unmarked(): pass", "-m", "ci"), "test_unmarked is marked neither")
    expect_failure(run("def main(): pass"), "test_sample.py has no test")
    expect_failure(run(f"pytest.importorskip('no_such_module')\n{PASSING}"), "skips as a whole")
    for name in ("script.py", "script.sh"):
        (folder / "tests" / name).touch()
        expect_failure(run(PASSING, "-m", "ci"), f"tests/{name} is neither")


def test_only_soak_tests_skip(run, folder):
    missing = "@pytest.mark.requires('no-such-program')\ndef test_it(): assert False\n"
    expect_failure(run(f"@pytest.mark.ci\n{missing}"), "must not skip")
    expect_failure(run("@pytest.mark.ci\ndef test_it(): pytest.skip('no')"), "must not skip")
    status, output = run(f"@pytest.mark.soak(minutes=7)\n{missing}", "--plan=plan.json")
    assert status == 0 and "requires no-such-program" in output, output
    planned = {"id": "tests/test_sample.py::test_it", "minutes": 7, "skip": "requires no-such-program"}
    assert json.loads((folder / "plan.json").read_text()) == [planned]


def test_parameters_are_overridden(run):
    source = "@pytest.mark.soak\ndef test_it(folder, count=1, fast=False): assert (count, fast) == (2, True)"
    assert run(source, "--set", "count=2", "--set", "fast=true")[0] == 0
    expect_failure(run(source, "--set", "count=3", "--set", "fast=true"), "assert (3, True) == (2, True)")
    expect_failure(run(source, "--set", "count=many"), "expected a value such as 1")
    expect_failure(run(source, "--set", "amount=2"), "no selected test has a parameter amount")


def test_orphans_are_killed(run, folder):
    start = "setsid sleep 600 >/dev/null 2>&1 & echo $! >pid"
    assert run(f"import os\n@pytest.mark.ci\ndef test_it(): os.system({start!r})")[0] == 0
    command_line = pathlib.Path("/proc", (folder / "pid").read_text().strip(), "cmdline")
    # That of a zombie is empty.
    assert not command_line.exists() or not command_line.read_bytes()
