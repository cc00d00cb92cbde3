//! The write region and the read share of the table "t", which has replicas in "a", "b" and "c".

use crate::feature_level::FeatureLevel;
use crate::global::operations::{Executor, Kind, OperationCommand, Outcome, TableMove, Work};
use crate::global::tests::Cluster;
use crate::global::{Command, Refusal, RegionStatus};
use crate::region::tests::definition;
use crate::table_settings::table_route::{ReadShare, RouteRefusal, WriteRegion};
use crate::tests::{check, level_of};
use RegionStatus::{Draining, Evacuated, Lost, Recovering};
use meridian_base::TableId;

const EXECUTOR: Executor = Executor { node: 1, tag: 7 };

fn cluster() -> Cluster {
    cluster_at(FeatureLevel::FLOOR)
}

fn cluster_at(level: FeatureLevel) -> Cluster {
    let mut cluster = Cluster::of(&["a", "b", "c", "d"], 1);
    let name = || "t".to_owned();
    let table = TableId(1);
    let definition = definition();
    let region = "a".to_owned();
    cluster.done(Command::CreateGlobalTable { name: name(), table, definition, region, at_ms: 1 });
    for region in ["b", "c"] {
        cluster.done(Command::AddReplica { name: name(), region: region.into(), at_ms: 1 });
        cluster.done(Command::ReplicaActive { name: name(), region: region.into(), at_ms: 1 });
    }
    cluster.finalize(level);
    cluster
}

fn begin(to: Option<&str>) -> Command {
    begin_work(work(to))
}

fn work(to: Option<&str>) -> TableMove {
    TableMove { tables: ["t".to_owned()].into(), to: to.map(str::to_owned), is_temporary: false }
}

fn begin_work(work: TableMove) -> Command {
    let region = work.subject().to_owned();
    let work = Work::Move(work);
    Command::Operation(OperationCommand::Begin { region, work, executor: EXECUTOR, at_ms: 5 })
}

fn complete(cluster: &Cluster) -> Command {
    cluster.state.if_table_unchanged("t", Command::CompleteMove { executor: EXECUTOR, at_ms: 6 })
}

fn moved_to(region: &str) -> Cluster {
    let mut cluster = cluster();
    cluster.done(begin(Some(region)));
    cluster.done(complete(&cluster));
    cluster
}

/// The cluster from which the sample states were derived, with the write region "b".
fn sampled() -> Cluster {
    let mut cluster = cluster_at(level_of(include_bytes!("../../../samples/route-state-3.bin")));
    cluster.done(begin(Some("b")));
    cluster.done(complete(&cluster));
    cluster
}

fn writer(cluster: &Cluster) -> WriteRegion {
    cluster.state.tables()["t"].snapshot().write_region
}

fn serving(cluster: &Cluster) -> String {
    ["a", "b", "c"].into_iter().filter(|it| writer(cluster).admits(it, None)).collect()
}

fn share_reads(cluster: &Cluster, region: &str, percent: u8) -> Command {
    let share = Some(ReadShare { region: region.to_owned(), percent });
    cluster.state.if_table_unchanged("t", Command::ShareReads { name: "t".to_owned(), share })
}

fn remove(cluster: &Cluster, region: &str) -> Command {
    let name = "t".to_owned();
    let region = region.to_owned();
    cluster.state.if_table_unchanged("t", Command::RemoveReplica { name, region, at_ms: 7 })
}

#[test]
fn no_region_serves_during_a_move_and_its_tokens_expire() {
    let mut cluster = moved_to("b");
    let token = Some(writer(&cluster).epoch);
    assert!(serving(&cluster) == "b" && writer(&cluster).admits("b", token));
    cluster.done(begin(None));
    assert_eq!(serving(&cluster), "");
    let moving = RouteRefusal::Moving { table: "t".into() };
    assert_eq!(cluster.refused(begin(Some("c"))), moving.into());
    cluster.done(complete(&cluster));
    assert!(serving(&cluster) == "abc" && !writer(&cluster).admits("b", token));
}

#[test]
fn a_move_that_has_ended_cannot_complete() {
    let cancel =
        OperationCommand::End { executor: EXECUTOR, outcome: Outcome::Cancelled, at_ms: 6 };
    for is_cancelled in [true, false] {
        let mut cluster = moved_to("b");
        cluster.done(begin(Some("c")));
        match is_cancelled {
            true => drop(cluster.done(Command::Operation(cancel.clone()))),
            false => drop(cluster.moved("c", Lost).unwrap()),
        }
        assert_eq!(cluster.refused(complete(&cluster)), Refusal::StaleOperation);
        assert_eq!(serving(&cluster), "b");
        assert!(!cluster.state.operation("c", Kind::Move).unwrap().is_completed());
    }
}

#[test]
fn the_target_needs_an_active_replica_until_the_move_completes() {
    let mut cluster = cluster();
    let lacks = |region: &str| RouteRefusal::NoReplica { table: "t".into(), region: region.into() };
    assert_eq!(cluster.refused(begin(Some("d"))), lacks("d").into());
    cluster.done(begin(Some("c")));
    let early = complete(&cluster);
    cluster.done(remove(&cluster, "c"));
    assert!(matches!(cluster.refused(early), Refusal::StaleVersion { .. }));
    assert_eq!(cluster.refused(complete(&cluster)), lacks("c").into());
}

