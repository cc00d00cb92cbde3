//! What one event did to each table, as figures. It merges the results of drills, monitors and the cluster's records.
//!
//! # Invariants
//!
//! - Among the observers of one event, the worse figure wins, and a miss that any of them saw remains a miss.
//! - An RPO of zero is no measurement in a run that also stored zero for "unknown".
//!
//! Tested by `period_report/tests`.

use std::collections::BTreeMap;

use meridian_admin::types::{
    Figure, OutageRecord, Run, RunKind, TableObjective, TableOutage, TableOutcome, TableResult,
};

use super::events::{Event, EventKind};
use super::evidence::Evidence;
use crate::legacy;

/// A monitor counts a table as down from the loss of a region, but may complete its first probe only this much later.
const FIRST_PROBE_MS_MAX: u64 = 2_000;

/// A figure is `None` if the event says nothing about it, as a fault of one node says nothing about the RPO. It is
/// unknown if the event should have measured it.
#[derive(Debug, Clone, Default)]
pub(super) struct Observation {
    pub rto_ms: Option<Figure>,
    pub rpo_ms: Option<Figure>,
    pub stranded: Option<Figure>,
    /// How long a failback interrupted it. The limit of the RTO applies.
    pub failback_ms: Option<Figure>,
    /// The longest interruption as a number, also if it is only a bound or the table stayed down.
    pub rto_value_ms: Option<u64>,
    /// Whether the table lost a copy with a region. Only such an observation can meet an objective.
    pub is_loss: bool,
    /// False if the routers saw no request for it, no run probed it, and none of its writes was stranded.
    pub had_traffic: bool,
    pub is_measured: bool,
    pub is_affected: bool,
    pub is_down: bool,
    /// Whether it missed its stored objective or the limits of a run.
    pub has_missed: bool,
    /// The limits by which a run judged it.
    pub run_limits: TableObjective,
    pub note: Option<String>,
}

pub(super) type Observations<'a> = BTreeMap<&'a str, Observation>;

pub(super) fn of_event<'a>(event: &Event<'a>, evidence: &Evidence) -> Observations<'a> {
    let mut observations = Observations::new();
    let mut add = |table: &'a str, mut observation: Observation| {
        let stored = evidence.objectives.tables.get(table).copied();
        observation.has_missed |=
            observation.meets(stored.unwrap_or(observation.run_limits)) == Some(false);
        observations.entry(table).or_default().merge(observation);
    };
    for record in &event.records {
        for row in record.item.application_tables() {
            add(&row.table, of_record(event, record.item, row));
        }
    }
    for run in &event.runs {
        for result in &run.item.tables {
            let copies = evidence.tables.get(&result.table);
            let had_copy = had_copy(event, run.item, &result.table, evidence);
            let is_loss = event.lost_region.is_some() && had_copy == Some(true);
            let mut observation = of_result(run.item, result, is_loss);
            // A run stores no figures for a table without a copy in its region, and none are needed.
            if had_copy == Some(false) && result.outcome == TableOutcome::NotMeasured {
                observation.rto_ms = None;
            }
            if is_loss && observation.is_down && copies.is_some_and(|copies| copies.len() == 1) {
                let reason = "its only copy was in the lost region".to_owned();
                observation.rpo_ms = Some(Figure::Unbounded { reason });
            }
            observation.is_loss &= !evidence.unattributed_runs.contains(&run.item.id);
            add(&result.table, observation);
        }
    }
    observations
}

/// Whether the table had a copy in the region of the event. The present placement stands in for that of the time, which
/// only a report file or a record has.
fn had_copy(event: &Event<'_>, run: &Run, table: &str, evidence: &Evidence) -> Option<bool> {
    if evidence.tables_without_copy.get(&run.id).is_some_and(|tables| tables.contains(table)) {
        return Some(false);
    }
    let region = event.lost_region.or(run.region.as_deref())?;
    let records = event.records.iter().filter(|record| record.item.region == region);
    let row = records.flat_map(|record| &record.item.tables).rfind(|row| row.table == table);
    row.map(|row| row.had_copy)
        .or_else(|| evidence.tables.get(table).map(|copies| copies.contains(region)))
}

