//! The sender's state for one partition and one target region.
//!
//! The replicator asks what to read next, and reports what it has sent and what was acknowledged. The acknowledged
//! position becomes the consumer's cursor in the partition group, from which a new leader starts.
//!
//! # Invariants
//!
//! - `saved <= acked <= sent`; positions are sent in order, each at least once.
//! - A closed timestamp is never sent before the position that it covers.
//! - The data in flight stays within the limits, but one batch is always allowed.
//!
//! Tested by `sender/tests.rs`.

#[cfg(test)]
mod tests;

use meridian_base::{Hlc, Position};
use std::collections::VecDeque;

/// The most closed timestamps that a queue holds. On overflow, the second newest is dropped.
const CLOSED_TIMESTAMPS_MAX: usize = 64;

/// Limits the data that is sent but not yet acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SenderLimits {
    pub batches: usize,
    pub bytes: usize,
}

#[derive(Debug, Clone, Copy)]
struct InFlightBatch {
    /// The last position that the batch itself covers.
    upto: Position,
    /// The position that its acknowledgement confirms, including later pages that had no changes to send.
    confirms_upto: Position,
    bytes: usize,
}

/// The send window of one partition for one target region.
#[derive(Debug, Clone)]
pub struct Sender {
    limits: SenderLimits,
    saved: Position,
    acked: Position,
    sent: Position,
    in_flight: VecDeque<InFlightBatch>,
    in_flight_bytes: usize,
    /// Closed timestamps that are not acknowledged yet, each with the position from which it may be announced.
    pending_closed: VecDeque<(Position, Hlc)>,
    closed_sent: Hlc,
    closed_acked: Hlc,
    /// Acknowledged closed timestamps whose position is not yet stored as the cursor.
    unsaved_closed: VecDeque<(Position, Hlc)>,
    closed_saved: Hlc,
}

impl Sender {
    /// Starts after the cursor that the partition group holds.
    pub fn new(cursor: Position, limits: SenderLimits) -> Self {
        Sender {
            limits,
            saved: cursor,
            acked: cursor,
            sent: cursor,
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
            pending_closed: VecDeque::new(),
            closed_sent: Hlc(0),
            closed_acked: Hlc(0),
            unsaved_closed: VecDeque::new(),
            closed_saved: Hlc(0),
        }
    }

    /// Replaces the limits of the window.
    pub fn set_limits(&mut self, limits: SenderLimits) {
        self.limits = limits;
    }

    /// The position after which to read; `None` while the window is full.
    pub fn next_read_position(&self) -> Option<Position> {
        let is_full = self.in_flight.len() >= self.limits.batches
            || self.in_flight_bytes >= self.limits.bytes;
        (!is_full || self.in_flight.is_empty()).then_some(self.sent)
    }

    /// Records a closed timestamp of the partition, which may be announced once `position` is sent.
    pub fn record_closed_timestamp(&mut self, timestamp: Hlc, position: Position) {
        // While a backlog is being sent, its pages produce closed timestamps that are older than those already queued
        // for the end of the log, so the entry is inserted in order.
        let index = self.pending_closed.partition_point(|(_, known)| *known < timestamp);
        if self.pending_closed.get(index).is_some_and(|(due, _)| *due <= position) {
            return;
        }
        self.pending_closed.insert(index, (position, timestamp));
        // The oldest timestamps are announced first, and any but the newest may be omitted.
        if self.pending_closed.len() > CLOSED_TIMESTAMPS_MAX {
            self.pending_closed.remove(CLOSED_TIMESTAMPS_MAX - 1);
        }
    }

    /// The closed timestamp that a batch ending at `upto` may announce, unless it was already sent.
    pub fn announceable_closed_timestamp(&self, upto: Position) -> Option<Hlc> {
        let reached = self.pending_closed.iter().take_while(|(position, _)| *position <= upto);
        reached
            .map(|(_, timestamp)| *timestamp)
            .max()
            .filter(|timestamp| *timestamp > self.closed_sent)
    }

    /// Whether a batch without changes would announce a new closed timestamp.
    pub fn has_announcement(&self) -> bool {
        self.announceable_closed_timestamp(self.sent).is_some()
    }

    /// Records a batch that was sent, and the closed timestamp that it announced.
    pub fn record_sent(&mut self, upto: Position, bytes: usize, closed: Option<Hlc>) {
        debug_assert!(upto >= self.sent, "sent a batch out of order");
        debug_assert!(
            closed <= self.announceable_closed_timestamp(upto),
            "announced a closed timestamp before the changes that it covers"
        );
        self.sent = self.sent.max(upto);
        self.in_flight.push_back(InFlightBatch { upto, confirms_upto: self.sent, bytes });
        self.in_flight_bytes = self.in_flight_bytes.saturating_add(bytes);
        if let Some(closed) = closed {
            self.closed_sent = self.closed_sent.max(closed);
        }
        self.assert_invariants();
    }

