//! The times in which an application table accepted no writes, from the outcomes of its probes.
//!
//! # Invariants
//!
//! - A downtime ends when a probe completes, so a router that holds requests hides nothing.
//! - Each downtime includes a lower bound that the probes prove, and that does not depend on the probe interval.
//! - Memory is bounded however long a table is probed.
//!
//! Tested below.

use crate::measure::rpo_rto::{MS, SECOND};
use crate::workload::record::Nanos;

/// A probe that completes this much later than the previous probe predicts was delayed by the router.
const STALL_MIN: Nanos = 50 * MS;
/// If a probe was sent this long before the fault began (T0), the fault did not cause its failure.
const BEFORE_FAULT: Nanos = 2 * SECOND;
/// The maximum number of interruptions that are kept for a table. The shortest is dropped first.
const INTERRUPTIONS_MAX: usize = 32;

/// How a probe ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Response {
    Served,
    /// The probe failed in the way that a write would have failed.
    Failed,
    /// The table cannot be probed, for the given reason.
    Refused(String),
}

/// A period in which no probe was served.
#[derive(Debug, Clone, Copy)]
struct Interruption {
    from: Nanos,
    /// The send time of the first probe that failed or was delayed.
    first_sent: Nanos,
    /// The send time of the last probe that failed.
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

/// A table's availability according to its probes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Availability {
    /// The probes are inconclusive, for the given reason.
    Unknown(String),
    Up,
    Down(Downtime),
}

/// The outcomes of one table's probes.
#[derive(Debug, Clone)]
pub struct ProbeHistory {
    pub interval: Nanos,
    /// When the table last accepted a write.
    served: Option<Nanos>,
    /// When the newest probe with an outcome was sent.
    last_sent: Option<Nanos>,
    interruptions: Vec<Interruption>,
    refusal: Option<String>,
}

impl ProbeHistory {
    /// With `outage_began`, probing starts during an outage, and the table counts as down from then until it serves.
    pub fn new(interval: Nanos, outage_began: Option<Nanos>) -> ProbeHistory {
        ProbeHistory {
            interval,
            served: outage_began,
            last_sent: None,
            interruptions: Vec::new(),
            refusal: None,
        }
    }

    /// Records a probe. Probes must be recorded in the order in which they were sent.
    pub fn record(&mut self, sent: Nanos, ended: Nanos, response: Response) {
        let is_first = self.last_sent.replace(sent).is_none();
        let open =
            self.interruptions.last_mut().filter(|interruption| interruption.until.is_none());
        match (response, open) {
            (Response::Refused(reason), _) => self.refusal = Some(reason),
            (Response::Failed, Some(interruption)) => interruption.last_failed = Some(sent),
            (Response::Failed, None) => {
                let from = self.served.unwrap_or(sent);
                self.push(Interruption {
                    from,
                    first_sent: sent,
                    last_failed: Some(sent),
                    until: None,
                });
            }
            (Response::Served, Some(interruption)) => {
                interruption.until = Some(ended);
                self.served = Some(ended);
            }
            (Response::Served, None) => {
                let waited = ended.saturating_sub(sent);
                if let Some(served) = self.served
                    && (is_first
                        || waited > STALL_MIN && ended > served + self.interval + STALL_MIN)
                {
                    // A short wait does not show that the table was down during the preceding probe interval.
                    let from = if is_first || waited >= self.interval { served } else { sent };
                    let until = Some(ended);
                    self.push(Interruption { from, first_sent: sent, last_failed: None, until });
                }
                self.served = self.served.max(Some(ended));
            }
        }
    }

    fn push(&mut self, interruption: Interruption) {
        let length = |index: &usize| {
            self.interruptions[*index]
                .until
                .map(|end| end.saturating_sub(self.interruptions[*index].from))
        };
        if self.interruptions.len() >= INTERRUPTIONS_MAX
            && let Some(shortest) = (0..self.interruptions.len()).min_by_key(length)
        {
            self.interruptions.remove(shortest);
        }
        self.interruptions.push(interruption);
    }

    pub fn is_refused(&self) -> bool {
        self.refusal.is_some()
    }

    /// Whether a probe sent at or after `since` has completed, or the table refuses probes.
    pub fn was_probed(&self, since: Nanos) -> bool {
        self.is_refused() || self.last_sent >= Some(since)
    }

    /// Whether the table has been probed at or after `since` and is up, or refuses probes.
    pub fn is_settled(&self, since: Nanos) -> bool {
        let is_up =
            self.interruptions.last().is_none_or(|interruption| interruption.until.is_some());
        self.is_refused() || self.was_probed(since) && is_up
    }

    /// Whether one interruption of the probes spans the period, to within `tolerance` at each end.
    pub fn was_down_throughout(&self, from: Nanos, until: Nanos, tolerance: Nanos) -> bool {
        self.interruptions.iter().any(|interruption| {
            interruption.from <= from + tolerance
                && interruption.until.is_none_or(|end| until <= end + tolerance)
                && interruption.until.is_none_or(|end| from <= end)
        })
    }

