//! Backups that share the objects of their table's archive.

use crate::cluster_tests::backup::archive::{Content, latest_ms, objects_of, turn_off};
use crate::cluster_tests::backup::backups::{begin_backup, is_available, restore};
use crate::cluster_tests::backup::catalogue::{from, restored};
use crate::cluster_tests::backup::splits::items;
use crate::cluster_tests::backup::vaults::{back_up, backups, copies, fill, request_copy};
use crate::cluster_tests::harness::faulty_store::{Fault, FaultyStore};
use crate::cluster_tests::harness::region::Region;
use crate::cluster_tests::harness::testing::{answered, change, eventually, put, set_recovery};
use crate::cluster_tests::recovery::damage::copy;
use crate::cluster_tests::splits::split;
use meridian_admin::backend::{AdminBackend, AdminCall, AdminError, ArchivedSource, RestoreKind};
use meridian_admin::types::DeleteArchivedRequest;
use meridian_api::backend::Backend;
use meridian_archive::MasterKey;
use meridian_backup::archive::{ArchiveOptions, Vault};
use meridian_backup::archiving::maintenance::expire;
use meridian_backup::plans::protection;
use meridian_base::BackupId;
use meridian_control::region::{BackupAddress, BackupRecord};
use meridian_node::Node;
use meridian_storage::EngineKind;
use object_store::ObjectStoreExt;
use object_store::path::Path;
use std::sync::Arc;
use std::time::Duration;

const DAY_MS: u64 = 24 * 3600 * 1000;

/// A region whose table `t` has items and a verified history, and its archive.
async fn start(scrub_interval: Duration) -> (Region, Arc<FaultyStore>, Content) {
    start_with_vault(scrub_interval, Arc::new(FaultyStore::new())).await
}

async fn start_with_vault(
    scrub_interval: Duration,
    vault: Arc<FaultyStore>,
) -> (Region, Arc<FaultyStore>, Content) {
    let store = Arc::new(FaultyStore::new());
    let defaults = ArchiveOptions::new(store.clone(), MasterKey::new([7; 32]));
    let archive = ArchiveOptions {
        readback_interval: Duration::from_millis(200),
        scrub_interval,
        ..defaults
    };
    let key = Arc::new(MasterKey::new([99; 32]).into());
    let vault = Vault { store: vault, key, storage_class: None };
    let vaults = [("far".to_owned(), vault)].into();
    let region = Region::found_with_vaults(EngineKind::Memory, 7, archive, vaults).await;
    let written = fill(region.node(1)).await;
    (region, store, written)
}

async fn enable_recovery(node: &Node, days: u32) {
    set_recovery(node, Some(days)).await;
    eventually("the archive has begun", async || latest_ms(node).await > 0).await;
}

fn record(node: &Node, id: BackupId) -> BackupRecord {
    node.backups().into_iter().find(|backup| backup.id == id).unwrap()
}

async fn write(node: &Node, written: &mut Content, value: &str) {
    for (key, stored) in written {
        put(node, key, value).await;
        value.clone_into(stored);
    }
}

