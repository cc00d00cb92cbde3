//! A global table's life over two regions, driven only by [`replica_steps`].

use super::*;
use crate::feature_level::FeatureLevel;
use crate::global::tests::{Cluster, REGIONS};
use crate::global::{self, RegionStatus};
use crate::region;
use crate::region::TableSettings;
use crate::region::tests::{Region, create, definition, placed};
use crate::table::{ReplicaStatus, StreamView, TableDefinition};
use meridian_base::TableId;

const HERE: &str = REGIONS[1];
const ORDERS: TableId = TableId((1 << 48) | 1);

/// Region 2 of a cluster in which region 1 made the table "orders" global.
struct Pair {
    global: Cluster,
    region: Region,
    ready_replicas: ReadyReplicas,
}

impl Pair {
    fn new() -> Self {
        let mut global = Cluster::of(&REGIONS, 1);
        global.done(global::Command::CreateGlobalTable {
            name: "orders".to_owned(),
            table: ORDERS,
            definition: definition(),
            region: REGIONS[0].to_owned(),
            at_ms: 1,
        });
        global.finalize(FeatureLevel::FLOOR);
        let region = Region::with_nodes(1);
        let mut pair = Pair { global, region, ready_replicas: ReadyReplicas::default() };
        assert_eq!(pair.run(), 1, "the first fence");
        pair
    }

    fn change(&mut self, command: global::Command) {
        self.global.done(global::Command::If { expected: Vec::new(), commands: vec![command] });
    }

    fn steps(&self) -> Vec<ReplicaStep> {
        replica_steps(&self.global.state, &self.region.state, &self.ready_replicas, 5)
    }

    /// Carries steps out until there are none; returns how many there were.
    fn run(&mut self) -> usize {
        for done in 0..20 {
            let Some(step) = self.steps().into_iter().next() else { return done };
            match step {
                ReplicaStep::Create { name, table, definition: wanted, global } => {
                    let mut command = create(&name, placed(2, &[1]));
                    if let region::Command::CreateTable {
                        definition,
                        forced,
                        global: snapshot,
                        ..
                    } = &mut command
                    {
                        (**definition, *forced, *snapshot) = (wanted, Some(table), Some(global));
                    }
                    self.region.done(command.derived_from(&self.global.state));
                }
                ReplicaStep::Region(command) => {
                    self.region.done(command.derived_from(&self.global.state));
                }
                ReplicaStep::Global(command) => drop(self.global.done(command)),
            }
        }
        panic!("never ends: {:?}", self.steps());
    }

    fn add(&mut self) {
        let name = "orders".to_owned();
        let region = HERE.to_owned();
        self.change(global::Command::AddReplica { name, region, at_ms: 2 });
    }

    fn remove(&mut self) {
        let name = "orders".to_owned();
        let region = HERE.to_owned();
        self.change(global::Command::RemoveReplica { name, region, at_ms: 3 });
    }

    fn status(&self) -> Option<ReplicaStatus> {
        let table = self.global.state.tables().get("orders")?;
        table.replicas.get(HERE).map(|replica| replica.status)
    }

    fn proof(&self) -> Proofs {
        [(ORDERS, self.global.state.tables()["orders"].version)].into()
    }

    fn activate(&mut self) {
        self.region.done(region::Command::TableActive { table: ORDERS });
    }
}

