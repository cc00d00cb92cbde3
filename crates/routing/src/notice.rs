//! A router's statement that its group has left a region.
//!
//! # Invariants
//!
//! - Of two notices of one group about one region, every node and router keeps the same one, in whichever order
//!   they arrive.
//! - A notice does not expire. A failback or rebuild of its region voids it, and a later notice supersedes it.
//!
//! Tested below.

use meridian_control::global::GlobalState;
use serde::{Deserialize, Serialize};

/// States that a group of routers has left a region, or has returned to it without a failback.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notice {
    /// The region order of the routers that follow this notice.
    pub group: Vec<String>,
    pub region: String,
    /// The region's incarnation when it was left.
    pub incarnation: u64,
    /// The region's `restored_ms` when it was left; 0 if it had never been restored.
    pub restored_ms: u64,
    /// Exceeds that of every notice about the region that the router knew.
    pub sequence: u64,
    /// True if the group may use the region again: an operator returned it, or it was the last resort.
    pub withdrawn: bool,
    /// Why the region was left: `silent`, `refused` or `degraded`.
    pub reason: String,
}

impl Notice {
    /// The lowest sequence of a notice that is issued while the region's record has this epoch. Each global group has
    /// its own range of sequences.
    pub fn first_sequence(epoch: u64) -> u64 {
        epoch - epoch % GlobalState::EPOCHS_PER_GROUP + 1
    }

    /// Whether the region has been rebuilt or restored since, given the values in its record.
    pub fn is_void(&self, incarnation: u64, restored_ms: u64) -> bool {
        (self.incarnation, self.restored_ms) < (incarnation, restored_ms)
    }

    /// Whether the region is under this notice, given the values in its record.
    pub fn is_in_force(&self, incarnation: u64, restored_ms: u64) -> bool {
        !self.withdrawn && !self.is_void(incarnation, restored_ms)
    }

    /// Whether it replaces `other`, a notice of the same group about the same region. Of two concurrent notices,
    /// the one that leaves the region wins.
    pub fn supersedes(&self, other: &Notice) -> bool {
        self.rank() > other.rank()
    }

    /// `restored_ms` orders only the notices of one global group, because its successor can lack the last failback.
    fn rank(&self) -> (u64, u64, u64, u64, bool, &str) {
        let global_group = self.sequence / GlobalState::EPOCHS_PER_GROUP;
        (
            self.incarnation,
            global_group,
            self.restored_ms,
            self.sequence,
            !self.withdrawn,
            &self.reason,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn notice() -> Notice {
        let text = r#"{"group":["a","b"],"region":"a","incarnation":1,"restored_ms":50,"sequence":2,
            "withdrawn":false,"reason":"silent","added_later":0}"#;
        serde_json::from_str(text).unwrap()
    }

    #[test]
    fn a_failback_or_rebuild_voids_a_notice_and_a_stale_record_does_not() {
        let in_force = [(1, 50), (1, 49), (0, 50), (1, 51), (2, 50)]
            .map(|(incarnation, restored_ms)| notice().is_in_force(incarnation, restored_ms));
        assert_eq!(in_force, [true, true, true, false, false]);
        assert!(!Notice { withdrawn: true, ..notice() }.is_in_force(1, 50));
    }

    #[test]
    fn notices_are_totally_ordered() {
        let ascending = [
            Notice { restored_ms: 49, sequence: 9, ..notice() },
            Notice { withdrawn: true, ..notice() },
            Notice { reason: "refused".to_owned(), ..notice() },
            notice(),
            Notice { sequence: 3, withdrawn: true, ..notice() },
            Notice { restored_ms: 49, sequence: Notice::first_sequence(1_000_007), ..notice() },
            Notice { incarnation: 2, sequence: 1, ..notice() },
        ];
        for (i, one) in ascending.iter().enumerate() {
            for (j, other) in ascending.iter().enumerate() {
                assert_eq!(one.supersedes(other), i > j, "{one:?} and {other:?}");
            }
        }
    }
}
