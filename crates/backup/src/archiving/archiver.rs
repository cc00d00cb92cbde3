//! Archives the changes of one partition while the local replica is the leader.
//!
//! # Invariants
//!
//! - The archive's change log reader starts before the view for a base is opened.
//! - A watermark is uploaded only once the changes that it covers are in the store and nothing more
//!   can be committed at or before its time. The partition's own watermark never depends on a bundle.
//! - The cursor in the partition group passes a change only after that change has been read back
//!   from the store, some time after its upload.
//!
//! Tested by `cluster_tests/backup/archive.rs` and `cluster_tests/backup/store_faults.rs`.

mod backups;
mod bases;
mod clock_steps;
mod rollback;
mod splits;
mod tail;

pub use clock_steps::ClockSteps;

use crate::archive::Archive;
use crate::archiving::description::Description;
use crate::archiving::log::{Interrupted, LogWriter};
use crate::archiving::maintenance::{Maintenance, Retention, earliest_offered_ms, keep_from_ms};
use crate::archiving::readback::{repair_log, upload_missing_segments};
use crate::objects::{DELETION_MARKER_TTL_MS, ObjectError, Objects, log_damage, watermark_order};
use crate::restore::reading::{StoredHistory, find_stored_history};
use meridian_archive::{ArchiveError, BaseBackupEnd, ObjectName, superseded_segments};
use meridian_base::{Position, closable_ms};
use meridian_control::region::{HistoryRead, Recovery, RegionState, TableRecord};
use meridian_control::table::TableStatus;
use meridian_partition::{ClosedCommitTime, Consumer};
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_replica::partitions::pipeline::InternalRequest;
use meridian_replica::refused::Refused;
use meridian_replica::tasks::attempts::Retries;
use meridian_replica::tasks::task::Task;
use meridian_replica::tasks::task_board::TaskReporter;
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;
use tail::Tail;

/// Interval between watermarks.
const INTERVAL: Duration = Duration::from_secs(1);
/// How often the lag is recorded while segments are being uploaded.
const MEASURE_INTERVAL: Duration = Duration::from_secs(10);
/// Initial and maximum backoff after a failure.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(5);
/// How many of the newest segments a new leader reads again.
const REVERIFIED_SEGMENTS_MAX: usize = 60;
/// A base backup that was closed more than this long before recovery was enabled belongs to an earlier period.
const BASE_TOLERANCE_MS: u64 = 5_000;

/// Archives one partition.
pub struct Archiver {
    pub archive: Arc<Archive>,
    pub hosted: Arc<HostedPartition>,
    pub objects: Arc<Objects>,
    /// Writes the change log to `objects`.
    pub log: LogWriter,
    /// The table's retention settings.
    pub recovery: Recovery,
    pub clock_steps: ClockSteps,
}

/// Whether `name` is a segment that holds changes after `position`.
fn ends_after(name: &ObjectName, position: Position) -> bool {
    matches!(name, ObjectName::Log { last, .. } if *last > position)
}

/// A base that is being taken.
type NextBaseBackup = rt::JoinHandle<Result<BaseBackupEnd, Interrupted>>;

/// The archiving progress of a partition.
struct Progress {
    /// All changes up to this position are in the store.
    archived: Position,
    /// All changes up to this position have been read back. The stored cursor follows with the partition's next entry.
    read_back: Position,
    /// A base backup covers all changes up to this position, so they need no segments.
    base_covers_upto: Position,
    base: BaseBackupEnd,
    /// The size of the segments written since `base`.
    log_bytes: u64,
    /// The segments that have not been read back yet.
    unverified_segments: Vec<ObjectName>,
    /// The archived position and time at the last read-back. The next read-back verifies the archive up to there.
    checkpoint: ClosedCommitTime,
    /// The last checkpoint that was read back.
    verified: ClosedCommitTime,
    /// When the next read-back is due.
    readback_at: rt::Instant,
    /// When the last base backup is due to be read back; `None` once it has been.
    base_readback_at: Option<rt::Instant>,
    base_read: Option<rt::JoinHandle<Result<Option<ArchiveError>, ObjectError>>>,
    /// The last base backup, if it is damaged and must be replaced.
    damaged_base: Option<BaseBackupEnd>,
    /// The minimum base backup position that repairs the damage for which a base backup was last requested.
    requested_repair: Option<u64>,
}

