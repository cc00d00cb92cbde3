"""Runs a command against nine nodes and a router in network namespaces, which have the files of
`deploy/config`, TLS, access keys and encryption at rest. Requires root, iproute2 and nftables.

Runs COMMAND on the router's host, then removes the cluster. COMMAND has `meridian` in its PATH, and:

  C                                    --cluster FILE --cluster-secret-file FILE, as in the runbooks
  CLUSTER_FILE, CLUSTER_SECRET_FILE    the same files
  CLUSTER_DIR                          configurations, data and logs; the logs are kept if COMMAND fails
  AWS_CA_BUNDLE, AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY
  STOP_NODE, START_NODE                for --stop-node (SIGKILL) and --start-node; they read NODE_ID
  drop-packets REGION, restore-packets REGION      commands in PATH
"""

import os
import pathlib
import subprocess
import sys

sys.path.append(str(pathlib.Path(__file__).resolve().parents[2]))

from support.drills.deployment import argument_parser, deployed, enter_namespaces
from support.drills.handle import Cluster


def command_environment(cluster: Cluster) -> dict[str, str]:
    programs = cluster.folder / "bin"
    programs.mkdir()
    (programs / "meridian").symlink_to(cluster.program)
    for name, commands in ("drop", cluster.drop_packets), ("restore", cluster.restore_packets):
        cases = "".join(f"{region}) {command};;\n" for region, command in commands.items())
        script = programs / f"{name}-packets"
        script.write_text(f'#!/bin/sh\ncase $1 in\n{cases}*) echo "no region $1" >&2; exit 2;;\nesac\n')
        script.chmod(0o755)
    return cluster.environment | {
        "PATH": f"{programs}:{os.environ['PATH']}",
        "C": " ".join(cluster.options),
        "CLUSTER_DIR": str(cluster.folder),
        "CLUSTER_FILE": str(cluster.file),
        "CLUSTER_SECRET_FILE": str(cluster.secret_file),
        "STOP_NODE": cluster.stop_node,
        "START_NODE": cluster.start_node,
    }


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("--nodes-per-region", type=int, choices=(1, 3), default=3)
    end = sys.argv.index("--") if "--" in sys.argv else len(sys.argv)
    arguments, command = parser.parse_args(sys.argv[1:end]), sys.argv[end + 1 :]
    if not command:
        parser.error("a command is required after --")
    folder = enter_namespaces()
    with deployed(arguments.program, folder, arguments.nodes_per_region) as cluster:
        sys.exit(subprocess.run(command, env=command_environment(cluster)).returncode)


if __name__ == "__main__":
    main()
