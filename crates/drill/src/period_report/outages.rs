//! The cluster's outage records as the report lists them, with what monitors add to them, and their verdicts.
//!
//! # Invariants
//!
//! - An outage has passed only if its record is complete, a table lost a copy, and every table was measured.
//! - An outage had no traffic only if a complete record shows that. Without such a record, it was not measured.
//!
//! Tested by `period_report/tests`.

use meridian_admin::types::{Figure, OutageKind, OutageRecord, RunVerdict};
use serde::Serialize;

use super::events::{Event, EventKind, Numbered, is_recorded};
use super::evidence::Evidence;
use super::observations::{Observation, Observations};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum OutageVerdict {
    /// A monitor has found a failure, such as a lost write.
    Failed,
    ObjectiveMissed,
    /// Evidence is missing, which makes the period incomplete.
    NotMeasured,
    /// A table stayed down, but missed no objective.
    Unavailable,
    /// No table with a copy in the region had requests. The outage proves nothing, and leaves no question open.
    NoTraffic,
    Passed,
}

impl OutageVerdict {
    pub fn label(self) -> &'static str {
        match self {
            OutageVerdict::Failed => "failed",
            OutageVerdict::ObjectiveMissed => "objective missed",
            OutageVerdict::NotMeasured => "not measured",
            OutageVerdict::Unavailable => "left a table unavailable",
            OutageVerdict::NoTraffic => "had no traffic",
            OutageVerdict::Passed => "passed",
        }
    }
}

/// One absence of a region. [`OutageRecord`] describes the fields that it shares with it.
#[derive(Debug, Serialize)]
pub(super) struct Outage {
    /// Its position among all records of the period, counted from 1.
    pub number: usize,
    /// Null if it was derived from the state of its region.
    pub id: Option<String>,
    pub kind: OutageKind,
    pub region: String,
    pub cause: String,
    pub drill: Option<String>,
    pub began_ms: u64,
    pub lost_ms: Option<u64>,
    pub failback_began_ms: Option<u64>,
    pub returned_ms: Option<u64>,
    /// The position in `runs` of the drill that caused it or the outage that a monitor observed, counted from 1.
    pub run: Option<usize>,
    /// Null unless it is a real outage.
    pub verdict: Option<OutageVerdict>,
    /// Those that missed an objective first, and then the longest RTO. The figures of a drill are those of all its trials.
    pub tables: Vec<OutageTable>,
    pub tables_omitted: u64,
    pub incomplete_reason: Option<String>,
}

#[derive(Debug, Serialize)]
pub(super) struct OutageTable {
    pub table: String,
    /// Whether it lost a copy, which makes its figures evidence for the loss of a region.
    pub lost_copy: bool,
    #[serde(skip)]
    pub is_down: bool,
    pub rto_ms: Figure,
    pub stranded: Figure,
    pub rpo_ms: Figure,
    pub failed_requests: Figure,
    pub failback_interruption_ms: Figure,
    /// Null without a stored objective, or if the event neither missed nor proved it.
    pub is_met: Option<bool>,
}

/// The verdict of a real outage, and `None` for any other event.
pub(super) fn verdict(
    event: &Event<'_>,
    observations: &Observations<'_>,
    evidence: &Evidence,
) -> Option<OutageVerdict> {
    if event.kind != EventKind::Outage {
        return None;
    }
    let has_run = |verdict: RunVerdict| event.runs.iter().any(|run| run.item.verdict == verdict);
    if has_run(RunVerdict::Failed) {
        return Some(OutageVerdict::Failed);
    }
    if has_run(RunVerdict::ObjectiveMissed) || observations.values().any(|it| it.has_missed) {
        return Some(OutageVerdict::ObjectiveMissed);
    }
    if event.records.iter().any(|record| record.item.is_partial())
        || event.lacks_observer()
        || undecided_table(observations, evidence).is_some()
    {
        return Some(OutageVerdict::NotMeasured);
    }
    // Stranded writes, which show traffic that bypassed the routers, are counted only when the region returns.
    let is_final = event.lost_region.is_some()
        && event.records.iter().all(|record| record.item.returned_ms.is_some());
    Some(if observations.values().any(|it| it.is_down) {
        OutageVerdict::Unavailable
    } else if has_run(RunVerdict::Passed)
        || observations.values().any(|it| it.is_loss && it.had_traffic)
    {
        OutageVerdict::Passed
    } else if is_final {
        OutageVerdict::NoTraffic
    } else {
        OutageVerdict::NotMeasured
    })
}

