//! The cluster's outage records: how they merge with runs, what they prove, and what is missing from them.

use meridian_admin::types::TableCondition;

use super::*;

fn monitored(hour: u64, region: Option<&str>, tables: Vec<TableResult>) -> Run {
    Run {
        id: format!("outage-{hour}"),
        kind: RunKind::Outage,
        scenario: "monitor".to_owned(),
        region: region.map(str::to_owned),
        ..passed(hour, tables)
    }
}

fn with_records(records: Vec<OutageRecord>, runs: Vec<Run>) -> Evidence {
    let mut evidence = evidence(&[("t", RTO_5S)], runs);
    evidence.outage_records.records = records;
    evidence
}

fn evacuation(hour: u64, rto_ms: u64) -> OutageRecord {
    OutageRecord { kind: OutageKind::Evacuation, ..record(hour, vec![row("t", rto_ms)]) }
}

#[test]
fn a_real_outage_is_judged_without_any_run() {
    use TableVerdict::{Met, Missed, NotMeasured};
    let with_rto = |rto_ms: Figure| TableOutage { rto_ms, ..row("t", 0) };
    for (row, expected, verdict) in [
        (row("t", 900), Met, Verdict::Passed),
        (row("t", 9000), Missed, Verdict::ObjectiveMissed),
        (with_rto(Figure::AtMost { value: 4000 }), Met, Verdict::Passed),
        (with_rto(Figure::AtMost { value: 6000 }), NotMeasured, Verdict::Incomplete),
        (with_rto(Figure::AtLeast { value: 100 }), NotMeasured, Verdict::Incomplete),
        (with_rto(Figure::unknown("no router")), NotMeasured, Verdict::Incomplete),
        (TableOutage { had_copy: false, ..row("t", 900) }, NotMeasured, Verdict::Incomplete),
        (TableOutage { had_copy: false, ..row("t", 9000) }, Missed, Verdict::ObjectiveMissed),
    ] {
        let summary = summary(with_records(vec![record(1, vec![row.clone()])], Vec::new()));
        assert_eq!((summary.tables[0].verdict, summary.verdict), (expected, verdict), "{row:?}");
        assert_eq!(summary.tables[0].history.missed_in_records == [1], expected == Missed);
    }
}

#[test]
fn an_outage_appears_once_with_the_worst_figures_of_its_observers() {
    let stranded = TableOutage {
        stranded: Figure::measured(7),
        rpo_ms: Figure::measured(300),
        ..row("t", 900)
    };
    let runs = vec![
        monitored(1, Some("a"), vec![recovered("t", 3200)]),
        monitored(1, None, vec![recovered("t", 700), recovered("idle", 2400)]),
    ];
    let mut evidence = with_records(vec![record(1, vec![stranded])], runs);
    evidence.last_outages.push(RegionOutage {
        region: "a".to_owned(),
        lost_ms: Some(HOUR_MS + 30_000),
        returned_ms: Some(HOUR_MS + 50_000),
    });
    let summary = summary(evidence);
    assert!(summary.statement().contains("1 outage: 1 passed."), "{}", summary.statement());
    assert_eq!((summary.outages.len(), summary.outages[0].run), (1, Some(1)));
    let [worst, idle] = &summary.outages[0].tables[..] else { panic!("{:?}", summary.outages) };
    assert_eq!(
        [&worst.rto_ms, &worst.stranded, &worst.rpo_ms, &idle.rto_ms],
        [3200, 7, 300, 2400].map(Figure::measured).each_ref()
    );
    assert_eq!(summary.tables[0].history.measured, 1);
    assert!(html::page(&summary).contains("the power failed"));
}

#[test]
fn the_time_until_the_first_probe_of_a_monitor_is_only_a_bound() {
    let run = monitored(1, Some("a"), vec![recovered("t", 1055)]);
    let summary = summary(with_records(vec![record(1, vec![row("t", 0)])], vec![run]));
    assert_eq!(summary.outages[0].tables[0].rto_ms, Figure::AtMost { value: 1055 });
    assert_eq!(summary.tables[0].verdict, TableVerdict::Met);
}

