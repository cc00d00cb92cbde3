//! The RPO of a table in a loss, and whether the table would meet its objective.
//!
//! # Invariants
//!
//! - The RPO is that of the regions which would take the table's writes. A more current third region does not help,
//!   because the new writes overwrite what it has.
//! - A run shows that an objective is met only if the table lost a copy in it, and had another. A miss counts in every case.
//! - If a table fails over only once its region is marked Lost, an outage that ended before that can only be a miss.
//! - Only a drill, or an outage in which the region was marked Lost, clears the miss of a drill or of such an outage.
//! - Among the observers of one outage, a miss outranks an undecided result, which outranks a met objective.
//! - The time for which a table was down because it could not fail over says nothing about a failover.
//!
//! Tested by `readiness/evidence_tests.rs`.

use crate::cluster_model::evidence::{Evidence, MeasuredOutage, Table};
use crate::cluster_model::loss::Loss;
use crate::types::{
    Figure, Measurement, OutageKind, OutageRecord, OutageRecords, Outlook, ReplicaState,
    TableOutcome, TableOutlook,
};
use meridian_client::readable::milliseconds;
use meridian_control::drills::lease::is_drill_id;
use meridian_control::global::failover;
use meridian_control::outages::monitor_run_window_ms;

/// The writes that only the lost region has.
#[derive(Default)]
pub(super) struct WritesAtRisk {
    pub span_ms: Option<u64>,
    pub count_max: Option<u64>,
    /// Why a failover may lose more than the usual lag.
    pub concern: Option<String>,
}

/// Whether the region commits writes to the table before another has them.
pub(super) fn can_lose_writes<'e>(loss: &Loss<'e>, table: &Table<'e>) -> bool {
    let Some(global) = table.global_in(loss.region) else {
        return table.exists_in(loss.region);
    };
    let is_frozen = global.replicas.iter().any(|it| it.region == loss.region && it.heir.is_some());
    // While a table is converted or reverted, it has one complete copy.
    let spans_regions = global.witness.is_some() || table.complete_copies(loss.region).len() > 1;
    let is_synchronous = global.is_strong && spans_regions;
    !is_synchronous
        && !is_frozen
        && table.is_complete_in(loss.region)
        && global.write_region.as_deref().is_none_or(|writer| writer == loss.region)
}

/// The worst case among `targets`, the regions that would take the table's writes.
pub(super) fn writes_at_risk<'e>(
    loss: &Loss<'e>,
    table: &Table<'e>,
    targets: &[&str],
) -> WritesAtRisk {
    let mut risk = WritesAtRisk { span_ms: Some(0), count_max: Some(0), concern: None };
    if !can_lose_writes(loss, table) {
        return risk;
    }
    if targets.is_empty() {
        return WritesAtRisk::default();
    }
    let lost = loss.region;
    let worst = |one: Option<u64>, other: Option<u64>| Some(one?.max(other?));
    for target in targets {
        let lag_ms = table.lag_ms(lost, target);
        let changes =
            table.copy_in(lost).and_then(|copy| copy.unconfirmed_changes_by.get(*target).copied());
        let is_current = failover::is_current(lag_ms);
        // A target that receives nothing is behind even if the table is idle, because it would lack the next write.
        let span_ms = if is_current && changes == Some(0) { Some(0) } else { lag_ms };
        risk.span_ms = worst(risk.span_ms, span_ms);
        risk.count_max = worst(risk.count_max, changes);
        if !is_current {
            let state =
                if lag_ms.is_some() { "is far behind" } else { "has an unknown lag behind" };
            risk.concern = Some(format!(
                "{target} would take over, but {state} {lost}; see `meridian admin lag`"
            ));
        }
    }
    risk
}

/// Whether the table's present copy in the lost region existed during the run, or `None` if that is unknown.
pub(super) fn had_copy(table: &Table<'_>, measured: &Measurement) -> Option<bool> {
    if !table.exists_in(&measured.region) {
        return Some(false);
    }
    Some(table.copy_in(&measured.region)?.created_ms? <= measured.at_ms)
}

