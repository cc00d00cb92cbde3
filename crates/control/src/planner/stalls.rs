//! Detects moves whose learner makes no progress, so that they do not block the other moves of a region.
//!
//! Stalls are not replicated: a new leader of the region group starts without them.
//!
//! # Invariants
//!
//! - A move that advances never stalls, however long it takes, while its node may take the replica.
//! - The stalls of a node expire together, timed from its last stall, so that every partition has been tried before any
//!   is retried.
//!
//! Tested by `planner/stall_tests.rs`.

use super::{Limits, Observed, View};
use meridian_base::{LogIndex, NodeId, PartitionId};
use std::collections::{BTreeMap, BTreeSet};

/// A move has stalled after this long without progress, or after the repair delay if that is shorter.
const STALL_TIMEOUT_MS: u64 = 30_000;
/// A stalled move is retried after this many stall timeouts.
const BACKOFF_TIMEOUTS: u64 = 4;

/// The progress of a learner, according to its leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Progress {
    /// The last log index that the learner has acknowledged.
    pub matched: Option<LogIndex>,
    pub is_receiving_snapshot: bool,
}

/// A move in progress.
#[derive(Debug)]
struct Move {
    matched: Option<LogIndex>,
    advanced_ms: u64,
}

/// The stalled moves to one node.
#[derive(Debug, Default)]
struct Target {
    partitions: BTreeSet<PartitionId>,
    last_stall_ms: u64,
    /// The node was unreachable or short of disk at the last update, which explains its stalls.
    was_unavailable: bool,
}

/// The moves of a region over time.
#[derive(Debug, Default)]
pub struct Stalls {
    moves: BTreeMap<(PartitionId, NodeId), Move>,
    targets: BTreeMap<NodeId, Target>,
}

impl Limits {
    pub(super) fn stall_timeout_ms(&self) -> u64 {
        STALL_TIMEOUT_MS.min(self.dead_ms_min)
    }
}

impl Stalls {
    /// Compares a view of all partitions with the previous one, and sets [`View::stalled`]. Returns the moves that
    /// have newly stalled. `now_ms` is any monotonic time.
    pub fn update(&mut self, view: &mut View<'_>, now_ms: u64) -> Vec<(PartitionId, NodeId)> {
        let timeout_ms = view.limits.stall_timeout_ms();
        let mut before = std::mem::take(&mut self.moves);
        let mut newly = Vec::new();
        let learners = view.partitions().flat_map(|partition| {
            partition.replicas.learners.iter().map(move |learner| (partition, learner.node))
        });
        for (record, node) in learners {
            let partition = record.id;
            let key = (partition, node);
            let mut known =
                before.remove(&key).unwrap_or(Move { matched: None, advanced_ms: now_ms });
            let observed =
                view.groups.get(&partition).filter(|_| view.takes_replica_of(record, node));
            if observed.is_some_and(|observed| known.advance(observed, node)) {
                known.advanced_ms = now_ms;
            }
            let target = self.targets.entry(node).or_default();
            if now_ms.saturating_sub(known.advanced_ms) < timeout_ms {
                target.partitions.remove(&partition);
            } else if target.partitions.insert(partition) {
                target.last_stall_ms = now_ms;
                newly.push(key);
            }
            self.moves.insert(key, known);
        }
        self.expire(view, now_ms);
        let targets = self.targets.iter();
        let stalled = targets.flat_map(|(node, to)| to.partitions.iter().map(|id| (*id, *node)));
        view.stalled = stalled.collect();
        newly
    }

    /// Allows abandoned moves again: after the backoff, or as soon as an unavailable node has recovered.
    fn expire(&mut self, view: &View<'_>, now_ms: u64) {
        let backoff_ms = view.limits.stall_timeout_ms() * BACKOFF_TIMEOUTS;
        self.targets.retain(|node, target| {
            let is_available = view.accepts_more_load(*node);
            let has_recovered = target.was_unavailable && is_available;
            target.was_unavailable = !is_available;
            let is_due = (is_available || view.is_last_resort(*node))
                && now_ms.saturating_sub(target.last_stall_ms) >= backoff_ms;
            if has_recovered || is_due || !view.may_keep_replicas(*node) {
                target.partitions.retain(|id| self.moves.contains_key(&(*id, *node)));
            }
            !target.partitions.is_empty()
        });
    }
}

impl Move {
    /// Records the leader's report; true if the learner has advanced, or may have.
    fn advance(&mut self, observed: &Observed, node: NodeId) -> bool {
        let Some(progress) = observed.progress.get(&node) else {
            // Either the leader does not report progress, or the node has just become a voter.
            return observed.learners.contains(&node) || observed.voters().contains(&node);
        };
        let has_more = progress.matched > self.matched;
        self.matched = self.matched.max(progress.matched);
        has_more || progress.is_receiving_snapshot || observed.caught_up.contains(&node)
    }
}