#[test]
fn a_write_region_is_neither_drained_nor_deleted() {
    let mut cluster = moved_to("b");
    let refusal = RouteRefusal::IsWriteRegion { table: "t".into(), region: "b".into() };
    assert_eq!(cluster.moved("b", Draining { target: "a".into() }), Err(refusal.clone().into()));
    assert_eq!(cluster.refused(remove(&cluster, "b")), refusal.into());

    // "d" lacks the table, which therefore stays in service in "b".
    cluster.moved("b", Draining { target: "d".into() }).unwrap();
    cluster.moved("b", Evacuated).unwrap();
    cluster.moved("c", Draining { target: "a".into() }).unwrap();
    cluster.moved("c", Evacuated).unwrap();
    let sources = cluster.state.move_sources(&cluster.state.tables()["t"], "a");
    assert_eq!(Vec::from_iter(sources), ["a", "b"]);
}

#[test]
fn a_region_that_kept_a_table_is_fenced_although_its_target_has_a_replica_now() {
    let mut cluster = cluster();
    cluster.moved("b", Draining { target: "d".into() }).unwrap();
    cluster.moved("b", Evacuated).unwrap();
    let name = || "t".to_owned();
    let region = || "d".to_owned();
    let add = Command::AddReplica { name: name(), region: region(), at_ms: 8 };
    let active = Command::ReplicaActive { name: name(), region: region(), at_ms: 9 };
    cluster.done(Command::If { expected: Vec::new(), commands: vec![add, active] });
    assert!(cluster.state.move_sources(&cluster.state.tables()["t"], "d").contains("b"));
}

#[test]
fn a_lost_write_region_gets_a_successor_as_soon_as_there_is_one() {
    let mut cluster = moved_to("b");
    let epoch = writer(&cluster).epoch;
    cluster.moved("b", Lost).unwrap();
    assert!(serving(&cluster) == "a" && writer(&cluster).epoch > epoch);
    cluster.moved("c", Lost).unwrap();
    cluster.moved("a", Lost).unwrap();
    cluster.moved("c", Recovering).unwrap();
    assert_eq!(serving(&cluster), "a");
    cluster.moved("c", RegionStatus::Active).unwrap();
    assert_eq!(serving(&cluster), "c");
}

fn former(cluster: &Cluster) -> String {
    cluster.state.tables()["t"].former_write_regions.concat()
}

#[test]
fn a_table_remembers_the_write_regions_that_it_lost_until_it_is_moved() {
    for (to, remaining) in [(Some("b"), ""), (Some("a"), "b"), (Some("c"), ""), (None, "")] {
        let mut cluster = moved_to("b");
        cluster.moved("b", Lost).unwrap();
        cluster.moved("a", Lost).unwrap();
        assert_eq!(former(&cluster), "ba");
        for region in ["a", "b"] {
            assert!(cluster.state.tables_displaced_from(region).is_empty());
            cluster.moved(region, Recovering).unwrap();
            cluster.moved(region, RegionStatus::Active).unwrap();
            assert_eq!(cluster.state.tables_displaced_from(region), ["t"]);
        }
        cluster.done(begin(to));
        cluster.done(complete(&cluster));
        assert_eq!(former(&cluster), remaining, "{to:?}");
    }
}

#[test]
fn former_write_regions_match_their_samples() {
    let mut cluster = sampled();
    cluster.finalize(FeatureLevel::FLOOR);
    let command = begin_work(TableMove { is_temporary: true, ..work(Some("c")) });
    cluster.done(command.clone());
    cluster.done(complete(&cluster));
    assert_eq!(former(&cluster), "b");
    let sample = include_bytes!("../../../samples/former-write-regions-command-1.bin");
    check("former-write-regions-command-1", sample, &[command]);
    let sample = include_bytes!("../../../samples/former-write-regions-state-3.bin");
    check("former-write-regions-state-3", sample, &[cluster.state]);
}

#[test]
fn a_read_share_ends_with_its_replica() {
    let mut cluster = cluster();
    for percent in [0, 101] {
        let invalid = share_reads(&cluster, "c", percent);
        assert_eq!(cluster.refused(invalid), RouteRefusal::Percent.into());
    }
    cluster.done(share_reads(&cluster, "c", 100));
    assert!(cluster.state.tables()["t"].has_route());
    cluster.done(remove(&cluster, "c"));
    assert!(!cluster.state.tables()["t"].has_route());
}

#[test]
fn routes_match_their_samples() {
    let mut cluster = sampled();
    let commands = [share_reads(&cluster, "c", 25), begin(None), complete(&cluster)];
    check("route-commands-1", include_bytes!("../../../samples/route-commands-1.bin"), &commands);
    cluster.done(commands[0].clone());
    cluster.done(commands[1].clone());
    check("route-state-3", include_bytes!("../../../samples/route-state-3.bin"), &[cluster.state]);
}
