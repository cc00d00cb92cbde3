"""The playbooks refuse a rollback of a finalized cluster only to releases whose feature level they know."""

import re
import subprocess

import pytest

from support.meridian import ROOT

INSTALLER = ROOT / "deploy/ansible/roles/meridian/files/install-package.sh"
# The installer refuses all earlier releases.
OLDEST = "0.6"


@pytest.mark.ci
def test_the_installer_knows_the_feature_level_of_every_release():
    released = re.findall(r"^## (\d+\.\d+)\.", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)
    known = re.findall(r'^"meridian (\d+\.\d+)\..* supported=\d', INSTALLER.read_text(), re.MULTILINE)
    supported = released[: released.index(OLDEST) + 1]
    assert set(supported) <= set(known)


def supported_level(binary):
    """Runs the installer's choice of the level, without the installation."""
    script = INSTALLER.read_text()
    probe = re.search(r"^has_level_6\(\).*?^}", script, re.MULTILINE | re.DOTALL)[0]
    choice = re.search(r"^version=.*?^esac", script, re.MULTILINE | re.DOTALL)[0]
    lines = ["program=$1 feature_level=6", probe, choice, "echo $supported"]
    return int(subprocess.check_output(["sh", "-euc", "\n".join(lines), "sh", binary]))


@pytest.mark.ci
def test_the_installer_accepts_this_build_at_level_6(program):
    assert supported_level(program) == 6


@pytest.mark.soak(minutes=1)
def test_the_installer_accepts_the_released_binary_only_at_level_5(released):
    assert supported_level(released) == 5
