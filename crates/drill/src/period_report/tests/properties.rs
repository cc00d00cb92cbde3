//! Dropping any part of the evidence never makes the period pass, or a table meet its objective.
//!
//! Each loss leaves the trace that it leaves in a real cluster. These losses leave none, so no report can detect them:
//!
//! - A deleted report file, or a run that no tool recorded, is the same as a run that never took place.
//! - A removed objective is the same as one that was never set.
//! - A period without a start begins with the oldest record, wherever that is.
//! - A figure that its source need not have is the same as one that it never had. Those are the RPO of an event in
//!   which the table lost no copy, the RPO that a monitor saw, and what the routers add to the probes of a drill.

use proptest::prelude::*;

use super::*;

const TABLES: [&str; 2] = ["t", "u"];

#[derive(Debug, Clone, Copy)]
enum Source {
    LossDrill,
    LinkDrill,
    EvacuationDrill,
    Outage,
    MonitoredOutage,
    Evacuation,
}

#[derive(Debug, Clone)]
struct Happening {
    source: Source,
    has_failed: bool,
    /// The RTO, the RPO and the interruption during the failback of each table.
    figures: Vec<[u64; 3]>,
}

#[derive(Debug, Clone, Copy)]
enum Loss {
    UnreadableRegion,
    OldRuns,
    OldRecords,
    RecordsBeforeUpgrade,
    AllRecords,
    RunTable,
    RecordTable,
    RouterCounts,
    RunRto,
    RunRpo,
    RecordRto,
    RecordRpo,
    RecordStranded,
    RecordFailback,
    Versions,
    Attribution,
    Assessments,
}

fn happening() -> impl Strategy<Value = Happening> {
    use Source::{Evacuation, EvacuationDrill, LinkDrill, LossDrill, MonitoredOutage, Outage};
    let sources = vec![LossDrill, LinkDrill, EvacuationDrill, Outage, MonitoredOutage, Evacuation];
    let rto_ms = prop_oneof![6 => Just(900u64), 1 => Just(9000u64)];
    let rpo_ms = prop_oneof![6 => Just(0u64), 1 => Just(300u64), 1 => Just(9000u64)];
    let figures = (rto_ms.clone(), rpo_ms, rto_ms).prop_map(<[u64; 3]>::from);
    (prop::sample::select(sources), prop::bool::weighted(0.05), prop::collection::vec(figures, 2))
        .prop_map(|drawn| Happening { source: drawn.0, has_failed: drawn.1, figures: drawn.2 })
}

fn objective() -> impl Strategy<Value = Option<TableObjective>> {
    let limits = |rto_ms_max, rpo_ms_max| Some(TableObjective { rto_ms_max, rpo_ms_max });
    prop::sample::select(vec![
        None,
        limits(Some(5000), None),
        limits(None, Some(0)),
        limits(Some(5000), Some(2000)),
    ])
}

fn loss() -> impl Strategy<Value = Loss> {
    prop::sample::select(vec![
        Loss::UnreadableRegion,
        Loss::OldRuns,
        Loss::OldRecords,
        Loss::RecordsBeforeUpgrade,
        Loss::AllRecords,
        Loss::RunTable,
        Loss::RecordTable,
        Loss::RouterCounts,
        Loss::RunRto,
        Loss::RunRpo,
        Loss::RecordRto,
        Loss::RecordRpo,
        Loss::RecordStranded,
        Loss::RecordFailback,
        Loss::Versions,
        Loss::Attribution,
        Loss::Assessments,
    ])
}

fn build(objectives: &[Option<TableObjective>], happenings: &[Happening]) -> Evidence {
    let stored = TABLES.into_iter().zip(objectives).filter_map(|pair| Some((pair.0, (*pair.1)?)));
    let mut evidence = evidence(&Vec::from_iter(stored), Vec::new());
    for (hour, happening) in (1..).zip(happenings) {
        let is_loss = matches!(
            happening.source,
            Source::LossDrill | Source::Outage | Source::MonitoredOutage
        );
        let mut results = Vec::new();
        let mut rows = Vec::new();
        for (table, figures) in TABLES.into_iter().zip(&happening.figures) {
            let rpo_ms = is_loss.then_some(figures[1]);
            let stranded = rpo_ms.map(|ms| ms / 100);
            results.push(TableResult { rpo_ms, stranded, ..recovered(table, figures[0]) });
            rows.push(TableOutage {
                rpo_ms: Figure::measured(rpo_ms.unwrap_or(0)),
                stranded: Figure::measured(stranded.unwrap_or(0)),
                failback_interruption_ms: Figure::measured(figures[2]),
                ..row(table, figures[0])
            });
        }
        let verdict = if happening.has_failed { RunVerdict::Failed } else { RunVerdict::Passed };
        let run = drill(hour, verdict, results);
        let record = record(hour, rows);
        let records = &mut evidence.outage_records.records;
        match happening.source {
            Source::LossDrill => evidence.runs.push(run),
            Source::LinkDrill => evidence.runs.push(Run { region: None, ..run }),
            Source::EvacuationDrill => evidence.runs.push(Run { is_planned: true, ..run }),
            Source::Outage => records.push(record),
            Source::Evacuation => {
                records.push(OutageRecord { kind: OutageKind::Evacuation, ..record })
            }
            Source::MonitoredOutage => {
                records.push(record);
                let tables = Vec::from(TABLES.map(|table| recovered(table, 900)));
                evidence.runs.push(Run { kind: RunKind::Outage, tables, ..run });
            }
        }
    }
    evidence
}

