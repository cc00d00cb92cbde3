//! Executes one rewind: writes the old states in chunks, and commits a checkpoint after each.
//!
//! # Invariants
//!
//! - The partitions are made to reject the job tokens of earlier leaders before the first write, and this rewind's
//!   token before its end is recorded.
//! - Every write that is newer than the history that the rewind reads leaves an item or a tombstone, on which the
//!   rewind's conditional write fails.
//! - The rewind pauses while its region is not current, because the conditions would be evaluated on old items.
//! - At most one chunk is written beyond the checkpoint.
//! - Unlike a client's write, a write with an unknown outcome is sent again. If its condition fails on an item that
//!   has the old state, it counts as written.
//!
//! Tested by `cluster_tests/backup/rewinds` of `meridian-node`.

use super::history::{History, Times};
use super::host::Host;
use super::selection::{Outcome, Selection};
use crate::archive::Archive;
use crate::jobs::steps::StepCounter;
use crate::jobs::{Attempts, JobError};
use futures_util::FutureExt;
use futures_util::future::join_all;
use meridian_archive::{RestorePart, Undo};
use meridian_base::JobToken;
use meridian_base::limits::CLOCK_AHEAD_MS_MAX;
use meridian_control::region::{
    Command, Failure, RegionState, RewindCommand, RewindProgress, RewindRecord, TableRecord,
};
use meridian_control::shared::Shared;
use meridian_model::LazyItem;
use meridian_partition::{Write, WriteOutcome};
use meridian_replica::admission::Chunk;
use meridian_replica::messages::items::{ItemRequest, ItemResponse};
use meridian_replica::pacer::Pacer;
use meridian_replica::tasks::backoff::Backoff;
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;

/// The writes that are in flight together.
const CHUNK_MAX: Chunk = Chunk { items: 256, bytes: 1 << 20 };
/// How long a write is retried before the rewind fails.
const WRITE_TIMEOUT: Duration = Duration::from_secs(600);
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(2);

pub struct Executor {
    archive: Arc<Archive>,
    host: Arc<dyn Host>,
    /// The term in which this node leads the region group.
    term: u64,
    /// The state in which this node found the rewind.
    record: RewindRecord,
    steps: StepCounter,
    token: Option<JobToken>,
    pacer: Option<Pacer>,
}

impl Executor {
    pub fn new(
        archive: Arc<Archive>,
        host: Arc<dyn Host>,
        term: u64,
        record: RewindRecord,
        steps: StepCounter,
    ) -> Self {
        let token = archive.job_token(term).map(JobToken::with_tombstones);
        let pacer = record.plan.items_per_s_max.map(Pacer::new);
        Executor { archive, host, term, record, steps, token, pacer }
    }

    pub async fn run(self) {
        let id = self.record.id;
        let mut progress = self.record.progress;
        let mut attempts = Attempts::new(id);
        let failure = loop {
            let before = progress;
            let Err(job_error) = self.attempt(&mut progress).await else { break None };
            if progress != before {
                attempts = Attempts::new(id);
            }
            let message = match &job_error {
                JobError::Failed(failure) => failure.message.clone(),
                JobError::Transient(message) => message.clone(),
            };
            if let Some(failure) = attempts.back_off_or_fail(job_error).await {
                break Some(Failure { message, ..failure });
            }
        };
        self.archive.fence_ending_job(self.record.plan.table, self.term).await;
        tracing::info!(%id, counts = ?progress.counts, ?failure, "a rewind has ended");
        let at_ms = self.archive.node.options.clock.now_ms();
        self.commit(RewindCommand::End { id, at_ms, progress, failure }).await;
    }

    async fn attempt(&self, progress: &mut RewindProgress) -> Result<(), JobError> {
        let is_new = *progress == RewindProgress::default();
        let (history, selection) = self.interruptible(self.prepare(is_new)).await?;
        for part in history.parts_within(&selection.range).into_iter().skip(progress.parts) {
            self.rewind_part(&history, &selection, &part, progress).await?;
            (progress.parts, progress.keys) = (progress.parts + 1, 0);
            self.checkpoint(*progress).await;
        }
        Ok(())
    }

