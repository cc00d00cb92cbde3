"""Deploys nine nodes and a router in network namespaces (see `network.py`), with the files of `deploy/config`
but without their archive. It does not use `deploy render`, so that it can also deploy the previous release.
Requires root, iproute2 and nftables.
"""

import argparse
import base64
import contextlib
import json
import os
import pathlib
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import urllib.parse
from collections.abc import Iterator
from typing import Any

from support import namespaces
from support.drills.handle import Cluster
from support.drills.network import Network
from support.meridian import ROOT, playground, until

# Passes the folder of a command to its run inside the namespaces.
FOLDER_VARIABLE = "MERIDIAN_DRILLS_FOLDER"
CONFIG = ROOT / "deploy/config"
POLICY = {"Version": "2012-10-17", "Statement": {"Effect": "Allow", "Action": "dynamodb:*", "Resource": "*"}}


def enter_namespaces() -> pathlib.Path:
    """For commands: runs the script again inside namespaces, and returns a temporary folder in that run only.

    After a failure, the logs and reports in the folder are kept.
    """
    if FOLDER_VARIABLE in os.environ:
        return pathlib.Path(os.environ.pop(FOLDER_VARIABLE))
    if os.geteuid() != 0:
        sys.exit("network namespaces require root")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    folder = pathlib.Path(tempfile.mkdtemp(prefix="meridian-drills-"))
    try:
        status = namespaces.run([sys.executable, *sys.argv], {FOLDER_VARIABLE: str(folder)})
    except KeyboardInterrupt:
        status = 130
    if status != 0 and any(folder.iterdir()):
        shutil.rmtree(folder / "data", ignore_errors=True)
        print(f"logs and reports are in {folder}", file=sys.stderr)
    else:
        shutil.rmtree(folder, ignore_errors=True)
    sys.exit(status)


@contextlib.contextmanager
def deployed(
    program: str,
    folder: pathlib.Path,
    nodes_per_region: int = 3,
    extra: str = "",
    router_extra: str = "",
) -> Iterator[Cluster]:
    """A deployed cluster. Its processes end with the namespaces in which the caller runs.

    `extra` holds further settings of every node, and `router_extra` of every router, as TOML.
    """
    assert namespaces.is_inside(), "a deployment would change the network of this host"
    cluster = prepare(os.path.realpath(program), folder, nodes_per_region)
    cluster.router_settings = router_extra
    network = cluster.network = Network(folder, len(cluster.regions))
    settings = extra + "allow_faults = true\n"
    for number, region in enumerate(cluster.regions, 1):
        cluster.drop_packets[region] = network.drop_command(number)
        cluster.restore_packets[region] = network.restore_command(number)
        for zone, node in zip("abc", cluster.nodes(region), strict=False):
            install_node(cluster, network, node, CONFIG / f"{region}-{zone}.toml", settings)
    start_cluster(cluster)
    yield cluster


def start_cluster(cluster: Cluster, node_variables: str = "") -> None:
    """Starts installed nodes that have no data, initializes the cluster, and starts its router."""
    for node in cluster.nodes():
        cluster.shell(f"{node_variables} {cluster.start_node}", node["id"])
    count = len(cluster.nodes())
    until("the cluster is initialized", lambda: cluster.run("admin", "cluster", "init", "--nodes", count))
    for node in cluster.nodes():
        cluster.wait_until_ready(node)
    cluster.router_pid = start_router(cluster, "router", cluster.layout["router_admin"])
    add_access_key(cluster)
    cluster.healthy_state()


def recreate(cluster: Cluster, node_variables: str = "") -> None:
    """Replaces a deployed cluster with an empty one on the same hosts. `node_variables` is `NAME=VALUE …`."""
    for pid in cluster.router_pid, *(cluster.pid(node["id"]) for node in cluster.nodes()):
        os.kill(pid, signal.SIGKILL)
        until(f"process {pid} has ended", lambda pid=pid: has_ended(pid))
    for file in cluster.folder.glob("node-*.pid"):
        file.unlink()
    for data in (cluster.folder / "data").iterdir():
        shutil.rmtree(data)
        data.mkdir()
    start_cluster(cluster, node_variables)


def has_ended(pid: int) -> bool:
    """A zombie has ended once its other threads have."""
    try:
        is_zombie = pathlib.Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[0] == "Z"
        return is_zombie and len(os.listdir(f"/proc/{pid}/task")) == 1
    except (FileNotFoundError, ProcessLookupError):
        return True


@contextlib.contextmanager
def small_playground(
    program: str, folder: pathlib.Path, nodes_per_region: int = 1, *options: object
) -> Iterator[Cluster]:
    """A playground with three regions, which does not require root."""
    program = os.path.realpath(program)
    size = ["--nodes-per-region", nodes_per_region, "--partitions", 2]
    with playground(program, folder / "data", *size, *options):
        file = folder / "data/cluster.json"
        find = (
            "import json, sys; regions = json.load(open(sys.argv[1]))['regions'];"
            "print(*(n['pid'] for r in regions for n in r['nodes'] if str(n['id']) == sys.argv[2]))"
        )
        pid = f"{shlex.join([sys.executable, '-c', find, str(file)])} $NODE_ID"
        start = f"{shlex.join([program, '--cluster', str(file)])} admin node start $NODE_ID"
        cluster = Cluster(program, folder, file, pid, f"kill -9 $({pid})", start)
        cluster.healthy_state()
        yield cluster


