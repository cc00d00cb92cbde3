//! The verdict on one application table: its figures, and whether they meet its objective.
//!
//! # Invariants
//!
//! - A table meets an objective only by a measurement or an upper bound, and misses it only if a miss was observed.
//!   Otherwise the objective is undecided.
//! - The numbers of a [`TableResult`] are the upper bounds of the figures, or absent. Only `rto_ms_min` is a lower bound.
//!
//! Tested by `table_verdict/tests.rs`.

#[cfg(test)]
mod tests;

use meridian_admin::types::{Figure, TableAssessment, TableObjective, TableOutcome, TableResult};
use serde::Serialize;

use super::figures::duration;
use crate::measure::downtime::ProbeHistory;
use crate::measure::rpo_rto::MS;
use crate::measure::table_rto::{Disturbance, Recovery, outcome_rank, with_gap};
use crate::measure::traffic::TableRequests;
use crate::workload::record::Nanos;

/// The stranded writes of a table, and the time that they span.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TableRpo {
    pub(crate) stranded: Figure,
    pub(crate) rpo_ms: Figure,
}

impl TableRpo {
    pub(crate) fn measured(stranded: u64, rpo_ms: u64) -> TableRpo {
        TableRpo { stranded: Figure::measured(stranded), rpo_ms: Figure::measured(rpo_ms) }
    }

    /// The figures of a table whose only complete copy is in the lost `region`.
    pub(crate) fn of_only_copy(region: &str) -> TableRpo {
        let unbounded =
            Figure::Unbounded { reason: format!("its only complete copy is in {region}") };
        TableRpo { stranded: unbounded.clone(), rpo_ms: unbounded }
    }

    pub(crate) fn max(self, other: TableRpo) -> TableRpo {
        TableRpo {
            stranded: self.stranded.max(other.stranded),
            rpo_ms: self.rpo_ms.max(other.rpo_ms),
        }
    }
}

/// The inputs for judging a table, apart from its probes.
#[derive(Clone, Default)]
pub(crate) struct TableCriteria<'a> {
    /// The T0 of each step, in order of time.
    pub(crate) starts: &'a [Nanos],
    /// The times at which faults ended, followed by the start of the healing. A monitor knows only when
    /// the only copy of a table returned.
    pub(crate) ends: &'a [Nanos],
    /// The table's stored objective.
    pub(crate) objective: TableObjective,
    /// The limits of the drill, which also apply to a table without an exemption.
    pub(crate) drill_objective: TableObjective,
    /// The reason why the table is not expected to fail over.
    pub(crate) exemption: Option<String>,
    /// Absent until a failback has listed its stranded writes.
    pub(crate) exposure: Option<TableRpo>,
    /// Absent for a monitor, which judges by its probes alone.
    pub(crate) requests: Option<TableRequests>,
    pub(crate) has_lost_copy: Option<bool>,
    /// Whether regions have unrelated tables of its name.
    pub(crate) has_namesake: bool,
    pub(crate) assessment: Option<TableAssessment>,
}

/// The figures of a table, with how well each is known.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct TableFigures {
    /// The worse of the RTO of the probes and that of the applications' requests.
    pub rto_ms: Figure,
    pub probe_rto_ms: Figure,
    pub rpo_ms: Figure,
    pub stranded: Figure,
}

/// What the routers counted of the applications' requests for a table.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct TrafficFigures {
    pub succeeded: Figure,
    pub failed: Figure,
    pub rto_ms: Figure,
    /// The code of the newest error.
    pub error: Option<String>,
}

/// What happened to an application table in one trial.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct TableTrial {
    #[serde(flatten)]
    pub result: TableResult,
    /// The resolution of its RTO.
    pub probe_interval_ms: u64,
    pub figures: TableFigures,
    pub traffic: Option<TrafficFigures>,
    /// Whether it had a copy in a region that was lost. Absent if none was lost.
    pub has_lost_copy: Option<bool>,
    /// Its condition before the trial.
    pub assessment: Option<TableAssessment>,
    /// The downtime that the evidence proves.
    #[serde(skip)]
    proven_ms: u64,
    /// The sentence about the objective that it missed.
    #[serde(skip)]
    pub(super) miss: Option<String>,
    /// The sentence about its stored objective, if that is undecided.
    #[serde(skip)]
    pub(super) unproven: Option<String>,
}

/// The result of comparing a table's figures with an objective. Each entry is a phrase about one limit.
#[derive(Default)]
struct Comparison {
    missed: Vec<String>,
    undecided: Vec<String>,
}

