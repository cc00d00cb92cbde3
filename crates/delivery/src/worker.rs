//! Delivers the changes of one partition for one subscription, one batch at a time.
//!
//! # Invariants
//!
//! - The checkpoint passes a record only after its destination or the failure destination has accepted it, or when it is
//!   counted as discarded.
//! - A child sends nothing until its parent has stored a checkpoint at the end of its log.
//! - A batch is read again for each attempt, so waiting holds no memory.
//! - A call can last as long as a Lambda function. The worker keeps storing its checkpoint during a call, and while it
//!   waits for a permit.
//!
//! Tested by `cluster_tests/delivery` of `meridian-node`.

mod giving_up;

use super::batch::{Batch, DeliveryFailure, Entry};
use super::destination::{CallError, Delivery, Destination, Permit};
use super::kinesis;
use super::lambda::{Condition, Event};
use super::retries::{Decision, Retries};
use super::subscription::{Subscription, TASK};
use meridian_base::Position;
use meridian_partition::{Checkpoint, CheckpointEntry, Consumer, Marks};
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_replica::partitions::pipeline::InternalRequest;
use meridian_replica::tasks::backoff::Backoff;
use meridian_replica::tasks::task_board::TaskReporter;
use meridian_runtime as rt;
use meridian_runtime::Instant;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(5);
/// The interval between stored checkpoints. A new leader repeats what was delivered since the last one.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);
/// The interval of checks for the parent's progress and for a full batch.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// When the next step is due.
#[derive(Clone, Copy)]
enum NextStep {
    Now,
    After(Duration),
    AtNextChange,
}

/// A batching window that is open.
struct BatchingWindow {
    closes_at: Instant,
    /// The batch cannot have enough records before the change log has reached this position.
    full_at: Position,
}

pub(super) struct Worker {
    delivery: Arc<Delivery>,
    hosted: Arc<HostedPartition>,
    updates: watch::Receiver<Arc<Subscription>>,
    subscription: Arc<Subscription>,
    report: TaskReporter,
    /// False until `checkpoint` has its initial value.
    has_started: bool,
    checkpoint: Checkpoint,
    save_at: Instant,
    window: Option<BatchingWindow>,
    retries: Retries,
    /// The limit on the records of a batch. It is lowered while Kinesis rejects records, because every record after a
    /// rejected one is sent again.
    records_max: usize,
    backoff: Backoff,
    /// Whether the reported error came from a call to the destination. Only a successful call clears such an error.
    has_call_failed: bool,
}

impl Worker {
    pub fn new(
        delivery: &Arc<Delivery>,
        hosted: &Arc<HostedPartition>,
        updates: watch::Receiver<Arc<Subscription>>,
    ) -> Worker {
        let subscription = Arc::clone(&updates.borrow());
        Worker {
            delivery: Arc::clone(delivery),
            hosted: Arc::clone(hosted),
            report: hosted.tasks.begin(TASK, &subscription.name),
            updates,
            subscription,
            has_started: false,
            checkpoint: Checkpoint::default(),
            save_at: rt::now(),
            window: None,
            retries: Retries::default(),
            records_max: usize::MAX,
            backoff: Backoff::new(BACKOFF_MIN, BACKOFF_MAX),
            has_call_failed: false,
        }
    }

    /// Runs until it is dropped.
    pub async fn run(mut self) {
        self.report.record_success(true);
        loop {
            let latest = Arc::clone(&self.updates.borrow_and_update());
            if !Arc::ptr_eq(&latest, &self.subscription) {
                self.subscription = latest;
                self.window = None;
                self.retries.is_exhausted = false;
                self.clear_failure();
            }
            let next_step = self.step().await.unwrap_or_else(|error| {
                self.report.record_failure(error);
                NextStep::After(self.backoff.take())
            });
            self.wait(next_step).await;
        }
    }

    fn clear_failure(&mut self) {
        self.report.record_success(true);
        self.backoff.reset();
        self.has_call_failed = false;
    }

