//! The archive of a table whose partitions split: restores, exports, backups, comparisons and expiry.

use super::archive::{Content, content, latest_ms, objects_of, restore};
use super::backups::{self, begin_backup, is_available};
use super::catalogue::{compared, from, restored};
use super::jobs::{begin_export, export_of, exported, lines};
use crate::cluster_tests::harness::faulty_store::{Fault, FaultyStore};
use crate::cluster_tests::harness::region::Region;
use crate::cluster_tests::harness::testing::{
    answered, change, delete, eventually, put, set_recovery,
};
use crate::cluster_tests::splits::split;
use meridian_admin::backend::{ArchivedSource, RestoreKind};
use meridian_api::backend::Backend;
use meridian_archive::{ObjectName, TableMeta};
use meridian_backup::archiving::maintenance::expire_parents;
use meridian_base::PartitionId;
use meridian_control::region::{BackupKind, ExportScope};
use meridian_node::Node;
use meridian_storage::EngineKind;
use std::sync::Arc;
use std::time::Duration;

const KEYS: u64 = 24;

/// The table `t` and what it held at some moments.
struct Table {
    region: Region,
    store: Arc<FaultyStore>,
    moments: Vec<(u64, Content)>,
}

impl Table {
    async fn start() -> Table {
        let store = Arc::new(FaultyStore::new());
        let readback_interval = Duration::from_secs(1);
        let region =
            Region::start_with(EngineKind::Memory, Arc::clone(&store) as _, readback_interval);
        Table { region: region.await, store, moments: Vec::new() }
    }

    async fn archived() -> Table {
        let mut table = Table::start().await;
        set_recovery(table.node(), Some(1)).await;
        eventually("the archive has begun", async || latest_ms(table.node()).await > 0).await;
        table.write().await;
        table
    }

    fn node(&self) -> &Arc<Node> {
        self.region.node(1)
    }

    fn partitions(&self) -> Vec<PartitionId> {
        self.node().table("t").unwrap().partitions.clone()
    }

    /// Writes or deletes most keys, and records a moment after that.
    async fn write(&mut self) {
        let round = self.moments.len() as u64;
        let mut now = self.moments.last().map(|(_, content)| content.clone()).unwrap_or_default();
        for n in 0..KEYS {
            let key = format!("k{n}");
            if (n + round).is_multiple_of(6) {
                delete(self.node(), &key).await;
                now.remove(&key);
            } else if (n + round) % 3 != 1 {
                put(self.node(), &key, &round.to_string()).await;
                now.insert(key, round.to_string());
            }
        }
        // A new leader's commit times can be ahead of its clock by the maximum skew.
        tokio::time::sleep(Duration::from_millis(300)).await;
        self.moments.push((self.node().now_ms(), now));
        tokio::time::sleep(Duration::from_millis(5)).await;
    }

    async fn split_all(&self) {
        for partition in self.partitions() {
            split(self.node(), partition).await;
        }
    }

    async fn is_archived(&self) {
        let (last_ms, _) = self.moments.last().unwrap();
        eventually("it is archived", async || latest_ms(self.node()).await > *last_ms).await;
    }

    async fn earliest_ms(&self) -> u64 {
        let table = self.node().table("t").unwrap();
        self.node().archive.restorable_window(&table).await.unwrap().unwrap().earliest_ms
    }

    async fn check(&self, moment: usize) {
        let (at_ms, expected) = &self.moments[moment];
        let name = format!("moment-{moment}");
        restore(self.node(), &name, *at_ms).await;
        assert_eq!(items(self.node(), &name).await, *expected, "{name}");
    }
}