impl Comparison {
    fn of(objective: TableObjective, recovery: &Recovery, rpo: &TableRpo) -> Comparison {
        let mut comparison = Comparison::default();
        if let Some(limit) = objective.rto_ms_max {
            let rto = recovery.rto_ms.describe(time);
            if recovery.has_outlasted_fault {
                comparison.missed.push(phrase("RTO", "without a recovery", limit));
            } else if recovery.proven_ms > limit {
                comparison.missed.push(phrase("RTO", &rto, limit));
            } else if recovery.rto_ms.meets(limit) != Some(true) {
                comparison.undecided.push(phrase("RTO", &rto, limit));
            }
        }
        if let Some(limit) = objective.rpo_ms_max {
            let result = phrase("RPO", &rpo.rpo_ms.describe(time), limit);
            // One stranded write spans no time, but it is more than an RPO of zero permits.
            let has_none_stranded = if limit == 0 { rpo.stranded.meets(0) } else { Some(true) };
            let is_within = rpo.rpo_ms.meets(limit);
            if is_within == Some(false) {
                comparison.missed.push(result);
            } else if has_none_stranded == Some(false) {
                comparison.missed.push(phrase("RPO", "above 0", limit));
            } else if is_within.is_none() || has_none_stranded.is_none() {
                comparison.undecided.push(result);
            }
        }
        comparison
    }
}

impl TrafficFigures {
    fn of(requests: &TableRequests, rto_ms: Figure) -> TrafficFigures {
        let reason = requests.incomplete_reason();
        let count = |count| with_gap(Figure::measured(count), reason);
        let newest = requests.outages.iter().max_by_key(|outage| outage.last_failed);
        TrafficFigures {
            succeeded: count(requests.succeeded),
            failed: count(requests.failed),
            rto_ms: with_gap(rto_ms, reason),
            error: newest.and_then(|outage| outage.error.clone()),
        }
    }
}

impl TableTrial {
    pub(crate) fn judge(
        table: &str,
        track: &ProbeHistory,
        criteria: &TableCriteria<'_>,
    ) -> TableTrial {
        let exemption = criteria.exemption.as_deref();
        let disturbance = Disturbance { starts: criteria.starts, ends: criteria.ends, exemption };
        let mut recovery = disturbance.recovery_of_probes(track);
        let probe_rto_ms = recovery.rto_ms.clone();
        let mut traffic = None;
        if let Some(requests) = &criteria.requests {
            let of_requests = disturbance.recovery_of_requests(requests, track);
            traffic = Some(TrafficFigures::of(requests, of_requests.rto_ms.clone()));
            recovery = recovery.worst(of_requests);
        }
        if criteria.has_namesake && criteria.has_lost_copy == Some(true) {
            let reason = "an unrelated table of its name may have taken its requests";
            recovery = recovery.worst(Recovery::unknown(reason));
        }
        let rpo = criteria.exposure.clone().unwrap_or_else(|| {
            let unknown = Figure::unknown("no failback has listed its stranded writes");
            TableRpo { stranded: unknown.clone(), rpo_ms: unknown }
        });

        let objective = match exemption {
            Some(_) => criteria.objective,
            None => criteria.objective.strictest(criteria.drill_objective),
        };
        let comparison = Comparison::of(objective, &recovery, &rpo);
        let is_decided = objective != TableObjective::default()
            && comparison.undecided.is_empty()
            && recovery.outcome != TableOutcome::NotMeasured;
        let is_met =
            if comparison.missed.is_empty() { is_decided.then_some(true) } else { Some(false) };
        let sentence = |opening: &str, phrases: Vec<String>| {
            (!phrases.is_empty())
                .then(|| format!("Table {table}{opening}: {}.", phrases.join("; ")))
        };
        let stored = Comparison::of(criteria.objective, &recovery, &rpo);
        TableTrial {
            result: TableResult {
                table: table.to_owned(),
                note: note(&recovery, &rpo, criteria),
                outcome: recovery.outcome,
                rto_ms: recovery.rto_ms.upper_bound(),
                rto_ms_min: None,
                rpo_ms: rpo.rpo_ms.upper_bound(),
                stranded: rpo.stranded.upper_bound(),
                objective,
                is_met,
            },
            probe_interval_ms: track.interval / MS,
            figures: TableFigures {
                rto_ms: recovery.rto_ms,
                probe_rto_ms,
                rpo_ms: rpo.rpo_ms,
                stranded: rpo.stranded,
            },
            traffic,
            has_lost_copy: criteria.has_lost_copy,
            assessment: criteria.assessment.clone(),
            proven_ms: recovery.proven_ms,
            miss: sentence("", comparison.missed),
            unproven: sentence(" was not shown to meet its objective", stored.undecided),
        }
    }

