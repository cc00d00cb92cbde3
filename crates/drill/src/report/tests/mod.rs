//! From a recorded history to the report, without a cluster.

mod text;

use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::measure::rpo_rto::{MS, SECOND};
use crate::workload::record::{CallStatus, ItemRequest, Key, Record, ReportedContent, Write};

/// 100 calls a second for 30 s; a router holds those that are due in the 300 ms from second 10.
fn recorded() -> Vec<Record> {
    let call = |number: u32| {
        let write = Write { client: 0, sequence: number + 1 };
        let intended = u64::from(number) * 10 * MS;
        let held = (10_000 * MS..10_300 * MS).contains(&intended);
        Record {
            client: 0,
            key: Key::Cold(write),
            request: ItemRequest::Put(write),
            status: CallStatus::Ok,
            seen: ReportedContent::Unreported,
            intended,
            started: intended,
            ended: 4 * MS + if held { 10_300 * MS } else { intended },
            region: None,
        }
    };
    (0..3000).map(call).collect()
}

fn trial(change: fn(&mut Trial)) -> TrialReport {
    let mut trial = Trial {
        rto_ms: Some(304.0),
        rpo_ms: 120.0,
        rpo_writes: 4,
        stranded: 4,
        merged: 4,
        regions_equal: true,
        ..Trial::default()
    };
    change(&mut trial);
    let lags = [LagSample { written: 5 * SECOND, lag: 40 * MS }];
    TrialReport {
        trial,
        measures: BTreeMap::from([("lag_ms_p50".to_owned(), 40.0)]),
        buckets: buckets(&recorded(), &lags, 10 * SECOND),
        marks: vec![(15.0, "failback".to_owned()), (0.0, "crash of <us>".to_owned())],
        region: Some("us-east-1".to_owned()),
        ..TrialReport::default()
    }
}

fn report(trials: Vec<TrialReport>) -> Report {
    Report {
        scenario: "region-loss".into(),
        fault: "kill".into(),
        rate: 50.0,
        trials,
        ..Report::default()
    }
}

fn good() -> Report {
    report(vec![trial(|_| {})])
}

#[test]
fn every_format_carries_the_same_verdict() {
    let limit = |ms| Some(Duration::from_millis(ms));
    let none = Objectives::default();
    let strict = Objectives { rto_max: limit(303), ..none };
    let exact = Objectives {
        rto_max: limit(304),
        rpo_max: limit(120),
        failed_requests_max: Some(0),
        ..none
    };
    let with =
        |objectives, change| Report { objectives, ..report(vec![trial(|_| {}), trial(change)]) };
    let odd = TrialReport { findings: vec!["the fault had no effect".into()], ..trial(|_| {}) };
    let one_write = report(vec![trial(|one| one.rpo_ms = 0.0)]);
    let cases = [
        (good(), "passed", 0),
        (with(exact, |_| {}), "passed", 0),
        (with(strict, |one| one.rto_ms = Some(1.0)), "objective_missed", 3),
        (with(exact, |one| one.rpo_ms = 121.0), "objective_missed", 3),
        (with(exact, |one| one.unknown = 1), "objective_missed", 3),
        (
            Report { objectives: Objectives { rpo_max: limit(0), ..none }, ..one_write },
            "objective_missed",
            3,
        ),
        (with(strict, |one| one.lost = 1), "failed", 1),
        (with(none, |one| one.rto_ms = None), "failed", 1),
        (with(none, |one| one.regions_equal = false), "failed", 1),
        (report(vec![odd]), "failed", 1),
        (Report { objectives: strict, ..report(vec![]) }, "failed", 1),
        (Report { ending: Ending::Error("trial 2: \u{1b}<".into()), ..good() }, "failed", 1),
        (Report { ending: Ending::Aborted("false".into()), ..good() }, "failed", 1),
        (Report { ending: Ending::Interrupted, ..good() }, "interrupted", 130),
        (Report { ending: Ending::Skipped("busy".into()), ..report(vec![]) }, "skipped", 4),
    ];
    let folder = tempfile::tempdir().unwrap();
    let directory = folder.path().join("new");
    let read = |name| std::fs::read_to_string(directory.join(name)).unwrap();
    for (report, name, status) in cases {
        report.write(&directory).unwrap();
        let html = read("report.html");
        let xml = read("junit.xml");
        let text = report.text(Detail::Summary, None).render(false);
        let json: Value = serde_json::from_str(&read("report.json")).unwrap();
        assert_eq!(report.verdict().exit_code(), std::process::ExitCode::from(status), "{text}");
        assert_eq!((&json["verdict"], &json["exit_status"]), (&json!(name), &json!(status)));
        assert_eq!(json["reasons"] == json!([]), status == 0, "{text}");
        assert!(html.contains(&format!("data-verdict=\"{name}\"")));
        assert_eq!(html.contains("passed"), status == 0, "{text}");
        assert!(xml.contains(&format!("name=\"verdict\" value=\"{name}\"")));
        assert_eq!(xml.contains("failures=\"0\" errors=\"0\""), status == 0, "{xml}");
        assert!(!xml.contains('\u{1b}'));
        let last_line = text.lines().last().unwrap();
        assert!(last_line.contains(&name.replace('_', " ").to_uppercase()), "{text}");
    }
}

