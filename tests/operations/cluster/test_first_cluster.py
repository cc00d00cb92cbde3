"""Runs the commands of `docs/reference/manual-deployment.md` for nine nodes and a router, with other
addresses and folders. Unmodified clients then use the cluster through its router, over TLS and with an access
key, and are refused with a wrong secret. Finally `drill region-loss` runs against the cluster.

Requires Linux, where all of 127.0.0.0/8 is loopback; ports 8000, 8001, 8100 and 8200 must be free there.
"""

import contextlib
import json
import os
import pathlib
import re
import shlex
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import urllib.request

import pytest

from support.meridian import ROOT, until

PAGE = ROOT / "docs/reference/manual-deployment.md"
REGIONS = ("us-east-1", "eu-west-1", "ap-northeast-1")
# By id: the number of the region in addresses, its name, and the zone.
NODES = {
    3 * at + zone + 1: (at + 1, name, "abc"[zone]) for at, name in enumerate(REGIONS) for zone in range(3)
}
ROUTER = "127.9.0.1"


def commands():
    """The commands of the page, by the number of their section."""
    sections = re.split(r"^## (?=\d)", PAGE.read_text(), flags=re.M)[1:]
    return {int(one.split(".")[0]): re.findall(r"^```sh\n(.*?)^```", one, re.M | re.S) for one in sections}


def addressed(text):
    """With addresses of this machine."""
    text = re.sub(r"\b(127\.0\.0\.1|0\.0\.0\.0|10\.0\.0\.1[01])\b", ROUTER, text)
    return re.sub(r"\b10\.(\d)\.0\.", r"127.\1.0.", text)


def placed(text, machine):
    """With a folder in place of a machine, on which there is nobody but who runs this."""
    text = re.sub(r"(?<![\w.])(/etc/|/var/|/mnt/|/usr/bin/(?=meridian\b))", rf"{machine}\1", text)
    return text.replace(" -g meridian", "").replace("useradd --system meridian\n", "")


def of_node(text, number):
    """Adapts the page's commands for node 1 to another node."""
    at, region, zone = NODES[number]
    text = text.replace("us-east-1-a", f"{region}-{zone}").replace("node-1", f"node-{number}")
    return text.replace("node 1 ", f"node {number} ").replace(
        "10.1.0.11", f"10.{at}.0.{11 + 'abc'.index(zone)}"
    )


class Shell:
    """A shell that stays open: variables last from one command to the next."""

    def __init__(self, folder, program):
        self.folder = folder
        programs = folder.parent / "bin"
        programs.mkdir()
        (programs / "meridian").symlink_to(program)
        self.variables = {**os.environ, "PATH": f"{programs}:{os.environ['PATH']}", "AWS_PAGER": ""}

    def run(self, text):
        """What the commands print; raises `OSError` when one fails."""
        kept = self.folder.parent / "variables"
        whole = f"set -a\n{addressed(text)}\nenv -0 >{kept}"
        ran = subprocess.run(
            ["bash", "-euo", "pipefail", "-c", whole],
            cwd=self.folder,
            env=self.variables,
            text=True,
            capture_output=True,
        )
        if ran.returncode != 0:
            raise OSError(f"{text}\n{ran.stdout}{ran.stderr}")
        pairs = [pair.split("=", 1) for pair in kept.read_text().split("\0") if pair]
        self.variables = dict(pairs)
        return ran.stdout


def start(machine, unit):
    """Does what `systemctl start` does with a unit; returns its process."""
    text = placed((machine / "etc/systemd/system" / f"{unit}.service").read_text(), machine)
    settings = dict(re.findall(r"^(\w+)=(.*)$", text, re.M))
    (machine / "var/lib" / settings["StateDirectory"]).mkdir(parents=True, exist_ok=True)
    environment = {**os.environ, "PATH": f"{machine}/usr/bin:{os.environ['PATH']}"}
    with contextlib.ExitStack() as held:
        log = held.enter_context(open(machine / "log", "a"))
        clients = subprocess.DEVNULL
        if settings.get("StandardInput") == "socket":
            stream = (machine / f"etc/systemd/system/{unit}.socket").read_text()
            host, port = addressed(re.search(r"ListenStream=(.*)", stream)[1]).rsplit(":", 1)
            clients = held.enter_context(socket.create_server((host, int(port)), backlog=1024))
        words = settings["ExecStart"].split()
        return subprocess.Popen(words, stdin=clients, stdout=log, stderr=log, env=environment)