    /// Orders results from the best to the worst.
    pub(super) fn severity(&self) -> (bool, u8, u64) {
        let rto_ms = &self.figures.rto_ms;
        let longest_ms = rto_ms.upper_bound().unwrap_or(rto_ms.lower_bound());
        (self.miss.is_some(), outcome_rank(&self.result.outcome), longest_ms)
    }

    /// The result of two trials. It has the outcome and the traffic of the worse one, and the greater of each figure.
    #[must_use]
    pub(super) fn worst(self, other: TableTrial) -> TableTrial {
        let mut trials = [self, other];
        trials.sort_by_key(TableTrial::severity);
        let [better, mut worse] = trials;
        worse.figures = TableFigures {
            rto_ms: worse.figures.rto_ms.max(better.figures.rto_ms),
            probe_rto_ms: worse.figures.probe_rto_ms.max(better.figures.probe_rto_ms),
            rpo_ms: worse.figures.rpo_ms.max(better.figures.rpo_ms),
            stranded: worse.figures.stranded.max(better.figures.stranded),
        };
        worse.result.rto_ms = worse.figures.rto_ms.upper_bound();
        worse.result.rpo_ms = worse.figures.rpo_ms.upper_bound();
        worse.result.stranded = worse.figures.stranded.upper_bound();
        if worse.miss.is_none() && better.result.is_met.is_none() {
            worse.result.is_met = None;
        }
        worse.result.note = worse.result.note.or(better.result.note);
        worse.has_lost_copy = worse.has_lost_copy.max(better.has_lost_copy);
        worse.proven_ms = worse.proven_ms.max(better.proven_ms);
        worse.unproven = worse.unproven.or(better.unproven);
        worse
    }

    pub(super) fn is_down(&self) -> bool {
        matches!(self.result.outcome, TableOutcome::NotRecovered | TableOutcome::Unavailable)
    }

    /// Whether its RTO has no upper bound although it was not down, or its objective is undecided.
    pub(super) fn is_incomplete(&self) -> bool {
        let has_limits = self.result.objective != TableObjective::default();
        has_limits && self.result.is_met.is_none()
            || self.result.rto_ms.is_none() && !self.is_down()
    }

    /// Its row in the history of the cluster, where a measured outcome counts as evidence for the loss of the run's region.
    pub(super) fn into_recorded(self) -> TableResult {
        if self.has_lost_copy != Some(false) {
            let is_missed = self.result.objective.rto_ms_max.is_some_and(|ms| self.proven_ms > ms);
            let is_only_bound = self.result.rto_ms.is_none() && !self.is_down();
            let rto_ms_min = (is_missed && is_only_bound).then_some(self.proven_ms);
            return TableResult { rto_ms_min, ..self.result };
        }
        let outcome = self.result.outcome.as_str().replace('_', " ");
        TableResult {
            outcome: TableOutcome::NotMeasured,
            rto_ms: None,
            rpo_ms: None,
            stranded: None,
            is_met: self.miss.is_some().then_some(false),
            note: Some(format!(
                "it had no copy in the lost region, so its outcome ({outcome}) is no evidence for the \
                 loss of a copy"
            )),
            ..self.result
        }
    }
}

/// Why the table was down, and why a figure has no number.
fn note(recovery: &Recovery, rpo: &TableRpo, criteria: &TableCriteria<'_>) -> Option<String> {
    let mut parts = Vec::from_iter(recovery.note.clone());
    if let Figure::Unbounded { reason } = &rpo.rpo_ms {
        parts.push(format!("its RPO is unbounded, because {reason}"));
    } else if let Figure::Unknown { reason } = &rpo.rpo_ms {
        parts.push(format!("its RPO is unknown, because {reason}"));
    }
    if let Some(reason) = criteria.requests.as_ref().and_then(TableRequests::incomplete_reason) {
        parts.push(format!("its RTO may be longer, because {reason}"));
    }
    (!parts.is_empty()).then(|| parts.join("; "))
}

pub(super) fn time(ms: u64) -> String {
    duration(ms as f64)
}

fn phrase(figure: &str, result: &str, limit_ms: u64) -> String {
    format!("{figure} {result}, but the objective is at most {}", time(limit_ms))
}
