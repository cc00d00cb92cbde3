"""Runs the golden transcripts and the unmodified clients through every node of a playground.

`cargo xtask test --all` runs the same scripts through one node of each region.
"""

import subprocess

import pytest

from support.meridian import ROOT


@pytest.mark.soak(minutes=4)
@pytest.mark.requires("cargo")
def test_transcripts(program):
    subprocess.run([ROOT / "tests/golden/run.sh", program, "every-node"], check=True)


@pytest.mark.soak(minutes=12)
@pytest.mark.requires("cargo", "npm")
def test_clients(program):
    subprocess.run([ROOT / "tests/sdk/run.sh", program, "every-node"], check=True)
