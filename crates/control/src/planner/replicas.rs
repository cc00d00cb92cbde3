//! Plans a region's steps for the global tables of which it has, or should have, a replica.
//!
//! The leader of each region group compares the global state with its own catalog. The steps for asynchronous
//! replicas are safe however stale either state is. For strong tables, the leader must confirm the global state and
//! then the region state.
//!
//! # Invariants
//!
//! - Like the planner, it is level-triggered: a completed step is not returned again.
//! - A replica is deleted only if the global group lists it as Deleting under this table id, and the
//!   other regions have all writes of this region.
//!
//! Tested by `planner/replica_tests.rs` and `planner/fencing_tests.rs`.

use crate::global::{self, GlobalState, GlobalTable, Replica, Shares};
use crate::region::{self, RegionState, TableRecord, TableSettings};
use crate::table::{GlobalSnapshot, ReplicaStatus, TableDefinition, TableStatus};
use meridian_base::{PartitionId, TableId};
use std::collections::{BTreeMap, BTreeSet};

/// An action that a region takes for a global table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReplicaStep {
    /// Place the table and propose `CreateTable` with this id to the region group.
    Create {
        name: String,
        /// The table's id in every region.
        table: TableId,
        definition: TableDefinition,
        /// The catalog's copy of the global record.
        global: GlobalSnapshot,
    },
    /// Propose to the region group, [as derived](region::Command::derived_from) from the global state.
    Region(region::Command),
    /// Propose to the global group.
    Global(global::Command),
}

/// Tables, each with the version of its global record from which a proof was computed. Another version may have other
/// replicas, which the proof does not cover.
pub type Proofs = BTreeMap<TableId, u64>;

/// The region's table replicas that meet the precondition of their next step.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ReadyReplicas {
    /// The replicas that have received everything that the other regions held when these replicas were added.
    pub filled: Proofs,
    /// The replicas that accept no more writes, and whose writes have all reached the other regions.
    pub drained: Proofs,
    /// Strong tables that this region keeps, all of whose groups have confirmed that they have no other members.
    pub regional: BTreeSet<TableId>,
    /// Strong tables whose time to live is disabled, and all of whose partitions have committed that.
    pub unexpiring: Proofs,
    /// Strong partitions that survive the loss of any region, and in which this region's next voter waits for one of
    /// another region.
    pub waiting_to_grow: BTreeSet<PartitionId>,
}

/// The next steps of a region.
pub fn replica_steps(
    global: &GlobalState,
    state: &RegionState,
    ready_replicas: &ReadyReplicas,
    now_ms: u64,
) -> Vec<ReplicaStep> {
    let is_current_incarnation =
        global.regions().get(state.name()).map(|it| it.id) == state.region();
    if !global.is_supported()
        || global.is_predecessor()
        || global.revision() < state.followed
        || !is_current_incarnation
    {
        return Vec::new();
    }
    if !global.has_assigned_revision(state.followed) {
        return vec![FENCE];
    }
    let mut steps = share_steps(global, state);
    steps.extend(super::strong::steps(global, state, ready_replicas, now_ms));
    for (name, table, replica) in global.tables_of(state.name()) {
        if state.table_by_id(table.table).is_some_and(|local| local.strong().is_some()) {
            continue;
        }
        let local = state.tables().get(name).map(|table| &**table);
        let local_view =
            LocalView { global, state, name, region: state.name(), table, local, now_ms };
        steps.extend(local_view.step(replica, ready_replicas));
    }
    let left = state.tables().values().filter(|local| {
        local.global.is_some()
            && local.strong().is_none()
            && !is_replica(global, state.name(), local)
    });
    steps.extend(left.map(|local| {
        if local.retainable_route().is_empty() {
            set_global(local.id, None)
        } else {
            ReplicaStep::Region(region::Command::Unshare { table: local.id })
        }
    }));
    steps
}

const FENCE: ReplicaStep = ReplicaStep::Region(region::Command::Fence);

/// Submits the region's pending requests to share tables, and records the outcomes of those that are decided.
fn share_steps(global: &GlobalState, state: &RegionState) -> Vec<ReplicaStep> {
    let mut steps = Vec::new();
    let mut requests = Vec::new();
    for local in state.tables().values() {
        let Some(request) = &local.sharing.request else { continue };
        if request.attempt > global.last_decided_share(state.name()) {
            requests.push(request.clone());
            continue;
        }
        let record =
            global.tables().get(&local.name).filter(|_| is_replica(global, state.name(), local));
        steps.push(ReplicaStep::Region(region::Command::ShareDecided {
            table: local.id,
            attempt: request.attempt,
            global: record.map(GlobalTable::snapshot),
        }));
    }
    requests.sort_by_key(|request| request.attempt);
    // Tables that are shared together have the same request.
    requests.dedup_by_key(|request| request.attempt);
    if let Some(region) = state.region().filter(|_| !requests.is_empty()) {
        let shares = Shares { region, followed: state.followed, requests };
        steps.push(ReplicaStep::Global(global::Command::Share(shares)));
    }
    steps
}

fn is_replica(global: &GlobalState, region: &str, local: &TableRecord) -> bool {
    let table = global.tables().get(&local.name);
    table.is_some_and(|t| t.table == local.id && t.replicas.contains_key(region))
}

fn set_global(table: TableId, global: Option<GlobalSnapshot>) -> ReplicaStep {
    ReplicaStep::Region(region::Command::SetGlobal { table, global })
}

fn update_snapshot(table: &GlobalTable, local: &TableRecord) -> Option<ReplicaStep> {
    let snapshot = table.snapshot();
    let differs = local.global.as_ref() != Some(&snapshot);
    differs.then(|| set_global(local.id, Some(snapshot)))
}

