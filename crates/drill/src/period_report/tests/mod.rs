//! Judges and renders invented evidence, and reads the report files of drills and monitors.

mod outages;
mod properties;
mod text;

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use meridian_admin::types::{
    Figure, Objective, OutageKind, OutageRecord, OutageRecords, RegionOutage, RestoreTest, Run,
    RunKind, RunVerdict, TableAssessment, TableObjective, TableOutage, TableOutcome, TableResult,
    UnmatchedSelector,
};

use super::evidence::Evidence;
use super::summary::Verdict;
use super::tables::TableVerdict;
use super::*;
use crate::legacy;
use crate::report::{Report, history};

const HOUR_MS: u64 = 3_600_000;
const RTO_5S: TableObjective = TableObjective { rto_ms_max: Some(5000), rpo_ms_max: None };

fn result(table: &str, outcome: TableOutcome, rto_ms: Option<u64>) -> TableResult {
    TableResult { table: table.to_owned(), outcome, rto_ms, ..TableResult::default() }
}

fn recovered(table: &str, rto_ms: u64) -> TableResult {
    result(table, TableOutcome::Recovered, Some(rto_ms))
}

fn drill(hour: u64, verdict: RunVerdict, tables: Vec<TableResult>) -> Run {
    Run {
        id: format!("run-{hour}"),
        scenario: "region-loss".to_owned(),
        region: Some("a".to_owned()),
        version: Some("0.6.0".to_owned()),
        began_ms: hour * HOUR_MS,
        ended_ms: hour * HOUR_MS + 60_000,
        verdict,
        tables,
        ..Run::default()
    }
}

fn passed(hour: u64, tables: Vec<TableResult>) -> Run {
    drill(hour, RunVerdict::Passed, tables)
}

fn row(table: &str, rto_ms: u64) -> TableOutage {
    TableOutage {
        table: table.to_owned(),
        had_copy: true,
        rto_ms: Figure::measured(rto_ms),
        failed_requests: Figure::measured(3),
        stranded: Figure::measured(0),
        rpo_ms: Figure::measured(0),
        failback_interruption_ms: Figure::measured(0),
    }
}

/// The loss of region `a`.
fn record(hour: u64, tables: Vec<TableOutage>) -> OutageRecord {
    OutageRecord {
        id: format!("record-{hour}"),
        region: "a".to_owned(),
        cause: "the power failed".to_owned(),
        began_ms: hour * HOUR_MS + 1000,
        returned_ms: Some(hour * HOUR_MS + 50_000),
        tables,
        ..OutageRecord::default()
    }
}

/// The cluster has always recorded its outages. Each table with an objective has copies in the regions `a` and `b`.
fn evidence(objectives: &[(&str, TableObjective)], runs: Vec<Run>) -> Evidence {
    let mut evidence = Evidence { runs, ..Evidence::default() };
    evidence.outage_records.recorded_since_ms = Some(0);
    for (table, limits) in objectives {
        evidence.tables.insert((*table).to_owned(), both_regions());
        evidence.objectives.tables.insert((*table).to_owned(), *limits);
    }
    evidence
}

fn both_regions() -> BTreeSet<String> {
    ["a", "b"].map(str::to_owned).into()
}

fn summary(evidence: Evidence) -> Summary {
    Summary::new(evidence, Period::default(), 100 * HOUR_MS)
}

fn since(hour: u64, evidence: Evidence) -> Summary {
    Summary::new(evidence, Period { from_ms: Some(hour * HOUR_MS), until_ms: None }, 100 * HOUR_MS)
}

#[test]
fn a_pass_with_reservations_is_not_green_in_the_trend() {
    let green_marks = |reason: Option<&str>| {
        let run = Run { reason: reason.map(str::to_owned), ..passed(1, Vec::new()) };
        let charts = trend::charts(&summary(evidence(&[], vec![run])));
        charts.matches("class=\"good\"").count()
    };
    assert_eq!(green_marks(Some("the RPO was not measured")), 1, "only the legend");
    assert!(green_marks(None) > 1);
}

