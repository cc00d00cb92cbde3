//! Tests of the recording of outages.

use super::*;
use crate::drills::history::{Row, Run};
use crate::drills::lease::{Claims, RegionClaim, Terms};
use crate::feature_level::FeatureLevel;
use crate::global::operations::{Executor, Failback, OperationCommand, Work};
use crate::global::tests::Cluster;
use crate::global::{Command, Completion, DrillCommand};
use crate::outages::{DRILL_OUTAGES_MAX, Downtime, OUTAGES_MAX, ROWS_MAX};
use proptest::prelude::*;
use serde_json::Value;

fn command(command: OutageCommand) -> Command {
    Command::Outage(Box::new(command))
}

/// The regions `a` and `b` share the table `global`.
fn recording() -> Cluster {
    let mut cluster = Cluster::of(&["a", "b"], 1);
    cluster.add_table("global", &["a", "b"]);
    cluster.finalize(FeatureLevel::FLOOR);
    cluster.done(command(OutageCommand::Begin { at_ms: 2 }));
    cluster
}

fn set_status(cluster: &mut Cluster, to: RegionStatus, at_ms: u64) {
    let expected_epoch = cluster.state.regions["a"].epoch;
    cluster.done(Command::SetRegionState { region: "a".to_owned(), to, expected_epoch, at_ms });
}

fn draining() -> RegionStatus {
    RegionStatus::Draining { target: "b".to_owned() }
}

fn fail_back(cluster: &mut Cluster, at_ms: u64) {
    if !cluster.state.regions["a"].status.is_active() {
        set_status(cluster, RegionStatus::Recovering, at_ms - 1);
    }
    cluster.done(Command::Operation(OperationCommand::Begin {
        region: "a".to_owned(),
        work: Work::Failback(Failback { force: false, stranded_since_ms: 0, away_since_ms: None }),
        executor: Executor::default(),
        at_ms: at_ms - 1,
    }));
    cluster.done(Command::CompleteHandover(Completion {
        region: "a".to_owned(),
        expected_epoch: cluster.state.regions["a"].epoch,
        handover_epoch: 0,
        proven: None,
        is_failback: true,
        at_ms,
    }));
}

fn impact(ms: u64) -> Impact {
    Impact { had_copy: true, downtime: Some(Downtime { ms, is_open: false }), ..Impact::default() }
}

fn departure(id: &str, began_ms: u64) -> Observation {
    Observation {
        id: id.to_owned(),
        version: 1,
        region: "a".to_owned(),
        began_ms,
        departure: Some("silent".to_owned()),
        tables: ["global", "regional"].map(|name| (name.to_owned(), impact(began_ms))).into(),
        ..Observation::default()
    }
}

fn observe(cluster: &mut Cluster, observation: Observation) {
    cluster.done(command(OutageCommand::Observe(observation)));
}

fn outages(cluster: &Cluster) -> &[Shared<Outage>] {
    &cluster.state.outages().outages
}

fn start_drill(cluster: &mut Cluster, began_ms: u64) {
    let id = "drill".to_owned();
    let terms = Terms { id: id.clone(), began_ms, ..Terms::default() };
    let claim = RegionClaim { disrupted: true, ..RegionClaim::default() };
    let claims = Some(Claims { regions: [("a".to_owned(), claim)].into(), ..Claims::default() });
    for step in [DrillCommand::Acquire(terms), DrillCommand::Renew { id, version: 1, claims }] {
        cluster.done(Command::Drill(Box::new(step)));
    }
}

/// Records a run that has measured the loss of `a`, and returns the ids of the runs whose measurements are kept.
fn measure(cluster: &mut Cluster, id: &str, ended_ms: u64) -> Vec<String> {
    let row = Row { table: "global".to_owned(), outcome: "recovered".to_owned(), ..Row::default() };
    let region = Some("a".to_owned());
    let run = Run { id: id.to_owned(), region, ended_ms, tables: vec![row], ..Run::default() };
    cluster.done(Command::Drill(Box::new(DrillCommand::Record(run))));
    cluster.state.drills().history.measured["a"].iter().map(|it| it.run.clone()).collect()
}

#[test]
fn what_a_monitor_measured_in_a_lost_region_outlasts_later_stalls() {
    let mut cluster = recording();
    set_status(&mut cluster, RegionStatus::Lost, 10_000);
    fail_back(&mut cluster, 20_000);
    assert_eq!(measure(&mut cluster, "loss", 21_000), ["loss"]);
    assert_eq!(measure(&mut cluster, "stall-1", 100_000), ["loss", "stall-1"]);
    assert_eq!(measure(&mut cluster, "stall-2", 200_000), ["loss", "stall-2"]);

    set_status(&mut cluster, RegionStatus::Lost, 300_000);
    assert_eq!(measure(&mut cluster, "second-loss", 301_000), ["second-loss"]);
    fail_back(&mut cluster, 310_000);
    let drill = format!("drill-{:016x}", 1);
    assert_eq!(measure(&mut cluster, &drill, 400_000), [drill.as_str()]);
}

