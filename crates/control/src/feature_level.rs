//! The feature level of a cluster: which stored formats and commands every node understands.
//!
//! # Invariants
//!
//! - A cluster's level never decreases.
//! - Nothing that a level adds is stored or sent until the cluster has that level.
//! - Only the replay of stored log entries, in `global::legacy`, distinguishes the levels below [`FeatureLevel::FLOOR`].
//!
//! Tested by `global/legacy/tests.rs`.

use serde::{Deserialize, Serialize};
use std::fmt;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct FeatureLevel(pub u32);

impl FeatureLevel {
    /// The lowest level at which a cluster serves clients.
    pub const FLOOR: FeatureLevel = FeatureLevel(5);
    /// The highest level that this version supports. It adds the
    /// [hold on old backups](crate::global::GlobalState::keeps_old_backups).
    pub const LATEST: FeatureLevel = FeatureLevel(6);
}

/// The level of a global state or a node that has not stored one.
impl Default for FeatureLevel {
    fn default() -> Self {
        FeatureLevel(1)
    }
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