/// The position of the run that the report merges with the record.
fn merged_run(record: OutageRecord, run: Run) -> Option<usize> {
    summary(with_records(vec![record], vec![run])).outages[0].run
}

#[test]
fn a_record_that_missed_the_beginning_merges_with_the_earlier_run_of_a_monitor() {
    let began_ms = HOUR_MS + 120_000;
    let later =
        OutageRecord { began_ms, returned_ms: Some(began_ms + 2000), ..record(1, Vec::new()) };
    let run = || monitored(1, Some("a"), vec![recovered("t", 900)]);
    let failed_back = OutageRecord { failback_began_ms: Some(began_ms), ..later.clone() };
    let marked = OutageRecord { lost_ms: Some(began_ms), ..later.clone() };
    assert_eq!(merged_run(failed_back, run()), Some(1));
    assert_eq!(merged_run(marked, run()), Some(1));
    assert_eq!(merged_run(later, run()), None);
}

#[test]
fn the_pause_at_a_return_without_a_failback_belongs_to_the_outage() {
    let long = || OutageRecord { returned_ms: Some(3 * HOUR_MS + 1000), ..record(1, Vec::new()) };
    let pause = |hour| monitored(hour, None, vec![recovered("t", 300)]);
    assert_eq!(merged_run(long(), pause(3)), Some(1));
    assert_eq!(merged_run(long(), pause(2)), None);
}

#[test]
fn the_record_of_a_drill_belongs_to_it_and_can_worsen_its_result() {
    for (rto_ms, expected) in [(1000, TableVerdict::Met), (9000, TableVerdict::Missed)] {
        let caused =
            OutageRecord { drill: Some("run-1".to_owned()), ..record(1, vec![row("t", rto_ms)]) };
        let runs = vec![passed(1, vec![recovered("t", 900)]), monitored(1, Some("a"), Vec::new())];
        let summary = summary(with_records(vec![caused], runs));
        assert!(summary.outages.is_empty() && summary.statement().contains("No outages."));
        assert_eq!((summary.drill_outages[0].run, summary.tables[0].verdict), (Some(1), expected));
    }
}

#[test]
fn an_evacuation_is_a_planned_move_also_if_a_monitor_saw_it() {
    let observed = monitored(1, Some("a"), vec![recovered("t", 300)]);
    let summary = summary(with_records(vec![evacuation(1, 200)], vec![observed]));
    assert!(summary.statement().contains("No outages. 1 planned move."), "{}", summary.statement());
    assert_eq!(summary.tables[0].verdict, TableVerdict::NotMeasured);
    assert_eq!(summary.tables[0].rto_ms, Figure::AtLeast { value: 300 });
}

#[test]
fn a_later_evacuation_does_not_hide_an_outage() {
    let records = vec![record(1, vec![row("t", 9000)]), evacuation(2, 200)];
    let summary = summary(with_records(records, Vec::new()));
    assert_eq!((summary.outages.len(), summary.verdict), (1, Verdict::ObjectiveMissed));
}

#[test]
fn only_the_loss_of_a_region_with_a_copy_meets_an_objective() {
    let quick = || passed(1, vec![recovered("t", 900)]);
    let marked = OutageRecord { drill: Some("run-1".to_owned()), ..record(1, vec![row("t", 900)]) };
    let elsewhere = TableOutage { had_copy: false, ..row("t", 900) };
    let copied_later = OutageRecord { tables: vec![elsewhere], ..marked.clone() };
    for (run, records) in [
        (Run { region: None, ..quick() }, vec![]),
        (Run { region: None, ..quick() }, vec![marked]),
        (Run { region: Some("c".to_owned()), ..quick() }, vec![]),
        (quick(), vec![copied_later]),
        (monitored(1, Some("a"), vec![recovered("t", 900)]), vec![]),
    ] {
        let summary = summary(with_records(records, vec![run.clone()]));
        assert_eq!(summary.tables[0].verdict, TableVerdict::NotMeasured, "{run:?}");
    }
}

