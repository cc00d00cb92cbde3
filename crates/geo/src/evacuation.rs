//! The proofs for evacuation and failback.
//!
//! Region states and their legal transitions are defined in `control`. A transition out of Draining
//! or Recovering requires one of these proofs.
//!
//! # Invariants
//!
//! - A region counts as evacuated only when every partition's freeze lies at or below what every
//!   other active region has acknowledged: RPO 0 by construction.
//!
//! Tested below.

use crate::received::ReceivedTimestamps;
use meridian_base::{Hlc, PartitionId, Position};
use std::collections::{BTreeMap, BTreeSet};

/// A partition of a region that is being evacuated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FrozenPartition {
    pub partition: PartitionId,
    /// The last position before the freeze; `None` while the partition is not frozen.
    pub frozen_at: Option<Position>,
    /// The position that each region has acknowledged, by region number.
    pub cursors: BTreeMap<u16, Position>,
}

/// An unmet condition of a proof.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UnmetCondition {
    /// A partition still accepts writes.
    NotFrozen(PartitionId),
    /// A region has not acknowledged the required position.
    Behind {
        partition: PartitionId,
        /// The region that is behind.
        region: u16,
        /// The position that the region has acknowledged.
        has: Position,
        /// The position that the region must acknowledge.
        needs: Position,
    },
    /// The returning region has not yet received the required writes of another region.
    NotCaughtUp {
        partition: PartitionId,
        /// The region whose writes are missing.
        region: u16,
    },
}

impl UnmetCondition {
    /// A message for operators, with the name of the partition's table and the names of the regions.
    pub fn describe(&self, table: &str, region_name: impl Fn(u16) -> String) -> String {
        match *self {
            UnmetCondition::NotFrozen(partition) => {
                format!("partition {partition} of table {table} is not frozen")
            }
            UnmetCondition::Behind { partition, region, has, needs } => format!(
                "region {} has partition {partition} of table {table} up to {has} of {needs}",
                region_name(region)
            ),
            UnmetCondition::NotCaughtUp { partition, region } => format!(
                "partition {partition} of table {table} has not caught up with region {}",
                region_name(region)
            ),
        }
    }
}

/// Returns the unmet conditions of an evacuation, which is proven if there are none. `active` contains the numbers
/// of the other Active regions that have the table.
pub fn unmet_evacuation_conditions(
    partitions: &[FrozenPartition],
    active: &BTreeSet<u16>,
) -> Vec<UnmetCondition> {
    let mut missing = Vec::new();
    for frozen in partitions {
        match frozen.frozen_at {
            None => missing.push(UnmetCondition::NotFrozen(frozen.partition)),
            Some(needs) => {
                missing.extend(lagging_regions(frozen.partition, needs, &frozen.cursors, active))
            }
        }
    }
    missing
}

fn lagging_regions(
    partition: PartitionId,
    needs: Position,
    cursors: &BTreeMap<u16, Position>,
    active: &BTreeSet<u16>,
) -> Vec<UnmetCondition> {
    let acknowledged = |region: &u16| (*region, cursors.get(region).copied().unwrap_or_default());
    let lagging = active.iter().map(acknowledged).filter(|(_, has)| *has < needs);
    lagging.map(|(region, has)| UnmetCondition::Behind { partition, region, has, needs }).collect()
}

/// Whether all writes of `region` at or below `closed` have been received for the keys from `start` to before `end`.
pub fn has_received_upto(
    received: &ReceivedTimestamps<'_>,
    region: u16,
    start: &[u8],
    end: Option<&[u8]>,
    closed: Hlc,
) -> bool {
    received.closed_timestamp(region, start, end).is_some_and(|timestamp| timestamp >= closed)
}

/// A partition of a region that is failing back.
#[derive(Debug, Clone)]
pub struct ReturningPartition<'a> {
    pub partition: PartitionId,
    /// First encoded key of its range.
    pub start: &'a [u8],
    /// First encoded key after its range.
    pub end: Option<&'a [u8]>,
    /// The end of its change log when the failback began. All stranded writes are at or before this position.
    pub position: Position,
    /// The position that each region has acknowledged, by region number.
    pub cursors: BTreeMap<u16, Position>,
    /// The announcements that the partition has received from other regions.
    pub received: ReceivedTimestamps<'a>,
}

/// Returns the unmet conditions of a failback. The other regions must have all writes of the returning region, and
/// that region must have their writes at or below `since`, a timestamp taken after the failback began.
pub fn unmet_failback_conditions(
    partitions: &[ReturningPartition<'_>],
    active: &BTreeSet<u16>,
    since: Hlc,
) -> Vec<UnmetCondition> {
    let mut missing = Vec::new();
    for returning in partitions {
        missing.extend(lagging_regions(
            returning.partition,
            returning.position,
            &returning.cursors,
            active,
        ));
        for region in active {
            if !has_received_upto(
                &returning.received,
                *region,
                returning.start,
                returning.end,
                since,
            ) {
                missing.push(UnmetCondition::NotCaughtUp {
                    partition: returning.partition,
                    region: *region,
                });
            }
        }
    }
    missing
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_base::{Announcement, RegionId};

    #[test]
    fn an_evacuation_needs_every_freeze_and_every_region() {
        let mut left = FrozenPartition {
            partition: PartitionId(16),
            frozen_at: None,
            cursors: [(2, Position(9)), (3, Position(8))].into_iter().collect(),
        };
        let active = BTreeSet::from([2, 3]);
        assert_eq!(unmet_evacuation_conditions(std::slice::from_ref(&left), &active).len(), 1);
        left.frozen_at = Some(Position(9));
        let missing = unmet_evacuation_conditions(std::slice::from_ref(&left), &active);
        let text: Vec<_> =
            missing.iter().map(|one| one.describe("t", |n| format!("r{n}"))).collect();
        assert_eq!(text, ["region r3 has partition 16 of table t up to 8 of 9"]);
        left.cursors.insert(3, Position(9));
        assert_eq!(unmet_evacuation_conditions(std::slice::from_ref(&left), &active), []);
        assert_eq!(unmet_evacuation_conditions(&[left], &BTreeSet::from([2, 3, 4])).len(), 1);
    }

    #[test]
    fn a_return_needs_both_directions() {
        let heard = Announcement {
            region: RegionId::new(2),
            partition: PartitionId(30),
            start: Vec::new(),
            end: None,
            closed: Hlc(100),
            stable: Hlc(0),
        };
        let returning = ReturningPartition {
            partition: PartitionId(16),
            start: b"",
            end: None,
            position: Position(5),
            cursors: [(2, Position(4))].into_iter().collect(),
            received: ReceivedTimestamps::new([&heard]),
        };
        let active = BTreeSet::from([2]);
        assert_eq!(
            unmet_failback_conditions(std::slice::from_ref(&returning), &active, Hlc(101)).len(),
            2
        );
        let returning =
            ReturningPartition { cursors: [(2, Position(5))].into_iter().collect(), ..returning };
        assert_eq!(
            unmet_failback_conditions(std::slice::from_ref(&returning), &active, Hlc(101)).len(),
            1
        );
        assert_eq!(unmet_failback_conditions(&[returning], &active, Hlc(100)), []);
    }
}
