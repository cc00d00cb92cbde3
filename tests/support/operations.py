"""Starts and observes the long operations of a playground."""

import json
import subprocess
from typing import Any

from support.console import Started
from support.meridian import get, until


def nodes(cluster: Started) -> dict[int, Any]:
    """With their current process ids."""
    listed = json.loads((cluster.data / "cluster.json").read_text())["regions"]
    return {node["id"]: node for region in listed for node in region["nodes"]}


def operations(node: Any) -> list[Any]:
    return json.loads(get(f"{node['admin']}/admin/operations"))["operations"]


def start(cluster: Started, node: Any, *words: object) -> subprocess.Popen[bytes]:
    command = [cluster.program, "admin", "--endpoint", node["admin"], *map(str, words)]
    return subprocess.Popen(command, stdout=subprocess.DEVNULL)


def restart(cluster: Started, *victims: Any) -> None:
    for node in victims:
        until("the node restarts", lambda node=node: cluster.admin("node", "start", node["id"]))
    until("the nodes are ready", lambda: all(get(f"{node['admin']}/health/ready") for node in victims))


def router_region(known: Any) -> str:
    return json.loads(get(f"{known['router_admin']}/admin/router/status"))["region"]
