"""Runs the load from which `cargo xtask dist --pgo` records its profile: steady puts, steady gets and
saturating puts on the cluster of `support/global_cluster.py`. It takes about a minute, and requires `wrk`.
"""

import argparse
import contextlib
import os
import pathlib
import signal
import sys
import tempfile

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1]))

from support.global_cluster import GlobalCluster

PARTITIONS = 4
STOP_TIMEOUT_S = 120


def train(cluster: GlobalCluster) -> None:
    cluster.create_table()
    served = {
        "steady puts": len(cluster.steady_load(200, 12)()),
        "steady gets": len(cluster.steady_load(500, 4, "GetItem")()),
        "saturating puts": cluster.saturate(12),
    }
    print("The cluster served", ", ".join(f"{count:,} {name}" for name, count in served.items()) + ".")
    if not all(served.values()):
        sys.exit("a phase of the load served no request, so the profile would not be representative")
    # An instrumented process writes its counters only when it exits normally.
    for server in cluster.servers:
        server.process.terminate()
    if any(server.process.wait(STOP_TIMEOUT_S) for server in cluster.servers):
        sys.exit("a server did not stop normally, so the profile is incomplete")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", metavar="PROGRAM", type=os.path.realpath, help="a meridian binary")
    program = parser.parse_args().program
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    # The counters are not atomic, and ten processes share the cores.
    os.environ["TOKIO_WORKER_THREADS"] = "1"
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as held:
        train(GlobalCluster(program, pathlib.Path(folder), held, PARTITIONS))


if __name__ == "__main__":
    main()