/// Updates the catalog's copy of the global record, and then the table's definition to `definition`.
pub(super) fn follow(
    table: &GlobalTable,
    definition: &TableDefinition,
    local: &TableRecord,
    at_ms: u64,
) -> Option<ReplicaStep> {
    if let Some(step) = update_snapshot(table, local) {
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
struct LocalView<'s> {
    global: &'s GlobalState,
    state: &'s RegionState,
    name: &'s str,
    region: &'s str,
    table: &'s GlobalTable,
    local: Option<&'s TableRecord>,
    now_ms: u64,
}

impl LocalView<'_> {
    fn step(&self, replica: Replica, ready_replicas: &ReadyReplicas) -> Option<ReplicaStep> {
        let local_replica = self.local.filter(|local| local.id == self.table.table);
        let is_proved =
            |proofs: &Proofs| proofs.get(&self.table.table) == Some(&self.table.version);
        let is_declined = self.state.has_declined(self.table.table, &self.table.generations);
        match (replica.status, local_replica, self.local) {
            // Wait for the deletion, so that the old partitions are not mistaken for those of a later generation of the
            // replica.
            (_, Some(local), _) if local.status == TableStatus::Deleting => None,
            (ReplicaStatus::Creating, None, _) if is_declined => Some(self.report_failed()),
            (ReplicaStatus::Creating, None, None) => Some(self.create()),
            (ReplicaStatus::Creating, None, Some(_)) => Some(self.decline()),
            (ReplicaStatus::Creating, Some(local), _) => {
                let is_filled = is_proved(&ready_replicas.filled);
                let is_blocked_by_move = self.table.write_region.is_moving;
                let ready = local.status == TableStatus::Active && is_filled && !is_blocked_by_move;
                self.follow(local).or_else(|| ready.then(|| self.report_active()))
            }
            (ReplicaStatus::Active, Some(local), _) => self.follow(local),
            (ReplicaStatus::Active, None, _) => self.remove_orphan(),
            (ReplicaStatus::CreationFailed, _, _) => self.release_if_failed(),
            (ReplicaStatus::Deleting, None, _) => Some(self.report_removed()),
            (ReplicaStatus::Deleting, Some(local), _) => self
                .update_snapshot(local)
                .or_else(|| self.leave(is_proved(&ready_replicas.drained))),
        }
    }

    /// Reports an Active replica as removed if the region does not have its table under any name, for example because
    /// the region was rebuilt, or a new global group has forgotten the removal.
    fn remove_orphan(&self) -> Option<ReplicaStep> {
        self.state.table_by_id(self.table.table).is_none().then(|| self.report_removed())
    }

    /// Removes a record all of whose replicas have failed, because it would keep its name from becoming global.
    fn release_if_failed(&self) -> Option<ReplicaStep> {
        if self.table.replicas.values().any(|it| it.status != ReplicaStatus::CreationFailed) {
            return None;
        }
        let name = self.name.to_owned();
        let region = self.region.to_owned();
        Some(self.report(global::Command::Release { name, region }))
    }

    fn update_snapshot(&self, local: &TableRecord) -> Option<ReplicaStep> {
        update_snapshot(self.table, local)
    }

    fn follow(&self, local: &TableRecord) -> Option<ReplicaStep> {
        follow(self.table, &self.table.definition, local, self.now_ms)
    }

    fn leave(&self, is_drained: bool) -> Option<ReplicaStep> {
        let name = self.name.to_owned();
        let region = self.region.to_owned();
        // If no replica stays, there is no region to hand over to.
        let is_decided = self.table.drained.contains(self.region) || self.table.is_deleting();
        if is_decided {
            return Some(ReplicaStep::Region(region::Command::DeleteTable {
                name,
                force: true,
                backup: None,
            }));
        }
        let may_leave =
            is_drained && self.global.has_other_complete_replica(self.table, self.region);
        may_leave.then(|| self.report(global::Command::ReplicaDrained { name, region }))
    }

    fn report(&self, command: global::Command) -> ReplicaStep {
        ReplicaStep::Global(self.global.if_table_unchanged(self.name, command))
    }

    fn create(&self) -> ReplicaStep {
        ReplicaStep::Create {
            name: self.name.to_owned(),
            table: self.table.table,
            definition: self.table.definition.clone(),
            global: self.table.snapshot(),
        }
    }

    fn report_active(&self) -> ReplicaStep {
        let name = self.name.to_owned();
        let region = self.region.to_owned();
        let command = global::Command::ReplicaActive { name, region, at_ms: self.now_ms };
        self.report(command)
    }

    /// Declines a replica whose name another table has. The region records this decision before it reports the failure,
    /// because the name may become free while the report is delayed.
    fn decline(&self) -> ReplicaStep {
        let Some(generation) = self.state.own_generation(&self.table.generations) else {
            return self.report_failed();
        };
        let name = self.name.to_owned();
        let table = self.table.table;
        ReplicaStep::Region(region::Command::DeclineReplica { name, table, generation })
    }

    fn report_failed(&self) -> ReplicaStep {
        let name = self.name.to_owned();
        let region = self.region.to_owned();
        let command = global::Command::ReplicaFailed { name, region, at_ms: self.now_ms };
        self.report(command)
    }

    /// Reports the replica as removed. The absence of a table proves its deletion only in a region state that is newer
    /// than the global record, so an older state is fenced first.
    fn report_removed(&self) -> ReplicaStep {
        if self.state.followed < self.table.version {
            return FENCE;
        }
        self.report(self.global.replica_removal_command(self.name, self.region))
    }
}
