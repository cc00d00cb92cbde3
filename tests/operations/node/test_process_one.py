"""In a container, a command is process 1, for which the kernel discards the signals that have no handler."""

import json
import os
import pathlib
import signal
import socket
import subprocess

import pytest

from support.meridian import until

pytestmark = [pytest.mark.soak(minutes=1), pytest.mark.root, pytest.mark.requires("unshare")]

SIGNALS = [signal.SIGINT, signal.SIGTERM]
# Each waits for a node. `monitor` has not yet installed its own handlers at that point.
COMMANDS = ["admin cluster init --nodes 3", "status", "verify", "report", "drill cleanup", "monitor"]


def start(program, folder, held, *words):
    command = ["unshare", "--pid", "--fork", "--kill-child", program, *map(str, words)]
    keys = {"AWS_ACCESS_KEY_ID": "any", "AWS_SECRET_ACCESS_KEY": "any"}
    process = subprocess.Popen(command, cwd=folder, env=os.environ | keys, stdout=subprocess.PIPE, text=True)
    held.callback(process.kill)
    return process


def status_after(process, number):
    children = pathlib.Path(f"/proc/{process.pid}/task/{process.pid}/children")
    os.kill(int(until("the command runs", children.read_text)), number)
    return process.wait(60)


@pytest.mark.parametrize("number", SIGNALS)
@pytest.mark.parametrize("command", COMMANDS)
def test_a_signal_ends_a_waiting_command(program, folder, held, command, number):
    silent = held.enter_context(socket.create_server(("127.0.0.1", 0)))
    silent.settimeout(60)
    url = f"http://127.0.0.1:{silent.getsockname()[1]}"
    region = {"name": "r", "endpoints": [url], "nodes": [{"id": 1, "endpoint": url, "admin": url}]}
    (folder / "cluster.json").write_text(json.dumps({"router": url, "regions": [region]}))
    process = start(program, folder, held, *command.split(), "--cluster", folder / "cluster.json")
    held.enter_context(silent.accept()[0])
    assert status_after(process, number) == 128 + number


@pytest.mark.parametrize("number", SIGNALS)
def test_a_server_still_stops_in_order(program, folder, held, number):
    process = start(program, folder, held, "dev", "--in-memory", "--no-console", "--port", 0)
    assert process.stdout.readline()
    assert status_after(process, number) == 0