async fn remove(node: &Node, backup: BackupId) {
    let is_gone = || !node.context.control.region_state().all_backups().contains_key(&backup);
    change(async || node.delete_backup(backup).await, is_gone).await;
    eventually("the backup is removed", async || is_gone()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_manifest_copies_nothing_allows_a_split_and_outlives_the_history() {
    let vault = Arc::new(FaultyStore::new());
    let (region, store, mut written) = start_with_vault(Duration::MAX, Arc::clone(&vault)).await;
    let node = region.node(1);
    enable_recovery(node, 1).await;
    write(node, &mut written, "before the split").await;
    // The children get no base backup, so they continue their parent.
    store.set(Fault::Rejects("/end"));
    split(node, node.table("t").unwrap().partitions[0]).await;
    write(node, &mut written, "in the backup").await;
    let backup = begin_backup(node, "shared").await;
    let expected = written.clone();
    eventually("it has its time", async || record(node, backup).point_in_time_ms().is_some()).await;
    region.pass(1_000).await;
    write(node, &mut written, "too late").await;
    split(node, node.table("t").unwrap().partitions[2]).await;
    assert!(!is_available(node, backup).await);
    store.set(Fault::None);
    eventually("the backup is available", async || is_available(node, backup).await).await;
    assert!(record(node, backup).is_manifest());
    assert_eq!(store.names("/backups/").await.len(), 2, "a manifest and its key");

    request_copy(node, backup).await;
    eventually("it is copied", async || copies(node).await == [backup.0]).await;
    eventually("the copy is recorded", async || record(node, backup).is_in("far")).await;
    let watermark = format!("/p{}/watermark", node.table("t").unwrap().partitions[0]);
    vault.lose(&vault.names(&watermark).await[0]).await;
    request_copy(node, backup).await;
    eventually("a child's watermark is replaced", async || {
        !vault.names(&watermark).await.is_empty() && record(node, backup).is_in("far")
    })
    .await;
    turn_off(&region).await;
    region.pass(2 * DAY_MS).await;
    eventually("the history has expired", async || {
        store.names_in_tables("/meta/").await.is_empty()
    })
    .await;
    restore(node, "from-the-archive", backup).await;
    assert_eq!(items(node, "from-the-archive").await, expected);

    let prefix = format!("{}/", objects_of(node).prefix());
    remove(node, backup).await;
    assert_eq!(store.names(&prefix).await, []);
    let copy = ArchivedSource {
        is_backup: true,
        vault: Some("far".into()),
        ..from(&backup.0.to_string())
    };
    restored(node, copy, "from-the-vault", None, RestoreKind::DefaultSettings).await;
    assert_eq!(items(node, "from-the-vault").await, expected);
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_names_its_backups_and_later_ones_avoid_it() {
    let (region, store, mut written) = start(Duration::from_secs(1)).await;
    let node = region.node(1);
    enable_recovery(node, 1).await;
    let intact = back_up(node, "intact").await;
    write(node, &mut written, "new").await;
    let affected = [back_up(node, "one").await, back_up(node, "two").await].map(|id| id.0);
    let segment = store.names("/log/").await.remove(0);
    store.damage(&segment).await;
    let damaged = || {
        Vec::from_iter(
            protection::list(&node.context).into_iter().flat_map(|it| it.damaged_backups),
        )
    };
    eventually("the scrub finds it", async || damaged() == affected).await;
    assert!(backups(node).await.iter().all(|it| {
        it.damage.as_ref().map_or(it.number == intact.0, |error| error.contains(segment.as_ref()))
    }));

    // The catalog may not show the damage yet.
    let table = node.table("t").unwrap().id;
    let is_repaired = async || {
        !node.context.control.region_state().table_by_id(table).unwrap().awaits_archive_repair()
    };
    eventually("the partition has a new base backup", is_repaired).await;
    let later = back_up(node, "later").await;
    assert!(record(node, later).is_manifest());
    restore(node, "later", later).await;
    assert_eq!(items(node, "later").await, written);
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_is_a_full_one_if_recovery_is_disabled_before_it_is_verified() {
    let (region, store, written) = start(Duration::MAX).await;
    let node = region.node(1);
    store.set(Fault::Rejects("/tables/"));
    set_recovery(node, Some(1)).await;
    let backup = begin_backup(node, "b").await;
    assert!(record(node, backup).is_manifest());
    store.set(Fault::Rejects("/watermark"));
    set_recovery(node, None).await;
    eventually("it copies the table", async || !record(node, backup).is_manifest()).await;
    store.set(Fault::None);
    eventually("the backup is available", async || is_available(node, backup).await).await;
    restore(node, "restored", backup).await;
    assert_eq!(items(node, "restored").await, written);
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_clusters_objects_are_deleted_on_request_with_their_last_user() {
    let (region, store, written) = start(Duration::MAX).await;
    let node = region.node(1);
    enable_recovery(node, 1).await;
    let backup = back_up(node, "b").await.0;
    let table = node.table("t").unwrap().id.0;
    let lost = node.archive.own_archive().unwrap();
    let delete = async |node: &Node, number, backup| {
        let cluster = lost.cluster.clone();
        let region = lost.region.clone();
        let request = DeleteArchivedRequest { cluster, region, number, backup, vault: None };
        node.call(AdminCall::DeleteArchived(Box::new(request))).await
    };
    let refusal = delete(node, table, false).await.unwrap_err().to_string();
    assert!(refusal.contains("belongs to this cluster"), "{refusal}");
    let archive = region.archive.clone();
    region.stop().await;

    let other = Region::found(EngineKind::Memory, 8, archive).await;
    let node = other.node(1);
    let is_refused = |error: AdminError| error.to_string().contains("an hour after");
    eventually("it may be running", async || {
        delete(node, table, false).await.is_err_and(is_refused)
    })
    .await;
    other.pass(DAY_MS).await;
    answered(async || delete(node, table, false).await).await;
    assert_eq!(store.names_in_tables("/meta/").await, []);
    let source = ArchivedSource {
        is_backup: true,
        cluster: Some(lost.cluster.clone()),
        region: Some(lost.region.clone()),
        ..from(&backup.to_string())
    };
    restored(node, source, "restored", None, RestoreKind::DefaultSettings).await;
    assert_eq!(items(node, "restored").await, written);
    answered(async || delete(node, backup, true).await).await;
    assert_eq!(store.names(&lost.cluster).await, []);
    assert!(matches!(delete(node, backup, true).await, Err(AdminError::NotFound(_))));
    other.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_restore_begins_from_an_earlier_backup_that_is_being_deleted() {
    let (region, store, _) = start(Duration::MAX).await;
    let id = back_up(region.node(1), "b").await;
    let owner = region.node(1).archive.own_archive().unwrap();
    let archive = region.archive.clone();
    region.stop().await;
    // The region has been rebuilt.
    let later = Path::from(format!("{}/{}.1/object", owner.cluster, owner.region));
    store.put(&later, Vec::<u8>::new().into()).await.unwrap();

    let other = Region::found(EngineKind::Memory, 8, archive).await;
    let node = other.node(1);
    // The deletion gets no further than its first request, which may still take effect.
    store.deny_deletion("/backups/");
    let address = BackupAddress { owner: owner.clone(), id };
    eventually("the deletion has begun", async || {
        assert!(node.archive.delete_earlier_backup(&address).await.is_err());
        store.puts("/claims/delete-") > 0
    })
    .await;
    let source = ArchivedSource {
        is_backup: true,
        cluster: Some(owner.cluster),
        region: Some(owner.region),
        ..from(&id.0.to_string())
    };
    let kind = RestoreKind::DefaultSettings;
    let call = AdminCall::Restore { from: source, to: "restored".to_owned(), at_ms: None, kind };
    eventually("the restore is refused", async || {
        node.call(call.clone()).await.is_err_and(|it| it.to_string().contains("is being deleted"))
    })
    .await;
    assert!(node.table("restored").is_none());
    other.stop().await;
}

/// The objects whose names contain one of some parts.
async fn stored_objects(store: &FaultyStore, parts: &[&str]) -> Vec<(Path, Vec<u8>)> {
    let mut objects = Vec::new();
    for part in parts {
        for name in store.names(part).await {
            let bytes = store.get(&name).await.unwrap().bytes().await.unwrap();
            objects.push((name, bytes.to_vec()));
        }
    }
    objects
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_manifest_that_arrives_after_its_backup_was_removed_goes_with_its_pins() {
    let (region, store, _) = start(Duration::MAX).await;
    let node = region.node(1);
    enable_recovery(node, 1).await;
    let parts = ["/backups/", "/pins/"];
    back_up(node, "kept").await;
    let kept = stored_objects(&store, &parts).await;
    let removed = back_up(node, "removed").await;
    let both = stored_objects(&store, &parts).await;
    remove(node, removed).await;
    // As the uploads of a deposed leader would.
    for (name, bytes) in both {
        store.put(&name, bytes.into()).await.unwrap();
    }
    region.pass(DAY_MS).await;
    let expected = Vec::from_iter(kept.into_iter().map(|(name, _)| name));
    eventually("only the other backup is left", async || {
        [store.names(parts[0]).await, store.names(parts[1]).await].concat() == expected
    })
    .await;
    region.stop().await;
}

async fn start_nodes(region: &mut Region) {
    for id in 1..=3 {
        region.start_node(id).await;
    }
    region.is_ready().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeated_positions_after_a_rollback_change_no_backup_and_mislead_no_new_one() {
    let store = Arc::new(FaultyStore::new());
    let readback_interval = Duration::from_millis(200);
    let mut region = Region::start_with(EngineKind::Lsm, store.clone(), readback_interval).await;
    let mut written: Content = (0..20).map(|n| (format!("k{n}"), String::new())).collect();
    write(region.node(1), &mut written, "kept").await;
    enable_recovery(region.node(1), 1).await;
    region.stop_nodes().await;
    (1..=3).for_each(|id| copy(&region.data(id), &region.data(10 + id)));
    start_nodes(&mut region).await;
    write(region.node(1), &mut written.clone(), "lost").await;
    let lost = back_up(region.node(1), "lost").await;
    assert!(record(region.node(1), lost).is_manifest());
    region.stop_nodes().await;
    let pinned = stored_objects(&store, &["/log/", "/pins/"]).await;
    // No node has evidence of a rollback of all of them, so they run as if it had been accepted.
    for id in 1..=3 {
        std::fs::remove_dir_all(region.data(id)).unwrap();
        std::fs::rename(region.data(10 + id), region.data(id)).unwrap();
    }
    start_nodes(&mut region).await;

    let node = region.node(1);
    let table = node.table("t").unwrap().id;
    let awaits_repair =
        || node.context.control.region_state().table_by_id(table).unwrap().awaits_archive_repair();
    let behind = back_up(node, "behind").await;
    assert!(!record(node, behind).is_manifest() && awaits_repair());
    restore(node, "behind", behind).await;
    assert_eq!(items(node, "behind").await, written);

    // A partition that has not found the rollback yet does so by comparing the changes.
    write(node, &mut written, "at the same positions").await;
    write(node, &mut written, "at new positions").await;
    let written_ms = node.now_ms();
    eventually("the history has restarted", async || {
        latest_ms(node).await > written_ms && !awaits_repair()
    })
    .await;
    let later = back_up(node, "later").await;
    assert!(record(node, later).is_manifest());
    restore(node, "later", later).await;
    assert_eq!(items(node, "later").await, written);
    for (name, bytes) in pinned {
        assert_eq!(store.get(&name).await.unwrap().bytes().await.unwrap(), bytes, "{name}");
    }
    region.stop().await;
}

async fn stored_bytes(store: &FaultyStore, part: &str) -> u64 {
    let mut bytes = 0;
    for name in store.names(part).await {
        bytes += store.head(&name).await.unwrap().size;
    }
    bytes
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_month_of_daily_backups_takes_less_than_three_times_the_table() {
    let (region, store, _) = start(Duration::MAX).await;
    let node = region.node(1);
    // Random digits, which do not compress.
    let value =
        || String::from_iter((0..1_000).map(|_| format!("{:016x}", meridian_runtime::random())));
    for n in 0..100 {
        put(node, &format!("k{n}"), &value()).await;
    }
    enable_recovery(node, 7).await;
    let first = back_up(node, "first").await;
    let expected = items(node, "t").await;
    let table_bytes = stored_bytes(&store, "/base/").await;
    for day in 1..=30 {
        region.pass(DAY_MS).await;
        put(node, &format!("k{day}"), &value()).await;
        let backup = back_up(node, &format!("day-{day}")).await;
        assert!(record(node, backup).is_manifest(), "day {day}");
    }
    let objects = objects_of(node);
    for partition in &node.table("t").unwrap().partitions {
        expire(&objects, *partition, node.now_ms() - 7 * DAY_MS).await.unwrap();
    }
    // This includes the window.
    let bytes =
        stored_bytes(&store, &objects.prefix()).await + stored_bytes(&store, "/backups/").await;
    println!("{bytes} bytes for a table of {table_bytes}");
    assert!(bytes <= 3 * table_bytes, "{bytes} bytes for a table of {table_bytes}");
    restore(node, "first", first).await;
    assert_eq!(items(node, "first").await, expected);
    region.stop().await;
}
