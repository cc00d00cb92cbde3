//! Copies backups to vaults. It runs on the leader of the region group, with one task for each vault.
//!
//! # Invariants
//!
//! - The objects of a copy depend only on the backup, so an attempt continues where any earlier one stopped.
//! - Every object is authenticated as it is read, so damage in the archive never reaches a vault.
//! - Nothing is copied while objects of an aborted copy may remain, because their data key may already be deleted.
//! - One task copies to a vault and cleans it in turn, so a deletion never overlaps the next copy of its backup.
//!
//! Tested by `cluster_tests/backup/vaults.rs` and `cluster_tests/cancellation`.

use super::error::VaultError;
use super::{Deletion, checks, holds_items, unreadable_objects, verify};
use crate::archive::Archive;
use crate::objects::{OBJECT_BYTES, ObjectError};
use crate::restore::reading::backup_objects;
use async_trait::async_trait;
use futures_util::{StreamExt, TryStreamExt, stream};
use meridian_archive::{ObjectName, Subject, TableMeta, Watermark};
use meridian_base::BackupId;
use meridian_control::copy_origin::CopyOrigin;
use meridian_control::region::{BackupRecord, Command, RegionState, RunCommand};
use meridian_replica::tasks::backoff::Backoff;
use meridian_replica::tasks::leader_tasks::NextTick;
use meridian_replica::tasks::region_tasks::RegionTask;
use meridian_replica::tasks::subtasks::Subtasks;
use meridian_replica::tasks::task::Task;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(60);
const COPIES_AT_ONCE: usize = 2;
const OBJECTS_AT_ONCE: usize = 2;

