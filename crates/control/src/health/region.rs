//! Derives the condition of a region from its partition map and the reports of its nodes.
//!
//! A partition is impaired if it lacks a majority of responding, unimpaired voters, or a voter with disk space.
//!
//! # Invariants
//!
//! - A region is degraded only if most of its reporting nodes agree, and each of them reaches at least half of its
//!   nodes.
//! - A node without a report neither degrades its region nor qualifies it as a target.
//!
//! Tested below.

use super::{
    Cause, Condition, DEGRADED_AFTER_MS, Impairment, NodeHealth, NodeReport, RegionHealth,
    SLOW_SYNC_MS,
};
use crate::region::{RegionState, Stage};
use meridian_base::NodeId;
use std::collections::{BTreeMap, BTreeSet};

/// The number of partitions that each set of voters holds.
#[derive(Debug, Clone, Default)]
pub struct Layout {
    sets: Vec<(Vec<NodeId>, u64)>,
    /// The voters of any partition.
    nodes: BTreeSet<NodeId>,
    partitions: u64,
}

/// What one node knows of the nodes of its region, including itself.
#[derive(Debug, Clone, Default)]
pub struct Members {
    pub count: usize,
    /// The recent reports of the nodes that respond.
    pub reports: BTreeMap<NodeId, NodeReport>,
    /// For how long each unresponsive node has been silent.
    pub silent_ms: BTreeMap<NodeId, u64>,
}

/// One node's own view of its region's partitions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Assessment {
    partitions: u64,
    partitions_impaired: u64,
    /// The longest impairment of any partition.
    longest: Option<Impairment>,
    /// Every partition has a majority of fast voters with spare space.
    is_fast: bool,
    /// The value of [`NodeReport::degradation`].
    pub degradation: Option<Impairment>,
}

impl Layout {
    /// Strong tables are left out, because their majorities span regions. In a region without other partitions, the
    /// nodes count as the voters of one.
    pub fn of(state: &RegionState) -> Layout {
        let mut counts: BTreeMap<&[NodeId], u64> = BTreeMap::new();
        for record in state.partitions().values() {
            if matches!(record.stage, Stage::Active | Stage::Splitting)
                && !state.is_strong(record.id)
            {
                *counts.entry(&record.replicas.voters).or_default() += 1;
            }
        }
        if counts.is_empty() {
            let nodes = state.nodes().iter().filter(|(_, node)| !node.state.is_removed());
            return Layout::new(vec![(nodes.map(|(id, _)| *id).collect(), 1)]);
        }
        Layout::new(counts.into_iter().map(|(voters, count)| (voters.to_vec(), count)).collect())
    }

    fn new(sets: Vec<(Vec<NodeId>, u64)>) -> Layout {
        let mut nodes = BTreeSet::new();
        nodes.extend(sets.iter().flat_map(|(voters, _)| voters));
        Layout { partitions: sets.iter().map(|(_, count)| count).sum(), nodes, sets }
    }

    pub fn assess(&self, members: &Members) -> Assessment {
        // A large region has far more sets of voters than nodes, so only the sets with a suspect voter are evaluated.
        let is_suspect = |id: &NodeId| {
            members.impairment(&[*id]).is_some() || !members.has_fast_majority(&[*id])
        };
        let suspects: Vec<NodeId> = self.nodes.iter().copied().filter(is_suspect).collect();
        let is_affected = |voters: &[NodeId]| {
            voters.is_empty() || voters.iter().any(|id| suspects.binary_search(id).is_ok())
        };
        let affected: Vec<_> = self.sets.iter().filter(|(voters, _)| is_affected(voters)).collect();
        let impaired =
            affected.iter().filter_map(|(voters, n)| Some((members.impairment(voters)?, *n)));
        let mut impaired: Vec<(Impairment, u64)> = impaired.collect();
        impaired.sort_unstable_by(|a, b| b.cmp(a));
        let partitions = self.partitions;
        let mut counted = 0;
        let of_half = impaired.iter().find_map(|(impairment, count)| {
            counted += count;
            (2 * counted >= partitions).then_some(*impairment)
        });
        Assessment {
            partitions,
            partitions_impaired: impaired.iter().map(|(_, count)| count).sum(),
            longest: impaired.first().map(|(impairment, _)| *impairment),
            is_fast: affected.iter().all(|(voters, _)| members.has_fast_majority(voters)),
            degradation: of_half.filter(|it| {
                it.duration_ms >= DEGRADED_AFTER_MS && members.reaches_half_of_region()
            }),
        }
    }
}

impl Members {
    /// False for a node that is cut off from its region, and therefore cannot assess it.
    fn reaches_half_of_region(&self) -> bool {
        2 * self.silent_ms.len() <= self.count
    }

    /// Why, and for how long, a partition with these voters has been unable to commit writes promptly.
    fn impairment(&self, voters: &[NodeId]) -> Option<Impairment> {
        let lasting = |cause| move |duration_ms| Impairment { duration_ms, cause };
        let silence =
            |id: &NodeId| self.silent_ms.get(id).copied().map(lasting(Cause::SilentNodes));
        let slowness = |id: &NodeId| self.reports.get(id)?.impairment;
        let mut lost: Vec<Impairment> =
            voters.iter().filter_map(|id| silence(id).or_else(|| slowness(id))).collect();
        lost.sort_unstable_by(|a, b| b.cmp(a));
        let without_majority = lost.get(voters.len().saturating_sub(1) / 2).copied();
        let full_ms = |id: &NodeId| self.reports.get(id)?.full_ms;
        let responding = voters.iter().filter(|id| !self.silent_ms.contains_key(id));
        // `None` orders first, so one voter with space suffices.
        let without_space = responding.map(full_ms).min().flatten();
        without_majority.max(without_space.map(lasting(Cause::FullDisks)))
    }

