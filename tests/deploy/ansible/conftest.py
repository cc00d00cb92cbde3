"""Installs Ansible and builds the packages.

These fixtures first run outside a test's namespaces, where the network is available. The second pytest
process, inside them, finds the results.
"""

import contextlib
import os
import pathlib
import subprocess
import sys
import zlib

import pytest

from deploy.ansible.support.hosts import CGROUP_VARIABLE, parent_cgroup
from support import namespaces
from support.meridian import ROOT

REQUIREMENTS = pathlib.Path(__file__).with_name("requirements.txt")


@pytest.fixture(scope="session")
def ansible_bin():
    """The directory of Ansible's programs, in a virtual environment below `target/`."""
    if sys.version_info < (3, 11):
        pytest.skip("the pinned release of Ansible requires Python 3.11")
    digest = zlib.crc32(sys.version.encode() + REQUIREMENTS.read_bytes())
    venv = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "ansible" / str(digest)
    if not (venv / "installed").exists():
        subprocess.run([sys.executable, "-m", "venv", "--clear", venv], check=True)
        subprocess.run([venv / "bin/pip", "install", "--quiet", "--requirement", REQUIREMENTS], check=True)
        (venv / "installed").touch()
    return venv / "bin"


@pytest.fixture(autouse=True)
def cgroup(request, monkeypatch):
    with contextlib.ExitStack() as stack:
        if request.node.get_closest_marker("root") and not namespaces.is_inside():
            monkeypatch.setenv(CGROUP_VARIABLE, str(stack.enter_context(parent_cgroup())))
        yield


def build(name, program, kind, folder, monkeypatch):
    variable = f"TEST_PACKAGE_{name}"
    if not namespaces.is_inside():
        dist = ["cargo", "xtask", "dist", "--program", program, "--only", kind, "--out", folder / name]
        subprocess.run(dist, cwd=ROOT, check=True)
        (file,) = (folder / name).glob("meridian*")
        monkeypatch.setenv(variable, str(file))
    return pathlib.Path(os.environ[variable])


@pytest.fixture
def deb(program, folder, monkeypatch):
    return build("deb", program, "deb", folder, monkeypatch)


@pytest.fixture
def tarball(program, folder, monkeypatch):
    return build("tarball", program, "tarball", folder, monkeypatch)


@pytest.fixture
def released_deb(released, folder, monkeypatch):
    return build("released", released, "deb", folder, monkeypatch)
