"""Follows docs/guide/tutorial.md on a playground, and compares the output with the page.

Every `sh` block is run in order. The `text` blocks need a deployed cluster, and are not run.
"""

import dataclasses
import json
import os
import re
import shlex
import subprocess

import pytest

from support.meridian import ROOT, Running, free_base_port, until

PAGE = ROOT / "docs/guide/tutorial.md"
DEFAULT_ROUTER = "http://127.0.0.1:8090"
ROUTER_PORT_OFFSET = 90
OBJECTIVE_MISSED = 3
# For each `console` block, the sentences that both the page and the program must have.
SENTENCES = [
    ["router http://127.0.0.1:"],
    ["regions us-east-1, eu-west-1, ap-northeast-1", "Commands now act on this cluster."],
    ["orders has no second copy.", "meridian protect orders --regions all"],
    ["Access keys are not enforced", "export AWS_SECRET_ACCESS_KEY=", "of shop can use orders*."],
    ["orders is in us-east-1, eu-west-1 and ap-northeast-1", "Its objective is RTO 10s and RPO 2s."],
    ["us-east-1 partly ready eu-west-1 1 fails over", "drill region-loss --cluster", "play --lose us-east-1"],
    ["us-east-1 is evacuated. Traffic is now in eu-west-1. No write was lost."],
    ["teapot"],
    ["us-east-1 is back in service. Traffic is now in us-east-1. No write was stranded there."],
    ["are undone: the rewind recreated 1 item."],
    ["teapot"],
    ["Acknowledged writes lost 0 0 met", "orders recovered", "Report: drill-report/report.html"],
    ["1 drill:", "RTO 10 s, RPO 2 s", "Report: recovery-report/report.html"],
    ["us-east-1 has been down since", "is marked Lost", "serves orders.", "meridian admin fault stop"],
    ["us-east-1 awaiting failback", "meridian failback us-east-1"],
    ["us-east-1 is back in service. Traffic is now in us-east-1."],
]
# These commands only read. They are repeated until the cluster has reached the state that the page shows.
POLLED = ("meridian status", "meridian readiness")
# The page runs these commands on a healthy cluster.
DISRUPTIVE = ("meridian evacuate", "meridian drill", "meridian admin fault start")


@dataclasses.dataclass
class Step:
    command: str
    sentences: list[str] = dataclasses.field(default_factory=list)

    def missing_from(self, output):
        words = " ".join(output.split())
        return [sentence for sentence in self.sentences if sentence not in words]


def read_steps():
    """The page's commands. It fails if the output on the page lacks one of their sentences."""
    steps = []
    remaining = list(SENTENCES)
    for block in re.finditer(r"^```(sh|console)\n(.*?)^```$", PAGE.read_text(), re.M | re.S):
        if block[1] == "sh":
            steps.append(Step(block[2]))
        else:
            steps[-1].sentences = remaining.pop(0)
            assert not steps[-1].missing_from(block[2]), steps[-1]
    assert not remaining
    return steps


def shell(command):
    """Runs commands with the variables and functions that the earlier ones have defined."""
    script = f"set -a; . ./shell-state\n{command}\n{{ export -p; declare -f; }} > shell-state"
    bash = ["bash", "-ec", script]
    return subprocess.run(bash, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)


def restore_health():
    """On a busy machine, the router can leave a region that is merely slow. A reader would fail it back."""
    status = json.loads(subprocess.check_output(["meridian", "status", "--json"]))
    for region in status["regions"]:
        if region["condition"] == "awaiting_failback":
            shell(f"meridian failback {region['name']}")
    return [region["condition"] for region in status["regions"]] == ["serving", "ready", "ready"]


def follow(step, router):
    command = step.command.replace(DEFAULT_ROUTER, router)
    if command.startswith(DISRUPTIVE):
        until("every region is in service", restore_health, seconds=120)
    attempts = []

    def prints_its_sentences():
        attempts.append(shell(command))
        return not step.missing_from(attempts[-1].stdout)

    try:
        if command.startswith(POLLED):
            until(f"{command.strip()} prints {step.sentences}", prints_its_sentences, seconds=120)
        else:
            assert prints_its_sentences(), step.missing_from(attempts[-1].stdout)
    finally:
        print(f"$ {command}{attempts[-1].stdout}")
    # As the page says, a busy machine can miss the objective.
    allowed = [0, OBJECTIVE_MISSED] if command.startswith("meridian drill") else [0]
    assert attempts[-1].returncode in allowed


@pytest.mark.ci
def test_the_page_shows_the_expected_sentences():
    read_steps()


@pytest.mark.soak(minutes=4)
@pytest.mark.requires("aws")
def test_tutorial(meridian, folder, monkeypatch):
    for name in list(os.environ):
        if name.startswith("AWS_") and name != "AWS_EC2_METADATA_DISABLED":
            monkeypatch.delenv(name)
    monkeypatch.setenv("AWS_CONFIG_FILE", os.devnull)
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", os.devnull)
    for name in ("NO_PROXY", "no_proxy"):
        monkeypatch.setenv(name, "127.0.0.1", prepend=",")
    (folder / "bin").mkdir()
    (folder / "bin/meridian").symlink_to(meridian)
    monkeypatch.setenv("PATH", str(folder / "bin"), prepend=os.pathsep)
    monkeypatch.chdir(folder)
    (folder / "shell-state").touch()

    steps = read_steps()
    start = steps.pop(0)
    port = free_base_port()
    with Running(*shlex.split(start.command), "--base-port", port) as playground:
        assert not start.missing_from(playground.line)
        for step in steps:
            follow(step, f"http://127.0.0.1:{port + ROUTER_PORT_OFFSET}")
    assert (folder / "drill-report/report.html").is_file()
    assert (folder / "recovery-report/report.html").is_file()