    /// Records that the positions up to `upto` contain no changes for the target region.
    pub fn record_skipped(&mut self, upto: Position) {
        debug_assert!(upto >= self.sent, "skipped positions out of order");
        self.sent = self.sent.max(upto);
        match self.in_flight.back_mut() {
            Some(batch) => batch.confirms_upto = self.sent,
            None => self.acked = self.sent,
        }
        self.assert_invariants();
    }

    /// Records an acknowledgement, and returns whether the acknowledged position advanced.
    pub fn record_ack(&mut self, upto: Position, closed: Hlc) -> bool {
        let before = self.acked;
        while self.in_flight.front().is_some_and(|batch| batch.upto <= upto)
            && let Some(batch) = self.in_flight.pop_front()
        {
            self.in_flight_bytes = self.in_flight_bytes.saturating_sub(batch.bytes);
            self.acked = self.acked.max(batch.confirms_upto);
        }
        self.closed_acked = self.closed_acked.max(closed.min(self.closed_sent));
        while self
            .pending_closed
            .front()
            .is_some_and(|(_, timestamp)| *timestamp <= self.closed_acked)
        {
            self.pending_closed.pop_front();
        }
        self.record_acked_closed();
        self.assert_invariants();
        self.acked > before
    }

    /// Discards the batches in flight after a connection failure, so that all unacknowledged changes are resent.
    pub fn rewind(&mut self) {
        self.in_flight.clear();
        self.in_flight_bytes = 0;
        self.sent = self.acked;
        self.closed_sent = self.closed_acked;
        self.assert_invariants();
    }

    /// The cursor to store in the partition group, if it has advanced since it was last stored.
    pub fn unsaved_cursor(&self) -> Option<Position> {
        (self.acked > self.saved).then_some(self.acked)
    }

    /// Records that a cursor was stored.
    pub fn record_saved_cursor(&mut self, position: Position) {
        debug_assert!(position <= self.acked, "saved an unacknowledged position");
        self.saved = self.saved.max(position);
        self.advance_saved_closed();
        self.assert_invariants();
    }

    fn assert_invariants(&self) {
        debug_assert!(
            self.saved <= self.acked && self.acked <= self.sent,
            "the saved, acknowledged and sent positions are out of order"
        );
        debug_assert!(
            self.closed_saved <= self.closed_acked && self.closed_acked <= self.closed_sent,
            "the saved, acknowledged and sent closed timestamps are out of order"
        );
        debug_assert_eq!(
            self.in_flight.back().map_or(self.acked, |batch| batch.confirms_upto),
            self.sent,
            "a sent position is neither acknowledged nor in flight"
        );
    }

    /// Records the closed timestamp that corresponds to the acknowledged position.
    fn record_acked_closed(&mut self) {
        // Positions and timestamps only increase, so a full queue may drop any entry but the newest.
        if self.unsaved_closed.len() >= CLOSED_TIMESTAMPS_MAX
            || self.unsaved_closed.back().is_some_and(|b| b.0 == self.acked)
        {
            self.unsaved_closed.pop_back();
        }
        self.unsaved_closed.push_back((self.acked, self.closed_acked));
        self.advance_saved_closed();
    }

    fn advance_saved_closed(&mut self) {
        while let Some((position, closed)) = self.unsaved_closed.front().copied()
            && position <= self.saved
        {
            self.closed_saved = self.closed_saved.max(closed);
            self.unsaved_closed.pop_front();
        }
    }

    /// The last position that was sent or skipped.
    pub fn sent_position(&self) -> Position {
        self.sent
    }

    /// The last position that the region has committed.
    pub fn acked_position(&self) -> Position {
        self.acked
    }

    /// The newest closed timestamp that the target region has stored.
    pub fn acked_closed_timestamp(&self) -> Hlc {
        self.closed_acked
    }

    /// The newest closed timestamp that the target region has stored and below which no change is ever resent,
    /// because the stored cursor, from which a new leader would start, has passed it.
    pub fn saved_closed_timestamp(&self) -> Hlc {
        self.closed_saved
    }

    /// The replication lag: the age of the newest closed timestamp that the target region has stored.
    pub fn lag_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.closed_acked.ms())
    }
}

/// The stable timestamp of a partition. All target regions have its writes up to this timestamp, and none of those
/// writes is resent, so a receiver may drop the tombstones at or below it. Without targets, it is the maximum.
pub fn stable_timestamp<'a>(senders: impl IntoIterator<Item = &'a Sender>) -> Hlc {
    senders.into_iter().map(Sender::saved_closed_timestamp).min().unwrap_or(Hlc(u64::MAX))
}