    fn stored_checkpoint(&self) -> Option<Checkpoint> {
        self.hosted.replica.marks().checkpoints.get(&self.subscription.key).copied()
    }

    fn is_unsaved(&self) -> bool {
        self.has_started && self.stored_checkpoint() < Some(self.checkpoint)
    }

    async fn save_checkpoint(&self) {
        let entry = CheckpointEntry(self.subscription.key, Some(self.checkpoint));
        if let Err(error) = self.hosted.execute_internal(InternalRequest::Checkpoint(entry)).await {
            tracing::debug!(%error, trigger = self.subscription.name, "cannot store a checkpoint; retrying");
        }
    }

    /// Awaits `work`, which depends on a destination, and stores the checkpoint meanwhile. Cancels the work and returns
    /// `None` once `is_obsolete` returns true.
    async fn await_with_checkpoints<T>(
        &self,
        work: impl Future<Output = T>,
        is_obsolete: impl Fn() -> bool,
    ) -> Option<T> {
        let checkpointing = async {
            loop {
                rt::sleep(CHECKPOINT_INTERVAL).await;
                if is_obsolete() {
                    return;
                }
                if self.is_unsaved() {
                    self.save_checkpoint().await;
                }
            }
        };
        tokio::select! {
            biased;
            outcome = work => Some(outcome),
            () = checkpointing => None,
        }
    }