fn of_record(event: &Event<'_>, record: &OutageRecord, row: &TableOutage) -> Observation {
    let is_loss = row.had_copy && event.lost_region == Some(record.region.as_str());
    // A drill measures every table itself, and its records only add what the applications saw.
    let is_only_source = event.kind != EventKind::Drill;
    // An idle table leaves a question open only if it lost a copy in an outage.
    let is_idle = row.is_idle();
    let needs_rto = !is_idle || (row.had_copy && event.kind != EventKind::PlannedMove);
    let is_down = match row.rto_ms {
        Figure::Unbounded { .. } => true,
        // The routers' count ends with the last request, but a table is down for as long as its only copy is.
        Figure::AtLeast { value } => {
            record.returned_ms.is_none() || (value > 0 && lost_only_copy(&row.rpo_ms))
        }
        // Without another copy, a table recovers only because its region returns. A drill judges that by its probes.
        Figure::Measured { .. } | Figure::AtMost { .. } => {
            let was_interrupted =
                row.rto_ms.lower_bound() > 0 || row.failed_requests.lower_bound() > 0;
            is_only_source && was_interrupted && lost_only_copy(&row.rpo_ms)
        }
        Figure::Unknown { .. } => false,
    };
    let longest_ms = value_of(&row.rto_ms).max(value_of(&row.failback_interruption_ms));
    Observation {
        rto_ms: row.rto_ms.stated(is_only_source && needs_rto),
        rpo_ms: row.rpo_ms.stated(is_only_source && is_loss),
        stranded: row.stranded.stated(is_only_source && is_loss),
        failback_ms: row
            .failback_interruption_ms
            .stated(is_only_source && record.returned_ms.is_some()),
        rto_value_ms: longest_ms,
        is_loss,
        had_traffic: !is_idle || row.stranded.lower_bound() > 0,
        is_measured: !is_unknown(&row.rto_ms),
        is_affected: is_down || longest_ms > Some(0),
        is_down,
        ..Observation::default()
    }
}

fn of_result(run: &Run, result: &TableResult, is_loss: bool) -> Observation {
    let is_measured = !matches!(result.outcome, TableOutcome::NotMeasured | TableOutcome::Other(_));
    // A monitor learns the stranded writes only if it sees the failback.
    let is_expected = is_loss && run.kind != RunKind::Outage;
    let exposure = |value: Option<u64>| match value {
        Some(0) if legacy::has_ambiguous_zeros(run) => None,
        Some(value) => Some(Figure::measured(value)),
        None => is_expected.then(|| Figure::unknown("the run did not measure it")),
    };
    let rpo_ms = match result.rpo_ms.zip(result.objective.rpo_ms_max) {
        // A measurement above the run's limit would have been a miss, so this is only a bound.
        Some((value, limit_ms)) if result.is_met.is_none() && value > limit_ms => {
            Some(Figure::AtMost { value })
        }
        _ => exposure(result.rpo_ms),
    };
    Observation {
        rto_ms: Some(rto_of(run, result, is_loss)),
        rpo_ms,
        stranded: exposure(result.stranded),
        failback_ms: None,
        rto_value_ms: result.rto_ms.filter(|_| is_measured),
        is_loss,
        had_traffic: true,
        is_measured,
        is_affected: is_measured && result.outcome != TableOutcome::Unaffected,
        is_down: is_down(result),
        has_missed: result.is_met == Some(false),
        run_limits: result.objective,
        note: result.note.clone(),
    }
}

fn rto_of(run: &Run, result: &TableResult, is_loss: bool) -> Figure {
    if is_down(result) {
        return Figure::Unbounded { reason: "it stayed down".to_owned() };
    }
    let limit_ms = result.objective.rto_ms_max;
    match (&result.outcome, result.rto_ms) {
        // Zero means that no probe failed, so the interval of the probes is the bound.
        (TableOutcome::Unaffected, Some(0)) => {
            let interval_ms = legacy::probe_interval_ms(run);
            let met_ms = limit_ms.filter(|_| result.is_met == Some(true));
            Figure::AtMost { value: interval_ms.min(met_ms.unwrap_or(u64::MAX)) }
        }
        (TableOutcome::Unaffected, Some(value)) => Figure::AtMost { value },
        // The run knew the resolution of its probes, which has left its limit undecided.
        (TableOutcome::Recovered, Some(value))
            if result.is_met.is_none() && limit_ms.is_some_and(|limit_ms| limit_ms < value) =>
        {
            Figure::AtMost { value }
        }
        (TableOutcome::Recovered, Some(value @ 1..=FIRST_PROBE_MS_MAX))
            if is_loss && run.kind == RunKind::Outage && result.is_met != Some(false) =>
        {
            Figure::AtMost { value }
        }
        (TableOutcome::Recovered, Some(value)) if value > 0 => Figure::measured(value),
        _ => Figure::unknown("the run did not measure it"),
    }
}