proptest! {
    #[test]
    fn dropping_figures_never_makes_a_drill_green(
        statuses in prop::collection::vec(0..2u8, 3),
        dropped in prop::collection::vec(0..4u8, 3),
    ) {
        let objectives = Objectives { has_workload: true, ..Objectives::default() };
        let mut partial = Report { objectives, ..report(vec![trial(|_| {}); 3]) };
        for (result, status) in partial.trials.iter_mut().zip(statuses) {
            result.measures.insert(WORKLOAD_STATUS.to_owned(), f64::from(status));
        }
        let whole = partial.clone();
        for (result, part) in partial.trials.iter_mut().zip(dropped) {
            match part {
                0 => result.measures.clear(),
                1 => result.trial.rto_ms = None,
                _ => {}
            }
        }
        prop_assert!(partial == whole || !partial.is_green());
    }
}

#[test]
fn the_statement_is_true_of_each_outcome() {
    let said = |change| report(vec![trial(change)]).statement();
    assert_eq!(
        said(|_| {}),
        "Clients were not served for 304 ms. 4 acknowledged writes were stranded in us-east-1; all were recovered."
    );
    assert_eq!(
        said(|one| *one = Trial { rto_ms: Some(4.0), regions_equal: true, ..Trial::default() }),
        "Clients were served without an outage, and no request failed. No acknowledged write was stranded or lost."
    );
    let of = |scenario: &str| Report { scenario: scenario.into(), ..good() }.statement();
    let several = report(vec![trial(|_| {}), trial(|one| one.rto_ms = Some(420.0))]);
    for (statement, part) in [
        (said(|one| (one.rto_ms, one.failed) = (Some(4.0), 1)), "no outage, but 1 request failed"),
        (said(|one| one.rto_ms = Some(5000.0)), "Requests failed or were delayed for 5 s."),
        (said(|one| one.rto_ms = None), "Service did not recover"),
        (said(|one| (one.stranded, one.lost) = (3, 1)), "1 acknowledged write was lost; 3 more"),
        (said(|one| one.merged = 3), "3 were recovered and 1 superseded"),
        (said(|one| (one.stranded, one.merged) = (0, 0)), "they are not yet recovered"),
        (
            several.statement(),
            "304 ms (median of 2 trials; the longest was 420 ms). In total, 8 ack",
        ),
        (of("restore"), "The restored table was readable after 304 ms."),
        (of("transactions"), "The longest pause in transactions was 304 ms."),
        (report(vec![]).statement(), "there are no results"),
    ] {
        assert!(statement.contains(part), "{statement}");
    }
}

