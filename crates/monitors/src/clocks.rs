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
use meridian_base::{CLOCK_SKEW_MS_MAX, Clock, NodeId};
use meridian_replica::clock::{NodeClock, signed_difference_ms};
use meridian_replica::context::NodeContext;
use meridian_replica::health::leaderships::transfer_all_leaderships;
use meridian_replica::messages::regions::{RegionsRequest, RegionsResponse};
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
/// Interval between comparisons during [`STARTUP_TIMEOUT`], while the result is [disputed](is_disputed).
const INTERVAL_DISPUTED: Duration = Duration::from_millis(100);
/// How long a node may take to report its time.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a starting node waits for other nodes to compare with.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(10);
/// The node's time is adjusted only for a larger offset. A smaller one may be caused by the latency of the responses.
const ADJUSTMENT_MS_MIN: u64 = 20;
/// The number of nodes that are queried in each other region.
const REMOTE_NODES_MAX: usize = 3;

/// The offset of a wall clock from this node's time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockOffset {
    /// Positive if the clock is ahead of this node's time.
    ahead_ms: i64,
    /// The uncertainty of the offset, which is half of the round trip.
    pub uncertainty_ms: u64,
}

impl ClockOffset {
    pub fn is_within(self, ms: u64) -> bool {
        self.ahead_ms.unsigned_abs() <= ms.saturating_add(self.uncertainty_ms)
    }

    /// Whether two clocks differ by at most `CLOCK_AHEAD_MS_MAX`, beyond which replicated writes are parked.
    fn is_near(self, other: ClockOffset) -> bool {
        let skew = ClockOffset {
            ahead_ms: self.ahead_ms.saturating_sub(other.ahead_ms),
            uncertainty_ms: self.uncertainty_ms.saturating_add(other.uncertainty_ms),
        };
        skew.is_within(CLOCK_AHEAD_MS_MAX)
    }
}

/// The median offset. Of two middle values, this returns the one that adjusts the node's time less.
fn median(reported: Vec<ClockOffset>) -> Option<ClockOffset> {
    median_nearest(reported, 0)
}

/// The median offset. Of two middle values, this returns the one nearer to `ahead_ms`.
fn median_nearest(mut reported: Vec<ClockOffset>, ahead_ms: i64) -> Option<ClockOffset> {
    reported.sort_unstable_by_key(|offset| offset.ahead_ms);
    let upper = reported.len() / 2;
    let lower = reported.len().checked_sub(1)? / 2;
    [lower, upper]
        .into_iter()
        .filter_map(|index| reported.get(index).copied())
        .min_by_key(|offset| offset.ahead_ms.abs_diff(ahead_ms))
}

/// The offset of the reference time. It is the median of this region, or the median of all regions if the two differ by
/// more than `CLOCK_AHEAD_MS_MAX`.
fn reference_offset(
    local: Vec<ClockOffset>,
    remote: impl IntoIterator<Item = Vec<ClockOffset>>,
) -> Option<ClockOffset> {
    let mut regions: Vec<ClockOffset> = remote.into_iter().filter_map(median).collect();
    // The other regions break a tie in this region if they contradict this node and agree with one of its peers.
    let remote_median = median(regions.clone())
        .filter(|remote_median| !remote_median.is_within(CLOCK_AHEAD_MS_MAX));
    let supported = remote_median.and_then(|remote_median| {
        median_nearest(local.clone(), remote_median.ahead_ms)
            .filter(|local_median| local_median.is_near(remote_median))
    });
    let local_median = supported.or_else(|| median(local))?;
    regions.push(local_median);
    let global_median = median(regions)?;
    Some(if local_median.is_near(global_median) { local_median } else { global_median })
}

/// The nodes to compare with, by region.
fn peers_by_region(node: &NodeContext) -> BTreeMap<String, BTreeSet<NodeId>> {
    let global = node.control.global_state();
    let state = node.control.region_state();
    let own = &node.options.region;
    let local: BTreeSet<NodeId> = state.nodes().keys().copied().collect();
    let mut peers_by_region = BTreeMap::from([(own.clone(), local)]);
    let members = node.identity_file.members();
    let known = global.nodes().iter().map(|(id, known)| (*id, &known.region));
    for (id, region) in
        members.iter().map(|(id, member)| (NodeId(*id), &member.region)).chain(known)
    {
        peers_by_region.entry(region.clone()).or_default().insert(id);
    }
    let is_excluded = |id: &NodeId| {
        *id == node.id()
            || state.nodes().get(id).is_some_and(|known| known.state.is_removed())
            || global.nodes().get(id).is_some_and(|known| known.state.is_removed())
    };
    for (region, nodes) in &mut peers_by_region {
        nodes.retain(|id| !is_excluded(id));
        if region != own {
            *nodes = std::mem::take(nodes).into_iter().take(REMOTE_NODES_MAX).collect();
        }
    }
    peers_by_region
}

