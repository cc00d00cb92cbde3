//! Chooses the voters of the control groups and the next step towards that membership.
//!
//! # Invariants
//!
//! - With three regions or more, no region has half of the global group's voters or more; with two,
//!   the loss of the second one leaves a majority.
//! - The number of voters is odd, except that two nodes give two voters.
//! - No node of a Lost region becomes a voter of the global group.
//! - A voter that is chosen stays chosen while its node is fit and no better spread is possible.
//!
//! Tested by `planner/tests.rs`.

use super::{Health, Limits, Observed, Step, has_quorum};
use crate::global::{GlobalState, RegionStatus};
use crate::node::is_only_draining;
use crate::region::RegionState;
use meridian_base::{GroupId, NodeId};
use std::collections::{BTreeMap, BTreeSet};

/// The most voters of a control group.
pub const CONTROL_VOTERS_MAX: usize = 5;
const FAULT_TOLERANT_VOTERS_MIN: usize = 3;

/// The desired membership of a control group.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Members {
    pub voters: BTreeSet<NodeId>,
    /// The other nodes, which keep a replica only for local reads.
    pub learners: BTreeSet<NodeId>,
}

/// A node that could vote.
struct Candidate<'s> {
    node: NodeId,
    zone: &'s str,
    health: Health,
    votes_now: bool,
}

impl Candidate<'_> {
    /// A dead node keeps its vote if no node can replace it, but never becomes a new voter.
    fn may_vote(&self) -> bool {
        self.health != Health::Dead || self.votes_now
    }
}

/// The desired membership of the region group. `current` contains its present voters.
pub fn region_members(
    state: &RegionState,
    current: &BTreeSet<NodeId>,
    silent_ms: &BTreeMap<NodeId, u64>,
    limits: &Limits,
) -> Members {
    let active = state.nodes().iter().filter(|(_, known)| known.state.takes_replicas());
    let candidates = active.map(|(node, known)| Candidate {
        node: *node,
        zone: &known.zone,
        health: limits.health(silent_ms, *node),
        votes_now: current.contains(node),
    });
    let candidates: Vec<Candidate<'_>> = candidates.filter(Candidate::may_vote).collect();
    let draining = state.nodes().iter().filter(|(_, it)| is_only_draining(it.state, it.lifecycle));
    let voters = elect(&candidates, voter_count(candidates.len()));
    let voters = with_draining(voters, draining.map(|(node, _)| *node), current);
    let present = state.nodes().iter().filter(|(_, known)| known.state.is_member());
    with_learners(voters, present.map(|(node, _)| *node))
}

/// The desired membership of the global group. `current` contains its present voters. A Lost region keeps its
/// voters, which count again when it returns.
pub fn global_members(
    state: &GlobalState,
    current: &BTreeSet<NodeId>,
    silent_ms: &BTreeMap<NodeId, u64>,
    limits: &Limits,
) -> Members {
    let mut by_region: BTreeMap<u16, Vec<Candidate<'_>>> = BTreeMap::new();
    for (node, known) in state.nodes() {
        let Some(region) = state.regions().get(&known.region) else { continue };
        if known.state.takes_replicas() {
            let health = limits.health(silent_ms, *node);
            let votes_now = current.contains(node);
            let candidate = Candidate { node: *node, zone: &known.zone, health, votes_now };
            let is_lost = region.status == RegionStatus::Lost;
            if candidate.may_vote() && (votes_now || !is_lost) {
                by_region.entry(region.id.number).or_default().push(candidate);
            }
        }
    }
    let sizes: Vec<usize> = by_region.values().map(Vec::len).collect();
    let shares = region_shares(&sizes);
    let chosen = by_region.values().zip(shares).map(|(candidates, share)| elect(candidates, share));
    let draining = state.nodes().iter().filter(|(_, it)| is_only_draining(it.state, it.lifecycle));
    let voters =
        with_draining(chosen.flatten().collect(), draining.map(|(node, _)| *node), current);
    let present = state.nodes().iter().filter(|(_, known)| known.state.is_member());
    with_learners(voters, present.map(|(node, _)| *node))
}

/// Lets draining nodes keep their votes while the group would otherwise tolerate no failure.
fn with_draining(
    mut voters: BTreeSet<NodeId>,
    draining: impl Iterator<Item = NodeId>,
    current: &BTreeSet<NodeId>,
) -> BTreeSet<NodeId> {
    let missing = FAULT_TOLERANT_VOTERS_MIN.saturating_sub(voters.len());
    voters.extend(draining.filter(|node| current.contains(node)).take(missing));
    voters
}