#[test]
fn nothing_is_called_safe_beside_stranded_writes_or_lost_updates() {
    let clean =
        || trial(|one| *one = Trial { rto_ms: Some(4.0), regions_equal: true, ..Trial::default() });
    let mut application = clean();
    application.add_user_tables([("orders".to_owned(), (5, 1))].into(), 4_000.0);
    let objectives = Objectives { rpo_max: Some(Duration::from_secs(1)), ..Objectives::default() };
    let application = Report { objectives, ..report(vec![application]) };
    assert_eq!(application.verdict(), Verdict::ObjectiveMissed);
    let measured = |measures: &[(&str, f64)]| {
        let measures = measures.iter().map(|(name, value)| ((*name).to_owned(), *value)).collect();
        report(vec![TrialReport { measures, ..clean() }])
    };
    let lost =
        [("lost_updates", 5.0), ("lost_updates_failover", 2.0), ("lost_updates_failback", 3.0)];
    for (report, part) in [
        (application, "5 acknowledged writes were stranded in us-east-1; 4 were recovered"),
        (measured(&lost), "were lost: 2 in the failover and 3 in the failback."),
        (measured(&[("updates_stranded", 1.0)]), "but the counters had 1 stranded write."),
        (Report { ending: Ending::Interrupted, ..measured(&[]) }, "In the completed trials"),
        (Report { scenario: "monitor".into(), ..measured(&[]) }, "of the monitor's writes"),
    ] {
        let statement = report.statement();
        assert!(
            statement.contains(part) && !statement.contains("No acknowledged write"),
            "{statement}"
        );
    }
}

#[test]
fn json_keeps_the_fields_of_schema_1() {
    let mut report = report(vec![trial(|_| {}), trial(|one| one.rto_ms = None)]);
    report.measures.insert("ratio".to_owned(), vec![1.5, 1.25, 40.0]);
    let json = report.json();
    assert_eq!((&json["schema"], &json["fault"]), (&json!(1), &json!("kill")));
    assert_eq!(json.get("latency_ms"), Some(&Value::Null));
    let fields = "rto_ms rpo_ms rpo_writes stranded merged overwritten lost failed unknown gap_ms_max regions_equal";
    for field in fields.split(' ') {
        assert!(json["trials"][1].get(field).is_some(), "{field}");
        assert!(json["definitions"][field].is_string(), "{field}");
    }
    assert_eq!(json["summary"]["rto_ms"], json!({"p50": 304.0, "p99": null, "max": null}));
    assert_eq!(json["summary"]["ratio"], json!({"p50": 1.5, "p99": 40.0, "max": 40.0}));
}

#[test]
fn figures_claim_no_more_precision_than_they_have() {
    let rows = |trials| report(vec![trial(|one| one.rpo_ms = 0.0); trials]).result_rows(|_| true);
    assert_eq!(rows(99)[0], ["figure", "median", "maximum", "objective", ""]);
    assert_eq!(rows(100)[0][2], "p99");
    assert_eq!(rows(1)[2][..2], ["Recovery point (RPO)", "under 20 ms"]);
    assert_eq!(rows(1)[3][..2], ["Replication lag before the fault, median", "40 ms"]);
}

#[test]
fn a_drill_and_its_recorded_run_show_the_same_rto() {
    let report = report(vec![trial(|one| one.rto_ms = Some(224.3))]);
    assert_eq!(report.result_rows(|_| true)[1][1], "225 ms");
    assert_eq!(report.rto_ms().upper_bound(), Some(225));
}

#[test]
fn the_page_stands_alone_and_is_escaped() {
    let mut report = good();
    report.trials[0].user_tables =
        vec![UserTable { table: "a&b".into(), stranded: 2, conflicts: 1 }];
    let page = html::page(&report);
    for part in
        ["Replication lag", ">crash of &lt;us&gt;<", "a&amp;b", "2 stranded writes and 1 conflict."]
    {
        assert!(page.contains(part), "{part}");
    }
    let (unfolded, _) = page.split_once("<h2>Details</h2>").unwrap();
    assert!(!unfolded.contains("gap_ms_max") && page.contains("<summary>Definitions</summary>"));
    for foreign in ["http://", "https://", "<script", "<us>"] {
        assert!(!page.contains(foreign), "{foreign}");
    }
}

#[test]
fn a_short_outage_reaches_zero_at_any_phase_although_no_request_failed() {
    for phase in [0, 30, 70] {
        let buckets = buckets(&recorded(), &[], 10 * SECOND - phase * MS);
        let empty: Vec<f64> =
            buckets.iter().filter(|one| one.served == 0.0).map(|one| one.at_s).collect();
        assert!(empty.len() >= 2 && empty.iter().all(|at| (0.0..0.4).contains(at)), "{empty:?}");
        assert_eq!((buckets[0].served, buckets[buckets.len() - 1].served), (100.0, 100.0));
    }
    let light: Vec<Record> = recorded().into_iter().step_by(50).collect();
    assert!(buckets(&light, &[], 10 * SECOND).iter().all(|one| one.served > 0.0));
}
