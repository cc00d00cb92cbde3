//! The versions that prepared transactions have reserved for their writes.
//!
//! A write is computed at the prepare. If it got its version at the resolution, which an outage can delay
//! indefinitely, it would overwrite everything that other regions have written to the item since.
//!
//! Tested by `transact/tests/reservations.rs`.

use meridian_base::{Hlc, Sequence};
use std::collections::BTreeMap;

/// Each reserved version, with the unapplied batch that releases it, if any.
#[derive(Default)]
pub(super) struct Reservations(BTreeMap<Hlc, Option<Sequence>>);

impl Reservations {
    pub(super) fn reserve(&mut self, version: Hlc) {
        let previous = self.0.insert(version, None);
        debug_assert!(previous.is_none(), "reserved a version twice");
    }

    pub(super) fn release(&mut self, version: Hlc, sequence: Sequence) {
        let previous = self.0.insert(version, Some(sequence));
        debug_assert_eq!(previous, Some(None), "released a version that was not reserved");
    }

    pub(super) fn record_applied(&mut self, upto: Sequence) {
        self.0.retain(|_, released| released.is_none_or(|sequence| sequence > upto));
    }

    /// The oldest reserved version that a future write can still use.
    pub(super) fn oldest(&self) -> Option<Hlc> {
        self.0.iter().find(|(_, released)| released.is_none()).map(|(version, _)| *version)
    }

    /// As [`Reservations::oldest`], but a release counts only once it is applied.
    pub(super) fn oldest_unapplied(&self) -> Option<Hlc> {
        self.0.keys().next().copied()
    }
}
