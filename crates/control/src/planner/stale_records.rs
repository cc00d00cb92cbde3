//! Plans the removal of global records that no longer describe a table, and would keep its name from becoming global.
//!
//! An *orphan* is an Active replica whose region does not have the table. The region was rebuilt, a new global group has
//! forgotten the removal, or the table was deleted below `Feature::Fencing` while its first replica was being added.
//!
//! At the baseline level, the global group removes a record only when a Deleting replica leaves it with a single one.
//! An orphan without other replicas therefore gets a *placeholder*: a replica that is added only to be removed again.
//!
//! # Invariants
//!
//! - Every release that can run at the cluster's level applies the planned commands in the same way.
//! - No command deletes a complete replica that exists.
//!
//! Tested by `planner/replica_tests.rs`.

use crate::feature_level::Feature;
use crate::global::{Command, GlobalState, GlobalTable, Replica};
use crate::table::ReplicaStatus;

/// The time in the commands that add a placeholder or discard a replica, which tells them from a client's commands.
const CLEANUP_MS: u64 = 0;

/// A global record as seen by one of the regions that it lists.
pub(super) struct Record<'s> {
    pub global: &'s GlobalState,
    pub name: &'s str,
    pub table: &'s GlobalTable,
    pub region: &'s str,
}

impl Record<'_> {
    /// Whether the global group accepts the report that an Active replica is gone.
    pub fn accepts_orphan_report(&self) -> bool {
        self.global.feature_level().allows(Feature::DeletedReplicaRemoval)
    }

    /// Whether a replica is a placeholder, which its region does not create. An earlier release creates an empty table,
    /// and deletes it again.
    pub fn is_placeholder(&self, replica: &Replica) -> bool {
        !self.accepts_orphan_report()
            && replica.status == ReplicaStatus::Creating
            && replica.since_ms == CLEANUP_MS
    }

    /// Removes a placeholder whose command was delayed until the name belonged to a later table.
    pub fn discard_placeholder(&self) -> Option<Command> {
        self.other(|replica| self.is_placeholder(replica)).map(|other| self.discard(other))
    }

    /// The next command for this region's orphan, unless the region can report it as removed or must wait.
    pub fn orphan_command(&self) -> Option<Command> {
        if self.global.has_conditional_commands() {
            return None;
        }
        if self.other_with(ReplicaStatus::Active).is_some() {
            return (!self.accepts_orphan_report()).then(|| self.discard(self.region));
        }
        // Without an Active replica, the global group would refuse to remove the failed ones.
        if let Some(failed) = self.other_with(ReplicaStatus::CreationFailed) {
            return Some(self.discard(failed));
        }
        if self.accepts_orphan_report() {
            return None;
        }
        if let Some(unfilled) = self.other_with(ReplicaStatus::Creating) {
            return Some(self.discard(unfilled));
        }
        // A replica that a client has removed would wait forever to deliver its writes to the orphan. Its region keeps
        // them in a regional table. A discarded replica has none, so its region deletes it and reports that itself.
        if let Some(undrained) = self.other(|replica| replica.since_ms != CLEANUP_MS) {
            return Some(self.global.replica_removal_command(self.name, undrained));
        }
        if self.table.replicas.len() > 1 {
            return None;
        }
        self.add_placeholder()
    }

    /// Removes a record all of whose replicas have failed.
    pub fn release_if_failed(&self) -> Option<Command> {
        let has_failed = |replica: &Replica| replica.status == ReplicaStatus::CreationFailed;
        let is_due =
            self.global.has_conditional_commands() && self.table.replicas.values().all(has_failed);
        is_due.then(|| Command::Release {
            name: self.name.to_owned(),
            region: self.region.to_owned(),
        })
    }

    fn add_placeholder(&self) -> Option<Command> {
        let (region, _) = self.global.regions().iter().find(|(name, region)| {
            *name != self.region
                && region.status.is_active()
                && self.global.nodes_of(name).next().is_some()
        })?;
        let name = self.name.to_owned();
        Some(Command::AddReplica { name, region: region.clone(), at_ms: CLEANUP_MS })
    }

    fn discard(&self, region: &str) -> Command {
        let name = self.name.to_owned();
        Command::RemoveReplica { name, region: region.to_owned(), at_ms: CLEANUP_MS }
    }

    fn other_with(&self, status: ReplicaStatus) -> Option<&str> {
        self.other(|replica| replica.status == status)
    }

    /// The first other region whose replica meets a condition.
    fn other(&self, condition: impl Fn(&Replica) -> bool) -> Option<&str> {
        let mut others = self.table.replicas.iter().filter(|(name, _)| *name != self.region);
        others.find(|(_, replica)| condition(replica)).map(|(name, _)| name.as_str())
    }
}
