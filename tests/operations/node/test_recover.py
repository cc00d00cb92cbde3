"""`meridian recover` on the survivor of a region of two nodes."""

import functools
import json
import socket
import subprocess

import pytest

from support.meridian import call, create_table, get, until
from support.single_node import TABLE, SingleNode


def run_recover(*flags, node):
    command = [node.program, "recover", "--config", node.config, "--output", "json", *flags]
    return subprocess.run(command, capture_output=True, text=True)


def start_region(first, second):
    second.configure(f'seeds = ["{first.peer}"]')
    second.command += ["--set", "node_id=2"]
    first.spawn()
    second.spawn()
    init = ["cluster", "init", "--nodes", "2"]
    until("the cluster is initialized", lambda: first.ask(*init).returncode == 0)
    until("the node is ready", lambda: get(f"http://{second.admin}/health/ready"))
    create_table(second.url, TABLE)
    call(second.url, "PutItem", {"TableName": TABLE, "Item": {"id": {"S": "kept"}}}, 60)


@pytest.mark.ci
def test_survivor_of_two_nodes(program, folder):
    with SingleNode(program, folder / "1") as survivor, SingleNode(program, folder / "2") as lost:
        recover = functools.partial(run_recover, node=survivor)
        start_region(survivor, lost)
        lost.kill()
        assert "stop the node" in recover("--lost-peer", "2").stderr
        survivor.kill()

        assert recover().returncode == recover("--lost-log", "--lost-peer", "2").returncode == 2
        assert recover("--lost-log", "--discard-peer-writes").returncode == 2
        assert "no rollback" in recover("--accept-rollback").stderr
        with socket.create_server(("127.0.0.1", int(lost.peer.split(":")[1]))):
            assert "node 2 accepts connections" in recover("--lost-peer", "2").stderr
            done = recover("--lost-peer", "2", "--peer-is-stopped")
        assert done.returncode == 0, done.stderr
        assert json.loads(done.stdout) == {"node": 1, "recovered_groups": 3, "blocked_groups": []}
        assert json.loads(recover("--lost-peer", "2").stdout)["recovered_groups"] == 0
        assert survivor.starts()
        second = recover("--set", "node_id=2", "--lost-peer", "1", node=lost)
        assert second.returncode == 1 and "node 1 accepts connections" in second.stderr
        assert survivor.keys() == {"kept"}
        assert not lost.starts()
        assert "was replaced by incarnation 1" in lost.log.read_text()


@pytest.mark.soak(minutes=1)
def test_one_of_two_survivors_is_chosen(program, folder):
    with SingleNode(program, folder / "1") as chosen, SingleNode(program, folder / "2") as other:
        start_region(chosen, other)
        other.kill()
        chosen.kill()
        assert run_recover("--lost-peer", "2", node=chosen).returncode == 0
        assert run_recover("--set", "node_id=2", "--lost-peer", "1", node=other).returncode == 0
        assert chosen.starts()
        other.spawn()
        for node in chosen, other:
            node.process.wait(60)
            assert "keep both directories" in node.log.read_text()

        refused = run_recover("--lost-peer", "2", node=chosen)
        assert refused.returncode == 1 and "--discard-peer-writes" in refused.stderr
        done = run_recover("--lost-peer", "2", "--discard-peer-writes", node=chosen)
        assert done.returncode == 0, done.stderr
        assert chosen.starts()
        assert not other.starts()
        assert chosen.keys() == {"kept"}
