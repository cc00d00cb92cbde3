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
use crate::archiving::readback::{discard_damaged_base, repair_log, verify_base_backup};
use crate::objects::{ObjectError, Objects, log_damage, separate_damage};
use crate::restore::reading::{StoredHistory, find_stored_history};
use meridian_archive::{BaseBackupEnd, ObjectName, TableMeta, Watermark};
use meridian_base::{BackupId, PartitionId, Position};
use meridian_control::region::{BackupCommand, BackupRecord, Command, ManifestStep, RegionState};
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
    pub archive: Arc<Archive>,
    pub hosted: Arc<HostedPartition>,
    pub objects: Arc<Objects>,
    pub backup: BackupId,
}

impl BackupWriter {
    /// Writes the backup until it is complete or the returned task is dropped.
    pub fn start(self) -> Task {
        Task::start_background(self.run())
    }

    async fn run(self) {
        let report = self.hosted.tasks.begin("backup", self.backup.0);
        let mut retries = Retries::new(report, BACKOFF_MIN, BACKOFF_MAX);
        while let Err(error) = retries.attempt(self.attempt()).await {
            let backup = self.backup.0;
            let partition = self.hosted.spec.partition.0;
            tracing::warn!(backup, partition, why = %error, "a backup failed and will be retried");
            metrics::counter!("meridian_backup_failures_total").increment(1);
            retries.wait().await;
        }
    }