#[derive(Debug, thiserror::Error)]
enum CopyError {
    #[error("reading the backup from the archive failed: {0}")]
    Archive(ObjectError),
    #[error("writing to the vault failed: {0}")]
    Vault(#[from] ObjectError),
    #[error("the vault's copy cannot be restored: {0}")]
    Incomplete(ObjectError),
    #[error(transparent)]
    Unusable(#[from] VaultError),
    #[error("node {0}, which leads the region, has no archive in its configuration")]
    NoArchive(u64),
}

fn pending_copies(state: &RegionState) -> impl Iterator<Item = (&String, &BackupRecord)> {
    state.backups().filter(|backup| backup.is_available()).flat_map(|backup| {
        let incomplete = backup.copies.iter().filter(|(_, copy)| !copy.is_complete);
        let ready =
            incomplete.filter(move |(vault, _)| !backup.aborted_copies.contains_key(*vault));
        ready.map(move |(vault, _)| (vault, backup))
    })
}

pub struct Copier {
    archive: Arc<Archive>,
    vaults: Subtasks<String>,
    audits: Subtasks<String>,
}

impl Copier {
    pub fn new(archive: Arc<Archive>) -> Self {
        Copier { archive, vaults: Subtasks::default(), audits: Subtasks::default() }
    }
}

#[async_trait]
impl RegionTask for Copier {
    async fn tick(&mut self, _: u64) -> Result<NextTick, String> {
        let state = self.archive.node.control.region_state();
        let aborted = state.all_backups().values().flat_map(|it| it.aborted_copies.keys());
        let wanted = pending_copies(&state).map(|(vault, _)| vault).chain(aborted).cloned();
        self.vaults.reconcile(wanted, |vault| {
            Task::start_background(run_vault(Arc::clone(&self.archive), vault.clone()))
        });
        if self.archive.node.control.global_state().is_supported() {
            self.audits.start_missing(self.archive.vault_names().map(str::to_owned), |vault| {
                Task::start_background(checks::audit(Arc::clone(&self.archive), vault.clone()))
            });
        }
        Ok(Some(POLL_INTERVAL))
    }
}

async fn run_vault(archive: Arc<Archive>, vault: String) {
    let mut backoff = Backoff::new(POLL_INTERVAL, BACKOFF_MAX);
    let mut swept = BTreeMap::new();
    loop {
        let is_clean = clean_aborted_copies(&archive, &vault, &mut swept).await;
        let state = archive.node.control.region_state();
        let own = pending_copies(&state).filter(|(name, _)| **name == vault);
        let mut backups: Vec<BackupRecord> = own.map(|(_, backup)| backup.clone()).collect();
        drop(state);
        // After an outage, the newest backups matter most.
        backups.reverse();
        let attempts = stream::iter(backups).map(|backup| attempt(&archive, &vault, backup));
        let outcomes: Vec<bool> = attempts.buffer_unordered(COPIES_AT_ONCE).boxed().collect().await;
        if is_clean && outcomes.iter().all(|is_copied| *is_copied) {
            backoff.reset();
        }
        backoff.wait().await;
    }
}

/// Deletes the objects of aborted copies immediately, and again when no upload can be in flight. `swept` holds those
/// that were deleted once, with the time of their second deletion. Returns whether every deletion succeeded.
async fn clean_aborted_copies(
    archive: &Archive,
    vault: &str,
    swept: &mut BTreeMap<BackupId, u64>,
) -> bool {
    let state = archive.node.control.region_state();
    let mut is_clean = true;
    swept.retain(|id, _| state.all_backups().contains_key(id));
    for backup in state.all_backups().values() {
        let Some(&quiet_ms) = backup.aborted_copies.get(vault) else { continue };
        let is_early = archive.node.options.clock.now_ms() < quiet_ms;
        if is_early && swept.get(&backup.id) == Some(&quiet_ms) {
            continue;
        }
        let outcome = if is_early {
            archive.delete_copy(vault, backup).await.map(|_| _ = swept.insert(backup.id, quiet_ms))
        } else {
            finish_cleaning(archive, vault, backup, quiet_ms).await
        };
        if let Err(error) = outcome {
            tracing::warn!(backup = backup.id.0, vault, %error, "cannot delete an aborted copy; retrying");
            is_clean = false;
        }
    }
    is_clean
}

async fn finish_cleaning(
    archive: &Archive,
    vault: &str,
    record: &BackupRecord,
    quiet_ms: u64,
) -> Result<(), VaultError> {
    let backup = record.id;
    if archive.delete_copy(vault, record).await? == Deletion::FoundComplete && !record.deleting {
        tracing::info!(backup = backup.0, vault, "an aborted copy is kept, because it is complete");
        let command = Command::Run(RunCommand::Copy { backup, vault: vault.to_owned() });
        archive.node.propose_to_region(&command).await?;
    }
    let cleaned = RunCommand::CopyCleaned { backup, vault: vault.to_owned(), quiet_ms };
    Ok(archive.node.propose_to_region(&Command::Run(cleaned)).await?)
}

async fn attempt(archive: &Archive, vault: &str, backup: BackupRecord) -> bool {
    let _attempt = archive.copy_attempts.begin(vault, backup.id);
    let mut state = archive.node.control.watch_region();
    let is_withdrawn = |state: &Arc<RegionState>| {
        let record = state.all_backups().get(&backup.id);
        record.is_none_or(|it| {
            it.deleting || !it.copies.contains_key(vault) || it.aborted_copies.contains_key(vault)
        })
    };
    let outcome = tokio::select! {
        biased;
        _ = async { state.wait_for(is_withdrawn).await.is_ok() } => return true,
        outcome = copy(archive, vault, &backup) => outcome,
    };
    let is_first_failure = backup.copies.get(vault).is_some_and(|copy| copy.error.is_none());
    if let Err(CopyError::Archive(ObjectError::Archive(error))) = &outcome
        && is_first_failure
    {
        archive.report_damage(error).await;
    }
    let id = backup.id;
    let error = outcome.err().map(|error| error.to_string());
    match &error {
        None => tracing::info!(backup = id.0, vault, "a backup was copied"),
        Some(error) => {
            tracing::warn!(
                backup = id.0,
                vault,
                why = error,
                "copying a backup failed and will be retried"
            );
            metrics::counter!("meridian_backup_failures_total").increment(1);
            // Messages differ in their request ids, and repeating them would only fill the region's log.
            if !is_first_failure {
                return false;
            }
        }
    }
    let is_copied = error.is_none();
    let command = Command::Run(RunCommand::Copied { backup: id, vault: vault.to_owned(), error });
    archive.node.propose_to_region(&command).await.is_ok() && is_copied
}

async fn copy(archive: &Archive, vault: &str, backup: &BackupRecord) -> Result<(), CopyError> {
    let source = archive.objects_of(Subject::Backup(backup.id));
    let source = source.ok_or(CopyError::NoArchive(archive.node.id().0))?;
    let target = archive.objects_of_copy(vault, backup.id)?;
    let bulk = archive
        .objects_of_copy(vault, backup.id)?
        .with_storage_class(archive.storage_class_of(vault));
    let mut stored = BTreeSet::from_iter(target.list("").await?);
    let meta_name = ObjectName::Meta { at_ms: backup.at_ms };
    if stored.contains(&meta_name) && verify(&target, backup.at_ms).await.is_ok() {
        return Ok(());
    }
    let found = backup_objects(&source, backup.at_ms).await.map_err(CopyError::Archive)?;
    let (meta, parts) =
        found.ok_or_else(|| CopyError::Archive(source.missing_object_error(&meta_name)))?;
    // This creates the data key in the default storage class, before `bulk` looks for one.
    target.seal(&meta_name, Vec::new()).await?;
    let unreadable = unreadable_objects(&target).await?;
    stored.retain(|name| !unreadable.contains(name));

    let mut names: Vec<ObjectName> = parts.iter().flat_map(|part| &part.names).copied().collect();
    let wanted: Vec<ObjectName> =
        names.iter().filter(|name| !stored.contains(name)).copied().collect();
    let source = &source;
    let target = &target;
    let bulk = &bulk;
    let copied = stream::iter(wanted).map(|name| async move {
        let plain =
            source.get_required_bulk(&name, OBJECT_BYTES).await.map_err(CopyError::Archive)?;
        let bytes = if holds_items(&name) { bulk } else { target }.put(&name, plain).await?;
        metrics::counter!("meridian_vault_bytes_total").increment(bytes);
        Ok::<(), CopyError>(())
    });
    copied.buffer_unordered(OBJECTS_AT_ONCE).boxed().try_collect::<()>().await?;
    for part in &parts {
        // Without the backup's record, the watermarks are what identifies its point in time.
        let watermark = Watermark { commit_ms: backup.at_ms, ..part.watermark };
        let name = ObjectName::Watermark { partition: watermark.partition };
        if !stored.contains(&name) {
            target.put(&name, watermark.encode()).await?;
        }
        names.push(name);
    }

    let stored = BTreeSet::from_iter(target.list("").await?);
    if let Some(name) = names.iter().find(|name| !stored.contains(name)) {
        return Err(target.missing_object_error(name).into());
    }
    if !stored.contains(&meta_name) || unreadable.contains(&meta_name) {
        let local_settings = CopyOrigin::of(backup).add_to_settings(meta.local_settings.clone());
        target
            .put(&meta_name, TableMeta { at_ms: backup.at_ms, local_settings, ..meta }.encode())
            .await?;
    }
    verify(target, backup.at_ms).await.map_err(CopyError::Incomplete)
}