def start_node(folder, number):
    """Starts a node, and notes its process in the cluster file, as the drill wants it."""
    process = start(folder / f"node-{number}", "meridian")
    file = folder / "operator/deploy/config/cluster.json"
    cluster = json.loads(file.read_text())
    for node in (node for region in cluster["regions"] for node in region["nodes"]):
        if node["id"] == number:
            node["pid"] = process.pid
    file.with_suffix(".new").write_text(json.dumps(cluster, indent=2))
    file.with_suffix(".new").replace(file)
    return process


def processes(folder):
    cluster = json.loads((folder / "operator/deploy/config/cluster.json").read_text())
    return [node["pid"] for region in cluster["regions"] for node in region["nodes"] if node["pid"]]


def stop(pids):
    """Ends processes, some of which are not of this one."""

    def is_over(pid):
        with contextlib.suppress(OSError), open(f"/proc/{pid}/stat") as file:
            return file.read().rsplit(")", 1)[1].split()[0] in "ZX"
        return True

    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGTERM)
    until("all servers end", lambda: all(map(is_over, pids)))


def answers(url, authority):
    """The body of a page that answers 200; raises `OSError` for any other."""
    with urllib.request.urlopen(url, timeout=5, context=ssl.create_default_context(cafile=authority)) as page:
        return page.read().decode()


def configure(shell, folder, made, installed, checked):
    """Section 1, on all machines."""
    deploy = folder / "operator/deploy"
    shutil.copytree(ROOT / "deploy", deploy)
    for file in (deploy / "config").iterdir():
        file.write_text(addressed(file.read_text()))
    line = next(line for line in made.splitlines() if line.startswith("meridian cert node 1 "))
    shell.run(made.replace(line, "\n".join(of_node(line, number) for number in NODES)))
    for number in NODES:
        machine = folder / f"node-{number}"
        install(shell, machine, of_node(installed, number), "node.toml")
        told = shell.run(placed(checked, machine))
        assert told.startswith("good"), told


def install(shell, machine, text, configuration):
    """Runs the page's installation commands for a new machine."""
    for there in ("etc/systemd/system", "usr/bin"):
        (machine / there).mkdir(parents=True)
    shutil.copy(shutil.which("meridian", path=shell.variables["PATH"]), shell.folder / "meridian")
    shell.run(placed(text, machine))
    file = machine / "etc/meridian" / configuration
    # All machines share the archive.
    file.write_text(placed(file.read_text(), machine).replace(f"{machine}/mnt", f"{machine.parent}/mnt"))


def use(shell, clients):
    """Unmodified clients, each with the access key and with a wrong secret."""
    here = ROOT / "tests/sdk"
    endpoint = f"https://{ROUTER}:8000"
    journeys = {
        "boto3": [f"{clients}/bin/python", here / "boto3_first_table.py", endpoint],
        "AWS SDK for JavaScript": ["node", f"{clients}/js/lib_dynamodb.mjs", endpoint],
        "AWS SDK for Rust": [f"{clients}/bin/first-table", endpoint],
        "AWS CLI": [f"{clients}/bin/aws", "dynamodb", "list-tables", "--endpoint-url", endpoint],
    }
    right = {**shell.variables, "NODE_EXTRA_CA_CERTS": shell.variables["AWS_CA_BUNDLE"]}
    wrong = {**right, "AWS_SECRET_ACCESS_KEY": "another"}
    for name, words in journeys.items():
        passed = subprocess.run(words, env=right, text=True, capture_output=True)
        if passed.returncode != 0:
            raise AssertionError(f"{name} fails: {passed.stdout}{passed.stderr}")
        refused = subprocess.run(words, env=wrong, text=True, capture_output=True)
        if refused.returncode == 0 or "InvalidSignatureException" not in refused.stdout + refused.stderr:
            raise AssertionError(f"{name} is not refused: {refused.stdout}{refused.stderr}")
        print(f"{name}: served, and refused with a wrong secret", flush=True)


