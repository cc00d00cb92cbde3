//! Decides which nodes the router avoids and which network paths are slow, from probe times and health verdicts.
//!
//! Times are durations since the router started.
//!
//! # Invariants
//!
//! - At most a third of a region's nodes are ejected, so that ejection cannot overload the others.
//! - Nodes are compared with each other, so a slow router or a uniformly slow region ejects none.
//! - A slow path to a whole region is only reported.
//!
//! Tested below.

use meridian_control::health::Verdict;
use std::collections::VecDeque;
use std::time::Duration;

/// A path is slow if its round trip exceeds the usual one by this much, and is also more than twice the usual one.
const EXCESS_MIN: Duration = Duration::from_millis(50);
const SLOW_AFTER: Duration = Duration::from_secs(2);
/// How long a slow path must stay below half the thresholds to count as recovered. The time doubles, up to the maximum,
/// whenever a recovered path becomes slow again.
const RECOVERY_TIME: Duration = Duration::from_secs(30);
const RECOVERY_TIME_MAX: Duration = Duration::from_secs(600);
/// A node's round trip is the median of this many probes.
const SAMPLES_MAX: usize = 5;
/// A region's usual round trip is the lowest of this period and the previous one.
const BASELINE_PERIOD: Duration = Duration::from_secs(300);

/// Whether a path is slow, with hysteresis.
#[derive(Debug, Clone, Default)]
struct Slowness {
    is_slow: bool,
    /// Since when the round trips have contradicted `is_slow`.
    contradicted_since: Option<Duration>,
    recovery_time: Duration,
    recovered_at: Option<Duration>,
}

impl Slowness {
    fn update(&mut self, round_trip: Duration, usual: Duration, now: Duration) {
        let excess = round_trip.saturating_sub(usual);
        let limit = EXCESS_MIN.max(usual);
        let is_contradicted = if self.is_slow { excess <= limit / 2 } else { excess > limit };
        if !is_contradicted {
            self.contradicted_since = None;
            return;
        }
        let since = *self.contradicted_since.get_or_insert(now);
        if now < since + if self.is_slow { self.recovery_time } else { SLOW_AFTER } {
            return;
        }
        self.is_slow = !self.is_slow;
        self.contradicted_since = None;
        if !self.is_slow {
            self.recovered_at = Some(now);
        } else if self.recovered_at.is_some_and(|time| now < time + RECOVERY_TIME_MAX) {
            self.recovery_time = RECOVERY_TIME_MAX.min(self.recovery_time * 2);
        } else {
            self.recovery_time = RECOVERY_TIME;
        }
    }
}

/// What the probes of one node have shown about its speed.
#[derive(Debug, Clone, Default)]
pub(crate) struct NodePath {
    samples: VecDeque<Duration>,
    /// `None` until the node has reported a health verdict.
    pub(crate) verdict: Option<Verdict>,
    slowness: Slowness,
}

impl NodePath {
    pub(crate) fn record_response(&mut self, round_trip: Duration, verdict: Option<Verdict>) {
        if self.samples.len() == SAMPLES_MAX {
            self.samples.pop_front();
        }
        self.samples.push_back(round_trip);
        self.verdict = verdict;
    }

    pub(crate) fn round_trip(&self) -> Option<Duration> {
        median(self.samples.iter().copied().collect())
    }

    pub(crate) fn is_slow(&self) -> bool {
        self.slowness.is_slow
    }
}

/// What the probes of a region's nodes have shown about the speed of the region.
#[derive(Debug, Clone, Default)]
pub(crate) struct RegionPath {
    /// The median round trip of the region's healthy nodes.
    pub(crate) round_trip: Option<Duration>,
    /// The lowest round trips of the previous and the current period, and when the latter ends.
    lowest: [Option<Duration>; 2],
    period_end: Duration,
    slowness: Slowness,
}

impl RegionPath {
    /// False while no node is healthy.
    pub(crate) fn is_slow(&self) -> bool {
        self.round_trip.is_some() && self.slowness.is_slow
    }

