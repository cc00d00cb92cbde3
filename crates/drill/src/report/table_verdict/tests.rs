//! From the probes, the routers' counts and the stranded writes of a table to its verdict, and to that of the drill.

use meridian_admin::types::{RunKind, RunVerdict};
use proptest::prelude::*;

use super::*;
use crate::measure::downtime::{Response, probed};
use crate::measure::rpo_rto::SECOND;
use crate::measure::traffic::RequestOutage;
use crate::report::{Detail, Report, Trial, TrialReport, Verdict, html, junit};
use TableOutcome::{NotMeasured, NotRecovered, Recovered, Unaffected, Unavailable};

/// A fault from 10 s until the healing at 50 s, and an objective of 2 s.
fn criteria() -> TableCriteria<'static> {
    TableCriteria {
        starts: &[10 * SECOND],
        ends: &[50 * SECOND],
        objective: TableObjective { rto_ms_max: Some(2_000), rpo_ms_max: None },
        exposure: Some(TableRpo::measured(0, 0)),
        ..TableCriteria::default()
    }
}

fn judged(
    table: &str,
    interval_ms: u64,
    until_ms: u64,
    criteria: &TableCriteria<'_>,
) -> TableTrial {
    let track = probed(ProbeHistory::new(interval_ms * MS, None), 0, &[0..0, 10_000..until_ms]);
    TableTrial::judge(table, &track, criteria)
}

fn report(trials: Vec<Vec<TableTrial>>) -> Report {
    let trial = Trial { rto_ms: Some(4.0), regions_equal: true, ..Trial::default() };
    let with = |tables| TrialReport { trial: trial.clone(), tables, ..TrialReport::default() };
    Report { trials: trials.into_iter().map(with).collect(), ..Report::default() }
}

#[test]
fn an_objective_is_missed_only_by_what_the_probes_prove() {
    let exempt = || TableCriteria { exemption: Some("it has no replica".to_owned()), ..criteria() };
    let unjudged = TableCriteria { objective: TableObjective::default(), ..exempt() };
    let patient = TableObjective { rto_ms_max: Some(600_000), rpo_ms_max: None };
    let monitored = TableCriteria { ends: &[], objective: patient, ..criteria() };
    for (interval_ms, until_ms, criteria, expected) in [
        (100, 10_000, criteria(), (Unaffected, Some(true))),
        (100, 11_500, criteria(), (Recovered, Some(true))),
        (100, 45_000, criteria(), (Recovered, Some(false))),
        (100, 52_000, criteria(), (NotRecovered, Some(false))),
        (100, 52_000, exempt(), (Unavailable, Some(false))),
        (100, 52_000, unjudged, (Unavailable, None)),
        (100, 11_500, exempt(), (Recovered, Some(true))),
        (100, 90_000, monitored, (NotRecovered, None)),
        (10_000, 11_500, criteria(), (Recovered, None)),
        (25_000, 11_500, criteria(), (Unaffected, None)),
        (70_000, 45_000, criteria(), (NotMeasured, None)),
    ] {
        let result = judged("orders", interval_ms, until_ms, &criteria).result;
        assert_eq!((result.outcome, result.is_met), expected, "{interval_ms} {until_ms}");
    }
}

#[test]
fn the_responses_of_a_namesake_prove_no_recovery() {
    for (has_lost_copy, until_ms, expected) in [
        (true, 11_500, (NotMeasured, None)),
        (true, 52_000, (NotRecovered, Some(false))),
        (false, 11_500, (Recovered, Some(true))),
    ] {
        let has_lost_copy = Some(has_lost_copy);
        let criteria = TableCriteria { has_namesake: true, has_lost_copy, ..criteria() };
        let result = judged("orders", 100, until_ms, &criteria).result;
        assert_eq!((result.outcome, result.is_met), expected, "{has_lost_copy:?} {until_ms}");
    }
}

#[test]
fn a_refused_probe_does_not_hide_an_earlier_miss() {
    for (until_ms, is_met) in [(11_500, None), (45_000, Some(false)), (90_000, Some(false))] {
        let mut track = probed(ProbeHistory::new(100 * MS, None), 0, &[0..0, 10_000..until_ms]);
        track.record(60 * SECOND, 60 * SECOND, Response::Refused("denied".to_owned()));
        let result = TableTrial::judge("orders", &track, &criteria()).result;
        assert_eq!((result.outcome, result.is_met), (NotMeasured, is_met), "{until_ms}");
    }
}

