"""Builds packages, and checks that an installed binary works."""

import contextlib
import json
import os
import pathlib
import signal
import subprocess
from collections.abc import Iterator

from support.meridian import ROOT, create_table, free_ports, get, has, put, until

LICENSES = "THIRD-PARTY-LICENSES.txt"


def run(*command, **how) -> str:
    """Returns the standard output of a command that must succeed; `how` is for `subprocess.run`."""
    done = subprocess.run(command, capture_output=True, text=True, stdin=subprocess.DEVNULL, **how)
    assert done.returncode == 0, f"{command} exited with {done.returncode}:\n{done.stdout}{done.stderr}"
    return done.stdout


def dist_command(program, out: pathlib.Path, *words: str) -> list:
    return ["cargo", "xtask", "dist", "--program", program, "--out", out, *words]


def build(program, out: pathlib.Path, kind: str) -> pathlib.Path:
    """Builds one package in a new directory."""
    run(*dist_command(program, out, "--only", kind), cwd=ROOT)
    (package,) = out.glob("meridian*")
    return package


def version_of(program) -> str:
    return run(program, "--version").split()[1]


@contextlib.contextmanager
def dev(command: list, folder: pathlib.Path, *words) -> Iterator[tuple[int, int]]:
    """Runs `dev`, and yields its client and admin ports. `command` starts the installed binary."""
    ports = free_ports(2)
    listen = [f"--listen=127.0.0.1:{ports[0]}", f"--listen-admin=127.0.0.1:{ports[1]}"]
    with open(folder / "dev.log", "a") as log:
        streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
        # The signal goes to the process group, because `command` may begin with a wrapper.
        process = subprocess.Popen(
            [*command, "dev", *listen, *words], cwd=folder, start_new_session=True, **streams
        )
    try:
        until("dev is ready", lambda: get(f"http://127.0.0.1:{ports[1]}/health/ready"), 120)
        yield ports[0], ports[1]
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGTERM)
        process.wait(timeout=60)


def check_dev_and_drill(command: list, folder: pathlib.Path) -> None:
    """Stores and reads an item, and runs a drill. Both write to their default directories."""
    assert ROOT not in folder.parents
    with dev(command, folder) as (port, _):
        endpoint = f"http://127.0.0.1:{port}"
        create_table(endpoint, "notes")
        put(endpoint, "notes", "first", timeout=60)
        assert has(endpoint, "notes", "first")
    drill = ["drill", "region-loss", "--trials=1", "--nodes-per-region=1", "--output=json"]
    # The drill fails if it finds a violation. Its figures are not the subject, so the load is light.
    drill += ["--rate=10", "--clients=4", "--window=3s", "--p99-limit=5s", "--recovery-timeout=120s"]
    report = json.loads(run(*command, *drill, cwd=folder, timeout=600))
    assert len(report["trials"]) == 1, report