def prepare(program: str, folder: pathlib.Path, nodes_per_region: int) -> Cluster:
    """Writes the secrets, the certificate authority and the cluster file."""
    for name in ("cluster.secret", "data.key"):
        (folder / name).touch(0o600)
        (folder / name).write_bytes(base64.encodebytes(os.urandom(32)))
    layout = json.loads((CONFIG / "cluster.json").read_text().replace("10.0.0.10", "127.0.0.1"))
    del layout["ca"], layout["router_admins"]
    for region in layout["regions"]:
        del region["nodes"][nodes_per_region:], region["endpoints"][nodes_per_region:]
    (folder / "cluster.json").write_text(json.dumps(layout, indent=2))
    node = f"{shlex.quote(str(folder))}/node-$NODE_ID"
    cluster = Cluster(
        program,
        folder,
        folder / "cluster.json",
        node_pid=f"cat {node}.pid",
        # Only shell builtins, so that the signal follows the start of the command at once.
        stop_node=f"read pid <{node}.pid && kill -9 $pid && : >{node}.pid",
        start_node=f"sh {node}.start",
        secret_file=folder / "cluster.secret",
        authority=folder / "certs/ca.crt",
    )
    make_certificate(cluster, "ca", "prod")
    make_certificate(cluster, "client", "router", "--host", "127.0.0.1")
    return cluster


def make_certificate(cluster: Cluster, *words: object) -> None:
    subprocess.check_output([cluster.program, "cert", *map(str, words), "--dir", cluster.folder / "certs"])


def write_config(cluster: Cluster, name: str, text: str, command: str) -> list[str]:
    """Adapts a shipped configuration to this machine, and returns the command that runs it."""
    folder, hosts = cluster.folder, json.dumps(cluster.nodes())
    (folder / "data" / name).mkdir(parents=True, exist_ok=True)
    text = re.sub(r', "(10\.[\d.]+:)\d+"', lambda address: address[0] if address[1] in hosts else "", text)
    text = re.sub(r"(?m)^archive_.*\n", "", text)
    text = re.sub(r"/var/lib/meridian(-router)?", f"{folder}/data/{name}", text)
    text = text.replace("/etc/meridian/tls.", f"/etc/meridian/certs/{name}.")
    text = text.replace("/etc/meridian/router.", "/etc/meridian/certs/router.")
    text = text.replace("/etc/meridian/ca.crt", str(cluster.authority)).replace("/etc/meridian", str(folder))
    file = folder / f"{name}.toml"
    file.write_text(text)
    words = [cluster.program, command, "--config", str(file)]
    subprocess.run([*words, "--check-config"], check=True)
    return words


def install_node(
    cluster: Cluster, network: Network, node: dict[str, Any], shipped: pathlib.Path, settings: str
) -> None:
    """Gives a node its host, certificate, configuration and start script."""
    address, name = urllib.parse.urlparse(node["admin"]).netloc.split(":")[0], f"node-{node['id']}"
    make_certificate(cluster, "node", node["id"], "--host", address)
    serve = write_config(cluster, name, settings + shipped.read_text(), "serve")
    path = shlex.quote(str(cluster.folder / name))
    # Like `systemctl start`, the script does nothing if the node is running.
    (cluster.folder / f"{name}.start").write_text(f"""
[ -s {path}.pid ] && kill -0 "$(cat {path}.pid)" 2>/dev/null && exit 0
setsid {shlex.join([*network.add_host(address), *serve])} </dev/null >>{path}.log 2>&1 &
echo $! >{path}.pid
""")


def start_router(cluster: Cluster, name: str, admin: str, port_offset: int = 0) -> int:
    """Starts a router on the shipped ports plus an offset, and returns its pid once it is ready."""
    shipped = (CONFIG / "router.toml").read_text()
    text = re.sub(r"(?<=0\.0\.0\.0:)\d+", lambda port: str(int(port[0]) + port_offset), shipped)
    command = write_config(cluster, name, cluster.router_settings + text, "router")
    with open(cluster.folder / f"{name}.log", "a") as log:
        # Linux shares the processors between sessions, so each server has its own, as under systemd.
        router = subprocess.Popen(["setsid", *command], stdin=subprocess.DEVNULL, stdout=log, stderr=log)
    until(f"{name} is ready", lambda: cluster.get(f"{admin}/health/ready"))
    return router.pid


def add_second_router(cluster: Cluster) -> tuple[str, str]:
    """Starts another router and adds it to the cluster file. Returns its client and admin URLs."""
    url, admin = "https://127.0.0.1:8010", "https://127.0.0.1:8110"
    start_router(cluster, "router-2", admin, port_offset=10)
    cluster.layout["router_admins"] = [cluster.layout["router_admin"], admin]
    cluster.file.write_text(json.dumps(cluster.layout, indent=2))
    return url, admin


def add_access_key(cluster: Cluster) -> None:
    policy = cluster.folder / "policy.json"
    policy.write_text(json.dumps(POLICY))
    cluster.admin("user", "add", "app")
    cluster.admin("policy", "put", "all", policy, "--user", "app")
    key = cluster.admin("key", "add", "app")
    cluster.key_id, cluster.secret_key = key["access_key_id"], key["secret_access_key"]
    for node in cluster.nodes():
        client = cluster.client(node["endpoint"])
        until(f"node {node['id']} accepts the key", lambda client=client: client.call("ListTables", {}))


def argument_parser(description: str | None) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        description=description, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("program", help="the meridian binary")
    return parser