#[test]
fn a_miss_without_an_upper_bound_is_recorded_with_its_lower_bound() {
    for (until_ms, is_missed) in [(11_500, false), (45_000, true)] {
        let mut track = probed(ProbeHistory::new(100 * MS, None), 0, &[0..0, 10_000..until_ms]);
        track.record(60 * SECOND, 60 * SECOND, Response::Refused("denied".to_owned()));
        let recorded = TableTrial::judge("orders", &track, &criteria()).into_recorded();
        assert_eq!(recorded.rto_ms, None);
        assert_eq!(recorded.rto_ms_min.map(|ms| ms > 2_000), is_missed.then_some(true));
    }
    assert_eq!(judged("orders", 100, 45_000, &criteria()).into_recorded().rto_ms_min, None);
}

#[test]
fn the_rpo_is_judged_where_it_is_known() {
    let is_met = |limit, exposure: Option<(u64, u64)>| {
        let objective = TableObjective { rto_ms_max: None, rpo_ms_max: Some(limit) };
        let exposure = exposure.map(|(stranded, rpo_ms)| TableRpo::measured(stranded, rpo_ms));
        judged("orders", 100, 11_000, &TableCriteria { objective, exposure, ..criteria() })
            .result
            .is_met
    };
    assert_eq!(is_met(500, Some((3, 500))), Some(true));
    assert_eq!(is_met(500, Some((3, 501))), Some(false));
    assert_eq!(is_met(0, Some((1, 0))), Some(false));
    assert_eq!(is_met(500, None), None);
}

#[test]
fn the_worst_trial_of_a_table_decides_in_every_format() {
    let of = |until_ms| vec![judged("<a&b>", 100, until_ms, &criteria())];
    assert_eq!(report(vec![of(11_000)]).verdict(), Verdict::Passed);
    let report = report(vec![of(11_000), of(45_000), of(10_000)]);
    assert_eq!(report.verdict(), Verdict::ObjectiveMissed);
    assert_eq!(report.tables()[0].rto_ms, Some(35_005));
    assert_eq!(report.json()["tables"][0]["probe_interval_ms"], 100);
    assert_eq!(report.reasons(), ["Table <a&b>: RTO 35.0 s, but the objective is at most 2 s."]);
    let page = html::page(&report);
    let xml = junit::document(&report);
    assert!(page.contains("<td>&lt;a&amp;b&gt;</td>") && !page.contains("<a&b>"), "{page}");
    assert!(xml.contains("name=\"table &lt;a&amp;b&gt;\"><failure") && !xml.contains("<a&b>"));
}

#[test]
fn the_text_is_bounded_for_many_tables() {
    let table = |number: u32| judged(&format!("t{number}"), 1_000, 55_000, &criteria());
    let report = report(vec![(0..500).map(table).collect()]);
    let text = report.text(Detail::Full, None).render(false);
    assert!(text.lines().count() < 100, "{text}");
    assert!(html::page(&report).contains("<td>t499</td>"));
}

/// Requests that begin to fail at T0.
fn failing(last_failed_ms: u64, until_ms: Option<u64>) -> TableRequests {
    let outage = RequestOutage {
        from: 10 * SECOND,
        last_failed: Some(last_failed_ms * MS),
        until: until_ms.map(|ms| ms * MS),
        error: Some("AccessDeniedException".to_owned()),
    };
    TableRequests { succeeded: 9, failed: 5, outages: vec![outage], ..Default::default() }
}

/// A table whose probes are served again 0.5 s after T0.
fn with_requests(requests: TableRequests, criteria: TableCriteria<'_>) -> TableTrial {
    judged("orders", 100, 10_500, &TableCriteria { requests: Some(requests), ..criteria })
}

#[test]
fn the_worse_of_probes_and_requests_decides() {
    let lost = TableRequests { gap: Some("a router restarted".to_owned()), ..Default::default() };
    for (requests, outcome, rto_ms, is_met) in [
        (TableRequests::default(), Recovered, Some(505), Some(true)),
        (failing(10_400, Some(10_700)), Recovered, Some(700), Some(true)),
        (failing(15_000, Some(15_200)), Recovered, Some(5_200), Some(false)),
        // The application sends nothing for a long time, or never again.
        (failing(10_400, Some(55_000)), Recovered, Some(505), Some(true)),
        (failing(10_400, None), Recovered, Some(505), Some(true)),
        // It is locked out until the failback, or only some of its requests fail.
        (failing(51_000, Some(51_200)), NotRecovered, None, Some(false)),
        (failing(49_700, Some(49_701)), NotRecovered, None, Some(false)),
        (failing(30_000, None), NotRecovered, None, Some(false)),
        (lost, Recovered, None, None),
    ] {
        let result = with_requests(requests.clone(), criteria()).result;
        let found = (result.outcome, result.rto_ms, result.is_met);
        assert_eq!(found, (outcome, rto_ms, is_met), "{requests:?}");
    }
}

