"""What a region archived before it was rebuilt stays listed, is restored by its name, and gets a new key."""

import json
import re

import pytest

from support.meridian import Failed, call, insist
from support.recovery import first_steps
from support.recovery.history import HOME, ORDERS, OTHER, VAULT, History


def listed_arns(table):
    return [one["BackupArn"] for one in table.ask("ListBackups")["BackupSummaries"]]


def key_problems(cluster):
    done = cluster.run("archive", "check-keys")
    problems = json.loads(done.stdout)["problems"]
    assert done.returncode == (1 if problems else 0), done
    return problems


def change_keys(history):
    cluster = history.cluster
    old_keys = {name.replace("key_file", "old_key_files"): [path] for name, path in history.keys.items()}
    new_settings = cluster.node_settings | history.new_keys("second")
    for node in cluster.nodes:
        node["server"].stop()
    cluster.node_settings = new_settings | old_keys
    cluster.start_nodes()
    needed = "\n".join(key_problems(cluster))
    assert f"--from-region {HOME}.0 --in" in needed
    assert f"--from-region {HOME}.0 --vault {VAULT}" in needed
    for region in cluster.shape.regions:
        for store in [], ["--vault", VAULT]:
            cluster.admin("archive", "rewrap", *store, "--in", region)
    assert key_problems(cluster) == []
    partial = cluster.run("archive", "check-keys", at=HOME)
    assert partial.returncode == 1
    for node in cluster.nodes:
        assert (f"node {node['id']} was not checked" in partial.stdout) == (node["region"] != HOME)
    cluster.node_settings = new_settings
    cluster.rolling_restart()


@pytest.mark.soak(minutes=2)
def test_backups_and_times_survive_a_rebuild_and_a_key_change(program, folder, held):
    history = History(program, folder, held, takes_backups=True)
    cluster = history.cluster
    history.create_quiet_table()
    history.create_orders()
    history.enable_recovery()
    history.mark("before", backs_up=True)
    first_steps.rebuild(history)
    history.mark("after", backs_up=True)
    before, _, after = history.points
    assert before.backup.number == after.backup.number
    change_keys(history)

    table = history.table(HOME)
    assert listed_arns(table) == [before.backup.arn, after.backup.arn]
    [earlier] = cluster.admin("backup", "list", "--in", HOME)["before_rebuild"]
    assert (earlier["region"], earlier["number"]) == (f"{HOME}.0", before.backup.number)

    copy = [before.backup.number, "copy", "--backup", "--vault", VAULT, "--in", OTHER]
    refused = cluster.run("restore", *copy, "--from-region", HOME)
    assert refused.returncode != 0
    assert f"{HOME}.0" in refused.stderr
    cluster.admin("restore", *copy, "--from-region", f"{HOME}.0")
    assert history.table(OTHER, "copy").items() == before.items

    requests = {
        "RestoreTableFromBackup": {"BackupArn": before.backup.arn},
        "RestoreTableToPointInTime": {"SourceTableName": ORDERS, "RestoreDateTime": before.second},
    }
    for operation, request in requests.items():
        insist(table.endpoint, operation, {"TargetTableName": operation, **request})
        history.table(HOME, operation).await_active()
        assert history.table(HOME, operation).items() == before.items
    insist(table.endpoint, "DeleteBackup", {"BackupArn": before.backup.arn})
    assert listed_arns(table) == [after.backup.arn]

    (folder / "stores" / "vault").rename(folder / "unmounted")
    assert any(f"cannot check vault {VAULT}" in problem for problem in key_problems(cluster))
    (folder / "stores" / "archive").rename(folder / "unmounted-archive")
    with pytest.raises(Failed) as failed:
        call(table.endpoint, "ListBackups", {})
    assert "The archive cannot be read: the object store" in failed.value.body


@pytest.mark.soak(minutes=1)
def test_the_refusal_of_an_earlier_table_names_the_command_that_restores_it(program, folder, held):
    history = History(program, folder, held, takes_backups=False)
    history.create_quiet_table()
    history.create_orders()
    history.enable_recovery()
    history.mark("before")
    first_steps.recreate(history)
    [before] = history.points

    request = {"SourceTableName": ORDERS, "TargetTableName": "copy", "RestoreDateTime": before.second}
    with pytest.raises(Failed) as failed:
        insist(history.table(HOME).endpoint, "RestoreTableToPointInTime", request)
    command = re.search("`meridian admin (restore .*)`", failed.value.body)[1]
    history.cluster.admin(*command.replace("NEW_NAME", "copy").replace("REGION", HOME).split())
    assert history.table(HOME, "copy").items() == before.items


@pytest.mark.soak(minutes=2)
def test_a_backup_of_the_previous_release_keeps_its_arn(released, program, folder, held):
    history = History(released, folder, held, takes_backups=True)
    history.create_quiet_table()
    history.create_orders()
    history.enable_recovery()
    history.mark("before", backs_up=True)
    first_steps.rebuild(history)
    history.cluster.program = program
    history.cluster.rolling_restart()

    before = history.points[0]
    table = history.table(HOME)
    [listed] = listed_arns(table)
    for name, arn in {"listed": listed, "original": before.backup.arn}.items():
        insist(table.endpoint, "RestoreTableFromBackup", {"TargetTableName": name, "BackupArn": arn})
        history.table(HOME, name).await_active()
        assert history.table(HOME, name).items() == before.items
