"""What a region archived before it was rebuilt expires, except its last good backups and what is being read.

The clocks of all nodes advance by a day at a time.
"""

import os
import pathlib
import secrets
import struct
import subprocess
import threading
import time

import pytest

from support.meridian import until
from support.recovery.history import HOME, OTHER, THIRD, new_key, start_cluster, table_of

DAY_S = 24 * 3600
TIMEOUT_S = 180
SOURCE = pathlib.Path(__file__).resolve().parents[2] / "support" / "shifted_clock.c"
# `full` has no point-in-time recovery, and the backups of `shared` name the objects of its history.
FULL = "full"
SHARED = "shared"


class Clock:
    """The wall clock of every process that the test starts from now on."""

    def __init__(self, folder, monkeypatch):
        self.days = 0
        self.file = folder / "clock-shift"
        self.file.write_bytes(struct.pack("q", 0))
        library = folder / "shifted_clock.so"
        subprocess.run(
            [os.environ.get("CC", "cc"), "-shared", "-fPIC", "-o", library, SOURCE, "-ldl"], check=True
        )
        monkeypatch.setenv("CLOCK_SHIFT_FILE", str(self.file))
        monkeypatch.setenv("LD_PRELOAD", str(library))

    def advance(self, days):
        # The extra hour makes a daily pass due, however late the previous one ran.
        self.days += days
        with self.file.open("r+b") as file:
            file.write(struct.pack("q", self.days * (DAY_S + 3600)))


def listed(cluster, part):
    return cluster.admin("backup", "list", "--in", HOME).get(part, [])


def numbers(cluster, part, table):
    rows = listed(cluster, part)
    return sorted(row["number"] for row in rows if row["table"] == table and row.get("available", True))


def run_plan(cluster, clock, tables, days=1):
    """Advances the clock, and waits for the plan's backups."""
    last = max((row["number"] for row in listed(cluster, "backups")), default=0)
    clock.advance(days)
    for table in tables:

        def is_backed_up(table=table):
            time.sleep(0.5)
            return max(numbers(cluster, "backups", table), default=0) > last

        until(f"{table} is backed up", is_backed_up, TIMEOUT_S)


def await_event(what, holds):
    until(what, lambda: time.sleep(0.5) or holds(), TIMEOUT_S)


def count_in_log(cluster, text):
    [node] = cluster.nodes_of(HOME)
    return pathlib.Path(f"{node['server'].path}.log").read_text().count(text)


@pytest.mark.soak(minutes=4)
def test_an_earlier_incarnation_expires_except_what_is_needed(program, folder, held, monkeypatch):
    clock = Clock(folder, monkeypatch)
    (folder / "archive").mkdir()
    settings = {"archive_dir": f"{folder}/archive", "archive_key_file": new_key(folder / "key")}
    settings["operation_deadline_s"] = 300 * DAY_S
    slow = settings | {"restore_bytes_per_s_max": 1}
    cluster = start_cluster(program, folder / "cluster", held, (HOME, OTHER, THIRD), slow)
    earlier = folder / "archive" / cluster.admin("status")["cluster_id"] / HOME
    tables = [table_of(cluster, HOME, name) for name in (FULL, SHARED)]
    for table in tables:
        table.create()
    tables[1].enable_recovery()
    tables[1].await_archived()
    plan = folder / "plan.toml"
    plan.write_text('name = "daily"\ntables = ["*"]\nschedules = ["@daily"]\nretention.last = 3\n')
    cluster.admin("backup", "plan", "apply", plan)
    items = {}
    states = []
    for day in range(3):
        for number in range(8):
            key = f"{day}-{number}"
            items[key] = secrets.token_hex(500)
            for table in tables:
                table.ask("PutItem", Item={"id": {"S": key}, "writer": {"S": items[key]}})
        states.append(dict(items))
        run_plan(cluster, clock, [FULL, SHARED])
    full = numbers(cluster, "backups", FULL)[-3:]
    shared = numbers(cluster, "backups", SHARED)[-3:]

    cluster.kill(HOME)
    cluster.admin("region", "fail", HOME)
    cluster.node_settings = settings
    cluster.rebuild(HOME)
    [newest] = [path for path in (earlier / "backups").iterdir() if int(path.name) == full[2]]
    chunk = next(newest.glob("p*/base/*/000000"))
    chunk.write_bytes(chunk.read_bytes()[:-1])
    table_of(cluster, HOME, "later").create()

    # Another region restores the oldest backup, for longer than one claim lasts.
    restore = ["restore", full[0], "slow", "--backup", "--from-region", f"{HOME}.0", "--in", OTHER]
    threading.Thread(target=cluster.run, args=restore, daemon=True).start()
    await_event("the restore begins", table_of(cluster, OTHER, "slow").exists)
    for _ in range(4):
        postponed = count_in_log(cluster, "an expiry is postponed")
        claims = set((earlier / "claims").glob("restore-*"))
        run_plan(cluster, clock, ["later"])
        await_event(
            "the claim is renewed", lambda old=claims: set((earlier / "claims").glob("restore-*")) - old
        )
        if clock.days > 4:
            await_event(
                "expiry waits", lambda old=postponed: count_in_log(cluster, "an expiry is postponed") > old
            )
    assert numbers(cluster, "before_rebuild", FULL) == full
    assert numbers(cluster, "before_rebuild", SHARED) == shared

    cluster.admin("table", "drop", "slow", "--in", OTHER)
    await_event("the restore ends", lambda: not table_of(cluster, OTHER, "slow").exists())
    run_plan(cluster, clock, ["later"], days=3)
    await_event("the backups expire", lambda: count_in_log(cluster, "a scheduled backup expired") >= 3)
    assert list(earlier.glob("tables/*/p*/watermark")), "the history expired early"

    clock.advance(36)
    await_event("the histories expire", lambda: not list(earlier.glob("tables/*/meta/*")))
    assert not list(earlier.glob("tables/*/p*/watermark"))
    assert numbers(cluster, "before_rebuild", FULL) == full[1:], "the newest is damaged"
    assert numbers(cluster, "before_rebuild", SHARED) == shared[2:]
    for name, number, expected in ("good", full[1], states[1]), ("newest", shared[2], states[2]):
        cluster.admin("restore", number, name, "--backup", "--from-region", f"{HOME}.0", "--in", HOME)
        assert table_of(cluster, HOME, name).items() == expected
