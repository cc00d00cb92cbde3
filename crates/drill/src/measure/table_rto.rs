//! How an application table recovered, according to its probes and to the applications' own requests.
//!
//! # Invariants
//!
//! - The worse of the two sources decides, and evidence that the trial has lost leaves the RTO without an upper bound.
//! - The time in which an application sent nothing proves no outage.
//!
//! Tested by `report/table_verdict/tests.rs`.

use meridian_admin::types::{Figure, TableOutcome};

use crate::measure::downtime::{Availability, Downtime, ProbeHistory};
use crate::measure::rpo_rto::{MS, SECOND};
use crate::measure::traffic::{RequestOutage, TableRequests};
use crate::workload::record::Nanos;

/// The shortest downtime that counts as lasting until a fault ended. A shorter one may overlap that end by chance.
const OUTLASTING_MIN: Nanos = SECOND;
/// The end of a downtime is measured if the requests or probes around it are at most this far apart.
const RESOLUTION_MAX: Nanos = SECOND;

/// The steps of a trial, as they concern one table.
#[derive(Clone, Copy)]
pub struct Disturbance<'a> {
    /// The T0 of each step, in order of time.
    pub starts: &'a [Nanos],
    /// The times at which faults ended, followed by the start of the healing. A monitor knows only when
    /// the only copy of a table returned.
    pub ends: &'a [Nanos],
    /// The reason why the table is not expected to fail over.
    pub exemption: Option<&'a str>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recovery {
    pub outcome: TableOutcome,
    pub rto_ms: Figure,
    /// The downtime that the evidence proves, whatever its resolution.
    pub proven_ms: u64,
    /// Whether the table was down until the drill ended a fault, and so did not recover by itself.
    pub has_outlasted_fault: bool,
    pub note: Option<String>,
}

/// Orders outcomes from the best to the worst. One that is not known may be worse than a recovery.
pub fn outcome_rank(outcome: &TableOutcome) -> u8 {
    match outcome {
        TableOutcome::Unaffected => 0,
        TableOutcome::Recovered => 1,
        TableOutcome::NotMeasured | TableOutcome::Other(_) => 2,
        TableOutcome::Unavailable => 3,
        TableOutcome::NotRecovered => 4,
    }
}

/// A figure of which only a part may have been observed, for the given reason.
pub fn with_gap(figure: Figure, gap: Option<&String>) -> Figure {
    match gap {
        Some(reason) => figure.max(Figure::unknown(reason)),
        None => figure,
    }
}

impl Recovery {
    fn new(outcome: TableOutcome, rto_ms: Figure, proven: Nanos) -> Recovery {
        Recovery { outcome, rto_ms, proven_ms: proven / MS, has_outlasted_fault: false, note: None }
    }

    pub fn unknown(reason: &str) -> Recovery {
        let recovery = Recovery::new(TableOutcome::NotMeasured, Figure::unknown(reason), 0);
        Recovery { note: Some(reason.to_owned()), ..recovery }
    }

    #[must_use]
    pub fn worst(self, other: Recovery) -> Recovery {
        let is_other_worse = outcome_rank(&other.outcome) > outcome_rank(&self.outcome);
        Recovery {
            outcome: if is_other_worse { other.outcome } else { self.outcome },
            rto_ms: self.rto_ms.max(other.rto_ms),
            proven_ms: self.proven_ms.max(other.proven_ms),
            has_outlasted_fault: self.has_outlasted_fault || other.has_outlasted_fault,
            note: if is_other_worse { other.note } else { self.note.or(other.note) },
        }
    }
}

