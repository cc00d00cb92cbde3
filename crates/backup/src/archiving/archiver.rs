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
use crate::archiving::maintenance::{Kept, Maintenance, keep_from_ms, offered_ms};
use crate::archiving::readback::{close_gaps, repair_log};
use crate::objects::{MARKER_MS, ObjectError, Objects, extent, note_damaged};
use crate::restore::reading::{Reached, stored};
use meridian_archive::{ArchiveError, BaseBackupEnd, ObjectName, superseded};
use meridian_base::{Position, closable_ms};
use meridian_control::region::{HistoryRead, Recovery, RegionState, TableRecord};
use meridian_control::table::TableStatus;
use meridian_partition::{ClosedCommitTime, Consumer};
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_replica::partitions::pipeline::Order;
use meridian_replica::refused::Refused;
use meridian_replica::tasks::attempts::Retries;
use meridian_replica::tasks::task::Task;
use meridian_replica::tasks::task_board::Report;
use meridian_runtime as rt;
use std::convert::Infallible;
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
const READ_AGAIN_MAX: usize = 60;
/// A base that was closed longer than this before recovery was turned on is of an earlier time.
const BASED_WITHIN_MS: u64 = 5_000;

/// Archives one partition.
pub struct Archiver {
    pub node: Arc<Archive>,
    pub hosted: Arc<HostedPartition>,
    pub objects: Arc<Objects>,
    /// What writes into them.
    pub log: LogWriter,
    /// What is to be kept.
    pub recovery: Recovery,
    pub clock_steps: ClockSteps,
}

/// True for a segment that holds changes after a position.
fn ends_after(name: &ObjectName, position: Position) -> bool {
    matches!(name, ObjectName::Log { last, .. } if *last > position)
}

/// A base that is being taken.
type NextBaseBackup = rt::JoinHandle<Result<BaseBackupEnd, Interrupted>>;

/// How far the archive is.
struct Progress {
    /// Everything up to here is in the store.
    archived: Position,
    /// The cursor that the partition group keeps.
    saved: Position,
    /// Up to here a base holds everything, and segments need not.
    based: Position,
    base: BaseBackupEnd,
    /// Bytes of segments since that base.
    log_bytes: u64,
    /// The segments that were not read back since.
    unchecked: Vec<ObjectName>,
    /// What was archived when there was a check last.
    checkpoint: ClosedCommitTime,
    /// The last checkpoint that was read back.
    checked: ClosedCommitTime,
    /// When the next check is due.
    check_at: rt::Instant,
    /// When the last base is to be read back; none when it was.
    check_base_at: Option<rt::Instant>,
    base_read: Option<rt::JoinHandle<Result<Option<ArchiveError>, ObjectError>>>,
    /// The last base, where it is not as it was put and another one is to be taken.
    damaged_base: Option<BaseBackupEnd>,
    /// The `base_min` of the damage for which a base was last requested.
    repairs: Option<u64>,
}

impl Archiver {
    /// Starts to archive; ends with the task.
    pub fn start(self) -> Task {
        // Registered first, so that the partition cannot sleep before the task is polled.
        let report = self.hosted.tasks.begin("archive", "");
        Task::start_isolated(self.run(report))
    }

    async fn run(self, report: Report) {
        let mut retries = Retries::new(report, BACKOFF_MIN, BACKOFF_MAX);
        let report = retries.report();
        let mut closed_ms = self.node.options.clock.now_ms();
        let (mut next_base, mut maintenance) = (None, Maintenance::default());
        let _parent = self.awaits_parent().then(|| self.pass_birth());
        loop {
            let attempt = async {
                self.record_clock_step().await?;
                let Some(seal) = self.hosted.replica.marks().seal.clone() else {
                    let Err(why) = self
                        .attempt(&report, &mut closed_ms, &mut next_base, &mut maintenance)
                        .await;
                    return Err(why);
                };
                self.drain(&seal).await
            };
            let Err(why) = retries.attempt(attempt).await else { return };
            // Otherwise nobody would see that it stands still.
            self.measure(closed_ms);
            let partition = self.hosted.spec.partition.0;
            tracing::warn!(partition, %why, "archiving a partition failed and will be retried");
            metrics::counter!("meridian_archive_failures_total").increment(1);
            retries.wait().await;
        }
    }

