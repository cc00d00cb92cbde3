"""Gives a cluster a history around a first step, and records what each point of it must restore.

The table `orders` is global in `HOME` and `OTHER`, and the first steps happen to `HOME`. All points
differ in their items, and all replicas in their settings, so data from the wrong time, table or region is
noticed. `OTHER` also has the unrelated table `quiet`, which is written only once, and whose backup has the
same number as one of `orders`.
"""

import dataclasses
import os
import secrets
import shutil
import signal
import time

from support.generated_clusters import Cluster, Shape
from support.meridian import until
from support.recovery.tables import Table
from support.servers import add_replica

HOME = "east"
OTHER = "west"
# Has no tables, and keeps a majority while another region is down.
THIRD = "north"
ORDERS = "orders"
QUIET = "quiet"
QUIET_ITEMS = {"only": "quiet"}
VAULT = "offsite"


@dataclasses.dataclass
class Backup:
    region: str
    arn: str
    number: int
    # The value of `--from-region` that `HOME` needs to restore it.
    source: str | None
    copied_second: int


@dataclasses.dataclass
class Point:
    """A time, and what the table that was then named `orders` contained."""

    name: str
    second: int
    items: dict[str, str]
    # The label of its settings in each region.
    labels: dict[str, str]
    # The other tables that existed, each with its region and items.
    others: dict[str, tuple[str, dict[str, str]]]
    # Those of them that had a copy in the vault, with its items.
    copied_others: dict[str, tuple[str, dict[str, str]]]
    has_recovery: bool
    # It also has a copy in the vault.
    backup: Backup | None = None


def new_key(path):
    path.write_text(secrets.token_hex(32))
    path.chmod(0o600)
    return str(path)


def store_settings(folder):
    return {"archive_dir": f"{folder}/archive", f"vaults.{VAULT}.url": f"file://{folder}/vault"}


def start_cluster(program, folder, held, regions, settings):
    shape = Shape(dict.fromkeys(regions, 1), "manual", tables=[], routers=[])
    return Cluster(program, folder, held, shape, {"partitions": 2, **settings})


def table_of(cluster, region, name=ORDERS):
    return Table(cluster.endpoint(region), region, name)


