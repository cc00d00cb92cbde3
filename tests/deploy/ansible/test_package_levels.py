"""The playbooks refuse a rollback of a finalized cluster only to releases whose feature level they know."""

import re

import pytest

from support.meridian import ROOT

INSTALLER = ROOT / "deploy/ansible/roles/meridian/files/install-package.sh"


@pytest.mark.ci
def test_the_installer_knows_the_feature_level_of_every_release():
    released = re.findall(r"^## (\d+\.\d+)\.", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)
    known = re.findall(r'^"meridian (\d+\.\d+)\..* supported=\d', INSTALLER.read_text(), re.MULTILINE)
    # Release 0.2.0 reports its version as 0.1.0.
    assert set(released) - set(known) == {"0.2"}
