//! Computes the load of each node, and whether moving a replica or a leadership reduces the imbalance.
//!
//! Replicas are balanced by count, bytes and request rate, and leaderships by count and request rate. The imbalance of
//! a region is the weighted sum, over these dimensions and all nodes, of the squared ratio of a node's load to the mean.
//! An empty and idle partition changes only the counts, so such partitions are spread evenly by count.
//!
//! # Invariants
//!
//! - A move with a positive [gain](Balance::gain) lowers the imbalance, so balancing terminates.
//! - The gain assumes that the source is less loaded and the target more loaded than measured, by a tolerance.
//!   Fluctuations within the tolerance therefore cannot make both a move and its reversal worthwhile.
//!
//! Tested by `planner/balance_tests.rs`.

use super::View;
use super::usage::PartitionUsage;
use crate::region::{PartitionRecord, Stage};
use meridian_base::{NodeId, PartitionId};
use std::collections::BTreeMap;

/// This much of each partition's request rate is ignored, so that sporadic requests move nothing.
const IDLE_REQUESTS_PER_S: f64 = 10.0;
/// A disk is filling, and sheds replicas, below this fraction of free space.
const FILLING_FREE_FRACTION: f64 = 0.10;
/// Balancing leaves a disk at least this fraction of free space.
const AMPLE_FREE_FRACTION: f64 = 0.25;
/// A node starts no further copy while it sends or receives this much.
const COPYING_BYTES_MAX: u64 = 2 << 30;

/// One quantity that is balanced.
struct Dimension {
    importance: f64,
    /// The relative error that is assumed for each node's total.
    tolerance: f64,
    /// The absolute difference between two nodes that is ignored in addition to the tolerance.
    slack: f64,
    /// A smaller mean per node counts as this, so that a negligible quantity does not outweigh the others.
    mean_min: f64,
}

const COUNT: Dimension = Dimension { importance: 1.0, tolerance: 0.0, slack: 0.0, mean_min: 1.0 };
const BYTES: Dimension =
    Dimension { importance: 8.0, tolerance: 0.025, slack: 0.0, mean_min: 256.0 * 1024.0 };
const REPLICA_RATE: Dimension =
    Dimension { importance: 1.0, tolerance: 0.15, slack: 100.0, mean_min: 500.0 };
const LEADER_RATE: Dimension =
    Dimension { importance: 4.0, tolerance: 0.125, slack: 20.0, mean_min: 50.0 };

/// The totals of all nodes in `N` dimensions.
pub(super) struct Balance<const N: usize> {
    dimensions: [Dimension; N],
    /// Each dimension's importance divided by its squared mean.
    factors: [f64; N],
    weights: BTreeMap<PartitionId, [f64; N]>,
    /// The weight of a partition that is empty and idle.
    unit: [f64; N],
    nodes: BTreeMap<NodeId, [f64; N]>,
}

impl<const N: usize> Balance<N> {
    fn new<'v, Holders: Iterator<Item = NodeId>>(
        view: &'v View<'_>,
        dimensions: [Dimension; N],
        weight: impl Fn(&PartitionUsage) -> [f64; N],
        holders: impl Fn(&'v PartitionRecord) -> Holders,
    ) -> Self {
        let weights =
            view.usage.partitions.iter().map(|(id, usage)| (*id, weight(usage))).collect();
        let unit = weight(&PartitionUsage::default());
        let nodes = BTreeMap::new();
        let mut balance = Balance { dimensions, factors: [0.0; N], weights, unit, nodes };
        for partition in view.partitions() {
            // A pending child has no weight, because its splitting parent is counted instead. A retired parent has
            // none, because it is never moved, and its nodes must not shed other partitions to compensate.
            if matches!(partition.stage, Stage::Pending | Stage::Retired) {
                balance.weights.insert(partition.id, [0.0; N]);
            }
            holders(partition).for_each(|node| balance.add(Some(partition.id), node));
        }
        let nodes = view.eligible_nodes().count().max(1) as f64;
        balance.factors = std::array::from_fn(|d| {
            let mean = balance.nodes.values().map(|total| total[d]).sum::<f64>() / nodes;
            let mean = mean.max(balance.dimensions[d].mean_min);
            balance.dimensions[d].importance / (mean * mean)
        });
        balance
    }