class History:
    """A running cluster. Without `takes_backups`, its points have none, which saves most of the time."""

    def __init__(self, program, folder, held, takes_backups):
        self.folder = folder
        self.takes_backups = takes_backups
        self.points = []
        self.items = {}
        self.labels = {}
        self.others = {}
        self.copied_others = {}
        self.has_recovery = False
        for store in "archive", "vault":
            (folder / "stores" / store).mkdir(parents=True)
        self.keys = self.new_keys("first")
        settings = store_settings(folder / "stores") | self.keys
        self.cluster = start_cluster(program, folder / "cluster", held, (HOME, OTHER, THIRD), settings)
        self.cluster_id = self.cluster.admin("status")["cluster_id"]

    def new_keys(self, name):
        return {
            "archive_key_file": new_key(self.folder / f"{name}-archive.key"),
            f"vaults.{VAULT}.key_file": new_key(self.folder / f"{name}-vault.key"),
        }

    def table(self, region, name=ORDERS):
        return table_of(self.cluster, region, name)

    def record(self, first_step):
        self.create_quiet_table()
        self.create_orders()
        if self.takes_backups:
            # A table without recovery gets a full backup, and the later ones are shared.
            self.mark("unprotected", backs_up=True)
        self.enable_recovery()
        self.mark("before", backs_up=True)
        self.write("overwritten")
        first_step(self)
        self.mark("after", backs_up=True)
        self.write("mistake")
        # The latest restorable time trails the present.
        for region in self.labels:
            self.table(region).await_archived(self.points[-1].second)

    def create_quiet_table(self):
        quiet = self.table(OTHER, QUIET)
        quiet.create()
        quiet.label(QUIET)
        for key, writer in QUIET_ITEMS.items():
            quiet.ask("PutItem", Item={"id": {"S": key}, "writer": {"S": writer}})
        if self.takes_backups:
            self.back_up(quiet)
            self.copied_others[QUIET] = (OTHER, QUIET_ITEMS)
        quiet.enable_recovery()
        self.others[QUIET] = (OTHER, QUIET_ITEMS)

    def create_orders(self):
        self.table(HOME).create()
        self.items = {}
        self.has_recovery = False
        self.labels = {HOME: None}
        self.add_replica(OTHER)

    def add_replica(self, region):
        source = self.table(next(iter(self.labels)))
        source.await_active()
        add_replica(source.endpoint, region, ORDERS)
        self.table(region).await_active()
        source.await_active()
        self.labels[region] = None

    def remove_replica(self, region):
        del self.labels[region]
        remaining = self.table(next(iter(self.labels)))
        remaining.await_active()
        remaining.ask("UpdateTable", ReplicaUpdates=[{"Delete": {"RegionName": region}}])
        until("the replica is removed", lambda: not remaining.replicas() and not self.table(region).exists())
        remaining.await_active()

    def enable_recovery(self):
        for region in self.labels:
            self.table(region).enable_recovery()
        now = time.time()
        for region in self.labels:
            self.table(region).await_archived(now)
        self.table(OTHER, QUIET).await_archived(now)
        self.has_recovery = True

    def write(self, name, regions=None):
        """Adds items, changes one and deletes one, in the first of the regions, and waits for the others."""
        tables = [self.table(region) for region in regions or self.labels]
        for key in list(self.items)[:1]:
            tables[0].ask("DeleteItem", Key={"id": {"S": key}})
            del self.items[key]
        for key in [f"{name}-{number}" for number in range(4)] + ["shared"]:
            tables[0].ask("PutItem", Item={"id": {"S": key}, "writer": {"S": name}})
            self.items[key] = name
        for table in tables:
            table.await_items(self.items)

    def mark(self, name, regions=None, backs_up=False):
        """Changes the items and settings in the regions that are running, and records the result."""
        regions = regions or list(self.labels)
        for region in regions:
            self.labels[region] = f"{name}{region.title()}"
            self.table(region).label(self.labels[region])
        labeled = time.time()
        self.write(name, regions)
        # The archive dates a setting when it records it.
        for region in regions if self.has_recovery else []:
            self.table(region).await_archived(labeled)
        second = int(time.time()) + 1
        time.sleep(max(0, second + 0.1 - time.time()))
        point = Point(
            name,
            second,
            items=dict(self.items),
            labels=dict(self.labels),
            others=dict(self.others),
            copied_others=dict(self.copied_others),
            has_recovery=self.has_recovery,
        )
        if backs_up and self.takes_backups:
            point.backup = self.back_up(self.table(regions[0]))
        self.points.append(point)

    def back_up(self, table):
        """Takes a backup, and copies it to the vault."""
        name = f"backup-{len(self.points)}"
        arn = table.ask("CreateBackup", BackupName=name)["BackupDetails"]["BackupArn"]

        def listed():
            time.sleep(0.5)
            backups = self.cluster.admin("backup", "list", "--in", table.region)["backups"]
            return [one for one in backups if one["name"] == name and one["available"]]

        number = until(f"{arn} is available", listed, 120)[0]["number"]
        self.cluster.admin("backup", "copy", number, "--vault", VAULT, "--in", table.region)
        source = None if table.region == HOME else table.region
        return Backup(table.region, arn, number, source, copied_second=int(time.time()))

    def save_stores(self):
        """Records the latest point, and copies the stores as they would be if all machines were lost now."""
        self.mark("latest")
        now = time.time()
        for name, (region, _) in self.others.items():
            self.table(region, name).await_archived(now)
        for region in self.labels:
            self.table(region).await_archived(now)
        processes = [node["server"].process for node in self.cluster.nodes]
        for process in processes:
            process.send_signal(signal.SIGSTOP)
        try:
            for process in processes:
                os.waitid(os.P_PID, process.pid, os.WSTOPPED)
            shutil.copytree(self.folder / "stores", self.folder / "saved")
        finally:
            for process in processes:
                process.send_signal(signal.SIGCONT)
