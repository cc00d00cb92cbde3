//! Writes one partition's part of a full backup while the local replica is the leader.
//!
//! The items are copied from one view of the current state. The view's time is reported
//! immediately, so that the backup's point in time is known while items are still being copied. The
//! change log is then copied up to that point. A later leader continues from what is in the store,
//! or opens its own view.
//!
//! # Invariants
//!
//! - The change log is retained from before the view is opened until the backup is available.
//! - A partition counts as covered only once its entire part of the backup has been read back.
//! - The meta object lists exactly the partitions that take part. No split begins during a backup, and a
//!   partition that retains its change log for one is not sealed.
//!
//! Tested by `cluster_tests/backup/backups.rs` and `cluster_tests/backup/store_faults.rs`.

use crate::archive::Archive;
use crate::archiving::base_backup::BaseBackupView;
use crate::archiving::log::{Interrupted, LogWriter};
use crate::archiving::readback::{give_up_base, read_base, repair_log};
use crate::objects::{ObjectError, Objects, as_put, note_damaged};
use crate::restore::reading::{Reached, stored};
use meridian_archive::{BaseBackupEnd, ObjectName, TableMeta, Watermark};
use meridian_base::{BackupId, PartitionId, Position};
use meridian_control::region::{BackupCommand, BackupRecord, Command, ManifestStep, RegionState};
use meridian_control::stored::Stored;
use meridian_partition::Consumer;
use meridian_replica::control::control_client::ProposalError;
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_replica::refused::Refused;
use meridian_replica::tasks::attempts::Retries;
use meridian_replica::tasks::task::Task;
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;

/// Initial and maximum backoff after a failure.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(5);
/// Interval between checks for whether the backup's point in time has passed.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Takes one partition's part of one backup.
pub struct BackupWriter {
    pub node: Arc<Archive>,
    pub hosted: Arc<HostedPartition>,
    pub objects: Arc<Objects>,
    pub backup: BackupId,
}

impl BackupWriter {
    /// Starts to take it; ends with the task.
    pub fn start(self) -> Task {
        Task::start_background(self.run())
    }

    async fn run(self) {
        let report = self.hosted.tasks.begin("backup", self.backup.0);
        let mut retries = Retries::new(report, BACKOFF_MIN, BACKOFF_MAX);
        while let Err(why) = retries.attempt(self.attempt()).await {
            let (backup, partition) = (self.backup.0, self.hosted.spec.partition.0);
            tracing::warn!(backup, partition, %why, "a backup failed and will be retried");
            metrics::counter!("meridian_backup_failures_total").increment(1);
            retries.wait().await;
        }
    }

    /// The backup, as long as it is being taken.
    fn record(&self) -> Option<BackupRecord> {
        let state = self.node.control.region_state();
        state.all_backups().get(&self.backup).filter(|one| !one.is_available()).cloned()
    }

    async fn attempt(&self) -> Result<(), Interrupted> {
        self.await_full_backup().await?;
        let Some(record) = self.record() else { return Ok(()) };
        let cursor = self.hosted.ensure_consumer(Consumer::Backup).await?;
        let mut reached = self.base(&record, cursor).await?;
        self.read_back(reached.base).await?;
        let log =
            LogWriter { hosted: Arc::clone(&self.hosted), objects: Arc::clone(&self.objects) };
        let mut state = self.node.control.watch_region();
        loop {
            // Mark before reading, so that any later update counts as a change.
            state.mark_unchanged();
            let Some(record) = self.record() else { return Ok(()) };
            let partition = self.hosted.spec.partition;
            let covered_ms = record.parts.get(&partition).map_or(0, |part| part.covered_ms);
            let Some(moment_ms) = record.moment_ms().filter(|at_ms| *at_ms > covered_ms) else {
                // Another partition has to begin, or to get as far.
                let _ = state.changed().await;
                continue;
            };
            let closed = self.hosted.close_commit_time().await?;
            while reached.archived < closed.position {
                let put = log.put_segment(reached.archived).await?;
                reached.archived = put.last;
                reached.segments.push(put.name);
            }
            if closed.commit_ms < moment_ms || !self.is_kept(&record, &log, &mut reached).await? {
                rt::sleep(POLL_INTERVAL).await;
                continue;
            }
            // That may have taken long: whoever leads now may have put a later one.
            self.hosted.close_commit_time().await?;
            log.put_watermark(reached.archived, closed.commit_ms).await?;
            let watermark =
                Watermark { partition, position: reached.archived, commit_ms: closed.commit_ms };
            if as_put(self.objects.watermark(partition).await)?.ok().flatten() != Some(watermark) {
                rt::sleep(POLL_INTERVAL).await;
                continue;
            }
            let (backup, covered_ms) = (self.backup, closed.commit_ms);
            self.report(BackupCommand::Covered { backup, partition, covered_ms }).await?;
        }
    }