    async fn prepare(&self, is_new: bool) -> Result<(History, Selection), JobError> {
        let RewindRecord { id, plan, .. } = &self.record;
        let table = self.check_may_continue().await?;
        self.archive.fence_jobs(plan.table, self.token).await;
        let times =
            Times { to_ms: plan.to_ms, until_ms: plan.until_ms, read_ms: self.read_ms().await? };
        let history = History::open(&self.archive, &table, times).await?;
        let filter = match &plan.sealed_filter {
            Some(sealed) => Some(history.open_filter(*id, sealed).await?),
            None => None,
        };
        let selection = Selection::new(&table, filter.as_deref(), plan.overwrites)?;
        if is_new {
            let advance = || self.steps.advance();
            history
                .check_old_state_known(&self.archive, &*self.host, &table, &selection, &advance)
                .await?;
        }
        Ok((history, selection))
    }

    /// The last commit time that every attempt reads. The first attempt chooses it once all partitions keep tombstones.
    async fn read_ms(&self) -> Result<u64, JobError> {
        let id = self.record.id;
        let stored =
            || self.archive.node.control.region_state().rewind(id).and_then(|it| it.read_ms);
        if stored().is_none() {
            let read_ms = self.archive.node.options.clock.now_ms() + CLOCK_AHEAD_MS_MAX;
            self.commit(RewindCommand::ReadUpTo { id, read_ms }).await;
        }
        stored().ok_or_else(|| {
            JobError::transient("the region group has not stored the end of the history")
        })
    }

    async fn rewind_part(
        &self,
        history: &History,
        selection: &Selection,
        part: &RestorePart,
        progress: &mut RewindProgress,
    ) -> Result<(), JobError> {
        let mut reader = self.interruptible(history.read(part)).await?;
        let mut done = progress.keys;
        loop {
            let next = async { Ok(reader.next_batch().await?) };
            let Some(batch) = self.interruptible(next).await? else { return Ok(()) };
            let selected = selection.select(batch)?;
            let mut rest = selected.get(done..).unwrap_or_default();
            done = done.saturating_sub(selected.len());
            while !rest.is_empty() {
                let (chunk, later) = rest.split_at(self.chunk_len(rest));
                self.write_chunk(selection, chunk, progress).await?;
                self.checkpoint(*progress).await;
                rest = later;
            }
            self.steps.advance();
            tokio::task::yield_now().await;
        }
    }

    /// How many of these keys the next chunk takes: at least one, and at most as many as the rate limit allows per
    /// second.
    fn chunk_len(&self, keys: &[Undo]) -> usize {
        let limit = self.archive.node.hosting.admission.limit_chunk(CHUNK_MAX);
        let rate = self.record.plan.items_per_s_max.and_then(|rate| usize::try_from(rate).ok());
        let mut bytes = 0;
        let fits = |undo: &&Undo| {
            bytes += undo.old.as_ref().map_or(0, |image| image.len());
            bytes <= limit.bytes
        };
        keys.iter()
            .take(limit.items.min(rate.unwrap_or(usize::MAX)))
            .take_while(fits)
            .count()
            .max(1)
    }

    async fn write_chunk(
        &self,
        selection: &Selection,
        chunk: &[Undo],
        progress: &mut RewindProgress,
    ) -> Result<(), JobError> {
        if let Some(pacer) = &self.pacer {
            self.interruptible(rt::sleep_until(pacer.reserve(chunk.len() as u64)).map(Ok)).await?;
        }
        let admitted = self.archive.node.admit_job_writes(self.record.plan.table);
        let _permit = self.interruptible(admitted.map(Ok)).await?;
        let table = self.check_may_continue().await?;
        let now_ms = self.archive.node.options.clock.now_ms();
        let mut writes = Vec::new();
        for undo in chunk {
            let (expected, write) = selection.decide(&table, undo, now_ms)?;
            writes.push(self.write(expected, write));
        }
        let mut job_error = None;
        for outcome in join_all(writes).await {
            match outcome {
                Ok(outcome) => outcome.count(&mut progress.counts),
                Err(failure) => job_error = Some(failure),
            }
        }
        progress.keys += chunk.len();
        self.steps.advance();
        job_error.map_or(Ok(()), |failure| Err(JobError::Failed(failure)))
    }

