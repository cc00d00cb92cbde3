//! Snapshots of a drill's results. `MERIDIAN_REWRITE=1` regenerates the files in `snapshots`.

use std::path::Path;
use std::time::Duration;

use meridian_admin::types::{TableAssessment, TableObjective};

use crate::cli::snapshot::assert_snapshot;
use crate::measure::downtime::{ProbeHistory, probed};
use crate::measure::rpo_rto::{MS, SECOND};
use crate::report::{Detail, Report, TableCriteria, TableRpo, TableTrial, Trial, TrialReport};

/// A fault from 10 s until the healing at 50 s, and an objective.
fn protected() -> TableCriteria<'static> {
    TableCriteria {
        starts: &[10 * SECOND],
        ends: &[50 * SECOND],
        objective: TableObjective { rto_ms_max: Some(10_000), rpo_ms_max: Some(2_000) },
        exposure: Some(TableRpo::measured(2, 61)),
        ..TableCriteria::default()
    }
}

fn judged(name: &str, down_ms: u64, criteria: &TableCriteria<'_>) -> TableTrial {
    let track = probed(ProbeHistory::new(100 * MS, None), 0, &[0..0, 10_000..10_000 + down_ms]);
    TableTrial::judge(name, &track, criteria)
}

fn only_copy(name: &str) -> TableTrial {
    let next_step = Some(format!("meridian protect {name} --regions all"));
    let criteria = TableCriteria {
        objective: TableObjective::default(),
        exemption: Some("no running region has a copy of it".to_owned()),
        exposure: Some(TableRpo::of_only_copy("us-east-1")),
        assessment: Some(TableAssessment { next_step, ..TableAssessment::default() }),
        ..protected()
    };
    judged(name, 42_000, &criteria)
}

fn trial(tables: Vec<TableTrial>) -> TrialReport {
    let trial = Trial {
        rto_ms: Some(254.0),
        rpo_ms: 98.0,
        rpo_writes: 3,
        stranded: 3,
        merged: 3,
        unknown: 12,
        regions_equal: true,
        ..Trial::default()
    };
    let measures = [("lag_ms_p50", 70.0), ("failover_ms", 240.0), ("lost_updates_failover", 0.0)];
    let measures = measures.map(|measure| (measure.0.to_owned(), measure.1)).into();
    TrialReport { trial, measures, tables, ..TrialReport::default() }
}

fn report(trials: Vec<TrialReport>) -> Report {
    Report {
        scenario: "region-loss".into(),
        fault: "kill".into(),
        rate: 300.0,
        trials,
        ..Report::default()
    }
}

/// Checks the snapshot, and that its last line is the verdict.
fn check(name: &str, report: &Report, detail: Detail, verdict: &str) -> String {
    let text = report.text(detail, Some(Path::new("drill-report/report.html"))).render(false);
    assert_snapshot(name, &text);
    assert!(text.lines().last().unwrap().starts_with(verdict), "{text}");
    text
}

#[test]
fn snapshot_of_a_healthy_drill() {
    let report = report(vec![trial(vec![judged("orders", 300, &protected())])]);
    for (name, detail) in [("drill-healthy", Detail::Summary), ("drill-details", Detail::Full)] {
        let text = check(name, &report, detail, "✓ PASSED: ");
        for figure in ["254 ms", "98 ms", "61 ms"] {
            assert_eq!(text.matches(figure).count(), 1, "{figure} in {text}");
        }
        assert_eq!(text.contains("240 ms"), detail == Detail::Full, "{text}");
    }
}

#[test]
fn snapshot_of_a_drill_with_an_unavailable_table() {
    let mut trial = trial(vec![judged("orders", 300, &protected()), only_copy("sessions")]);
    trial.measures.insert("lost_updates_failover".to_owned(), 2.0);
    check("drill-outage", &report(vec![trial]), Detail::Summary, "! PASSED: No check failed, but");
}

#[test]
fn snapshot_of_a_failed_drill() {
    let sound = trial(vec![judged("orders", 300, &protected())]);
    let mut failed = trial(vec![judged("orders", 42_000, &protected())]);
    failed.trial.rto_ms = None;
    failed.trial.lost = 2;
    check("drill-failed", &report(vec![sound, failed]), Detail::Summary, "✕ FAILED: 1 of 2 trials");
}

#[test]
fn snapshot_of_a_drill_with_2500_tables() {
    let table = |number: u64| match number {
        0 => judged(&"long-name-".repeat(12), 30_000, &protected()),
        1..4 => judged(&format!("orders-{number:04}"), 12_000, &protected()),
        4..500 => only_copy(&format!("sessions-{number:04}")),
        _ => judged(&format!("orders-{number:04}"), 300, &protected()),
    };
    let mut report = report(vec![trial((0..2500).map(table).collect())]);
    report.objectives.rto_max = Some(Duration::from_millis(200));
    let text = check("drill-2500-tables", &report, Detail::Summary, "✕ OBJECTIVE MISSED: ");
    assert!(text.lines().count() <= 45, "{text}");
}

#[test]
fn clients_that_are_slower_than_the_objective_of_a_table_make_the_pass_amber() {
    for (rto_ms, is_slow) in [(10_000.0, false), (25_400.0, true)] {
        let mut trial = trial(vec![judged("orders", 300, &protected())]);
        trial.trial.rto_ms = Some(rto_ms);
        let text = report(vec![trial]).text(Detail::Summary, None).render(false);
        assert_eq!(text.contains("than the objective of orders allows"), is_slow, "{text}");
        assert!(text.contains(if is_slow { "! PASSED" } else { "✓ PASSED" }), "{text}");
    }
}

#[test]
fn a_region_that_awaits_its_failback_makes_the_pass_amber() {
    let mut report = report(vec![trial(Vec::new())]);
    report.awaiting_failback.push("eu".to_owned());
    let text = report.text(Detail::Summary, None).render(false);
    assert!(text.contains("\n  meridian failback eu\n"), "{text}");
    assert!(text.ends_with("! PASSED: No check failed, but eu awaits its failback."), "{text}");
}