#[test]
fn a_later_pass_does_not_hide_a_miss_of_the_period() {
    let series = || {
        let runs =
            vec![passed(2, vec![recovered("t", 900)]), passed(1, vec![recovered("t", 35_000)])];
        evidence(&[("t", RTO_5S)], runs)
    };
    let whole = summary(series());
    let table = &whole.tables[0];
    assert_eq!((whole.verdict, table.verdict), (Verdict::ObjectiveMissed, TableVerdict::Missed));
    assert_eq!(
        (table.history.worst_rto_ms, table.history.missed_in.as_slice()),
        (Some(35_000), [1].as_slice())
    );
    assert_eq!(table.history.recent_rto_ms, [35_000, 900]);
    let json = serde_json::to_value(&whole).unwrap();
    assert_eq!(
        (&json["runs"][0]["id"], &json["tables"][0]["verdict"]),
        (&json!("run-1"), &json!("missed"))
    );

    let later = since(2, series());
    assert_eq!((later.verdict, later.tables[0].verdict), (Verdict::Passed, TableVerdict::Met));
}

#[test]
fn a_table_meets_only_what_was_measured() {
    use TableVerdict::{Met, Missed, NoObjective, NotMeasured, Unavailable};
    let no_loss = TableObjective { rto_ms_max: None, rpo_ms_max: Some(0) };
    let judged = |is_met: bool, rto_ms_max: u64| TableResult {
        objective: TableObjective { rto_ms_max: Some(rto_ms_max), rpo_ms_max: None },
        is_met: Some(is_met),
        ..recovered("t", if is_met { 6000 } else { 2000 })
    };
    let stranded =
        |count: u64| TableResult { rpo_ms: Some(0), stranded: Some(count), ..recovered("t", 1) };
    let down = || result("t", TableOutcome::Unavailable, Some(100));
    let undecided = |rto_ms: u64| TableResult { objective: RTO_5S, ..recovered("t", rto_ms) };
    let bounded_rpo = TableResult { objective: no_loss, rpo_ms: Some(12_040), ..stranded(0) };
    let rto_9s = TableObjective { rto_ms_max: Some(9000), rpo_ms_max: None };
    for (stored, measured, expected) in [
        (Some(RTO_5S), recovered("other", 1), NotMeasured),
        (Some(RTO_5S), result("t", TableOutcome::NotMeasured, None), NotMeasured),
        (Some(RTO_5S), result("t", TableOutcome::Other("new".into()), Some(1)), NotMeasured),
        (Some(RTO_5S), result("t", TableOutcome::Unaffected, None), NotMeasured),
        (Some(RTO_5S), result("t", TableOutcome::Unaffected, Some(0)), Met),
        (Some(RTO_5S), result("t", TableOutcome::Unaffected, Some(6000)), NotMeasured),
        (Some(RTO_5S), recovered("t", 5000), Met),
        (Some(RTO_5S), down(), Missed),
        (Some(RTO_5S), judged(true, 9000), Missed),
        (Some(RTO_5S), judged(false, 1000), Missed),
        (Some(no_loss), recovered("t", 1), NotMeasured),
        (Some(RTO_5S), undecided(0), NotMeasured),
        (Some(RTO_5S), undecided(5200), NotMeasured),
        (Some(rto_9s), undecided(0), NotMeasured),
        (Some(no_loss), result("t", TableOutcome::Unaffected, Some(0)), NotMeasured),
        (Some(no_loss), stranded(0), Met),
        (Some(no_loss), stranded(1), Missed),
        (Some(no_loss), bounded_rpo, NotMeasured),
        (None, judged(true, 9000), Met),
        (None, recovered("t", 1), NoObjective),
        (None, down(), Unavailable),
    ] {
        let objectives = Vec::from_iter(stored.map(|limits| ("t", limits)));
        let mut evidence = evidence(&objectives, vec![passed(1, vec![measured.clone()])]);
        evidence.tables.insert("t".to_owned(), both_regions());
        let summary = summary(evidence);
        let table = summary.tables.iter().find(|it| it.table == "t").unwrap();
        assert_eq!(table.verdict, expected, "{stored:?} {measured:?}");
        assert_eq!(summary.verdict == Verdict::Incomplete, expected == NotMeasured);
    }
}

#[test]
fn an_evacuation_can_miss_an_objective_but_not_meet_it() {
    for (rto_ms, expected) in [(100, TableVerdict::NotMeasured), (6000, TableVerdict::Missed)] {
        let run = Run { is_planned: true, ..passed(1, vec![recovered("t", rto_ms)]) };
        assert_eq!(summary(evidence(&[("t", RTO_5S)], vec![run])).tables[0].verdict, expected);
    }
}

#[test]
fn a_growth_drill_has_no_rto() {
    let run = Run { scenario: "growth".to_owned(), rto_ms: Some(0), ..passed(1, Vec::new()) };
    assert_eq!(summary(evidence(&[], vec![run])).runs[0].rto_ms, None);
}

