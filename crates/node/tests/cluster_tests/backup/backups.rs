//! Backups of a whole region, while it takes writes and its leaders stop.

use crate::cluster_tests::backup::archive::{latest_ms, names_of, objects_of, restore_from};
use crate::cluster_tests::harness::region::Region;
use crate::cluster_tests::harness::testing::{
    answered, change, definition, eventually, put, set_recovery, strong_get,
};
use meridian_api::backend::Backend;
use meridian_base::BackupId;
use meridian_control::region::{BackupKind, Command, DeferredSettings, LastBackup, RestoreSource};
use meridian_model::KeyRange;
use meridian_node::Node;
use meridian_storage::EngineKind;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

const KEYS: u64 = 40;

/// The numbers that a table holds: of each key the last one written, if any.
async fn numbers(node: &Node, table: &str) -> Vec<Option<u64>> {
    let mut found = Vec::new();
    for n in 0..KEYS {
        let value = strong_get(node, table, &format!("k{n}")).await;
        found.push(value.and_then(|value| value.parse().ok()));
    }
    found
}

pub(crate) async fn is_available(node: &Node, backup: BackupId) -> bool {
    node.backups().iter().any(|one| one.id == backup && one.is_available())
}

/// Begins a backup of the table `t` under a name that no other has.
pub(crate) async fn begin_backup(node: &Node, name: &str) -> BackupId {
    let table = node.table("t").unwrap();
    answered(async || {
        let made = node.create_backup(&table, name).await.map(|backup| backup.id);
        // The answer may be lost, and the backup made.
        made.or_else(|why| {
            let known = node.backups().into_iter().find(|one| one.name == name);
            known.map(|backup| backup.id).ok_or(why)
        })
    })
    .await
}

