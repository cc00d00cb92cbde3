"""Runs the shipped topology on nine hosts in network namespaces; `run.sh` describes the steps."""

import os
import pathlib
import subprocess

import pytest


@pytest.mark.soak(minutes=8)
@pytest.mark.root
@pytest.mark.requires("cargo", "curl", "ip", "nft", "npm", "systemd-analyze")
def test_shipped_configuration(program, folder, node_trials=3, region_trials=1, clients=""):
    """`clients` is a folder from `tests/sdk/prepare.sh FOLDER`; by default the test prepares one."""
    script = pathlib.Path(__file__).with_name("run.sh")
    environment = {**os.environ, "FIELD": str(folder), "SDK_CLIENTS": clients}
    with subprocess.Popen([script, program, str(node_trials), str(region_trials)], env=environment) as run:
        try:
            assert run.wait() == 0
        finally:
            # Unlike SIGKILL, this lets an interrupted script remove its namespaces.
            run.terminate()
            run.wait()