#[test]
fn every_run_is_shown_and_the_worst_decides_the_exit_status() {
    use RunVerdict::{Failed, Interrupted, ObjectiveMissed, Passed, Skipped, Undone};
    for (verdicts, status) in [
        (vec![], 4),
        (vec![Skipped, Interrupted], 4),
        (vec![Skipped, Passed], 0),
        (vec![ObjectiveMissed, Passed], 3),
        (vec![Undone, ObjectiveMissed, Passed], 1),
        (vec![Failed, Passed], 1),
    ] {
        let runs = (1..).zip(&verdicts).map(|(hour, it)| drill(hour, it.clone(), Vec::new()));
        let summary = summary(evidence(&[], runs.collect()));
        assert_eq!(summary.verdict.exit_status(), status, "{verdicts:?}");
        let page = html::page(&summary);
        for (number, verdict) in (1..).zip(&verdicts) {
            let label = verdict.as_str().replace('_', " ");
            assert!(page.contains(&format!(">{label}</b>")), "{label}");
            assert!(page.contains(&format!("Run {number}, region-loss, {verdict}: no value")));
            assert!(summary.statement().contains(&format!("1 {label}")));
        }
    }
}

#[test]
fn a_truncated_history_is_named_and_keeps_its_period_from_passing() {
    let truncated = || Evidence {
        runs_dropped_until_ms: Some(2 * HOUR_MS),
        ..evidence(&[], vec![passed(5, Vec::new())])
    };
    for (summary, verdict, is_named) in [
        (since(1, truncated()), Verdict::Incomplete, true),
        (since(3, truncated()), Verdict::Passed, false),
        (summary(truncated()), Verdict::Passed, true),
    ] {
        let text = "dropped runs that ended up to 1970-01-01 02:00:00 UTC";
        assert_eq!((summary.verdict, html::page(&summary).contains(text)), (verdict, is_named));
    }
}

#[test]
fn restore_tests_and_unobserved_outages_of_the_period_count() {
    let test = |table: &str, hour: u64, error: Option<&str>| RestoreTest {
        table: table.to_owned(),
        ended_ms: hour * HOUR_MS,
        error: error.map(str::to_owned),
        ..RestoreTest::default()
    };
    let outage = |region: &str, hour: u64, until: Option<u64>| RegionOutage {
        region: region.to_owned(),
        lost_ms: Some(hour * HOUR_MS + 1000),
        returned_ms: until.map(|hour| hour * HOUR_MS),
    };
    let observed = Run { kind: RunKind::Outage, region: Some("b".into()), ..passed(4, Vec::new()) };
    let recorded = Evidence {
        restore_tests: vec![
            test("a", 1, Some("earlier")),
            test("a", 3, None),
            test("z", 3, Some("differs")),
            test("z", 4, None),
        ],
        last_outages: vec![outage("a", 0, Some(1)), outage("b", 4, Some(5)), outage("c", 1, None)],
        ..evidence(&[], vec![observed])
    };
    let summary = since(2, recorded);
    assert_eq!((summary.verdict, summary.restore_tests[0].table.as_str()), (Verdict::Failed, "z"));
    assert_eq!(
        summary.statement(),
        "No tables. No drills. 2 outages: 1 not measured, 1 passed. 3 restore tests: 1 failed, 2 passed."
    );
}

#[test]
fn all_user_text_is_escaped() {
    let text = || "\"><xss a='".to_owned();
    let table =
        TableResult { note: Some(text()), ..result(&text(), TableOutcome::Unavailable, None) };
    let run = Run {
        id: format!("{}{}", files::ID_PREFIX, text()),
        kind: RunKind::Other(text()),
        scenario: text(),
        region: Some(text()),
        reason: Some(text()),
        version: Some(text()),
        ..drill(1, RunVerdict::Other(text()), vec![table])
    };
    let other = drill(2, RunVerdict::Other(text()), Vec::new());
    let mut hostile = evidence(&[], vec![run, other]);
    hostile.cluster.id = Some(text());
    hostile.cluster.regions = vec![text()];
    hostile.cluster.versions.insert(text());
    hostile.gaps.push(text());
    hostile.last_outages.push(RegionOutage { region: text(), ..RegionOutage::default() });
    let unknown = TableOutage { rto_ms: Figure::unknown(text()), ..row(&text(), 0) };
    hostile.outage_records.records.push(OutageRecord {
        kind: OutageKind::Other(text()),
        cause: text(),
        drill: Some(text()),
        incomplete_reason: Some(text()),
        ..record(3, vec![unknown])
    });
    hostile.assessments.push(TableAssessment {
        table: text(),
        served_in: vec![text()],
        risk: Some(text()),
        protections: vec![text()],
        next_step: Some(text()),
        ..TableAssessment::default()
    });
    let table = text();
    let region = text();
    let error = Some(text());
    hostile.restore_tests.push(RestoreTest { table, region, error, ..RestoreTest::default() });
    hostile.objectives.unmatched.push(UnmatchedSelector { objective: text(), selector: text() });
    hostile.objectives.objectives.push(Objective {
        name: text(),
        tables: vec![text()],
        tags: [(text(), text())].into(),
        exclude: vec![text()],
        ..Objective::default()
    });
    let page = html::page(&summary(hostile));
    assert!(!page.contains("<xss") && page.matches("&quot;&gt;&lt;xss").count() >= 25, "{page}");
}

