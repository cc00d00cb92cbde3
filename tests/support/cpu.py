"""Gives processes a known share of the machine: a core, and a quota of the cgroup controller `cpu`."""

import contextlib
import os
import pathlib
import tempfile
import unittest
from collections.abc import Iterable, Iterator

from support.meridian import until

# A group that has used its quota pauses until the period ends. The default of 100 ms would dominate latency.
PERIOD_US = 20_000


def two_cores() -> list[int]:
    """Skips the test if the machine has only one."""
    cores = sorted(os.sched_getaffinity(0))
    if len(cores) < 2:
        raise unittest.SkipTest("requires two cores")
    return cores[:2]


@contextlib.contextmanager
def on_core(core: int) -> Iterator[None]:
    """Pins the calling thread. The threads and processes that it starts meanwhile stay on that core."""
    before = os.sched_getaffinity(0)
    os.sched_setaffinity(0, [core])
    try:
        yield
    finally:
        os.sched_setaffinity(0, before)


def own_cgroup() -> pathlib.Path:
    """This process's cgroup in the hierarchy that has the controller: that of version 1, or else of 2."""
    paths = {}
    for line in pathlib.Path("/proc/self/cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        paths |= dict.fromkeys(controllers.split(","), path)
    for line in pathlib.Path("/proc/self/mountinfo").read_text().splitlines():
        root, mount_point = line.split()[3:5]
        kind, *_, options = line.split(" - ")[1].split()
        if kind == "cgroup" and "cpu" in options.split(","):
            return pathlib.Path(mount_point, os.path.relpath(paths["cpu"], root))
        if kind == "cgroup2" and "cpu" not in paths:
            return pathlib.Path(mount_point, os.path.relpath(paths[""], root))
    raise unittest.SkipTest("requires a mounted cgroup file system")


def parent_for_quotas(own: pathlib.Path) -> pathlib.Path:
    """In version 2, only the children of a cgroup that delegates the controller can have a quota."""
    for cgroup in own, *own.parents:
        delegated = cgroup / "cgroup.subtree_control"
        is_version_1 = (cgroup / "cpu.cfs_quota_us").exists()
        is_delegating = delegated.exists() and "cpu" in delegated.read_text().split()
        if (is_version_1 or is_delegating) and os.access(cgroup, os.W_OK):
            return cgroup
    raise unittest.SkipTest("requires a writable cgroup with the controller cpu")


def dissolve(cgroup: pathlib.Path, home: pathlib.Path) -> bool:
    """Moves the processes to `home`, and removes the cgroup. Raises `OSError` while one is still exiting."""
    for pid in (cgroup / "cgroup.procs").read_text().split():
        (home / "cgroup.procs").write_text(pid)
    cgroup.rmdir()
    return True


@contextlib.contextmanager
def quota(pids: Iterable[int], cores: float) -> Iterator[None]:
    """Limits the processes together to the CPU time of `cores`, which can be a fraction."""
    own = own_cgroup()
    cgroup = pathlib.Path(tempfile.mkdtemp(prefix="meridian-test-", dir=parent_for_quotas(own)))
    try:
        quota_us = round(cores * PERIOD_US)
        if (cgroup / "cpu.max").exists():
            (cgroup / "cpu.max").write_text(f"{quota_us} {PERIOD_US}")
        else:
            (cgroup / "cpu.cfs_period_us").write_text(str(PERIOD_US))
            (cgroup / "cpu.cfs_quota_us").write_text(str(quota_us))
        for pid in pids:
            (cgroup / "cgroup.procs").write_text(str(pid))
        yield
    finally:
        until(f"{cgroup} is removed", lambda: dissolve(cgroup, own))
