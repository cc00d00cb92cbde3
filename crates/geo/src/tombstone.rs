//! Decides when a tombstone can be dropped.
//!
//! A tombstone prevents an older write from resurrecting a deleted item. It is dropped once no
//! older write can arrive, for the first time or again (the closed and the stable timestamp of every
//! other replica region have passed it), and no region can still hold the deleted item (every
//! replica region has acknowledged it).
//!
//! # Invariants
//!
//! - A region that is no longer a replica, or has been lost for too long, does not delay this. It
//!   is backfilled from the others when it returns.

use crate::received::ReceivedTimestamps;
use meridian_base::{Hlc, Version};

/// Decides which tombstones a partition may drop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TombstoneRule {
    own_region: u16,
    own_stable: Hlc,
    /// The lowest closed or stable timestamp of the other regions; `None` while any of them is unknown.
    others_min: Option<Hlc>,
}

impl TombstoneRule {
    /// Evaluates the keys from `start` to before `end`. `own_stable` is [`crate::sender::stable_timestamp`] of its own
    /// senders; `others` are the other replica regions, without those lost for too long.
    pub fn new(
        own_region: u16,
        own_stable: Hlc,
        others: &[u16],
        received: &ReceivedTimestamps<'_>,
        start: &[u8],
        end: Option<&[u8]>,
    ) -> Self {
        // The closed timestamp alone is not enough: a new leader resends from its stored cursor.
        let others_min = others.iter().map(|region| {
            let closed = received.closed_timestamp(*region, start, end);
            closed.min(received.stable_timestamp(*region, start, end))
        });
        let others_min = others_min.min().unwrap_or(Some(Hlc(u64::MAX)));
        TombstoneRule { own_region, own_stable, others_min }
    }

    /// Whether the tombstone with this version may be dropped.
    pub fn may_drop(&self, version: Version) -> bool {
        let is_replicated =
            version.region.number != self.own_region || version.hlc <= self.own_stable;
        is_replicated && self.others_min.is_some_and(|others_min| version.hlc <= others_min)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_base::{Announcement, PartitionId, RegionId};

    fn heard(region: u16, closed: u64) -> Announcement {
        Announcement {
            region: RegionId::new(region),
            partition: PartitionId(16),
            start: Vec::new(),
            end: None,
            closed: Hlc(closed),
            stable: Hlc(closed),
        }
    }

    fn version(hlc: u64, region: u16) -> Version {
        Version { hlc: Hlc(hlc), region: RegionId::new(region) }
    }

    #[test]
    fn both_conditions_hold_back() {
        let all = [heard(2, 10), heard(3, 6)];
        let received = ReceivedTimestamps::new(&all);
        let rule = TombstoneRule::new(1, Hlc(8), &[2, 3], &received, b"", None);
        assert!(rule.may_drop(version(6, 1)));
        assert!(!rule.may_drop(version(7, 1)));
        assert!(rule.may_drop(version(5, 2)));
        let slow = TombstoneRule::new(1, Hlc(4), &[2, 3], &received, b"", None);
        assert!(!slow.may_drop(version(5, 1)));
    }

    #[test]
    fn a_region_that_may_resend_an_older_write_holds_back_the_tombstones_of_every_region() {
        let all = [Announcement { stable: Hlc(4), ..heard(2, 10) }, heard(3, 10)];
        let received = ReceivedTimestamps::new(&all);
        let rule = TombstoneRule::new(1, Hlc(10), &[2, 3], &received, b"", None);
        for origin in 1..=3 {
            assert!(rule.may_drop(version(4, origin)));
            assert!(!rule.may_drop(version(5, origin)), "a tombstone of region {origin}");
        }
    }

    #[test]
    fn a_silent_region_holds_back_until_it_is_given_up() {
        let all = [heard(2, 10)];
        let received = ReceivedTimestamps::new(&all);
        let waiting = TombstoneRule::new(1, Hlc(9), &[2, 3], &received, b"", None);
        assert!(!waiting.may_drop(version(1, 1)));
        let given_up = TombstoneRule::new(1, Hlc(9), &[2], &received, b"", None);
        assert!(given_up.may_drop(version(9, 1)));
        assert!(given_up.may_drop(version(9, 3)));
    }
}
