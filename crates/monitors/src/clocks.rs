//! Compares the clocks of the nodes and corrects this node's time.
//!
//! The reference time is the median of the wall clocks of the region's nodes. If most regions
//! disagree with it, the median of the regions is used instead. The node takes its timestamps from
//! the reference time even while its own wall clock is wrong.
//!
//! # Invariants
//!
//! - A node leads no group before its first comparison, or while its wall clock is wrong. After a
//!   restart, its timestamps could otherwise be ordered incorrectly against later writes.
//!
//! Tested below, and with real nodes by `cluster_tests/faults/clocks.rs`.

mod hold;

pub use hold::ClockHold;

use futures_util::future::join_all;
use meridian_base::limits::CLOCK_AHEAD_MS_MAX;
use meridian_base::{CLOCK_APART_MS_MAX, Clock, NodeId};
use meridian_replica::clock::difference;
use meridian_replica::context::NodeContext;
use meridian_replica::health::leaderships::hand_over;
use meridian_replica::messages::regions::{RegionsAnswer, RegionsRequest};
use meridian_runtime as rt;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Interval between attempts at the first comparison.
const STARTUP_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between checks of the local wall clock.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Interval between comparisons while the wall clock does not jump.
const INTERVAL: Duration = Duration::from_secs(5);
/// The same during [`STARTUP_TIMEOUT`], while the result is [disputed](is_disputed).
const INTERVAL_DISPUTED: Duration = Duration::from_millis(100);
/// How long a node may take to tell its time.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a node that is started waits for others to compare with.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(10);
/// The node's time is moved when it is further off, ms: less may come from how long the answers took.
const MOVED_MS_MIN: u64 = 20;
/// As many nodes of another region are asked.
const FAR_MAX: usize = 3;

/// What a wall clock says.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockOffset {
    /// By how much it is ahead of this node's time, ms.
    ahead_ms: i64,
    /// By how much that may be wrong, ms: half of the round trip.
    pub doubt_ms: u64,
}

impl ClockOffset {
    pub fn is_within(self, ms: u64) -> bool {
        self.ahead_ms.unsigned_abs() <= ms.saturating_add(self.doubt_ms)
    }

    /// Whether two clocks differ by no more than other regions accept without delay.
    fn is_near(self, other: ClockOffset) -> bool {
        let apart = ClockOffset {
            ahead_ms: self.ahead_ms.saturating_sub(other.ahead_ms),
            doubt_ms: self.doubt_ms.saturating_add(other.doubt_ms),
        };
        apart.is_within(CLOCK_AHEAD_MS_MAX)
    }
}

/// What most clocks say. Of two in the middle it is the one that moves the node's time less.
fn middle(reported: Vec<ClockOffset>) -> Option<ClockOffset> {
    middle_nearest(reported, 0)
}

/// The median. Of two in the middle it is the one nearer to `ahead_ms`.
fn middle_nearest(mut reported: Vec<ClockOffset>, ahead_ms: i64) -> Option<ClockOffset> {
    reported.sort_unstable_by_key(|one| one.ahead_ms);
    let upper = reported.len() / 2;
    let lower = reported.len().checked_sub(1)? / 2;
    [lower, upper]
        .into_iter()
        .filter_map(|at| reported.get(at).copied())
        .min_by_key(|one| one.ahead_ms.abs_diff(ahead_ms))
}

/// The reference time: that of the node's own region, or the median of the regions if the own
/// region is further off than other regions accept without delay.
fn reference_offset(
    near: Vec<ClockOffset>,
    far: impl IntoIterator<Item = Vec<ClockOffset>>,
) -> Option<ClockOffset> {
    let mut regions: Vec<ClockOffset> = far.into_iter().filter_map(middle).collect();
    // Other regions break a tie within this one if they contradict this node's time and agree with a neighbor.
    let there = middle(regions.clone()).filter(|there| !there.is_within(CLOCK_AHEAD_MS_MAX));
    let supported = there.and_then(|there| {
        middle_nearest(near.clone(), there.ahead_ms).filter(|here| here.is_near(there))
    });
    let here = supported.or_else(|| middle(near))?;
    regions.push(here);
    let everywhere = middle(regions)?;
    Some(if here.is_near(everywhere) { here } else { everywhere })
}

