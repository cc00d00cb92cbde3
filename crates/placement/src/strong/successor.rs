//! Chooses the region that should lead a strong partition.

use std::collections::BTreeMap;

/// The minimum number of writes that a region must send in one window to become the leader's region.
const WRITES_MIN: u64 = 3;
/// A region must send this many times the writes of the leader's region, so that balanced traffic causes no transfer.
const ADVANTAGE: u64 = 2;

/// How well a region is suited to lead, the best last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Suitability {
    Witness,
    /// Being evacuated, evacuated, lost or recovering, or its only voter may have to leave.
    OutOfService,
    Active,
    /// The region keeps a table whose conversion is being undone.
    Keeper,
}

/// The regions to transfer the leadership to, the best first. `own` is among them only if the leader's node must step
/// down, and then every region but a witness is acceptable.
pub(super) fn better_regions(
    own: u16,
    must_leave: bool,
    regions: &BTreeMap<u16, Suitability>,
    writes: &BTreeMap<u16, u64>,
) -> Vec<u16> {
    let rank = |region: u16| {
        let sent = writes.get(&region).copied().unwrap_or(0);
        let score = match region == own {
            true => (sent * ADVANTAGE).max(WRITES_MIN - 1),
            false => sent,
        };
        (regions.get(&region).copied().unwrap_or(Suitability::Witness), score, region == own)
    };
    let is_better = |region: &u16| {
        rank(*region).0 > Suitability::Witness && (must_leave || rank(*region) > rank(own))
    };
    let mut better: Vec<u16> = regions.keys().copied().filter(is_better).collect();
    better.sort_by_key(|region| std::cmp::Reverse(rank(*region)));
    better
}

#[cfg(test)]
mod tests {
    use super::Suitability::{Active, Keeper, OutOfService, Witness};
    use super::*;

    fn better(own: u16, regions: [Suitability; 3], writes: [u64; 3]) -> Vec<u16> {
        better_regions(own, false, &(1..).zip(regions).collect(), &(1..).zip(writes).collect())
    }

    #[test]
    fn only_a_clear_majority_of_the_writes_attracts_the_leader() {
        assert!(better(1, [Active; 3], [10, 20, 15]).is_empty());
        assert!(better(1, [Active; 3], [0, 2, 0]).is_empty());
        assert_eq!(better(1, [Active; 3], [10, 21, 40]), [3, 2]);
        assert!(better(1, [Active, OutOfService, Witness], [0, 50, 50]).is_empty());
    }

    #[test]
    fn the_role_of_a_region_outweighs_its_writes() {
        assert_eq!(better(3, [OutOfService, Active, Witness], [9, 0, 0]), [2, 1]);
        assert_eq!(better(1, [OutOfService, Active, Witness], [99, 0, 0]), [2]);
        assert_eq!(better(1, [Active, Active, Keeper], [99, 0, 0]), [3]);
        let regions = (1..).zip([Active, Active, Witness]).collect();
        assert_eq!(better_regions(2, true, &regions, &BTreeMap::new()), [2, 1]);
    }
}
