"""Which cluster and which secret a command uses, the playground's sample table, and closed pipes."""

import json
import os
import pty
import shutil
import subprocess

import pytest

from support import signed
from support.meridian import Running, call, free_base_port, until


def run(program, line, status=0, **variables):
    """Runs a command as a script would, and returns both of its streams with their lines joined."""
    words = [program, *line.split()]
    streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    done = subprocess.run(words, env=os.environ | variables, text=True, timeout=300, **streams)
    assert done.returncode == status, done
    return " ".join(done.stdout.split())


def on_terminal(program, line):
    """Returns the exit status of a command with a short output, which goes to a terminal."""
    screen, terminal = pty.openpty()
    try:
        return subprocess.run([program, *line.split()], stdout=terminal, timeout=300).returncode
    finally:
        os.close(screen)
        os.close(terminal)


def first_region(directory):
    return json.loads((directory / "cluster.json").read_text())["regions"][0]["name"]


def dev(program, directory):
    return Running(program, "dev", "--port", 0, "--no-console", "--data-dir", directory)


@pytest.mark.soak(minutes=1)
def test_the_rules_of_the_selection(program, folder, held, monkeypatch):
    monkeypatch.chdir(folder)
    assert "no cluster is specified" in run(program, "status", 1)
    first = held.enter_context(dev(program, "first"))
    assert f"{folder}/first/cluster.json (your running dev)" in run(program, "status --show-cluster")
    refusal = run(program, "evacuate " + first_region(folder / "first"), 1)
    assert "Cluster:" in refusal and "Using" not in refusal, refusal
    assert "only on a terminal" in run(program, "admin tables", 1)
    assert on_terminal(program, "admin tables") == 0
    assert "no cluster is specified" in run(program, "status", 1, MERIDIAN_EXPLICIT_CLUSTER="1")
    assert "port for DynamoDB clients" in run(program, f"admin tables --endpoint {first.line.split()[1]}", 1)

    with dev(program, "second") as second:
        assert f"meridian use {folder}/second" in run(program, "status", 1)
        second.process.kill()
        second.process.wait()
    assert "first/cluster.json" in run(program, "use")

    prod = folder / "prod"
    (prod / "secrets").mkdir(parents=True)
    node, _ = signed.alone(program, prod, held, "")
    shutil.copy(prod / "cluster.secret", prod / "secrets")
    assert "secret is missing" in run(program, "admin tables --cluster prod/cluster.json", 1)
    assert "secret" not in run(program, "drill cleanup --cluster prod/")
    run(program, "use prod/")
    monkeypatch.chdir("/")
    shown = json.loads(run(program, "use --json"))
    assert shown["source"] == "use" and shown["cluster_secret_file"] == f"{prod}/secrets/cluster.secret"
    with open(f"{os.environ['XDG_CONFIG_HOME']}/meridian/selection.json") as remembered:
        assert signed.CLUSTER_SECRET not in remembered.read()
    for command in "status", "readiness", "admin tables", "verify":
        assert f"Using {prod}/cluster.json" in run(program, f"{command} --show-cluster")
    assert "needs --cluster" in run(program, "drill cleanup", 1)
    variable = {"MERIDIAN_CLUSTER": f"{folder}/first"}
    assert "named by MERIDIAN_CLUSTER" in run(program, "status --show-cluster", **variable)
    assert "named by --cluster" in run(program, f"status --show-cluster --cluster {prod}", **variable)

    # The node stands in for another cluster, which would accept the secret if it received it.
    shutil.copy(prod / "cluster.json", folder / "other.json")
    for flag in f"--cluster {folder}/other.json", f"--endpoint {node.admin}":
        assert "secret is missing" in run(program, f"admin tables {flag}", 1)
    assert "is not sent to it" in run(program, f"admin status --router {node.admin}", 1)
    (folder / "wrong").write_text("another-secret-of-some-length")
    assert "wrong is wrong" in run(program, f"status --cluster-secret-file {folder}/wrong", 1)

    node.stop()
    assert "selected with `meridian use`" in run(program, "status", 1)
    (prod / "cluster.json").unlink()
    assert "no longer exists" in run(program, "status", 1)
    run(program, "use --clear")
    assert "your running dev" in run(program, "status --show-cluster")


@pytest.mark.soak(minutes=1)
def test_dev_needs_no_user_directory_and_keeps_a_foreign_cluster_file(program, folder, monkeypatch):
    (folder / "cluster.json").write_text("mine")
    with dev(program, folder):
        pass
    assert (folder / "cluster.json").read_text() == "mine"
    monkeypatch.setenv("XDG_STATE_HOME", f"{folder}/cluster.json/state")
    with dev(program, folder / "data"):
        run(program, f"status --cluster {folder}/data")
    assert not (folder / "data/cluster.json").exists()


@pytest.mark.soak(minutes=1)
def test_the_sample_has_traffic_and_output_may_be_closed(program, folder, monkeypatch):
    monkeypatch.chdir(folder)
    shape = f"--regions a --nodes-per-region 1 --no-console --base-port {free_base_port()}"
    with Running(program, "playground", "--sample", "--data-dir", "data", *shape.split()) as playground:
        scan = lambda: call(playground.line.split()[1], "Scan", {"TableName": "orders"})["Items"]
        before = scan()
        assert len(before) == 50
        until("the traffic changes an item", lambda: scan() != before)
        assert "stop your running `meridian playground`" in run(program, f"playground {shape}", 1)

        run(program, "use data")
        reader, writer = os.pipe()
        os.close(reader)
        for line in "verify", "report", "drill list", "use", "--help", "drill cleanup --cluster data":
            subprocess.run([program, *line.split()], stdout=writer, stderr=writer, check=True)
        os.close(writer)
        with open("/dev/full", "w") as full:
            assert subprocess.run([program, "use"], stdout=full).returncode == 1
