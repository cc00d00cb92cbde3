//! Snapshots of the output of `meridian report`. `MERIDIAN_REWRITE=1` regenerates the files in `snapshots`.

use meridian_admin::types::TableCondition;

use super::*;
use crate::cli::snapshot::assert_snapshot;

/// Checks the snapshot, and that it ends with the verdict and the page.
fn check(name: &str, mut evidence: Evidence, verdict: &str) {
    evidence.cluster.id = Some("3c2ae2bc8c9b8925".to_owned());
    evidence.cluster.regions = both_regions().into_iter().collect();
    let protected = |table: &String| TableAssessment {
        table: table.clone(),
        condition: TableCondition::Protected,
        ..TableAssessment::default()
    };
    evidence.assessments = evidence.tables.keys().map(protected).collect();
    let cluster_file = Path::new("prod/cluster.json");
    let page = crate::period_report::text::page(
        &summary(evidence),
        cluster_file,
        Path::new("report.html"),
    );
    let text = page.render(false);
    assert_snapshot(name, &text);
    let lines = Vec::from_iter(text.lines().rev());
    assert_eq!(lines[0], "Report: report.html");
    assert!(lines[1].starts_with(verdict) && lines.len() <= 35, "{text}");
}

fn measured(hour: u64, tables: Vec<TableResult>) -> Run {
    Run { rto_ms: Some(254), rpo_ms: Some(98), ..passed(hour, tables) }
}

#[test]
fn snapshot_of_a_period_with_one_drill() {
    let runs = vec![measured(1, vec![recovered("orders", 323)])];
    check("period-healthy", evidence(&[("orders", RTO_5S)], runs), "✓ PASSED: ");
}

#[test]
fn snapshot_of_a_period_without_a_drill() {
    check("period-empty", evidence(&[("orders", RTO_5S)], Vec::new()), "! INCOMPLETE: ");
}

#[test]
fn snapshot_of_a_period_with_an_outage_and_2500_tables() {
    let names = Vec::from_iter((0..2500).map(|number| format!("orders-{number:04}")));
    let objectives = Vec::from_iter(names.iter().map(|name| (name.as_str(), RTO_5S)));
    let run = |hour| measured(hour, names.iter().map(|name| recovered(name, 323)).collect());
    let mut evidence = evidence(&objectives, (1..9).map(run).collect());
    evidence.outage_records.records.push(record(20, vec![row("orders-2499", 35_000)]));
    check("period-2500-tables", evidence, "✕ OBJECTIVE MISSED: 1 table ");
}

#[test]
fn a_miss_of_a_run_is_not_shown_as_one_of_the_stored_objective() {
    let objective = TableObjective { rto_ms_max: Some(100), rpo_ms_max: None };
    for (rto_ms, expected) in [(300, true), (6000, false)] {
        let result = TableResult { objective, is_met: Some(false), ..recovered("t", rto_ms) };
        let runs = vec![drill(1, RunVerdict::ObjectiveMissed, vec![result])];
        let summary = summary(evidence(&[("t", RTO_5S)], runs));
        assert_eq!(cells::missed_only_run_limits(&summary.tables[0]), expected);
    }
}

