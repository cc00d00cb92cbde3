//! What the control groups record about a strong table, each of whose partitions is one Raft group across three
//! regions. See `docs/internals/strong.md`.
//!
//! # Invariants
//!
//! - The phase of a conversion only advances, in the global state and in every catalog, until the next round.
//! - A change of voters never gives one region the majority of a group in which no region had it. While three regions
//!   have voters, it gives none half of them either, except the keeper of a reversal.
//!
//! Tested below and by `planner/strong_tests.rs`.

use crate::stored;
use crate::table::{ReplicaStatus, TableDefinition};
use meridian_base::{PartitionId, TableId};
use meridian_model::KeyRange;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The most strong tables in a cluster. Their partitions never sleep, and each sends its own heartbeats to other regions.
pub const STRONG_TABLES_MAX: usize = 32;
/// The regions of a strong table, including a witness.
pub const REGIONS: usize = 3;
/// The voters of a partition in a region that has enough nodes.
pub const VOTERS_PER_REGION: usize = 3;
/// The suffix of the table's name in a witness. No client can name such a table.
pub const WITNESS_SUFFIX: &str = "#witness";

/// One conversion of a table to strong consistency.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Strong {
    /// When the conversion was requested, ms since the Unix epoch. Distinguishes conversions of the same table.
    pub since_ms: u64,
    /// The region that had the table before the conversion.
    pub home: String,
    pub witness: Option<Witness>,
    /// The longest round trip between the regions, at first only from the home region. The groups derive their timeouts
    /// from it, and reopen when it changes, so it follows only large changes.
    pub round_trip_ms: u64,
    /// The longest round trip from each region; empty until a region has reported a change.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub round_trips_ms: BTreeMap<String, u64>,
    /// In the order of their ranges; empty until all partitions of the home region have cluster-wide ids.
    pub partitions: Vec<StrongPartition>,
    pub phase: Phase,
    /// How often the phase has returned to `Shared`, because a reversal was cancelled or its keeper was removed.
    pub round: u32,
    /// True while the conversion can be cancelled: until all regions have joined for the first time, or the home region
    /// is removed.
    #[serde(default, skip_serializing_if = "stored::is_default")]
    pub is_converting: bool,
    /// While several tables are converted or reverted together: all of them, including this one.
    #[serde(default, with = "stored::id_list", skip_serializing_if = "Vec::is_empty")]
    pub together: Vec<TableId>,
}

/// A region that votes and stores every item, but serves no clients.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Witness {
    pub region: String,
    pub status: ReplicaStatus,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StrongPartition {
    #[serde(with = "stored::id")]
    pub id: PartitionId,
    #[serde(with = "stored::range")]
    pub range: KeyRange,
}

/// How far a strong table has progressed in returning to one region, which is called the *keeper*. That return is
/// called a *reversal*.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// The groups span the regions, or are growing into them.
    Shared,
    /// The groups are shrinking into the region that keeps the table.
    Ending { keeper: String },
    /// Every group has committed a membership within that region, so the others may delete their replicas.
    Ended { keeper: String },
    /// A group has permanently lost its majority, and a client has deleted the table. No region keeps it.
    Abandoned,
}

impl Phase {
    /// Whether this phase is `earlier` or can follow it.
    pub fn follows(&self, earlier: &Phase) -> bool {
        match earlier {
            Phase::Shared => true,
            Phase::Ending { keeper } => self.keeper() == Some(keeper) || *self == Phase::Abandoned,
            Phase::Ended { .. } | Phase::Abandoned => self == earlier,
        }
    }

    /// The region that keeps the table after a reversal.
    pub fn keeper(&self) -> Option<&str> {
        match self {
            Phase::Shared | Phase::Abandoned => None,
            Phase::Ending { keeper } | Phase::Ended { keeper } => Some(keeper),
        }
    }

    pub fn is_ended(&self) -> bool {
        matches!(self, Phase::Ended { .. } | Phase::Abandoned)
    }
}

impl Strong {
    pub fn is_witness(&self, region: &str) -> bool {
        self.witness.as_ref().is_some_and(|witness| witness.region == region)
    }

    /// Whether the table is being converted or reverted.
    pub fn is_changing(&self) -> bool {
        self.is_converting || self.phase != Phase::Shared
    }

