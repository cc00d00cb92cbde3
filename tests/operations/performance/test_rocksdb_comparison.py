"""Builds and runs `tests/rocksdb`, which depends on the storage crate but belongs to no other build."""

import os
import platform
import subprocess

import pytest

from support.meridian import ROOT


@pytest.mark.soak(minutes=5)
@pytest.mark.requires("cargo")
@pytest.mark.skipif(
    not os.path.isdir("/usr/include/rocksdb"),
    reason="requires the Debian packages librocksdb-dev and libclang-dev",
)
def test_the_comparison_with_rocksdb_runs():
    libraries = f"/usr/lib/{platform.machine()}-linux-gnu"
    system = {"ROCKSDB_LIB_DIR": libraries, "ROCKSDB_INCLUDE_DIR": "/usr/include"}
    command = ["cargo", "run", "--locked", "--release", "--", "1"]
    output = subprocess.check_output(command, text=True, cwd=ROOT / "tests/rocksdb", env=os.environ | system)
    assert "50000 items of 100 bytes" in output and output.count("on disk") == 2
