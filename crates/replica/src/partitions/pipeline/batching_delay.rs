//! The batching delay: when a pipeline takes its next requests. A Raft command costs several times
//! as much as each request it carries, so requests are collected while they would wait anyway, and
//! slightly longer if commands are slow and several clients are writing.
//!
//! # Invariants
//!
//! - A client's request is never delayed if no command is in flight and no other request is waiting.
//! - There is no delay behind a full command.
//!
//! Tested below, and within the pipeline by every simulation seed.

use meridian_base::BatchHistory;
use meridian_runtime as rt;
use meridian_runtime::Instant;
use std::time::Duration;

/// The maximum delay behind an uncommitted command. The next command would have to wait for that
/// one's sync and messages anyway.
const IN_FLIGHT_DELAY_MAX: Duration = Duration::from_millis(5);
/// If commands take at least this long, the pipeline delays the next batch by a third of that time
/// after a commit, so that the clients it has just answered can send their next requests. For
/// faster commands the timer's millisecond resolution is too coarse.
const SLOW_COMMAND: Duration = Duration::from_millis(2);
/// How often the pipeline yields to ready tasks before it builds a command.
const YIELDS_MAX: usize = 4;
/// The pipeline stops yielding after this time, because the ready tasks may be long reads.
const YIELD_TIME_MAX: Duration = Duration::from_micros(500);

#[derive(Default)]
pub(super) struct BatchingDelay {
    until: Option<Instant>,
    /// When the last command was proposed, while any command is in flight.
    proposed_at: Option<Instant>,
    /// Whether the last command had several requests, and room for more.
    was_shared: bool,
    /// The moving average of the duration of commands, up to [`IN_FLIGHT_DELAY_MAX`].
    command_duration: Duration,
    batch_history: BatchHistory,
}

impl BatchingDelay {
    /// The time until which requests stay in the queue.
    pub(super) fn delay_until(&self, now: Instant) -> Option<Instant> {
        self.until.filter(|until| now < *until)
    }

    /// Keeps requests in the queue at least until a time, because more are expected.
    pub(super) fn extend_to(&mut self, until: Instant) {
        self.until = self.until.max(Some(until));
    }

    /// Yields, so that requests that have arrived but whose tasks have not run yet can enter the queue.
    pub(super) async fn yield_for_batching(&self) {
        if !self.batch_history.expects_batch() {
            return;
        }
        let began = rt::now();
        for _ in 0..YIELDS_MAX {
            rt::yield_now().await;
            if began.elapsed() >= YIELD_TIME_MAX {
                return;
            }
        }
    }

    pub(super) fn record_proposal(&mut self, now: Instant, requests: usize, is_full: bool) {
        self.batch_history.note_batch(requests);
        self.proposed_at = Some(now);
        self.was_shared = !is_full && requests > 1;
        self.until = (!is_full).then(|| now + IN_FLIGHT_DELAY_MAX);
    }

    /// Records that the last command in flight has completed.
    pub(super) fn record_completion(&mut self, now: Instant, is_any_waiting: bool) {
        let Some(proposed_at) = self.proposed_at.take() else { return };
        self.command_duration =
            (self.command_duration * 3 + (now - proposed_at).min(IN_FLIGHT_DELAY_MAX)) / 4;
        let pauses = is_any_waiting && self.was_shared && self.command_duration >= SLOW_COMMAND;
        self.until = pauses.then(|| now + self.command_duration / 3);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    const MS: Duration = Duration::from_millis(1);

    /// The batching delay after commands with these latencies, in µs.
    fn delay_us(took: &[Duration], requests: usize, is_full: bool, is_any_waiting: bool) -> u128 {
        let mut batching = BatchingDelay::default();
        let mut now = rt::now();
        for took in took {
            batching.record_proposal(now, requests, is_full);
            now += *took;
            batching.record_completion(now, is_any_waiting);
        }
        batching.delay_until(now).map_or(0, |until| (until - now).as_micros())
    }

    #[test]
    fn requests_are_delayed_behind_a_command_for_a_limited_time_unless_it_is_full() {
        let mut batching = BatchingDelay::default();
        let now = rt::now();
        assert_eq!(batching.delay_until(now), None);
        batching.record_proposal(now, 1, false);
        assert_eq!(batching.delay_until(now + MS), Some(now + 5 * MS));
        assert_eq!(batching.delay_until(now + 5 * MS), None);
        batching.record_proposal(now, 512, true);
        assert_eq!(batching.delay_until(now), None);
    }

    #[test]
    fn only_several_clients_of_slow_commands_cause_a_batching_delay() {
        assert_eq!(delay_us(&[4 * MS; 50], 2, false, true), 1333);
        assert_eq!(delay_us(&[900 * MS; 50], 2, false, true), 1666, "the longest");
        assert_eq!(delay_us(&[MS; 50], 2, false, true), 0, "fast commands");
        assert_eq!(delay_us(&[MS, MS, 900 * MS], 2, false, true), 0, "a disk that stalled once");
        assert_eq!(delay_us(&[4 * MS; 50], 1, false, true), 0, "two clients in turn");
        assert_eq!(delay_us(&[4 * MS; 50], 25, false, false), 0, "one client of batches");
        assert_eq!(delay_us(&[4 * MS; 50], 512, true, true), 0, "full commands");
    }

    #[test]
    fn a_request_gives_way_only_where_others_came_with_the_last_ones() {
        for (requests, goes_at_once) in [(1, true), (2, false)] {
            let mut batching = BatchingDelay::default();
            batching.record_proposal(rt::now(), requests, false);
            assert_eq!(batching.yield_for_batching().now_or_never().is_some(), goes_at_once);
        }
    }
}
