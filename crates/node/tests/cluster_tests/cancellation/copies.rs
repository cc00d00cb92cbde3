//! The phases of a copy to a vault, and what becomes of its objects after a cancellation.

use super::stage::Stage;
use super::{await_state, change_leader, listed, running};
use crate::cluster_tests::backup::archive::content;
use crate::cluster_tests::backup::catalogue::restored;
use crate::cluster_tests::backup::vaults::{back_up, cluster, copies, fill, request_copy};
use crate::cluster_tests::harness::faulty_store::{Fault, FaultyStore};
use crate::cluster_tests::harness::testing::{answered, change, eventually};
use meridian_admin::Body;
use meridian_admin::backend::{AdminBackend, AdminCall, ArchivedSource, RestoreKind};
use meridian_admin::types::{Backup, CopyBackupRequest, OperationState};
use meridian_api::backend::Backend;
use meridian_base::BackupId;
use meridian_control::region::{BackupRecord, Command, LATE_UPLOADS_MS, RunCommand};
use meridian_node::Node;
use meridian_node::admin::operations::{Kind, cancel_operation, list_operations};
use object_store::ObjectStoreExt;
use std::sync::Arc;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CopyPhase {
    Queued,
    Uploading,
    Finishing,
    /// It was requested again after a cancellation.
    AwaitingCleanup,
}

fn record(node: &Node, backup: BackupId) -> Option<BackupRecord> {
    node.context.control.region_state().all_backups().get(&backup).cloned()
}

/// Returns the operation's id.
pub async fn cancel(stage: &Stage, phase: CopyPhase) -> String {
    let node = stage.node();
    let vault = &stage.vault;
    let backup = back_up(node, &format!("{phase:?}")).await;
    if phase == CopyPhase::Queued {
        stage.suspend("vault copies").await;
    }
    let (rejected, last) = match phase {
        CopyPhase::Finishing => ("/meta", "/watermark"),
        _ => ("/watermark", "/base/"),
    };
    vault.set(Fault::Rejects(rejected));
    request_copy(node, backup).await;
    if phase != CopyPhase::Queued {
        eventually("it has objects", async || !vault.names_in_copies(last).await.is_empty()).await;
    }
    if phase == CopyPhase::AwaitingCleanup {
        let id = running(node, Kind::CopyBackup).await.id;
        let is_aborted = || record(node, backup).unwrap().copies.is_empty();
        change(async || cancel_operation(node, &id).await, is_aborted).await;
        request_copy(node, backup).await;
        listed(node, |it| it.id == id && it.progress.contains("waiting for an aborted copy")).await;
    }
    let id = super::cancel(&stage.nodes(), super::REGION, Kind::CopyBackup).await;
    await_withdrawal(stage, backup).await;
    stage.release();
    await_empty_vault(stage).await;
    id
}

/// Waits until no node writes an aborted copy or can begin to. The vault must reject the copy until then, because an
/// attempt stops only when it next yields, and the region keeps a copy that such an attempt has completed.
pub async fn await_withdrawal(stage: &Stage, backup: BackupId) {
    for node in stage.nodes() {
        eventually("the request is withdrawn", async || {
            record(&node, backup).is_some_and(|it| {
                it.is_available() && it.copies.is_empty() && it.aborted_copies.contains_key("far")
            })
        })
        .await;
        let is_writing = || node.archive.copy_attempts.contains("far", backup);
        eventually("the attempt has ended", async || !is_writing()).await;
    }
}

pub async fn await_empty_vault(stage: &Stage) {
    // A new leader deletes the objects again, as the copier does when no upload can be in flight.
    change_leader(&stage.nodes(), super::REGION).await;
    eventually("the vault is empty", async || stage.vault.names_in_copies("").await.is_empty())
        .await;
}

