"""A table whose archive was started by the previous release splits after the upgrade, and is restored to
times before and after that. The previous release then restores the table from that archive.
"""

import contextlib
import json
import secrets
import subprocess
import time

import pytest

from support.meridian import create_table, insist, until
from support.servers import NODES, REGIONS, TABLE, all_items, servers_of

SPLIT_BYTES = 1 << 16


def admin(program, folder, *words):
    command = [program, "admin", *words, "--cluster", f"{folder}/cluster.json", "--output", "json"]
    return subprocess.run(command, text=True, capture_output=True)


def answer(program, folder, *words):
    done = admin(program, folder, *words)
    assert done.returncode == 0, done
    return json.loads(done.stdout)


def configure(nodes, settings):
    for node in nodes:
        with open(f"{node.path}.toml", "a") as file:
            file.write(settings)


def start(program, folder, held, archive):
    """A region that archives to `archive`: its nodes and the router's endpoint."""
    folder.mkdir()
    servers, endpoint = servers_of(folder)
    configure(servers[:NODES], f'archive_dir = "{archive}"\narchive_key_file = "{archive}.key"\n')
    for server in servers:
        held.callback(server.stop)
        server.start(program)
    init = ["cluster", "init", "--nodes", str(NODES)]
    until("the cluster is initialized", lambda: admin(program, folder, *init).returncode == 0)
    for server in servers:
        until(f"{server.path} is ready", server.is_ready)
    return servers[:NODES], endpoint


def window(endpoint):
    described = insist(endpoint, "DescribeContinuousBackups", {"TableName": TABLE})
    recovery = described["ContinuousBackupsDescription"]["PointInTimeRecoveryDescription"]
    return recovery.get("EarliestRestorableDateTime"), recovery.get("LatestRestorableDateTime", 0)


def window_start(endpoint):
    """The response omits the window if reading the archive takes more than a second."""
    return until("the window is reported", lambda: window(endpoint)[0])


def write(endpoint, name):
    """Adds items, and returns an archived second at which the table had them, with all its ids."""
    for number in range(150):
        item = {"id": {"S": f"{name}-{number}"}, "text": {"S": "x" * 2000}}
        insist(endpoint, "PutItem", {"TableName": TABLE, "Item": item})
    second = int(time.time()) + 2
    until("the items are archived", lambda: window(endpoint)[1] > second)
    return second, all_items(endpoint)


def items_of(endpoint, table):
    def scan(endpoint, operation, request):
        return insist(endpoint, operation, {**request, "TableName": table})

    return all_items(endpoint, scan)


@pytest.mark.soak(minutes=2)
def test_archive_of_the_previous_release_survives_splits(released, program, folder):
    archive = folder / "archive"
    archive.mkdir()
    (folder / "archive.key").write_text(secrets.token_hex(32))
    (folder / "archive.key").chmod(0o600)
    home = folder / "upgraded"
    with contextlib.ExitStack() as held:
        nodes, endpoint = start(released, home, held, archive)
        create_table(endpoint, TABLE)
        recovery = {"PointInTimeRecoverySpecification": {"PointInTimeRecoveryEnabled": True}}
        insist(endpoint, "UpdateContinuousBackups", {"TableName": TABLE, **recovery})
        window_start(endpoint)
        moments, earliest = [write(endpoint, "old")], window_start(endpoint)

        configure(nodes, f"split_bytes = {SPLIT_BYTES}\n")
        for node in nodes:
            node.replace(program)
        until("it is finalized", lambda: admin(program, home, "upgrade", "finalize").returncode == 0)
        moments.append(write(endpoint, "finalized"))
        until("children have split too", lambda: len(list(archive.glob("*/*/tables/*/splits/*"))) > 2)
        moments.append(write(endpoint, "split"))
        assert window_start(endpoint) == earliest

        for second, expected in moments:
            name = f"restored-{second}"
            answer(program, home, "restore", TABLE, name, "--at", str(second))
            assert items_of(endpoint, name) == expected, name
        cluster = answer(program, home, "status")["cluster_id"]

        _, old_endpoint = start(released, folder / "old", held, archive)
        number = next(archive.glob("*/*/tables/*/splits")).parent.name
        source = ["--from-cluster", cluster, "--from-region", REGIONS[0]]
        done = admin(released, folder / "old", "restore", number, "again", *source)
        assert done.returncode == 0, done
        answer(program, home, "restore", TABLE, "again", "--at", json.loads(done.stdout)["at"])
        restored = until("the table is readable", lambda: items_of(old_endpoint, "again"))
        assert moments[0][1] <= restored == items_of(endpoint, "again")
