//! A router's admission of requests to one node: an adaptive limit with a fair queue in front.
//!
//! # Invariants
//!
//! - A request is refused only while the limit cannot grow. A node that merely does not respond causes no refusal.
//!
//! Tested by `tests.rs`.

use super::fair_queue::{FairQueue, Order, Ticket, Waiter};
use super::limit::{Limit, Sample};
use std::time::Duration;

/// How long a gate counts as throttling after a refusal.
const THROTTLING_MEMORY: Duration = Duration::from_secs(1);

/// `K` identifies a table, and `T` wakes a waiting request. Call [`Gate::advance`] after every other change.
pub struct Gate<K, T> {
    queue: FairQueue<K, T>,
    limit: Limit,
    in_flight: u64,
    /// The requests in flight that no longer wait for a connection.
    sent: u64,
    admitted: u64,
    throttles_until: Duration,
}

impl<K: Copy + Ord, T> Default for Gate<K, T> {
    fn default() -> Self {
        Gate {
            queue: FairQueue::new(Order::NewestFirstIfStanding),
            limit: Limit::new(),
            in_flight: 0,
            sent: 0,
            admitted: 0,
            throttles_until: Duration::ZERO,
        }
    }
}

impl<K: Copy + Ord, T> Gate<K, T> {
    pub fn in_flight(&self) -> u64 {
        self.in_flight
    }

    /// The number of requests that have ever been admitted.
    pub fn admitted(&self) -> u64 {
        self.admitted
    }

    /// The round trip of the path, without queues.
    pub fn round_trip(&self) -> Duration {
        self.limit.round_trip()
    }

    pub fn has_waiters(&self) -> bool {
        self.queue.has_waiters()
    }

    /// Whether a request has recently been refused.
    pub fn is_throttling(&self, now: Duration) -> bool {
        now < self.throttles_until
    }

    /// Whether requests wait because the node, the link or the router is saturated.
    pub fn is_saturated(&self, now: Duration) -> bool {
        self.limit.is_exhausted(now)
    }

    /// Admits a request if it need not wait.
    pub fn try_enter(&mut self, table: K) -> bool {
        let limit = self.limit.value();
        let has_room = !self.queue.has_waiters() && self.in_flight < limit;
        let is_admitted = has_room || self.queue.is_below_share(table, 1, self.in_flight, limit);
        if is_admitted {
            self.begin(table);
        }
        is_admitted
    }

    pub fn push(&mut self, table: K, is_held: bool, turn: T, now: Duration) -> Ticket {
        self.queue.push(table, Waiter { cost: 1, arrived: now, is_held, turn })
    }

    pub fn cancel(&mut self, table: K, ticket: Ticket) {
        self.queue.cancel(table, ticket);
    }

    /// Records that an admitted request has a connection. [`Gate::advance`] need not follow.
    pub fn record_sent(&mut self) {
        self.sent += 1;
        self.limit.record_sent(self.sent);
    }

    /// Ends an admitted request.
    pub fn leave(&mut self, table: K, was_sent: bool) {
        self.sent -= u64::from(was_sent);
        self.queue.end(table, 1);
        self.in_flight -= 1;
    }

    /// Lets the limit start at this many requests, so that it need not grow during a failover.
    pub fn set_baseline(&mut self, requests: u64) {
        self.limit.set_baseline(requests);
    }

    pub fn record_probe(&mut self, took: Duration, now: Duration) {
        self.limit.record_probe(took, now);
    }

    pub fn record_response(&mut self, response: Sample, now: Duration) {
        self.limit.record_response(response, now);
    }

    /// Admits and refuses waiting requests. `wake` returns false if its request no longer waits.
    pub fn advance(&mut self, now: Duration, mut wake: impl FnMut(T) -> bool) {
        while self.in_flight < self.limit.value()
            && let Some((table, waiter)) = self.queue.pop(now)
        {
            if wake(waiter.turn) {
                self.begin(table);
            }
        }
        self.limit.record_demand(self.sent, self.queue.has_waiters(), now);
        if self.is_saturated(now) && self.queue.shed(now) > 0 {
            self.throttles_until = now + THROTTLING_MEMORY;
        }
    }

    fn begin(&mut self, table: K) {
        self.queue.begin(table, 1);
        self.in_flight += 1;
        self.admitted += 1;
    }
}
