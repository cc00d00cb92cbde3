//! Records and lists the runs of drills and outages, and exports the newest RTO of each region.
//!
//! Tested below and by `cluster_tests/regions/drills.rs`.

use super::propose;
use crate::node::Node;
use meridian_admin::backend::AdminError;
use meridian_admin::types::{
    Figure, Measurement, Measurements, Run, RunKind, RunVerdict, Runs, RunsQuery, TableObjective,
    TableResult,
};
use meridian_control::drills::history::{self as stored, Row};
use meridian_control::global::{DrillCommand, GlobalState};
use meridian_replica::context::NodeContext;
use meridian_runtime as rt;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

pub(super) const NAME_CHARACTERS_MAX: usize = 255;
pub(super) const REASON_CHARACTERS_MAX: usize = 1000;
const NOTE_CHARACTERS_MAX: usize = 200;
const METRICS_INTERVAL: Duration = Duration::from_secs(5);

pub(super) fn truncate_text(text: String, characters_max: usize) -> String {
    if text.chars().count() <= characters_max {
        return text;
    }
    text.chars().take(characters_max - 1).chain(['…']).collect()
}

pub(super) async fn record(node: &Node, run: Run) -> Result<(), AdminError> {
    let global = node.replication.confirmed_state().await?;
    let is_unknown = |region: &String| !global.regions().contains_key(region);
    let checks = [
        (!(1..=NAME_CHARACTERS_MAX).contains(&run.id.len()), "`id` must have 1 to 255 bytes"),
        (matches!(run.kind, RunKind::Other(_)), "`kind` must be `drill` or `outage`"),
        (matches!(run.verdict, RunVerdict::Other(_)), "`verdict` is not a known verdict"),
        (run.ended_ms < run.began_ms, "`ended_ms` must not precede `began_ms`"),
        (run.region.as_ref().is_some_and(is_unknown), "`region` is not a region of this cluster"),
    ];
    if let Some((_, text)) = checks.into_iter().find(|(applies, _)| *applies) {
        return Err(AdminError::Invalid(text.to_owned()));
    }
    propose(&node.context, vec![DrillCommand::Record(to_stored(run))]).await.map(drop)
}

fn to_stored(mut run: Run) -> stored::Run {
    run.sort_worst_first();
    let name = |text: String| truncate_text(text, NAME_CHARACTERS_MAX);
    let row = |result: TableResult| Row {
        table: name(result.table),
        outcome: name(result.outcome.to_string()),
        rto_ms: result.rto_ms,
        rto_ms_min: result.rto_ms_min,
        rpo_ms: result.rpo_ms,
        stranded: result.stranded,
        rto_ms_max: result.objective.rto_ms_max,
        rpo_ms_max: result.objective.rpo_ms_max,
        is_met: result.is_met,
        note: result.note.map(|note| truncate_text(note, NOTE_CHARACTERS_MAX)),
    };
    stored::Run {
        id: run.id,
        kind: run.kind.to_string(),
        scenario: name(run.scenario),
        region: run.region,
        is_planned: run.is_planned,
        began_ms: run.began_ms,
        ended_ms: run.ended_ms,
        verdict: run.verdict.to_string(),
        reason: run.reason.map(|reason| truncate_text(reason, REASON_CHARACTERS_MAX)),
        is_unattended: run.is_unattended,
        is_undo_abandoned: run.is_undo_abandoned,
        version: run.version.map(name),
        rto_ms: run.rto_ms,
        rpo_ms: run.rpo_ms,
        problems: run.tables.iter().filter(|result| result.is_problem()).count(),
        tables: run.tables.into_iter().map(row).collect(),
        tables_omitted: run.tables_omitted,
    }
}