/// Cancels a copy whose completion the region does not know of. The vault must be unavailable.
async fn cancel_unrecorded(node: &Node, backup: BackupId) {
    let lost = Command::Run(RunCommand::CopyLost { backup, vault: "far".to_owned() });
    let _ = answered(async || node.context.control.region(&lost).await).await;
    eventually("the copy is forgotten", async || record(node, backup).unwrap().copies.is_empty())
        .await;
    request_copy(node, backup).await;
    let id = running(node, Kind::CopyBackup).await.id;
    answered(async || cancel_operation(node, &id).await).await;
    await_state(node, &id, OperationState::Cancelled).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn late_uploads_of_a_cancelled_copy_are_deleted_unless_they_complete_it() {
    let vault = Arc::new(FaultyStore::new());
    let region = cluster(7, &vault).await;
    let node = region.node(1);
    let written = fill(node).await;
    let is_copied = |backup| record(node, backup).is_some_and(|it| it.is_in("far"));
    let mut all = Vec::new();
    for name in ["complete", "repeated", "deleted"] {
        let backup = back_up(node, name).await;
        request_copy(node, backup).await;
        all.push(backup);
    }
    eventually("they are copied", async || all.iter().all(|it| is_copied(*it))).await;
    let complete = all[0];
    let repeated = all[1];
    let deleted = all[2];
    let metas = vault.names_in_copies("/meta").await;
    let uploads = vault.puts("/base/");
    let folders = metas.iter().map(|it| it.as_ref().split_once("meta").unwrap().0);
    let folders = Vec::from_iter(folders);
    let mut late = Vec::new();
    for meta in &metas[1..] {
        late.push((meta, vault.get(meta).await.unwrap().bytes().await.unwrap()));
    }

    vault.set(Fault::Refuses);
    for backup in &all {
        cancel_unrecorded(node, *backup).await;
    }
    for folder in &folders[1..] {
        vault.lose(&vault.names(&format!("{folder}keys")).await[0]).await;
    }
    vault.set(Fault::None);
    for folder in &folders[1..] {
        eventually("its objects are deleted", async || vault.names(folder).await.is_empty()).await;
    }
    for (meta, bytes) in late {
        vault.put(meta, bytes.into()).await.unwrap();
    }
    request_copy(node, repeated).await;
    let is_deleting = || record(node, deleted).unwrap().deleting;
    change(async || node.delete_backup(deleted).await, is_deleting).await;
    assert_eq!(vault.puts("/base/"), uploads);

    let uploads = vault.puts(folders[0]);
    region.pass(LATE_UPLOADS_MS).await;
    eventually("two are copied", async || is_copied(complete) && is_copied(repeated)).await;
    eventually("the third is gone", async || record(node, deleted).is_none()).await;
    assert_eq!(vault.puts(folders[0]), uploads);
    assert!(vault.names(folders[2]).await.is_empty());
    assert_eq!(copies(node).await, [complete.0, repeated.0]);
    let operations = list_operations(node).await.operations;
    let shown = Vec::from_iter(operations.iter().filter(|it| it.id.starts_with("copy-backup/")));
    assert!(
        matches!(shown[..], [it] if it.id.ends_with(&format!("/{}/far", deleted.0))),
        "{shown:?}"
    );
    let source = ArchivedSource {
        source: repeated.0.to_string(),
        is_backup: true,
        cluster: None,
        region: None,
        vault: Some("far".to_owned()),
    };
    restored(node, source, "again", None, RestoreKind::DefaultSettings).await;
    assert_eq!(content(node, "again", &written).await, written);
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cancelled_copy_keeps_its_data_key_while_the_vault_keeps_its_items() {
    let vault = Arc::new(FaultyStore::new());
    let region = cluster(7, &vault).await;
    let node = region.node(1);
    fill(node).await;
    let backup = back_up(node, "locked").await;
    vault.set(Fault::Rejects("/meta"));
    vault.deny_deletion("/base/");
    request_copy(node, backup).await;
    eventually("it has objects", async || !vault.names("/watermark").await.is_empty()).await;
    let keys = vault.names_in_copies("/keys").await;
    assert!(!keys.is_empty());

    let id = running(node, Kind::CopyBackup).await.id;
    let is_aborted = || record(node, backup).unwrap().copies.is_empty();
    change(async || cancel_operation(node, &id).await, is_aborted).await;
    eventually("it is aborted", async || is_aborted()).await;
    let check = CopyBackupRequest { backup: backup.0, vault: "far".into(), check_only: true };
    for node in region.nodes.values() {
        let shown = answered(async || node.call(AdminCall::CopyBackup(check.clone())).await).await;
        assert!(Backup::from_json(&shown).unwrap().copying_to.is_empty());
    }
    region.pass(LATE_UPLOADS_MS).await;
    eventually("it is cleaned", async || record(node, backup).unwrap().aborted_copies.is_empty())
        .await;
    assert_eq!(vault.names_in_copies("/keys").await, keys);
    region.stop().await;
}
