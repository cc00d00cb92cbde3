//! Deletes the objects of deleted backups, and expired backups. It runs on the leader of the region
//! group.
//!
//! # Invariants
//!
//! - A backup's record is removed only after its objects have been deleted.
//! - The objects that a backup shares with others or with a history are left to [`super::collection`].
//! - Each vault has its own task, so one that fails or hangs delays only the backups with copies in it.
//!
//! Tested by `cluster_tests/backup/{backups,vaults}.rs`.

use super::collection::Scope;
use super::expirer::collect_table;
use crate::archive::Archive;
use async_trait::async_trait;
use meridian_archive::Subject;
use meridian_base::BackupId;
use meridian_control::region::{BackupCommand, BackupKind, BackupRecord, Command, RegionState};
use meridian_replica::tasks::backoff::Backoff;
use meridian_replica::tasks::leader_tasks::NextTick;
use meridian_replica::tasks::region_tasks::RegionTask;
use meridian_replica::tasks::subtasks::Subtasks;
use meridian_replica::tasks::task::Task;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// Polling interval.
const INTERVAL: Duration = Duration::from_secs(2);
const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// The copies that have been deleted, by backup and vault, until the records of their backups are gone.
#[derive(Clone, Default)]
struct DeletedCopies(Arc<Mutex<BTreeSet<(BackupId, String)>>>);

impl DeletedCopies {
    fn lock(&self) -> MutexGuard<'_, BTreeSet<(BackupId, String)>> {
        self.0.lock().expect("the lock is not poisoned")
    }

    /// Whether a vault still has a copy that is to be deleted with its backup.
    fn is_pending(&self, backup: &BackupRecord, vault: &str) -> bool {
        backup.deleting
            && backup.copies.contains_key(vault)
            && !self.lock().contains(&(backup.id, vault.to_owned()))
    }
}

pub struct Cleaner {
    archive: Arc<Archive>,
    /// The deleted backups whose objects are gone from the archive.
    removed: BTreeSet<BackupId>,
    /// The aborted backups whose objects were deleted once. They are deleted again when no upload can be in flight.
    swept: BTreeSet<BackupId>,
    deleted_copies: DeletedCopies,
    vaults: Subtasks<String>,
}

impl Cleaner {
    pub fn new(archive: Arc<Archive>) -> Self {
        let deleted_copies = DeletedCopies::default();
        let vaults = Subtasks::default();
        Cleaner {
            archive,
            removed: BTreeSet::new(),
            swept: BTreeSet::new(),
            deleted_copies,
            vaults,
        }
    }

    /// Returns the last error; one backup that fails does not delay the others.
    async fn clean(&mut self, state: &RegionState) -> Result<(), String> {
        let mut outcome = Ok(());
        let now_ms = self.archive.node.options.clock.now_ms();
        for backup in state.all_backups().values() {
            let command = if backup.deleting {
                let is_early = backup.awaits_late_uploads(now_ms);
                let done = if is_early { &mut self.swept } else { &mut self.removed };
                if !done.contains(&backup.id)
                    && let Err(error) = remove(&self.archive, backup).await
                {
                    tracing::warn!(backup = backup.id.0, why = %error, "cannot remove a backup's objects yet");
                    outcome = Err(error);
                    continue;
                }
                done.insert(backup.id);
                if is_early
                    || !backup.aborted_copies.is_empty()
                    || backup
                        .copies
                        .keys()
                        .any(|vault| self.deleted_copies.is_pending(backup, vault))
                {
                    continue;
                }
                Command::Backup(BackupCommand::Gone { backup: backup.id })
            } else if backup.expires_ms.is_some_and(|expires_ms| expires_ms < now_ms) {
                Command::Backup(BackupCommand::Delete { backup: backup.id })
            } else {
                continue;
            };
            // If the command is rejected or times out, the next poll retries it.
            let _ = self.archive.node.control.region(&command).await;
        }
        outcome
    }
}

#[async_trait]
impl RegionTask for Cleaner {
    fn timeout(&self) -> Option<Duration> {
        None
    }

    async fn tick(&mut self, _: u64) -> Result<NextTick, String> {
        if !self.archive.is_configured() {
            return Ok(None);
        }
        let state = self.archive.node.control.region_state();
        let backups = state.all_backups();
        self.removed.retain(|id| backups.contains_key(id));
        self.swept.retain(|id| backups.contains_key(id));
        self.deleted_copies.lock().retain(|(id, _)| backups.contains_key(id));
        let vaults = backups.values().filter(|it| it.deleting).flat_map(|it| it.copies.keys());
        self.vaults.reconcile(vaults.cloned(), |vault| {
            let archive = Arc::clone(&self.archive);
            let deleted = self.deleted_copies.clone();
            Task::start(delete_copies(archive, vault.clone(), deleted))
        });
        self.clean(&state).await?;
        Ok(Some(INTERVAL))
    }
}

/// Runs until it is cancelled.
async fn delete_copies(archive: Arc<Archive>, vault: String, deleted: DeletedCopies) {
    let report = archive.node.tasks.begin("backup cleanup", format!("vault {vault}"));
    let mut backoff = Backoff::new(INTERVAL, BACKOFF_MAX);
    loop {
        let state = archive.node.control.region_state();
        let mut outcome = Ok(());
        for backup in state.all_backups().values() {
            if !deleted.is_pending(backup, &vault) {
                continue;
            }
            match archive.delete_copy(&vault, backup).await {
                Ok(_) => {
                    deleted.lock().insert((backup.id, vault.clone()));
                }
                Err(error) => {
                    tracing::warn!(backup = backup.id.0, vault, %error, "cannot delete a copy; retrying");
                    outcome = Err(format!("vault {vault}: {error}"));
                }
            }
        }
        drop(state);
        if outcome.is_ok() {
            backoff.reset();
        }
        report.record_outcome(outcome);
        backoff.wait().await;
    }
}

async fn remove(archive: &Archive, backup: &BackupRecord) -> Result<(), String> {
    if backup.kind == BackupKind::User
        && let Some(objects) = archive.objects_of(Subject::Backup(backup.id))
    {
        objects.delete_backup().await.map_err(|error| error.to_string())?;
    }
    if backup.kind == BackupKind::System {
        collect_table(archive, backup.table, Scope::AllPartitions).await?;
    } else if backup.is_manifest() {
        // The expiry of a new backup must not delete an old history of its table that the cluster keeps.
        let is_held = archive.node.control.global_state().keeps_old_backups();
        let scope = if is_held { Scope::Archived } else { Scope::AllPartitions };
        collect_table(archive, backup.table, scope).await?;
    }
    Ok(())
}
