//! How far a node can rely on its replica of a control group.

use std::sync::atomic::{AtomicU8, Ordering};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Freshness {
    /// The replica is empty, or is being filled from the beginning of the log.
    Unknown,
    /// The replica has the state of an earlier time, and may lack tables or access keys that were created since.
    Stored,
    /// The replica has caught up with the group's leader since this process started.
    Confirmed,
}

/// A [`Freshness`] that never decreases.
#[derive(Default)]
pub struct FreshnessCell(AtomicU8);

impl FreshnessCell {
    pub fn get(&self) -> Freshness {
        match self.0.load(Ordering::Acquire) {
            0 => Freshness::Unknown,
            1 => Freshness::Stored,
            _ => Freshness::Confirmed,
        }
    }

    /// Whether the replica has a state that the node may act on.
    pub fn is_known(&self) -> bool {
        self.get() > Freshness::Unknown
    }

    pub fn raise(&self, to: Freshness) {
        self.0.fetch_max(to as u8, Ordering::AcqRel);
    }
}
