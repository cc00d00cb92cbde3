"""`meridian recover` on the survivor of a region of two nodes."""

import json
import subprocess

import pytest

from support.meridian import call, create_table, get, until
from support.single_node import TABLE, SingleNode


@pytest.mark.ci
def test_survivor_of_two_nodes(program, folder):
    with SingleNode(program, folder / "1") as survivor, SingleNode(program, folder / "2") as lost:

        def recover(*flags):
            command = [program, "recover", "--config", survivor.config, "--output", "json", *flags]
            return subprocess.run(command, capture_output=True, text=True)

        lost.configure(f'seeds = ["{survivor.peer}"]')
        lost.command += ["--set", "node_id=2"]
        survivor.spawn()
        lost.spawn()
        init = ["cluster", "init", "--nodes", "2"]
        until("the cluster is initialized", lambda: survivor.ask(*init).returncode == 0)
        until("the node is ready", lambda: get(f"http://{lost.admin}/health/ready"))
        create_table(lost.url, TABLE)
        call(lost.url, "PutItem", {"TableName": TABLE, "Item": {"id": {"S": "kept"}}}, 60)
        lost.kill()
        assert "stop the node" in recover("--lost-peer", "2").stderr
        survivor.kill()

        assert recover().returncode == recover("--lost-log", "--lost-peer", "2").returncode == 2
        assert "no rollback" in recover("--accept-rollback").stderr
        done = recover("--lost-peer", "2")
        assert done.returncode == 0, done.stderr
        assert json.loads(done.stdout) == {"node": 1, "recovered_groups": 3, "blocked_groups": []}
        assert survivor.starts()
        assert survivor.keys() == {"kept"}
        assert not lost.starts()
        assert "was replaced by incarnation 1" in lost.log.read_text()
