//! A global table's life over two regions, driven only by [`replica_steps`], mostly below feature level 3.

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
        let region = Region::with_nodes(1);
        Pair { global, region, ready_replicas: ReadyReplicas::default() }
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
                    self.region.done(command);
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
        self.global.done(global::Command::AddReplica { name, region, at_ms: 2 });
    }

    fn remove(&mut self) {
        let name = "orders".to_owned();
        let region = HERE.to_owned();
        self.global.done(global::Command::RemoveReplica { name, region, at_ms: 3 });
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
    assert_eq!(pair.run(), 1, "deleted, and then waits for the nodes");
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
    pair.global.done(global::Command::AddReplica { name, region, at_ms: 4 });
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
    assert_eq!((pair.run(), pair.status()), (1, Some(ReplicaStatus::CreationFailed)));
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
    pair.global.done(global::Command::RemoveReplica {
        name: name.clone(),
        region: region.clone(),
        at_ms: 4,
    });
    pair.global.done(pair.global.state.replica_removal_command(&name, &region));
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
    pair.global.done(shared);
    table
}

#[test]
fn a_delayed_removal_does_not_detach_a_replica_that_was_added_again() {
    let mut pair = Pair::new();
    finalize(&mut pair);
    pair.add();
    pair.remove();
    let delayed = pair.global.state.replica_removal_command("orders", HERE);
    pair.run();
    let name = "orders".to_owned();
    let definition = definition();
    let region = REGIONS[0].to_owned();
    pair.global.done(global::Command::CreateGlobalTable {
        name,
        table: ORDERS,
        definition,
        region,
        at_ms: 4,
    });
    pair.add();
    let name = "orders".to_owned();
    let region = HERE.to_owned();
    pair.global.done(global::Command::ReplicaActive { name, region, at_ms: 5 });
    assert_eq!(pair.global.refused(delayed), global::Refusal::ReplicaNotFound);
}

fn finalize(pair: &mut Pair) {
    pair.global.finalize(FeatureLevel(2));
}

#[test]
fn a_replica_that_was_added_while_its_source_was_deleted_does_not_wait_for_it() {
    let mut pair = Pair::new();
    finalize(&mut pair);
    let table = share_alone(&mut pair, None);
    let name = "alone".to_owned();
    pair.region.done(region::Command::DeleteTable {
        name: name.clone(),
        force: true,
        backup: None,
    });
    pair.region.done(region::Command::TableGone { table });
    pair.global.done(global::Command::AddReplica { name, region: REGIONS[0].to_owned(), at_ms: 3 });
    assert_eq!(pair.run(), 1);
    assert!(!pair.global.state.tables()["alone"].replicas.contains_key(HERE));
}

#[test]
fn a_replica_whose_source_was_deleted_before_the_backfill_is_deleted() {
    let add_third = || global::Command::AddReplica {
        name: "orders".to_owned(),
        region: REGIONS[2].to_owned(),
        at_ms: 2,
    };
    for has_third in [false, true] {
        let mut pair = Pair::new();
        finalize(&mut pair);
        pair.add();
        pair.run();
        pair.activate();
        if has_third {
            pair.global.done(add_third());
        }
        pair.global.done(pair.global.state.replica_removal_command("orders", REGIONS[0]));
        if has_third {
            pair.global.done(pair.global.state.replica_removal_command("orders", REGIONS[2]));
        }
        assert_eq!(pair.status(), Some(ReplicaStatus::Deleting));
        assert_eq!(pair.global.refused(add_third()), global::Refusal::TableNotFound);

        pair.run();
        pair.region.done(region::Command::TableGone { table: ORDERS });
        pair.run();
        assert!(!pair.global.state.tables().contains_key("orders"));
    }
}

#[test]
fn the_record_of_a_deleted_table_without_other_replicas_is_removed_after_finalizing() {
    // A table that was created here, and one that came from another region.
    for id in [None, Some(TableId(ORDERS.0 + 1))] {
        let mut pair = Pair::new();
        let table = share_alone(&mut pair, id);
        let name = "alone".to_owned();
        pair.region.done(region::Command::DeleteTable { name, force: true, backup: None });
        pair.region.done(region::Command::TableGone { table });

        finalize(&mut pair);
        let Some(ReplicaStep::Global(delayed)) = pair.steps().pop() else { panic!("{id:?} stays") };
        assert_eq!(pair.run(), 1);
        assert!(!pair.global.state.tables().contains_key("alone"));
        assert!(pair.global.state.tables().contains_key("orders"));

        share_alone(&mut pair, None);
        assert_eq!(pair.global.refused(delayed), global::Refusal::TableNotFound);
    }
}

