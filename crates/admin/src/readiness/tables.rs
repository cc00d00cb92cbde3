//! The outlook of each table: its worst verdict among the routers, the writes at risk, and its objective.
//!
//! # Invariants
//!
//! - A table of one region prevents readiness only if an objective selects it, because having no replica is a choice.
//!
//! Tested by `readiness/tests.rs`.

use super::evidence::Table;
use super::loss::{Loss, Verdict};
use crate::types::{
    Measurement, Outlook, ReplicaState, RouterStatus, TableObjective, TableOutcome, TableOutlook,
};
use std::collections::BTreeMap;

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
    measurements.sort_by_key(|it| it.at_ms);
    let mut newest: BTreeMap<&str, &Measurement> = BTreeMap::new();
    for measurement in measurements {
        newest.insert(measurement.table.as_str(), measurement);
    }
    let mut rows = Vec::new();
    for table in cluster.application_tables() {
        rows.push(outlook(loss, &routers, table, newest.get(table.name).copied()));
    }
    rows
}

fn outlook<'e>(
    loss: &Loss<'e>,
    routers: &[(Option<&String>, &RouterStatus)],
    table: &Table<'e>,
    measured: Option<&Measurement>,
) -> TableOutlook {
    let rank = |outlook: &Outlook| Outlook::PREDICTED.iter().position(|it| it == outlook);
    let (mut worst, mut failing_routers, mut wait_ms) =
        (Verdict::default(), Vec::new(), None::<u64>);
    for &(url, router) in routers {
        let verdict = loss.verdict(router, table);
        failing_routers.extend(url.filter(|_| !verdict.outlook.is_served()).cloned());
        wait_ms = wait_ms.max(router.leave_after_ms.filter(|_| verdict.waits_for_router));
        if rank(&verdict.outlook) > rank(&worst.outlook) {
            worst = verdict;
        }
    }
    let is_only_copy = is_only_copy(loss, table);
    let (rpo_ms, writes_at_risk_max) = if is_only_copy { (None, None) } else { risk(loss, table) };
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
        rpo_ms,
        writes_at_risk_max,
        last_measured: measured.cloned(),
        objective: loss.after.cluster.evidence.objectives.get(table.name).copied(),
        ..TableOutlook::default()
    };
    if row.outlook.is_served() {
        let can_lose = can_lose_writes(loss, table);
        row.objective_missed = row.objective.and_then(|it| missed(&row, it, wait_ms, can_lose));
        row.prevents_readiness = row.objective_missed.is_some();
    } else {
        row.prevents_readiness = table.global.is_some() || row.objective.is_some();
    }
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

fn is_only_copy<'e>(loss: &Loss<'e>, table: &Table<'e>) -> bool {
    let is_whole = match table.global_in(loss.region) {
        Some(_) => table.is_complete_in(loss.region),
        None => table.id_in(loss.region).is_some(),
    };
    is_whole && survivors(loss, table).is_empty()
}

/// Whether the region commits writes to the table before another has them.
fn can_lose_writes<'e>(loss: &Loss<'e>, table: &Table<'e>) -> bool {
    let Some(global) = table.global_in(loss.region) else {
        return table.id_in(loss.region).is_some();
    };
    let is_frozen = global.replicas.iter().any(|it| it.region == loss.region && it.heir.is_some());
    !global.is_strong
        && !is_frozen
        && table.is_complete_in(loss.region)
        && global.write_region.as_deref().is_none_or(|writer| writer == loss.region)
}

/// The span and the greatest number of the writes that only the region has. The survivors exchange what they have
/// received, so the shortest lag counts.
fn risk<'e>(loss: &Loss<'e>, table: &Table<'e>) -> (Option<u64>, Option<u64>) {
    let changes = table.copy_in(loss.region).and_then(|copy| copy.unconfirmed_changes);
    if !can_lose_writes(loss, table) || changes == Some(0) {
        return (Some(0), Some(0));
    }
    let lags = survivors(loss, table).into_iter().filter_map(|it| table.lag_ms(loss.region, it));
    (lags.min(), changes)
}

/// `wait_ms` is how long a router waits before it leaves a region that is silent.
fn missed(
    row: &TableOutlook,
    objective: TableObjective,
    wait_ms: Option<u64>,
    can_lose_writes: bool,
) -> Option<String> {
    if let Some(max) = objective.rpo_ms_max.filter(|_| can_lose_writes) {
        match row.rpo_ms {
            _ if max == 0 => return Some("an RPO of 0 requires a strong table".to_owned()),
            Some(ms) if ms <= max => {}
            Some(ms) => return Some(format!("its RPO is {ms} ms now, and its objective {max} ms")),
            None => return Some(format!("its RPO is unknown, and its objective {max} ms")),
        }
    }
    let max = objective.rto_ms_max.filter(|_| row.outlook == Outlook::FailsOver)?;
    if let Some(ms) = wait_ms.filter(|ms| *ms > max) {
        return Some(format!(
            "a router waits {ms} ms before it fails over, and its objective is {max} ms"
        ));
    }
    let measured = row.last_measured.as_ref()?;
    if measured.outcome == TableOutcome::NotRecovered {
        return Some(format!("it did not recover in the run {}", measured.run));
    }
    let ms = measured.rto_ms.filter(|ms| *ms > max)?;
    Some(format!("its RTO was {ms} ms in the run {}, and its objective is {max} ms", measured.run))
}
