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
        self.0.insert(version, None);
    }

    pub(super) fn release(&mut self, version: Hlc, sequence: Sequence) {
        self.0.insert(version, Some(sequence));
    }

    pub(super) fn applied(&mut self, upto: Sequence) {
        self.0.retain(|_, released| released.is_none_or(|sequence| sequence > upto));
    }

    /// The oldest version that a write after those decided so far can get.
    pub(super) fn oldest(&self) -> Option<Hlc> {
        self.0.iter().find(|(_, released)| released.is_none()).map(|(version, _)| *version)
    }

    /// As [`Reservations::oldest`], but a release counts only once it is applied.
    pub(super) fn oldest_unapplied(&self) -> Option<Hlc> {
        self.0.keys().next().copied()
    }
}
