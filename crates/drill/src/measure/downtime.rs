//! The times in which an application table accepted no writes, from the outcomes of its probes.
//!
//! # Invariants
//!
//! - A downtime ends when a probe completes, so a router that holds requests hides nothing.
//! - Each downtime comes with the part of it that the probes prove, which the probe interval cannot inflate.
//! - Memory is bounded however long a table is probed.
//!
//! Tested below.

use crate::measure::rpo_rto::{MS, SECOND};
use crate::workload::record::Nanos;

/// A probe that completes this much later than its predecessor predicts was held.
const STALL_MIN: Nanos = 50 * MS;
/// A probe that failed although it was sent this long before T0 did not fail because of the fault.
const BEFORE_FAULT: Nanos = 2 * SECOND;
/// Gaps that are kept for a table; the shortest is dropped.
const GAPS_MAX: usize = 32;

/// How a probe ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Response {
    Served,
    /// As a write would have failed.
    Failed,
    /// The table cannot be probed, for this reason.
    Refused(String),
}

/// A time in which no probe was served.
#[derive(Debug, Clone, Copy)]
struct Gap {
    from: Nanos,
    /// When the first probe was sent that failed or was held.
    first_sent: Nanos,
    /// When the last probe was sent that failed.
    last_failed: Option<Nanos>,
    until: Option<Nanos>,
}

/// The longest time for which a table was down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Downtime {
    pub from: Nanos,
    /// Absent if it has not ended.
    pub until: Option<Nanos>,
    /// The length that the probes prove.
    pub proven: Nanos,
    /// False if probes were only delayed.
    pub has_failures: bool,
}

impl Downtime {
    pub fn length(&self) -> Option<Nanos> {
        self.until.map(|until| until.saturating_sub(self.from))
    }
}

/// What the probes show of a table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Availability {
    /// Nothing, for this reason.
    Unknown(String),
    Up,
    Down(Downtime),
}

/// The outcomes of one table's probes.
#[derive(Debug, Clone)]
pub struct Track {
    pub interval: Nanos,
    /// When the table last accepted a write.
    served: Option<Nanos>,
    /// When the newest probe with an outcome was sent.
    last_sent: Option<Nanos>,
    gaps: Vec<Gap>,
    refusal: Option<String>,
}

impl Track {
    /// With `outage_began`, probing starts during an outage, and the table counts as down from then until it serves.
    pub fn new(interval: Nanos, outage_began: Option<Nanos>) -> Track {
        Track { interval, served: outage_began, last_sent: None, gaps: Vec::new(), refusal: None }
    }

    /// Takes the probes in the order in which they were sent.
    pub fn note(&mut self, sent: Nanos, ended: Nanos, response: Response) {
        let is_first = self.last_sent.replace(sent).is_none();
        let open = self.gaps.last_mut().filter(|gap| gap.until.is_none());
        match (response, open) {
            (Response::Refused(why), _) => self.refusal = Some(why),
            (Response::Failed, Some(gap)) => gap.last_failed = Some(sent),
            (Response::Failed, None) => {
                let from = self.served.unwrap_or(sent);
                self.push(Gap { from, first_sent: sent, last_failed: Some(sent), until: None });
            }
            (Response::Served, Some(gap)) => {
                gap.until = Some(ended);
                self.served = Some(ended);
            }
            (Response::Served, None) => {
                let waited = ended.saturating_sub(sent);
                if let Some(served) = self.served
                    && (is_first
                        || waited > STALL_MIN && ended > served + self.interval + STALL_MIN)
                {
                    // A short wait says nothing about the long interval before it.
                    let from = if is_first || waited >= self.interval { served } else { sent };
                    let until = Some(ended);
                    self.push(Gap { from, first_sent: sent, last_failed: None, until });
                }
                self.served = self.served.max(Some(ended));
            }
        }
    }

    fn push(&mut self, gap: Gap) {
        let length =
            |at: &usize| self.gaps[*at].until.map(|end| end.saturating_sub(self.gaps[*at].from));
        if self.gaps.len() >= GAPS_MAX
            && let Some(shortest) = (0..self.gaps.len()).min_by_key(length)
        {
            self.gaps.remove(shortest);
        }
        self.gaps.push(gap);
    }

    pub fn is_refused(&self) -> bool {
        self.refusal.is_some()
    }

    /// Whether a probe that was sent from `since` on has an outcome, or none ever will.
    pub fn was_probed(&self, since: Nanos) -> bool {
        self.is_refused() || self.last_sent >= Some(since)
    }

    /// Whether it was probed, and is not down.
    pub fn is_settled(&self, since: Nanos) -> bool {
        let is_up = self.gaps.last().is_none_or(|gap| gap.until.is_some());
        self.is_refused() || self.was_probed(since) && is_up
    }

    /// The longest downtime that began before `end`. `starts` has the T0 of each step, in order of time.
    pub fn availability(&self, starts: &[Nanos], end: Nanos) -> Availability {
        self.refusal.clone().map_or_else(|| self.observed(starts, end), Availability::Unknown)
    }