pub(crate) async fn items(node: &Node, table: &str) -> Content {
    content(node, table, &(0..KEYS).map(|n| (format!("k{n}"), String::new())).collect()).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_moment_is_restored_across_splits_and_the_window_only_grows() {
    let mut table = Table::archived().await;
    let earliest_ms = table.earliest_ms().await;
    let node = Arc::clone(table.region.node(2));
    let watch = async {
        let mut latest_ms = 0;
        loop {
            let window =
                node.archive.restorable_window(&node.table("t").unwrap()).await.unwrap().unwrap();
            assert_eq!(window.earliest_ms, earliest_ms);
            assert!(window.latest_ms >= latest_ms, "{window:?} after {latest_ms}");
            latest_ms = window.latest_ms;
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let grow = async {
        for _ in 0..2 {
            table.split_all().await;
            table.write().await;
        }
        table.is_archived().await;
    };
    tokio::select! {
        biased;
        () = grow => {}
        () = watch => {}
    }
    for moment in 0..3 {
        table.check(moment).await;
    }

    let [(first_ms, first), _, (last_ms, last)] = &table.moments[..] else { unreachable!() };
    let begun =
        restored(&node, from("t"), "compared", Some(*first_ms), RestoreKind::DefaultSettings).await;
    let (count, since, wrong) = compared(&node, &begun, "compared").await;
    assert!(count == first.len() as u64 && since > 0 && wrong == 0, "{count} {since} {wrong}");

    let from_ms = first_ms + 1;
    let to_ms = Some(last_ms + 1);
    let scope = ExportScope::Incremental { from_ms, to_ms, old_images: true };
    let export = exported(&node, begin_export(&node, export_of(scope, "changes")).await).await;
    let mut replayed = first.clone();
    for line in lines(&table.region, &export).await {
        let key = line["Keys"]["pk"]["S"].as_str().unwrap().to_owned();
        assert_eq!(line["OldImage"]["v"]["S"].as_str(), replayed.remove(&key).as_deref(), "{key}");
        replayed.extend(line["NewImage"]["v"]["S"].as_str().map(|new| (key, new.to_owned())));
    }
    assert_eq!(replayed, *last);
    let scope = ExportScope::Full { at_ms: Some(*last_ms) };
    let export = exported(&node, begin_export(&node, export_of(scope, "full")).await).await;
    assert_eq!(lines(&table.region, &export).await.len(), last.len());

    // The store alone is enough.
    let owner = node.archive.own_archive().unwrap();
    let archive = table.region.archive.clone();
    table.region.stop().await;
    let other = Region::found(EngineKind::Memory, 8, archive).await;
    for (moment, (at_ms, expected)) in table.moments.iter().enumerate().skip(1) {
        let cluster = Some(owner.cluster.clone());
        let region = Some(owner.region.clone());
        let source = ArchivedSource { cluster, region, ..from("t") };
        let name = format!("again-{moment}");
        restored(other.node(1), source, &name, Some(*at_ms), RestoreKind::DefaultSettings).await;
        assert_eq!(items(other.node(1), &name).await, *expected, "{name}");
    }
    other.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn generations_that_split_while_the_store_is_down_are_archived_and_expire() {
    let mut table = Table::archived().await;
    table.is_archived().await;
    table.store.set(Fault::Refuses);
    table.write().await;
    let mut parents = Vec::new();
    for _ in 0..2 {
        parents.extend(table.partitions());
        table.split_all().await;
        table.write().await;
    }
    table.store.set(Fault::None);
    table.is_archived().await;
    for moment in 1..4 {
        table.check(moment).await;
    }
    let node = Arc::clone(table.node());
    eventually("the parents are removed", async || node.table("t").unwrap().splits.is_empty())
        .await;

    let objects = objects_of(&node);
    let leaves =
        node.archive.table_meta(&node.context.control.region_state(), &node.table("t").unwrap());
    let store = Arc::clone(&table.store);
    let held = async || {
        let mut held = store.names("/splits/").await.len();
        for parent in &parents {
            held += store.names(&format!("/p{parent}/")).await.len();
        }
        held
    };
    let before = held().await;
    expire_parents(&objects, &leaves.partitions, table.moments[0].0).await.unwrap();
    assert_eq!(held().await, before);
    let split = objects.list("splits").await.unwrap().pop().unwrap();
    let plain = objects.get_required(&split).await.unwrap();
    objects.put(&split, b"damaged".to_vec()).await.unwrap();
    expire_parents(&objects, &leaves.partitions, node.now_ms()).await.unwrap();
    assert_eq!(held().await, before, "the lineage is incomplete");
    objects.put(&split, plain).await.unwrap();
    // As long as the newest meta object lists parents, their splits stay.
    let at_ms = u64::MAX;
    let first = objects.meta(0).await.unwrap().unwrap();
    let stale = ObjectName::Meta { at_ms };
    objects.put(&stale, TableMeta { at_ms, ..first }.encode()).await.unwrap();
    eventually("only the splits are left", async || {
        expire_parents(&objects, &leaves.partitions, node.now_ms()).await.unwrap();
        held().await == parents.len()
    })
    .await;
    assert!(latest_ms(&node).await > table.moments[3].0);
    objects.delete(&[stale]).await.unwrap();
    eventually("the parents have expired", async || {
        expire_parents(&objects, &leaves.partitions, node.now_ms()).await.unwrap();
        held().await == 0
    })
    .await;
    table.write().await;
    table.is_archived().await;
    assert!(table.earliest_ms().await > table.moments[2].0);
    table.check(4).await;
    table.region.stop().await;
}

/// The first moment is no longer restorable, and a new one is.
async fn window_restarts(table: &mut Table) {
    table.is_archived().await;
    assert!(table.earliest_ms().await > table.moments[0].0);
    table.write().await;
    table.is_archived().await;
    table.check(2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_parent_without_a_base_backup_leaves_the_history_to_its_children() {
    let mut table = Table::start().await;
    table.store.set(Fault::Refuses);
    set_recovery(table.node(), Some(1)).await;
    table.write().await;
    table.split_all().await;
    table.write().await;
    table.store.set(Fault::None);
    window_restarts(&mut table).await;
    table.region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_split_while_recovery_is_disabled_hides_neither_period() {
    let mut table = Table::archived().await;
    table.is_archived().await;
    super::archive::turn_off(&table.region).await;
    table.split_all().await;
    let node = Arc::clone(table.node());
    eventually("the parents are removed", async || node.table("t").unwrap().splits.is_empty())
        .await;
    set_recovery(&node, Some(1)).await;
    eventually("the archive has begun", async || latest_ms(&node).await > 0).await;
    table.write().await;
    table.is_archived().await;
    for moment in 0..2 {
        table.check(moment).await;
    }
    table.region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_parent_that_lost_its_history_restarts_the_window() {
    let mut table = Table::archived().await;
    table.is_archived().await;
    eventually("the change logs are trimmed", async || {
        let mut hosted =
            table.region.nodes.values().flat_map(|node| node.context.hosting.partitions());
        hosted.all(|one| one.replica.header().trimmed == one.replica.header().position)
    })
    .await;
    table.store.set(Fault::Refuses);
    for segment in table.store.names("/log/").await {
        table.store.lose(&segment).await;
    }
    table.split_all().await;
    table.store.set(Fault::None);
    table.write().await;
    window_restarts(&mut table).await;
    table.region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backups_and_the_deletion_of_a_table_race_with_splits() {
    let table = Table::archived().await;
    let node = table.node();
    let mut backups = Vec::new();
    let is_splitting = async || {
        // Briefly, because the split may be over before it is seen.
        let mut state = node.context.control.watch_region();
        let begun =
            state.wait_for(|state| state.tables().get("t").unwrap().has_split_in_progress());
        let _ = tokio::time::timeout(Duration::from_secs(2), begun).await;
    };
    for (delay_ms, partition) in [0, 15].into_iter().zip(table.partitions()) {
        let back_up = async {
            is_splitting().await;
            tokio::time::sleep(Duration::from_millis(delay_ms)).await;
            begin_backup(node, &format!("b{delay_ms}")).await
        };
        let ((), backup) = tokio::join!(split(node, partition), back_up);
        eventually("the backup is available", async || is_available(node, backup).await).await;
        backups.push(backup);
    }
    let is_gone = || node.table("t").is_none();
    let remove = async {
        is_splitting().await;
        change(async || node.delete_table("t").await, is_gone).await;
    };
    let _ = tokio::join!(node.splits.split_partition(table.partitions()[3]), remove);
    eventually("the table is gone", async || is_gone()).await;
    let system = || node.backups().into_iter().find(|one| one.kind == BackupKind::System);
    backups.push(answered(async || system().ok_or("no backup")).await.id);
    for backup in backups {
        let name = format!("backup-{backup}");
        backups::restore(node, &name, backup).await;
        assert_eq!(items(node, &name).await, table.moments[0].1, "{name}");
    }
    table.region.stop().await;
}
