//! The writes that an absent region may have missed, although no running node remembers them.
//!
//! Only the node that receives a change records it, and only in memory. When such a record may be gone, every region that
//! was reachable during the absence is assumed to have written. That includes this node's region while it has a majority.
//!
//! Tested by `rule/tests.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The latest time at which each origin can have written, in ms since this node started. Earlier times are negative.
type WriteTimes = BTreeMap<String, i64>;

#[derive(Debug, Clone, Default)]
pub(super) struct AssumedWrites {
    /// When each origin was last reachable, and when this node's region last had a majority.
    last_contact: BTreeMap<String, Duration>,
    /// The regions whose absence began before this node started.
    absent_at_start: BTreeSet<String>,
    by_absentee: BTreeMap<String, WriteTimes>,
}

impl AssumedWrites {
    pub(super) fn record_contact(&mut self, origin: &str, now: Duration) {
        self.last_contact.insert(origin.to_owned(), now);
    }

    /// `absences` tells since when each region has been absent. `has_lost_peer` tells whether a node of this region has
    /// just become unreachable, and its records with it.
    pub(super) fn observe(&mut self, absences: &BTreeMap<String, Duration>, has_lost_peer: bool) {
        for (absentee, since) in absences {
            if !self.last_contact.contains_key(absentee) {
                self.absent_at_start.insert(absentee.clone());
            }
            if has_lost_peer {
                self.assume(absentee, *since, &BTreeSet::new());
            }
            if self.absent_at_start.contains(absentee) {
                let times = self.by_absentee.entry(absentee.clone()).or_default();
                for (origin, at) in self.last_contact.iter().filter(|(name, _)| *name != absentee) {
                    times.entry(origin.clone()).or_insert(signed_ms(*at));
                }
            }
        }
    }

    /// Assumes that `absentee` lacks writes of every region that has been reachable since `since`, apart from `exempt`.
    pub(super) fn assume(&mut self, absentee: &str, since: Duration, exempt: &BTreeSet<String>) {
        let mut possible = self.possible_writes(absentee, since);
        possible.retain(|origin, _| !exempt.contains(origin));
        self.by_absentee.entry(absentee.to_owned()).or_default().extend(possible);
    }

    pub(super) fn end_absence(&mut self, absentee: &str) {
        self.absent_at_start.remove(absentee);
        self.by_absentee.remove(absentee);
    }

    /// Adopts a peer's [`Self::possible_ages_ms`].
    pub(super) fn adopt(&mut self, absentee: &str, ages_ms: &BTreeMap<String, u64>, now: Duration) {
        let times = self.by_absentee.entry(absentee.to_owned()).or_default();
        for (origin, age_ms) in ages_ms {
            let at = signed_ms(now) - signed_ms(Duration::from_millis(*age_ms));
            keep_latest(times, origin, at);
        }
    }

    /// The age of the last assumed write of each origin.
    pub(super) fn ages_ms(&self, absentee: &str, now: Duration) -> BTreeMap<String, u64> {
        self.by_absentee.get(absentee).map(|times| to_ages_ms(times, now)).unwrap_or_default()
    }

    /// The ages that a peer must assume if it has restarted during the absence.
    pub(super) fn possible_ages_ms(
        &self,
        absentee: &str,
        since: Duration,
        now: Duration,
    ) -> BTreeMap<String, u64> {
        to_ages_ms(&self.possible_writes(absentee, since), now)
    }

    fn possible_writes(&self, absentee: &str, since: Duration) -> WriteTimes {
        let mut times = self.by_absentee.get(absentee).cloned().unwrap_or_default();
        for (origin, at) in &self.last_contact {
            if origin != absentee && *at >= since {
                keep_latest(&mut times, origin, signed_ms(*at));
            }
        }
        times
    }
}

fn keep_latest(times: &mut WriteTimes, origin: &str, at: i64) {
    let known = times.entry(origin.to_owned()).or_insert(at);
    *known = at.max(*known);
}

fn to_ages_ms(times: &WriteTimes, now: Duration) -> BTreeMap<String, u64> {
    let age_ms = |at: i64| u64::try_from(signed_ms(now).saturating_sub(at)).unwrap_or(0);
    times.iter().map(|(origin, at)| (origin.clone(), age_ms(*at))).collect()
}

fn signed_ms(time: Duration) -> i64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
}