    /// Archives until it fails; `closed_ms` is the time of the last watermark. A base that is being taken, and
    /// tidying, go on meanwhile.
    async fn attempt(
        &self,
        report: &Report,
        closed_ms: &mut u64,
        next_base: &mut Option<NextBaseBackup>,
        maintenance: &mut Maintenance,
    ) -> Result<Infallible, Interrupted> {
        let mut busy = Some(self.hosted.sleep_state.keep_awake());
        // Before that, the change log lacks its end and the cursor may be outdated.
        self.hosted.barrier.pass().await?;
        self.hosted.ensure_consumer(Consumer::Archive).await?;
        self.await_collection().await?;
        let cursor = self.cursor().ok_or(Refused::Retry)?;
        let inherited = tokio::select! {
            biased;
            inherited = self.inherit() => inherited?,
            never = self.measure_while_behind(*closed_ms) => match never {},
        };
        let born_ms = self.hosted.replica.marks().birth.map_or(0, |birth| birth.commit_ms);
        let mut described = Description::default();
        let mut marked =
            self.stored_watermark(self.hosted.spec.partition).await?.as_ref().map(extent);
        let watermark = marked.map(|(position, _)| position).unwrap_or_default();
        let mut progress = self.resume(cursor, watermark, inherited).await?;
        // The first watermark of a term is always the partition's own.
        let mut tail: Option<Tail> = None;
        // The last closed time that the partition's own segments cover.
        let mut stored = progress.checkpoint;
        loop {
            let due = rt::now() + INTERVAL;
            if self.is_over() {
                rt::sleep_until(due).await;
                continue;
            }
            self.describe(&mut described, false).await?;
            self.hosted.sleep_state.awake().await;
            let closed = self.hosted.close_commit_time().await?;
            self.record_clock_step().await?;
            // Clocks that are set back take no time away that was offered, as long as nothing is written.
            let time_at = move |position: Position| {
                let same = marked.filter(|(marked, _)| *marked == position);
                same.map_or(0, |(_, ms)| ms).max(closed.commit_ms).max(born_ms)
            };
            // A backup names no bundle.
            let is_awaited = self.awaiting_manifests().iter().any(|(_, ms)| stored.commit_ms < *ms);
            let offered = match &mut tail {
                Some(tail) if !is_awaited => self.offer(tail, closed.position, time_at).await?,
                Some(_) | None => None,
            };
            marked = offered.as_ref().map(extent);
            if offered.is_none() {
                let upto =
                    tail.as_ref().map_or(closed.position, |tail| tail.end.max(closed.position));
                tokio::select! {
                    biased;
                    stored = self.put_segments(&mut progress, upto) => stored?,
                    never = self.measure_while_behind(*closed_ms) => match never {},
                }
                let commit_ms = time_at(progress.archived);
                self.log.put_watermark(progress.archived, commit_ms).await?;
                marked = Some((progress.archived, commit_ms));
                tail = Some(Tail::after(progress.archived, tail));
            }
            let has_tail = tail.as_ref().is_some_and(|tail| !tail.is_empty());
            if !has_tail {
                stored = ClosedCommitTime { position: progress.archived, ..closed };
            }
            self.measure(std::mem::replace(closed_ms, closed.commit_ms));
            let is_checked = rt::now() >= progress.check_at
                && self.check(&mut progress, &described, next_base.is_some()).await?;
            if is_checked {
                progress.checkpoint = stored;
                progress.check_at = rt::now() + self.node.check_every();
            }
            self.end_history(&mut progress, stored).await?;
            self.report_to_manifests(&mut progress, stored).await;
            self.repair(&mut progress, next_base.is_some()).await;
            self.renew_base(&mut progress, next_base).await?;
            // A watermark alone would hide a read-back or a base that keeps failing.
            if is_checked && next_base.is_none() {
                report.works(true);
            }
            let (partition, saved) = (self.hosted.spec.partition, progress.saved);
            let kept = || self.kept(&described);
            let is_done = progress.check_base_at.is_none()
                && next_base.is_none()
                && !self.awaits_parent()
                && !has_tail;
            if is_done && saved >= progress.archived && self.hosted.sleep_state.is_idle() {
                maintenance.schedule_now();
            }
            maintenance.tick((&self.node, &self.objects), partition, saved, kept).await;
            if is_done && maintenance.is_done() && !self.is_ahead_of_clock() {
                busy = None;
            } else {
                busy.get_or_insert_with(|| self.hosted.sleep_state.keep_awake());
            }
            if offered.is_some() {
                // The node's list is uploaded just after each liveness round.
                let _ =
                    rt::timeout(2 * INTERVAL, self.node.liveness_round.subscribe().changed()).await;
            } else {
                rt::sleep_until(due).await;
            }
        }
    }

