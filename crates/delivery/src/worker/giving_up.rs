//! Discards the records that are too old or have no retries left, once the failure destination has accepted them.
//!
//! # Invariants
//!
//! - The failure destination is called in a step of its own, which reads the batch again under that destination's permit.
//!   Neither destination therefore waits for the other.
//!
//! Tested by `cluster_tests/delivery` of `meridian-node`.

use super::{NextStep, Worker};
use crate::batch::Entry;
use crate::lambda::Condition;
use meridian_base::Position;
use meridian_control::region::STREAM_KEPT_MS;
use meridian_partition::ReadLimits;
use std::sync::Arc;

/// Records go to the failure destination at this age, before the stream trims them.
const FAILURE_DESTINATION_AGE_MS: u64 = STREAM_KEPT_MS - 30 * 60 * 1000;
/// A call is cancelled when its records reach this age, so that they can still go to the failure destination.
const CANCEL_AGE_MS: u64 = STREAM_KEPT_MS - 10 * 60 * 1000;
/// The limit on the entries of a failure record. Even after escaping, the record then stays below the 1 MiB that HTTP
/// proxies commonly allow.
const FAILURE_BYTES_MAX: usize = 500_000;
const WARNING_INTERVAL_MS: u64 = 60_000;

impl Worker {
    pub(super) fn age_ms(&self, commit_ms: u64) -> u64 {
        self.delivery.node.options.clock.now_ms().saturating_sub(commit_ms)
    }

    fn is_older_than(&self, commit_ms: u64, age_ms: u64) -> bool {
        self.age_ms(commit_ms) > age_ms && !self.delivery.node.clock.is_wrong()
    }

    fn has_failure_destination(&self) -> bool {
        self.subscription.settings.failure_destination.is_some()
    }

    fn is_expired(&self, commit_ms: u64) -> bool {
        let failure_age_ms = self.has_failure_destination().then_some(FAILURE_DESTINATION_AGE_MS);
        let mut limits =
            self.subscription.settings.record_age_ms_max.into_iter().chain(failure_age_ms);
        limits.any(|age_ms| self.is_older_than(commit_ms, age_ms))
    }

    pub(super) fn expired_entries<'a>(&self, entries: &'a [Entry]) -> &'a [Entry] {
        &entries[..entries.partition_point(|it| self.is_expired(it.commit_ms))]
    }

    pub(super) fn must_cancel_call(&self, commit_ms: u64) -> bool {
        self.has_failure_destination() && self.is_older_than(commit_ms, CANCEL_AGE_MS)
    }

    /// Why the next change goes to the failure destination, if it does.
    pub(super) fn failure_condition(&self) -> Result<Option<Condition>, String> {
        if !self.has_failure_destination() {
            return Ok(None);
        }
        if self.retries.is_exhausted {
            return Ok(Some(Condition::RetriesExhausted));
        }
        let limits = ReadLimits { records: 1, bytes: 0 };
        let next = self
            .hosted
            .local_changes(self.checkpoint.position, limits)
            .map_err(|error| error.to_string())?
            .records
            .pop();
        Ok(next.filter(|it| self.is_expired(it.commit_ms)).map(|_| Condition::AgeExceeded))
    }

    /// Discards the first entries of the next batch, or leaves them to the next step's [`Worker::divert_to_failure_destination`].
    pub(super) fn give_up(&mut self, entries: &[Entry], condition: Condition) -> NextStep {
        if !self.has_failure_destination() {
            self.discard_entries(entries, condition);
        } else if condition == Condition::RetriesExhausted {
            self.retries.is_exhausted = true;
        }
        NextStep::Now
    }

    /// Returns `None` if the next change does not go to the failure destination.
    pub(super) async fn divert_to_failure_destination(
        &mut self,
    ) -> Result<Option<NextStep>, String> {
        let Some(condition) = self.failure_condition()? else { return Ok(None) };
        self.send_failure_record(condition).await.map(|()| Some(NextStep::Now))
    }

    /// Sends and discards as many records as fit into one failure record.
    async fn send_failure_record(&mut self, condition: Condition) -> Result<(), String> {
        let delivery = Arc::clone(&self.delivery);
        let subscription = Arc::clone(&self.subscription);
        let Some(name) = &subscription.settings.failure_destination else { return Ok(()) };
        // Retries continue until the failure destination has accepted the records.
        let destination = delivery.handler(name).inspect_err(|_| self.resume_retries())?;
        let Some(permit) = self.permit(name, destination, || false).await else { return Ok(()) };
        let Some(batch) = self.read_batch(&permit).await? else { return Ok(()) };
        let entries = match condition {
            Condition::RetriesExhausted => &batch.entries[..],
            Condition::AgeExceeded => self.expired_entries(&batch.entries),
        };
        let (entries, rest) = entries.split_at(fitting_count(entries));
        let attempts = self.retries.attempts;
        if let Some(record) =
            self.event(entries).failure_record(&delivery.node, condition, attempts)
        {
            let call = destination.endpoint.call(None, record.into());
            let is_replaced =
                || self.updates.borrow().settings.failure_destination.as_ref() != Some(name);
            let Some(sent) = self.await_with_checkpoints(call, is_replaced).await else {
                return Ok(());
            };
            sent.inspect_err(|_| self.resume_retries())
                .map_err(|error| format!("failure destination {name}: {error}"))?;
        }
        self.discard_entries(entries, condition);
        if !rest.is_empty() {
            self.retries.attempts = attempts;
        }
        Ok(())
    }

    fn resume_retries(&mut self) {
        self.retries.is_exhausted = false;
        self.has_call_failed = true;
    }

    fn discard_entries(&mut self, entries: &[Entry], condition: Condition) {
        if let Some(last) = entries.last() {
            self.discard(last.position, entries.len() as u64, condition.reason());
            self.backoff.reset();
        }
    }

    pub(super) fn discard(&mut self, upto: Position, records: u64, reason: &'static str) {
        self.advance(upto);
        let now_ms = self.delivery.node.options.clock.now_ms();
        let before_ms = std::mem::replace(&mut self.checkpoint.discarded_ms, now_ms);
        self.checkpoint.discarded += records;
        if before_ms / WARNING_INTERVAL_MS != now_ms / WARNING_INTERVAL_MS {
            let trigger = &self.subscription.name;
            let table = &self.subscription.table;
            tracing::warn!(
                trigger,
                table,
                records,
                reason,
                "records were discarded without delivery; see docs/operations/triggers.md"
            );
        }
        metrics::counter!("meridian_trigger_discarded_total", &self.subscription.labels())
            .increment(records);
    }
}

/// How many entries fit into one failure record. The first always does.
fn fitting_count(entries: &[Entry]) -> usize {
    let mut bytes = 0;
    let fitting = entries.iter().take_while(|entry| {
        bytes += entry.json.as_ref().map_or(0, Vec::len);
        bytes <= FAILURE_BYTES_MAX
    });
    fitting.count().max(1).min(entries.len())
}
