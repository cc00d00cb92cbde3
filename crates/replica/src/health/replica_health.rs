//! Whether this node's replicas keep up, as seen by the leaders of its region's groups, and whether
//! its region still lists it as a member.
//!
//! # Invariants
//!
//! - A starting node serves only once all its replicas follow their leaders within [`CLOSE_MAX`], or
//!   [`CLOSE_WAIT_MAX`] after they have applied what their leaders had at its start.
//!   Afterwards it is out of service while any voting replica lacks what its leader had
//!   [`BEHIND_MAX`] ago.
//! - An eventually consistent read never uses a replica that lags that much.
//!
//! Tested below, and by `cluster_tests/recovery/readiness.rs` and `cluster_tests/membership/commands.rs`.

use crate::messages::control::Observation;
use meridian_base::{GroupId, LogIndex};
use meridian_runtime as rt;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

/// How far behind a replica may be.
const BEHIND_MAX: Duration = Duration::from_secs(10);
/// How far behind the replicas of a starting node may be when it becomes ready.
const CLOSE_MAX: Duration = Duration::from_secs(1);
/// How long a starting node waits for its replicas to be within [`CLOSE_MAX`] of their leaders. Under saturation, some
/// replica may always be further behind.
const CLOSE_WAIT_MAX: Duration = Duration::from_secs(20);
/// This many consecutive checks must find that the region does not list this node as a member.
const MISSED_MAX: u32 = 3;

/// A log index that a leader had applied at some time, and that the local replica has not reached yet.
#[derive(Debug, Clone, Copy)]
struct Mark {
    index: LogIndex,
    at: rt::Instant,
    /// When a leader last reported the group.
    reported_at: rt::Instant,
    /// The replica has reached no earlier mark.
    is_first: bool,
    /// A check found that the replica had not reached this mark after [`CLOSE_MAX`].
    was_slow: bool,
    /// The previous mark was reached in time.
    was_previous_timely: bool,
}

#[derive(Default)]
struct State {
    marks: BTreeMap<GroupId, Mark>,
    /// Until the node has caught up: the groups whose replica has had all of its leader's entries at some check.
    reached: BTreeSet<GroupId>,
    /// When the replicas had applied what their leaders had at the node's start.
    start_reached_at: Option<rt::Instant>,
    caught_up: bool,
    missed: u32,
}

/// The lag of this node's replicas, and whether the node is still a member of its region.
#[derive(Default)]
pub struct ReplicaHealth {
    state: Mutex<State>,
    removed: AtomicBool,
}

