//! Periodic checks of vaults: whether each node reaches them, and whether they still have the recorded copies.
//!
//! Tested by `cluster_tests/backup/vaults.rs`.

use super::error::VaultError;
use super::verify;
use crate::archive::Archive;
use crate::objects::{ObjectError, as_put};
use futures_util::future::join_all;
use meridian_archive::Subject;
use meridian_base::BackupId;
use meridian_control::region::{ArchiveOwner, BackupRecord, Command, RunCommand};
use meridian_replica::tasks::backoff::Backoff;
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;

const PROBE_INTERVAL: Duration = Duration::from_secs(60);
const AUDIT_INTERVAL: Duration = Duration::from_secs(3600);
const BACKOFF_MIN: Duration = Duration::from_secs(1);

/// Reports the vaults that this node cannot list. Runs until the node stops.
pub async fn watch(node: Arc<Archive>) {
    // A node without an archive, such as a witness, makes no copies.
    if node.is_kept() {
        join_all(node.vault_names().map(|vault| watch_vault(&node, vault))).await;
    }
}

async fn watch_vault(node: &Archive, vault: &str) {
    // The status shows a failing task of this name as a concern.
    let report = node.tasks.begin("backup", format!("vault {vault}"));
    let (mut backoff, mut is_failing) = (Backoff::new(BACKOFF_MIN, PROBE_INTERVAL), false);
    loop {
        match probe(node, vault).await {
            Ok(()) => {
                if std::mem::take(&mut is_failing) {
                    tracing::info!(vault, "a vault is available again");
                }
                report.works(true);
                backoff.reset();
                rt::sleep(PROBE_INTERVAL).await;
            }
            Err(error) => {
                if !std::mem::replace(&mut is_failing, true) {
                    tracing::warn!(vault, %error, "a vault is unavailable; retrying");
                }
                report.fails(format!("vault {vault} is unavailable: {error}"));
                backoff.wait().await;
            }
        }
    }
}

async fn probe(node: &Archive, vault: &str) -> Result<(), VaultError> {
    let cluster = node.own_archive().map(|own| own.cluster).unwrap_or_default();
    node.vault_store(vault)?.folders(&cluster).await.map_err(ObjectError::from)?;
    Ok(())
}

/// Records the copies that a vault has lost or regained. It begins at once, because a new leader may have been restarted
/// with another location for the vault. Runs until it is cancelled.
pub(super) async fn audit(node: Arc<Archive>, vault: String) {
    let mut backoff = Backoff::new(BACKOFF_MIN, PROBE_INTERVAL);
    loop {
        let backups = match backups_to_audit(&node, &vault).await {
            Ok(backups) => backups,
            Err(error) => {
                tracing::warn!(vault, %error, "cannot check the copies in a vault; retrying");
                backoff.wait().await;
                continue;
            }
        };
        for backup in backups {
            // A copy that fails waits for the next round, so that it neither hides the others nor repeats their requests.
            match audit_copy(&node, &vault, backup).await {
                Ok(()) => backoff.reset(),
                Err(error) => {
                    tracing::warn!(vault, backup = backup.0, %error, "cannot check a copy in a vault");
                    backoff.wait().await;
                }
            }
        }
        rt::sleep(AUDIT_INTERVAL).await;
    }
}

/// The backups that have a complete copy according to their records, or any object in the vault.
async fn backups_to_audit(node: &Archive, vault: &str) -> Result<Vec<BackupId>, VaultError> {
    node.vault_store(vault)?;
    let own = node.own_archive().ok_or_else(|| node.unusable(vault))?;
    let stored = node.archived_subjects(&ArchiveOwner { vault: Some(vault.into()), ..own }).await?;
    let is_stored = |it: &BackupRecord| stored.binary_search(&Subject::Backup(it.id)).is_ok();
    let state = node.control.region_state();
    Ok(state.backups().filter(|it| it.is_in(vault) || is_stored(it)).map(|it| it.id).collect())
}

/// Looks only for the meta object of a recorded copy, which takes one request.
async fn audit_copy(node: &Archive, vault: &str, id: BackupId) -> Result<(), VaultError> {
    let backup = node.control.region_state().all_backups().get(&id).cloned();
    let Some(backup) = backup.filter(|it| !it.deleting) else { return Ok(()) };
    let copy = node.copy_in(vault, id)?;
    if backup.is_in(vault) {
        if copy.list("meta").await?.is_empty() {
            node.record_loss(vault, id).await?;
        }
    } else if !backup.copies.contains_key(vault)
        && !backup.aborted_copies.contains_key(vault)
        && as_put(verify(&copy, backup.at_ms).await)?.is_ok()
    {
        // It was forgotten while the vault only seemed empty, as a mount point without its mount does.
        tracing::info!(vault, backup = id.0, "a vault has the copy of a backup again");
        let command = Command::Run(RunCommand::Copy { backup: id, vault: vault.to_owned() });
        node.propose_to_region(&command).await?;
    }
    Ok(())
}
