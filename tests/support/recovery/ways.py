"""The documented ways of getting data back. Each returns one check for every point that it applies to."""

import contextlib
import functools
import json
import re
import shlex
import shutil

from support.meridian import insist
from support.recovery.history import (
    HOME,
    ORDERS,
    OTHER,
    QUIET,
    VAULT,
    start_cluster,
    store_settings,
    table_of,
)
from support.recovery.tables import table_names
from support.servers import add_replica


def succeed(cluster, *words):
    """Unlike `Cluster.admin`, this does not repeat a command that has failed."""
    done = cluster.run(*words)
    assert done.returncode == 0, f"admin {words} exited with {done.returncode}: {done.stdout}{done.stderr}"
    return done


def option(words, name, default=None):
    return words[words.index(name) + 1] if name in words else default


def advice(words, refusal):
    """The command that a refusal recommends: a whole one, or the same with other options."""
    if whole := re.search(r"`(?:meridian )?admin ((?:restore|table rewind) [^`]+)`", refusal):
        return shlex.split(whole[1])
    options = re.search(r"(--in|--from-region) ([\w.-]*\w)", refusal)
    assert options, f"admin {words} was refused, and no other way is named: {refusal}"
    name, value = options.groups()
    if name not in words:
        return [*words, name, value]
    at = words.index(name) + 1
    return [*words[:at], value, *words[at + 1 :]]


def run_or_follow(history, point, *words):
    """Runs a command, or else what its refusal recommends. Returns the command that succeeded."""
    words = list(map(str, words))
    done = history.cluster.run(*words)
    if done.returncode == 0:
        return words
    assert point.name != "after", f"admin {words} was refused for an undisturbed time: {done.stderr}"
    advised = advice(words, done.stderr)
    print(f"following the refusal: {done.stderr.strip()}")
    succeed(history.cluster, *advised)
    return advised


def check_restored(history, point, words, **expected):
    """Checks the table that the command `admin restore` has created."""
    region = option(words, "--in")
    source = option(words, "--from-region", region).partition(".")[0]
    label = point.labels.get(source, point.labels[OTHER])
    table = history.table(region, words[2])
    table.check(point.items, label, has_recovery=point.has_recovery, **expected)


def restore_backup(history, point, vault=None):
    backup = point.backup
    words = ["restore", backup.number, f"{point.name}-from-{vault or 'backup'}", "--backup", "--all-settings"]
    words += ["--in", HOME]
    words += ["--from-region", backup.source] if backup.source else []
    words += ["--vault", vault] if vault else []
    check_restored(history, point, run_or_follow(history, point, *words), has_time_to_live=not vault)


def restore_backup_by_arn(history, point):
    table = history.table(point.backup.region, f"{point.name}-from-arn")
    listed = insist(table.endpoint, "ListBackups", {"TableName": ORDERS})["BackupSummaries"]
    taken = [one for one in backed_up(history) if one.backup.region == table.region]
    assert len(listed) == len(taken), f"{len(taken)} backups were taken, and these are listed: {listed}"
    request = {"TargetTableName": table.name, "BackupArn": point.backup.arn}
    insist(table.endpoint, "RestoreTableFromBackup", request)
    table.await_active()
    table.await_items(point.items)


def restore_to_time(history, point):
    words = ["restore", ORDERS, f"{point.name}-from-time", "--at", point.second, "--all-settings"]
    check_restored(history, point, run_or_follow(history, point, *words, "--in", HOME))


def rewind(history, point):
    words = ["table", "rewind", ORDERS, "--to", point.second, "--yes", "--in", HOME]
    words = run_or_follow(history, point, *words)
    if words[0] == "restore":
        check_restored(history, point, words)
    else:
        history.items = point.items
    # A rewind keeps the current settings, and a refused one changes nothing.
    for region, label in history.labels.items():
        history.table(region).await_items(history.items)
        history.table(region).check(history.items, label)


@contextlib.contextmanager
def new_cluster(history, name, lost_store):
    """An empty cluster with the current keys, and with the saved stores except one."""
    stores = history.folder / f"{name}-stores"
    shutil.copytree(history.folder / "saved", stores)
    shutil.rmtree(stores / lost_store)
    (stores / lost_store).mkdir()
    with contextlib.ExitStack() as held:
        settings = store_settings(stores) | history.keys
        yield start_cluster(history.cluster.program, history.folder / name, held, (HOME, OTHER), settings)


