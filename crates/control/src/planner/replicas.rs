//! Plans a region's steps for the global tables of which it has, or should have, a replica.
//!
//! The leader of each region group compares the global state with its own catalog. With `Feature::Fencing`, the steps
//! for asynchronous replicas are safe however stale either state is. Below it, and for strong tables, the leader must
//! confirm the global state and then the region state.
//!
//! # Invariants
//!
//! - Like the planner, it is level-triggered: a completed step is not returned again.
//! - Nothing is deleted unless the global group says Deleting for this table id in this region, and the
//!   other regions have what was written here.
//!
//! Tested by `planner/replica_tests.rs` and `planner/fencing_tests.rs`.

use crate::feature_level::Feature;
use crate::global::{self, GlobalState, GlobalTable, Replica, Shares};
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
    /// Propose to the region group, [as derived](region::Command::derived_from) from the global state.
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
    let is_own = global.regions().get(state.name()).map(|it| it.id) == state.region();
    if global.revision() < state.followed
        || global.is_fenced() && (!is_own || global.is_predecessor())
    {
        return Vec::new();
    }
    if global.is_fenced() && !global.is_own_revision(state.followed) {
        return vec![FENCE];
    }
    let mut steps = share_steps(global, state);
    steps.extend(super::strong::steps(global, state, ripe, now_ms));
    for (name, table, replica) in global.tables_of(state.name()) {
        if state.table_by_id(table.table).is_some_and(|local| local.strong().is_some()) {
            continue;
        }
        let local = state.tables().get(name).map(|table| &**table);
        let here = Here { global, state, name, region: state.name(), table, local, now_ms };
        // The region was rebuilt, a new global group has forgotten the removal, or the table was deleted below
        // `Feature::Fencing` while its first replica was being added.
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
    steps.extend(left.map(|local| {
        let retains = global.feature_level().allows(Feature::RetainedRoutes)
            && !local.retainable_route().is_empty();
        match retains {
            true => ReplicaStep::Region(region::Command::Unshare { table: local.id }),
            false => set_global(local.id, None),
        }
    }));
    steps
}

const FENCE: ReplicaStep = ReplicaStep::Region(region::Command::Fence);

/// Submits the region's pending requests to share tables, and records the outcomes of those that are decided.
fn share_steps(global: &GlobalState, state: &RegionState) -> Vec<ReplicaStep> {
    let (mut steps, mut requests) = (Vec::new(), Vec::new());
    for local in state.tables().values() {
        let Some(request) = &local.sharing.request else { continue };
        if request.attempt > global.decided_share(state.name()) {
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
    state: &'s RegionState,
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
        let is_declined = self.state.has_declined(self.table.table, &self.table.generations);
        match (replica.status, own, self.local) {
            // Its partitions must not be taken for those of a later generation.
            (_, Some(local), _) if local.status == TableStatus::Deleting => None,
            (ReplicaStatus::Creating, None, _) if is_declined => Some(self.failed()),
            (ReplicaStatus::Creating, None, None) => Some(self.create()),
            (ReplicaStatus::Creating, None, Some(_)) => Some(self.decline()),
            (ReplicaStatus::Creating, Some(local), _) => {
                let is_filled = is_proved(&ripe.filled);
                let is_held = self.table.write_region.is_moving && self.global.has_takeovers();
                let ready = local.status == TableStatus::Active && is_filled && !is_held;
                self.follow(local).or_else(|| ready.then(|| self.active()))
            }
            (ReplicaStatus::Active, Some(local), _) => self.follow(local),
            (ReplicaStatus::Active, None, _) | (ReplicaStatus::CreationFailed, _, _) => None,
            (ReplicaStatus::Deleting, None, _) => Some(self.removed()),
            (ReplicaStatus::Deleting, Some(local), _) => {
                self.show(local).or_else(|| self.leave(is_proved(&ripe.drained)))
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

    fn leave(&self, is_drained: bool) -> Option<ReplicaStep> {
        let (name, region) = (self.name.to_owned(), self.region.to_owned());
        // If no replica stays, there is no region to hand over to.
        let is_decided = self.table.drained.contains(self.region) || self.table.is_deleting();
        if is_decided || is_drained && !self.global.is_fenced() {
            return Some(ReplicaStep::Region(region::Command::DeleteTable {
                name,
                force: true,
                backup: None,
            }));
        }
        let may_leave = is_drained && self.global.has_heir(self.table, self.region);
        may_leave.then(|| self.report(global::Command::ReplicaDrained { name, region }))
    }

    fn report(&self, command: global::Command) -> ReplicaStep {
        ReplicaStep::Global(self.global.if_unchanged(self.name, command))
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
        self.report(command)
    }

    /// The region decides before it reports, because the name may become free while the report is delayed.
    fn decline(&self) -> ReplicaStep {
        let Some(generation) = self.state.own_generation(&self.table.generations) else {
            return self.failed();
        };
        let (name, table) = (self.name.to_owned(), self.table.table);
        ReplicaStep::Region(region::Command::DeclineReplica { name, table, generation })
    }

    fn failed(&self) -> ReplicaStep {
        let (name, region) = (self.name.to_owned(), self.region.to_owned());
        let command = global::Command::ReplicaFailed { name, region, at_ms: self.now_ms };
        self.report(command)
    }

    /// The absence of a table proves its deletion only in a region state that is newer than the global record.
    fn removed(&self) -> ReplicaStep {
        if self.global.is_fenced() && self.state.followed < self.table.version {
            return FENCE;
        }
        self.report(self.global.removal_of(self.name, self.region))
    }
}
