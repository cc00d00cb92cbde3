//! The records of operations on region "a": who may advance them, and what ends them.

use super::SettingsCommand;
use super::operations::*;
use super::tests::{Cluster, upsert};
use super::{Command, Completion, Refusal, RegionStatus};
use crate::feature_level::FeatureLevel;
use crate::region::tests::definition;
use crate::table_settings::regional_settings::{MissingSetting, RegionalSettings};
use meridian_base::TableId;
use std::collections::{BTreeMap, BTreeSet};

const FIRST: Executor = Executor { node: 2, tag: 7 };
/// The same node after a restart.
const SECOND: Executor = Executor { node: 2, tag: 8 };

/// Region "a" shares the table "t" with "b".
fn cluster() -> Cluster {
    let mut cluster = Cluster::of(&["a", "b"], 1);
    let name = || "t".to_owned();
    let table = TableId(1);
    let definition = definition();
    cluster.done(Command::CreateGlobalTable {
        name: name(),
        table,
        definition,
        region: "b".into(),
        at_ms: 1,
    });
    cluster.done(Command::AddReplica { name: name(), region: "a".into(), at_ms: 1 });
    cluster.finalize(FeatureLevel::FLOOR);
    cluster
}

fn begin(work: Work, executor: Executor) -> Command {
    Command::Operation(OperationCommand::Begin { region: "a".into(), work, executor, at_ms: 5 })
}

fn end(executor: Executor, outcome: Outcome) -> Command {
    Command::Operation(OperationCommand::End { executor, outcome, at_ms: 8 })
}

fn evacuation(is_aborted: bool) -> Work {
    Work::Evacuate(Evacuate { target: "b".into(), keep_regional: false, warning: None, is_aborted })
}

fn rebuild() -> Work {
    let nodes = BTreeMap::new();
    let tables = Selection::Former;
    Work::Add(Add { is_rebuild: true, nodes, founder: None, tables, has_joined: false })
}

fn outcome(cluster: &Cluster, kind: Kind) -> Option<Outcome> {
    cluster.state.operation("a", kind).unwrap().ended.clone().map(|(_, outcome)| outcome)
}

/// Begins a failback, and returns the command that completes it.
fn fail_back(cluster: &mut Cluster) -> Command {
    cluster.moved("a", RegionStatus::Lost).unwrap();
    cluster.moved("a", RegionStatus::Recovering).unwrap();
    let work = Failback { force: false, stranded_since_ms: 0, away_since_ms: None };
    cluster.done(begin(Work::Failback(work), FIRST));
    let region = &cluster.state.regions()["a"];
    Command::CompleteHandover(Completion {
        region: "a".into(),
        expected_epoch: region.epoch,
        handover_epoch: region.handover.epoch,
        proven: Some(["b".to_owned()].into()),
        is_failback: true,
        at_ms: 20,
    })
}

#[test]
fn one_operation_of_a_kind_runs_at_a_time_and_replaces_the_previous_record() {
    let mut cluster = cluster();
    cluster.done(begin(rebuild(), FIRST));
    assert_eq!(cluster.refused(begin(rebuild(), SECOND)), Refusal::StaleOperation);
    cluster.done(end(FIRST, Outcome::Completed));
    assert_eq!(cluster.refused(end(FIRST, Outcome::Cancelled)), Refusal::StaleOperation);
    cluster.done(begin(rebuild(), SECOND));
    let [only] = cluster.state.operations() else { panic!("{:?}", cluster.state.operations()) };
    assert_eq!((only.id, only.executor), (cluster.state.revision(), SECOND));
}

#[test]
fn a_takeover_fences_the_previous_executor() {
    let mut cluster = cluster();
    let update = |from, to, work| Command::Operation(OperationCommand::Update { from, to, work });
    cluster.done(begin(evacuation(false), FIRST));
    cluster.done(update(FIRST, SECOND, Some(evacuation(true))));
    for late in [update(FIRST, FIRST, None), end(FIRST, Outcome::Completed)] {
        assert_eq!(cluster.refused(late), Refusal::StaleOperation);
    }
    cluster.done(update(SECOND, SECOND, None));
    assert_eq!(
        cluster.state.running_operation("a", Kind::Evacuate).unwrap().work,
        evacuation(true)
    );
}