    /// Cancels a reversal by beginning the next round.
    pub(crate) fn resume(&mut self) {
        self.phase = Phase::Shared;
        self.round = self.round.saturating_add(1);
        self.forget_finished_change();
    }

    /// Forgets the other tables of a conversion that has ended, or of a reversal that was cancelled.
    pub(crate) fn forget_finished_change(&mut self) {
        if !self.is_changing() {
            self.together.clear();
        }
    }

    /// The longest round trip from a region, as recorded.
    pub fn round_trip_ms_from(&self, region: &str) -> u64 {
        self.round_trips_ms.get(region).copied().unwrap_or(self.round_trip_ms)
    }

    /// Whether a region of this table may still add members to its groups.
    pub fn admits(&self, region: &str) -> bool {
        self.phase == Phase::Shared || self.phase.keeper() == Some(region)
    }

    /// Whether this state of a conversion is `earlier` or can follow it.
    pub fn follows(&self, earlier: &Strong) -> bool {
        self.round > earlier.round
            || self.round == earlier.round && self.phase.follows(&earlier.phase)
    }

    /// The name of the table in a region's catalog.
    pub fn name_in(&self, region: &str, name: &str) -> String {
        if self.is_witness(region) { format!("{name}{WITNESS_SUFFIX}") } else { name.to_owned() }
    }

    /// The definition of the table in a region's catalog. A witness has no indexes and no stream.
    pub fn definition_in(&self, region: &str, shared: &TableDefinition) -> TableDefinition {
        let mut definition = shared.clone();
        if self.is_witness(region) {
            definition.global_indexes.clear();
            definition.overrides.clear();
            definition.scaling.clear();
            definition.stream = None;
            definition.drop_unused_attributes();
        }
        definition
    }
}

/// The voters that a region with `own` nodes should have, given the nodes of the other regions. The other two must
/// form a majority without it. If only one other region is left, both get the same number.
pub fn voters_wanted(own: usize, others: impl IntoIterator<Item = usize>) -> usize {
    let others = others.into_iter().filter(|nodes| *nodes > 0);
    let others: Vec<usize> = others.map(|nodes| nodes.min(VOTERS_PER_REGION)).collect();
    let most = match others[..] {
        [] => VOTERS_PER_REGION,
        [other] => other,
        _ => others.iter().sum::<usize>() - 1,
    };
    own.min(most).min(VOTERS_PER_REGION)
}

/// Whether `round_trip_ms` is too long for timeouts that were derived from `than_ms`. That is the case if it exceeds
/// half the leader lease for `than_ms`, ignoring the lease's minimum.
pub const fn is_much_longer(round_trip_ms: u64, than_ms: u64) -> bool {
    round_trip_ms > than_ms.saturating_mul(2).saturating_add(150)
}

/// The region that could commit a write alone, given the number of voters in each.
pub fn majority_region<R>(voters: &BTreeMap<R, usize>) -> Option<&R> {
    let all: usize = voters.values().sum();
    voters.iter().find(|(_, count)| **count * 2 > all).map(|(region, _)| region)
}