impl Archiver {
    /// Archives until the returned task is dropped.
    pub fn start(self) -> Task {
        // Registered first, so that the partition cannot sleep before the task is polled.
        let report = self.hosted.tasks.begin("archive", "");
        if self.hosted.replica.marks().seal.is_none() {
            report.record_preparing();
        }
        Task::start_isolated(self.run(report))
    }

    async fn run(self, report: TaskReporter) {
        let mut retries = Retries::new(report, BACKOFF_MIN, BACKOFF_MAX);
        let report = retries.report();
        let mut closed_ms = self.archive.node.options.clock.now_ms();
        let mut next_base = None;
        let mut maintenance = Maintenance::default();
        let _parent = self.awaits_parent().then(|| self.start_cursor_handover());
        loop {
            let attempt = async {
                self.record_clock_step().await?;
                let Some(seal) = self.hosted.replica.marks().seal.clone() else {
                    let Err(error) = self
                        .attempt(&report, &mut closed_ms, &mut next_base, &mut maintenance)
                        .await;
                    return Err(error);
                };
                self.archive_sealed_partition(&seal).await
            };
            let Err(error) = retries.attempt(attempt).await else { return };
            // Record the lag after a failure too, or the metric would not show that archiving has stalled.
            self.record_lag_since(closed_ms);
            let partition = self.hosted.spec.partition.0;
            tracing::warn!(partition, why = %error, "archiving a partition failed and will be retried");
            metrics::counter!("meridian_archive_failures_total").increment(1);
            retries.wait().await;
        }
    }

