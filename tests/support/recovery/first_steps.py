"""The procedures that precede a recovery, as `docs/operations` describes them."""

import time

from support.meridian import until
from support.recovery.history import HOME, ORDERS, OTHER, THIRD, VAULT

RESTORED = "orders-restored"
# A restore treats a shorter outage as ordinary lag, and does not use the history of another region.
OUTAGE_S_MIN = 5


def lose_home(history):
    history.table(HOME).await_archived()
    history.cluster.kill(HOME)
    killed = time.time()
    history.cluster.admin("region", "fail", HOME)
    time.sleep(max(0, killed + OUTAGE_S_MIN - time.time()))
    history.mark("during", [OTHER], backs_up=True)


def rebuild(history):
    lose_home(history)
    history.cluster.rebuild(HOME)
    for point in history.points:
        if point.backup and point.backup.region == HOME:
            point.backup.source = f"{HOME}.0"
    history.table(HOME).await_active()
    history.table(HOME).check(history.items, history.labels[HOME])
    history.table(HOME).await_archived()


def outage(history):
    lose_home(history)
    for node in history.cluster.nodes_of(HOME):
        history.cluster.start_node(node)
    history.cluster.admin("region", "failback", HOME)
    history.table(HOME).await_items(history.items)


def swap(history):
    history.table(HOME).await_archived()
    history.cluster.admin("restore", ORDERS, RESTORED, "--all-settings", "--in", HOME)
    history.table(HOME, RESTORED).await_archived()
    restored_items = dict(history.items)
    restored_label = history.labels[HOME]
    history.others[RESTORED] = (HOME, restored_items)
    # Both tables have a history of this time, at which the name still meant the original.
    history.mark("during")
    replica_label = history.labels[OTHER]
    history.remove_replica(OTHER)
    history.cluster.admin("table", "swap", ORDERS, RESTORED, "--in", HOME)
    history.others[RESTORED] = (HOME, history.items)
    for point in history.points:
        if point.backup:
            history.copied_others[RESTORED] = (HOME, point.items)
    history.items = dict(restored_items)
    history.table(HOME).check(restored_items, restored_label)
    history.add_replica(OTHER)
    history.table(OTHER).check(restored_items, replica_label)
    history.table(OTHER).await_archived()


def key_change(history):
    cluster = history.cluster
    old_keys = history.keys
    history.keys = history.new_keys("second")
    stores = {name: value for name, value in cluster.node_settings.items() if name not in old_keys}

    def restart(current, readable):
        others = {name.replace("key_file", "old_key_files"): [path] for name, path in readable.items()}
        cluster.node_settings = stores | current | others
        cluster.rolling_restart()

    restart(old_keys, history.keys)
    restart(history.keys, old_keys)
    assert cluster.run("archive", "check-keys").returncode == 1
    for region in HOME, OTHER, THIRD:
        for store in [], ["--vault", VAULT]:
            assert cluster.admin("archive", "rewrap", *store, "--in", region)["failed"] == []
    cluster.admin("archive", "check-keys")
    restart(history.keys, {})


def recreate(history):
    history.remove_replica(OTHER)
    history.table(HOME).ask("DeleteTable")
    until("the table is deleted", lambda: not history.table(HOME).exists(), 120)
    history.create_orders()
    history.enable_recovery()


def replace_replica(history):
    history.table(HOME).await_archived()
    history.remove_replica(HOME)
    history.mark("during", backs_up=True)
    history.add_replica(HOME)
    history.labels = {region: history.labels[region] for region in (HOME, OTHER)}
    history.enable_recovery()


FIRST_STEPS = [rebuild, outage, swap, key_change, recreate, replace_replica]