    /// The same for the probes that preceded a refusal, if there was one.
    pub fn observed(&self, starts: &[Nanos], end: Nanos) -> Availability {
        let t0 = starts.first().copied().unwrap_or(end);
        if !self.was_probed(t0) {
            return Availability::Unknown("no probe was completed after T0".to_owned());
        }
        let is_relevant = |gap: &&Gap| gap.first_sent < end && gap.until.is_none_or(|at| at > t0);
        let gaps = || self.gaps.iter().filter(is_relevant);
        if gaps().any(|gap| gap.last_failed.is_some() && gap.first_sent + BEFORE_FAULT < t0) {
            return Availability::Unknown("it accepted no writes before the fault".to_owned());
        }
        let downtimes = gaps().map(|gap| {
            let cause = starts.iter().copied().rfind(|start| *start <= gap.first_sent);
            self.downtime(gap, cause.unwrap_or(t0))
        });
        let longest = downtimes.max_by_key(|one| one.length().unwrap_or(Nanos::MAX));
        longest.map_or(Availability::Up, Availability::Down)
    }

    /// `cause` is the T0 of the last step before the gap.
    fn downtime(&self, gap: &Gap, cause: Nanos) -> Downtime {
        let from = gap.from.max(cause);
        let (proven_from, proven_until) = match gap.last_failed {
            Some(last_failed) => (
                if gap.from <= cause { cause } else { gap.first_sent },
                gap.until.map_or(0, |until| until.saturating_sub(self.interval)).max(last_failed),
            ),
            None => (gap.first_sent.max(from), gap.until.unwrap_or(from)),
        };
        let proven = proven_until.saturating_sub(proven_from);
        Downtime { from, until: gap.until, proven, has_failures: gap.last_failed.is_some() }
    }
}

/// A table that is probed for a minute from `first_ms`. The router holds the probes that are sent while it is down, for at
/// most their timeout of 1 s.
#[cfg(test)]
pub fn probed(mut track: Track, first_ms: u64, down_ms: &[std::ops::Range<u64>]) -> Track {
    for sent in (first_ms..60_000).step_by((track.interval / MS) as usize) {
        let (ended, response) = match down_ms.iter().find(|down| down.contains(&sent)) {
            Some(down) if down.end > sent + 1_000 => (sent + 1_000, Response::Failed),
            Some(down) => (down.end + 5, Response::Served),
            None => (sent + 5, Response::Served),
        };
        track.note(sent * MS, ended * MS, response);
    }
    track
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The length and the proven length in ms, for a fault at 10.05 s that is healed at 50 s.
    fn measured(track: &Track) -> Option<(Option<u64>, u64)> {
        match track.availability(&[10_050 * MS], 50 * SECOND) {
            Availability::Down(down) => Some((down.length().map(|it| it / MS), down.proven / MS)),
            Availability::Up => None,
            Availability::Unknown(why) => panic!("{why}"),
        }
    }

    fn down(interval_ms: u64, from_ms: u64, until_ms: u64) -> Track {
        probed(Track::new(interval_ms * MS, None), 0, &[0..0, from_ms..until_ms])
    }

    #[test]
    fn a_downtime_lasts_from_t0_until_a_probe_completes() {
        assert_eq!(measured(&down(100, 0, 0)), None);
        assert_eq!(measured(&down(100, 10_050, 45_050)), Some((Some(35_005), 34_905)));
        assert_eq!(measured(&down(100, 10_050, 10_350)), Some((Some(305), 255)), "only held");
        assert_eq!(measured(&down(100, 10_050, 90_000)), Some((None, 49_850)));
    }

    #[test]
    fn a_later_downtime_is_not_dated_from_t0_and_the_healing_does_not_count() {
        let track = probed(Track::new(100 * MS, None), 0, &[10_050..10_350, 30_000..32_000]);
        assert_eq!(measured(&track), Some((Some(2_100), 1_905)));
        assert_eq!(measured(&down(100, 51_000, 55_000)), None);
    }

    #[test]
    fn a_long_interval_proves_only_what_the_probes_saw() {
        assert_eq!(measured(&down(11_000, 10_050, 13_000)), Some((Some(11_955), 955)));
        assert_eq!(measured(&down(11_000, 22_000, 22_600)), Some((Some(605), 605)));
    }

    #[test]
    fn probes_that_start_during_an_outage_date_it_from_its_beginning() {
        let late = |until_ms| {
            probed(Track::new(100 * MS, Some(10_050 * MS)), 10_400, &[0..0, 10_050..until_ms])
        };
        assert_eq!(measured(&late(15_050)), Some((Some(5_005), 4_905)));
        assert_eq!(measured(&late(10_100)), Some((Some(355), 5)));
    }

    #[test]
    fn a_table_that_was_down_before_or_is_refused_is_not_measured() {
        let is_unknown = |track: &Track| {
            matches!(track.availability(&[10 * SECOND], 50 * SECOND), Availability::Unknown(_))
        };
        let mut refused = Track::new(100 * MS, None);
        assert!(is_unknown(&refused) && !refused.is_settled(0));
        refused.note(11 * SECOND, 12 * SECOND, Response::Refused("denied".to_owned()));
        assert!(is_unknown(&refused) && refused.is_settled(20 * SECOND));
        assert!(is_unknown(&down(100, 0, 20_000)));
    }

    #[test]
    fn the_longest_of_many_gaps_is_kept() {
        let short = (40..110).map(|number| number * 500..number * 500 + 200);
        let gaps: Vec<_> = std::iter::once(10_050..15_050).chain(short).collect();
        let track = probed(Track::new(100 * MS, None), 0, &gaps);
        assert_eq!((track.gaps.len(), measured(&track)), (GAPS_MAX, Some((Some(5_005), 4_905))));
    }
}