    /// Waits for a collection that began while recovery was disabled, because it may delete what this would continue.
    async fn await_collection(&self) -> Result<(), ObjectError> {
        let now_ms = || self.node.options.clock.now_ms();
        // Twice, for the difference between clocks.
        while now_ms() < self.recovery.since_ms + 2 * MARKER_MS
            && self.objects.is_being_collected(now_ms()).await?
        {
            rt::sleep(INTERVAL).await;
        }
        Ok(())
    }

    /// Where to go on: after what the store holds, or with a new base.
    async fn resume(
        &self,
        cursor: Position,
        watermark: Position,
        inherited: Option<BaseBackupEnd>,
    ) -> Result<Progress, Interrupted> {
        let stored = match self.read_again(cursor, watermark, inherited).await {
            Ok(Some(stored)) => stored,
            Ok(None) => self.restart_history(false).await?,
            Err(Interrupted::Diverged) => self.restart_history(true).await?,
            Err(error) => return Err(error),
        };
        let Reached { base, archived, history_start: based, segments: unchecked } = stored;
        let since = self.objects.segment_sizes(base.partition, base.position).await?;
        // A base may be gigabytes, and was read back before the partition fell asleep.
        let slept_ms = self.hosted.sleep_state.slept_ms();
        let is_checked =
            Some(base) == inherited || slept_ms.is_some_and(|ms| base.closed_ms < closable_ms(ms));
        let now = rt::now();
        Ok(Progress {
            archived,
            saved: cursor,
            based,
            unchecked,
            base,
            log_bytes: since.iter().map(|(_, bytes)| bytes).sum(),
            checkpoint: ClosedCommitTime { commit_ms: 0, position: archived },
            checked: ClosedCommitTime { commit_ms: 0, position: cursor },
            check_at: now + self.node.check_every(),
            check_base_at: (!is_checked).then(|| now + self.node.check_every()),
            base_read: None,
            damaged_base: None,
            repairs: None,
        })
    }