pub(crate) async fn restore(node: &Node, name: &str, backup: BackupId) {
    let record = node.backups().into_iter().find(|one| one.id == backup).unwrap();
    let source = RestoreSource {
        owner: None,
        table: record.table,
        table_name: record.table_name,
        table_arn: "arn".to_owned(),
        backup_arn: Some("arn".to_owned()),
        backup: Some(backup),
        at_ms: record.at_ms,
        later: DeferredSettings::default(),
        is_scratch: false,
        job: None,
        test: None,
        complete_ms: None,
    };
    restore_from(node, name, source).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_is_one_moment_while_writes_go_on_and_leaders_stop() {
    let mut region = Region::start(EngineKind::Lsm).await;
    for n in 0..KEYS {
        put(region.node(1), &format!("k{n}"), "0").await;
    }
    // One writer, so that what it has written at any moment is a number: all up to it.
    let written = Arc::new(AtomicU64::new(0));
    let ends = Arc::new(AtomicBool::new(false));
    let writer = {
        let node = Arc::clone(region.node(1));
        let written = Arc::clone(&written);
        let ends = Arc::clone(&ends);
        tokio::spawn(async move {
            let mut number = 0;
            while !ends.load(Ordering::Relaxed) {
                number += 1;
                put(&node, &format!("k{}", number % KEYS), &number.to_string()).await;
                written.store(number, Ordering::SeqCst);
            }
        })
    };
    let mut backups = Vec::new();
    for round in 0..3u64 {
        tokio::time::sleep(Duration::from_millis(200)).await;
        let before = written.load(Ordering::SeqCst);
        let backup = begin_backup(region.node(1), &format!("b{round}")).await;
        backups.push((backup, before));
        if round > 0 {
            let stopped = 1 + round;
            region.stop_node(stopped).await;
            tokio::time::sleep(Duration::from_millis(300)).await;
            region.start_node(stopped).await;
            region.is_ready().await;
        }
        let node = region.node(1);
        eventually("the backup is available", async || is_available(node, backup).await).await;
    }
    ends.store(true, Ordering::Relaxed);
    writer.await.unwrap();
    for (backup, before) in backups {
        let name = format!("restored-{}", backup.0);
        restore(region.node(2), &name, backup).await;
        let found = numbers(region.node(3), &name).await;
        let last = found.iter().flatten().copied().max().unwrap();
        assert!(last >= before, "{last} is older than {before}, which was acknowledged");
        for (key, value) in (0..KEYS).zip(found) {
            // The last number up to `last` that was written to this key.
            let back = (last + KEYS - key) % KEYS;
            assert_eq!(value, Some(last.saturating_sub(back)), "{name} k{key} as of {last}");
        }
    }
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backups_outlive_their_table_and_their_objects_go_with_them() {
    let region = Region::start(EngineKind::Memory).await;
    let node = region.node(1);
    for n in 0..KEYS {
        put(node, &format!("k{n}"), &n.to_string()).await;
    }
    set_recovery(node, Some(1)).await;
    let table = node.table("t").unwrap();
    let user = begin_backup(node, "b").await;
    // Deleted at once: both backups are still taken.
    put(node, "k0", "100").await;
    let is_gone = || node.table("t").is_none();
    change(async || node.delete_table("t").await, is_gone).await;
    eventually("the table is gone", async || is_gone()).await;
    let system = node.backups().into_iter().find(|one| one.kind == BackupKind::System).unwrap().id;
    assert!(is_available(node, user).await && is_available(node, system).await);
    let expected = |first: u64| [first].into_iter().chain(1..KEYS).map(Some).collect::<Vec<_>>();
    restore(node, "of-user", user).await;
    let found = numbers(node, "of-user").await;
    assert!(found == expected(0) || found == expected(100), "{found:?}");
    restore(node, "of-system", system).await;
    assert_eq!(numbers(node, "of-system").await, expected(100));
    let held = async |part: &str| {
        names_of(&region).await.iter().filter(|name| name.as_ref().contains(part)).count()
    };
    let of_table = format!("tables/{}/", table.id);
    let of_backup = format!("backups/{user}/");
    assert!(held(&of_backup).await > 0 && held(&of_table).await > 0);
    for (backup, part) in [(user, &of_backup), (system, &of_table)] {
        let is_gone = || node.backups().iter().all(|one| one.id != backup);
        change(async || node.delete_backup(backup).await, is_gone).await;
        assert!(is_gone());
        eventually("its objects are gone", async || held(part).await == 0).await;
    }
    eventually("it is forgotten", async || {
        node.context.control.region_state().all_backups().is_empty()
    })
    .await;
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_table_that_went_before_its_first_base_comes_back() {
    let region = Region::start(EngineKind::Memory).await;
    let node = region.node(1);
    for n in 0..KEYS {
        put(node, &format!("k{n}"), &n.to_string()).await;
    }
    // As where the archive begins late: its first base is of after the deletion.
    let last = LastBackup { at_ms: node.now_ms(), items: KEYS, bytes: 0 };
    tokio::time::sleep(Duration::from_millis(50)).await;
    set_recovery(node, Some(1)).await;
    let delete = Command::DeleteTable { name: "t".to_owned(), force: false, backup: Some(last) };
    let delete = delete.only_for(&node.table("t").unwrap());
    let is_gone = || node.table("t").is_none();
    change(async || node.context.control.region(&delete).await, is_gone).await;
    eventually("the table is gone", async || is_gone()).await;
    let system = node.backups().remove(0).id;
    restore(node, "back", system).await;
    assert_eq!(numbers(node, "back").await, (0..KEYS).map(Some).collect::<Vec<_>>());
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_comes_back_has_backups_of_its_own() {
    let region = Region::start(EngineKind::Memory).await;
    let node = region.node(1);
    let is_gone = || node.table("t").is_none();
    let id = node.table("t").unwrap().id;
    let mut backups: Vec<BackupId> = Vec::new();
    for life in ["first", "second"] {
        // As a region gets a replica again that was deleted there.
        let add = async || {
            let ranges = KeyRange::full().split_evenly(2);
            let partitions = node.context.placement(&ranges).await.unwrap();
            let created_ms = node.now_ms();
            let add = Command::CreateTable {
                name: "t".to_owned(),
                definition: Box::new(definition()),
                partitions,
                forced: Some(id),
                own: Vec::new(),
                global: None,
                restore: None,
                created_ms,
            };
            node.context.control.region(&add).await
        };
        if is_gone() {
            change(add, || !is_gone()).await;
        }
        put(node, "k", life).await;
        set_recovery(node, Some(1)).await;
        eventually("it is archived", async || latest_ms(node).await > 0).await;
        let table = node.table("t").unwrap();
        let described = objects_of(node).meta(table.created_ms).await.unwrap().unwrap();
        let partitions = described.partitions.iter().map(|part| part.partition);
        assert!(partitions.eq(table.partitions.iter().copied()), "of the {life} life");
        change(async || node.delete_table("t").await, is_gone).await;
        eventually("the table is gone", async || is_gone()).await;
        let made = node.backups().into_iter().map(|backup| backup.id);
        backups.extend(made.filter(|id| !backups.contains(id)).collect::<Vec<_>>());
    }
    let &[first, second] = backups.as_slice() else { panic!("{backups:?}") };
    restore(node, "of-first", first).await;
    assert_eq!(strong_get(node, "of-first", "k").await.as_deref(), Some("first"));
    let is_known = || node.context.control.region_state().all_backups().contains_key(&first);
    change(async || node.delete_backup(first).await, || !is_known()).await;
    eventually("the first backup is removed", async || !is_known()).await;
    restore(node, "of-second", second).await;
    assert_eq!(strong_get(node, "of-second", "k").await.as_deref(), Some("second"));
    region.stop().await;
}
