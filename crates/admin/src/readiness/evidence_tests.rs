//! A loss is green only with evidence: of the failover target's lag, of access, and of the RTO.

use super::objectives::add_records;
use super::predict;
use crate::cluster_model::fixtures::{Case, names};
use crate::cluster_model::generated::{self, Gap};
use crate::types::*;
use proptest::prelude::*;

/// Asserts that the loss of `a` passes the check, and fails the strict one for one concern with these words.
#[track_caller]
fn expect_concern(case: &Case, words: &str) {
    let loss = case.loss("a");
    assert!(loss.is_ready && loss.caveat().is_some(), "{loss:?}");
    assert!(loss.concerns.len() == 1 && loss.concerns[0].contains(words), "{:?}", loss.concerns);
}

fn set_objective(case: &mut Case, rto_ms_max: Option<u64>, rpo_ms_max: Option<u64>) {
    case.evidence.objectives.insert("t".to_owned(), TableObjective { rto_ms_max, rpo_ms_max });
}

#[test]
fn the_rpo_is_that_of_the_failover_target() {
    let mut case = Case::global("abc");
    assert_eq!(case.row("a").rpo_ms, Some(0));
    // `c` has every write.
    case.copy("a").unconfirmed_changes_by.insert("b".to_owned(), 96);
    case.copy("b").lag_ms.insert("a".to_owned(), 20_000);
    assert_eq!(case.row("a").rpo_ms, Some(20_000));
    assert_eq!(case.row("a").writes_at_risk_max, Some(96));
    expect_concern(&case, "table t: b would take over, but is far behind a");
    assert_eq!(case.clone().with_routers(&["acb"]).row("a").rpo_ms, Some(0));

    case.copy("b").lag_ms.clear();
    case.copy("a").unconfirmed_changes_by.clear();
    assert_eq!(case.row("a").rpo_ms, None);
    assert_eq!(case.row("a").writes_at_risk_max, None);
    expect_concern(&case, "unknown lag");
    set_objective(&mut case, None, Some(2_000));
    assert!(!case.loss("a").is_ready);
}

/// Adds the table `u`, and gives both tables a write region.
fn with_second_table(mut case: Case, regions: &str, write_region: Option<&str>) -> Case {
    case.table().write_region = write_region.map(str::to_owned);
    let mut other = Case::global(regions);
    other.table().write_region = write_region.map(str::to_owned);
    let name = "u".to_owned();
    let global = GlobalTableFacts { name: name.clone(), id: 8, ..other.table().clone() };
    case.shared.global_tables.push(global);
    for region in names(regions) {
        let copy = LocalTableFacts { name: name.clone(), id: 8, ..other.copy(&region).clone() };
        case.node(&region).view.as_mut().unwrap().tables.push(copy);
    }
    case
}

#[test]
fn tables_that_would_be_served_apart_are_named() {
    let apart = with_second_table(Case::global("ab"), "ac", None);
    expect_concern(&apart, "so a batch or transaction that uses both would fail");
    assert!(apart.loss("a").concerns[0].contains("table t would be served in b and table u in c"));
    assert!(!apart.row("a").is_strictly_ready());
    assert!(apart.loss("b").is_strictly_ready());
    assert!(with_second_table(Case::global("ab"), "abc", None).loss("a").is_strictly_ready());
    // These tables are served apart already.
    assert!(with_second_table(Case::global("ac"), "bc", None).loss("a").is_strictly_ready());

    let pinned = with_second_table(Case::global("abc"), "ac", Some("a")).with_routers(&["acb"]);
    expect_concern(&pinned.automatic(), "so a transaction that uses both would fail");
}

/// The access of one caller to PutItem.
fn access(conditions: Option<u32>) -> TableAccess {
    let actions = [("PutItem".to_owned(), conditions)].into();
    TableAccess { is_open: false, grants: vec![Grant { callers: vec![1], actions }] }
}

#[test]
fn the_survivor_must_allow_what_the_lost_region_allows() {
    let mut case = Case::global("abc");
    case.copy("a").access = Some(access(Some(5)));
    case.copy("c").access = Some(TableAccess::default());
    for sufficient in [access(Some(5)), access(None)] {
        case.copy("b").access = Some(sufficient);
        assert!(case.loss("a").is_strictly_ready());
    }
    for insufficient in [access(Some(6)), TableAccess::default()] {
        case.copy("b").access = Some(insufficient);
        expect_concern(&case, "b would not allow PutItem for 1 user or access key as a does");
        assert!(!case.row("a").is_strictly_ready());
    }
    // The writes stay in `c`, but `b` authorizes the batches.
    case.table().write_region = Some("c".to_owned());
    expect_concern(&case, "b would not allow PutItem");
    case.copy("b").access = None;
    expect_concern(&case, "access in b was not checked");
}

