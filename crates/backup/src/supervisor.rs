//! Runs a partition's archive tasks while this node is its leader.

use crate::archive::Archive;
use crate::archiving::archiver::{Archiver, ClockSteps};
use crate::archiving::log::LogWriter;
use crate::backups::backup_writer::BackupWriter;
use crate::legacy;
use crate::restore::partition::PartitionRestore;
use crate::restore::restorer::Restorer;
use async_trait::async_trait;
use meridian_archive::Subject;
use meridian_base::BackupId;
use meridian_control::region::{BackupKind, Recovery, RegionState, TableRecord};
use meridian_partition::Consumer;
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_replica::tasks::leader_tasks::{LeaderTask, NextTick};
use meridian_replica::tasks::task::Task;
use meridian_replica::tasks::task_board::TaskReporter;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The delay before tasks that could not be started or stopped are tried again.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Starts and stops the archiver, the backup writers and the restorer of a partition.
pub struct ArchiveSupervisor {
    archive: Arc<Archive>,
    hosted: Arc<HostedPartition>,
    /// The archiver, with the term and the settings of its start, and whether the partition was sealed then.
    archiving: Option<((u64, Recovery, bool), Task)>,
    /// Stands in for the archiver's report while the archiver cannot start.
    unarchived_report: Option<TaskReporter>,
    restoring: Option<(u64, Task)>,
    backing_up: BTreeMap<BackupId, (u64, Task)>,
}

impl ArchiveSupervisor {
    pub fn new(archive: &Arc<Archive>, hosted: &Arc<HostedPartition>) -> Self {
        let archive = Arc::clone(archive);
        let hosted = Arc::clone(hosted);
        ArchiveSupervisor {
            archive,
            hosted,
            archiving: None,
            unarchived_report: None,
            restoring: None,
            backing_up: BTreeMap::new(),
        }
    }

    /// Starts and stops the writers of the backups in progress. Returns false if this must be retried.
    async fn reconcile_backup_writers(&mut self, term: u64, state: &RegionState) -> bool {
        let table = self.hosted.spec.table;
        let user_backups = |state: &RegionState| -> Vec<BackupId> {
            let in_progress = state.backups_in_progress(table);
            let begun = in_progress.filter(|one| one.waits_for().is_none());
            begun.filter(|one| one.kind == BackupKind::User).map(|one| one.id).collect()
        };
        let mut wanted = user_backups(state);
        // The children of a split take over from their sealed parent once the catalog lists them.
        let partition = self.hosted.spec.partition;
        let is_sealed = self.is_sealed();
        let has_part = |id: &BackupId| {
            state.all_backups().get(id).is_some_and(|one| one.parts.contains_key(&partition))
        };
        wanted.retain(|id| !is_sealed && has_part(id));
        self.backing_up.retain(|id, (old, _)| *old == term && wanted.contains(id));
        for backup in &wanted {
            if self.backing_up.contains_key(backup) {
                continue;
            }
            let subject = Subject::Backup(*backup);
            let Some(objects) = self.archive.objects_of(subject) else {
                if self.archive.is_configured() {
                    return false;
                }
                // With recovery enabled, this is repeated until the node has an archive.
                if self.unarchived_report.is_none() {
                    self.warn_unarchived("a backup is pending");
                }
                return true;
            };
            let archive = Arc::clone(&self.archive);
            let hosted = Arc::clone(&self.hosted);
            let backup = *backup;
            let task = BackupWriter { archive, hosted, objects, backup }.start();
            self.backing_up.insert(backup, (term, task));
        }
        let is_wanted = |state: &RegionState| !user_backups(state).is_empty();
        !wanted.is_empty()
            || self.archive.node.drop_consumer(&self.hosted, Consumer::Backup, is_wanted).await
    }

    fn is_sealed(&self) -> bool {
        self.hosted.replica.marks().seal.is_some()
    }

    fn warn_unarchived(&self, reason: &str) {
        tracing::warn!(
            partition = self.hosted.spec.partition.0,
            "{reason}, but this node leads the partition and has no archive: the change log retains \
             the changes"
        );
    }

    /// Shows in the status that recovery is enabled, but that no archiver runs.
    fn report_unarchived(&mut self) {
        let is_configured = self.archive.is_configured();
        if self.unarchived_report.is_none() && !is_configured {
            self.warn_unarchived("point-in-time recovery is enabled");
        }
        let report = self.unarchived_report.get_or_insert_with(|| {
            let report = self.hosted.tasks.begin("archive", "start");
            report.record_preparing();
            report
        });
        if !is_configured {
            report.record_failure("point-in-time recovery is enabled, but the node has no archive");
        }
    }

    /// Starts or stops the archiver. Returns false if this must be retried.
    async fn reconcile_archiver(&mut self, term: u64, table: &TableRecord) -> bool {
        let Some(recovery) = table.own.recovery else {
            self.archiving = None;
            self.unarchived_report = None;
            let id = table.id;
            let has_recovery = |state: &RegionState| {
                state.table_by_id(id).is_some_and(|table| table.own.recovery.is_some())
            };
            return self
                .archive
                .node
                .drop_consumer(&self.hosted, Consumer::Archive, has_recovery)
                .await;
        };
        let start_conditions = (term, recovery, self.is_sealed());
        if self.archiving.as_ref().is_some_and(|(old, _)| *old == start_conditions) {
            return true;
        }
        self.archiving = None;
        let Some(objects) = self.archive.objects_of(Subject::Table(table.id)) else {
            self.report_unarchived();
            return false;
        };
        self.unarchived_report = None;
        let archive = Arc::clone(&self.archive);
        let hosted = Arc::clone(&self.hosted);
        let log = LogWriter { hosted: Arc::clone(&hosted), objects: Arc::clone(&objects) };
        let clock_steps = ClockSteps::default();
        let task = Archiver { archive, hosted, objects, log, recovery, clock_steps }.start();
        self.archiving = Some((start_conditions, task));
        true
    }

    /// Starts or stops the restorer.
    fn reconcile_restorer(&mut self, term: u64, table: &TableRecord) {
        let partition = self.hosted.spec.partition;
        let restore = table.restore.as_ref().filter(|r| r.pending.contains(&partition));
        let Some(restore) = restore else {
            self.restoring = None;
            return;
        };
        if self.restoring.as_ref().is_some_and(|(old, _)| *old == term) {
            return;
        }
        self.restoring = None;
        let archive = Arc::clone(&self.archive);
        let hosted = Arc::clone(&self.hosted);
        let task = if restore.is_bulk {
            let restore =
                PartitionRestore::new(archive, hosted.spec.clone(), restore.source.clone());
            Restorer { restore, hosted }.start()
        } else {
            Task::start_background(legacy::fail_restore(archive, table.id, partition))
        };
        self.restoring = Some((term, task));
    }
}

#[async_trait]
impl LeaderTask for ArchiveSupervisor {
    fn name(&self) -> &'static str {
        "backups"
    }

    /// Starts and stops tasks to match the table's state.
    async fn tick(&mut self, term: Option<u64>) -> Result<NextTick, String> {
        let state = self.archive.node.control.region_state();
        let (Some(term), Some(table)) = (term, state.table_by_id(self.hosted.spec.table)) else {
            self.archiving = None;
            self.restoring = None;
            self.unarchived_report = None;
            self.backing_up.clear();
            return Ok(None);
        };
        let archived = self.reconcile_archiver(term, table).await;
        let backed_up = self.reconcile_backup_writers(term, &state).await;
        self.reconcile_restorer(term, table);
        let is_settled = archived && backed_up;
        Ok((!is_settled).then_some(RETRY_INTERVAL))
    }
}