impl Disturbance<'_> {
    fn healing(&self) -> Nanos {
        self.ends.last().copied().unwrap_or(Nanos::MAX)
    }

    pub fn recovery_of_probes(&self, track: &ProbeHistory) -> Recovery {
        match track.availability(self.starts, self.healing()) {
            Availability::Up => {
                let rto_ms = Figure::AtMost { value: track.interval / MS };
                Recovery::new(TableOutcome::Unaffected, rto_ms, 0)
            }
            Availability::Down(down) => self.recovery_from_downtime(&down, track.interval),
            Availability::Unknown(reason) => {
                let proven = match track.observed_availability(self.starts, self.healing()) {
                    Availability::Down(down) => down.proven,
                    Availability::Up | Availability::Unknown(_) => 0,
                };
                let rto_ms = with_gap(Figure::measured(proven / MS), Some(&reason));
                let recovery = Recovery::new(TableOutcome::NotMeasured, rto_ms, proven);
                Recovery { note: Some(reason), ..recovery }
            }
        }
    }

    fn recovery_from_downtime(&self, down: &Downtime, interval: Nanos) -> Recovery {
        let was_down_at = |end: &Nanos| {
            let covers = down.from <= *end && down.until.is_none_or(|until| *end <= until);
            covers && down.has_failures && down.proven >= OUTLASTING_MIN
        };
        let has_outlasted_fault = self.ends.iter().any(was_down_at);
        let is_open = down.until.is_none();
        // A monitor begins to probe only during an outage, which may not have affected the table.
        let is_only_delayed = self.ends.is_empty() && !down.has_failures;
        let rto_ms = match down.length() {
            None => Figure::AtLeast { value: down.proven / MS },
            Some(length) if is_only_delayed || interval > RESOLUTION_MAX => {
                Figure::AtMost { value: length / MS }
            }
            Some(length) => Figure::measured(length / MS),
        };
        let mut recovery = Recovery::new(TableOutcome::Recovered, rto_ms, down.proven);
        let is_unavailable = self.exemption.is_some() && (is_open || has_outlasted_fault);
        if is_unavailable || is_open || self.ends.last().is_some_and(was_down_at) {
            recovery = self.without_recovery(recovery, "it did not recover while it was observed");
            recovery.has_outlasted_fault = has_outlasted_fault;
        } else if is_only_delayed {
            recovery.note = Some("no probe failed, so the RTO is an upper bound".to_owned());
        }
        recovery
    }

    /// The result of a table that stayed down.
    fn without_recovery(&self, observed: Recovery, note: &str) -> Recovery {
        match self.exemption {
            Some(reason) => Recovery {
                outcome: TableOutcome::Unavailable,
                note: Some(reason.to_owned()),
                ..observed
            },
            None => Recovery {
                outcome: TableOutcome::NotRecovered,
                rto_ms: Figure::AtLeast { value: observed.proven_ms },
                note: Some(note.to_owned()),
                ..observed
            },
        }
    }

    /// `track` tells which of the failures the probes have seen too.
    pub fn recovery_of_requests(&self, requests: &TableRequests, track: &ProbeHistory) -> Recovery {
        let mut worst = Recovery::new(TableOutcome::Unaffected, Figure::measured(0), 0);
        for outage in &requests.outages {
            if let Some(last_failed) = outage.last_failed {
                let is_seen_by_probes =
                    track.was_down_throughout(outage.from, last_failed, RESOLUTION_MAX);
                let recovery = self.recovery_from_failures(outage, last_failed, is_seen_by_probes);
                worst = worst.worst(recovery);
            } else if let Some(until) = outage.until
                // As for the drill's own load, a failback of the healing may hold requests.
                && outage.from < self.healing()
            {
                let waited = until.saturating_sub(outage.from);
                let rto_ms = Figure::measured(waited / MS);
                worst = worst.worst(Recovery::new(TableOutcome::Recovered, rto_ms, waited));
            }
        }
        worst.rto_ms = with_gap(worst.rto_ms, requests.gap.as_ref());
        worst
    }

    fn recovery_from_failures(
        &self,
        outage: &RequestOutage,
        last_failed: Nanos,
        is_seen_by_probes: bool,
    ) -> Recovery {
        let proven = last_failed.saturating_sub(outage.from);
        let length_ms = |until: Nanos| until.saturating_sub(outage.from) / MS;
        let rto_ms = match outage.until {
            Some(until) if until <= last_failed + RESOLUTION_MAX => {
                Figure::measured(length_ms(until))
            }
            // The application has paused, and the probes tell when the table returned.
            _ if is_seen_by_probes => Figure::measured(proven / MS),
            Some(until) => Figure::AtMost { value: length_ms(until) },
            None => Figure::AtLeast { value: proven / MS },
        };
        let mut recovery = Recovery::new(TableOutcome::Recovered, rto_ms, proven);
        if is_seen_by_probes {
            return recovery;
        }
        // One success shortly before the end of a fault is no recovery.
        let was_failing_at = |end: &Nanos| {
            let until = outage.until.map(|until| until.max(last_failed + RESOLUTION_MAX));
            outage.from <= *end && until.is_none_or(|until| *end <= until)
        };
        let is_open = outage.until.is_none();
        let error = outage.error.as_deref().unwrap_or("an error");
        if proven >= OUTLASTING_MIN && (is_open || self.ends.iter().any(was_failing_at)) {
            let note = format!(
                "the applications' requests kept failing with {error}; see `meridian admin readiness`"
            );
            recovery = self.without_recovery(recovery, &note);
            recovery.has_outlasted_fault = true;
        } else if is_open {
            recovery.note = Some(format!(
                "a request of an application failed with {error}, and none has succeeded since"
            ));
        }
        recovery
    }
}