fn with_learners(voters: BTreeSet<NodeId>, present: impl Iterator<Item = NodeId>) -> Members {
    let learners = present.filter(|node| !voters.contains(node)).collect();
    Members { voters, learners }
}

/// How many of `nodes` nodes vote.
fn voter_count(nodes: usize) -> usize {
    match nodes {
        // Two voters tolerate no failure, but keep two copies of the state.
        0..=2 => nodes,
        3..=4 => 3,
        _ => CONTROL_VOTERS_MAX,
    }
}

/// The number of voters for each region, given the regions' node counts in the order of their numbers. Voters are
/// assigned round-robin, and no region gets more than the group can afford to lose.
fn region_shares(sizes: &[usize]) -> Vec<usize> {
    let nodes: usize = sizes.iter().sum();
    let share_max = |total: usize| match sizes.len() {
        0 | 1 => total,
        2 => total - total / 2,
        _ => total.saturating_sub(1) / 2,
    };
    let capacity =
        |total: usize| sizes.iter().map(|size| (*size).min(share_max(total))).sum::<usize>();
    let wanted = [CONTROL_VOTERS_MAX, 3].into_iter().find(|total| capacity(*total) >= *total);
    let (total, share_limit) = wanted.map_or((nodes, nodes), |total| (total, share_max(total)));
    let mut shares = vec![0usize; sizes.len()];
    let mut unassigned = total;
    while unassigned > 0 {
        for (share, size) in shares.iter_mut().zip(sizes) {
            if unassigned > 0 && *share < (*size).min(share_limit) {
                *share += 1;
                unassigned -= 1;
            }
        }
    }
    shares
}

/// Chooses voters one by one. It prefers nodes that are not dead, then zones with fewer voters, then current voters.
fn elect(candidates: &[Candidate<'_>], count: usize) -> BTreeSet<NodeId> {
    let mut chosen: Vec<&Candidate<'_>> = Vec::new();
    while chosen.len() < count {
        let is_chosen = |c: &Candidate<'_>| chosen.iter().any(|other| other.node == c.node);
        let voters_in_zone = |c: &Candidate<'_>| chosen.iter().filter(|o| o.zone == c.zone).count();
        let free = candidates.iter().filter(|c| !is_chosen(c));
        let rank = |c: &&Candidate<'_>| {
            (c.health == Health::Dead, voters_in_zone(c), !c.votes_now, c.node)
        };
        let Some(next) = free.min_by_key(rank) else { break };
        chosen.push(next);
    }
    chosen.iter().map(|c| c.node).collect()
}

/// The next step towards the desired membership of a control group; `None` if the group has reached it or must wait.
pub fn member_step(
    group: GroupId,
    desired: &Members,
    observed: &Observed,
    is_live: impl Fn(NodeId) -> bool,
) -> Option<Step> {
    let voters = observed.voters();
    let safe = |after: &BTreeSet<NodeId>| {
        observed.configs.iter().chain([after]).all(|config| has_quorum(config, &is_live))
    };
    if observed.configs.len() > 1 {
        return safe(&voters).then_some(Step::ChangeVoters {
            group,
            before: voters.clone(),
            voters,
            retain: true,
        });
    }
    let is_member = |node: &NodeId| voters.contains(node) || observed.learners.contains(node);
    let wanted = desired.voters.iter().chain(&desired.learners);
    if let Some(node) = wanted.copied().find(|node| !is_member(node) && is_live(*node)) {
        return Some(Step::AddLearner { group, node });
    }
    let ready = desired.voters.difference(&voters).all(|n| observed.caught_up.contains(n));
    if voters != desired.voters && !desired.voters.is_empty() && ready && safe(&desired.voters) {
        let from = observed.leader;
        let can_lead = |node: &&NodeId| observed.caught_up.contains(*node) && is_live(**node);
        let next_leader = voters.intersection(&desired.voters).find(can_lead).copied();
        return Some(match next_leader {
            Some(to) if !desired.voters.contains(&from) => Step::TransferLeader { group, from, to },
            Some(_) | None => Step::ChangeVoters {
                group,
                before: voters,
                voters: desired.voters.clone(),
                retain: true,
            },
        });
    }
    let is_wanted =
        |node: &NodeId| desired.voters.contains(node) || desired.learners.contains(node);
    let stray = observed.learners.iter().copied().find(|node| !is_wanted(node))?;
    Some(Step::RemoveLearner { group, node: stray })
}
