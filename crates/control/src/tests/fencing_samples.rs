//! The stored formats of conditional commands, against their sample files.

use super::{check, level_of};
use crate::global::operations::*;
use crate::global::tests::Cluster;
use crate::global::{self, Expected, ShareRequest, Shares};
use crate::node::{Intent, Lifecycle};
use crate::region;
use crate::region::tests::{Region, addresses, create, definition, placed};
use crate::table::GlobalSnapshot;
use meridian_base::{NodeId, RegionId, TableId};

const TABLE: TableId = TableId((2 << 48) | 1);

fn add_replica() -> global::Command {
    global::Command::AddReplica { name: "t".into(), region: "a".into(), at_ms: 2 }
}

fn operations() -> Vec<global::Command> {
    let executor = Executor { node: 1, tag: 7 };
    let at_ms = 5;
    let add = |tables| {
        let nodes = [(3, ("z".to_owned(), addresses(3)))].into();
        let founder = Some(Founder { node: 3, directory: Some(9) });
        Work::Add(Add { is_rebuild: true, nodes, founder, tables, has_joined: false })
    };
    let begin = |work| OperationCommand::Begin { region: "a".into(), work, executor, at_ms };
    let update =
        |tables| OperationCommand::Update { from: executor, to: executor, work: Some(add(tables)) };
    let end = |outcome| OperationCommand::End { executor, outcome, at_ms };
    let target = "b".into();
    let warning = Some("behind".into());
    let tables = ["t".to_owned()].into();
    let gone = ["u".to_owned()].into();
    let commands = [
        begin(Work::Evacuate(Evacuate { target, keep_regional: true, warning, is_aborted: false })),
        end(Outcome::Cancelled),
        begin(Work::Failback(Failback {
            force: true,
            stranded_since_ms: 1,
            away_since_ms: Some(2),
        })),
        end(Outcome::Failed("timeout".into())),
        begin(Work::Remove(Removal { nodes: vec![NodeId(1)], tables, gone })),
        end(Outcome::Completed),
        begin(add(Selection::None)),
        update(Selection::All),
        update(Selection::Former),
        update(Selection::Named(vec!["t".into()])),
    ];
    commands.map(global::Command::Operation).into()
}

#[test]
fn the_formats_of_the_global_group_match_their_samples() {
    use global::{Command, Refusal};
    let mut cluster = Cluster::of(&["a", "b"], 1);
    cluster.finalize(level_of(include_bytes!("../../samples/fencing-global-state-3.bin")));
    let name = || "t".to_owned();
    let definition = definition();
    let record = Command::CreateGlobalTable {
        name: name(),
        table: TABLE,
        definition,
        region: "b".into(),
        at_ms: 2,
    };
    let requests = vec![ShareRequest { attempt: 1, commands: vec![record, add_replica()] }];
    let lifecycle = Lifecycle { intent: Intent::Draining, version: 1, since_ms: 4 };
    let mut commands = vec![
        Command::Share(Shares { region: RegionId::new(2), followed: 4, requests }),
        Command::If {
            expected: vec![
                Expected::Table { name: name(), version: 5 },
                Expected::Region { name: "a".into(), epoch: 1 },
            ],
            commands: vec![
                Command::RemoveReplica { name: name(), region: "a".into(), at_ms: 3 },
                Command::ReplicaDrained { name: name(), region: "a".into() },
            ],
        },
        Command::CopyLifecycle { node: NodeId(1), lifecycle },
    ];
    commands.extend(operations());
    for command in &commands {
        cluster.done(command.clone());
    }
    commands.push(Command::Release { name: name(), region: "b".into() });
    let results: [global::CommandResult; 2] =
        [Err(Refusal::Unconditional), Err(Refusal::StaleOperation)];
    let sample = include_bytes!("../../samples/fencing-global-commands-1.bin");
    check("fencing-global-commands-1", sample, &commands);
    let sample = include_bytes!("../../samples/fencing-global-results-1.bin");
    check("fencing-global-results-1", sample, &results);
    let sample = include_bytes!("../../samples/fencing-global-state-3.bin");
    check("fencing-global-state-3", sample, &[cluster.state]);
}

#[test]
fn the_formats_of_a_region_group_match_their_samples() {
    use Intent::{Active, Draining, Removed, Removing};
    use region::Command;
    let mut region = Region::with_nodes(2);
    region.done(create("t", placed(1, &[1])));
    region.done(Command::TableActive { table: TABLE });
    let at = |command| Command::AtRevision { revision: 6, command: Box::new(command) };
    let share = Command::Share { table: TABLE, decided: 2, commands: vec![add_replica()] };
    let global = Some(GlobalSnapshot {
        version: 5,
        generations: [(1, 5), (2, 0)].into(),
        ..Default::default()
    });
    let mut commands = vec![
        at(Command::Fence),
        share.only_for(&region.state.tables()["t"]),
        at(Command::SetGlobal { table: TABLE, global: global.clone() }),
        at(Command::DeclineReplica { name: "t".into(), table: TableId(1), generation: 4 }),
        Command::AddNode { node: NodeId(3), zone: "z".into(), addresses: addresses(3), at_ms: 1 },
    ];
    for (expected_version, intent) in (0..).zip([Draining, Active, Removing, Removed]) {
        commands.push(Command::SetIntent { node: NodeId(2), expected_version, intent, at_ms: 2 });
    }
    for command in &commands {
        region.done(command.clone());
    }
    commands.push(at(Command::ShareDecided { table: TABLE, attempt: 3, global }));
    let results: [region::CommandResult; 1] = [Err(region::Refusal::Stale)];
    let sample = include_bytes!("../../samples/fencing-region-commands-1.bin");
    check("fencing-region-commands-1", sample, &commands);
    let sample = include_bytes!("../../samples/fencing-region-results-1.bin");
    check("fencing-region-results-1", sample, &results);
    let sample = include_bytes!("../../samples/fencing-region-state-1.bin");
    check("fencing-region-state-1", sample, &[region.state]);
}