    fn weight(&self, partition: Option<PartitionId>) -> [f64; N] {
        partition.and_then(|id| self.weights.get(&id).copied()).unwrap_or(self.unit)
    }

    fn total(&self, node: NodeId) -> [f64; N] {
        self.nodes.get(&node).copied().unwrap_or([0.0; N])
    }

    /// Adds a partition to a node; `None` stands for a new one.
    pub(super) fn add(&mut self, partition: Option<PartitionId>, node: NodeId) {
        let weight = self.weight(partition);
        let total = self.total(node);
        self.nodes.insert(node, std::array::from_fn(|d| total[d] + weight[d]));
    }

    pub(super) fn shift(&mut self, partition: PartitionId, from: NodeId, to: NodeId) {
        let weight = self.weight(Some(partition));
        let total = self.total(from);
        self.nodes.insert(from, std::array::from_fn(|d| total[d] - weight[d]));
        self.add(Some(partition), to);
    }

    /// Orders nodes by how much the partition would add to the imbalance there.
    pub(super) fn cost(&self, partition: Option<PartitionId>, node: NodeId) -> Score {
        let weight = self.weight(partition);
        let total = self.total(node);
        Score((0..N).map(|d| self.factors[d] * weight[d] * total[d]).sum())
    }

    /// By how much a move is certain to lower the imbalance. It is worthwhile if that is positive.
    pub(super) fn gain(&self, partition: PartitionId, from: NodeId, to: NodeId) -> Score {
        self.gains(partition, from)(to)
    }

    /// [`Balance::gain`] as a function of the target.
    pub(super) fn gains(&self, partition: PartitionId, from: NodeId) -> impl Fn(NodeId) -> Score {
        let weight = self.weight(Some(partition));
        let from = self.total(from);
        move |to| {
            let to = self.total(to);
            let gains = self.dimensions.iter().enumerate().map(|(d, dimension)| {
                let margin = dimension.tolerance * (from[d] + to[d]) + dimension.slack;
                self.factors[d] * weight[d] * (from[d] - to[d] - weight[d] - margin)
            });
            Score(gains.sum())
        }
    }
}

/// A cost or a gain, totally ordered.
#[derive(Debug, Clone, Copy)]
pub(super) struct Score(f64);

impl Score {
    pub(super) fn is_positive(self) -> bool {
        self.0 > 0.0
    }
}

impl Ord for Score {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.0.total_cmp(&other.0)
    }
}

impl PartialOrd for Score {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Score {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Score {}

/// The copies that a node sends, or those that it receives.
#[derive(Debug, Clone, Copy, Default)]
struct Copies {
    count: usize,
    bytes: u64,
}

/// The replicas and leaderships of each node once the moves in progress are done.
pub(super) struct Loads<'v> {
    view: &'v View<'v>,
    /// Count, bytes and request rate.
    pub(super) replicas: Balance<3>,
    /// Count and request rate.
    pub(super) leaders: Balance<2>,
    free_bytes: BTreeMap<NodeId, f64>,
    sending: BTreeMap<NodeId, Copies>,
    receiving: BTreeMap<NodeId, Copies>,
}

impl<'v> Loads<'v> {
    pub(super) fn of(view: &'v View<'v>) -> Self {
        let busy = |rate: f64| (rate - IDLE_REQUESTS_PER_S).max(0.0);
        let replicas = Balance::new(
            view,
            [COUNT, BYTES, REPLICA_RATE],
            |usage| [1.0, usage.bytes as f64, busy(usage.sustained_requests_per_s)],
            |partition| partition.replicas.voters.iter().copied(),
        );
        let leaders = Balance::new(
            view,
            [COUNT, LEADER_RATE],
            |usage| [1.0, busy(usage.recent_requests_per_s)],
            |partition| {
                let observed = view.groups.get(&partition.id).map(|group| group.leader);
                observed.or(partition.first_leader).into_iter()
            },
        );
        let free_bytes = view.usage.free_bytes.iter().map(|(node, free)| (*node, *free as f64));
        let free_bytes = free_bytes.collect();

        let mut loads = Loads {
            view,
            replicas,
            leaders,
            free_bytes,
            sending: BTreeMap::new(),
            receiving: BTreeMap::new(),
        };
        for partition in view.partitions() {
            for learner in &partition.replicas.learners {
                loads.add_move(partition.id, learner.node, learner.replaces);
            }
        }
        loads
    }