    /// An error ends the rewind, so no chunk is counted twice.
    async fn write(&self, expected: Outcome, write: Option<Write>) -> Result<Outcome, Failure> {
        let Some(write) = write.map(Arc::new) else { return Ok(expected) };
        let table = self.record.plan.table;
        let request = ItemRequest::Write(Arc::clone(&write));
        let mut began = rt::now();
        let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
        loop {
            let reason =
                match self.archive.node.items.write_for_job(table, &request, self.token).await {
                    Ok(ItemResponse::Write(outcome)) => match outcome {
                        WriteOutcome::Done(_) => return Ok(expected),
                        WriteOutcome::ConditionFailed { old, .. } => {
                            let old = old.as_ref().map(LazyItem::to_item);
                            let is_written = old.as_ref() == write.action.item();
                            return Ok(if is_written { expected } else { Outcome::ChangedLater });
                        }
                        WriteOutcome::Refused(refusal) => {
                            return Ok(Outcome::Invalid(refusal.to_string()));
                        }
                        WriteOutcome::Conflict => "a transaction holds the item".to_owned(),
                    },
                    Ok(_) => "unexpected response to a write".to_owned(),
                    Err(error) => error.to_string(),
                };
            if began.elapsed() >= WRITE_TIMEOUT {
                let message = format!(
                    "an item could not be written for {} s: {reason}; repeat the rewind when the table \
                     accepts writes",
                    WRITE_TIMEOUT.as_secs()
                );
                return Err(Failure { code: "TableUnavailable".to_owned(), message });
            }
            backoff.wait().await;
            while self.archive.node.confirm_current(table).await.is_err() {
                self.target_table(&self.archive.node.control.region_state())?;
                backoff.wait().await;
                began = rt::now();
            }
            self.target_table(&self.archive.node.control.region_state())?;
        }
    }

    /// Returns the table if the rewind may continue to write to it.
    async fn check_may_continue(&self) -> Result<Arc<TableRecord>, JobError> {
        let table = self
            .target_table(&self.archive.node.control.region_state())
            .map_err(JobError::Failed)?;
        if let Some(caller) = &self.record.plan.caller {
            self.host.authorize_rewind(&table.name, caller).await?;
        }
        Ok(table)
    }

    fn target_table(&self, state: &RegionState) -> Result<Arc<TableRecord>, Failure> {
        if let Some(failure) = state.rewind(self.record.id).and_then(|it| it.failure.clone()) {
            return Err(failure);
        }
        let plan = &self.record.plan;
        let table = state.tables().get(&plan.table_name);
        let table = table.filter(|table| table.id == plan.table && table.serves());
        table.map(Shared::arc).ok_or_else(|| Failure {
            code: "TableNotFound".to_owned(),
            message: "the table was deleted during the rewind".to_owned(),
        })
    }

    /// Drops `work` if the rewind is aborted or its table is deleted.
    async fn interruptible<T>(
        &self,
        work: impl Future<Output = Result<T, JobError>>,
    ) -> Result<T, JobError> {
        self.archive
            .interruptible(|state| self.target_table(state).map_err(JobError::Failed), work)
            .await
    }

    async fn checkpoint(&self, progress: RewindProgress) {
        self.commit(RewindCommand::Checkpoint { id: self.record.id, progress }).await;
    }

    /// Does not return if another node has taken over.
    async fn commit(&self, command: RewindCommand) {
        self.archive.commit_job_command(self.term, &Command::Rewind(command)).await;
    }
}
