"""The variables that name a cluster, `status --watch`, `init --if-needed`, completion and man pages."""

import contextlib
import http.server
import json
import os
import pty
import select
import shutil
import subprocess
import threading

import pytest

from support import signed
from support.meridian import free_ports, until
from support.servers import Server

CLUSTER, SECRET_FILE = "MERIDIAN_CLUSTER", "MERIDIAN_ADMIN_SECRET_FILE"
SECONDS = 120


def run(program, line, **variables):
    words = [program, *line.split()]
    return subprocess.run(words, env=os.environ | variables, capture_output=True, text=True, timeout=300)


def succeeds(program, line, **variables):
    done = run(program, line, **variables)
    assert done.returncode == 0, done
    return done.stdout


def fails(program, line, **variables):
    done = run(program, line, **variables)
    assert done.returncode == 1, done
    return done.stderr


@pytest.fixture
def node(program, folder, monkeypatch):
    """A cluster of one node, which the variables name."""
    with contextlib.ExitStack() as held:
        monkeypatch.setenv(CLUSTER, f"{folder}/cluster.json")
        monkeypatch.setenv(SECRET_FILE, f"{folder}/cluster.secret")
        yield signed.alone(program, folder, held, "")[0]


@contextlib.contextmanager
def recorder():
    """A server that denies every request; yields its URL and the secret that each request carried."""
    secrets = []

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            secrets.append(self.headers["x-meridian-secret"])
            self.send_error(403)

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}", secrets
        server.shutdown()


@pytest.mark.ci
def test_variables_name_the_cluster(program, folder, node):
    succeeds(program, "admin status")
    succeeds(program, "verify")
    succeeds(program, f"admin status --cluster {folder}/../{folder.name}/cluster.json")
    flags = f"--cluster {folder}/cluster.json --cluster-secret-file {folder}/cluster.secret"
    for name in (CLUSTER, SECRET_FILE):
        for command in ("admin status", "verify", "monitor"):
            error = fails(program, command, **{name: f"{folder}/absent"})
            assert f"{name}: " in error and f"{folder}/absent" in error, error
        succeeds(program, f"admin status {flags}", **{name: f"{folder}/absent"})
    assert "no cluster is specified" in fails(program, "admin status", **{CLUSTER: ""})
    assert "secret is missing" in fails(program, "admin status", **{SECRET_FILE: ""})

    assert "give --cluster-secret-file" in fails(program, f"admin status --endpoint {node.admin}")
    with recorder() as (url, secrets):
        (folder / "other.json").write_text((folder / "cluster.json").read_text().replace(node.admin, url))
        fails(program, f"admin status --endpoint {url}")
        fails(program, f"admin status --cluster {folder}/other.json")
        run(program, f"verify --cluster {folder}/other.json")
        assert set(secrets) == {None}
        fails(program, f"admin status --endpoint {url} --cluster-secret-file {folder}/cluster.secret")
        assert signed.CLUSTER_SECRET in secrets

    printed = f"serve --config {node.path}.toml --print-config"
    absent = {CLUSTER: f"{folder}/absent", SECRET_FILE: f"{folder}/absent"}
    assert succeeds(program, printed, **absent) == succeeds(program, printed, **dict.fromkeys(absent, ""))


@pytest.mark.ci
def test_a_drill_ignores_the_variables(program, folder):
    """The drill starts its own playground, and `--abort-unless` stops it when that is ready."""
    with recorder() as (url, requests):
        region = {"name": "r", "endpoints": [url], "nodes": [{"id": 1, "endpoint": url, "admin": url}]}
        (folder / "cluster.json").write_text(json.dumps({"router": url, "regions": [region]}))
        variables = {CLUSTER: f"{folder}/cluster.json", SECRET_FILE: f"{folder}/absent"}
        assert "needs --cluster" in fails(program, "drill cleanup", **variables)
        check = folder / "check"
        check.write_text(f"#!/bin/sh\nenv >{folder}/environment\ntest ! -e {folder}/own/cluster.json\n")
        check.chmod(0o700)
        line = f"drill node-loss --trials 1 --report {folder}/report --state-dir {folder}/state"
        done = run(program, f"{line} --data-dir {folder}/own --abort-unless {check}", **variables)
        assert (folder / "own/cluster.json").exists() and str(check) in done.stdout + done.stderr, done
        names = [line.split("=")[0] for line in (folder / "environment").read_text().splitlines()]
        assert "PATH" in names and CLUSTER not in names and SECRET_FILE not in names
        assert not requests