/// The nodes to compare with, by region.
fn others(node: &NodeContext) -> BTreeMap<String, BTreeSet<NodeId>> {
    let (global, state) = (node.control.global_state(), node.control.region_state());
    let own = &node.options.region;
    let near: BTreeSet<NodeId> = state.nodes().keys().copied().collect();
    let mut others = BTreeMap::from([(own.clone(), near)]);
    let members = node.identity_file.members();
    let known = global.nodes().iter().map(|(id, known)| (*id, &known.region));
    for (id, region) in members.iter().map(|(id, one)| (NodeId(*id), &one.region)).chain(known) {
        others.entry(region.clone()).or_default().insert(id);
    }
    let is_gone = |id: &NodeId| {
        *id == node.id()
            || state.nodes().get(id).is_some_and(|known| known.state.is_removed())
            || global.nodes().get(id).is_some_and(|known| known.state.is_removed())
    };
    for (region, nodes) in &mut others {
        nodes.retain(|id| !is_gone(id));
        if region != own {
            *nodes = std::mem::take(nodes).into_iter().take(FAR_MAX).collect();
        }
    }
    others
}

pub async fn ask(node: &NodeContext, other: NodeId) -> Option<ClockOffset> {
    let (before_ms, began) = (node.clock.now_ms(), rt::now());
    let answer =
        rt::timeout(RESPONSE_TIMEOUT, node.call_regions(other, &RegionsRequest::Clock)).await;
    let doubt_ms = u64::try_from(began.elapsed().as_millis() / 2).unwrap_or(u64::MAX);
    let Ok(Ok(RegionsAnswer::Clock(theirs_ms))) = answer else { return None };
    let ahead_ms = difference(theirs_ms, before_ms.saturating_add(doubt_ms));
    Some(ClockOffset { ahead_ms, doubt_ms })
}

/// Whether the responses of other nodes are enough to decide which clock is correct.
fn is_conclusive(own: ClockOffset, heard: &[ClockOffset], asked: usize, is_alone: bool) -> bool {
    match heard {
        // A region of one node serves also while all others are away.
        [] => is_alone,
        // A single response suffices if it agrees with the node's time or with its wall clock,
        // which may have been corrected, or if there is no other node.
        [one] => {
            let apart = ClockOffset { ahead_ms: one.ahead_ms.saturating_sub(own.ahead_ms), ..*one };
            asked == 1 || one.is_within(CLOCK_APART_MS_MAX) || apart.is_within(CLOCK_APART_MS_MAX)
        }
        [_, _, ..] => true,
    }
}

/// Whether a clock contradicts the reference time, and nodes that could decide between them have not responded.
fn is_disputed(reference: ClockOffset, heard: &[ClockOffset], asked: usize) -> bool {
    heard.len() < asked && heard.iter().any(|one| !one.is_near(reference))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    /// Too few nodes responded.
    Inconclusive,
    Disputed,
    Agreed,
}

/// Compares once, and moves the node's time where it is wrong.
async fn compare(node: &NodeContext, hold: &ClockHold) -> Outcome {
    let others = others(node);
    let own = ClockOffset { ahead_ms: node.clock.wall_ahead_ms(), doubt_ms: 0 };
    let asked = others.iter().map(async |(region, nodes)| {
        let answers = join_all(nodes.iter().map(|other| ask(node, *other))).await;
        (region, answers.into_iter().flatten().collect::<Vec<ClockOffset>>())
    });
    let mut reported: BTreeMap<&String, Vec<ClockOffset>> =
        join_all(asked).await.into_iter().collect();
    let heard: Vec<ClockOffset> = reported.values().flatten().copied().collect();
    let region = &node.options.region;
    let is_alone = others.get(region).is_none_or(BTreeSet::is_empty);
    let asked = others.values().map(BTreeSet::len).sum();
    if !is_conclusive(own, &heard, asked, is_alone) {
        return Outcome::Inconclusive;
    }
    let mut near = reported.remove(region).unwrap_or_default();
    near.push(own);
    let Some(right) = reference_offset(near, reported.into_values()) else {
        return Outcome::Inconclusive;
    };
    if !right.is_within(MOVED_MS_MIN) && !hold.is_on() {
        tracing::info!(
            by_ms = right.ahead_ms,
            "adjusting this node's time to that of the other nodes"
        );
        node.clock.move_by(right.ahead_ms);
    }
    let apart = ClockOffset { ahead_ms: own.ahead_ms.saturating_sub(right.ahead_ms), ..right };
    let wrong = !apart.is_within(CLOCK_APART_MS_MAX);
    if node.clock.note(wrong) {
        if wrong {
            tracing::warn!(
                ahead_ms = apart.ahead_ms,
                event = "wrong_clock",
                "this node's wall clock is wrong: the node holds no leaderships until the clock \
                 is corrected"
            );
        } else {
            tracing::info!("this node's wall clock is correct again: it may lead");
        }
    }
    metrics::gauge!("meridian_clock_ahead_ms").set(apart.ahead_ms as f64);
    if is_disputed(right, &heard, asked) { Outcome::Disputed } else { Outcome::Agreed }
}

