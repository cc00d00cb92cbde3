//! Plans a region's steps for the global tables of which it has, or should have, a replica.
//!
//! The leader of each region group compares the global state with its own catalog. It acts on a
//! global state confirmed by a linearizable read, because a stale state could resurrect a removed
//! replica. It reports a replica as removed only on a region state that was confirmed after that, because
//! a stale one could lack a new table.
//!
//! # Invariants
//!
//! - Like the planner, it is level-triggered: a completed step is not returned again.
//! - Nothing is deleted unless the global group says Deleting for this table id in this region, and the
//!   other regions have what was written here.
//!
//! Tested by `planner/replica_tests.rs`.

use crate::feature_level::Feature;
use crate::global::{self, GlobalState, GlobalTable, Replica};
use crate::region::{self, RegionState, TableRecord, TableSettings};
use crate::table::{GlobalSnapshot, ReplicaStatus, TableDefinition, TableStatus};
use meridian_base::TableId;
use std::collections::{BTreeMap, BTreeSet};

/// One thing that a region does about a global table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReplicaStep {
    /// Place the table and propose `CreateTable` with this id to the region group.
    Create {
        name: String,
        /// Its id in every region.
        table: TableId,
        definition: TableDefinition,
        /// What the catalog keeps of the global table.
        global: GlobalSnapshot,
    },
    /// Propose to the region group.
    Region(region::Command),
    /// Propose to the global group.
    Global(global::Command),
}

/// Tables, each with the version of its global record from which a proof was computed. Another version may have other
/// replicas, which the proof does not cover.
pub type Proofs = BTreeMap<TableId, u64>;

/// The replicas here that meet the precondition of their next step.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Ripe {
    /// Those whose partitions hold a copy of all that the other regions held when they were added.
    pub filled: Proofs,
    /// Those that take no more writes, and of which the other regions have every write.
    pub drained: Proofs,
    /// Strong tables that this region keeps, all of whose groups have confirmed that they have no other members.
    pub regional: BTreeSet<TableId>,
}

/// The next steps of a region.
pub fn replica_steps(
    global: &GlobalState,
    state: &RegionState,
    ripe: &Ripe,
    now_ms: u64,
) -> Vec<ReplicaStep> {
    let mut steps = super::strong::steps(global, state, ripe, now_ms);
    for (name, table, replica) in global.tables_of(state.name()) {
        if state.table_by_id(table.table).is_some_and(|local| local.strong().is_some()) {
            continue;
        }
        let local = state.tables().get(name).map(|table| &**table);
        let here = Here { global, name, region: state.name(), table, local, now_ms };
        // DeleteTable does not involve the global group if the region knows of no other replica. One may be added
        // concurrently.
        let is_orphan = replica.status == ReplicaStatus::Active
            && state.table_by_id(table.table).is_none()
            && global.feature_level().allows(Feature::DeletedReplicaRemoval);
        steps.extend(if is_orphan { Some(here.removed()) } else { here.step(replica, ripe) });
    }
    let left = state.tables().values().filter(|local| {
        local.global.is_some()
            && local.strong().is_none()
            && !is_replica(global, state.name(), local)
    });
    steps.extend(left.map(|local| set_global(local.id, None)));
    steps
}

fn is_replica(global: &GlobalState, region: &str, local: &TableRecord) -> bool {
    let table = global.tables().get(&local.name);
    table.is_some_and(|t| t.table == local.id && t.replicas.contains_key(region))
}

fn set_global(table: TableId, global: Option<GlobalSnapshot>) -> ReplicaStep {
    ReplicaStep::Region(region::Command::SetGlobal { table, global })
}

fn show(table: &GlobalTable, local: &TableRecord) -> Option<ReplicaStep> {
    let snapshot = table.snapshot();
    let differs = local.global.as_ref() != Some(&snapshot);
    differs.then(|| set_global(local.id, Some(snapshot)))
}

/// Brings the local record up to the global one, and to the definition that it should have here.
pub(super) fn follow(
    table: &GlobalTable,
    definition: &TableDefinition,
    local: &TableRecord,
    at_ms: u64,
) -> Option<ReplicaStep> {
    if let Some(step) = show(table, local) {
        return Some(step);
    }
    let settings = TableSettings::between(&local.definition, definition);
    let differs = local.status == TableStatus::Active && !settings.is_empty();
    let update = region::Command::UpdateTable {
        name: local.name.clone(),
        settings: Box::new(settings),
        at_ms,
    };
    differs.then_some(ReplicaStep::Region(update))
}

/// A global table as seen from one region.
struct Here<'s> {
    global: &'s GlobalState,
    name: &'s str,
    region: &'s str,
    table: &'s GlobalTable,
    local: Option<&'s TableRecord>,
    now_ms: u64,
}

impl Here<'_> {
    fn step(&self, replica: Replica, ripe: &Ripe) -> Option<ReplicaStep> {
        let own = self.local.filter(|local| local.id == self.table.table);
        let is_proved =
            |proofs: &Proofs| proofs.get(&self.table.table) == Some(&self.table.version);
        match (replica.status, own, self.local) {
            (ReplicaStatus::Creating, None, None) => Some(self.create()),
            (ReplicaStatus::Creating, None, Some(_)) => Some(self.failed()),
            (ReplicaStatus::Creating, Some(local), _) => {
                let is_filled = is_proved(&ripe.filled);
                let ready = local.status == TableStatus::Active && is_filled;
                self.follow(local).or_else(|| ready.then(|| self.active()))
            }
            (ReplicaStatus::Active, Some(local), _) => self.follow(local),
            (ReplicaStatus::Active, None, _) | (ReplicaStatus::CreationFailed, _, _) => None,
            (ReplicaStatus::Deleting, None, _) => Some(self.removed()),
            (ReplicaStatus::Deleting, Some(local), _) => {
                // If no replica stays, there is no region to hand over to.
                let is_drained = is_proved(&ripe.drained) || self.table.is_deleting();
                self.show(local).or_else(|| is_drained.then(|| self.delete(local)).flatten())
            }
        }
    }

    /// Shows the replicas as they are now.
    fn show(&self, local: &TableRecord) -> Option<ReplicaStep> {
        show(self.table, local)
    }

    /// Brings the local record up to the global one.
    fn follow(&self, local: &TableRecord) -> Option<ReplicaStep> {
        follow(self.table, &self.table.definition, local, self.now_ms)
    }

    fn delete(&self, local: &TableRecord) -> Option<ReplicaStep> {
        let pending = match local.status {
            TableStatus::Creating | TableStatus::Active | TableStatus::Updating => true,
            TableStatus::Deleting => false,
        };
        let command =
            region::Command::DeleteTable { name: self.name.to_owned(), force: true, backup: None };
        pending.then_some(ReplicaStep::Region(command))
    }

    fn create(&self) -> ReplicaStep {
        ReplicaStep::Create {
            name: self.name.to_owned(),
            table: self.table.table,
            definition: self.table.definition.clone(),
            global: self.table.snapshot(),
        }
    }

    fn active(&self) -> ReplicaStep {
        let (name, region) = (self.name.to_owned(), self.region.to_owned());
        let command = global::Command::ReplicaActive { name, region, at_ms: self.now_ms };
        ReplicaStep::Global(command)
    }

    fn failed(&self) -> ReplicaStep {
        let (name, region) = (self.name.to_owned(), self.region.to_owned());
        let command = global::Command::ReplicaFailed { name, region, at_ms: self.now_ms };
        ReplicaStep::Global(command)
    }

    fn removed(&self) -> ReplicaStep {
        ReplicaStep::Global(self.global.removal_of(self.name, self.region))
    }
}