#[test]
fn only_a_run_in_which_the_table_lost_a_copy_meets_an_rto_objective() {
    let mut case = Case::global("ab");
    set_objective(&mut case, Some(5_000), None);
    expect_concern(&case, "no run has measured the RTO");
    case.add_run("a", 1_000);
    assert!(case.loss("a").is_strictly_ready() && case.row("a").last_measured.is_some());
    case.copy("a").created_ms = Some(u64::MAX);
    expect_concern(&case, "no run has measured the RTO");
    assert_eq!(case.row("a").last_measured, None);

    let mut elsewhere = Case::global("bc");
    elsewhere.add_run("a", 1_000);
    assert_eq!(elsewhere.row("a").last_measured, None);
}

#[test]
fn a_run_before_the_table_had_a_second_replica_meets_no_rto_objective() {
    let mut case = Case::global("ab");
    set_objective(&mut case, Some(5_000), None);
    case.add_run("a", 1_000);
    case.copy("b").created_ms = Some(u64::MAX);
    expect_concern(&case, "no run has measured the RTO");
}

#[test]
fn a_recorded_outage_replaces_an_earlier_drill() {
    let after_outage = |kind: OutageKind, had_copy: bool, rto_ms: Figure| {
        let mut case = Case::global("ab");
        set_objective(&mut case, Some(5_000), None);
        case.add_run("a", 1_000);
        let row = TableOutage {
            table: "t".to_owned(),
            had_copy,
            rto_ms,
            failed_requests: Figure::measured(1),
            stranded: Figure::measured(0),
            rpo_ms: Figure::measured(0),
            failback_interruption_ms: Figure::measured(0),
        };
        let region = "a".to_owned();
        let record = OutageRecord {
            kind,
            region,
            began_ms: 9,
            tables: vec![row],
            ..OutageRecord::default()
        };
        let outages = OutageRecords { records: vec![record], ..OutageRecords::default() };
        add_records(&mut case.evidence, outages);
        case
    };
    let after_loss = |rto_ms| after_outage(OutageKind::RegionLoss, true, rto_ms);
    assert!(!after_loss(Figure::measured(60_000)).loss("a").is_ready);
    assert!(!after_loss(Figure::AtLeast { value: 60_000 }).loss("a").is_ready);
    assert!(after_loss(Figure::AtMost { value: 2_000 }).loss("a").is_strictly_ready());
    expect_concern(&after_loss(Figure::AtLeast { value: 2_000 }), "no run has measured the RTO");
    let slow = Figure::measured(60_000);
    assert!(after_outage(OutageKind::Evacuation, true, slow.clone()).loss("a").is_strictly_ready());
    assert!(after_outage(OutageKind::RegionLoss, false, slow).loss("a").is_strictly_ready());
}

/// An outage of `a` that lasted for a minute, in which the routers measured `rto_ms`.
fn outage(began_ms: u64, rto_ms: u64) -> OutageRecord {
    let row = TableOutage {
        table: "t".to_owned(),
        had_copy: true,
        rto_ms: Figure::measured(rto_ms),
        failed_requests: Figure::measured(1),
        stranded: Figure::measured(0),
        rpo_ms: Figure::measured(0),
        failback_interruption_ms: Figure::measured(0),
    };
    OutageRecord {
        id: "a-0-0".to_owned(),
        kind: OutageKind::Failover,
        region: "a".to_owned(),
        began_ms,
        returned_ms: Some(began_ms + 60_000),
        tables: vec![row],
        ..OutageRecord::default()
    }
}

fn add_outages(case: &mut Case, records: Vec<OutageRecord>) {
    let outages = OutageRecords { records, recorded_since_ms: Some(0), dropped_until_ms: None };
    add_records(&mut case.evidence, outages);
}

#[test]
fn the_worse_of_a_monitor_and_the_record_of_the_same_outage_counts() {
    let is_ready = |recorded_ms: u64, probed_ms: u64, run_ended_ms: u64| {
        let mut case = Case::global("ab");
        set_objective(&mut case, Some(5_000), None);
        case.add_run("a", probed_ms);
        case.evidence.measurements[0].at_ms = run_ended_ms;
        add_outages(&mut case, vec![outage(100_000, recorded_ms)]);
        case.loss("a").is_ready
    };
    assert!(is_ready(700, 700, 101_000));
    assert!(!is_ready(8_000, 700, 101_000));
    assert!(!is_ready(700, 8_000, 108_000));
    // A later drill replaces the outage.
    assert!(is_ready(8_000, 700, 900_000));
}

#[test]
fn a_monitor_does_not_outrank_an_undecided_record_of_the_same_outage() {
    let is_strictly_ready = |at_most_ms: u64| {
        let mut case = Case::global("ab");
        set_objective(&mut case, Some(5_000), None);
        case.add_run("a", 700);
        case.evidence.measurements[0].at_ms = 101_000;
        let mut record = outage(100_000, 0);
        record.tables[0].rto_ms = Figure::AtMost { value: at_most_ms };
        add_outages(&mut case, vec![record]);
        case.loss("a").is_strictly_ready()
    };
    assert!(is_strictly_ready(2_000));
    assert!(!is_strictly_ready(8_000));
}