/// Queries another node's clock. Returns `None` if the node does not respond in time.
pub async fn measure_offset(node: &NodeContext, other: NodeId) -> Option<ClockOffset> {
    let before_ms = node.clock.now_ms();
    let began = rt::now();
    let response =
        rt::timeout(RESPONSE_TIMEOUT, node.call_regions(other, &RegionsRequest::Clock)).await;
    let uncertainty_ms = u64::try_from(began.elapsed().as_millis() / 2).unwrap_or(u64::MAX);
    let Ok(Ok(RegionsResponse::Clock(peer_ms))) = response else { return None };
    let ahead_ms = signed_difference_ms(peer_ms, before_ms.saturating_add(uncertainty_ms));
    Some(ClockOffset { ahead_ms, uncertainty_ms })
}

/// Whether the responses of other nodes are enough to decide which clock is correct.
fn is_conclusive(
    own: ClockOffset,
    responses: &[ClockOffset],
    queried: usize,
    is_alone: bool,
) -> bool {
    match responses {
        // A region with a single node must serve even while all other regions are unreachable.
        [] => is_alone,
        // A single response suffices if it agrees with the node's time or with its wall clock,
        // which may have been corrected, or if there is no other node.
        [offset] => {
            let skew =
                ClockOffset { ahead_ms: offset.ahead_ms.saturating_sub(own.ahead_ms), ..*offset };
            queried == 1 || offset.is_within(CLOCK_SKEW_MS_MAX) || skew.is_within(CLOCK_SKEW_MS_MAX)
        }
        [_, _, ..] => true,
    }
}

/// Whether a clock contradicts the reference time, and nodes that could decide between them have not responded.
fn is_disputed(reference: ClockOffset, responses: &[ClockOffset], queried: usize) -> bool {
    responses.len() < queried && responses.iter().any(|offset| !offset.is_near(reference))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    /// Too few nodes responded.
    Inconclusive,
    Disputed,
    Agreed,
}

/// The offsets of the peers that respond, by region.
async fn query_peers(
    node: &NodeContext,
    peers_by_region: &BTreeMap<String, BTreeSet<NodeId>>,
) -> BTreeMap<String, Vec<ClockOffset>> {
    let queried = peers_by_region.iter().map(async |(region, nodes)| {
        let offsets = join_all(nodes.iter().map(|other| measure_offset(node, *other))).await;
        (region.clone(), offsets.into_iter().flatten().collect::<Vec<ClockOffset>>())
    });
    join_all(queried).await.into_iter().collect()
}

/// The offset of this node's wall clock, and the result of a query of the other clocks. If the wall clock steps during
/// the query, both are read once more, because the other clocks may have taken the same step.
async fn read_with_own_clock<F: Future>(
    clock: &NodeClock,
    query: impl Fn() -> F,
) -> (ClockOffset, F::Output) {
    let mut ahead_ms = clock.wall_ahead_ms();
    let mut reported = query().await;
    if clock.wall_ahead_ms().abs_diff(ahead_ms) > CLOCK_SKEW_MS_MAX {
        ahead_ms = clock.wall_ahead_ms();
        reported = query().await;
    }
    (ClockOffset { ahead_ms, uncertainty_ms: 0 }, reported)
}

/// Compares the clocks once, and adjusts the node's time if it is wrong.
async fn compare_clocks(node: &NodeContext, hold: &ClockHold) -> Outcome {
    let peers_by_region = peers_by_region(node);
    let (own, mut reported) =
        read_with_own_clock(&node.clock, || query_peers(node, &peers_by_region)).await;
    let responses: Vec<ClockOffset> = reported.values().flatten().copied().collect();
    let region = &node.options.region;
    let is_alone = peers_by_region.get(region).is_none_or(BTreeSet::is_empty);
    let queried = peers_by_region.values().map(BTreeSet::len).sum();
    if !is_conclusive(own, &responses, queried, is_alone) {
        return Outcome::Inconclusive;
    }
    let mut local = reported.remove(region).unwrap_or_default();
    local.push(own);
    let Some(reference) = reference_offset(local, reported.into_values()) else {
        return Outcome::Inconclusive;
    };
    if !reference.is_within(ADJUSTMENT_MS_MIN) && !hold.is_on() {
        tracing::info!(
            by_ms = reference.ahead_ms,
            "adjusting this node's time to that of the other nodes"
        );
        node.clock.move_by(reference.ahead_ms);
    }
    let skew =
        ClockOffset { ahead_ms: own.ahead_ms.saturating_sub(reference.ahead_ms), ..reference };
    let is_wrong = !skew.is_within(CLOCK_SKEW_MS_MAX);
    if node.clock.record_comparison(is_wrong) {
        if is_wrong {
            tracing::warn!(
                ahead_ms = skew.ahead_ms,
                event = "wrong_clock",
                "this node's wall clock is wrong: the node holds no leaderships until the clock \
                 is corrected"
            );
        } else {
            tracing::info!("this node's wall clock is correct again: it may lead");
        }
    }
    metrics::gauge!("meridian_clock_ahead_ms").set(skew.ahead_ms as f64);
    if is_disputed(reference, &responses, queried) { Outcome::Disputed } else { Outcome::Agreed }
}