#[test]
fn a_drill_from_before_a_table_had_its_copy_neither_proves_nor_blocks_it() {
    let note = Some("it had no copy in the lost region".to_owned());
    let unmeasured = TableResult { note, ..result("t", TableOutcome::NotMeasured, None) };
    let earlier = passed(1, vec![unmeasured]);
    let later = passed(2, vec![recovered("t", 900)]);
    let caused = OutageRecord {
        drill: Some("run-1".to_owned()),
        ..record(1, vec![TableOutage { had_copy: false, ..row("t", 0) }])
    };
    let alone = with_records(vec![caused.clone()], vec![earlier.clone()]);
    assert_eq!(summary(alone).verdict, Verdict::Incomplete);
    let both =
        |records: Vec<OutageRecord>| with_records(records, vec![earlier.clone(), later.clone()]);
    assert_eq!(summary(both(vec![caused])).verdict, Verdict::Passed);
    assert_eq!(summary(both(vec![])).verdict, Verdict::Incomplete, "a note is no evidence");

    let report = json!({
        "schema": 1,
        "scenario": "region-loss",
        "verdict": "passed",
        "cluster": {"id": "own"},
        "environment": {"date": "1970-01-01T01:00:00Z"},
        "trials": [],
        "tables": [{"table": "t", "outcome": "unaffected", "objective": RTO_5S, "has_lost_copy": false}],
    });
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join(history::REPORT_FILE), report.to_string()).unwrap();
    let mut found = both(vec![]);
    found.cluster.id = Some("own".to_owned());
    files::include(&[folder.path().to_owned()], Period::default(), &mut found).unwrap();
    assert_eq!(summary(found).verdict, Verdict::Passed);
}

#[test]
fn the_limits_of_a_lesser_fault_leave_a_table_without_an_objective() {
    let result = TableResult { objective: RTO_5S, is_met: Some(true), ..recovered("t", 900) };
    let summary = summary(evidence(&[], vec![Run { region: None, ..passed(1, vec![result]) }]));
    assert_eq!(summary.tables[0].verdict, TableVerdict::NoObjective);
    assert_eq!(summary.verdict, Verdict::Passed);
}

#[test]
fn an_rpo_of_zero_counts_only_from_a_known_release_and_for_a_table_with_another_copy() {
    use TableOutcome::{Recovered, Unavailable};
    let rpo_2s = TableObjective { rto_ms_max: None, rpo_ms_max: Some(2000) };
    for (version, copies, outcome, expected) in [
        (Some("0.6.0"), vec!["a", "b"], Recovered, TableVerdict::Met),
        (None, vec!["a", "b"], Recovered, TableVerdict::NotMeasured),
        (None, vec!["a"], Unavailable, TableVerdict::Missed),
    ] {
        let result = TableResult {
            rpo_ms: Some(0),
            stranded: Some(0),
            objective: rpo_2s,
            is_met: Some(true),
            ..result("t", outcome, Some(900))
        };
        let run = Run { version: version.map(str::to_owned), ..passed(1, vec![result]) };
        let mut evidence = evidence(&[("t", rpo_2s)], vec![run]);
        evidence.tables.insert("t".to_owned(), copies.into_iter().map(str::to_owned).collect());
        assert_eq!(summary(evidence).tables[0].verdict, expected, "{version:?}");
    }
}

#[test]
fn a_period_is_incomplete_where_the_cluster_has_no_records() {
    let history = |created: u64, since: Option<u64>, dropped: Option<u64>| {
        let mut evidence = with_records(vec![record(9, vec![row("t", 900)])], Vec::new());
        evidence.cluster.created_ms = Some(created * HOUR_MS);
        evidence.outage_records.recorded_since_ms = since.map(|hour| hour * HOUR_MS);
        evidence.outage_records.dropped_until_ms = dropped.map(|hour| hour * HOUR_MS);
        evidence
    };
    for (from, evidence, gap) in [
        (1, history(3, Some(3), None), None),
        (1, history(3, Some(5), None), Some("Outages before 1970-01-01 05:00:00")),
        (6, history(3, Some(5), None), None),
        (6, history(3, None, None), Some("has not begun to record")),
        (6, history(3, Some(3), Some(7)), Some("dropped outages")),
        (8, history(3, Some(3), Some(7)), None),
    ] {
        let summary = since(from, evidence);
        assert_eq!(summary.verdict == Verdict::Passed, gap.is_none(), "{:?}", summary.gaps);
        assert!(gap.is_none_or(|text| summary.gaps[0].contains(text)), "{:?}", summary.gaps);
    }
}