fn undecided_table<'a>(observations: &Observations<'a>, evidence: &Evidence) -> Option<&'a str> {
    observations.iter().find_map(|(table, observation)| {
        let limits = evidence.objectives.tables.get(*table).copied().unwrap_or_default();
        (!observation.is_conclusive(limits)).then_some(*table)
    })
}

/// The gap of an outage that was not measured, although it has an observer and its record lists every table.
pub(super) fn gap(
    event: &Event<'_>,
    observations: &Observations<'_>,
    evidence: &Evidence,
) -> Option<String> {
    if verdict(event, observations, evidence) != Some(OutageVerdict::NotMeasured)
        || event.lacks_observer()
        || event.records.iter().any(|record| record.item.is_partial())
    {
        return None;
    }
    let subject = undecided_table(observations, evidence).unwrap_or("the tables");
    let has_returned = event.records.iter().all(|record| record.item.returned_ms.is_some());
    let remedy = if has_returned {
        "Choose a period without it"
    } else {
        "Repeat the command after the region has returned"
    };
    Some(format!("It is not fully known how {} affected {subject}. {remedy}.", event.name()))
}

impl Outage {
    pub fn new(
        record: &Numbered<'_, OutageRecord>,
        event: &Event<'_>,
        observations: &Observations<'_>,
        evidence: &Evidence,
    ) -> Outage {
        let item = record.item;
        let mut tables = Vec::new();
        for (table, observation) in observations {
            // A drill's own results are in its run.
            if event.kind != EventKind::Drill || item.tables.iter().any(|it| it.table == *table) {
                tables.push(OutageTable::new(table, observation, item, evidence));
            }
        }
        tables.sort_by_key(|table| {
            let rto_ms = table.rto_ms.upper_bound().unwrap_or(u64::MAX);
            std::cmp::Reverse((table.is_met == Some(false), rto_ms))
        });
        Outage {
            number: record.number,
            id: is_recorded(item).then(|| item.id.clone()),
            kind: item.kind.clone(),
            region: item.region.clone(),
            cause: item.cause.clone(),
            drill: item.drill.clone(),
            began_ms: item.began_ms,
            lost_ms: item.lost_ms,
            failback_began_ms: item.failback_began_ms,
            returned_ms: item.returned_ms,
            run: event.runs.first().map(|run| run.number),
            verdict: verdict(event, observations, evidence),
            tables,
            tables_omitted: item.tables_omitted,
            incomplete_reason: item.incomplete_reason.clone(),
        }
    }
}

impl OutageTable {
    fn new(
        table: &str,
        observation: &Observation,
        record: &OutageRecord,
        evidence: &Evidence,
    ) -> OutageTable {
        let row = record.tables.iter().find(|row| row.table == table);
        let figure = |merged: Option<&Figure>, recorded: Option<&Figure>| {
            let known = merged.or(recorded).cloned();
            known.unwrap_or_else(|| Figure::unknown("the cluster did not record it"))
        };
        let stored = evidence.objectives.tables.get(table);
        let is_met = if observation.has_missed {
            Some(false)
        } else {
            stored.is_some_and(|limits| observation.proves(*limits)).then_some(true)
        };
        OutageTable {
            table: table.to_owned(),
            lost_copy: observation.is_loss,
            is_down: observation.is_down,
            rto_ms: figure(observation.rto_ms.as_ref(), row.map(|row| &row.rto_ms)),
            stranded: figure(observation.stranded.as_ref(), row.map(|row| &row.stranded)),
            rpo_ms: figure(observation.rpo_ms.as_ref(), row.map(|row| &row.rpo_ms)),
            failed_requests: figure(None, row.map(|row| &row.failed_requests)),
            failback_interruption_ms: figure(None, row.map(|row| &row.failback_interruption_ms)),
            is_met,
        }
    }
}