#[test]
fn an_outage_in_progress_is_adopted_when_recording_begins() {
    let mut cluster = Cluster::of(&["a", "b"], 1);
    cluster.finalize(FeatureLevel::FLOOR);
    set_status(&mut cluster, RegionStatus::Lost, 10);
    assert_eq!(cluster.state.outages(), &History::default());
    cluster.done(command(OutageCommand::Begin { at_ms: 50 }));
    assert_eq!(cluster.state.outages().recorded_since_ms, Some(50));
    assert_eq!(outages(&cluster)[0].lost_ms, Some(10));
}

#[test]
fn a_loss_has_one_record_whoever_reports_it_and_whenever() {
    let mut cluster = recording();
    observe(&mut cluster, departure("early", 100));
    set_status(&mut cluster, RegionStatus::Lost, 200);
    fail_back(&mut cluster, 300);
    observe(&mut cluster, departure("delayed", 90));
    observe(&mut cluster, departure("clock ahead", 400));
    let [outage] = outages(&cluster) else { panic!("{:?}", outages(&cluster)) };
    assert_eq!((outage.began_ms, outage.lost_ms, outage.ended_ms()), (90, Some(200), Some(300)));
    assert_eq!(outage.returned, Some(Return { at_ms: 300, has_caught_up: true }));
    assert_eq!(outage.observations.len(), 3);
    assert_eq!(outage.copies["global"], Copies::Replicated);
    assert_eq!(outage.copies["regional"], Copies::OnlyThere);
    assert!(outage.awaits_stranded_count());
    assert!(!cluster.state.lacks_observation(&departure("delayed", 91)));
    assert!(cluster.state.lacks_observation(&departure("another", 91)));
}

#[test]
fn returns_without_a_failback_separate_the_outages_of_one_absence() {
    let mut cluster = recording();
    set_status(&mut cluster, draining(), 10);
    set_status(&mut cluster, RegionStatus::Active, 20);
    observe(&mut cluster, Observation { ended_ms: Some(40), ..departure("readmitted", 30) });
    observe(&mut cluster, departure("again", 50));
    fail_back(&mut cluster, 60);
    let ends = outages(&cluster).iter().map(|it| (it.is_planned(), it.ended_ms()));
    assert_eq!(Vec::from_iter(ends), [(true, Some(20)), (false, Some(40)), (false, Some(60))]);
    assert_ne!(outages(&cluster)[1].id, outages(&cluster)[2].id);
}

/// Proposes the expiry of the first outage, and returns the end of that outage.
fn expire(cluster: &mut Cluster, at_ms: u64) -> Option<u64> {
    let outage = outages(cluster)[0].id.clone();
    cluster.done(command(OutageCommand::Expire { outage, at_ms }));
    outages(cluster)[0].ended_ms()
}

fn confirm(cluster: &mut Cluster, observation: &Observation, at_ms: u64) {
    let confirmation = cluster.state.outage_confirmation(observation, at_ms).unwrap();
    cluster.done(command(confirmation));
}

#[test]
fn an_outage_whose_routers_have_vanished_expires_and_absorbs_no_later_one() {
    let mut cluster = recording();
    let first = departure("vanished", 100);
    observe(&mut cluster, first.clone());
    assert_eq!(cluster.state.outage_confirmation(&first, 1_000), None);
    confirm(&mut cluster, &first, 60_000);
    assert_eq!(expire(&mut cluster, 120_000), None);
    assert_eq!(expire(&mut cluster, 150_000), Some(150_000));
    assert!(outages(&cluster)[0].awaits_stranded_count());
    observe(&mut cluster, departure("replacement", 200_000));
    assert_eq!(cluster.state.outage_confirmation(&first, 300_000), None);
    fail_back(&mut cluster, 400_000);
    let ends = Vec::from_iter(outages(&cluster).iter().map(|it| it.ended_ms()));
    assert_eq!(ends, [Some(150_000), Some(400_000)]);
}

#[test]
fn a_router_that_is_still_away_reopens_an_expired_outage_and_a_loss_never_expires() {
    let mut cluster = recording();
    observe(&mut cluster, departure("vanished", 100));
    assert_eq!(expire(&mut cluster, 100_000), Some(100_000));
    let follower = Observation { is_late: true, ..departure("follower", 200_000) };
    observe(&mut cluster, follower.clone());
    confirm(&mut cluster, &follower, 200_000);
    assert_eq!(expire(&mut cluster, 210_000), None);
    set_status(&mut cluster, RegionStatus::Lost, 220_000);
    assert_eq!(expire(&mut cluster, 900_000), None);
    assert_eq!(outages(&cluster).len(), 1);
}