#[test]
fn a_table_that_a_record_may_lack_has_not_met_its_objective() {
    let partial = OutageRecord { tables_omitted: 1, ..record(2, vec![row("listed", 900)]) };
    let runs = vec![passed(1, vec![recovered("t", 900)])];
    let mut evidence = evidence(&[("t", RTO_5S), ("listed", RTO_5S)], runs);
    evidence.outage_records.records.push(partial);
    let summary = summary(evidence);
    let verdicts = summary.tables.iter().map(|table| (table.table.as_str(), table.verdict));
    assert_eq!(
        Vec::from_iter(verdicts),
        [("t", TableVerdict::NotMeasured), ("listed", TableVerdict::Met)]
    );
    let name = "the outage of a at 1970-01-01 02:00:01 UTC";
    assert!(summary.gaps[0].contains(name), "{:?}", summary.gaps);
}

#[test]
fn the_absence_of_a_removed_region_ends_with_its_removal() {
    let open =
        || with_records(vec![OutageRecord { returned_ms: None, ..record(1, vec![]) }], vec![]);
    assert_eq!(since(5, open()).outages.len(), 1);
    let removed = Evidence { removed_regions: [("a".to_owned(), 2 * HOUR_MS)].into(), ..open() };
    assert!(since(5, removed).outages.is_empty());
}

#[test]
fn only_a_table_that_is_protected_now_is_green() {
    for condition in [Some(TableCondition::Protected), Some(TableCondition::SingleCopy), None] {
        let mut evidence = with_records(vec![record(1, vec![row("t", 900)])], Vec::new());
        evidence.assessments.extend(condition.clone().map(|condition| TableAssessment {
            table: "t".to_owned(),
            condition,
            next_step: Some("add a replica".to_owned()),
            ..TableAssessment::default()
        }));
        let summary = summary(evidence);
        let page = html::page(&summary);
        let is_green = page.contains("<td>t</td><td><b class=\"good\">");
        assert_eq!(is_green, condition == Some(TableCondition::Protected));
        assert_eq!(page.contains("next step: add a replica"), condition.is_some());
        assert_eq!(
            summary.statement().ends_with("Now 1 unprotected table: 1 single copy."),
            condition == Some(TableCondition::SingleCopy)
        );
    }
}

#[test]
fn an_interruption_during_the_failback_is_judged_as_an_rto() {
    use TableVerdict::{Met, Missed, NotMeasured};
    for (failback, expected, outage, worst_ms) in [
        (Figure::measured(600_000), Missed, "objective missed", 600_000),
        (Figure::AtLeast { value: 6000 }, Missed, "objective missed", 6000),
        (Figure::AtLeast { value: 100 }, NotMeasured, "not measured", 100),
        (Figure::measured(400), Met, "passed", 400),
        (Figure::AtMost { value: 0 }, Met, "passed", 0),
        (Figure::unknown("not reported"), NotMeasured, "not measured", 0),
    ] {
        let row = TableOutage { failback_interruption_ms: failback, ..row("t", 0) };
        let summary = summary(with_records(vec![record(1, vec![row])], Vec::new()));
        let table = &summary.tables[0];
        assert_eq!((table.verdict, table.rto_ms.lower_bound()), (expected, worst_ms));
        assert_eq!(summary.outages[0].verdict.unwrap().label(), outage);
        assert_eq!(table.history.affected, u64::from(worst_ms > 0));
    }
}