    fn bytes(&self, partition: PartitionId) -> u64 {
        self.view.usage.partitions.get(&partition).map_or(0, |usage| usage.bytes)
    }

    /// Accounts for a new replica on `to`. A stalled move uses no budget. Nor does a strong partition's learner that has
    /// caught up: it may be waiting for a learner of another region, whose planner began with other partitions.
    pub(super) fn add_move(&mut self, partition: PartitionId, to: NodeId, from: Option<NodeId>) {
        let bytes = self.bytes(partition);
        self.free_bytes.entry(to).and_modify(|free| *free -= bytes as f64);
        match from {
            Some(from) => {
                self.replicas.shift(partition, from, to);
                self.free_bytes.entry(from).and_modify(|free| *free += bytes as f64);
            }
            None => self.replicas.add(Some(partition), to),
        }
        let group = self.view.groups.get(&partition);
        let is_copied = group.is_some_and(|it| it.span.is_some() && it.caught_up.contains(&to));
        if is_copied || self.view.stalled.contains(&(partition, to)) {
            return;
        }
        let sender = group.map(|group| group.leader);
        let sending = sender.map(|sender| self.sending.entry(sender).or_default());
        for copies in sending.into_iter().chain([self.receiving.entry(to).or_default()]) {
            copies.count += 1;
            copies.bytes += bytes;
        }
    }

    fn has_budget(&self, copies: Option<&Copies>) -> bool {
        let copies = copies.copied().unwrap_or_default();
        copies.count < self.view.limits.moves_per_node_max && copies.bytes < COPYING_BYTES_MAX
    }

    pub(super) fn can_send(&self, node: NodeId) -> bool {
        self.has_budget(self.sending.get(&node))
    }

    pub(super) fn can_receive(&self, node: NodeId) -> bool {
        self.has_budget(self.receiving.get(&node))
    }

    /// Whether a node that stores `bytes` more would have less than `fraction` of its space for replicas free.
    fn has_less_free_space(&self, node: NodeId, bytes: u64, fraction: f64) -> bool {
        let [_, stored_bytes, _] = self.replicas.total(node);
        self.free_bytes
            .get(&node)
            .is_some_and(|free| free - (bytes as f64) < fraction * (free + stored_bytes))
    }

    /// Whether moving this replica away would relieve a filling disk.
    pub(super) fn should_shed(&self, partition: PartitionId, node: NodeId) -> bool {
        self.bytes(partition) > 0 && self.has_less_free_space(node, 0, FILLING_FREE_FRACTION)
    }

    /// Whether a replica and the spool file of its snapshot would take a node's free space below
    /// [`FILLING_FREE_FRACTION`].
    pub(super) fn would_fill(&self, partition: PartitionId, node: NodeId) -> bool {
        self.has_less_free_space(
            node,
            self.bytes(partition).saturating_mul(2),
            FILLING_FREE_FRACTION,
        )
    }

    /// Whether a node has ample free space for a replica and for the spool file of its snapshot.
    pub(super) fn has_free_space(&self, partition: Option<PartitionId>, node: NodeId) -> bool {
        let bytes = partition.map_or(0, |id| self.bytes(id));
        !self.has_less_free_space(node, bytes.saturating_mul(2), AMPLE_FREE_FRACTION)
    }
}