impl ReplicaHealth {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the lock is not poisoned")
    }

    /// True once the replicas here have come close to their leaders since the node's start.
    pub fn has_caught_up(&self) -> bool {
        self.state().caught_up
    }

    /// The replica that has been too far behind for the longest time, and that time.
    pub fn longest_lagging_replica(&self) -> Option<(GroupId, Duration)> {
        let state = self.state();
        let late = state.marks.iter().map(|(group, mark)| (*group, mark.at.elapsed()));
        late.filter(|(_, since)| *since > BEHIND_MAX).max_by_key(|(_, since)| *since)
    }

    /// How many replicas are too far behind.
    pub fn lagging_replica_count(&self) -> usize {
        self.state().marks.values().filter(|mark| mark.at.elapsed() > BEHIND_MAX).count()
    }

    /// Whether the replica of a group is too far behind to be read.
    pub fn is_lagging(&self, group: GroupId) -> bool {
        self.state().marks.get(&group).is_some_and(|mark| mark.at.elapsed() > BEHIND_MAX)
    }

    /// Whether the region has removed this node, whose data is then permanently stale.
    pub fn is_removed(&self) -> bool {
        self.removed.load(Ordering::Relaxed)
    }

    /// Whether the region's leader has not listed this node as a member for several checks. A removed node may never
    /// learn of its removal, because it no longer belongs to the groups that record it.
    pub fn is_unlisted(&self) -> bool {
        self.state().missed >= MISSED_MAX
    }

    /// Records whether the region has removed this node. Returns true if that has changed.
    pub fn note_removed(&self, removed: bool) -> bool {
        removed != self.removed.swap(removed, Ordering::Relaxed)
    }

    /// Compares the reports of the leaders with the log indexes that this node has `applied`.
    pub fn record_leader_reports(
        &self,
        applied: impl Fn(GroupId) -> Option<LogIndex>,
        node: u64,
        reports: &[Observation],
        now: rt::Instant,
    ) {
        let mut state = self.state();
        let mut led = BTreeSet::new();
        let mut has_region_report = false;
        for group in reports {
            let id = GroupId::from_u64(group.group);
            let is_member = |one: &Vec<u64>| one.contains(&node);
            if id == GroupId::Region {
                has_region_report = true;
                let known = group.configs.iter().any(is_member) || is_member(&group.learners);
                state.missed = if known { 0 } else { state.missed.saturating_add(1) };
            }
            // A replica that is not a voter yet serves no reads, and does not affect readiness.
            if !group.configs.last().is_some_and(is_member) {
                continue;
            }
            led.insert(id);
            let applied = applied(id);
            let has = |index: LogIndex| applied >= Some(index) || index == LogIndex(0);
            let has_reached = state.reached.contains(&id);
            let (is_first, was_previous_timely) = match state.marks.get_mut(&id) {
                Some(mark) if !has(mark.index) => {
                    mark.was_slow = now - mark.at >= CLOSE_MAX;
                    mark.reported_at = now;
                    continue;
                }
                Some(mark) => (false, !mark.was_slow),
                None => (!has_reached, has_reached),
            };
            let index = LogIndex(group.applied);
            if has(index) {
                state.marks.remove(&id);
                state.reached.insert(id);
            } else {
                let mark = Mark {
                    index,
                    at: now,
                    reported_at: now,
                    is_first,
                    was_slow: false,
                    was_previous_timely,
                };
                state.marks.insert(id, mark);
            }
        }
        // The lag of a group without a leader is unknown. However, a starting node does not become ready merely because
        // a leader has changed or missed one check.
        let is_starting = !state.caught_up;
        state.marks.retain(|id, mark| {
            let lacks = || applied(*id).is_some_and(|index| index < mark.index);
            led.contains(id) || is_starting && now - mark.reported_at < BEHIND_MAX && lacks()
        });
        if is_starting && has_region_report {
            if state.marks.values().all(|mark| !mark.is_first) {
                state.start_reached_at.get_or_insert(now);
            }
            let is_close =
                state.marks.values().all(|mark| mark.was_previous_timely && !mark.was_slow);
            let has_waited = state.start_reached_at.is_some_and(|at| now - at >= CLOSE_WAIT_MAX);
            state.caught_up = is_close || has_waited;
        }
        if state.caught_up {
            state.reached.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reports(group: u64, applied: u64) -> Observation {
        Observation {
            group,
            term: 1,
            configs: vec![vec![1, 2, 3]],
            learners: Vec::new(),
            caught_up: Vec::new(),
            applied,
            progress: Vec::new(),
            bytes: None,
            requests_per_s: None,
        }
    }

    /// Whether the node has caught up after each check. A check is its time in ms, the log index that the partition's
    /// leader reports, if any, and the one that is applied here.
    fn caught_up(checks: &[(u64, Option<u64>, u64)]) -> Vec<bool> {
        let health = ReplicaHealth::default();
        let start = rt::now();
        let check = |&(ms, leader, own): &(u64, Option<u64>, u64)| {
            let mut all = vec![reports(GroupId::Region.to_u64(), 0)];
            all.extend(leader.map(|applied| reports(100, applied)));
            health.record_leader_reports(
                |_| Some(LogIndex(own)),
                1,
                &all,
                start + Duration::from_millis(ms),
            );
            health.has_caught_up()
        };
        checks.iter().map(check).collect()
    }

    #[test]
    fn a_starting_node_must_also_apply_what_was_written_while_it_caught_up() {
        let checks = [
            (0, Some(1_000), 0),
            (5_000, Some(1_500), 900),
            (6_000, Some(1_600), 1_000),
            (8_000, Some(1_800), 1_500),
            (8_500, Some(1_850), 1_600),
            (9_000, Some(1_900), 1_850),
        ];
        assert_eq!(caught_up(&checks), [false, false, false, false, false, true]);
    }

    #[test]
    fn a_replica_that_stays_seconds_behind_delays_readiness_only_for_a_time() {
        // It applies its first mark after 40 s, and then stays 3 s behind.
        let check = |s: u64| (1_000 * s, Some(100 + s), if s < 40 { 0 } else { 97 + s });
        let checks: Vec<_> = (0..70).map(check).collect();
        assert_eq!(caught_up(&checks).iter().position(|is| *is), Some(60));
    }

    #[test]
    fn rare_checks_do_not_delay_a_replica_that_keeps_up() {
        assert_eq!(caught_up(&[(0, Some(10), 9), (3_000, Some(90), 89)]), [false, true]);
    }

    #[test]
    fn busy_groups_need_not_be_level_at_the_same_check() {
        let health = ReplicaHealth::default();
        let now = rt::now();
        let region = GroupId::Region.to_u64();
        for (own, first, second) in [(5, 5, 6), (7, 8, 7)] {
            health.record_leader_reports(
                |_| Some(LogIndex(own)),
                1,
                &[reports(region, first), reports(100, second)],
                now,
            );
        }
        assert!(health.has_caught_up());
    }

    #[test]
    fn a_leader_that_misses_a_check_does_not_end_the_wait() {
        let checks =
            [(0, Some(1_000), 0), (15_000, Some(1_000), 5), (15_100, None, 10), (26_000, None, 10)];
        assert_eq!(caught_up(&checks), [false, false, false, true]);
    }
}