#[test]
fn among_2500_tables_the_worst_lead_and_none_is_left_out() {
    let names: Vec<String> = (0..2500).map(|number| format!("table-{number:04}")).collect();
    let objectives: Vec<_> = names.iter().map(|name| (name.as_str(), RTO_5S)).collect();
    let results = |last_ms: u64| {
        let rto_ms = |name: &str| if name == "table-2499" { last_ms } else { 900 };
        names.iter().map(|name| recovered(name, rto_ms(name))).collect::<Vec<_>>()
    };
    let runs = vec![passed(1, results(6000)), passed(2, results(800))];
    let page = html::page(&summary(evidence(&objectives, runs)));
    let (leading, rest) = page.split_once("id=\"runs\"").unwrap();
    assert!(
        leading.contains("<tbody>\n<tr><td>table-2499<") && leading.contains("1 missed, 2499 met")
    );
    assert_eq!([leading, rest].map(|part| part.matches("<td>table-").count()), [40, 2460]);
    assert!(page.len() < 1_500_000, "{}", page.len());
}

#[test]
fn report_files_of_any_release_count_once() {
    let folder = tempfile::tempdir().unwrap();
    let drills = folder.path().join("drills");
    let monitor = folder.path().join("monitor");
    fs::create_dir(&drills).unwrap();
    fs::write(drills.join(REPORT_FILE), include_str!("../../../samples/report-1.json")).unwrap();
    let old = fs::File::options().write(true).open(drills.join(REPORT_FILE)).unwrap();
    old.set_modified(UNIX_EPOCH + Duration::from_millis(HOUR_MS)).unwrap();
    history::copy_to_history(&drills).unwrap();
    // These have failed, because they have no trial.
    let monitored = monitor.join("outage-1");
    for (scenario, hour, directory) in
        [("region-loss", 2, &drills), ("region-loss", 3, &drills), ("monitor", 4, &monitored)]
    {
        let mut report = Report { scenario: scenario.to_owned(), ..Report::default() };
        report.environment.date = format!("1970-01-01T0{hour}:00:00Z");
        report.write(directory).unwrap();
        history::copy_to_history(&drills).unwrap();
    }
    write(&summary(Evidence::default()), &folder.path().join("own")).unwrap();
    fs::write(monitor.join(REPORT_FILE), "{").unwrap();

    let stored = Run { began_ms: 2 * HOUR_MS + 900, ..drill(2, RunVerdict::Failed, Vec::new()) };
    let mut found = evidence(&[], vec![stored]);
    files::include(&[folder.path().to_owned(), drills], Period::default(), &mut found).unwrap();
    let summary = summary(found);
    let runs = summary
        .runs
        .iter()
        .map(|it| (it.began_ms / HOUR_MS, it.kind.as_str(), it.verdict.as_str()));
    assert_eq!(
        Vec::from_iter(runs),
        [
            (1, "drill", "passed"),
            (2, "drill", "failed"),
            (3, "drill", "failed"),
            (4, "outage", "failed")
        ]
    );
    assert_eq!((summary.runs[0].rto_ms, summary.runs[1].id.as_str()), (Some(1100), "run-2"));
    assert!(matches!(&summary.gaps[..], [gap] if gap.contains("monitor")), "{:?}", summary.gaps);
    let missing = [folder.path().join("missing")];
    assert!(files::include(&missing, Period::default(), &mut Evidence::default()).is_err());
}

#[test]
fn a_report_with_a_byte_order_mark_counts_and_an_oversized_file_is_a_gap() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join(REPORT_FILE);
    let include = || {
        let mut found = Evidence::default();
        files::include(&[folder.path().to_owned()], Period::default(), &mut found).unwrap();
        found
    };
    let report = include_str!("../../../samples/report-1.json").replace('\n', "\r\n");
    fs::write(&file, format!("\u{feff}{report}")).unwrap();
    assert_eq!(include().gaps, [""; 0]);
    fs::File::create(&file).unwrap().set_len(200 << 20).unwrap();
    let gaps = include().gaps;
    assert!(matches!(&gaps[..], [gap] if gap.contains("the limit of 128 MiB")), "{gaps:?}");
}