/// Whether one of the table's present replicas in the other regions existed during the run. Otherwise the table recovered
/// because its region returned, or because an unrelated table of its name took the requests.
fn had_other_replica(table: &Table<'_>, measured: &Measurement) -> bool {
    let mut others = table.regions_with(ReplicaState::Active);
    others.retain(|region| *region != measured.region);
    let mut created = others.iter().filter_map(|region| table.copy_in(region)?.created_ms);
    created.any(|created_ms| created_ms <= measured.at_ms)
}

/// Whether a run has shown that the table fails over from the lost region within the limit.
pub(super) fn has_met_rto(table: &Table<'_>, measured: &Measurement, limit_ms: u64) -> bool {
    had_copy(table, measured) == Some(true)
        && had_other_replica(table, measured)
        && rto_of(measured).is_some_and(|rto| rto.meets(limit_ms) == Some(true))
}

fn rto_of(measured: &Measurement) -> Option<Figure> {
    // A table that could not fail over was down for as long as its region was.
    let failover_ms = measured.rto_ms.filter(|_| measured.outcome != TableOutcome::Unavailable);
    failover_ms.map(Figure::measured).or_else(|| measured.rto_bound_ms.clone())
}

/// Orders measurements from the oldest outage to the newest, and those of one outage from the best to the worst.
pub(super) fn precedence(evidence: &Evidence, measured: &Measurement) -> impl Ord + use<> {
    let began_ms = evidence.outage_of(measured).map_or(measured.at_ms, |outage| outage.began_ms);
    let rto_ms = rto_of(measured).map_or(0, |rto| rto.lower_bound());
    let is_unproven = meets_objective(evidence, measured) != Some(true);
    (began_ms, measured.outcome == TableOutcome::NotRecovered, is_unproven, rto_ms)
}

/// The measurement by which a table is judged. `measurements` are in the order of [`precedence`].
///
/// If the region returned before it was marked Lost, the table may have recovered only for that reason, and a failover
/// that waits for the marking would have taken longer than what was measured.
pub(super) fn deciding_measurement<'m>(
    evidence: &Evidence,
    measurements: &[&'m Measurement],
    waits_for_marking: bool,
) -> Option<&'m Measurement> {
    let is_unmarked = |it: &Measurement| evidence.outage_of(it).is_some_and(|it| it.is_unmarked);
    let mut newest: Option<&'m Measurement> = None;
    for measured in measurements.iter().rev().copied() {
        let is_drill = is_drill_id(&measured.run);
        let is_missed = is_miss(evidence, measured);
        if waits_for_marking && is_unmarked(measured) && !is_missed {
            continue;
        }
        if is_missed && (is_drill || !is_unmarked(measured)) {
            return newest.filter(|it| is_miss(evidence, it)).or(Some(measured));
        }
        newest = newest.or(Some(measured));
        if is_drill || !is_unmarked(measured) {
            break;
        }
    }
    newest
}

/// Returns `None` if the table has no RTO objective, or if the measurement does not decide it.
fn meets_objective(evidence: &Evidence, measured: &Measurement) -> Option<bool> {
    let limit_ms = evidence.objectives.get(&measured.table)?.rto_ms_max?;
    rto_of(measured)?.meets(limit_ms)
}

fn is_miss(evidence: &Evidence, measured: &Measurement) -> bool {
    meets_objective(evidence, measured) == Some(false)
        || measured.outcome == TableOutcome::NotRecovered
}

/// Adds the results of the recorded outages, and finds the outage of each measurement.
pub(super) fn add_records(evidence: &mut Evidence, outages: OutageRecords) {
    evidence.measurements.extend(measurements_of(&outages));
    for measured in &evidence.measurements {
        let key = (measured.run.clone(), measured.at_ms);
        evidence.measured_outages.entry(key).or_insert_with(|| {
            let record = outages.records.iter().rfind(|record| is_measured_in(measured, record));
            let is_covered = outages.recorded_since_ms.is_some_and(|ms| ms <= measured.at_ms);
            MeasuredOutage {
                began_ms: record.map_or(measured.at_ms, |record| record.began_ms),
                is_unmarked: record.map_or(is_covered, |record| record.lost_ms.is_none()),
            }
        });
    }
}

