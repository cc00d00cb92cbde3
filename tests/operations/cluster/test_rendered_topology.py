"""Runs the output of `meridian deploy render` through the programs that read it."""

import json
import re
import subprocess

import pytest

from support.meridian import ROOT

COMMANDS = {"node.toml": "serve", "router.toml": "router"}


def render(program, folder, settings=""):
    """Renders the example of the reference page, and returns the command's result."""
    example = re.search(r"```toml\n(.*?)```", (ROOT / "docs/reference/topology.md").read_text(), re.S)[1]
    file = folder / "topology.toml"
    file.write_text(example.replace("[node_settings]\n", f"[node_settings]\n{settings}\n"))
    words = [program, "deploy", "render", file, "--out", folder / "out", "--output", "json"]
    return subprocess.run(words, capture_output=True, text=True)


def check_configurations(program, folder):
    files = sorted((folder / "out/hosts").glob("*/*.toml"))
    assert len(files) == 9
    for file in files:
        installed, etc = folder / file.name, folder / "out/hosts" / file.parent.name
        installed.write_text(file.read_text().replace("/etc/meridian", str(etc)))
        subprocess.run([program, COMMANDS[file.name], "--config", installed, "--check-config"], check=True)


@pytest.mark.ci
def test_the_documented_example(program, folder):
    refused = render(program, folder, "partitons = 4")
    assert refused.returncode == 1 and "partitons" in json.loads(refused.stdout)["error"]
    assert not (folder / "out").exists()
    first = json.loads(render(program, folder).stdout)
    assert first["added_nodes"] == list(range(1, 8)) and first["warnings"] == []
    assert json.loads(render(program, folder).stdout)["written"] == []
    check_configurations(program, folder)


@pytest.mark.soak(minutes=1)
def test_the_released_binary_accepts_the_files(program, released, folder):
    """A cluster can be rolled back after its files were rendered again."""
    render(program, folder).check_returncode()
    check_configurations(released, folder)


@pytest.mark.ci
@pytest.mark.parametrize("layout", ["three-regions", "witness", "standby"])
def test_each_command_names_the_next(program, folder, layout):
    def run(*words):
        return subprocess.run([program, *words], cwd=folder, capture_output=True, text=True)

    mistaken = run("deploy", "init", layout)
    assert mistaken.returncode == 1 and not (folder / layout).exists()
    written = run(*re.search(r"`meridian (deploy init .*)`", mistaken.stderr)[1].split())
    assert (folder / "topology.toml").read_text() == (ROOT / f"deploy/layouts/{layout}.toml").read_text()
    again = run("deploy", "init")
    assert again.returncode == 1 and "topology.toml already exists" in again.stderr

    rendered = run(*re.search(r"meridian (deploy render .*)", written.stdout)[1].split())
    assert rendered.returncode == 0, rendered.stderr
    assert re.search(r"ansible-playbook -i prod/inventory.yaml \S+/site.yaml", rendered.stdout)
    nodes = [line for line in rendered.stdout.splitlines() if line.startswith("node ")]
    assert len({line.index(" 10.") for line in nodes}) == 1