#[test]
fn the_file_of_a_shipped_evacuation_is_a_planned_move() {
    let folder = tempfile::tempdir().unwrap();
    Report { scenario: "evacuation".to_owned(), ..Report::default() }.write(folder.path()).unwrap();
    let mut found = Evidence::default();
    files::include(&[folder.path().to_owned()], Period::default(), &mut found).unwrap();
    assert!(found.runs[0].is_planned);
}

#[test]
fn only_the_file_of_a_drill_that_changed_this_cluster_can_meet_an_objective() {
    use Verdict::{Failed, Incomplete, Passed};
    let loss = json!({"changed_nothing": false, "region": "a", "is_planned": false});
    let named = |id: &str| json!({"is_temporary": false, "id": id});
    let rejection = json!(["The drill failed: the drill changed nothing: no such region"]);
    for (fields, runs, expected) in [
        (json!({"cluster": named("own"), "effect": loss}), 1, Passed),
        (json!({"cluster": named("own"), "effect": {"changed_nothing": false}}), 1, Incomplete),
        (json!({"cluster": named("other"), "effect": loss}), 0, Incomplete),
        (json!({"cluster": {"is_temporary": true}, "verdict": "failed"}), 0, Incomplete),
        (json!({"effect": {"changed_nothing": true}, "verdict": "failed"}), 0, Incomplete),
        (json!({}), 1, Incomplete),
        (json!({"scenario": "monitor", "fault": "planned interruption"}), 0, Incomplete),
        (json!({"verdict": "failed"}), 1, Failed),
        (
            json!({"verdict": "failed", "reasons": rejection, "tables": [], "effect": loss}),
            1,
            Failed,
        ),
        (json!({"verdict": "failed", "scenario": "drill", "trials": []}), 0, Incomplete),
        (
            json!({"verdict": "failed", "reasons": rejection, "trials": [], "tables": []}),
            0,
            Incomplete,
        ),
    ] {
        let mut report = json!({
            "schema": 1,
            "scenario": "region-loss",
            "verdict": "passed",
            "trials": [{"region": "a"}],
            "tables": [recovered("t", 900)],
        });
        report.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join(REPORT_FILE), report.to_string()).unwrap();
        let mut found = evidence(&[("t", RTO_5S)], Vec::new());
        found.cluster.id = Some("own".to_owned());
        files::include(&[folder.path().to_owned()], Period::default(), &mut found).unwrap();
        let summary = summary(found);
        assert_eq!((summary.runs.len(), summary.verdict), (runs, expected), "{fields}");
    }
}

#[test]
fn a_recorded_drill_that_changed_nothing_does_not_fail_the_period() {
    let reason = Some("The drill failed: the drill changed nothing: no such region".to_owned());
    let rejected = Run { reason, ..drill(1, RunVerdict::Failed, Vec::new()) };
    let summary =
        summary(evidence(&[], vec![legacy::convert_run(rejected), passed(2, Vec::new())]));
    assert_eq!(
        (summary.verdict, &summary.runs[0].verdict),
        (Verdict::Passed, &RunVerdict::Skipped)
    );
}

#[test]
fn only_a_report_of_this_command_is_replaced() {
    let folder = tempfile::tempdir().unwrap();
    check_directory(folder.path()).unwrap();
    write(&summary(Evidence::default()), folder.path()).unwrap();
    check_directory(folder.path()).unwrap();
    Report::default().write(folder.path()).unwrap();
    assert!(check_directory(folder.path()).unwrap_err().to_string().contains("--include"));
}

#[test]
fn a_date_covers_its_whole_day() {
    assert_eq!(period_start("1970-01-02"), Ok(24 * HOUR_MS));
    assert_eq!(period_end("1970-01-02"), Ok(48 * HOUR_MS - 1));
    assert_eq!(period_end("1970-01-01T02:00:00+01:00"), Ok(HOUR_MS));
    let age_ms = unix_ms(SystemTime::now()).abs_diff(period_start("2d").unwrap());
    assert!((47 * HOUR_MS..49 * HOUR_MS).contains(&age_ms));
    for wrong in ["yesterday", "1970-02-30", "2027", "20270101"] {
        assert!(period_start(wrong).is_err(), "{wrong}");
    }
}