#[test]
fn a_replica_is_made_filled_followed_and_removed() {
    let mut pair = Pair::new();
    assert_eq!(pair.run(), 0, "no replica here yet");
    pair.add();
    assert_eq!(pair.run(), 1);
    assert_eq!(pair.region.state.tables()["orders"].id, ORDERS);
    pair.ready_replicas.filled = pair.proof();
    assert_eq!((pair.run(), pair.status()), (0, Some(ReplicaStatus::Creating)), "not active");
    pair.ready_replicas.filled.clear();
    pair.activate();
    assert_eq!((pair.run(), pair.status()), (0, Some(ReplicaStatus::Creating)), "not filled");
    pair.ready_replicas.filled = pair.proof();
    pair.run();
    assert_eq!(pair.status(), Some(ReplicaStatus::Active));
    let snapshot = pair.global.state.tables()["orders"].snapshot();
    assert_eq!(pair.region.state.tables()["orders"].global, Some(snapshot));
    let changed = TableDefinition { stream: Some(StreamView::NewAndOldImages), ..definition() };
    let expected_version = pair.global.state.tables()["orders"].version;
    pair.global.done(global::Command::UpdateTableDefinition {
        name: "orders".to_owned(),
        expected_version,
        definition: changed.clone(),
    });
    pair.run();
    assert_eq!(pair.region.state.tables()["orders"].definition, changed);
    pair.remove();
    assert_eq!(pair.run(), 1, "shown as leaving, and then waits for the other regions");
    assert_ne!(pair.region.state.tables()["orders"].status, TableStatus::Deleting);
    pair.ready_replicas.drained = pair.proof();
    assert_eq!(pair.run(), 3, "recorded as drained and deleted, and then waits for the nodes");
    pair.region.done(region::Command::TableGone { table: ORDERS });
    assert_eq!((pair.run(), pair.status()), (1, None));
    assert!(pair.region.state.tables().is_empty());
}

#[test]
fn a_proof_does_not_cover_a_replica_that_was_added_after_it() {
    let mut pair = Pair::new();
    pair.add();
    pair.run();
    pair.activate();
    pair.remove();
    pair.ready_replicas.drained = pair.proof();
    let name = "orders".to_owned();
    let region = REGIONS[2].to_owned();
    pair.change(global::Command::AddReplica { name, region, at_ms: 4 });
    pair.run();
    assert_eq!(pair.region.state.tables()["orders"].status, TableStatus::Active);
    pair.ready_replicas.drained = pair.proof();
    pair.run();
    assert_eq!(pair.region.state.tables()["orders"].status, TableStatus::Deleting);
}

#[test]
fn another_table_of_that_name_stays_and_the_replica_fails() {
    let mut pair = Pair::new();
    pair.region.done(create("orders", placed(1, &[1])));
    let own = pair.region.state.tables()["orders"].clone();
    pair.add();
    assert_eq!((pair.run(), pair.status()), (2, Some(ReplicaStatus::CreationFailed)));
    pair.remove();
    pair.run();
    assert_eq!((pair.status(), pair.region.state.tables().get("orders")), (None, Some(&own)));
}

#[test]
fn the_last_replica_becomes_a_table_of_its_own() {
    let mut pair = Pair::new();
    pair.add();
    pair.run();
    pair.activate();
    pair.ready_replicas.filled = pair.proof();
    pair.run();
    let name = "orders".to_owned();
    let region = REGIONS[0].to_owned();
    pair.change(global::Command::RemoveReplica {
        name: name.clone(),
        region: region.clone(),
        at_ms: 4,
    });
    pair.change(pair.global.state.replica_removal_command(&name, &region));
    assert_eq!(pair.run(), 1);
    assert_eq!(pair.region.state.tables()["orders"].global, None);
    let settings = TableSettings { deletion_protection: Some(true), ..TableSettings::default() };
    let name = "orders".to_owned();
    pair.region.done(region::Command::UpdateTable { name, settings: Box::new(settings), at_ms: 6 });
    assert_eq!(pair.global.state.regions()[HERE].status, RegionStatus::Active);
}

/// Makes the table "alone" here and a global record of it, and returns its id.
fn share_alone(pair: &mut Pair, id: Option<TableId>) -> TableId {
    let mut command = create("alone", placed(2, &[1]));
    if let region::Command::CreateTable { forced, .. } = &mut command {
        *forced = id;
    }
    pair.region.done(command);
    let table = pair.region.state.tables()["alone"].id;
    let name = "alone".to_owned();
    let definition = definition();
    let region = HERE.to_owned();
    let shared = global::Command::CreateGlobalTable { name, table, definition, region, at_ms: 2 };
    pair.change(shared);
    table
}

#[test]
fn a_delayed_removal_does_not_detach_a_replica_that_was_added_again() {
    let mut pair = Pair::new();
    pair.add();
    pair.remove();
    let delayed = pair.global.state.replica_removal_command("orders", HERE);
    pair.run();
    let name = "orders".to_owned();
    let definition = definition();
    let region = REGIONS[0].to_owned();
    pair.change(global::Command::CreateGlobalTable {
        name,
        table: ORDERS,
        definition,
        region,
        at_ms: 4,
    });
    pair.add();
    let name = "orders".to_owned();
    let region = HERE.to_owned();
    pair.change(global::Command::ReplicaActive { name, region, at_ms: 5 });
    let delayed = pair.global.state.if_table_unchanged("orders", delayed);
    assert_eq!(pair.global.refused(delayed), global::Refusal::ReplicaNotFound);
}

