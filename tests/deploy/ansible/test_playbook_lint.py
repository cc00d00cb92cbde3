"""The playbooks pass the strictest profile of ansible-lint, with ansible-core alone."""

import os
import shutil
import subprocess

import pytest

from support.meridian import ROOT


@pytest.mark.soak(minutes=1)
def test_ansible_lint_finds_nothing(ansible_bin, folder):
    # A copy, because the linter writes a cache into the project.
    project = shutil.copytree(ROOT / "deploy/ansible", folder / "project")
    variables = {"PATH": f"{ansible_bin}:{os.environ['PATH']}", "ANSIBLE_HOME": str(folder / "home")}
    command = [ansible_bin / "ansible-lint", "--offline", "--strict", "--profile", "production"]
    command += ["--project-dir", project, "roles", *sorted(file.name for file in project.glob("*.yaml"))]
    done = subprocess.run(command, cwd=project, env=os.environ | variables, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