#[test]
fn probes_decide_where_the_routers_cannot_be_read() {
    let uncounted = Some("the router refused the key".to_owned());
    let unread = TableRequests { uncounted: uncounted.clone(), ..Default::default() };
    let table = with_requests(unread, criteria());
    assert_eq!((table.result.rto_ms, table.result.is_met), (Some(505), Some(true)));
    assert!(table.result.note.as_ref().unwrap().contains("its RTO may be longer"));
    assert_eq!(table.traffic.as_ref().unwrap().rto_ms.upper_bound(), None);
    assert_eq!(report(vec![vec![table]]).verdict(), Verdict::Passed);
    let seen_elsewhere = TableRequests { uncounted, ..failing(15_000, Some(15_200)) };
    assert_eq!(with_requests(seen_elsewhere, criteria()).result.is_met, Some(false));
}

#[test]
fn only_an_observed_miss_is_recorded_as_one() {
    let undecided = report(vec![vec![judged("orders", 25_000, 11_500, &criteria())]]);
    assert_eq!(undecided.record("r", RunKind::Drill).verdict, RunVerdict::Passed);
    assert_eq!(undecided.json()["recorded_verdict"], "passed");
    let missed = report(vec![vec![judged("orders", 100, 45_000, &criteria())]]);
    assert_eq!(missed.record("r", RunKind::Drill).verdict, RunVerdict::ObjectiveMissed);
}

#[test]
fn a_table_that_recovers_just_before_the_healing_has_recovered() {
    let criteria = TableCriteria { requests: Some(failing(49_800, Some(50_100))), ..criteria() };
    assert_eq!(judged("orders", 100, 49_900, &criteria).result.outcome, Recovered);
}

#[test]
fn an_application_that_is_locked_out_fails_a_drill_without_objectives() {
    let unjudged = TableCriteria { objective: TableObjective::default(), ..criteria() };
    let report = report(vec![vec![with_requests(failing(51_000, Some(51_200)), unjudged)]]);
    assert_eq!(report.verdict(), Verdict::Failed);
    let table = &report.json()["tables"][0];
    assert_eq!(table["traffic"]["failed"]["value"], 5);
    assert_eq!(table["figures"]["probe_rto_ms"]["value"], 505);
    assert_eq!(table["figures"]["rto_ms"]["kind"], "at_least");
    for page in [report.text(Detail::Summary, None).render(false), html::page(&report)] {
        let page = Vec::from_iter(page.split_whitespace()).join(" ");
        assert!(page.contains("kept failing with AccessDeniedException"), "{page}");
    }
}

#[test]
fn a_table_whose_only_copy_is_lost_misses_an_rpo_objective() {
    let exposure = Some(TableRpo::of_only_copy("a"));
    let objective = TableObjective { rto_ms_max: None, rpo_ms_max: Some(2_000) };
    let exemption = Some("it has no replica".to_owned());
    let criteria = TableCriteria { objective, exposure, exemption, ..criteria() };
    let report = report(vec![vec![judged("sessions", 100, 52_000, &criteria)]]);
    assert_eq!(report.verdict(), Verdict::ObjectiveMissed);
    let recorded = report.record("r", RunKind::Drill).tables.remove(0);
    assert_eq!((recorded.rpo_ms, recorded.is_met), (None, Some(false)));
    assert!(recorded.note.unwrap().contains("its RPO is unbounded"));
}

#[test]
fn a_table_without_a_copy_in_the_lost_region_is_not_recorded_as_measured() {
    let criteria = TableCriteria { has_lost_copy: Some(false), ..criteria() };
    let report = report(vec![vec![judged("away", 100, 10_000, &criteria)]]);
    assert_eq!(report.tables()[0].outcome, Unaffected);
    let recorded = report.record("r", RunKind::Drill).tables.remove(0);
    assert_eq!((recorded.outcome, recorded.rto_ms, recorded.is_met), (NotMeasured, None, None));
}