@pytest.mark.ci
def test_watch_outlives_a_restart(program, node):
    words = [program, "admin", "status", "--watch", "100ms"]
    with subprocess.Popen([*words, "--output", "json"], stdout=subprocess.PIPE) as watch:
        try:
            refresh = lambda: json.loads(watch.stdout.readline())
            until("the cluster is healthy", lambda: refresh()["healthy"], SECONDS)
            node.stop()
            until("the node is unreachable", lambda: "cannot connect" in refresh().get("error", ""), SECONDS)
            assert "not healthy after 200ms" in fails(program, "admin status --watch --check --timeout 200ms")
            node.start(program)
            appended = succeeds(program, "admin status --watch 100ms --check --timeout 2m")
            assert appended.startswith("Status at ") and "\x1b" not in appended
            until("the cluster is healthy again", lambda: refresh()["healthy"], SECONDS)
            watch.stdout.close()
            assert watch.wait(SECONDS) == 0
        finally:
            watch.kill()
    assert "secret is missing" in fails(program, "admin status --watch", **{SECRET_FILE: ""})

    screen, terminal = pty.openpty()
    with subprocess.Popen(words, stdout=terminal, env=os.environ | {"TERM": "xterm"}) as watch:
        shown = b""
        while shown.count(b"Status at ") < 2 and select.select([screen], [], [], SECONDS)[0]:
            shown += os.read(screen, 65536)
        watch.kill()
    os.close(screen)
    os.close(terminal)
    assert b"\x1b[2K" in shown.split(b"Status at ")[1], "the first frame is erased before the second"


@pytest.mark.ci
def test_init_if_needed_waits_and_can_be_repeated(program, folder):
    client, admin, peer = (f"127.0.0.1:{port}" for port in free_ports(3))
    settings = f"""node_id = 1
region = "r"
listen_client = "{client}"
listen_admin = "{admin}"
listen_peer = "{peer}"
data_dir = "{folder}/data"
"""
    node = Server("serve", f"{folder}/node", settings, f"http://{admin}")
    line = f"admin cluster init --nodes 1 --if-needed --output json --endpoint {node.admin}"
    assert "not confirmed after 100ms" in fails(program, f"{line} --timeout 100ms")
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    with subprocess.Popen([program, *line.split(), "--timeout", "2m"], **pipes) as init:
        assert "cannot connect" in init.stderr.readline()
        node.start(program)
        first = json.loads(init.communicate()[0])
    assert first["already_bootstrapped"] is False
    again = json.loads(succeeds(program, line))
    assert again == {"cluster_id": first["cluster_id"], "already_bootstrapped": True}
    assert "already bootstrapped" in fails(program, line.replace("--if-needed", ""))


@pytest.mark.ci
def test_completion_and_man_pages(program, folder):
    for shell in ("bash", "zsh", "fish", "elvish", "powershell"):
        script = succeeds(program, f"completion {shell}")
        assert "debug-bundle" in script
        (folder / shell).write_text(script)
    for typed, expected in (("admin debug", "debug-bundle"), ("admin status --wa", "--watch")):
        *_, previous, last = words = ["meridian", *typed.split()]
        script = f"source {folder}/bash; COMP_WORDS=({' '.join(words)}); COMP_CWORD={len(words) - 1}"
        script += f"; _meridian meridian {last} {previous}; echo ${{COMPREPLY[@]}}"
        assert subprocess.check_output(["bash", "-c", script], text=True).split() == [expected]

    succeeds(program, f"man --out {folder}/pages")
    pages = {page.name: page for page in (folder / "pages").iterdir()}
    assert {"meridian.1", "meridian-admin-region-fail.1"} <= set(pages) and "meridian-man.1" not in pages
    status = pages["meridian-admin-status.1"]
    assert ".SH EXAMPLES" in status.read_text() and '.SH "GLOBAL OPTIONS"' in status.read_text()
    if shutil.which("groff"):
        assert subprocess.run(["groff", "-man", "-ww", "-z", status], capture_output=True).stderr == b""