    /// Evaluates the `healthy` nodes of a region that has `nodes` in total. Returns the indexes of the nodes to eject.
    pub(crate) fn nodes_to_eject(
        &mut self,
        healthy: &mut [&mut NodePath],
        nodes: usize,
        now: Duration,
    ) -> Vec<usize> {
        self.round_trip = median(healthy.iter().filter_map(|node| node.round_trip()).collect());
        let Some(usual) = self.round_trip else { return Vec::new() };
        self.compare_with_baseline(usual, now);
        for node in healthy.iter_mut() {
            node.slowness.update(node.round_trip().unwrap_or(usual), usual, now);
        }
        let severity = |index: &usize| {
            (
                healthy[*index].verdict.filter(|verdict| !verdict.is_healthy()),
                healthy[*index].is_slow(),
            )
        };
        let mut slow: Vec<usize> =
            (0..healthy.len()).filter(|index| severity(index) != (None, false)).collect();
        slow.sort_by_key(|index| std::cmp::Reverse(severity(index)));
        slow.truncate(nodes / 3);
        slow
    }

    fn compare_with_baseline(&mut self, round_trip: Duration, now: Duration) {
        if now >= self.period_end {
            self.lowest = [self.lowest[1], None];
            self.period_end = now + BASELINE_PERIOD;
        }
        let lowest = self.lowest[1].map_or(round_trip, |lowest| lowest.min(round_trip));
        self.lowest[1] = Some(lowest);
        let baseline = self.lowest[0].map_or(lowest, |previous| previous.min(lowest));
        self.slowness.update(round_trip, baseline, now);
    }
}

/// The lower median, so that of two nodes the slower one stands out.
fn median(mut times: Vec<Duration>) -> Option<Duration> {
    times.sort_unstable();
    times.get(times.len().checked_sub(1)? / 2).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default)]
    struct Region {
        path: RegionPath,
        nodes: [NodePath; 3],
        verdicts: [Option<Verdict>; 3],
        now: Duration,
    }

    impl Region {
        /// Probes for `seconds` with these round trips, and returns the nodes that are ejected then.
        fn run(&mut self, seconds: u32, round_trips_ms: [u64; 3]) -> Vec<usize> {
            let mut ejected = Vec::new();
            for _ in 0..seconds * 10 {
                self.now += Duration::from_millis(100);
                for (index, node) in self.nodes.iter_mut().enumerate() {
                    node.record_response(
                        Duration::from_millis(round_trips_ms[index]),
                        self.verdicts[index],
                    );
                }
                ejected = self.path.nodes_to_eject(&mut self.nodes.each_mut(), 3, self.now);
            }
            ejected
        }
    }

    const NONE: [usize; 0] = [];

    #[test]
    fn a_slow_path_is_ejected_after_two_seconds_and_returns_later_after_each_relapse() {
        let mut region = Region::default();
        assert_eq!(region.run(1, [1, 200, 1]), NONE);
        assert_eq!(region.run(1, [1, 1, 1]), NONE);
        assert_eq!(region.run(3, [1, 200, 1]), [1]);
        assert_eq!(region.run(60, [1, 40, 1]), [1], "above half the threshold");
        assert_eq!(region.run(29, [1, 1, 1]), [1]);
        assert_eq!(region.run(2, [1, 1, 1]), NONE);
        assert_eq!(region.run(3, [1, 200, 1]), [1]);
        assert_eq!(region.run(59, [1, 1, 1]), [1]);
        assert_eq!(region.run(2, [1, 1, 1]), NONE);
    }

    #[test]
    fn a_node_must_exceed_both_thresholds() {
        assert_eq!(Region::default().run(10, [1, 45, 1]), NONE);
        assert_eq!(Region::default().run(10, [100, 190, 100]), NONE);
    }

    #[test]
    fn only_the_worst_third_is_ejected() {
        let verdicts = [Verdict::SlowDisk, Verdict::Healthy, Verdict::Stalled].map(Some);
        assert_eq!(Region { verdicts, ..Region::default() }.run(5, [1, 200, 1]), [2]);
    }

    #[test]
    fn a_slow_path_to_every_node_is_reported_and_ejects_none() {
        let mut region = Region::default();
        region.run(5, [60, 60, 60]);
        assert!(!region.path.is_slow());
        assert_eq!(region.run(5, [300, 300, 300]), NONE);
        assert!(region.path.is_slow());
        region.path.nodes_to_eject(&mut [], 3, Duration::ZERO);
        assert!(!region.path.is_slow(), "the region is down");
        region.run(700, [300, 300, 300]);
        assert!(!region.path.is_slow(), "it has become the usual round trip");
    }
}