#[test]
fn a_replica_that_was_added_while_its_source_was_deleted_does_not_wait_for_it() {
    let mut pair = with_orphan(None);
    pair.change(add_alone(REGIONS[0]));
    pair.run();
    assert!(!pair.global.state.tables()["alone"].replicas.contains_key(HERE));
}

#[test]
fn the_record_of_a_deleted_table_without_other_replicas_is_removed() {
    // A table that was created here, and one that came from another region.
    for id in [None, Some(TableId(ORDERS.0 + 1))] {
        let mut pair = with_orphan(id);
        let Some(ReplicaStep::Global(delayed)) = pair.steps().pop() else { panic!("{id:?} stays") };
        assert_eq!(pair.run(), 1);
        assert!(!pair.global.state.tables().contains_key("alone"));
        assert!(pair.global.state.tables().contains_key("orders"));

        share_alone(&mut pair, None);
        assert!(matches!(pair.global.refused(delayed), global::Refusal::StaleVersion { .. }));
    }
}

/// A cluster in which "alone" was deleted here after its global record had been created.
fn with_orphan(id: Option<TableId>) -> Pair {
    let mut pair = Pair::new();
    let table = share_alone(&mut pair, id);
    let name = "alone".to_owned();
    let delete = region::Command::DeleteTable { name, force: true, backup: None };
    pair.region.done(delete.derived_from(&pair.global.state));
    pair.region.done(region::Command::TableGone { table });
    pair
}

fn add_alone(region: &str) -> global::Command {
    global::Command::AddReplica { name: "alone".to_owned(), region: region.to_owned(), at_ms: 3 }
}

fn fail_alone(region: &str) -> global::Command {
    global::Command::ReplicaFailed { name: "alone".to_owned(), region: region.to_owned(), at_ms: 4 }
}

/// The steps of another region, which has no tables.
fn steps_elsewhere(pair: &Pair, name: &str) -> Vec<ReplicaStep> {
    let mut other = Region { state: region::RegionState::new() };
    let region = pair.global.state.regions()[name].id;
    other.done(region::Command::InitRegion { region, name: name.to_owned() });
    other.done(region::Command::Fence.derived_from(&pair.global.state));
    replica_steps(&pair.global.state, &other.state, &ReadyReplicas::default(), 5)
}

#[test]
fn a_missing_replica_leaves_the_table_to_the_other_regions() {
    let mut pair = Pair::new();
    for region in [HERE, REGIONS[2]] {
        let name = "orders".to_owned();
        let region = region.to_owned();
        pair.change(global::Command::AddReplica {
            name: name.clone(),
            region: region.clone(),
            at_ms: 2,
        });
        pair.change(global::Command::ReplicaActive { name, region, at_ms: 3 });
    }
    pair.run();
    let table = &pair.global.state.tables()["orders"];
    let active = Some(ReplicaStatus::Active);
    assert_eq!(REGIONS.map(|region| table.status_in(region)), [active, None, active]);
}

#[test]
fn failed_replicas_do_not_keep_the_record_of_a_deleted_table() {
    let mut pair = with_orphan(None);
    for region in [REGIONS[0], REGIONS[2]] {
        pair.change(add_alone(region));
        pair.change(fail_alone(region));
    }
    pair.run();
    for step in steps_elsewhere(&pair, REGIONS[2]) {
        let ReplicaStep::Global(command) = step else { panic!("{step:?}") };
        pair.global.done(command);
    }
    assert_eq!(pair.global.state.tables().get("alone"), None);
}

#[test]
fn nothing_is_planned_from_a_state_that_is_still_being_replayed() {
    let mut global = Cluster::of(&REGIONS, 1);
    global.add_table("orders", &REGIONS);
    let region = Region::with_nodes(1);
    assert_eq!(replica_steps(&global.state, &region.state, &ReadyReplicas::default(), 5), []);
}
