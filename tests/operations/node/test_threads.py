"""A node on a host with many cores and a limit on threads. The limit does not apply to root, so the node
runs as a user that has no other processes.
"""

import os
import pathlib
import resource
import shutil

import pytest

from support.meridian import put, until
from support.single_node import TABLE, SingleNode

pytestmark = [pytest.mark.soak(minutes=1), pytest.mark.root]

UNUSED_USER = 54330


@pytest.fixture
def node(program, folder):
    with SingleNode(program, folder / "node") as node:
        node.folder.parent.chmod(0o755)
        node.command[0] = shutil.copy(node.program, node.folder)
        for path in [node.folder, *node.folder.rglob("*")]:
            os.chown(path, UNUSED_USER, UNUSED_USER)
        yield node


def limited(threads):
    """Arguments of `Popen` for 64 cores and a limit on threads."""
    return {
        "user": UNUSED_USER,
        "group": UNUSED_USER,
        "extra_groups": [],
        "env": {**os.environ, "TOKIO_WORKER_THREADS": "64"},
        "preexec_fn": lambda: resource.setrlimit(resource.RLIMIT_NPROC, (threads, threads)),
    }


def test_a_node_starts_its_background_threads_before_it_needs_them(node):
    node.create(**limited(200))
    put(node.url, TABLE, "one")

    def has_both_runtimes():
        files = pathlib.Path(f"/proc/{node.process.pid}/task").glob("*/comm")
        names = [file.read_text().strip() for file in files]
        # Each has 16 workers, and keeps a blocking thread.
        return all(16 < names.count(name) < 32 for name in ("aside", "isolated"))

    until("both runtimes have started", has_both_runtimes)


@pytest.mark.parametrize("threads", [40, 80, 105])
def test_too_few_threads_stop_the_start(node, threads):
    assert not node.starts(**limited(threads))
    log = node.log.read_text()
    assert "cannot start the 113 threads" in log and f"`LimitNPROC=`) is {threads}," in log, log
    assert "panicked" not in log and not node.data.exists()
