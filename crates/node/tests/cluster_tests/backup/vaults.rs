//! Copies of backups in a vault.

use crate::cluster_tests::backup::archive::{Content, content};
use crate::cluster_tests::backup::backups::{begin_backup, is_available};
use crate::cluster_tests::backup::catalogue::restored;
use crate::cluster_tests::harness::faulty_store::{Fault, FaultyStore};
use crate::cluster_tests::harness::region::Region;
use crate::cluster_tests::harness::testing::{answered, eventually, make_table, put};
use meridian_admin::Body;
use meridian_admin::backend::{AdminBackend, AdminCall, AdminError, ArchivedSource, RestoreKind};
use meridian_admin::types::{Archive, Backup, Backups, CopyBackupRequest};
use meridian_api::backend::Backend;
use meridian_archive::MasterKey;
use meridian_backup::archive::{ArchiveOptions, Vault};
use meridian_node::Node;
use meridian_storage::EngineKind;
use std::sync::Arc;
use std::time::Duration;

/// A cluster with an archive of its own, and this store as the vault `far`.
pub(crate) async fn cluster(id: u8, vault: &Arc<FaultyStore>) -> Region {
    let defaults = ArchiveOptions::new(Arc::new(FaultyStore::new()), MasterKey::new([id; 32]));
    let archive = ArchiveOptions { check_every: Duration::from_millis(500), ..defaults };
    let vault = Vault { store: vault.clone(), key: MasterKey::new([99; 32]), storage_class: None };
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_copy_is_invisible_resumes_and_outlives_its_cluster() {
    let vault = Arc::new(FaultyStore::new());
    let mut region = cluster(7, &vault).await;
    let written = fill(region.node(1)).await;
    let backup = begin_backup(region.node(1), "one").await;
    eventually("the backup is available", async || is_available(region.node(1), backup).await)
        .await;
    put(region.node(1), "k0", "later").await;
    let copy = |vault: &str| {
        AdminCall::CopyBackup(CopyBackupRequest { backup: backup.0, vault: vault.to_owned() })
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
    eventually("the backup is gone", async || node.control.region_state().all_backups().is_empty())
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
    region.stop().await;
}