    /// For a manifest, reports only the time of the last commit, and then waits in case it becomes a full backup.
    async fn await_full_backup(&self) -> Result<(), Interrupted> {
        let (backup, partition) = (self.backup, self.hosted.spec.partition);
        let Some(record) = self.record().filter(BackupRecord::is_manifest) else { return Ok(()) };
        if record.parts.get(&partition).is_some_and(|part| part.based_ms.is_none()) {
            self.hosted.close_commit_time().await?;
            let committed_ms = self.hosted.replica.header().committed_ms;
            let step = ManifestStep::Begun { partition, committed_ms };
            match self.report(BackupCommand::Manifest { backup, step }).await {
                Ok(()) | Err(Interrupted::Control(ProposalError::Refused(_))) => {}
                Err(error) => return Err(error),
            }
        }
        let mut state = self.node.control.watch_region();
        let is_full = |state: &Arc<RegionState>| {
            state.all_backups().get(&backup).is_some_and(|record| !record.is_manifest())
        };
        state.wait_for(is_full).await.map(drop).map_err(|_| Refused::Retry.into())
    }

    /// Reads the items back. They are there only as they are now: where they are not as they were put, they
    /// are given up, and the next attempt takes them.
    async fn read_back(&self, base: BaseBackupEnd) -> Result<(), Interrupted> {
        let Some(wrong) = read_base(&self.objects, base).await? else { return Ok(()) };
        note_damaged(&wrong);
        give_up_base(&self.objects, base).await?;
        Err(ObjectError::from(wrong).into())
    }

    /// Reads back the objects of the backup other than the items and the watermark, and uploads
    /// missing or damaged ones again. Returns true if all were intact.
    async fn is_kept(
        &self,
        record: &BackupRecord,
        log: &LogWriter,
        reached: &mut Reached,
    ) -> Result<bool, Interrupted> {
        let Reached { base, archived, segments, .. } = reached;
        let has_log = repair_log(log, segments, base.position, *archived).await?;
        let wrong = self.objects.keep_keys().await?;
        wrong.iter().for_each(note_damaged);
        Ok(self.describe(record).await? && has_log && wrong.is_none())
    }

    async fn report(&self, command: BackupCommand) -> Result<(), Interrupted> {
        self.node.propose_to_region(&Command::Backup(command)).await.map_err(Interrupted::Control)
    }

    async fn report_base_backup(&self, end: BaseBackupEnd) -> Result<(), Interrupted> {
        let (backup, partition) = (self.backup, self.hosted.spec.partition);
        self.report(BackupCommand::Based { backup, partition, based_ms: end.commit_ms }).await
    }

    /// Takes the items, unless they are there as of the `cursor` or later: a leader that did not know of the
    /// backup yet may have let go what came before it. Tells what there is.
    async fn base(&self, record: &BackupRecord, cursor: Position) -> Result<Reached, Interrupted> {
        let partition = self.hosted.spec.partition;
        let begun = record.parts.get(&partition).is_some_and(|part| part.based_ms.is_some());
        if begun
            && let Some(found) = stored(&self.objects, partition, cursor, None).await?
            && found.base.position >= cursor
        {
            self.report_base_backup(found.base).await?;
            return Ok(found);
        }
        // Before all else, since the request waits for it.
        let view = BaseBackupView::open(&self.hosted).await?;
        self.report_base_backup(view.end).await?;
        self.describe(record).await?;
        let base = view.store(&self.hosted, &self.objects).await?;
        Ok(Reached::starting_with(base))
    }

    /// Stores what the table is, and tells whether that was there already.
    async fn describe(&self, record: &BackupRecord) -> Result<bool, Interrupted> {
        match self.objects.last_meta().await? {
            Some((_, Ok(_))) => return Ok(true),
            Some((_, Err(damaged))) => note_damaged(&damaged),
            None => {}
        }
        let state = self.node.control.region_state();
        // It does not go while a backup of it is taken.
        let Some(table) = state.table_by_id(record.table) else { return Ok(true) };
        // The children of a partition that is being split may yet take its place, unless it has begun its part.
        let is_final = |id: &PartitionId| {
            record.parts.get(id).is_some_and(|part| part.based_ms.is_some())
                || !table.splits.contains_key(id)
        };
        if !table.partitions.iter().all(is_final) {
            return Ok(false);
        }
        let meta = TableMeta {
            at_ms: record.created_ms,
            name: record.table_name.clone(),
            definition: record.definition.encode(),
            // A backup has no history.
            lineage_ms: None,
            ..self.node.table_meta(&state, table)
        };
        let name = ObjectName::Meta { at_ms: record.created_ms };
        self.objects.put(&name, meta.encode()).await?;
        Ok(false)
    }
}