    /// Archives until an error occurs; `closed_ms` is the time of the last watermark. A running base backup and running
    /// maintenance continue across attempts.
    async fn attempt(
        &self,
        report: &TaskReporter,
        closed_ms: &mut u64,
        next_base: &mut Option<NextBaseBackup>,
        maintenance: &mut Maintenance,
    ) -> Result<!, Interrupted> {
        let mut busy = Some(self.hosted.sleep_state.keep_awake());
        if self.hosted.pacing.holds_notes() {
            // The cursor of an earlier attempt must not advance while this one reads the log behind it.
            self.hosted.release_notes();
            self.hosted.flush().await?;
        }
        // Until the barrier is passed, the change log may be incomplete and the cursor outdated.
        self.hosted.barrier.pass().await?;
        self.hosted.ensure_consumer(Consumer::Archive).await?;
        self.await_collection().await?;
        let cursor = self.cursor().ok_or(Refused::Retry)?;
        let inherited_base = tokio::select! {
            biased;
            inherited_base = self.await_inherited_base() => inherited_base?,
            never = self.keep_recording_lag(*closed_ms) => never,
        };
        let born_ms = self.hosted.replica.marks().birth.map_or(0, |birth| birth.commit_ms);
        let mut description = Description::default();
        let mut last_watermark =
            self.stored_watermark(self.hosted.spec.partition).await?.as_ref().map(watermark_order);
        let watermark = last_watermark.map(|(position, _)| position).unwrap_or_default();
        let mut progress = self.resume(cursor, watermark, inherited_base).await?;
        report.record_prepared();
        // The first watermark of a term is always the partition's own.
        let mut tail: Option<Tail> = None;
        // The last closed time that the partition's own segments cover.
        let mut stored = progress.checkpoint;
        loop {
            let due = rt::now() + INTERVAL;
            if self.is_history_complete() {
                rt::sleep_until(due).await;
                continue;
            }
            self.update_meta_object(&mut description, false).await?;
            self.hosted.sleep_state.awake().await;
            let closed = self.hosted.close_commit_time().await?;
            self.record_clock_step().await?;
            // While nothing is written, the watermark's time never decreases, even if the clocks are set back.
            let time_at = move |position: Position| {
                let same = last_watermark.filter(|(last_watermark, _)| *last_watermark == position);
                same.map_or(0, |(_, ms)| ms).max(closed.commit_ms).max(born_ms)
            };
            // A backup cannot refer to a bundle, so a waiting backup needs the partition's own segments.
            let is_awaited_by_backup =
                self.awaiting_manifests().iter().any(|(_, ms)| stored.commit_ms < *ms);
            let offered = match &mut tail {
                Some(tail) if !is_awaited_by_backup => {
                    self.offer_to_bundle(tail, closed.position, time_at).await?
                }
                Some(_) | None => None,
            };
            last_watermark = offered.as_ref().map(watermark_order);
            if offered.is_none() {
                let upto =
                    tail.as_ref().map_or(closed.position, |tail| tail.end.max(closed.position));
                tokio::select! {
                    biased;
                    stored = self.put_segments(&mut progress, upto) => stored?,
                    never = self.keep_recording_lag(*closed_ms) => never,
                }
                let commit_ms = time_at(progress.archived);
                self.log.put_watermark(progress.archived, commit_ms).await?;
                last_watermark = Some((progress.archived, commit_ms));
                tail = Some(Tail::after(progress.archived, tail));
            }
            let has_tail = tail.as_ref().is_some_and(|tail| !tail.is_empty());
            if !has_tail {
                stored = ClosedCommitTime { position: progress.archived, ..closed };
            }
            self.record_lag_since(std::mem::replace(closed_ms, closed.commit_ms));
            let is_verified = rt::now() >= progress.readback_at
                && self.verify_checkpoint(&mut progress, &description, next_base.is_some()).await?;
            if is_verified {
                progress.checkpoint = stored;
                progress.readback_at = rt::now() + self.archive.readback_interval();
            }
            self.report_final_backup(&mut progress, stored).await?;
            self.report_to_manifests(&mut progress, stored).await;
            self.repair_reported_damage(&mut progress, next_base.is_some()).await;
            self.renew_base(&mut progress, next_base).await?;
            // Report success only after a read-back. Reporting each watermark would hide a read-back or base backup
            // that keeps failing.
            if is_verified && next_base.is_none() {
                report.record_success(true);
            }
            let partition = self.hosted.spec.partition;
            let saved_cursor = self.cursor().ok_or(Refused::Retry)?;
            let retention = || self.retention(&description);
            let is_done = progress.base_readback_at.is_none()
                && next_base.is_none()
                && !self.awaits_parent()
                && !has_tail;
            if is_done && saved_cursor >= progress.archived && self.hosted.sleep_state.is_idle() {
                maintenance.schedule_now();
            }
            maintenance
                .tick(&self.archive, &self.objects, partition, saved_cursor, retention)
                .await;
            if is_done && maintenance.is_done() && !self.is_ahead_of_clock() {
                busy = None;
            } else {
                busy.get_or_insert_with(|| self.hosted.sleep_state.keep_awake());
            }
            if offered.is_some() {
                // The node's list of watermarks is uploaded just after each liveness round.
                let _ = rt::timeout(
                    2 * INTERVAL,
                    self.archive.node.liveness_round.subscribe().changed(),
                )
                .await;
            } else {
                rt::sleep_until(due).await;
            }
        }
    }

    /// Waits for a garbage collection that began while recovery was disabled, because it may delete the history that
    /// this archiver would continue.
    async fn await_collection(&self) -> Result<(), ObjectError> {
        let now_ms = || self.archive.node.options.clock.now_ms();
        // The factor of two allows for clock skew.
        while now_ms() < self.recovery.since_ms + 2 * DELETION_MARKER_TTL_MS
            && self.objects.is_being_collected(now_ms()).await?
        {
            rt::sleep(INTERVAL).await;
        }
        Ok(())
    }

    /// Resumes after the stored objects, or starts with a new base backup.
    async fn resume(
        &self,
        cursor: Position,
        watermark: Position,
        inherited_base: Option<BaseBackupEnd>,
    ) -> Result<Progress, Interrupted> {
        let stored = match self.verify_stored_history(cursor, watermark, inherited_base).await {
            Ok(Some(stored)) => stored,
            Ok(None) => self.restart_history(false).await?,
            Err(Interrupted::Diverged) => self.restart_history(true).await?,
            Err(error) => return Err(error),
        };
        let StoredHistory {
            base,
            archived,
            history_start: base_covers_upto,
            segments: unverified_segments,
        } = stored;
        let since = self.objects.segment_sizes(base.partition, base.position).await?;
        // A base may be gigabytes, and was read back before the partition fell asleep.
        let slept_ms = self.hosted.sleep_state.slept_ms();
        let is_verified = Some(base) == inherited_base
            || slept_ms.is_some_and(|ms| base.closed_ms < closable_ms(ms));
        let now = rt::now();
        Ok(Progress {
            archived,
            read_back: cursor,
            base_covers_upto,
            unverified_segments,
            base,
            log_bytes: since.iter().map(|(_, bytes)| bytes).sum(),
            checkpoint: ClosedCommitTime { commit_ms: 0, position: archived },
            verified: ClosedCommitTime { commit_ms: 0, position: cursor },
            readback_at: now + self.archive.readback_interval(),
            base_readback_at: (!is_verified).then(|| now + self.archive.readback_interval()),
            base_read: None,
            damaged_base: None,
            requested_repair: None,
        })
    }

