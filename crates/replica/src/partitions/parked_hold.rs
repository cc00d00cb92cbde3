//! Holds the requests of traffic that has moved here while its earlier writes are parked.
//!
//! A parked change is invisible, so a request for its item would read the older version, and a write would later be
//! overwritten. Planned moves wait for parked changes, but a failover cannot.
//!
//! # Invariants
//!
//! - A leader's pipeline reports parked changes before it responds to their batch, and until their merge is applied.
//! - Continuous refusals end after [`HOLD_MAX`] until nothing is parked, because a clock can be far ahead.
//!
//! Tested by `cluster_tests/regions/handover.rs` of `meridian-node`.

use crate::messages::items::ItemRequest;
use crate::partitions::guard::{HOLD_MAX, REFUSAL_GAP_MAX};
use meridian_model::Key;
use meridian_runtime as rt;
use std::collections::BTreeSet;
use std::ops::{Bound, RangeBounds};
use std::sync::{Mutex, MutexGuard};

#[derive(Clone, Copy, Default)]
enum State {
    /// The pipeline has not begun to lead.
    #[default]
    Unknown,
    NothingParked,
    Parked,
    /// The times of the first and the latest of a series of refusals.
    Holding {
        first: rt::Instant,
        last: rt::Instant,
    },
    Overridden,
}

/// Whether a partition's leader has parked changes, and since when they have held requests.
#[derive(Default)]
pub struct ParkedHold(Mutex<State>);

impl ParkedHold {
    pub(super) fn report(&self, has_parked: bool) {
        let mut state = self.state();
        match (has_parked, *state) {
            (false, _) => *state = State::NothingParked,
            (true, State::Unknown | State::NothingParked) => *state = State::Parked,
            (true, _) => {}
        }
    }

    pub(super) fn reset(&self) {
        *self.state() = State::Unknown;
    }

    pub(crate) fn applies(&self) -> bool {
        !matches!(*self.state(), State::NothingParked | State::Overridden)
    }

    /// Whether this replica leads, and has parked changes.
    pub fn has_parked(&self) -> bool {
        !matches!(*self.state(), State::Unknown | State::NothingParked)
    }

    pub(crate) fn is_known(&self) -> bool {
        !matches!(*self.state(), State::Unknown)
    }

    /// Records a refusal. Returns true if the hold has lasted too long and ends with it.
    pub(super) fn record_refusal(&self) -> bool {
        let mut state = self.state();
        let now = rt::now();
        let first = match *state {
            State::Holding { first, last } if now < last + REFUSAL_GAP_MAX => first,
            State::Holding { .. } | State::Parked => now,
            State::Unknown | State::NothingParked | State::Overridden => return false,
        };
        let is_last = now >= first + HOLD_MAX;
        *state = if is_last { State::Overridden } else { State::Holding { first, last: now } };
        is_last
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("the lock is not poisoned")
    }
}

/// The encoded keys that a client's request reads or writes.
pub enum Keys {
    Set(BTreeSet<Vec<u8>>),
    Range((Bound<Vec<u8>>, Bound<Vec<u8>>)),
}

impl Keys {
    pub(super) fn of(request: &ItemRequest) -> Option<Keys> {
        let keys: Vec<&Key> = match request {
            ItemRequest::Write(write) => vec![&write.key],
            ItemRequest::Get(get, _) => vec![&get.key],
            ItemRequest::Stamped(keys) => keys.iter().collect(),
            ItemRequest::Transact(step) => step.writes()?.iter().map(|write| &write.key).collect(),
            // The bounds of a local index are not keys of the table.
            ItemRequest::Page(page, _) if page.index.is_some() => {
                return Some(Keys::Range((Bound::Unbounded, Bound::Unbounded)));
            }
            ItemRequest::Page(page, _) => {
                return Some(Keys::Range((page.start.clone(), page.end.clone())));
            }
            _ => return None,
        };
        Some(Keys::Set(keys.into_iter().map(|key| key.encode().into_bytes()).collect()))
    }

    pub(super) fn contains(&self, key: &Vec<u8>) -> bool {
        match self {
            Keys::Set(keys) => keys.contains(key),
            Keys::Range(range) => range.contains(key),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_continuous_refusals_end_the_hold() {
        let hold = ParkedHold::default();
        hold.report(true);
        assert!(!hold.record_refusal());
        rt::sleep(2 * HOLD_MAX).await;
        for _ in 0..6 {
            assert!(!hold.record_refusal());
            rt::sleep(HOLD_MAX / 6).await;
        }
        assert!(hold.record_refusal());
        hold.report(true);
        assert!(!hold.applies());
        hold.report(false);
        hold.report(true);
        assert!(hold.applies());
    }
}