pub(super) fn is_down(result: &TableResult) -> bool {
    matches!(result.outcome, TableOutcome::NotRecovered | TableOutcome::Unavailable)
}

/// Only the loss of a table's only copy leaves its RPO without a bound.
pub(super) fn lost_only_copy(rpo_ms: &Figure) -> bool {
    matches!(rpo_ms, Figure::Unbounded { .. })
}

fn is_unknown(figure: &Figure) -> bool {
    matches!(figure, Figure::Unknown { .. })
}

/// The number in a figure, whether it is a measurement or a bound.
pub(super) fn value_of(figure: &Figure) -> Option<u64> {
    match figure {
        Figure::Measured { value } | Figure::AtMost { value } | Figure::AtLeast { value } => {
            Some(*value)
        }
        Figure::Unbounded { .. } | Figure::Unknown { .. } => None,
    }
}

pub(super) fn worse(one: Option<Figure>, other: Option<Figure>) -> Option<Figure> {
    one.into_iter().chain(other).reduce(Figure::max)
}

impl Observation {
    fn merge(&mut self, other: Observation) {
        self.rto_ms = worse(self.rto_ms.take(), other.rto_ms);
        self.rpo_ms = worse(self.rpo_ms.take(), other.rpo_ms);
        self.stranded = worse(self.stranded.take(), other.stranded);
        self.failback_ms = worse(self.failback_ms.take(), other.failback_ms);
        self.rto_value_ms = self.rto_value_ms.max(other.rto_value_ms);
        self.is_loss |= other.is_loss;
        self.had_traffic |= other.had_traffic;
        self.is_measured |= other.is_measured;
        self.is_affected |= other.is_affected;
        self.is_down |= other.is_down;
        self.has_missed |= other.has_missed;
        self.run_limits = self.run_limits.strictest(other.run_limits);
        self.note = self.note.take().or(other.note);
    }

    /// Whether the figures that it has are within the limits, or `None` if one of them leaves that undecided.
    pub fn meets(&self, limits: TableObjective) -> Option<bool> {
        let check = |figure: &Option<Figure>, limit: Option<u64>| match (figure, limit) {
            (Some(figure), Some(limit)) => figure.meets(limit),
            _ => Some(true),
        };
        let checks = [
            check(&self.rto_ms, limits.rto_ms_max),
            check(&self.failback_ms, limits.rto_ms_max),
            check(&self.rpo_ms, limits.rpo_ms_max),
            // One missing write spans no time, but it is more than an RPO of zero permits.
            check(&self.stranded, limits.rpo_ms_max.filter(|limit| *limit == 0)),
        ];
        if checks.contains(&Some(false)) {
            return Some(false);
        }
        // Without an RTO, the table may have been down, whatever the limits are.
        let is_undecided = checks.contains(&None) || self.rto_ms.as_ref().is_some_and(is_unknown);
        (!is_undecided).then_some(true)
    }

    /// Whether it is known what happened to the table, and that the table stayed within the limits.
    pub fn is_conclusive(&self, limits: TableObjective) -> bool {
        let has_ended =
            |figure: &Option<Figure>| figure.iter().all(|it| it.upper_bound().is_some());
        if !self.had_traffic && limits == TableObjective::default() {
            return has_ended(&self.failback_ms);
        }
        (self.is_down || has_ended(&self.rto_ms))
            && has_ended(&self.failback_ms)
            && self.meets(limits) == Some(true)
    }

    /// Whether the table lost a region, and everything that the limits concern was measured within them.
    pub fn proves(&self, limits: TableObjective) -> bool {
        self.is_loss
            && self.rto_ms.is_some()
            && (self.rpo_ms.is_some() || limits.rpo_ms_max.is_none())
            && (self.stranded.is_some() || limits.rpo_ms_max != Some(0))
            && self.meets(limits) == Some(true)
    }
}