/// Drops a part of the evidence about the event of this hour, and about this table.
fn lose(evidence: &mut Evidence, loss: Loss, hour: u64, table: &str) {
    let until_ms = hour * HOUR_MS + 60_000;
    let history = &mut evidence.outage_records;
    match loss {
        Loss::UnreadableRegion => {
            evidence.objectives.tables.remove(table);
            evidence.tables.remove(table);
            history.records.retain(|record| record.began_ms / HOUR_MS != hour);
            evidence.gaps.push("Region a could not be read.".to_owned());
        }
        Loss::OldRuns => {
            evidence.runs.retain(|run| run.ended_ms > until_ms);
            evidence.runs_dropped_until_ms = Some(until_ms);
        }
        Loss::OldRecords => {
            history.records.retain(|record| record.began_ms > until_ms);
            history.dropped_until_ms = Some(until_ms);
        }
        Loss::RecordsBeforeUpgrade => {
            history.records.retain(|record| record.began_ms > until_ms);
            history.recorded_since_ms = history.recorded_since_ms.map(|_| until_ms);
        }
        Loss::AllRecords => *history = OutageRecords::default(),
        Loss::Assessments => evidence.assessments.clear(),
        _ => {}
    }
    for run in evidence.runs.iter_mut().filter(|run| run.began_ms / HOUR_MS == hour) {
        match loss {
            Loss::Versions => run.version = None,
            Loss::Attribution => evidence.unattributed_runs.extend([run.id.clone()]),
            _ => lose_from_run(run, loss, table),
        }
    }
    for record in history.records.iter_mut().filter(|record| record.began_ms / HOUR_MS == hour) {
        lose_from_record(record, loss, table);
    }
}

fn lose_from_run(run: &mut Run, loss: Loss, table: &str) {
    let Some(index) = run.tables.iter().position(|result| result.table == table) else { return };
    match loss {
        Loss::RunTable => {
            run.tables.remove(index);
            run.tables_omitted += 1;
        }
        Loss::RunRto => run.tables[index].rto_ms = None,
        Loss::RunRpo => {
            run.tables[index].rpo_ms = None;
            run.tables[index].stranded = None;
        }
        _ => {}
    }
}

fn lose_from_record(record: &mut OutageRecord, loss: Loss, table: &str) {
    let Some(index) = record.tables.iter().position(|row| row.table == table) else { return };
    let unknown = Figure::unknown("dropped");
    match loss {
        Loss::RecordTable => {
            record.tables.remove(index);
            record.tables_omitted += 1;
        }
        Loss::RouterCounts => {
            record.tables.remove(index);
            record.incomplete_reason = Some("no router reported".to_owned());
        }
        Loss::RecordRto => record.tables[index].rto_ms = unknown,
        Loss::RecordRpo => record.tables[index].rpo_ms = unknown,
        Loss::RecordStranded => record.tables[index].stranded = unknown,
        Loss::RecordFailback => record.tables[index].failback_interruption_ms = unknown,
        _ => {}
    }
}

fn met_tables(summary: &Summary) -> BTreeSet<String> {
    let met = summary.tables.iter().filter(|table| table.verdict == TableVerdict::Met);
    met.map(|table| table.table.clone()).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4000))]

    #[test]
    fn dropping_evidence_never_improves_a_verdict(
        objectives in prop::collection::vec(objective(), 2),
        happenings in prop::collection::vec(happening(), 1..4),
        losses in prop::collection::vec((loss(), 1..4u64, 0..2usize), 1..5),
    ) {
        let mut evidence = build(&objectives, &happenings);
        let mut before = since(0, evidence.clone());
        for (loss, hour, table) in losses {
            lose(&mut evidence, loss, hour, TABLES[table]);
            let after = since(0, evidence.clone());
            prop_assert!(after.verdict != Verdict::Passed || before.verdict == Verdict::Passed);
            prop_assert!(met_tables(&after).is_subset(&met_tables(&before)));
            before = after;
        }
    }
}
