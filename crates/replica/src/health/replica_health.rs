//! Whether this node's replicas keep up, as seen by the leaders of its region's groups, and whether
//! its region still lists it as a member.
//!
//! # Invariants
//!
//! - A starting node serves only once it has caught up with what its leaders had at its start.
//!   Afterwards it is out of service while any voting replica lacks what its leader had
//!   [`BEHIND_MAX`] ago.
//! - An eventually consistent read never uses a replica that lags that much.
//!
//! Tested by `cluster_tests/recovery/readiness.rs` and `cluster_tests/membership/commands.rs`.

use crate::messages::control::Observation;
use crate::partitions::hosting::Hosting;
use meridian_base::{GroupId, LogIndex};
use meridian_runtime as rt;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

/// How far behind a replica may be.
const BEHIND_MAX: Duration = Duration::from_secs(10);
/// This many consecutive checks must find that the region does not list this node as a member.
const MISSED_MAX: u32 = 3;

/// What a leader had applied, and when; the replica here lacks some of it.
#[derive(Debug, Clone, Copy)]
struct Mark {
    index: LogIndex,
    at: rt::Instant,
}

#[derive(Default)]
struct State {
    marks: BTreeMap<GroupId, Mark>,
    /// Those that have reached what their leaders had at the node's start; until all have.
    reached: BTreeSet<GroupId>,
    caught_up: bool,
    missed: u32,
}

/// What this node knows of how it stands.
#[derive(Default)]
pub struct ReplicaHealth {
    state: Mutex<State>,
    removed: AtomicBool,
}

impl ReplicaHealth {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no holder panics")
    }

    /// True once the replicas here have had what their leaders had at the node's start.
    pub fn has_caught_up(&self) -> bool {
        self.state().caught_up
    }

    /// A replica that is too far behind, and for how long.
    pub fn worst(&self) -> Option<(GroupId, Duration)> {
        let state = self.state();
        let late = state.marks.iter().map(|(group, mark)| (*group, mark.at.elapsed()));
        late.filter(|(_, since)| *since > BEHIND_MAX).max_by_key(|(_, since)| *since)
    }

    /// How many replicas are too far behind.
    pub fn late(&self) -> usize {
        self.state().marks.values().filter(|mark| mark.at.elapsed() > BEHIND_MAX).count()
    }

    /// Whether the replica of a group is too far behind to be read.
    pub fn is_late(&self, group: GroupId) -> bool {
        self.state().marks.get(&group).is_some_and(|mark| mark.at.elapsed() > BEHIND_MAX)
    }

    /// Whether the region has let go of this node: what it holds is old, and stays so.
    pub fn is_removed(&self) -> bool {
        self.removed.load(Ordering::Relaxed)
    }

    /// Whether the region's leader has not counted this node among its members for a while. Removed, a node
    /// may never hear of it: it is no member of the groups that say so.
    pub fn is_left_out(&self) -> bool {
        self.state().missed >= MISSED_MAX
    }

    /// Notes whether the region has removed this node; true when that is news.
    pub fn note_removed(&self, removed: bool) -> bool {
        removed != self.removed.swap(removed, Ordering::Relaxed)
    }

    /// Compares what leaders say with what is applied here.
    pub fn note(&self, hosting: &Hosting, node: u64, said: &[Observation]) {
        let mut state = self.state();
        let (mut led, mut is_told) = (BTreeSet::new(), false);
        for group in said {
            let id = GroupId::from_u64(group.group);
            let is_member = |one: &Vec<u64>| one.contains(&node);
            if id == GroupId::Region {
                is_told = true;
                let known = group.configs.iter().any(is_member) || is_member(&group.learners);
                state.missed = if known { 0 } else { state.missed.saturating_add(1) };
            }
            // A replica that is being made is not read, and holds nothing up.
            if !group.configs.last().is_some_and(is_member) {
                continue;
            }
            led.insert(id);
            let applied = hosting.applied(id);
            let has = |index: LogIndex| applied >= Some(index) || index == LogIndex(0);
            let now = Mark { index: LogIndex(group.applied), at: rt::now() };
            let before = state.marks.get(&id).copied();
            if before.is_some_and(|mark| !has(mark.index)) {
                continue;
            }
            // After a start it is what leaders had then that counts, not what they have by now.
            let is_enough = !state.caught_up && (before.is_some() || state.reached.contains(&id));
            if has(now.index) || is_enough {
                state.marks.remove(&id);
                state.reached.insert(id);
            } else {
                state.marks.insert(id, now);
            }
        }
        // Of a group without a leader nobody knows what it should have.
        state.marks.retain(|id, _| led.contains(id));
        if is_told && state.marks.is_empty() {
            state.caught_up = true;
        }
        if state.caught_up {
            state.reached.clear();
        }
    }
}
