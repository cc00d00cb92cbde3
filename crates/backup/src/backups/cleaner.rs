//! Deletes the objects of deleted backups, and expired backups. It runs on the leader of the region
//! group.
//!
//! # Invariants
//!
//! - A backup's record is removed only after its objects have been deleted.
//! - A table's history is deleted only together with the last backup of the deleted table, and
//!   never while a table with that id exists, because a re-added replica reuses its id.
//!
//! Tested by `cluster_tests/backup/backups.rs`.

use crate::archive::{Archive, backup_subject};
use crate::objects::ObjectError;
use async_trait::async_trait;
use meridian_archive::Subject;
use meridian_control::region::{BackupCommand, BackupRecord, Command};
use meridian_replica::tasks::leader_tasks::Next;
use meridian_replica::tasks::region_tasks::RegionTask;
use std::sync::Arc;
use std::time::Duration;

/// Polling interval.
const INTERVAL: Duration = Duration::from_secs(2);

pub struct Cleaner {
    node: Arc<Archive>,
}

impl Cleaner {
    pub fn new(node: Arc<Archive>) -> Self {
        Cleaner { node }
    }
}

#[async_trait]
impl RegionTask for Cleaner {
    fn timeout(&self) -> Option<Duration> {
        None
    }

    async fn tick(&mut self, _: u64) -> Result<Next, String> {
        if !self.node.is_kept() {
            return Ok(None);
        }
        clean(&self.node).await.map_err(|error| error.to_string())?;
        Ok(Some(INTERVAL))
    }
}

/// Returns the last error; one backup that fails does not delay the others.
async fn clean(node: &Archive) -> Result<(), ObjectError> {
    let mut outcome = Ok(());
    let state = node.control.region_state();
    let now_ms = node.options.clock.now_ms();
    for backup in state.all_backups().values() {
        let command = if backup.deleting {
            if let Err(why) = remove(node, backup).await {
                tracing::warn!(backup = backup.id.0, %why, "cannot remove a backup's objects yet");
                outcome = Err(why);
                continue;
            }
            Command::Backup(BackupCommand::Gone { backup: backup.id })
        } else if backup.expires_ms.is_some_and(|expires_ms| expires_ms < now_ms) {
            Command::Backup(BackupCommand::Delete { backup: backup.id })
        } else {
            continue;
        };
        // If the command is rejected or times out, the next poll retries it.
        let _ = node.control.region(&command).await;
    }
    outcome
}

async fn remove(node: &Archive, backup: &BackupRecord) -> Result<(), ObjectError> {
    let (subject, state) = (backup_subject(backup), node.control.region_state());
    let needs = |other: &BackupRecord| !other.deleting && backup_subject(other) == subject;
    let is_needed = match subject {
        Subject::Table(table) => {
            state.table_by_id(table).is_some() || state.all_backups().values().any(needs)
        }
        Subject::Backup(_) => false,
    };
    if let Some(objects) = node.objects_of(subject).filter(|_| !is_needed) {
        objects.delete_all().await?;
    }
    for vault in backup.copies.keys() {
        node.delete_copy(vault, backup.id).await?;
    }
    Ok(())
}