fn from_stored(run: &stored::Run, with_tables: bool) -> Run {
    let result = |row: &Row| TableResult {
        table: row.table.clone(),
        outcome: row.outcome.clone().into(),
        rto_ms: row.rto_ms,
        rto_ms_min: row.rto_ms_min,
        rpo_ms: row.rpo_ms,
        stranded: row.stranded,
        objective: TableObjective { rto_ms_max: row.rto_ms_max, rpo_ms_max: row.rpo_ms_max },
        is_met: row.is_met,
        note: row.note.clone(),
    };
    let mut tables = Vec::from_iter(run.tables.iter().filter(|_| with_tables).map(result));
    tables.sort_by(|left, right| left.table.cmp(&right.table));
    Run {
        id: run.id.clone(),
        kind: run.kind.clone().into(),
        scenario: run.scenario.clone(),
        region: run.region.clone(),
        is_planned: run.is_planned,
        began_ms: run.began_ms,
        ended_ms: run.ended_ms,
        verdict: run.verdict.clone().into(),
        reason: run.reason.clone(),
        is_unattended: run.is_unattended,
        is_undo_abandoned: run.is_undo_abandoned,
        version: run.version.clone(),
        rto_ms: run.rto_ms,
        rpo_ms: run.rpo_ms,
        tables,
        tables_omitted: run.tables_omitted,
    }
}

pub(super) fn runs(global: &GlobalState, query: &RunsQuery) -> Runs {
    let history = &global.drills().history;
    let runs = history.runs.iter().filter(|run| {
        query.from_ms.is_none_or(|from| run.ended_ms >= from)
            && query.until_ms.is_none_or(|until| run.began_ms <= until)
    });
    let runs = runs.map(|run| from_stored(run, query.omit_tables != Some(true))).collect();
    Runs { runs, dropped_until_ms: history.dropped_until_ms }
}

pub(super) fn measurements(global: &GlobalState) -> Measurements {
    let mut measurements = Vec::new();
    for (region, all) in &global.drills().history.measured {
        for measured in all {
            measurements.extend(measured.tables.iter().map(|(table, (outcome, rto_ms))| {
                let rto_ms_min = measured.rto_ms_min.get(table).copied();
                Measurement {
                    region: region.clone(),
                    table: table.clone(),
                    outcome: outcome.clone().into(),
                    rto_ms: *rto_ms,
                    rto_bound_ms: rto_ms_min.map(|value| Figure::AtLeast { value }),
                    run: measured.run.clone(),
                    at_ms: measured.at_ms,
                }
            }));
        }
    }
    Measurements { measurements }
}

/// Exports the metrics of the runs periodically, until the node stops.
pub(crate) async fn publish(node: Arc<NodeContext>) {
    loop {
        rt::sleep(METRICS_INTERVAL).await;
        export(&node.control.global_state());
    }
}

fn export(global: &GlobalState) {
    let mut newest = BTreeMap::new();
    for run in &global.drills().history.runs {
        if let (Some(region), Some(rto_ms)) = (run.lost_region(), run.rto_ms) {
            newest.insert((region, &run.kind), rto_ms);
        }
    }
    for ((region, kind), rto_ms) in newest {
        let labels = [("lost_region", region.clone()), ("kind", kind.clone())];
        metrics::gauge!("meridian_last_run_rto_seconds", &labels)
            .set(Duration::from_millis(rto_ms));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_admin::types::TableOutcome;

    #[test]
    fn a_run_is_stored_with_its_problems_first_and_read_back_unchanged() {
        let result = |table: &str, outcome, is_met| TableResult {
            table: table.to_owned(),
            outcome,
            is_met,
            ..TableResult::default()
        };
        let tables = vec![
            result("a", TableOutcome::Recovered, Some(true)),
            result("b", TableOutcome::Unavailable, None),
            result("c", TableOutcome::Recovered, Some(false)),
            result("d", TableOutcome::NotMeasured, None),
        ];
        let run = Run { verdict: RunVerdict::Undone, tables, ..Run::default() };
        let kept = to_stored(run.clone());
        let names = Vec::from_iter(kept.tables.iter().map(|row| row.table.as_str()));
        assert_eq!((names, kept.problems), (vec!["c", "b", "a", "d"], 2));
        assert_eq!(
            [&kept.kind, &kept.verdict, &kept.tables[3].outcome].map(String::as_str),
            [stored::DRILL, stored::UNDONE, stored::NOT_MEASURED]
        );
        assert_eq!(from_stored(&kept, true), run);
    }
}