fn is_measured_in(measured: &Measurement, record: &OutageRecord) -> bool {
    let is_same_event = match &record.drill {
        Some(id) => *id == measured.run,
        None => {
            monitor_run_window_ms(record.began_ms, record.returned_ms).contains(&measured.at_ms)
        }
    };
    is_same_event && record.region == measured.region
}

/// The results of the tables that lost a copy in the real outages which the cluster has recorded.
fn measurements_of(outages: &OutageRecords) -> Vec<Measurement> {
    let mut measurements = Vec::new();
    for record in &outages.records {
        if record.drill.is_some() || record.kind == OutageKind::Evacuation {
            continue;
        }
        for row in record.tables.iter().filter(|row| row.had_copy) {
            let mut measurement = Measurement {
                region: record.region.clone(),
                table: row.table.clone(),
                outcome: TableOutcome::Recovered,
                run: record.id.clone(),
                at_ms: record.began_ms,
                ..Measurement::default()
            };
            match row.rto_ms {
                Figure::Unknown { .. } => continue,
                Figure::Measured { value } => measurement.rto_ms = Some(value),
                Figure::AtMost { .. } => measurement.rto_bound_ms = Some(row.rto_ms.clone()),
                Figure::AtLeast { .. } | Figure::Unbounded { .. } => {
                    measurement.outcome = TableOutcome::Unavailable;
                    measurement.rto_bound_ms = Some(row.rto_ms.clone());
                }
            }
            // Only the loss of a table's only copy leaves its RPO without a bound.
            if matches!(row.rpo_ms, Figure::Unbounded { .. }) {
                measurement.outcome = TableOutcome::Unavailable;
                measurement.rto_bound_ms = None;
            }
            measurements.push(measurement);
        }
    }
    measurements
}

pub(super) fn missed_rpo(row: &TableOutlook) -> Option<String> {
    let max = row.objective?.rpo_ms_max?;
    let objective = milliseconds(max as f64);
    match row.rpo_ms {
        _ if max == 0 => Some("an RPO of 0 requires a strong table".to_owned()),
        Some(ms) if ms <= max => None,
        Some(ms) => Some(format!(
            "its RPO is up to {} now, and its objective is {objective}",
            milliseconds(ms as f64)
        )),
        None => Some(format!("its RPO is unknown, and its objective is {objective}")),
    }
}

/// The table's RTO objective, if the loss would interrupt it.
pub(super) fn rto_limit_ms(row: &TableOutlook) -> Option<u64> {
    if row.outlook != Outlook::FailsOver {
        return None;
    }
    row.objective?.rto_ms_max
}

/// `wait_ms` is how long a router waits before it leaves a silent region.
pub(super) fn missed_rto(
    row: &TableOutlook,
    wait_ms: Option<u64>,
    measured: Option<&Measurement>,
) -> Option<String> {
    let max = rto_limit_ms(row)?;
    if let Some(ms) = wait_ms.filter(|ms| *ms > max) {
        let time = time_format(ms, max);
        return Some(format!(
            "a router waits {} before it fails over, and its objective is {}",
            time(ms),
            time(max)
        ));
    }
    let measured = measured?;
    if measured.outcome == TableOutcome::NotRecovered {
        return Some(format!("it did not recover in the run {}", measured.run));
    }
    let rto = rto_of(measured).filter(|rto| rto.meets(max) == Some(false))?;
    let time = time_format(rto.lower_bound(), max);
    let objective = time(max);
    let rto = rto.describe(time);
    Some(format!("its RTO was {rto} in the run {}, and its objective is {objective}", measured.run))
}

/// Readable units, unless their rounding would hide that a time exceeds its limit.
fn time_format(time_ms: u64, limit_ms: u64) -> impl Fn(u64) -> String {
    // The greatest rounding is that of 123 s to `2.0 min`.
    let looks_equal = time_ms.abs_diff(limit_ms) <= limit_ms / 40;
    move |ms| if looks_equal { format!("{ms} ms") } else { milliseconds(ms as f64) }
}