def lose_regions(shell, folder, trials):
    again = shlex.join(["env", f"PYTHONPATH={ROOT}/tests", sys.executable, __file__, str(folder)])
    words = shlex.join(["--trials", str(trials), "--report", f"{folder}/report", "--start-node", again])
    cluster = "--cluster $MERIDIAN_CLUSTER --cluster-secret-file $MERIDIAN_ADMIN_SECRET_FILE"
    print(shell.run(f"meridian drill region-loss --yes --rate 100 {cluster} {words}"), flush=True)


@pytest.mark.soak(minutes=6)
@pytest.mark.requires("cargo", "npm", "curl")
def test_first_cluster(program, folder, clients="", trials=3):
    """`clients` is a folder from `tests/sdk/prepare.sh FOLDER tls`; by default the test prepares one."""
    page = commands()
    (made, installed, checked), (started, looked), (founded,), (routed,), (keyed,), (tabled,) = (
        page[number] for number in range(1, 7)
    )
    assert started == "systemctl enable --now meridian\n", started
    with contextlib.ExitStack() as held:
        clients = os.path.realpath(clients or folder / "clients")
        if not os.path.exists(clients):
            subprocess.run([ROOT / "tests/sdk/prepare.sh", clients, "tls"], check=True)
        (folder / "operator").mkdir()
        shell = Shell(folder / "operator", program)
        shell.variables["PATH"] = f"{clients}/bin:{shell.variables['PATH']}"
        configure(shell, folder, made, installed, checked)
        held.callback(lambda: stop(processes(folder)))
        for number in NODES:
            start_node(folder, number)
        authority = folder / "operator/certs/ca.crt"
        admins = [f"https://{addressed(of_node('10.1.0.11', number))}:8100" for number in NODES]
        until("all nodes live", lambda: all(answers(f"{url}/health/live", authority) for url in admins))
        told = shell.run(looked)
        assert told.startswith("live"), told
        until("the cluster is initialized", lambda: print(shell.run(founded), flush=True) or True)

        def is_whole():
            seen = json.loads(shell.run("meridian admin status --output json"))
            return len(seen["regions"]) == len(REGIONS) and len(seen["nodes"]) == len(NODES)

        until("the status shows all regions and nodes", is_whole)
        until("all nodes are ready", lambda: all(answers(f"{url}/health/ready", authority) for url in admins))

        before, after = routed.split("systemctl enable --now meridian-router.socket meridian-router\n")
        machine = folder / "router"
        install(shell, machine, before, "router.toml")
        router = start(machine, "meridian-router")
        held.callback(lambda: stop([router.pid]))
        until("the router is ready", lambda: "ready" in shell.run(placed(after, machine)))

        told = shell.run(keyed)
        key, secret = (
            re.search(rf"{name}\W+(\S+)", told)[1] for name in ("access_key_id", "secret_access_key")
        )
        tabled = tabled.replace("_ID=…", f"_ID={key}").replace("_KEY=…", f"_KEY={secret}")
        told = shell.run(tabled)
        assert "Nina Simone" in told, told
        print("the page is right: a table in three regions, read in another one", flush=True)

        use(shell, clients)
        print(shell.run("meridian verify music"), flush=True)
        lose_regions(shell, folder, trials)


# The drill runs this file as its --start-node command.
if __name__ == "__main__":
    start_node(pathlib.Path(sys.argv[1]), int(os.environ["NODE_ID"]))