/// Runs until the node stops.
pub async fn watch(node: Arc<NodeContext>, hold: ClockHold) {
    // Before, it has no group to lead and nobody to compare with.
    while node.identity_file.cluster().is_none() {
        rt::sleep(STARTUP_POLL_INTERVAL).await;
    }
    let began = rt::now();
    let mut outcome = compare(&node, &hold).await;
    while outcome == Outcome::Inconclusive {
        if began.elapsed() >= STARTUP_TIMEOUT {
            tracing::warn!(
                "too few nodes respond to determine whether this node's clock is correct"
            );
            node.clock.note(false);
            break;
        }
        rt::sleep(STARTUP_POLL_INTERVAL).await;
        outcome = compare(&node, &hold).await;
    }
    let (mut at, mut seen_ms) = (rt::now(), node.clock.wall_ahead_ms());
    loop {
        rt::tick(POLL_INTERVAL).await;
        let moved = node.clock.wall_ahead_ms().abs_diff(seen_ms) > CLOCK_APART_MS_MAX;
        let is_urgent = outcome != Outcome::Agreed && began.elapsed() < STARTUP_TIMEOUT;
        let interval = if is_urgent { INTERVAL_DISPUTED } else { INTERVAL };
        if !moved && at.elapsed() < interval {
            continue;
        }
        outcome = compare(&node, &hold).await;
        (at, seen_ms) = (rt::now(), node.clock.wall_ahead_ms());
        if node.clock.is_wrong() {
            hand_over(&node).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reported(ahead_ms: i64) -> ClockOffset {
        ClockOffset { ahead_ms, doubt_ms: 5 }
    }

    #[test]
    fn a_tie_with_one_other_region_is_disputed_while_nodes_are_silent() {
        let far = vec![reported(600_000); 3];
        let reference = reference_offset(vec![reported(0)], [far.clone()]).unwrap();
        assert!(is_disputed(reference, &far, 8));
        assert!(!is_disputed(reference, &far, 3), "no other node could decide");
        assert!(!is_disputed(reference, &[reported(3)], 8));
    }

    #[test]
    fn the_middle_clock_is_right() {
        let of =
            |all: &[i64]| middle(all.iter().copied().map(reported).collect()).unwrap().ahead_ms;
        assert_eq!(of(&[0]), 0);
        assert_eq!(of(&[0, 600_000]), 0, "two cannot tell: nothing moves");
        assert_eq!(of(&[600_000, 3, -2]), 3, "the own wall clock jumped");
        assert_eq!(of(&[0, 600_001, 600_000]), 600_000, "the others were set right");
        assert_eq!(of(&[-300, 300, 310, 0]), 0);
        assert_eq!(middle(Vec::new()), None);
    }

    #[test]
    fn a_region_whose_clocks_are_wrong_follows_the_others() {
        let of = |near: &[i64], far: &[&[i64]]| {
            let all = |ahead: &[i64]| ahead.iter().copied().map(reported).collect::<Vec<_>>();
            reference_offset(all(near), far.iter().map(|region| all(region))).unwrap().ahead_ms
        };
        assert_eq!(of(&[0, 1, 2], &[&[-600_000, -600_001], &[-600_002]]), -600_000);
        assert_eq!(of(&[0, 1, 2], &[&[-600_000], &[]]), 1, "two cannot tell: nothing moves");
        assert_eq!(of(&[0, 1, 2], &[&[400], &[401]]), 1, "near ones are told more exactly");
        assert_eq!(of(&[0, 600_000, 600_000], &[&[0], &[1]]), 1, "it is most of its region");
        assert_eq!(of(&[0], &[]), 0);
        assert_eq!(of(&[0, -54_000], &[&[-54_001], &[]]), -54_000, "another region breaks a tie");
        assert_eq!(of(&[0, 54_000], &[&[1], &[]]), 0, "the neighbor is wrong");
        assert_eq!(of(&[0, 54_000], &[&[30_000], &[]]), 0, "no two clocks agree");
    }

    #[test]
    fn a_slow_answer_says_little() {
        let slow = ClockOffset { ahead_ms: 500, doubt_ms: 300 };
        assert!(slow.is_within(CLOCK_APART_MS_MAX));
        assert!(!reported(500).is_within(CLOCK_APART_MS_MAX));
    }
}