    fn has_fast_majority(&self, voters: &[NodeId]) -> bool {
        let fast = voters.iter().filter_map(|id| self.reports.get(id)).filter(|report| {
            report.sync_ms < SLOW_SYNC_MS && report.impairment.is_none() && report.has_spare_space
        });
        2 * fast.count() > voters.len()
    }
}

impl Assessment {
    /// The region's health once the views of all reporting nodes are counted. The caller adds its name and its lag.
    pub fn conclude(&self, members: &Members) -> RegionHealth {
        let reports = &members.reports;
        let views = || reports.values().filter_map(|report| report.degradation);
        let degradation = views().max().filter(|_| 2 * views().count() > reports.len());
        let condition = if degradation.is_some() {
            Condition::Degraded
        } else if self.partitions_impaired > 0 {
            Condition::Damaged
        } else if reports.values().any(|report| report.is_overloaded) {
            Condition::Overloaded
        } else {
            Condition::Healthy
        };
        RegionHealth {
            condition,
            cause: degradation.or(self.longest).map(|it| it.cause),
            degraded_ms: degradation.map(|it| it.duration_ms),
            partitions: self.partitions,
            partitions_impaired: self.partitions_impaired,
            is_target: self.is_fast && degradation.is_none(),
            nodes: reports.iter().map(|(id, report)| NodeHealth::of(id.0, report)).collect(),
            ..RegionHealth::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Condition::{Damaged, Degraded, Healthy, Overloaded};

    /// One word for each node: a letter, and for some the duration in seconds.
    fn members(nodes: &str) -> Members {
        let mut members = Members::default();
        for (id, word) in (1..).map(NodeId).zip(nodes.split(' ')) {
            let duration_ms = word[1..].parse().unwrap_or(0) * 1_000;
            let mut report = NodeReport { has_spare_space: true, ..NodeReport::default() };
            members.count += 1;
            match &word[..1] {
                "i" => {
                    report.impairment = Some(Impairment { duration_ms, cause: Cause::SlowDisks })
                }
                "f" => (report.full_ms, report.has_spare_space) = (Some(duration_ms), false),
                "b" => (report.is_overloaded, report.sync_ms) = (true, 900),
                "s" => drop(members.silent_ms.insert(id, duration_ms)),
                _ => {}
            }
            if !word.starts_with(['s', '?']) {
                members.reports.insert(id, report);
            }
        }
        members
    }

    fn layout(sets: &[(&[u64], u64)]) -> Layout {
        Layout::new(
            sets.iter().map(|(ids, n)| (ids.iter().copied().map(NodeId).collect(), *n)).collect(),
        )
    }

    /// The conclusion if the first `agreeing` reporting nodes share one view.
    fn health(layout: &Layout, nodes: &str, agreeing: usize) -> RegionHealth {
        let mut members = members(nodes);
        let assessment = layout.assess(&members);
        for report in members.reports.values_mut().take(agreeing) {
            report.degradation = assessment.degradation;
        }
        assessment.conclude(&members)
    }

    #[test]
    fn a_region_is_degraded_once_its_majorities_have_been_impaired_for_three_seconds() {
        let layout = layout(&[(&[1, 2, 3], 4)]);
        for (nodes, condition, cause, is_target) in [
            ("h h h", Healthy, None, true),
            ("i9 h h", Healthy, None, true),
            ("s9 h h", Healthy, None, true),
            ("f9 f9 h", Healthy, None, false),
            ("? ? h", Healthy, None, false),
            ("b b b", Overloaded, None, false),
            ("s9 b b", Overloaded, None, false),
            ("i9 i2 h", Damaged, Some(Cause::SlowDisks), false),
            ("i9 i3 h", Degraded, Some(Cause::SlowDisks), false),
            ("i9 s4 h", Degraded, Some(Cause::SilentNodes), false),
            ("f9 f9 f2", Damaged, Some(Cause::FullDisks), false),
            ("f9 f3 s9", Degraded, Some(Cause::FullDisks), false),
            // The observer is the one that is cut off.
            ("h s9 s9", Damaged, Some(Cause::SilentNodes), false),
        ] {
            let health = health(&layout, nodes, 3);
            let found = (health.condition, health.cause, health.is_target);
            assert_eq!(found, (condition, cause, is_target), "{nodes}");
        }
        assert_eq!(health(&layout, "i9 i4 i3", 3).degraded_ms, Some(4_000));
    }

    #[test]
    fn half_of_the_partitions_and_most_nodes_are_needed() {
        let condition = |impaired, agreeing| {
            let layout = layout(&[(&[1, 2, 3], impaired), (&[3, 4, 5], 10 - impaired)]);
            let health = health(&layout, "i9 i9 h h h", agreeing);
            assert_eq!((health.partitions, health.partitions_impaired), (10, impaired));
            health.condition
        };
        assert_eq!(condition(5, 3), Degraded);
        assert_eq!(condition(4, 5), Damaged);
        assert_eq!(condition(5, 2), Damaged);
    }

    #[test]
    fn a_region_of_one_node_can_be_degraded() {
        assert_eq!(health(&layout(&[(&[1], 4)]), "i3", 1).condition, Degraded);
    }
}
