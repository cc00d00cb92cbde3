//! Copies of backups in a vault.

use crate::cluster_tests::backup::archive::{Content, content};
use crate::cluster_tests::backup::backups::{begin_backup, is_available};
use crate::cluster_tests::backup::catalogue::{from, restored};
use crate::cluster_tests::harness::faulty_store::{Fault, FaultyStore};
use crate::cluster_tests::harness::region::Region;
use crate::cluster_tests::harness::testing::{
    Cluster, answered, change, eventually, make_table, put, set_recovery, within,
};
use meridian_admin::Body;
use meridian_admin::backend::{AdminBackend, AdminCall, AdminError, ArchivedSource, RestoreKind};
use meridian_admin::types::{Archive, Backup, Backups, ClusterStatus, CopyBackupRequest};
use meridian_api::backend::Backend;
use meridian_archive::MasterKey;
use meridian_backup::archive::{ArchiveOptions, Vault};
use meridian_base::BackupId;
use meridian_control::region::{Setting, TableSettings};
use meridian_node::Node;
use meridian_storage::EngineKind;
use object_store::ObjectStoreExt;
use object_store::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// A cluster with an archive of its own, and this store as the vault `far`.
pub(crate) async fn cluster(id: u8, vault: &Arc<FaultyStore>) -> Region {
    let defaults = ArchiveOptions::new(Arc::new(FaultyStore::new()), MasterKey::new([id; 32]));
    let archive = ArchiveOptions { readback_interval: Duration::from_millis(500), ..defaults };
    let key = Arc::new(MasterKey::new([99; 32]).into());
    let vault = Vault { store: vault.clone(), key, storage_class: None };
    Region::found_with_vaults(
        EngineKind::Lsm,
        id.into(),
        archive,
        [("far".to_owned(), vault)].into(),
    )
    .await
}

/// Creates and fills the table `t`.
pub(crate) async fn fill(node: &Node) -> Content {
    make_table(node).await;
    let written: Content = (0..20).map(|n| (format!("k{n}"), format!("v{n}"))).collect();
    for (key, value) in &written {
        put(node, key, value).await;
    }
    written
}

pub(crate) async fn backups(node: &Node) -> Vec<Backup> {
    Backups::from_json(&node.call(AdminCall::Backups).await.unwrap()).unwrap().backups
}

pub(crate) async fn copies(node: &Node) -> Vec<u64> {
    let listed = node.call(AdminCall::VaultContents { vault: "far".to_owned() }).await.unwrap();
    Archive::from_json(&listed).unwrap().archived.iter().map(|one| one.number).collect()
}

pub(crate) async fn back_up(node: &Node, name: &str) -> BackupId {
    let backup = begin_backup(node, name).await;
    eventually("the backup is available", async || is_available(node, backup).await).await;
    backup
}