#[test]
fn an_outage_that_ended_before_the_marking_proves_no_failover_of_a_write_region() {
    let after = |write_region: Option<&str>, records: Vec<OutageRecord>| {
        let mut case = Case::global("abc").automatic();
        case.table().write_region = write_region.map(str::to_owned);
        set_objective(&mut case, Some(5_000), None);
        add_outages(&mut case, records);
        case
    };
    let loss = |rto_ms| OutageRecord { lost_ms: Some(3_000), ..outage(0, rto_ms) };
    let stall = |rto_ms| outage(100_000, rto_ms);
    assert!(after(None, vec![stall(1_700)]).loss("a").is_strictly_ready());
    expect_concern(&after(Some("a"), vec![stall(1_700)]), "no run has measured the RTO");
    assert!(after(Some("a"), vec![loss(4_000), stall(1_700)]).loss("a").is_strictly_ready());
    assert!(!after(Some("a"), vec![loss(7_000), stall(1_700)]).loss("a").is_ready);
    assert!(!after(None, vec![loss(7_000), stall(1_700)]).loss("a").is_ready);
    assert!(!after(Some("a"), vec![loss(4_000), stall(6_000)]).loss("a").is_ready);
}

#[test]
fn a_stall_does_not_clear_the_miss_of_a_drill() {
    let is_ready = |drilled_ms: &[u64], records: Vec<OutageRecord>| {
        let mut case = Case::global("ab");
        set_objective(&mut case, Some(5_000), None);
        for (index, rto_ms) in drilled_ms.iter().enumerate() {
            case.add_run("a", *rto_ms);
            case.evidence.measurements[index].run = format!("drill-{index:016x}");
        }
        // A monitor observed this stall.
        case.add_run("a", 700);
        add_outages(&mut case, records);
        case.loss("a").is_ready
    };
    assert!(!is_ready(&[8_000], Vec::new()));
    assert!(!is_ready(&[8_000], vec![outage(100_000, 9_000), outage(200_000, 700)]));
    assert!(is_ready(&[8_000, 700], Vec::new()));
    let loss = OutageRecord { lost_ms: Some(103_000), ..outage(100_000, 700) };
    assert!(is_ready(&[8_000], vec![loss]));
}

#[test]
fn a_loss_in_which_the_table_had_no_other_copy_neither_meets_nor_misses_an_objective() {
    let after_passed_drill = || {
        let mut case = Case::global("ab");
        set_objective(&mut case, Some(5_000), None);
        case.add_run("a", 1_000);
        case
    };
    for value in [2_000, 155_000] {
        for rto_ms in [Figure::measured(value), Figure::AtMost { value }, Figure::AtLeast { value }]
        {
            let row = TableOutage {
                table: "t".to_owned(),
                had_copy: true,
                rto_ms,
                failed_requests: Figure::measured(1),
                stranded: Figure::unknown("the only copy"),
                rpo_ms: Figure::Unbounded { reason: "the only copy".to_owned() },
                failback_interruption_ms: Figure::measured(0),
            };
            let record = OutageRecord {
                kind: OutageKind::Failover,
                region: "a".to_owned(),
                began_ms: 9,
                tables: vec![row],
                ..OutageRecord::default()
            };
            let outages = OutageRecords { records: vec![record], ..OutageRecords::default() };
            let mut case = after_passed_drill();
            add_records(&mut case.evidence, outages);
            expect_concern(&case, "no run has measured the RTO");
        }
        let mut drilled = after_passed_drill();
        drilled.add_run("a", value);
        drilled.evidence.measurements[1].outcome = TableOutcome::Unavailable;
        expect_concern(&drilled, "no run has measured the RTO");
    }
}

#[test]
fn capacity_is_limited_by_the_quota_and_an_unknown_estimate_is_a_concern() {
    let mut case = Case::global("abc");
    case.node("b").cores_used = Some(0.45);
    case.node("b").cpu_quota_cores = Some(0.5);
    expect_concern(&case, "of its 0.5 cores");
    case.node("b").cores_used = None;
    expect_concern(&case, "there is no estimate for b");
}

#[test]
fn an_only_copy_is_never_plainly_ready() {
    assert_eq!(Case::regional("a").loss("a").caveat().unwrap(), "1 table has no second copy");
    assert_eq!(Case::global("ab").loss("a").caveat(), None);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    #[test]
    fn dropping_evidence_never_makes_a_loss_ready(
        full in generated::evidence(),
        gaps in generated::gaps(),
    ) {
        // These gaps fail only the strict check, because an access key cannot
        // read a router's details, and not every platform measures CPU time.
        let is_concern = gaps
            .iter()
            .any(|at| matches!(at.gap, Gap::RouterDetails | Gap::Capacity));
        let before = predict(&full).regions;
        let after = predict(&generated::without(&full, &gaps)).regions;
        for (before, after) in before.iter().zip(&after) {
            prop_assert!(before.is_strictly_ready() || !after.is_strictly_ready(), "{before:?}");
            prop_assert!(before.is_ready || !after.is_ready || is_concern, "{before:?}");
        }
    }
}