#[test]
fn a_failback_after_a_readmission_counts_the_stranded_writes_again() {
    let mut cluster = recording();
    observe(&mut cluster, Observation { ended_ms: Some(40), ..departure("readmitted", 30) });
    let outage = outages(&cluster)[0].id.clone();
    let stranded = Stranded { ended_ms: 40, ..Stranded::default() };
    let count = command(OutageCommand::CountStranded { outage, stranded });
    cluster.done(count.clone());
    assert!(!outages(&cluster)[0].awaits_stranded_count());
    fail_back(&mut cluster, 60);
    cluster.done(count);
    assert_eq!(outages(&cluster).len(), 1);
    assert!(outages(&cluster)[0].awaits_stranded_count());
}

#[test]
fn a_record_survives_a_new_global_group_and_a_rebuild() {
    let mut cluster = recording();
    observe(&mut cluster, departure("before", 100));
    cluster.state = cluster.state.for_successor();
    cluster.done(cluster.state.refound_command(150));
    set_status(&mut cluster, RegionStatus::Lost, 200);
    let expected_epoch = cluster.state.regions["a"].epoch;
    cluster.done(Command::RebuildRegion { region: "a".to_owned(), expected_epoch });
    observe(&mut cluster, Observation { incarnation: 9, ..departure("after", 250) });
    fail_back(&mut cluster, 300);
    let [outage] = outages(&cluster) else { panic!("{:?}", outages(&cluster)) };
    assert_eq!((outage.began_ms, outage.ended_ms()), (100, Some(300)));
    assert!(outage.is_discarded && !outage.awaits_stranded_count());
}

#[test]
fn a_drill_causes_only_what_began_during_it_and_displaces_no_real_outage() {
    let mut cluster = recording();
    set_status(&mut cluster, RegionStatus::Lost, 10);
    start_drill(&mut cluster, 15);
    fail_back(&mut cluster, 20);
    for trial in 1..=DRILL_OUTAGES_MAX as u64 + 5 {
        set_status(&mut cluster, RegionStatus::Lost, trial * 100);
        fail_back(&mut cluster, trial * 100 + 10);
    }
    assert_eq!(outages(&cluster).len(), DRILL_OUTAGES_MAX + 1);
    assert_eq!((outages(&cluster)[0].began_ms, outages(&cluster)[0].drill_id()), (10, None));
    assert_eq!(outages(&cluster)[1].drill_id(), Some("drill"));
    assert_eq!(cluster.state.outages().dropped_until_ms, None);
}

#[test]
fn the_history_says_what_it_has_dropped() {
    let mut cluster = recording();
    let ended = |number: u64| Observation {
        ended_ms: Some(number * 10 + 5),
        ..departure(&number.to_string(), number * 10)
    };
    (1..=OUTAGES_MAX as u64 + 2).for_each(|number| observe(&mut cluster, ended(number)));
    assert_eq!(cluster.state.outages().dropped_until_ms, Some(25));
    assert!(!cluster.state.lacks_observation(&ended(2)));

    let tables = (0..ROWS_MAX as u64).map(|ms| (format!("t{ms}"), impact(ms)));
    observe(&mut cluster, Observation { tables: tables.collect(), ..departure("large", 99_000) });
    assert_eq!(outages(&cluster).len(), OUTAGES_MAX);
    assert_eq!(outages(&cluster).iter().map(|it| it.rows()).sum::<usize>(), ROWS_MAX);
    let large = outages(&cluster).last().unwrap();
    assert_eq!(large.tables_omitted, 2 * (OUTAGES_MAX as u64 - 1));
    assert_eq!(large.tables_by_severity()[0], format!("t{}", ROWS_MAX - 1));
}

#[test]
fn the_state_and_the_commands_match_their_sample() {
    let text = include_str!("../../../samples/outages-1.json");
    let sample: (History, Vec<Command>) = serde_json::from_str(text).unwrap();
    let written = serde_json::to_value(&sample).unwrap();
    assert_eq!(written, serde_json::from_str::<Value>(text).unwrap());
}

proptest! {
    #[test]
    fn merging_is_idempotent_and_commutative(
        order in Just(Vec::from_iter((0..6u64).chain(0..6))).prop_shuffle(),
    ) {
        let history = |order: &[u64]| {
            let mut cluster = recording();
            for number in order {
                let router = number % 3;
                let tables = [("global".to_owned(), impact(*number))].into();
                let first = departure(&router.to_string(), 100 + router);
                observe(&mut cluster, Observation { version: *number, tables, ..first });
            }
            cluster.state.outages().clone()
        };
        prop_assert_eq!(history(&order), history(&[3, 4, 5]));
    }
}

#[test]
fn an_outage_records_that_its_region_was_an_empty_witness() {
    for is_witness in [false, true] {
        let mut cluster = Cluster::of(&["a", "b"], 1);
        cluster.finalize(FeatureLevel::FLOOR);
        cluster.done(command(OutageCommand::Begin { at_ms: 2 }));
        cluster.done(Command::SetWitness { region: "a".to_owned(), is_witness });
        set_status(&mut cluster, RegionStatus::Lost, 10);
        assert_eq!(outages(&cluster)[0].is_empty_witness, is_witness);
    }
}