    /// Returns `None` if the settings have changed, or the permit is no longer needed.
    async fn permit<'a>(
        &self,
        name: &str,
        destination: &'a Destination,
        is_obsolete: impl Fn() -> bool,
    ) -> Option<Permit<'a>> {
        let subscription = &self.subscription;
        let is_shared = self.delivery.is_shared(name, subscription);
        let permit = destination.permit(&subscription.table, &subscription.name, is_shared);
        let has_changed = || self.updates.has_changed().unwrap_or(false);
        self.await_with_checkpoints(permit, || has_changed() || is_obsolete())
            .await
            .filter(|_| !has_changed())
    }

    /// Waits until the next step is due or the settings change, and stores the checkpoint meanwhile.
    async fn wait(&mut self, next_step: NextStep) {
        let mut end = self.hosted.position();
        let position = self.checkpoint.position;
        let mut due = std::pin::pin!(async {
            match next_step {
                NextStep::Now => tokio::task::yield_now().await,
                NextStep::After(delay) => rt::sleep(delay).await,
                NextStep::AtNextChange => drop(end.wait_for(|end| *end > position).await),
            }
        });
        loop {
            let is_unsaved = self.is_unsaved();
            tokio::select! {
                biased;
                () = rt::sleep_until(self.save_at), if is_unsaved => {}
                Ok(()) = self.updates.changed() => return,
                () = &mut due => return,
            }
            self.save_checkpoint().await;
            self.save_at = rt::now() + CHECKPOINT_INTERVAL;
        }
    }

    async fn step(&mut self) -> Result<NextStep, String> {
        let (header, marks) = self.hosted.replica.state();
        let Some(&trimmed_upto) = marks.cursors.get(&Consumer::Stream) else {
            // The supervisor ends this worker.
            self.hosted.replica.notify_tasks();
            return Ok(NextStep::After(BACKOFF_MAX));
        };
        if !self.has_started {
            self.checkpoint = self.first_checkpoint(trimmed_upto, header.position)?;
            self.has_started = true;
        }
        if self.checkpoint.position < trimmed_upto {
            self.discard(trimmed_upto, trimmed_upto.0 - self.checkpoint.position.0, "trimmed");
        }
        if !self.checkpoint.has_passed_ancestors && !self.is_parent_delivered(&marks).await {
            return Ok(NextStep::After(POLL_INTERVAL));
        }
        self.checkpoint.has_passed_ancestors = true;
        let end = self.subscription.last_position(
            &self.hosted,
            self.checkpoint.position,
            header.position,
        )?;
        if self.checkpoint.position >= end {
            self.clear_failure();
            // The changes after the end of a backlog belong to the subscriptions of the table's new name.
            return Ok(if end < header.position {
                NextStep::After(BACKOFF_MAX)
            } else {
                NextStep::AtNextChange
            });
        }
        if self.subscription.settings.is_paused || self.subscription.awaits_earlier_backlog {
            return Ok(NextStep::After(BACKOFF_MAX));
        }
        if let Some(next_step) = self.divert_to_failure_destination().await? {
            return Ok(next_step);
        }
        let may_wait = marks.seal.is_none()
            && self.retries.end().is_none()
            && self.subscription.backlog.is_none();
        match self
            .window
            .as_ref()
            .filter(|it| may_wait && header.position < it.full_at)
            .and_then(BatchingWindow::next_step)
        {
            Some(next_step) => Ok(next_step),
            None => self.deliver_batch(may_wait).await,
        }
    }

    /// The checkpoint at which delivery starts, given the retained part of the change log.
    fn first_checkpoint(
        &self,
        trimmed_upto: Position,
        end: Position,
    ) -> Result<Checkpoint, String> {
        if let Some(stored) = self.stored_checkpoint() {
            rt::planted!(SkippedDelivery, return Ok(Checkpoint { position: end, ..stored }));
            return Ok(stored);
        }
        let position = self
            .hosted
            .last_change_before(trimmed_upto, end, self.subscription.since_ms)
            .map_err(|error| error.to_string())?;
        Ok(Checkpoint { position, ..Checkpoint::default() })
    }

    async fn is_parent_delivered(&self, marks: &Marks) -> bool {
        let Some(birth) = marks.birth else { return true };
        rt::planted!(EarlyTriggerHandover, return true);
        let key = self.subscription.key;
        let end = Position(birth.position.0.saturating_sub(1));
        // If this partition was created after the backlog ended, its parent stops delivering before the end of its log.
        if self.subscription.backlog.as_ref().is_some_and(|it| birth.commit_ms > it.end_ms) {
            return false;
        }
        let is_strong = self.delivery.node.control.region_state().is_strong(birth.parent);
        let is_delivered = |parent: &Marks| {
            let checkpoint = parent.checkpoints.get(&key);
            // In a rebuilt region, the parent's stream is about to resume, if any consumer has retained the log.
            let resumes = is_strong && checkpoint.is_some() && parent.keeps_changes();
            !(resumes || parent.cursors.contains_key(&Consumer::Stream))
                || checkpoint.is_some_and(|it| it.has_reached(end))
        };
        self.delivery.node.parent_satisfies(birth.parent, false, &is_delivered).await
    }

    /// Reads the next batch, and advances the checkpoint to just before its first record. Returns `None` if there is
    /// nothing to send.
    async fn read_batch(&mut self, permit: &Permit<'_>) -> Result<Option<Batch>, String> {
        let node = &self.delivery.node;
        let subscription = &self.subscription;
        let after = self.checkpoint.position;
        let end = self.retries.end().unwrap_or(self.hosted.replica.end());
        let upto = subscription.last_position(&self.hosted, after, end)?;
        let double_base64 = permit.destination.double_base64;
        let batch = Batch::read(
            node,
            &self.hosted,
            subscription,
            after,
            upto,
            self.records_max,
            double_base64,
        )
        .await?;
        if !self.has_call_failed {
            // The error of an earlier read must not be shown for the duration of the call.
            self.report.record_success(true);
        }
        self.advance(batch.entries.first().map_or(batch.upto, Entry::previous_position));
        let Some(first) = batch.entries.first() else { return Ok(None) };
        if first.json.is_none() {
            self.discard(first.position, 1, "size");
            return Ok(None);
        }
        Ok(Some(batch))
    }

    async fn deliver_batch(&mut self, may_wait: bool) -> Result<NextStep, String> {
        let delivery = Arc::clone(&self.delivery);
        let subscription = Arc::clone(&self.subscription);
        let settings = &subscription.settings;
        let destination = match subscription.kinesis {
            Some(_) => delivery.kinesis(&settings.destination)?,
            None => delivery.handler(&settings.destination)?,
        };
        let is_diverted = || self.failure_condition() != Ok(None);
        let Some(permit) = self.permit(&settings.destination, destination, is_diverted).await
        else {
            return Ok(NextStep::Now);
        };
        let Some(batch) = self.read_batch(&permit).await? else { return Ok(NextStep::Now) };
        let expired = self.expired_entries(&batch.entries);
        if !expired.is_empty() {
            return Ok(self.give_up(expired, Condition::AgeExceeded));
        }
        let first_ms = batch.entries.first().map_or(0, |it| it.commit_ms);
        if may_wait && !batch.is_full {
            let remaining = Duration::from_millis(
                settings.batch_window_ms.saturating_sub(self.age_ms(first_ms)),
            );
            let closes_at = self.window.as_ref().map_or(rt::now() + remaining, |it| it.closes_at);
            let full_at = Position(
                batch.upto.0 + u64::from(settings.batch_size) - batch.entries.len() as u64,
            );
            if let Some(next_step) =
                self.window.insert(BatchingWindow { closes_at, full_at }).next_step()
            {
                return Ok(next_step);
            }
        }
        self.window = None;
        self.send(destination, &batch, first_ms).await
    }

    fn event<'a>(&'a self, entries: &'a [Entry]) -> Event<'a> {
        Event { subscription: &self.subscription, partition: self.hosted.spec.partition, entries }
    }

    async fn send(
        &mut self,
        destination: &Destination,
        batch: &Batch,
        first_ms: u64,
    ) -> Result<NextStep, String> {
        let call = async {
            match &self.subscription.kinesis {
                Some(it) => kinesis::put_records(destination, &it.stream_arn, &batch.entries).await,
                None => self.event(&batch.entries).invoke(destination).await,
            }
        };
        let is_obsolete = || {
            let is_replaced = self.updates.borrow().settings.destination
                != self.subscription.settings.destination;
            is_replaced || self.must_cancel_call(first_ms)
        };
        let Some(result) = self.await_with_checkpoints(call, is_obsolete).await else {
            return Ok(NextStep::Now);
        };
        let (delivered, failed) = batch
            .entries
            .split_at(result.as_ref().err().map_or(batch.entries.len(), |it| it.first));
        self.advance(failed.first().map_or(batch.upto, Entry::previous_position));
        if self.subscription.kinesis.is_some() {
            self.records_max = if failed.is_empty() {
                self.records_max.saturating_mul(2)
            } else {
                delivered.len().max(1)
            };
        }
        if !delivered.is_empty() {
            metrics::counter!("meridian_trigger_records_total", &self.subscription.labels())
                .increment(delivered.len() as u64);
            self.clear_failure();
        }
        let Err(DeliveryFailure { error, .. }) = result else { return Ok(NextStep::Now) };
        self.has_call_failed = true;
        metrics::counter!("meridian_trigger_failures_total", &self.subscription.labels())
            .increment(1);
        let error = match error {
            CallError::Unavailable(error) => return Err(error),
            CallError::Failed(error) | CallError::StreamNotFound(error) => error,
        };
        let positions = Vec::from_iter(failed.iter().map(|it| it.position));
        match self.retries.fail(&self.subscription.settings, &positions) {
            Decision::Bisect => Ok(NextStep::Now),
            Decision::Retry => Err(error),
            Decision::GiveUp => Ok(self.give_up(failed, Condition::RetriesExhausted)),
        }
    }

    fn advance(&mut self, position: Position) {
        if position > self.checkpoint.position {
            self.checkpoint.position = position;
            self.retries.advance(position);
        }
    }
}

impl BatchingWindow {
    /// When to check the window again; `None` once it has closed.
    fn next_step(&self) -> Option<NextStep> {
        let remaining = self.closes_at.saturating_duration_since(rt::now());
        (!remaining.is_zero()).then(|| NextStep::After(remaining.min(POLL_INTERVAL)))
    }
}