#[test]
fn the_end_of_a_drain_ends_the_evacuation_but_not_an_addition() {
    let ended_by = |status, is_aborted| {
        let mut cluster = cluster();
        cluster.moved("a", RegionStatus::Draining { target: "b".into() }).unwrap();
        cluster.done(begin(evacuation(is_aborted), FIRST));
        cluster.done(begin(rebuild(), SECOND));
        cluster.moved("a", status).unwrap();
        assert_eq!(outcome(&cluster, Kind::Add), None);
        outcome(&cluster, Kind::Evacuate).unwrap()
    };
    assert_eq!(ended_by(RegionStatus::Evacuated, false), Outcome::Completed);
    assert_eq!(ended_by(RegionStatus::Active, true), Outcome::Cancelled);
    assert!(matches!(ended_by(RegionStatus::Active, false), Outcome::Failed(_)));
    assert!(matches!(ended_by(RegionStatus::Lost, true), Outcome::Failed(_)));
}

#[test]
fn a_cancellation_fences_the_handover_of_a_failback() {
    let mut cluster = cluster();
    let delayed = fail_back(&mut cluster);
    cluster.done(end(FIRST, Outcome::Cancelled));
    assert!(matches!(cluster.refused(delayed), Refusal::StaleEpoch { .. }));
    assert_eq!(outcome(&cluster, Kind::Failback), Some(Outcome::Cancelled));
}

#[test]
fn a_late_handover_completes_a_failback_that_was_reported_as_failed() {
    let mut cluster = cluster();
    let delayed = fail_back(&mut cluster);
    cluster.done(end(FIRST, Outcome::Failed("timeout".into())));
    cluster.done(delayed);
    let failback = cluster.state.operation("a", Kind::Failback).unwrap();
    assert!(failback.is_completed() && failback.is_proven);
    assert_eq!(failback.total_duration_ms(), 15);
}

#[test]
fn the_tables_of_a_removed_region_are_remembered_until_a_rebuild_completes() {
    let retire = |cluster: &mut Cluster| {
        let expected_epoch = cluster.state.regions()["a"].epoch;
        cluster.done(Command::RetireRegion { region: "a".into(), expected_epoch, at_ms: 9 });
        cluster.state.last_removal("a").unwrap().tables.clone()
    };
    let mut cluster = cluster();
    let tables = BTreeSet::from(["t".to_owned()]);
    cluster.moved("a", RegionStatus::Lost).unwrap();
    assert_eq!(retire(&mut cluster), tables);
    assert_eq!(retire(&mut cluster), tables, "a repeated removal");
    let failed = Outcome::Failed("no quorum".into());
    for (outcome, saved) in [(failed, tables), (Outcome::Completed, BTreeSet::new())] {
        cluster.done(upsert(cluster.state.next_node(), "a"));
        cluster.done(begin(rebuild(), FIRST));
        cluster.done(end(FIRST, outcome));
        assert_eq!(retire(&mut cluster), saved);
    }
}

#[test]
fn a_rebuilt_region_that_never_copied_its_settings_lacks_the_policy_that_another_has() {
    use MissingSetting::{Policy, Unknown};
    for (policy, missing) in [(None, vec![Unknown]), (Some("{}".into()), vec![Policy, Unknown])] {
        let mut cluster = cluster();
        let settings = RegionalSettings { name: "t".into(), policy, ..Default::default() };
        cluster.done(Command::Settings(SettingsCommand::Copy {
            region: cluster.state.regions()["b"].id,
            applied: 1,
            tables: [(TableId(1), Some(settings))].into(),
            is_complete: true,
            at_ms: 1,
        }));
        cluster.moved("a", RegionStatus::Lost).unwrap();
        let expected_epoch = cluster.state.regions()["a"].epoch;
        cluster.done(Command::RetireRegion { region: "a".into(), expected_epoch, at_ms: 9 });
        cluster.done(begin(rebuild(), FIRST));
        let inherited = cluster.state.inherited_settings("t", TableId(1), "a").unwrap();
        assert_eq!(Vec::from_iter(inherited.missing), missing);
    }
}
