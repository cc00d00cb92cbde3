"""Every operation on a cluster whose tables have every feature, under load through two routers.

After each, old items are intact, every setting is in effect, every consumer has every change, and every
table with a reachable replica is served. `support/matrix.py` has the tables and the checks.
"""

import time

import pytest

from support.matrix import EAST, NORTH, REPLICAS, SOUTH, STRONG, WEST, Matrix, eventually

# The writes that a killed region acknowledged in this time may not have left it.
LAG_S = 10


@pytest.fixture
def matrix(program, folder, held):
    matrix = Matrix(program, folder, held)
    matrix.check("the setup")
    return matrix


def fail_back(matrix, region):
    matrix.admin(NORTH, "region", "failback", region)
    matrix.check(f"the failback of {region}")


def evacuate_keeping_regional(matrix):
    with pytest.raises(OSError, match="regional"):
        matrix.nodes.command(matrix.node(NORTH), "region", "evacuate", EAST, "--to", WEST)
    matrix.admin(NORTH, "region", "evacuate", EAST, "--to", WEST, "--keep-regional")
    matrix.check("an evacuation with --keep-regional")


def lose(matrix, region):
    """Returns the writes that went with the region. Strong tables lose none."""
    killed, lost = time.monotonic(), {}
    matrix.nodes.lose(matrix.node(region))
    matrix.down.add(region)
    end = time.monotonic()
    matrix.admin(NORTH, "region", "fail", region)
    for table in matrix.replicas.keys() - STRONG:
        survivors = [one for one in matrix.replicas[table] if one != region]
        endpoint = survivors and matrix.nodes.endpoint(matrix.node(survivors[0]))
        kept = eventually(lambda e=endpoint, t=table: matrix.ids(e, t)) if survivors else set()
        lost[table] = matrix.load.forget(table, killed - LAG_S, end, kept)
    matrix.check(f"the loss of {region}")
    return lost


def restore_and_swap(matrix, table):
    copy, began = f"{table}-{next(matrix.load.numbers)}", time.monotonic()
    matrix.admin(EAST, "restore", table, copy, "--all-settings")
    others = matrix.replicas[table][1:]
    for region in others:
        matrix.remove_replica(table, region)
    matrix.admin(EAST, "table", "swap", table, copy)
    ended = time.monotonic()
    time.sleep(1)
    writes = dict(matrix.load.writes[table])
    matrix.swapped_out |= {
        one for one, times in writes.items() if times[1] > began - LAG_S and times[0] < ended
    }
    for region in others:
        matrix.add_replica(table, region)
        # The removal required that it be turned off. The replica inherits its other settings.
        matrix.protect(table, region, True)
        matrix.consumed_since[table, region] = time.monotonic()
    matrix.check(f"the swap of {table}")


def await_backups(matrix):
    """The plan still backs up every table."""
    began = time.monotonic()

    def has_backed_up():
        rows = [
            row for region in (EAST, WEST, NORTH) for row in matrix.admin(region, "status").get("backups", [])
        ]
        ages = [(row["table"], row["backup_age_s"]) for row in rows if row.get("backup_age_s") is not None]
        recent = {table for table, age in ages if age < time.monotonic() - began}
        assert recent >= set(REPLICAS), rows

    eventually(has_backed_up, 180)


@pytest.mark.ci
def test_evacuation_failback_and_swap(matrix):
    evacuate_keeping_regional(matrix)
    fail_back(matrix, EAST)
    restore_and_swap(matrix, "regional")


@pytest.mark.soak(minutes=4)
def test_evacuations_moves_and_splits(matrix):
    matrix.admin(NORTH, "region", "evacuate", WEST, "--to", EAST)
    matrix.check("an evacuation")
    fail_back(matrix, WEST)
    for region in WEST, EAST:
        matrix.admin(NORTH, "table", "move", "pair", "--to", region)
        matrix.check(f"the move to {region}")
    for table in matrix.replicas.keys() - STRONG:
        for region in matrix.replicas[table]:
            matrix.admin(region, "partition", "split", table)
    matrix.check("the splits")

    evacuate_keeping_regional(matrix)
    matrix.add_replica("regional", WEST)
    matrix.configure("regional", WEST)
    assert not matrix.admin(NORTH, "region", "evacuate", EAST, "--to", WEST, "--keep-regional").get(
        "kept_tables"
    )
    matrix.check("the addition of a replica to the kept table")
    fail_back(matrix, EAST)
    await_backups(matrix)


@pytest.mark.soak(minutes=5)
def test_losses_and_rebuilds(matrix):
    stranded = lose(matrix, EAST)
    matrix.nodes.start(matrix.node(EAST))
    matrix.down.clear()
    for table, writes in stranded.items():
        matrix.load.writes[table].update(writes)
    fail_back(matrix, EAST)

    for node_id, region in (11, WEST), (12, EAST):
        lose(matrix, region)
        matrix.start_empty(region, node_id)
        matrix.admin(NORTH, "region", "rebuild", region)
        matrix.down.clear()
        if region == EAST:
            matrix.admin(EAST, "restore", "regional", "regional", "--from-region", EAST, "--all-settings")
        matrix.check(f"the rebuild of {region}")
    await_backups(matrix)


@pytest.mark.soak(minutes=5)
def test_regions_replicas_and_swaps(matrix):
    matrix.start_empty(SOUTH, 4)
    matrix.admin(NORTH, "region", "add", SOUTH, "--tables", "pair,triple")
    for table in "pair", "triple":
        matrix.replicas[table].append(SOUTH)
        matrix.configure(table, SOUTH)
    matrix.check("the addition of a region")
    matrix.admin(NORTH, "region", "evacuate", SOUTH, "--to", EAST)
    lose(matrix, SOUTH)
    matrix.admin(NORTH, "region", "remove", SOUTH)
    matrix.down.clear()
    for table in "pair", "triple":
        matrix.replicas[table].remove(SOUTH)
    matrix.check("the removal of a region")

    matrix.remove_replica("pair", WEST)
    matrix.check("the removal of a replica")
    matrix.add_replica("pair", WEST)
    matrix.configure("pair", WEST)
    matrix.check("the addition of a replica")
    for table in "pair", "triple":
        restore_and_swap(matrix, table)
    await_backups(matrix)
