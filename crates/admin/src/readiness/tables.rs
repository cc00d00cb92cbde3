//! The outlook of each table: its worst prediction among the routers, the writes at risk, and its objective.
//!
//! # Invariants
//!
//! - A table of one region prevents readiness only if an objective selects it, because having no replica is a choice.
//!
//! Tested by `readiness/tests.rs`.

use super::objectives::{self, WritesAtRisk};
use crate::cluster_model::access;
use crate::cluster_model::evidence::Table;
use crate::cluster_model::loss::{Loss, Prediction};
use crate::types::{Measurement, Outlook, ReplicaState, RouterStatus, TableOutlook};
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn outlooks(loss: &Loss<'_>) -> Vec<TableOutlook> {
    let cluster = loss.after.cluster;
    let assumed = loss.before.assumed_router(loss.region);
    let mut routers: Vec<(Option<&String>, &RouterStatus)> =
        cluster.evidence.routers.iter().map(|(url, status)| (Some(url), status)).collect();
    if routers.is_empty() {
        routers.push((None, &assumed));
    }
    let mut measurements = Vec::from_iter(&cluster.evidence.measurements);
    measurements.retain(|it| it.region == loss.region);
    measurements.sort_by_cached_key(|it| objectives::precedence(cluster.evidence, it));
    let mut by_table: BTreeMap<&str, Vec<&Measurement>> = BTreeMap::new();
    for measurement in measurements {
        by_table.entry(measurement.table.as_str()).or_default().push(measurement);
    }
    let mut rows = Vec::new();
    for table in cluster.application_tables() {
        let measurements = by_table.remove(table.name).unwrap_or_default();
        rows.push(outlook(loss, &routers, table, &measurements));
    }
    rows
}

/// The last of `measurements` has precedence.
fn outlook<'e>(
    loss: &Loss<'e>,
    routers: &[(Option<&String>, &RouterStatus)],
    table: &Table<'e>,
    measurements: &[&Measurement],
) -> TableOutlook {
    let rank = |outlook: &Outlook| Outlook::PREDICTED.iter().position(|it| it == outlook);
    let mut worst = Prediction::default();
    let mut failing_routers = Vec::new();
    let mut wait_ms = None::<u64>;
    let mut waits_for_marking = false;
    let mut targets = Vec::new();
    let mut concerns = BTreeSet::new();
    for &(url, router) in routers {
        let prediction = loss.prediction(router, table);
        failing_routers.extend(url.filter(|_| !prediction.outlook.is_served()).cloned());
        let lost = router.regions.iter().find(|region| region.name == loss.region);
        let leave_after_ms = lost.and_then(|it| it.leave_after_ms).or(router.leave_after_ms);
        wait_ms = wait_ms.max(leave_after_ms.filter(|_| prediction.waits_for_router));
        waits_for_marking |= prediction.waits_for_marking;
        targets.extend(prediction.served_in);
        if prediction.served_in.is_some() {
            concerns.extend(access::concern(loss, router, table).map(|it| it.description));
        }
        if rank(&prediction.outlook) > rank(&worst.outlook) {
            worst = prediction;
        }
    }
    let is_only_copy = loss.after.has_only_copy(table, loss.region);
    if targets.is_empty() {
        targets = survivors(loss, table);
    }
    let at_risk = if is_only_copy {
        WritesAtRisk::default()
    } else {
        objectives::writes_at_risk(loss, table, &targets)
    };
    concerns.extend(at_risk.concern);
    let copy = table.copy_in(loss.region).filter(|_| is_only_copy);
    let mut row = TableOutlook {
        table: table.name.to_owned(),
        outlook: worst.outlook,
        served_in: worst.served_in.map(str::to_owned),
        reason: worst.reason,
        command: worst.command,
        failing_routers,
        is_only_copy,
        vault_copy_age_s: copy.and_then(|copy| copy.vault_copy_age_s),
        rpo_ms: at_risk.span_ms,
        writes_at_risk_max: at_risk.count_max,
        objective: loss.after.cluster.evidence.objectives.get(table.name).copied(),
        concerns: Vec::from_iter(concerns),
        ..TableOutlook::default()
    };
    let evidence = loss.after.cluster.evidence;
    let measured = objectives::deciding_measurement(evidence, measurements, waits_for_marking);
    judge_objective(loss, table, wait_ms, measured, &mut row);
    row
}

/// The other running regions that have a complete replica of the lost region's table.
pub(super) fn survivors<'e>(loss: &Loss<'e>, table: &Table<'e>) -> Vec<&'e str> {
    if table.global_in(loss.region).is_none() {
        return Vec::new();
    }
    let mut regions = table.regions_with(ReplicaState::Active);
    regions.retain(|region| loss.after.is_running(region));
    regions
}

/// Adds the findings about the table's objective. `wait_ms` is how long a router waits before it leaves a silent region.
fn judge_objective<'e>(
    loss: &Loss<'e>,
    table: &Table<'e>,
    wait_ms: Option<u64>,
    measured: Option<&Measurement>,
    row: &mut TableOutlook,
) {
    let missed_rto = objectives::missed_rto(row, wait_ms, measured);
    let is_relevant =
        |it: &&Measurement| missed_rto.is_some() || objectives::had_copy(table, it) != Some(false);
    row.last_measured = measured.filter(is_relevant).cloned();
    if !row.outlook.is_served() {
        row.prevents_readiness = table.global.is_some() || row.objective.is_some();
        return;
    }
    if objectives::can_lose_writes(loss, table) {
        row.objective_missed = objectives::missed_rpo(row);
    }
    if row.objective_missed.is_none() {
        row.objective_missed = missed_rto;
    }
    row.prevents_readiness = row.objective_missed.is_some();
    let Some(limit_ms) = objectives::rto_limit_ms(row) else { return };
    let is_met = measured.is_some_and(|it| objectives::has_met_rto(table, it, limit_ms));
    if table.exists_in(loss.region) && !is_met && !row.prevents_readiness {
        row.concerns.push(format!(
            "no run has measured the RTO that the objective limits; \
             run `meridian drill region-loss --cluster DIR --lose {}`",
            loss.region
        ));
    }
}