def check_cluster(cluster, point, others):
    """The cluster has exactly the tables of a point, and `orders` is one global table."""
    for region in HOME, OTHER:
        expected = {ORDERS}
        for name, (home, _) in others.items():
            # A table also gets the replicas that it had after the point.
            if home == region or region in table_of(cluster, home, name).replicas():
                expected.add(name)
        found = table_names(cluster.endpoint(region))
        assert found == expected, f"{region} has the tables {found}, not {expected}"
        table_of(cluster, region).await_items(point.items)
    for name, (region, items) in others.items():
        table_of(cluster, region, name).await_items(items)
    table_of(cluster, OTHER).ask("PutItem", Item={"id": {"S": "new"}, "writer": {"S": "new"}})
    table_of(cluster, HOME).await_items(point.items | {"new": "new"})


def rebuild_regions(history, cluster, point, *options):
    """Runs `archive rebuild` for each region. Returns the label of the settings that `orders` must have."""
    runs = {}
    for region in HOME, OTHER:
        source = ["--from-cluster", history.cluster_id, "--from-region", region]
        runs[region] = succeed(cluster, "archive", "rebuild", *source, *options, "--in", region)
    # Earlier copies do not show which regions had a replica, so the command lists the table as skipped.
    skipped = {row["table"]: row["why"] for row in json.loads(runs[OTHER].stdout)["left"]}
    if VAULT in options and "add the replica with UpdateTable" in skipped.get(ORDERS, ""):
        add_replica(cluster.endpoint(HOME), OTHER, ORDERS)
        table_of(cluster, OTHER).await_active()
    is_from_replica = f"table {ORDERS} is restored from its replica in {OTHER}" in runs[HOME].stderr
    return point.labels[OTHER if is_from_replica else HOME]


def rebuild_from_archive(history, point):
    with new_cluster(history, f"{point.name}-from-archive", "vault") as cluster:
        at = [] if point.name == "latest" else ["--at", point.second]
        label = rebuild_regions(history, cluster, point, *at)
        table_of(cluster, HOME).check(point.items, label)
        table_of(cluster, OTHER, QUIET).check(point.others[QUIET][1], QUIET)
        check_cluster(cluster, point, point.others)


def rebuild_from_vault(history, point):
    with new_cluster(history, f"{point.name}-from-copies", "archive") as cluster:
        label = rebuild_regions(history, cluster, point, "--vault", VAULT, "--at", point.backup.copied_second)
        table_of(cluster, HOME).check(point.items, label, has_time_to_live=False)
        check_cluster(cluster, point, point.copied_others)


def recover_from_vault(history, point):
    with new_cluster(history, f"{point.name}-from-vault", "archive") as cluster:
        succeed(cluster, "archive", "recover", "--vault", VAULT)
        table_of(cluster, HOME).check(point.items, point.labels[HOME], has_time_to_live=False)
        check_cluster(cluster, point, point.copied_others)


def checks(check, history, points, suffix=""):
    return {f"{point.name}{suffix}": functools.partial(check, history, point) for point in points}


def backed_up(history):
    return [point for point in history.points if point.backup]


def archived(history):
    return [point for point in history.points if point.has_recovery and point.name != "latest"]


def from_backup(history):
    by_arn = checks(restore_backup_by_arn, history, backed_up(history), " by its ARN")
    return checks(restore_backup, history, backed_up(history)) | by_arn


def to_time(history):
    return checks(restore_to_time, history, archived(history))


def from_vault(history):
    return checks(functools.partial(restore_backup, vault=VAULT), history, backed_up(history))


def by_rewind(history):
    return checks(rewind, history, reversed(archived(history)))


def into_new_cluster(history):
    points = [point for point in history.points if point.has_recovery]
    copied = [point for point in points if point.backup]
    return (
        checks(rebuild_from_archive, history, points, ", archive")
        | checks(rebuild_from_vault, history, copied[:-1], ", vault")
        | checks(recover_from_vault, history, copied[-1:], ", vault")
    )


WAYS = [from_backup, to_time, from_vault, by_rewind, into_new_cluster]