    /// Returns where to resume after the stored objects, together with the segments past the
    /// cursor. The newest segments are first read back and, if necessary, repaired from the change
    /// log where it allows that. Returns `None` if archiving must start with a base: there is none,
    /// recovery was disabled, or some changes since the last base are lost.
    async fn verify_stored_history(
        &self,
        cursor: Position,
        watermark: Position,
        inherited_base: Option<BaseBackupEnd>,
    ) -> Result<Option<StoredHistory>, Interrupted> {
        let partition = self.hosted.spec.partition;
        let Some(found) =
            find_stored_history(&self.objects, partition, cursor, inherited_base).await?
        else {
            return Ok(None);
        };
        self.check_continuity(&found, cursor).await?;
        let StoredHistory { base, archived: reached, history_start, mut segments } = found;
        if reached < cursor
            && base.closed_ms.saturating_add(BASE_TOLERANCE_MS) < self.recovery.since_ms
        {
            // Recovery was off in between: nothing was lost.
            return Ok(None);
        }
        segments.retain(|name| ends_after(name, base.position.min(cursor)));
        let watermark_position = watermark.max(cursor).max(history_start);
        upload_missing_segments(&self.log, &mut segments, watermark_position, base.position)
            .await?;
        // The previous leader may still be deleting the segments that it merged.
        let merged = superseded_segments(&segments);
        let unmerged = segments.iter().filter(|name| !merged.contains_key(name)).copied().collect();
        let repaired = match self.repair_newest_segments(unmerged, base, reached, cursor).await {
            // If a merged segment is damaged, its source segments may still exist.
            Err(Interrupted::Gap(_)) if !merged.is_empty() => {
                self.repair_newest_segments(segments, base, reached, cursor).await
            }
            repaired => repaired,
        };
        match repaired {
            Ok((archived, segments)) => {
                Ok(Some(StoredHistory { base, archived, history_start, segments }))
            }
            Err(error @ Interrupted::Gap(_)) => {
                tracing::warn!(
                    partition = partition.0,
                    why = %error,
                    "the archive has a gap that the change log can no longer fill; restarting the \
                     history with a new base backup"
                );
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Reads back the newest of the given segments in order and repairs them. Returns how far they
    /// reach, and the segments that end after the cursor.
    async fn repair_newest_segments(
        &self,
        mut segments: Vec<ObjectName>,
        base: BaseBackupEnd,
        reached: Position,
        cursor: Position,
    ) -> Result<(Position, Vec<ObjectName>), Interrupted> {
        let unverified_count = segments.iter().filter(|name| ends_after(name, cursor)).count();
        let mut newest = segments.split_off(
            segments.len().saturating_sub(unverified_count.max(REVERIFIED_SEGMENTS_MAX)),
        );
        let mut after = reached;
        let mut upto = reached.max(cursor);
        for name in &newest {
            let ObjectName::Log { first, last, .. } = *name else { continue };
            after = after.min(Position(first.0.saturating_sub(1)));
            upto = upto.max(last);
        }
        repair_log(&self.log, &mut newest, after.max(base.position), upto).await?;
        newest.retain(|name| ends_after(name, cursor));
        Ok((upto, newest))
    }

    /// Reads back the archive up to the checkpoint, and advances the cursor to that position if nothing had to be
    /// uploaded again. Returns false while the last base backup is unverified, and while the child of a split has no
    /// base backup or its parent is still archiving.
    async fn verify_checkpoint(
        &self,
        progress: &mut Progress,
        description: &Description,
        is_taking_base: bool,
    ) -> Result<bool, Interrupted> {
        if self.lacks_base(progress) || self.awaits_parent() {
            return Ok(false);
        }
        if let Some(at) = progress.base_readback_at {
            if rt::now() < at || is_taking_base || !self.verify_last_base(progress).await? {
                return Ok(false);
            }
            progress.base_readback_at = None;
        }
        if let Some(found_damage) = self.objects.verify_and_repair_keys().await? {
            log_damage(&found_damage);
        }
        let state = self.archive.node.control.region_state();
        description.check(&self.objects, &state, self.hosted.spec.table).await?;
        let upto = progress.checkpoint.position;
        if progress.read_back < upto {
            let names = &mut progress.unverified_segments;
            let after = progress.read_back.max(progress.base_covers_upto);
            if !repair_log(&self.log, names, after, upto).await? {
                return Ok(true);
            }
            progress.read_back = upto;
            progress.unverified_segments.retain(|name| ends_after(name, upto));
        }
        if self.cursor() < Some(progress.read_back) {
            let note = InternalRequest::Cursor(Consumer::Archive, progress.read_back);
            self.hosted.submit_note(note).await?;
        }
        progress.verified = progress.checkpoint;
        Ok(true)
    }

    /// Stores the changes up to a position, or further.
    async fn put_segments(
        &self,
        progress: &mut Progress,
        upto: Position,
    ) -> Result<(), Interrupted> {
        while progress.archived < upto {
            let put = self.log.put_segment(progress.archived).await?;
            progress.archived = put.last;
            progress.unverified_segments.push(put.name);
            progress.log_bytes = progress.log_bytes.saturating_add(put.bytes);
        }
        Ok(())
    }

    /// Records the lag just before a new watermark. `before_ms` is the time of the previous watermark.
    fn record_lag_since(&self, before_ms: u64) {
        let lag_ms = self.archive.node.options.clock.now_ms().saturating_sub(before_ms);
        let lag = Duration::from_millis(lag_ms).max(self.archive.uploads.delay());
        self.archive.record_lag(self.hosted.spec.table, lag);
    }

    /// Keeps recording the lag: over a slow link, uploads can take minutes without failing.
    async fn keep_recording_lag(&self, before_ms: u64) -> ! {
        loop {
            rt::sleep(MEASURE_INTERVAL).await;
            self.detect_clock_step();
            self.record_lag_since(before_ms);
        }
    }

    /// Updates the table's meta object. Only the table's first partition does so, unless `is_final_update` is set.
    async fn update_meta_object(
        &self,
        description: &mut Description,
        is_final_update: bool,
    ) -> Result<(), ObjectError> {
        let state = self.archive.node.control.region_state();
        let table = state.table_by_id(self.hosted.spec.table);
        let Some(table) = table.filter(|table| is_final_update || self.is_first_partition(table))
        else {
            return Ok(());
        };
        description.update(&self.archive, &self.objects, &state, table).await
    }

    fn is_deleted(&self, state: &RegionState) -> bool {
        let table = state.table_by_id(self.hosted.spec.table);
        table.is_none_or(|table| table.status == TableStatus::Deleting)
    }

    fn is_first_partition(&self, table: &TableRecord) -> bool {
        table.partitions.first() == Some(&self.hosted.spec.partition)
    }

    /// The archive's cursor. For the child of a split, it is at least the position at which the child was created,
    /// because the child has no earlier changes.
    fn cursor(&self) -> Option<Position> {
        let born = self.hosted.replica.marks().birth.map(|birth| birth.position);
        Some(self.hosted.cursor(Consumer::Archive)?.max(born.unwrap_or_default()))
    }

    /// Whether the history still depends on the base backup of an ancestor.
    fn lacks_base(&self, progress: &Progress) -> bool {
        let birth = self.hosted.replica.marks().birth;
        birth.is_some_and(|birth| progress.base == self.inherited_base(birth))
    }

    /// The history that maintenance must retain.
    fn retention(&self, description: &Description) -> Retention {
        let state = self.archive.node.control.region_state();
        let reads: Vec<HistoryRead> = state.history_reads(self.hosted.spec.table).collect();
        let from_ms = keep_from_ms(
            earliest_offered_ms(self.recovery, self.archive.node.options.clock.now_ms()),
            &reads,
        );
        let has_readers = reads.iter().any(|one| one.is_progressing);
        Retention { from_ms, has_readers, partitions: description.split_partitions() }
    }
}