    /// Returns where to resume after the stored objects, together with the segments past the
    /// cursor. The newest segments are first read back and, if necessary, repaired from the change
    /// log where it allows that. Returns `None` if archiving must start with a base: there is none,
    /// recovery was disabled, or some changes since the last base are lost.
    async fn read_again(
        &self,
        cursor: Position,
        watermark: Position,
        inherited: Option<BaseBackupEnd>,
    ) -> Result<Option<Reached>, Interrupted> {
        let partition = self.hosted.spec.partition;
        let Some(found) = stored(&self.objects, partition, cursor, inherited).await? else {
            return Ok(None);
        };
        self.check_continuity(&found, cursor).await?;
        let Reached { base, archived: reached, history_start, mut segments } = found;
        if reached < cursor
            && base.closed_ms.saturating_add(BASED_WITHIN_MS) < self.recovery.since_ms
        {
            // Recovery was off in between: nothing was lost.
            return Ok(None);
        }
        segments.retain(|name| ends_after(name, base.position.min(cursor)));
        let promised = watermark.max(cursor).max(history_start);
        close_gaps(&self.log, &mut segments, promised, base.position).await?;
        // The leader before may be deleting what it merged.
        let merged = superseded(&segments);
        let unmerged = segments.iter().filter(|name| !merged.contains_key(name)).copied().collect();
        let goes_on = match self.go_on(unmerged, base, reached, cursor).await {
            // What a damaged one was merged of may still be there.
            Err(Interrupted::Gap(_)) if !merged.is_empty() => {
                self.go_on(segments, base, reached, cursor).await
            }
            goes_on => goes_on,
        };
        match goes_on {
            Ok((archived, segments)) => {
                Ok(Some(Reached { base, archived, history_start, segments }))
            }
            Err(why @ Interrupted::Gap(_)) => {
                tracing::warn!(
                    partition = partition.0,
                    %why,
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
    async fn go_on(
        &self,
        mut segments: Vec<ObjectName>,
        base: BaseBackupEnd,
        reached: Position,
        cursor: Position,
    ) -> Result<(Position, Vec<ObjectName>), Interrupted> {
        let kept = segments.iter().filter(|name| ends_after(name, cursor)).count();
        let mut newest =
            segments.split_off(segments.len().saturating_sub(kept.max(READ_AGAIN_MAX)));
        let (mut after, mut upto) = (reached, reached.max(cursor));
        for name in &newest {
            let ObjectName::Log { first, last, .. } = *name else { continue };
            after = after.min(Position(first.0.saturating_sub(1)));
            upto = upto.max(last);
        }
        repair_log(&self.log, &mut newest, after.max(base.position), upto).await?;
        newest.retain(|name| ends_after(name, cursor));
        Ok((upto, newest))
    }

    /// Reads back what had been archived at the previous check, and releases the change log up to
    /// that position if nothing had to be uploaded again. Returns false until the last base has
    /// been read back, and until a child has a base and its parent is done.
    async fn check(
        &self,
        progress: &mut Progress,
        described: &Description,
        takes_base: bool,
    ) -> Result<bool, Interrupted> {
        if self.lacks_base(progress) || self.awaits_parent() {
            return Ok(false);
        }
        if let Some(at) = progress.check_base_at {
            if rt::now() < at || takes_base || !self.has_base(progress).await? {
                return Ok(false);
            }
            progress.check_base_at = None;
        }
        if let Some(wrong) = self.objects.keep_keys().await? {
            note_damaged(&wrong);
        }
        described.check(&self.objects).await?;
        let (saved, upto) = (progress.saved, progress.checkpoint.position);
        if saved < upto {
            let (names, after) = (&mut progress.unchecked, saved.max(progress.based));
            if !repair_log(&self.log, names, after, upto).await? {
                return Ok(true);
            }
            self.hosted.order(Order::Cursor(Consumer::Archive, upto)).await?;
            progress.saved = upto;
            progress.unchecked.retain(|name| ends_after(name, upto));
        }
        progress.checked = progress.checkpoint;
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
            progress.unchecked.push(put.name);
            progress.log_bytes = progress.log_bytes.saturating_add(put.bytes);
        }
        Ok(())
    }

    /// Shows how far behind the archive was just before a watermark: since the one before.
    fn measure(&self, before_ms: u64) {
        let lag_ms = self.node.options.clock.now_ms().saturating_sub(before_ms);
        let lag = Duration::from_millis(lag_ms).max(self.node.uploads.delay());
        self.node.show_lag(self.hosted.spec.table, lag);
    }

    /// Keeps recording the lag: over a slow link, uploads can take minutes without failing.
    async fn measure_while_behind(&self, before_ms: u64) -> Infallible {
        loop {
            rt::sleep(MEASURE_INTERVAL).await;
            self.detect_clock_step();
            self.measure(before_ms);
        }
    }

    /// Brings the table's meta object up to date. That is up to its first partition, unless `is_last_chance`.
    async fn describe(
        &self,
        description: &mut Description,
        is_last_chance: bool,
    ) -> Result<(), ObjectError> {
        let state = self.node.control.region_state();
        let table = state.table_by_id(self.hosted.spec.table);
        let Some(table) = table.filter(|table| is_last_chance || self.is_first(table)) else {
            return Ok(());
        };
        description.update((&self.node, &self.objects), &state, table).await
    }

    fn is_deleted(&self, state: &RegionState) -> bool {
        let table = state.table_by_id(self.hosted.spec.table);
        table.is_none_or(|table| table.status == TableStatus::Deleting)
    }

    fn is_first(&self, table: &TableRecord) -> bool {
        table.partitions.first() == Some(&self.hosted.spec.partition)
    }

    /// The cursor, which for a child is at least its birth: there is no change to archive up to there.
    fn cursor(&self) -> Option<Position> {
        let born = self.hosted.replica.marks().birth.map(|birth| birth.position);
        Some(self.hosted.cursor(Consumer::Archive)?.max(born.unwrap_or_default()))
    }

    /// Whether the history still rests on the base backup of an ancestor.
    fn lacks_base(&self, progress: &Progress) -> bool {
        let birth = self.hosted.replica.marks().birth;
        birth.is_some_and(|birth| progress.base == self.inherited(birth))
    }

    /// What tidying has to leave.
    fn kept(&self, description: &Description) -> Kept {
        let state = self.node.control.region_state();
        let reads: Vec<HistoryRead> = state.history_reads(self.hosted.spec.table).collect();
        let from_ms =
            keep_from_ms(offered_ms(self.recovery, self.node.options.clock.now_ms()), &reads);
        let is_read = reads.iter().any(|one| one.gets_on);
        Kept { from_ms, is_read, partitions: description.split_partitions() }
    }
}
