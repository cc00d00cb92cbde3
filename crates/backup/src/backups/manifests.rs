//! Completes the backups that share the archive's objects, on the leader of the region group.
//!
//! Tested by `cluster_tests/backup/manifests.rs`.

use super::manifest_writer::{ManifestError, ManifestWriter};
use crate::archive::Archive;
use async_trait::async_trait;
use meridian_archive::Subject;
use meridian_base::BackupId;
use meridian_control::region::{
    BackupCommand, BackupRecord, Command, ManifestStep, RegionState, ScrubFinding,
};
use meridian_replica::tasks::attempts::Retries;
use meridian_replica::tasks::leader_tasks::NextTick;
use meridian_replica::tasks::region_tasks::{RegionTask, TickTrigger};
use meridian_replica::tasks::subtasks::Subtasks;
use meridian_replica::tasks::task::Task;
use std::sync::Arc;
use std::time::Duration;

const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(5);

pub struct Manifests {
    archive: Arc<Archive>,
    writers: Subtasks<BackupId>,
}

impl Manifests {
    pub fn new(archive: Arc<Archive>) -> Self {
        Manifests { archive, writers: Subtasks::default() }
    }
}

/// Whether a shared backup has stopped waiting for archivers, so that its manifest can be written or abandoned.
fn is_due(state: &RegionState, backup: &BackupRecord) -> bool {
    let is_unarchived =
        || state.table_by_id(backup.table).is_some_and(|it| it.own.recovery.is_none());
    let is_decided = || backup.is_verified() || backup.was_damaged_in_progress() || is_unarchived();
    backup.is_manifest() && !backup.is_available() && is_decided()
}

#[async_trait]
impl RegionTask for Manifests {
    fn follows(&self) -> TickTrigger {
        TickTrigger::Region
    }

    async fn tick(&mut self, term: u64) -> Result<NextTick, String> {
        let state = self.archive.node.control.region_state();
        let due = Vec::from_iter(state.backups().filter(|it| is_due(&state, it)).map(|it| it.id));
        let next = (!due.is_empty()).then_some(BACKOFF_MAX);
        self.writers
            .reconcile(due, |id| Task::start_background(run(Arc::clone(&self.archive), term, *id)));
        Ok(next)
    }
}

async fn run(archive: Arc<Archive>, term: u64, backup: BackupId) {
    let mut retries =
        Retries::new(archive.node.tasks.begin("backup", backup.0), BACKOFF_MIN, BACKOFF_MAX);
    while let Err(error) = retries.attempt(attempt(&archive, term, backup)).await {
        tracing::warn!(
            backup = backup.0,
            why = error,
            "cannot store the manifest of a backup; retrying"
        );
        metrics::counter!("meridian_backup_failures_total").increment(1);
        retries.wait().await;
    }
}

async fn attempt(archive: &Archive, term: u64, id: BackupId) -> Result<(), String> {
    let state = archive.node.control.region_state();
    let Some(backup) = state.all_backups().get(&id).filter(|it| is_due(&state, it)) else {
        return Ok(());
    };
    let step = match write(archive, term, &state, backup).await {
        Ok(()) => ManifestStep::Stored,
        Err(ManifestError::Object(error)) => return Err(error.to_string()),
        Err(reason) => {
            if let ManifestError::Damaged { partition, base_min, .. } = reason {
                let finding = ScrubFinding::Suspected { base_min };
                archive
                    .record_finding(backup.table, partition, finding)
                    .await
                    .map_err(|it| it.to_string())?;
            }
            // An earlier attempt may have left its marker.
            if let Some(objects) = archive.objects_of(Subject::Table(backup.table)) {
                objects
                    .delete_pending_markers(id, term)
                    .await
                    .map_err(|error| error.to_string())?;
            }
            tracing::info!(backup = id.0, %reason, "a backup cannot share the archive, and copies its table instead");
            ManifestStep::CopyInFull
        }
    };
    let command = Command::Backup(BackupCommand::Manifest { backup: id, step });
    archive.node.propose_in_term(term, &command).await.map_err(|error| error.to_string())
}

async fn write(
    archive: &Archive,
    term: u64,
    state: &RegionState,
    backup: &BackupRecord,
) -> Result<(), ManifestError> {
    let unsuitable_error = |reason: &str| ManifestError::Unsuitable(reason.to_owned());
    let table = state.table_by_id(backup.table).filter(|_| !backup.was_damaged_in_progress());
    let table = table.ok_or_else(|| unsuitable_error("the table's history is damaged"))?;
    let record = backup.manifest.as_ref().filter(|_| backup.is_verified());
    let record = record.ok_or_else(|| unsuitable_error("point-in-time recovery was disabled"))?;
    let objects = archive.objects_of(Subject::Table(table.id));
    let objects =
        objects.ok_or_else(|| unsuitable_error("the leader of the region has no archive"))?;
    let meta = archive.backup_meta(state, table, backup);
    let verified = &record.verified;
    let damage = &table.archive_damage;
    let objects = &*objects;
    let table = table.id;
    let backup = backup.id;
    ManifestWriter { objects, table, backup, term, meta, verified, damage }.write().await
}
