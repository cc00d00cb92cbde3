"""`evacuate` and `failback` say what they do, and following `status` resolves an outage."""

import contextlib
import json
import os
import pty
import shlex
import subprocess

import pytest

from support.meridian import create_table, has, insist, put, until
from support.servers import NODES, REGIONS, TABLE, Cluster

HOME, SECOND = REGIONS[:2]
ATTEMPTS_MAX = 5


class Operator:
    def __init__(self, program, cluster):
        self.program = program
        self.selection = [*cluster.tools, "--router", cluster.servers[-1].admin]

    def run(self, *words, status=0):
        """Returns the output, with its lines joined."""
        done = subprocess.run([self.program, *words, *self.selection], capture_output=True, text=True)
        assert done.returncode == status, done.stdout + done.stderr
        # A path cannot be wrapped.
        assert all(len(line) <= 100 or "--cluster" in line for line in done.stdout.splitlines()), done.stdout
        assert "\x1b" not in done.stdout
        return " ".join((done.stderr + done.stdout).split())

    def repeat(self, *words):
        """Repeats a change until it succeeds, because a busy cluster can fail to prove a handover in time."""
        for _ in range(ATTEMPTS_MAX - 1):
            with contextlib.suppress(AssertionError):
                return self.run(*words)
        return self.run(*words)

    def answer(self, reply, *words):
        """Runs a command on a terminal, and returns its exit status."""
        ours, theirs = pty.openpty()
        try:
            os.write(ours, reply)
            command = [self.program, *words, *self.selection]
            return subprocess.run(command, stdin=theirs, stdout=theirs, stderr=theirs, timeout=120).returncode
        finally:
            os.close(ours)
            os.close(theirs)

    def status(self):
        return json.loads(
            subprocess.check_output([self.program, "status", "--output", "json", *self.selection])
        )

    def state(self):
        return next(one["condition"] for one in self.status()["regions"] if one["name"] == HOME)

    def await_conditions(self, *conditions):
        """Waits until the tables are in these conditions, and `HOME` serves them."""
        seen = {}

        def holds():
            seen.update(self.status())
            tables = [(one["condition"], one["served_in"]) for one in seen["tables"]]
            return tables == [(condition, [HOME]) for condition in conditions]

        try:
            until(f"the tables are {conditions}", holds, seconds=120)
        except AssertionError as error:
            raise AssertionError(f"{error}: {seen}") from None

    def await_step(self, expected):
        """Waits until the command of the next step begins like this, and returns it as it is printed."""

        def printed():
            done = subprocess.run([self.program, "status", *self.selection], capture_output=True, text=True)
            lines = done.stdout.partition("Next: ")[2].replace("\\\n", "").splitlines()
            command = next((line.strip() for line in lines if line.startswith("  ")), "")
            return command.startswith(expected) and shlex.split(command)

        return until(f"status advises {expected}", printed, seconds=120)

    def follow(self, expected):
        command = [self.program, *self.await_step(expected)[1:]]
        until(f"{expected} succeeds", lambda: subprocess.run(command).returncode == 0, seconds=180)


def evacuate_and_fail_back(operator, cluster):
    assert f"the cluster has {HOME}" in operator.run("evacuate", "nowhere", status=1)
    assert f"evacuate {HOME} --keep-regional" in operator.run("evacuate", HOME, status=1)
    evacuate = ("evacuate", HOME, "--keep-regional")
    assert f"{SECOND} takes over {TABLE}" in operator.run(*evacuate, "--dry-run")
    assert cluster.admin(operator.program, "region", *evacuate, "--dry-run")["kept_tables"] == ["sessions"]
    assert operator.answer(b"n\n", *evacuate) == 1
    assert operator.answer(b"n\n", "admin", "partition", "split", TABLE, "--in", HOME) == 1
    assert operator.state() != "evacuated"

    assert operator.answer(b"y\n", *evacuate) == 0
    assert f"Traffic is now in {SECOND}. No write was lost." in operator.run(*evacuate)
    refusal = operator.run("admin", "region", "evacuate", HOME, "--abort", status=1)
    assert f"meridian failback {HOME}" in refusal
    operator.run("status", "--check", status=1)

    put(cluster.endpoint, TABLE, "evacuated", ask=insist)
    back = operator.repeat("failback", HOME)
    assert f"{HOME} is the write region of {TABLE} again" in back, back
    assert f"in service. Traffic is now in {HOME}." in back, back
    assert f"Traffic is now in {HOME}." in operator.repeat("failback", HOME)


def resolve_an_outage(operator, cluster):
    home = cluster.servers[:NODES]
    for node in home:
        node.process.kill()
    until("the outage is reported", lambda: f"{TABLE} and sessions are down" in operator.status()["headline"])
    until("the region is down", lambda: operator.state() == "down")
    assert "start its nodes" in operator.run("failback", HOME, status=1)

    operator.follow(f"meridian admin region fail {HOME}")
    put(cluster.endpoint, TABLE, "outage", ask=insist)
    operator.await_step("systemctl start meridian")
    for node in home:
        node.process.wait()
        node.start(operator.program)
    operator.follow(f"meridian failback {HOME}")
    # Under the manual policy, a table with a write region would not fail over by itself.
    operator.await_conditions("at_risk", "single_copy")
    assert "wait for an operator" in operator.run("readiness", HOME, "--check", status=1)
    for table, key in ((TABLE, "evacuated"), (TABLE, "outage"), ("sessions", "before")):
        assert has(cluster.endpoint, table, key), key


@pytest.mark.soak(minutes=3)
def test_an_evacuation_a_failback_and_an_outage(program, folder, held):
    # A busy machine must not cause a failover.
    cluster = Cluster.start(program, folder, held, regions=REGIONS, router_settings="leave_after_ms = 20000")
    operator = Operator(program, cluster)
    operator.await_conditions("protected")
    cluster.admin(program, "table", "move", TABLE, "--to", HOME)
    create_table(cluster.endpoint, "sessions")
    put(cluster.endpoint, "sessions", "before", ask=insist)
    assert "1 table has no second copy" in operator.run("readiness", HOME)
    evacuate_and_fail_back(operator, cluster)
    resolve_an_outage(operator, cluster)
