"""Runs the commands of docs/operations/install.md for the image and for `deploy/compose.yaml` under Podman.

Podman runs as root and without cgroups. No registry is reachable, so the image comes from `cargo xtask dist`.
"""

import json
import pathlib
import re
import shutil
import subprocess
import sys

import boto3
import pytest
from botocore.config import Config

from deploy.packages.support import podman
from deploy.packages.support.packages import build, run
from support import namespaces
from support.meridian import ROOT, call, create_table, has, put, until

pytestmark = [
    pytest.mark.root(namespaces=True),
    pytest.mark.requires("buildah", "cargo", "dpkg-query", "micromamba"),
]

US, EU = "us-east-1", "eu-west-1"
# The `ulimits` of compose.yaml.
OPEN_FILES = 65536


@pytest.fixture
def tools(folder):
    """The first setup runs outside the namespaces, where it can download packages and skip the test."""
    prefix = podman.install()
    if not namespaces.is_inside():
        probe = [sys.executable, "-m", podman.__name__, str(prefix), str(folder)]
        assert namespaces.run(probe, {"PYTHONPATH": str(ROOT / "tests")}) == 0
        if (folder / "refusal").exists():
            pytest.skip(f"Podman cannot run a container: {(folder / 'refusal').read_text()}")
    return prefix


def documented(heading):
    """The shell blocks of a section of the page."""
    page = (ROOT / "docs/operations/install.md").read_text()
    section = page.split(f"# {heading}\n")[1].split("\n#")[0]
    return re.findall(r"```sh\n(.*?)\n *```", section, re.DOTALL)


class Host:
    """A machine on which Podman has loaded the image."""

    def __init__(self, program, tools, folder):
        self.environment = podman.configure(tools, folder / "podman")
        self.deploy = shutil.copytree(ROOT / "deploy", folder / "deploy")
        archive = build(program, folder / "out", "image")
        self.podman("load", "--input", archive)

    def podman(self, *words):
        return run("podman", *words, env=self.environment, cwd=self.deploy, timeout=600)

    def shell(self, script):
        return run(
            "bash", "-exo", "pipefail", "-c", script, env=self.environment, cwd=self.deploy, timeout=600
        )

    def start(self, command, log: pathlib.Path):
        with open(log, "a") as file:
            return subprocess.Popen(
                command, env=self.environment, stdin=subprocess.DEVNULL, stdout=file, stderr=file
            )

    def compose(self, *words):
        return self.podman("compose", *words)

    def tool(self, *words):
        return self.compose("--profile=tools", "run", "--rm", "-T", *words)

    def admin(self, *words):
        return self.tool("admin", *words)

    def wait_until_healthy(self):
        self.admin("status", "--watch", "--check", "--timeout=3m")


@pytest.mark.soak(minutes=1)
def test_the_image_serves_and_stops_on_sigterm(program, tools, folder):
    host = Host(program, tools, folder)
    command = documented("Container image")[0].splitlines()[1].split()
    endpoint = "http://127.0.0.1:8000"

    def start(*options):
        process = host.start([*command[:2], *options, *command[2:]], folder / "dev.log")
        until("dev responds", lambda: call(endpoint, "ListTables", {}), 120)
        return process

    # Podman forwards the signal to Meridian, which is process 1 of the container.
    process = start("--volume=data:/var/lib/meridian")
    create_table(endpoint, "notes")
    put(endpoint, "notes", "first", timeout=60)
    process.terminate()
    assert process.wait(timeout=60) == 0

    process = start("--volume=data:/var/lib/meridian", "--name=second")
    until("the item is readable again", lambda: has(endpoint, "notes", "first"))
    host.podman("stop", "--time=60", "second")
    assert process.wait(timeout=60) == 0

    process = start()
    assert call(endpoint, "ListTables", {})["TableNames"] == []
    process.terminate()
    assert process.wait(timeout=60) == 0


def start_cluster(host, folder):
    """Follows the page, and returns a client of the router."""
    if podman.open_files_max() < OPEN_FILES:
        # Even root may lack the capability to raise the hard limit.
        lowered = (
            (ROOT / "deploy/compose.yaml").read_text().replace(str(OPEN_FILES), str(podman.open_files_max()))
        )
        (host.deploy / "compose.yaml").write_text(lowered)
    authority = f"{folder}/ca.crt"
    [start, create_key] = documented("Podman")
    host.shell(start)
    printed = host.shell(create_key.replace("/tmp/meridian-ca.crt", authority))
    key = re.search(r"access.key.id\W+(\w+)", printed, re.IGNORECASE)[1]
    secret = re.search(r"secret.access.key[ =]+(\S+)", printed, re.IGNORECASE)[1]
    config = Config(proxies={}, retries={"mode": "standard", "total_max_attempts": 10})
    session = boto3.Session(key, secret, region_name=US)
    return session.client("dynamodb", endpoint_url="https://127.0.0.1:8000", verify=authority, config=config)


def write(client, name):
    """Returns the region that served the request."""
    response = client.put_item(TableName="notes", Item={"id": {"S": name}})
    return response["ResponseMetadata"]["HTTPHeaders"]["x-meridian-region"]


def names(client):
    return {item["id"]["S"] for item in client.scan(TableName="notes", ConsistentRead=True)["Items"]}


@pytest.mark.soak(minutes=2)
def test_the_compose_cluster_survives_a_lost_region_and_a_restart(program, tools, folder):
    host = Host(program, tools, folder)
    client = start_cluster(host, folder)
    host.wait_until_healthy()

    client.create_table(
        TableName="notes",
        BillingMode="PAY_PER_REQUEST",
        AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
        KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
    )
    client.get_waiter("table_exists").wait(TableName="notes", WaiterConfig={"Delay": 1, "MaxAttempts": 120})
    assert write(client, "before") == US
    host.tool("--entrypoint=meridian", "admin", "protect", "notes", "--regions=all", "--yes")
    host.wait_until_healthy()

    nodes = [f"{US}-{zone}" for zone in "abc"]
    host.compose("kill", *nodes)
    assert write(client, "during") == EU
    assert names(client) == {"before", "during"}
    host.compose("start", *nodes)
    host.admin("region", "failback", US)
    until("the traffic has returned", lambda: write(client, "after") == US)
    host.wait_until_healthy()

    host.compose("stop")
    containers = json.loads(host.podman("ps", "--all", "--format=json"))
    assert [container["ExitCode"] for container in containers] == [0] * 11
    host.compose("down")
    host.compose("up", "--detach")
    host.wait_until_healthy()
    assert names(client) == {"before", "during", "after"}

    host.compose("--profile=tools", "down", "--volumes")
    assert host.podman("ps", "--all", "--quiet") == ""
    assert host.podman("volume", "ls", "--quiet") == ""