/// The region to which a change would give too many voters, given the number in each region before and after it. That is
/// a new majority, or a new half of the voters of three regions, unless the region is the keeper of a reversal.
pub fn overweight_region<R: Ord + Copy>(
    before: &BTreeMap<R, usize>,
    after: &BTreeMap<R, usize>,
    keeper: Option<R>,
) -> Option<R> {
    let is_needed = |voters: &BTreeMap<R, usize>, region: R| {
        voters.get(&region).is_some_and(|own| *own * 2 >= voters.values().sum::<usize>())
    };
    let has_new_half = |region: &R| {
        after.len() == REGIONS
            && Some(*region) != keeper
            && is_needed(after, *region)
            && !is_needed(before, *region)
    };
    let new_majority = majority_region(after).filter(|_| majority_region(before).is_none());
    new_majority.copied().or_else(|| after.keys().copied().find(has_new_half))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_two_regions_form_a_majority() {
        for nodes in (0..64).map(|n| [n % 4 + 1, n / 4 % 4 + 1, n / 16 + 1]) {
            let wanted = |at: usize| voters_wanted(nodes[at], [1, 2].map(|d| nodes[(at + d) % 3]));
            let voters = [0, 1, 2].map(wanted);
            let all: usize = voters.iter().sum();
            assert!(voters.iter().all(|own| *own > 0 && own * 2 < all), "{nodes:?}: {voters:?}");
        }
        assert_eq!(voters_wanted(5, [3, 4]), 3);
        assert_eq!(voters_wanted(3, [2, 0]), 2);
    }

    fn by_region(voters: [usize; 3]) -> BTreeMap<usize, usize> {
        voters.into_iter().enumerate().filter(|(_, count)| *count > 0).collect()
    }

    fn survives_any_region(voters: [usize; 3]) -> bool {
        voters.iter().all(|own| *own * 2 < voters.iter().sum::<usize>())
    }

    /// The possible results of one planner's step towards `wanted`, as the leader extends it. Empty while it must wait.
    fn changes(before: [usize; 3], wanted: [usize; 3], at: usize) -> Vec<[usize; 3]> {
        let overweight =
            |after: [usize; 3]| overweight_region(&by_region(before), &by_region(after), None);
        let mut after = before;
        if before[at] > wanted[at] {
            after[at] -= 1;
            while let Some(region) = overweight(after) {
                after[region] -= 1;
            }
            return vec![after];
        }
        if before[at] == wanted[at] {
            return Vec::new();
        }
        after[at] += 1;
        if overweight(after).is_none() {
            return vec![after];
        }
        let partners = (0..3).filter(|other| *other != at && before[*other] < wanted[*other]);
        let paired = partners.map(|other| {
            let mut paired = after;
            paired[other] += 1;
            paired
        });
        paired.collect()
    }

    #[test]
    fn voters_grow_and_shrink_to_any_layout_without_depending_on_one_region() {
        let layouts = || (0..27_usize).map(|n| [n % 3 + 1, n / 3 % 3 + 1, n / 9 + 1]);
        for nodes in layouts() {
            let share = |at: usize| voters_wanted(nodes[at], [1, 2].map(|d| nodes[(at + d) % 3]));
            let wanted = [0, 1, 2].map(share);
            let mut reached = Vec::from_iter(layouts().filter(|it| survives_any_region(*it)));
            // The planners may act in any order, and every order ends.
            for _ in 0..12 {
                let mut next = Vec::new();
                for voters in reached.into_iter().filter(|it| *it != wanted) {
                    let results = Vec::from_iter((0..3).flat_map(|at| changes(voters, wanted, at)));
                    assert!(!results.is_empty(), "{voters:?} never becomes {wanted:?}");
                    assert!(
                        results.iter().all(|it| survives_any_region(*it)),
                        "{voters:?} becomes one of {results:?}"
                    );
                    next.extend(results);
                }
                next.sort_unstable();
                next.dedup();
                reached = next;
            }
            assert!(reached.is_empty(), "{reached:?} have not become {wanted:?}");
        }
    }

    #[test]
    fn only_a_keeper_or_a_region_that_was_needed_before_may_have_half_of_the_voters() {
        let overweight = |before: [usize; 3], after: [usize; 3], keeper: Option<usize>| {
            overweight_region(&by_region(before), &by_region(after), keeper)
        };
        assert_eq!(overweight([2, 2, 1], [2, 1, 1], None), Some(0));
        assert_eq!(overweight([2, 2, 1], [2, 1, 1], Some(0)), None);
        assert_eq!(overweight([3, 1, 1], [3, 2, 1], None), None);
        assert_eq!(overweight([1, 1, 1], [1, 1, 0], None), None);
    }

    #[test]
    fn a_phase_neither_goes_back_nor_changes_its_keeper() {
        let ending = |keeper: &str| Phase::Ending { keeper: keeper.to_owned() };
        let ended = |keeper: &str| Phase::Ended { keeper: keeper.to_owned() };
        assert!(ending("a").follows(&Phase::Shared) && ended("a").follows(&ending("a")));
        assert!(!Phase::Shared.follows(&ending("a")) && !ending("a").follows(&ended("a")));
        assert!(!ending("b").follows(&ending("a")) && !ended("b").follows(&ending("a")));
    }
}