fn after_a_passed_drill(record: OutageRecord) -> Summary {
    summary(with_records(vec![record], vec![passed(1, vec![recovered("t", 900)])]))
}

#[test]
fn an_evacuation_that_no_router_reported_is_missing_evidence() {
    let unreported = |record: OutageRecord| OutageRecord {
        incomplete_reason: Some("no router reported".to_owned()),
        ..record
    };
    let empty = || OutageRecord { tables: Vec::new(), ..evacuation(2, 0) };
    let summary = after_a_passed_drill(empty());
    assert_eq!((summary.verdict, summary.tables[0].verdict), (Verdict::Passed, TableVerdict::Met));
    for (record, expected) in [
        (evacuation(2, 9000), Verdict::ObjectiveMissed),
        (empty(), Verdict::Incomplete),
        (record(2, Vec::new()), Verdict::Incomplete),
    ] {
        assert_eq!(after_a_passed_drill(unreported(record)).verdict, expected);
    }
}

#[test]
fn an_idle_table_is_undecided_only_if_it_lost_a_copy_in_an_outage() {
    let unknown = || Figure::unknown("not seen");
    for (kind, had_copy, failed_requests, expected) in [
        (OutageKind::Evacuation, true, unknown(), Verdict::Passed),
        (OutageKind::RegionLoss, false, unknown(), Verdict::Passed),
        (OutageKind::RegionLoss, true, unknown(), Verdict::Incomplete),
        (OutageKind::Evacuation, true, Figure::AtLeast { value: 3 }, Verdict::Incomplete),
    ] {
        let row = TableOutage { had_copy, rto_ms: unknown(), failed_requests, ..row("t", 0) };
        let record = OutageRecord { kind, ..record(2, vec![row]) };
        assert_eq!(after_a_passed_drill(record.clone()).verdict, expected, "{record:?}");
    }
}

#[test]
fn an_outage_that_nothing_measured_keeps_the_period_from_passing() {
    use TableVerdict::{Met, NotMeasured};
    let observed = || monitored(2, Some("a"), vec![recovered("t", 900)]);
    let interrupted = Run { verdict: RunVerdict::Interrupted, tables: Vec::new(), ..observed() };
    for (is_derived, monitor, expected, verdict) in [
        (true, None, NotMeasured, Verdict::Incomplete),
        (false, Some(interrupted), NotMeasured, Verdict::Incomplete),
        (true, Some(observed()), Met, Verdict::Passed),
    ] {
        let mut evidence = with_records(Vec::new(), vec![passed(1, vec![recovered("t", 900)])]);
        evidence.runs.extend(monitor);
        evidence.last_outages.extend(is_derived.then(|| RegionOutage {
            region: "a".to_owned(),
            lost_ms: Some(2 * HOUR_MS + 30_000),
            returned_ms: Some(2 * HOUR_MS + 50_000),
        }));
        let summary = summary(evidence);
        assert_eq!((summary.tables[0].verdict, summary.verdict), (expected, verdict));
        assert_eq!(summary.gaps.is_empty(), expected == Met, "{:?}", summary.gaps);
    }
}

#[test]
fn an_outage_without_a_date_is_not_mistaken_for_an_earlier_one() {
    let returning = |records| {
        let mut evidence = with_records(records, vec![passed(1, vec![recovered("t", 900)])]);
        evidence.last_outages.push(RegionOutage { region: "a".to_owned(), ..Default::default() });
        evidence
    };
    let earlier = record(2, vec![row("t", 900)]);
    for until_ms in [None, Some(50 * HOUR_MS)] {
        let period = Period { from_ms: None, until_ms };
        let summary = Summary::new(returning(vec![earlier.clone()]), period, 100 * HOUR_MS);
        assert_eq!(summary.verdict, Verdict::Incomplete);
        assert_eq!(summary.outages[1].began_ms, 100 * HOUR_MS);
        assert!(summary.outages[1].cause.contains("unknown time"));
    }
    let open = OutageRecord { returned_ms: None, ..earlier };
    assert_eq!(summary(returning(vec![open])).outages.len(), 1);
}
