"""An Ansible module that inspects a host and changes nothing. Tested by `tests/deploy/ansible`."""

from __future__ import annotations

import concurrent.futures
import ctypes
import json
import os
import pathlib
import shutil
import socket
import time
from typing import Any

from ansible.module_utils.basic import AnsibleModule

DOCUMENTATION = """
module: meridian_host
short_description: Inspect a host of a Meridian cluster
description:
  - Returns the installed version, the identity in the data directory, the clock, and a list of problems.
options:
  node_id: {description: The id of the host's node. Omitted on a router., type: int}
  data_dir: {description: The node's data directory., type: path}
  free_bytes_min: {description: The free space that a new node needs., type: int, default: 0}
  directories: {description: Directories that must exist., type: list, elements: path, default: []}
  peers: {description: The C(host:port) addresses that a new host must reach., type: list, elements: str}
"""

PROGRAM_PATH = "/usr/local/bin:/usr/bin"
# Written by `install-package.sh`.
PACKAGE_DIGEST = pathlib.Path("/var/cache/meridian/package.sha256")
FEATURE_LEVEL_KEY = "older versions of Meridian cannot run a node at this feature level"
CONNECT_TIMEOUT_S = 10
# The kernel reports this maximum error until a time daemon has synchronized the clock.
UNSYNCHRONIZED_ERROR_US = 16_000_000


class Timex(ctypes.Structure):
    """The beginning of `struct timex`, and room for the rest."""

    _fields_ = [
        ("modes", ctypes.c_uint),
        ("offset", ctypes.c_long),
        ("frequency", ctypes.c_long),
        ("error_us_max", ctypes.c_long),
        ("rest", ctypes.c_char * 256),
    ]


def is_clock_synchronized() -> bool:
    """The test that `timedatectl` makes. With `modes` zero, `adjtimex` only reads."""
    state = Timex()
    ctypes.CDLL(None).adjtimex(ctypes.byref(state))
    return state.error_us_max < UNSYNCHRONIZED_ERROR_US


def installation(module: AnsibleModule) -> dict[str, Any]:
    """The version, and the package's digest unless the binary was since replaced by other means."""
    program = shutil.which("meridian", path=PROGRAM_PATH)
    if not program:
        return {"version": None, "package": None}
    version = module.run_command([program, "-V"], check_rc=True)[1].split()[-1]
    is_recorded = PACKAGE_DIGEST.exists() and PACKAGE_DIGEST.stat().st_ctime >= os.stat(program).st_ctime
    return {"version": version, "package": PACKAGE_DIGEST.read_text().strip() if is_recorded else None}


def identity(data_dir: str | None) -> dict[str, Any]:
    """The node and the cluster to which the data directory belongs."""
    file = data_dir and pathlib.Path(data_dir, "node.json")
    stored = json.loads(file.read_text()) if file and file.exists() else {}
    bootstrap = stored.get("founding") or {}
    return {
        "node_id": stored.get("node"),
        "cluster_id": f"{bootstrap['cluster']:016x}" if bootstrap else None,
        "feature_level": max(stored.get(FEATURE_LEVEL_KEY, 1), bootstrap.get("feature_level", 1)),
    }


def disk_problems(data_dir: str, free_bytes_min: int) -> list[str]:
    path = pathlib.Path(data_dir)
    free_bytes = shutil.disk_usage(next(one for one in (path, *path.parents) if one.exists())).free
    if free_bytes >= free_bytes_min:
        return []
    return [
        f"{data_dir} has {free_bytes >> 20} MiB free, and a new node needs {free_bytes_min >> 20} MiB. "
        "Add space, or lower meridian_free_bytes_min."
    ]


def connection_problem(address: str) -> str | None:
    """A refused connection is not a problem: the packets arrive, and the node has not started yet."""
    host, _, port = address.rpartition(":")
    try:
        socket.create_connection((host.strip("[]"), int(port)), CONNECT_TIMEOUT_S).close()
    except ConnectionRefusedError:
        pass
    except OSError as error:
        return f"This host cannot reach {address}: {error}. Check the routes and firewalls."
    return None


def problems(parameters: dict[str, Any], found: dict[str, Any]) -> list[str]:
    node_id, data_dir = parameters["node_id"], parameters["data_dir"]
    lines = [
        f"The directory {path} does not exist. Mount or create it."
        for path in parameters["directories"]
        if not os.path.isdir(path)
    ]
    if node_id and found["node_id"] not in (None, node_id):
        lines.append(
            f"{data_dir} holds the data of node {found['node_id']}, but the topology makes this host node "
            f"{node_id}. To keep the node, restore its id in the rendered state.json. To replace it, stop it "
            "and empty the directory."
        )
    if node_id and not found["cluster_id"]:
        lines += disk_problems(data_dir, parameters["free_bytes_min"])
    if not found["version"]:
        with concurrent.futures.ThreadPoolExecutor(32) as pool:
            lines += filter(None, pool.map(connection_problem, parameters["peers"] or []))
    return lines


def main() -> None:
    options = {
        "node_id": {"type": "int"},
        "data_dir": {"type": "path"},
        "free_bytes_min": {"type": "int", "default": 0},
        "directories": {"type": "list", "elements": "path", "default": []},
        "peers": {"type": "list", "elements": "str"},
    }
    module = AnsibleModule(options, supports_check_mode=True)
    if not os.path.isdir("/run/systemd/system"):
        module.fail_json(msg="This host does not run systemd, which the playbooks require.")
    try:
        found = {**installation(module), **identity(module.params["data_dir"])}
        found["machine"] = f"{socket.gethostname()} {pathlib.Path('/etc/machine-id').read_text().strip()}"
        found["problems"] = problems(module.params, found)
    except (OSError, ValueError) as error:
        module.fail_json(msg=f"The host cannot be inspected: {error}")
    module.exit_json(time_ms=int(time.time() * 1000), is_clock_synchronized=is_clock_synchronized(), **found)


if __name__ == "__main__":
    main()