/// A cluster in which "alone" was deleted here after its global record had been created.
fn with_orphan() -> Pair {
    let mut pair = Pair::new();
    let table = share_alone(&mut pair, None);
    let name = "alone".to_owned();
    pair.region.done(region::Command::DeleteTable { name, force: true, backup: None });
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
    if pair.global.state.has_conditional_commands() {
        other.done(region::Command::Fence.derived_from(&pair.global.state));
    }
    replica_steps(&pair.global.state, &other.state, &ReadyReplicas::default(), 5)
}

#[test]
fn the_record_of_a_deleted_table_without_other_replicas_is_removed_at_level_1() {
    let mut pair = with_orphan();
    pair.global.moved(REGIONS[0], RegionStatus::Lost).unwrap();
    pair.global.moved(REGIONS[2], RegionStatus::Lost).unwrap();
    pair.region.done(create("alone", placed(1, &[1])));
    let successor = pair.region.state.tables()["alone"].clone();
    assert_eq!(pair.steps(), [], "no region can take a placeholder");

    pair.global.moved(REGIONS[2], RegionStatus::Recovering).unwrap();
    pair.global.moved(REGIONS[2], RegionStatus::Active).unwrap();
    let Some(ReplicaStep::Global(add)) = pair.steps().pop() else { panic!("the record stays") };
    pair.global.done(add.clone());
    assert_eq!(steps_elsewhere(&pair, REGIONS[2]), [], "a placeholder is not created");
    assert_eq!(pair.run(), 1);
    let removed = pair.global.state.replica_removal_command("alone", REGIONS[2]);
    assert_eq!(steps_elsewhere(&pair, REGIONS[2]), [ReplicaStep::Global(removed.clone())]);
    pair.global.done(removed);
    assert_eq!(pair.region.state.tables()["alone"], successor);

    pair.global.done(global::Command::CreateGlobalTable {
        name: "alone".to_owned(),
        table: successor.id,
        definition: definition(),
        region: HERE.to_owned(),
        at_ms: 6,
    });
    // A delayed duplicate must not give the new table a replica.
    pair.global.done(add);
    pair.run();
    let status = pair.global.state.tables()["alone"].status_in(REGIONS[2]);
    assert_eq!(status, Some(ReplicaStatus::Deleting));
}

#[test]
fn a_replica_whose_source_was_deleted_is_deleted_by_its_own_region_at_level_1() {
    let mut pair = with_orphan();
    pair.global.done(add_alone(REGIONS[2]));
    assert_eq!(pair.run(), 1);
    let status = pair.global.state.tables()["alone"].status_in(REGIONS[2]);
    assert_eq!(status, Some(ReplicaStatus::Deleting));
}

#[test]
fn a_replica_that_is_being_removed_does_not_wait_for_a_deleted_table_at_level_1() {
    let mut pair = with_orphan();
    pair.global.done(add_alone(REGIONS[2]));
    let name = "alone".to_owned();
    let region = REGIONS[2].to_owned();
    pair.global.done(global::Command::RemoveReplica { name, region, at_ms: 4 });
    pair.run();
    assert!(!pair.global.state.tables().contains_key("alone"));
}

#[test]
fn a_missing_replica_leaves_the_table_to_the_other_regions_at_level_1() {
    let mut pair = Pair::new();
    pair.global.add_table("shared", &REGIONS);
    pair.run();
    let table = &pair.global.state.tables()["shared"];
    let active = Some(ReplicaStatus::Active);
    assert_eq!(REGIONS.map(|region| table.status_in(region)), [active, None, active]);
}

#[test]
fn failed_replicas_do_not_keep_the_record_of_a_deleted_table() {
    for level in 1..=FeatureLevel::LATEST.0 {
        let mut pair = with_orphan();
        for region in [REGIONS[0], REGIONS[2]] {
            pair.global.done(add_alone(region));
            pair.global.done(fail_alone(region));
        }
        if level > 1 {
            pair.global.finalize(FeatureLevel(level));
        }
        pair.run();
        for step in steps_elsewhere(&pair, REGIONS[2]) {
            let ReplicaStep::Global(command) = step else { panic!("{step:?}") };
            pair.global.done(command);
        }
        let table = pair.global.state.tables().get("alone");
        // Below level 3, the first region has yet to report the removal of its replica.
        if table.is_some_and(|it| it.status_in(REGIONS[0]) == Some(ReplicaStatus::Deleting)) {
            pair.global.done(pair.global.state.replica_removal_command("alone", REGIONS[0]));
        }
        assert_eq!(pair.global.state.tables().get("alone"), None, "level {level}");
    }
}