    /// The longest downtime that began before `end`. `starts` has the T0 of each step, in order of time.
    pub fn availability(&self, starts: &[Nanos], end: Nanos) -> Availability {
        self.refusal
            .clone()
            .map_or_else(|| self.observed_availability(starts, end), Availability::Unknown)
    }

    /// Like [`Self::availability`], but evaluates the completed probes even if the table refused a later one.
    pub fn observed_availability(&self, starts: &[Nanos], end: Nanos) -> Availability {
        let t0 = starts.first().copied().unwrap_or(end);
        if !self.was_probed(t0) {
            return Availability::Unknown("no probe was completed after T0".to_owned());
        }
        let is_relevant = |interruption: &&Interruption| {
            interruption.first_sent < end && interruption.until.is_none_or(|until| until > t0)
        };
        let interruptions = || self.interruptions.iter().filter(is_relevant);
        if interruptions().any(|interruption| {
            interruption.last_failed.is_some() && interruption.first_sent + BEFORE_FAULT < t0
        }) {
            return Availability::Unknown("it accepted no writes before the fault".to_owned());
        }
        let downtimes = interruptions().map(|interruption| {
            let cause = starts.iter().copied().rfind(|start| *start <= interruption.first_sent);
            self.downtime(interruption, cause.unwrap_or(t0))
        });
        let longest = downtimes.max_by_key(|downtime| downtime.length().unwrap_or(Nanos::MAX));
        longest.map_or(Availability::Up, Availability::Down)
    }

    /// `cause` is the T0 of the last step before the gap.
    fn downtime(&self, interruption: &Interruption, cause: Nanos) -> Downtime {
        let from = interruption.from.max(cause);
        let (proven_from, proven_until) = match interruption.last_failed {
            Some(last_failed) => (
                if interruption.from <= cause { cause } else { interruption.first_sent },
                interruption
                    .until
                    .map_or(0, |until| until.saturating_sub(self.interval))
                    .max(last_failed),
            ),
            None => (interruption.first_sent.max(from), interruption.until.unwrap_or(from)),
        };
        let proven = proven_until.saturating_sub(proven_from);
        Downtime {
            from,
            until: interruption.until,
            proven,
            has_failures: interruption.last_failed.is_some(),
        }
    }
}

/// A table that is probed for a minute from `first_ms`. The router holds the probes that are sent while it is down, for at
/// most their timeout of 1 s.
#[cfg(test)]
pub fn probed(
    mut track: ProbeHistory,
    first_ms: u64,
    down_ms: &[std::ops::Range<u64>],
) -> ProbeHistory {
    for sent in (first_ms..60_000).step_by((track.interval / MS) as usize) {
        let (ended, response) = match down_ms.iter().find(|down| down.contains(&sent)) {
            Some(down) if down.end > sent + 1_000 => (sent + 1_000, Response::Failed),
            Some(down) => (down.end + 5, Response::Served),
            None => (sent + 5, Response::Served),
        };
        track.record(sent * MS, ended * MS, response);
    }
    track
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The length and the proven length in ms, for a fault at 10.05 s that is healed at 50 s.
    fn measured(track: &ProbeHistory) -> Option<(Option<u64>, u64)> {
        match track.availability(&[10_050 * MS], 50 * SECOND) {
            Availability::Down(down) => Some((down.length().map(|it| it / MS), down.proven / MS)),
            Availability::Up => None,
            Availability::Unknown(reason) => panic!("{reason}"),
        }
    }

    fn down(interval_ms: u64, from_ms: u64, until_ms: u64) -> ProbeHistory {
        probed(ProbeHistory::new(interval_ms * MS, None), 0, &[0..0, from_ms..until_ms])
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
        let track = probed(ProbeHistory::new(100 * MS, None), 0, &[10_050..10_350, 30_000..32_000]);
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
            probed(
                ProbeHistory::new(100 * MS, Some(10_050 * MS)),
                10_400,
                &[0..0, 10_050..until_ms],
            )
        };
        assert_eq!(measured(&late(15_050)), Some((Some(5_005), 4_905)));
        assert_eq!(measured(&late(10_100)), Some((Some(355), 5)));
    }

    #[test]
    fn a_table_that_was_down_before_or_is_refused_is_not_measured() {
        let is_unknown = |track: &ProbeHistory| {
            matches!(track.availability(&[10 * SECOND], 50 * SECOND), Availability::Unknown(_))
        };
        let mut refused = ProbeHistory::new(100 * MS, None);
        assert!(is_unknown(&refused) && !refused.is_settled(0));
        refused.record(11 * SECOND, 12 * SECOND, Response::Refused("denied".to_owned()));
        assert!(is_unknown(&refused) && refused.is_settled(20 * SECOND));
        assert!(is_unknown(&down(100, 0, 20_000)));
    }

    #[test]
    fn the_longest_of_many_gaps_is_kept() {
        let short = (40..110).map(|number| number * 500..number * 500 + 200);
        let interruptions: Vec<_> = std::iter::once(10_050..15_050).chain(short).collect();
        let track = probed(ProbeHistory::new(100 * MS, None), 0, &interruptions);
        assert_eq!(
            (track.interruptions.len(), measured(&track)),
            (INTERRUPTIONS_MAX, Some((Some(5_005), 4_905)))
        );
    }
}