#[test]
fn only_a_stored_objective_that_is_undecided_changes_the_verdict() {
    let stored = criteria();
    let of_drill = TableCriteria {
        objective: TableObjective::default(),
        drill_objective: stored.objective,
        ..criteria()
    };
    let rarely_probed = |criteria| report(vec![vec![judged("orders", 25_000, 11_500, criteria)]]);
    assert_eq!(rarely_probed(&stored).verdict(), Verdict::ObjectiveMissed);
    assert!(junit::document(&rarely_probed(&stored)).contains("was not shown to meet"));
    let incomplete = rarely_probed(&of_drill);
    assert_eq!(incomplete.verdict(), Verdict::Passed);
    assert_eq!(incomplete.json()["is_green"], false);
    assert!(!incomplete.record("r", RunKind::Drill).is_green());
    assert!(html::page(&incomplete).contains("<header class=\"doubtful\""));
}

/// The evidence about a table in one trial.
#[derive(Debug, Clone)]
struct Evidence {
    down_until_ms: u64,
    requests: TableRequests,
    exposure: TableRpo,
}

fn evidence() -> impl Strategy<Value = Evidence> {
    let time_ms = || prop_oneof![3 => 10_000..12_500u64, 1 => 10_000..70_000u64];
    let pause_ms = prop::option::of(0..3_000u64);
    let requests = (time_ms(), pause_ms).prop_map(|(last_failed_ms, pause_ms)| {
        failing(last_failed_ms, pause_ms.map(|pause_ms| last_failed_ms + pause_ms))
    });
    (time_ms(), prop::option::of(requests), 0..2u64, 0..1_200u64).prop_map(
        |(down_until_ms, requests, stranded, rpo_ms)| Evidence {
            down_until_ms,
            requests: requests.unwrap_or_default(),
            exposure: TableRpo::measured(stranded, rpo_ms * stranded),
        },
    )
}

/// Judges a trial without the parts of its evidence that the bits of `dropped` select.
fn judge_without(dropped: u8, evidence: &Evidence, limits: &TableCriteria<'_>) -> TableTrial {
    let is_dropped = |bit: u8| dropped & (1 << bit) != 0;
    let mut track = ProbeHistory::new(100 * MS, None);
    if !is_dropped(0) {
        track = probed(track, 0, &[0..0, 10_000..evidence.down_until_ms]);
    }
    if is_dropped(1) {
        track.record(60 * SECOND, 60 * SECOND, Response::Refused("denied".to_owned()));
    }
    let mut requests = evidence.requests.clone();
    if is_dropped(2) {
        requests = TableRequests { gap: Some("no response".to_owned()), ..Default::default() };
    }
    let exposure = (!is_dropped(3)).then(|| evidence.exposure.clone());
    let criteria = TableCriteria { requests: Some(requests), exposure, ..limits.clone() };
    TableTrial::judge("orders", &track, &criteria)
}

fn objective() -> impl Strategy<Value = TableObjective> {
    let rto = prop::option::of(Just(2_000u64));
    let rpo = prop::option::of(prop_oneof![Just(0u64), Just(1_000u64)]);
    (rto, rpo).prop_map(|(rto_ms_max, rpo_ms_max)| TableObjective { rto_ms_max, rpo_ms_max })
}

proptest! {
    #[test]
    fn dropping_evidence_never_improves_a_verdict(
        trials in prop::collection::vec((evidence(), prop_oneof![Just(0u8), 0..16u8]), 1..3),
        objective in objective(),
        drill_objective in objective(),
    ) {
        let limits = TableCriteria { objective, drill_objective, ..criteria() };
        let mut whole = Vec::new();
        let mut partial = Vec::new();
        for (evidence, dropped) in &trials {
            whole.push(vec![judge_without(0, evidence, &limits)]);
            partial.push(vec![judge_without(*dropped, evidence, &limits)]);
        }
        let whole = report(whole);
        let partial = report(partial);
        let is_met = |report: &Report| report.tables()[0].is_met == Some(true);
        prop_assert!(is_met(&whole) || !is_met(&partial));
        prop_assert!(whole.is_green() || !partial.is_green());
        if objective.rto_ms_max.is_some() && drill_objective == TableObjective::default() {
            prop_assert!(whole.verdict() == Verdict::Passed || partial.verdict() != Verdict::Passed);
        }
    }
}
