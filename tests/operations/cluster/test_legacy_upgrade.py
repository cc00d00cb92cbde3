"""A cluster below feature level 5 is upgraded by mistake, first one node and then all. The nodes exit, change
no file, and return to their release. With the operator's consent, the cluster is then raised and has every
write. `--unfinalized` names the binary that creates the cluster, such as that of 0.5.0.
"""

import hashlib
import subprocess

import pytest

from support.meridian import until
from support.servers import REGIONS, Cluster, Load

FEATURE_LEVEL_FLOOR = 5
FEATURE_LEVEL = 6


def contents(directory):
    """Every path below the directory, with the digest of each file."""
    paths = directory.rglob("*")
    return {path: path.is_file() and hashlib.sha256(path.read_bytes()).hexdigest() for path in paths}


def refusal(program, node):
    """The error with which the program exits on the directory of a stopped node."""
    command = [program, "serve", "--config", f"{node.path}.toml"]
    ended = subprocess.run(command, text=True, capture_output=True, timeout=60)
    assert ended.returncode > 0, ended
    return ended.stderr


def stop(nodes):
    for node in nodes:
        node.process.terminate()
    for node in nodes:
        node.process.wait(timeout=60)


def start(program, nodes):
    for node in nodes:
        node.start(program)
    for node in nodes:
        until(f"{node.path} is ready", node.is_ready)


@pytest.mark.soak(minutes=2)
def test_an_unfinalized_cluster_is_upgraded_only_with_consent(unfinalized, program, folder, held):
    old, new = unfinalized, program
    cluster = Cluster.start(old, folder, held, regions=REGIONS[:2])
    *nodes, router = cluster.servers
    directories = {node: folder / f"data-{number}" for number, node in enumerate(nodes, 1)}
    level = lambda binary: cluster.admin(binary, "status").get("feature_level", 1)
    old_level = level(old)
    assert old_level < FEATURE_LEVEL_FLOOR, "--unfinalized must name a release before 0.6.0"

    def upgrade_by_mistake(node):
        before = contents(directories[node])
        error = refusal(new, node)
        assert f"is at feature level {old_level}" in error and "Nothing was changed" in error, error
        assert "upgrade finalize" in error and "upgrade_without_rollback = true" in error, error
        assert before and contents(directories[node]) == before

    with Load(cluster.endpoint, "one") as one:
        stop(nodes[:1])
        upgrade_by_mistake(nodes[0])
        one.go_on()
        start(old, nodes[:1])
        one.go_on()
    cluster.verify(old, one)

    stop(cluster.servers)
    for node in nodes:
        upgrade_by_mistake(node)
    start(old, nodes)
    start(old, [router])
    with Load(cluster.endpoint, "returned") as returned:
        assert level(old) == old_level
    for load in one, returned:
        cluster.verify(old, load)

    stop(cluster.servers)
    for node in nodes:
        with open(f"{node.path}.toml", "a") as file:
            file.write("upgrade_without_rollback = true\n")
    start(new, nodes)
    start(new, [router])
    with Load(cluster.endpoint, "raised") as raised:
        assert level(new) == FEATURE_LEVEL
    for load in one, returned, raised:
        cluster.verify(new, load)

    # The consent is needed once, and the old release then refuses the directory.
    stop(nodes[:1])
    config = folder / "node-1.toml"
    config.write_text(config.read_text().replace("upgrade_without_rollback = true\n", ""))
    error = refusal(old, nodes[0])
    assert "older versions of Meridian" in error or "start a newer version" in error, error
    start(new, nodes[:1])
