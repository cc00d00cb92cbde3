//! Periodic checks of vaults: whether each node reaches them, and whether they still have the recorded copies.
//!
//! Tested by `cluster_tests/backup/vaults.rs`.

use super::error::VaultError;
use super::{is_complete, verify};
use crate::archive::Archive;
use crate::objects::{ObjectError, separate_damage};
use futures_util::future::join_all;
use meridian_archive::{ObjectName, Subject};
use meridian_base::BackupId;
use meridian_control::region::{ArchiveOwner, BackupRecord, Command, RunCommand};
use meridian_replica::tasks::backoff::Backoff;
use meridian_runtime as rt;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::time::Duration;

const PROBE_INTERVAL: Duration = Duration::from_secs(60);
const AUDIT_INTERVAL: Duration = Duration::from_secs(3600);
const BACKOFF_MIN: Duration = Duration::from_secs(1);

/// Reports the vaults that this node cannot list. Runs until the node stops.
pub async fn watch(archive: Arc<Archive>) {
    // A node without an archive, such as a witness, makes no copies.
    if archive.is_configured() {
        join_all(archive.vault_names().map(|vault| watch_vault(&archive, vault))).await;
    }
}

async fn watch_vault(archive: &Archive, vault: &str) {
    // The status shows a failing task of this name as a concern.
    let report = archive.node.tasks.begin("backup", format!("vault {vault}"));
    let mut backoff = Backoff::new(BACKOFF_MIN, PROBE_INTERVAL);
    let mut is_failing = false;
    loop {
        match probe(archive, vault).await {
            Ok(()) => {
                if std::mem::take(&mut is_failing) {
                    tracing::info!(vault, "a vault is available again");
                }
                report.record_success(true);
                backoff.reset();
                rt::sleep(PROBE_INTERVAL).await;
            }
            Err(error) => {
                if !std::mem::replace(&mut is_failing, true) {
                    tracing::warn!(vault, %error, "a vault is unavailable; retrying");
                }
                report.record_failure(format!("vault {vault} is unavailable: {error}"));
                backoff.wait().await;
            }
        }
    }
}

async fn probe(archive: &Archive, vault: &str) -> Result<(), VaultError> {
    let cluster = archive.own_archive().map(|own| own.cluster).unwrap_or_default();
    archive.vault_store(vault)?.folders(&cluster).await.map_err(ObjectError::from)?;
    Ok(())
}

/// Records the copies that a vault has lost or regained. The first audit runs immediately, because a new leader may
/// have been restarted with another location for the vault. Runs until it is cancelled.
pub(super) async fn audit(archive: Arc<Archive>, vault: String) {
    let mut backoff = Backoff::new(BACKOFF_MIN, PROBE_INTERVAL);
    let mut verified: BTreeMap<BackupId, u64> = BTreeMap::new();
    loop {
        let backups = match backups_to_audit(&archive, &vault).await {
            Ok(backups) => backups,
            Err(error) => {
                tracing::warn!(vault, %error, "cannot check the copies in a vault; retrying");
                backoff.wait().await;
                continue;
            }
        };
        let earlier = std::mem::take(&mut verified);
        for backup in backups {
            // A copy that fails waits for the next round, so that it neither hides the others nor repeats their requests.
            match audit_copy(&archive, &vault, backup, earlier.get(&backup).copied()).await {
                Ok(digest) => {
                    verified.extend(digest.map(|digest| (backup, digest)));
                    backoff.reset();
                }
                Err(error) => {
                    tracing::warn!(vault, backup = backup.0, %error, "cannot check a copy in a vault");
                    backoff.wait().await;
                }
            }
        }
        let _ = rt::timeout(AUDIT_INTERVAL, await_emptied(&archive, &vault)).await;
    }
}

/// Returns when the vault lacks its oldest copy, as it does after it was emptied. Each look costs one request.
async fn await_emptied(archive: &Archive, vault: &str) {
    loop {
        rt::sleep(PROBE_INTERVAL).await;
        let oldest = archive
            .node
            .control
            .region_state()
            .backups()
            .find(|it| it.is_in(vault))
            .map(|it| it.id);
        // The probe reports a vault that is unavailable.
        if let Some(oldest) = oldest
            && let Ok(copy) = archive.objects_of_copy(vault, oldest)
            && copy.list("meta").await.is_ok_and(|names| names.is_empty())
        {
            return;
        }
    }
}

/// The backups that have a complete copy according to their records, or any object in the vault.
async fn backups_to_audit(archive: &Archive, vault: &str) -> Result<Vec<BackupId>, VaultError> {
    archive.vault_store(vault)?;
    let own = archive.own_archive().ok_or_else(|| archive.unusable_vault_error(vault))?;
    let stored =
        archive.archived_subjects(&ArchiveOwner { vault: Some(vault.into()), ..own }).await?;
    let is_stored = |it: &BackupRecord| stored.binary_search(&Subject::Backup(it.id)).is_ok();
    let state = archive.node.control.region_state();
    Ok(state.backups().filter(|it| it.is_in(vault) || is_stored(it)).map(|it| it.id).collect())
}

/// Returns the digest of a recorded copy's listing if the copy is complete. With that digest as `verified`, the next
/// audit of an unchanged copy takes only one listing.
async fn audit_copy(
    archive: &Archive,
    vault: &str,
    id: BackupId,
    verified: Option<u64>,
) -> Result<Option<u64>, VaultError> {
    let backup = archive.node.control.region_state().all_backups().get(&id).cloned();
    let Some(backup) = backup.filter(|it| !it.deleting) else { return Ok(None) };
    let copy = archive.objects_of_copy(vault, id)?;
    if backup.is_in(vault) {
        let digest = digest_of(&copy.list("").await?);
        if verified == Some(digest) || is_complete(&copy, backup.at_ms).await? {
            return Ok(Some(digest));
        }
        archive.record_loss(vault, id).await?;
    } else if !backup.copies.contains_key(vault)
        && !backup.aborted_copies.contains_key(vault)
        && separate_damage(verify(&copy, backup.at_ms).await)?.is_ok()
    {
        // The copy was recorded as lost while the vault only appeared empty, for example while unmounted.
        tracing::info!(vault, backup = id.0, "a vault has the copy of a backup again");
        let command = Command::Run(RunCommand::Copy { backup: id, vault: vault.to_owned() });
        archive.node.propose_to_region(&command).await?;
    }
    Ok(None)
}

fn digest_of(names: &[ObjectName]) -> u64 {
    let mut hasher = DefaultHasher::new();
    for name in names {
        name.to_string().hash(&mut hasher);
    }
    hasher.finish()
}
