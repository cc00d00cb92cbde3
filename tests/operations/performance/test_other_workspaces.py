"""The programs outside the main workspace that depend on its crates. No other build compiles them."""

import os
import platform
import subprocess

import pytest

from support.meridian import ROOT


def cargo(workspace, command, *arguments, **variables):
    words = ["cargo", command, "--locked", *arguments]
    options = {"cwd": ROOT / "tests" / workspace, "env": os.environ | variables}
    return subprocess.check_output(words, text=True, **options)


@pytest.mark.soak(minutes=5)
@pytest.mark.requires("cargo")
@pytest.mark.skipif(
    not os.path.isdir("/usr/include/rocksdb"),
    reason="requires the Debian packages librocksdb-dev and libclang-dev",
)
def test_the_comparison_with_rocksdb_runs():
    libraries = f"/usr/lib/{platform.machine()}-linux-gnu"
    system = {"ROCKSDB_LIB_DIR": libraries, "ROCKSDB_INCLUDE_DIR": "/usr/include"}
    output = cargo("rocksdb", "run", "--release", "--", "1", **system)
    assert "50000 items of 100 bytes" in output and output.count("on disk") == 2