    /// The backup, as long as it is being taken.
    fn record<'s>(&self, state: &'s RegionState) -> Option<&'s BackupRecord> {
        state.all_backups().get(&self.backup).filter(|one| !one.is_available())
    }

    async fn attempt(&self) -> Result<(), Interrupted> {
        self.await_full_backup().await?;
        let initial = self.archive.node.control.region_state();
        let Some(record) = self.record(&initial) else { return Ok(()) };
        let cursor = self.hosted.ensure_consumer(Consumer::Backup).await?;
        let mut history = self.ensure_base_backup(record, cursor).await?;
        drop(initial);
        self.read_back(history.base).await?;
        let log =
            LogWriter { hosted: Arc::clone(&self.hosted), objects: Arc::clone(&self.objects) };
        let mut state = self.archive.node.control.watch_region();
        loop {
            let current = Arc::clone(&state.borrow_and_update());
            let Some(record) = self.record(&current) else { return Ok(()) };
            let partition = self.hosted.spec.partition;
            let covered_ms = record.parts.get(&partition).map_or(0, |part| part.covered_ms);
            let Some(point_in_time_ms) =
                record.point_in_time_ms().filter(|at_ms| *at_ms > covered_ms)
            else {
                // Wait for the other partitions to begin, or to reach the backup's time. Each of them changes the state.
                rt::sleep(POLL_INTERVAL).await;
                let _ = state.changed().await;
                continue;
            };
            let closed = self.hosted.close_commit_time().await?;
            while history.archived < closed.position {
                let put = log.put_segment(history.archived).await?;
                history.archived = put.last;
                history.segments.push(put.name);
            }
            if closed.commit_ms < point_in_time_ms
                || !self.verify_and_repair(record, &log, &mut history).await?
            {
                rt::sleep(POLL_INTERVAL).await;
                continue;
            }
            // Confirm the leadership again: after a slow read-back, a new leader may have stored a later watermark.
            self.hosted.close_commit_time().await?;
            log.put_watermark(history.archived, closed.commit_ms).await?;
            let watermark =
                Watermark { partition, position: history.archived, commit_ms: closed.commit_ms };
            if separate_damage(self.objects.watermark(partition).await)?.ok().flatten()
                != Some(watermark)
            {
                rt::sleep(POLL_INTERVAL).await;
                continue;
            }
            let backup = self.backup;
            let covered_ms = closed.commit_ms;
            self.report(BackupCommand::Covered { backup, partition, covered_ms }).await?;
        }
    }

    /// For a manifest, reports only the time of the last commit, and then waits in case it becomes a full backup.
    async fn await_full_backup(&self) -> Result<(), Interrupted> {
        let backup = self.backup;
        let partition = self.hosted.spec.partition;
        let initial = self.archive.node.control.region_state();
        let Some(record) = self.record(&initial).filter(|one| one.is_manifest()) else {
            return Ok(());
        };
        let must_begin = record.parts.get(&partition).is_some_and(|part| part.based_ms.is_none());
        drop(initial);
        if must_begin {
            self.hosted.close_commit_time().await?;
            let committed_ms = self.hosted.replica.header().committed_ms;
            let step = ManifestStep::Begun { partition, committed_ms };
            match self.report(BackupCommand::Manifest { backup, step }).await {
                Ok(()) | Err(Interrupted::Control(ProposalError::Refused(_))) => {}
                Err(error) => return Err(error),
            }
        }
        let mut state = self.archive.node.control.watch_region();
        let is_full = |state: &Arc<RegionState>| {
            state.all_backups().get(&backup).is_some_and(|record| !record.is_manifest())
        };
        state.wait_for(is_full).await.map(drop).map_err(|_| Refused::Retry.into())
    }

    /// Reads the items back. A damaged base backup cannot be repaired, because the partition has only its current
    /// items. It is discarded, and the next attempt takes a new one.
    async fn read_back(&self, base: BaseBackupEnd) -> Result<(), Interrupted> {
        let Some(found_damage) = verify_base_backup(&self.objects, base).await? else {
            return Ok(());
        };
        log_damage(&found_damage);
        discard_damaged_base(&self.objects, base).await?;
        Err(ObjectError::from(found_damage).into())
    }

    /// Reads back the objects of the backup other than the items and the watermark, and uploads
    /// missing or damaged ones again. Returns true if all were intact.
    async fn verify_and_repair(
        &self,
        record: &BackupRecord,
        log: &LogWriter,
        history: &mut StoredHistory,
    ) -> Result<bool, Interrupted> {
        let StoredHistory { base, archived, segments, .. } = history;
        let has_log = repair_log(log, segments, base.position, *archived).await?;
        let found_damage = self.objects.verify_and_repair_keys().await?;
        found_damage.iter().for_each(log_damage);
        Ok(self.ensure_meta_object(record).await? && has_log && found_damage.is_none())
    }

    async fn report(&self, command: BackupCommand) -> Result<(), Interrupted> {
        self.archive
            .node
            .propose_to_region(&Command::Backup(command))
            .await
            .map_err(Interrupted::Control)
    }

    async fn report_base_backup(&self, end: BaseBackupEnd) -> Result<(), Interrupted> {
        let backup = self.backup;
        let partition = self.hosted.spec.partition;
        self.report(BackupCommand::Based { backup, partition, based_ms: end.commit_ms }).await
    }

    /// Takes a base backup unless one exists at `cursor` or later: a leader that did not know of the backup yet may
    /// have trimmed the earlier changes. Returns what the store holds.
    async fn ensure_base_backup(
        &self,
        record: &BackupRecord,
        cursor: Position,
    ) -> Result<StoredHistory, Interrupted> {
        let partition = self.hosted.spec.partition;
        let begun = record.parts.get(&partition).is_some_and(|part| part.based_ms.is_some());
        if begun
            && let Some(found) = find_stored_history(&self.objects, partition, cursor, None).await?
            && found.base.position >= cursor
        {
            self.report_base_backup(found.base).await?;
            return Ok(found);
        }
        // Report the view's time first, because the client's request waits for it.
        let view = BaseBackupView::open(&self.hosted).await?;
        self.report_base_backup(view.end).await?;
        self.ensure_meta_object(record).await?;
        let base = view.store(&self.hosted, &self.objects).await?;
        Ok(StoredHistory::starting_with(base))
    }

    /// Stores the table's description, and returns true if nothing was left to do. It lists all partitions, so only the
    /// first of them handles it. The backup is not available until that partition is covered.
    async fn ensure_meta_object(&self, record: &BackupRecord) -> Result<bool, Interrupted> {
        if !self.hosted.spec.range.start.is_empty() {
            return Ok(true);
        }
        match self.objects.last_meta().await? {
            Some((_, Ok(_))) => return Ok(true),
            Some((_, Err(damaged))) => log_damage(&damaged),
            None => {}
        }
        let state = self.archive.node.control.region_state();
        // A table is not removed while a backup of it is in progress.
        let Some(table) = state.table_by_id(record.table) else { return Ok(true) };
        // The children of a partition that is being split may still replace it in the backup, unless it has already
        // begun its part of the backup.
        let is_final = |id: &PartitionId| {
            record.parts.get(id).is_some_and(|part| part.based_ms.is_some())
                || !table.splits.contains_key(id)
        };
        if !table.partitions.iter().all(is_final) {
            return Ok(false);
        }
        let meta = TableMeta {
            at_ms: record.created_ms,
            // A backup has no history.
            lineage_ms: None,
            ..self.archive.backup_meta(&state, table, record)
        };
        let name = ObjectName::Meta { at_ms: record.created_ms };
        self.objects.put(&name, meta.encode()).await?;
        Ok(false)
    }
}