pub(crate) async fn request_copy(node: &Node, backup: BackupId) -> Backup {
    let call = AdminCall::CopyBackup(CopyBackupRequest {
        backup: backup.0,
        vault: "far".into(),
        check_only: false,
    });
    Backup::from_json(&answered(async || node.call(call.clone()).await).await).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_copy_is_invisible_resumes_and_outlives_its_cluster() {
    let vault = Arc::new(FaultyStore::new());
    let mut region = cluster(7, &vault).await;
    let written = fill(region.node(1)).await;
    let settings = TableSettings { ttl: Setting::Set("ends".into()), ..TableSettings::default() };
    let has_ttl =
        || region.nodes.values().all(|it| it.table("t").unwrap().definition.ttl.is_some());
    change(async || region.node(1).update_table("t", settings.clone()).await, has_ttl).await;
    eventually("every node has the setting", async || has_ttl()).await;
    let backup = back_up(region.node(1), "one").await;
    put(region.node(1), "k0", "later").await;
    let copy = |vault: &str| {
        AdminCall::CopyBackup(CopyBackupRequest {
            backup: backup.0,
            vault: vault.to_owned(),
            check_only: false,
        })
    };
    assert!(matches!(region.node(1).call(copy("near")).await, Err(AdminError::Refused(_))));

    vault.set(Fault::Rejects("/watermark"));
    answered(async || region.node(1).call(copy("far")).await).await;
    eventually("the failure is shown", async || {
        backups(region.node(1)).await[0].copy_error.is_some()
    })
    .await;
    assert!(!vault.names("/base/").await.is_empty() && copies(region.node(1)).await.is_empty());
    let leader = region.region_leader().await;
    region.stop_node(leader).await;
    let uploads = vault.puts("/base/");
    vault.set(Fault::None);
    let node = Arc::clone(region.nodes.values().next().unwrap());
    eventually("the copy is complete", async || backups(&node).await[0].vaults == ["far"]).await;
    assert_eq!(vault.puts("/base/"), uploads, "the items are not uploaded again");

    let owner = node.archive.own_archive().unwrap();
    answered(async || node.delete_backup(backup).await).await;
    eventually("the backup is gone", async || {
        node.context.control.region_state().all_backups().is_empty()
    })
    .await;
    region.stop().await;

    let region = cluster(8, &vault).await;
    assert_eq!(copies(region.node(1)).await, [backup.0]);
    let source = ArchivedSource {
        source: backup.0.to_string(),
        is_backup: true,
        cluster: Some(owner.cluster),
        region: Some(owner.region),
        vault: Some("far".to_owned()),
    };
    restored(region.node(1), source, "again", None, RestoreKind::AllSettings).await;
    assert_eq!(content(region.node(1), "again", &written).await, written);
    assert_eq!(region.node(1).table("again").unwrap().definition.ttl, None);
    let listed = region.node(1).restores.list_archive(Some("far".into())).await.unwrap();
    assert_eq!(listed.archived[0].time_to_live.as_deref(), Some("ends"));
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_is_reported_only_while_the_vault_has_it() {
    let vault = Arc::new(FaultyStore::new());
    let mut region = cluster(7, &vault).await;
    let leader = region.region_leader().await;
    let node = Arc::clone(region.node(leader % 3 + 1));
    fill(&node).await;
    let backup = back_up(&node, "one").await;
    let is_copied = async || backups(&node).await[0].vaults == ["far"];
    vault.set(Fault::Forgets);
    request_copy(&node, backup).await;
    eventually("the copy is complete", &is_copied).await;
    assert_eq!(copies(&node).await, [backup.0]);
    vault.set(Fault::None);

    let all = vault.names_in_copies("").await;
    let chunks = vault.names("/base/").await;
    vault.lose(chunks.iter().find(|it| it.as_ref().ends_with("/000000")).unwrap()).await;
    request_copy(&node, backup).await;
    eventually("the copy is complete again", &is_copied).await;
    assert_eq!(vault.names_in_copies("").await, all);

    drop(node);
    let mut lost = Vec::new();
    for name in &all {
        lost.push((name, vault.get(name).await.unwrap().bytes().await.unwrap()));
        vault.lose(name).await;
    }
    let leader = region.region_leader().await;
    region.stop_node(leader).await;
    let survivor = region.nodes.values().next().unwrap();
    eventually("a new leader finds the loss", async || {
        backups(survivor).await[0].vaults.is_empty()
    })
    .await;

    for (name, bytes) in lost {
        vault.put(name, bytes.into()).await.unwrap();
    }
    region.start_node(leader).await;
    let leader = region.region_leader().await;
    region.stop_node(leader).await;
    let survivor = region.nodes.values().next().unwrap();
    eventually("a new leader finds the copy again", async || {
        backups(survivor).await[0].vaults == ["far"]
    })
    .await;
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_audit_finds_a_copy_that_has_its_meta_object_but_lacks_a_chunk() {
    let vault = Arc::new(FaultyStore::new());
    let mut region = cluster(7, &vault).await;
    fill(region.node(1)).await;
    let backup = back_up(region.node(1), "one").await;
    request_copy(region.node(1), backup).await;
    eventually("every node lists the copy", async || {
        region
            .nodes
            .values()
            .all(|node| node.context.control.region_state().backups().any(|it| it.is_in("far")))
    })
    .await;

    let chunks = vault.names("/base/").await;
    vault.lose(chunks.iter().find(|it| it.as_ref().ends_with("/000000")).unwrap()).await;
    let leader = region.region_leader().await;
    region.stop_node(leader).await;
    let survivor = region.nodes.values().next().unwrap();
    eventually("a new leader finds the loss", async || {
        backups(survivor).await[0].vaults.is_empty()
    })
    .await;
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_copy_replaces_the_objects_whose_data_key_is_lost() {
    let vault = Arc::new(FaultyStore::new());
    let region = cluster(7, &vault).await;
    let node = region.node(1);
    let written = fill(node).await;
    let backup = back_up(node, "one").await;
    let is_copied = async || backups(node).await[0].vaults == ["far"];
    request_copy(node, backup).await;
    eventually("the copy is complete", &is_copied).await;

    for name in vault.names_in_copies("/keys/").await {
        vault.lose(&name).await;
    }
    // The first attempt creates a new key, which must not hide the loss from the next.
    vault.set(Fault::Rejects("/watermark"));
    eventually("an attempt fails", async || {
        let listed = backups(node).await.remove(0);
        if listed.copying_to.is_empty() {
            request_copy(node, backup).await;
        }
        listed.copy_error.is_some()
    })
    .await;
    vault.set(Fault::None);
    eventually("the copy is complete again", &is_copied).await;

    assert_copy_restores(node, backup, &written).await;
    region.stop().await;
}

async fn assert_copy_restores(node: &Node, backup: BackupId, written: &Content) {
    let copy = ArchivedSource {
        is_backup: true,
        vault: Some("far".to_owned()),
        ..from(&backup.0.to_string())
    };
    restored(node, copy, "again", None, RestoreKind::DefaultSettings).await;
    assert_eq!(content(node, "again", written).await, *written);
}

async fn stored_bytes(vault: &FaultyStore, name: &Path) -> Vec<u8> {
    vault.get(name).await.unwrap().bytes().await.unwrap().to_vec()
}

/// Requests the copy until the vault has replaced each of these contents, and the copy is complete.
async fn await_repair(
    node: &Node,
    backup: BackupId,
    vault: &FaultyStore,
    unreadable: &[(Path, Vec<u8>)],
) {
    eventually("the objects are replaced", async || {
        let is_copied = request_copy(node, backup).await.vaults == ["far"];
        for (name, bytes) in unreadable {
            if stored_bytes(vault, name).await == *bytes {
                return false;
            }
        }
        is_copied
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_copy_replaces_a_damaged_meta_object_and_the_chunks_of_an_earlier_key() {
    let vault = Arc::new(FaultyStore::new());
    let region = cluster(7, &vault).await;
    let node = region.node(1);
    let written = fill(node).await;
    let backup = back_up(node, "one").await;
    await_repair(node, backup, &vault, &[]).await;

    let meta = vault.names_in_copies("/meta/").await.remove(0);
    vault.damage(&meta).await;
    let damaged = stored_bytes(&vault, &meta).await;
    await_repair(node, backup, &vault, &[(meta, damaged)]).await;

    let mut chunks = Vec::new();
    for name in vault.names_in_copies("/base/").await {
        if name.as_ref().ends_with("/000000") {
            let bytes = stored_bytes(&vault, &name).await;
            chunks.push((name, bytes));
        }
    }
    assert!(!chunks.is_empty());
    for name in vault.names_in_copies("/keys/").await {
        vault.lose(&name).await;
    }
    await_repair(node, backup, &vault, &chunks).await;

    // Only the chunks need the lost key, and they are the oldest objects.
    for (name, bytes) in &chunks {
        vault.put(name, bytes.clone().into()).await.unwrap();
    }
    meridian_runtime::sleep(Duration::from_millis(10)).await;
    for name in vault.names_in_copies("").await {
        if chunks.iter().all(|(chunk, _)| *chunk != name) {
            let bytes = stored_bytes(&vault, &name).await;
            vault.put(&name, bytes.into()).await.unwrap();
        }
    }
    await_repair(node, backup, &vault, &chunks).await;

    assert_copy_restores(node, backup, &written).await;
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unavailable_vault_is_reported_and_delays_no_other_deletion() {
    let vault = Arc::new(FaultyStore::new());
    vault.set(Fault::Refuses);
    let region = cluster(7, &vault).await;
    let node = region.node(1);
    fill(node).await;
    let copied = back_up(node, "one").await;
    let plain = back_up(node, "two").await;
    request_copy(node, copied).await;
    eventually("the status names the vault", async || {
        let Ok(status) = node.call(AdminCall::Status).await else { return false };
        let failures = ClusterStatus::from_json(&status).unwrap().archive_failures;
        failures.iter().any(|it| it.error.contains("vault far is unavailable"))
    })
    .await;
    eventually("the copy fails", async || backups(node).await[0].failing_vaults == ["far"]).await;

    vault.set(Fault::Hangs);
    for backup in [copied, plain] {
        answered(async || node.delete_backup(backup).await).await;
    }
    let exists = |backup| node.context.control.region_state().all_backups().contains_key(&backup);
    // A request to the vault times out after a minute.
    within(Duration::from_secs(50), "the other backup is gone", async || !exists(plain)).await;
    assert!(exists(copied));
    region.stop().await;
}

/// A cluster without an archive, and this store as the vault `far`.
async fn reader(vault: &Arc<FaultyStore>, key: MasterKey) -> Cluster {
    let vault = Vault { store: vault.clone(), key: Arc::new(key.into()), storage_class: None };
    Cluster::start_with(1, |options| options.vaults = [("far".to_owned(), vault.clone())].into())
        .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rewrapped_copy_is_restored_with_only_the_new_key_and_no_archive() {
    let vault = Arc::new(FaultyStore::new());
    let region = cluster(7, &vault).await;
    let written = fill(region.node(1)).await;
    set_recovery(region.node(1), Some(1)).await;
    let backup = back_up(region.node(1), "one").await;
    request_copy(region.node(1), backup).await;
    eventually("the copy is complete", async || copies(region.node(1)).await == [backup.0]).await;
    let owner = region.node(1).archive.own_archive().unwrap();
    region.stop().await;

    let cluster = Some(owner.cluster);
    let region = Some(owner.region);
    let name = Some("far".to_owned());
    let new = || MasterKey::new([98; 32]);
    let both = reader(&vault, new().with_previous_keys(vec![MasterKey::new([99; 32])])).await;
    let rewrap =
        AdminCall::Rewrap { cluster: cluster.clone(), region: region.clone(), vault: name.clone() };
    let done = both.node(1).call(rewrap).await.unwrap();
    assert!(done["wrapped_again"].as_u64() >= Some(1), "{done}");
    both.stop().await;

    let last = reader(&vault, new()).await;
    let source = ArchivedSource {
        source: backup.0.to_string(),
        is_backup: true,
        cluster,
        region,
        vault: name,
    };
    restored(last.node(1), source, "again", None, RestoreKind::AllSettings).await;
    assert_eq!(content(last.node(1), "again", &written).await, written);
    assert_eq!(last.node(1).table("again").unwrap().own.recovery, None);
    last.stop().await;
}
