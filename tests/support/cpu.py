"""Gives processes a known share of the machine: a core, and a quota of the cgroup controller `cpu`."""

import contextlib
import os
import unittest
from collections.abc import Iterable, Iterator

from support import cgroups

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


@contextlib.contextmanager
def quota(pids: Iterable[int], cores: float) -> Iterator[None]:
    """Limits the processes together to the CPU time of `cores`, which can be a fraction."""
    with cgroups.temporary("cpu") as cgroup:
        quota_us = round(cores * PERIOD_US)
        if (cgroup / "cpu.max").exists():
            (cgroup / "cpu.max").write_text(f"{quota_us} {PERIOD_US}")
        else:
            (cgroup / "cpu.cfs_period_us").write_text(str(PERIOD_US))
            (cgroup / "cpu.cfs_quota_us").write_text(str(quota_us))
        for pid in pids:
            (cgroup / "cgroup.procs").write_text(str(pid))
        yield