/// Runs until the node stops.
pub async fn watch(node: Arc<NodeContext>, hold: ClockHold) {
    // Until the node has joined a cluster, it has no group to lead and no peers to compare with.
    while node.identity_file.cluster().is_none() {
        rt::sleep(STARTUP_POLL_INTERVAL).await;
    }
    let began = rt::now();
    let mut outcome = compare_clocks(&node, &hold).await;
    while outcome == Outcome::Inconclusive {
        if began.elapsed() >= STARTUP_TIMEOUT {
            tracing::warn!(
                "too few nodes respond to determine whether this node's clock is correct"
            );
            node.clock.record_comparison(false);
            break;
        }
        rt::sleep(STARTUP_POLL_INTERVAL).await;
        outcome = compare_clocks(&node, &hold).await;
    }
    let mut compared_at = rt::now();
    let mut seen_ms = node.clock.wall_ahead_ms();
    loop {
        rt::tick(POLL_INTERVAL).await;
        let has_jumped = node.clock.wall_ahead_ms().abs_diff(seen_ms) > CLOCK_SKEW_MS_MAX;
        let is_urgent = outcome != Outcome::Agreed && began.elapsed() < STARTUP_TIMEOUT;
        let interval = if is_urgent { INTERVAL_DISPUTED } else { INTERVAL };
        if !has_jumped && compared_at.elapsed() < interval {
            continue;
        }
        outcome = compare_clocks(&node, &hold).await;
        compared_at = rt::now();
        seen_ms = node.clock.wall_ahead_ms();
        if node.clock.is_wrong() {
            transfer_all_leaderships(&node).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reported(ahead_ms: i64) -> ClockOffset {
        ClockOffset { ahead_ms, uncertainty_ms: 5 }
    }

    #[test]
    fn a_tie_with_one_other_region_is_disputed_while_nodes_are_silent() {
        let remote = vec![reported(600_000); 3];
        let reference = reference_offset(vec![reported(0)], [remote.clone()]).unwrap();
        assert!(is_disputed(reference, &remote, 8));
        assert!(!is_disputed(reference, &remote, 3), "no other node could decide");
        assert!(!is_disputed(reference, &[reported(3)], 8));
    }

    #[test]
    fn the_middle_clock_is_right() {
        let of =
            |all: &[i64]| median(all.iter().copied().map(reported).collect()).unwrap().ahead_ms;
        assert_eq!(of(&[0]), 0);
        assert_eq!(of(&[0, 600_000]), 0, "two cannot tell: nothing moves");
        assert_eq!(of(&[600_000, 3, -2]), 3, "the own wall clock jumped");
        assert_eq!(of(&[0, 600_001, 600_000]), 600_000, "the others were set right");
        assert_eq!(of(&[-300, 300, 310, 0]), 0);
        assert_eq!(median(Vec::new()), None);
    }

    #[test]
    fn a_region_whose_clocks_are_wrong_follows_the_others() {
        let of = |local: &[i64], remote: &[&[i64]]| {
            let all = |ahead: &[i64]| ahead.iter().copied().map(reported).collect::<Vec<_>>();
            reference_offset(all(local), remote.iter().map(|region| all(region))).unwrap().ahead_ms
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

    struct Stopped;

    impl Clock for Stopped {
        fn now_ms(&self) -> u64 {
            1_000_000
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_step_of_all_clocks_during_the_query_leaves_them_in_agreement() {
        let clock = NodeClock::new(Arc::new(Stopped));
        let query = || {
            clock.set_fault(600_000);
            std::future::ready(reported(600_000))
        };
        let (own, other) = read_with_own_clock(&clock, query).await;
        assert_eq!(own.ahead_ms, other.ahead_ms);
    }

    #[test]
    fn a_slow_answer_says_little() {
        let slow = ClockOffset { ahead_ms: 500, uncertainty_ms: 300 };
        assert!(slow.is_within(CLOCK_SKEW_MS_MAX));
        assert!(!reported(500).is_within(CLOCK_SKEW_MS_MAX));
    }
}