#[test]
fn the_count_the_verdict_and_the_colour_agree_about_an_outage() {
    let unknown = || Figure::unknown("not seen");
    let of_table = |row| record(2, vec![row]);
    let uncounted = TableOutage { rto_ms: unknown(), ..row("other", 0) };
    let idle = TableOutage { failed_requests: unknown(), ..uncounted.clone() };
    let bypassed = TableOutage { stranded: Figure::measured(4), ..idle.clone() };
    let down = TableOutage { rto_ms: Figure::AtLeast { value: 9000 }, ..row("other", 0) };
    let ongoing = |record| OutageRecord { returned_ms: None, ..record };
    let unreported =
        OutageRecord { incomplete_reason: Some("no router".to_owned()), ..record(2, Vec::new()) };
    for (record, label, verdict) in [
        (record(2, Vec::new()), "had no traffic", "✓ PASSED"),
        (of_table(idle.clone()), "had no traffic", "✓ PASSED"),
        (record(2, vec![idle, row("t", 900)]), "passed", "✓ PASSED"),
        (ongoing(of_table(down)), "left a table unavailable", "! PASSED"),
        (of_table(uncounted), "not measured", "! INCOMPLETE"),
        (of_table(bypassed), "not measured", "! INCOMPLETE"),
        (ongoing(record(2, Vec::new())), "not measured", "! INCOMPLETE"),
        (unreported, "not measured", "! INCOMPLETE"),
    ] {
        let mut evidence = evidence(&[("t", RTO_5S)], vec![measured(1, vec![recovered("t", 323)])]);
        evidence.outage_records.records.push(record);
        let summary = summary(evidence);
        let path = Path::new("file");
        let text = crate::period_report::text::page(&summary, path, path).render(false);
        assert!(
            text.contains(&format!("1 outage: 1 {label}.")) && text.contains(verdict),
            "{text}"
        );
        let is_green = html::page(&summary).contains("<header class=\"good\">");
        assert_eq!(is_green, verdict.starts_with('✓'), "{text}");
        assert_eq!(summary.gaps.len(), usize::from(label == "not measured"), "{text}");
    }
}

#[test]
fn an_outage_without_traffic_is_no_pass() {
    let mut evidence = evidence(&[], Vec::new());
    evidence.outage_records.records.push(record(2, Vec::new()));
    assert_eq!(summary(evidence).verdict, Verdict::Incomplete);
}

#[test]
fn the_event_that_left_an_objective_undecided_is_named_by_its_region_and_time() {
    let mut evidence = evidence(&[("t", RTO_5S)], Vec::new());
    let bounded = TableOutage { rto_ms: Figure::AtMost { value: 6000 }, ..row("t", 0) };
    evidence.outage_records.records.push(record(2, vec![bounded]));
    let note = summary(evidence).tables[0].history.note.clone().unwrap();
    assert!(note.contains("the outage of a at 1970-01-01 02:00:01 UTC"), "{note}");
}

#[test]
fn a_table_that_recovered_only_with_its_region_was_unavailable() {
    for rto_ms in [Figure::measured(45_000), Figure::AtMost { value: 45_000 }] {
        let rpo_ms = Figure::Unbounded { reason: "the only copy".to_owned() };
        let only_copy = TableOutage { rto_ms, rpo_ms, ..row("t", 0) };
        let mut evidence = evidence(&[], vec![passed(1, vec![recovered("t", 900)])]);
        evidence.outage_records.records.push(record(2, vec![only_copy]));
        let summary = summary(evidence);
        assert_eq!(summary.tables[0].verdict, TableVerdict::Unavailable);
        assert!(!html::page(&summary).contains("<header class=\"good\">"));
        let path = Path::new("file");
        let text = crate::period_report::text::page(&summary, path, path).render(false);
        assert!(text.contains("1 outage: 1 left a table unavailable."), "{text}");
        assert!(text.contains("! PASSED") && text.contains("t had no other copy"), "{text}");
        assert!(!text.contains("stayed down"), "the RTO is known: {text}");
    }
}

#[test]
fn an_outage_is_listed_and_a_table_is_down_for_as_long_as_its_only_copy() {
    let only_copy = TableOutage {
        rto_ms: Figure::AtLeast { value: 9000 },
        rpo_ms: Figure::Unbounded { reason: "the only copy".to_owned() },
        ..row("t", 0)
    };
    for objectives in [vec![], vec![("t", RTO_5S)]] {
        let mut evidence = evidence(&objectives, Vec::new());
        evidence.outage_records.records.push(record(2, vec![only_copy.clone()]));
        let path = Path::new("file");
        let text = crate::period_report::text::page(&summary(evidence), path, path).render(false);
        let has_objective = !objectives.is_empty();
        let verdict = if has_objective { "objective missed" } else { "left a table unavailable" };
        let line = text.lines().find(|line| line.starts_with("1970-01-01 02:00:01  a ")).unwrap();
        assert!(line.contains(" 49") && line.ends_with(verdict), "{text}");
        assert!(text.contains("unavailable for as long as a was down: up to 49"), "{text}");
        assert!(text.contains("stayed down") && !text.contains("at least"), "{text}");
        assert_eq!(text.contains("present objective"), has_objective, "{text}");
    }
}
