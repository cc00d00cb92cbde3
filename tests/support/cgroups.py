"""Temporary cgroups of version 1 or 2. A test is skipped if the machine does not let it create one."""

import contextlib
import os
import pathlib
import tempfile
import unittest
from collections.abc import Iterator

from support.meridian import until

# The file that holds a controller's limit in version 1.
VERSION_1_LIMITS = {"cpu": "cpu.cfs_quota_us", "memory": "memory.limit_in_bytes"}


def own_cgroup(controller: str) -> pathlib.Path:
    """This process's cgroup in the hierarchy that has the controller: that of version 1, or else of 2."""
    paths = {}
    for line in pathlib.Path("/proc/self/cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        paths |= dict.fromkeys(controllers.split(","), path)
    for line in pathlib.Path("/proc/self/mountinfo").read_text().splitlines():
        root, mount_point = line.split()[3:5]
        kind, *_, options = line.split(" - ")[1].split()
        if kind == "cgroup" and controller in options.split(","):
            return pathlib.Path(mount_point, os.path.relpath(paths[controller], root))
        if kind == "cgroup2" and controller not in paths:
            return pathlib.Path(mount_point, os.path.relpath(paths[""], root))
    raise unittest.SkipTest("requires a mounted cgroup file system")


def parent_for_limits(own: pathlib.Path, controller: str) -> pathlib.Path:
    """In version 2, only the children of a cgroup that delegates the controller can have a limit."""
    for cgroup in own, *own.parents:
        delegated = cgroup / "cgroup.subtree_control"
        is_version_1 = (cgroup / VERSION_1_LIMITS[controller]).exists()
        is_delegating = delegated.exists() and controller in delegated.read_text().split()
        if (is_version_1 or is_delegating) and os.access(cgroup, os.W_OK):
            return cgroup
    raise unittest.SkipTest(f"requires a writable cgroup with the controller {controller}")


def dissolve(cgroup: pathlib.Path, home: pathlib.Path) -> bool:
    """Moves the processes to `home`, and removes the cgroup. Raises `OSError` while one is still exiting."""
    for pid in (cgroup / "cgroup.procs").read_text().split():
        (home / "cgroup.procs").write_text(pid)
    cgroup.rmdir()
    return True


@contextlib.contextmanager
def temporary(controller: str) -> Iterator[pathlib.Path]:
    own = own_cgroup(controller)
    cgroup = pathlib.Path(tempfile.mkdtemp(prefix="meridian-test-", dir=parent_for_limits(own, controller)))
    try:
        yield cgroup
    finally:
        until(f"{cgroup} is removed", lambda: dissolve(cgroup, own))


@contextlib.contextmanager
def memory_limit(limit_mib: int) -> Iterator[list[str]]:
    """Yields the words to put before a command, so that the kernel kills it beyond the limit.

    The process enters the cgroup before the program starts, because servers read their limit at startup.
    """
    limit_bytes = str(limit_mib << 20)
    with temporary("memory") as cgroup:
        if (cgroup / "memory.max").exists():
            (cgroup / "memory.max").write_text(limit_bytes)
            swap_file, swap_limit = cgroup / "memory.swap.max", "0"
        else:
            (cgroup / "memory.limit_in_bytes").write_text(limit_bytes)
            swap_file, swap_limit = cgroup / "memory.memsw.limit_in_bytes", limit_bytes
        if swap_file.exists():
            swap_file.write_text(swap_limit)
        elif len(pathlib.Path("/proc/swaps").read_text().splitlines()) > 1:
            raise unittest.SkipTest("requires cgroups that limit swap, or a machine without swap")
        yield ["sh", "-c", 'echo $$ > "$0" && exec "$@"', str(cgroup / "cgroup.procs")]
