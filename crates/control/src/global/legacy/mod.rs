//! The rules under which the log entries of earlier feature levels are replayed.
//!
//! A log outlives an upgrade, and every global state begins at level 1. Even a new replica of a current cluster can
//! therefore apply entries of any level.
//!
//! # Invariants
//!
//! - An entry has the result and the effect that it had when it was first applied. These rules never change.
//! - Only code that applies entries reads the rules. Proposers and planners assume [`FeatureLevel::FLOOR`].
//!
//! Tested by `tests.rs`.

#[cfg(test)]
mod tests;

use super::{Command, GlobalState, GlobalTable, Refusal, SettingsCommand, StrongChange};
use crate::feature_level::FeatureLevel;
use crate::table::ReplicaStatus;

/// Refuses a command that did not exist at `level`. The commands nested in it are admitted when they are executed.
pub(super) fn admit(level: FeatureLevel, command: &Command) -> Result<(), Refusal> {
    let first_level = match command {
        Command::InitCluster { .. }
        | Command::Refound { .. }
        | Command::AddRegion { .. }
        | Command::RebuildRegion { .. }
        | Command::UpsertNode { .. }
        | Command::DrainNode { .. }
        | Command::LoseNodeLog { .. }
        | Command::ReturnNode { .. }
        | Command::RemoveNode { .. }
        | Command::CreateGlobalTable { .. }
        | Command::AddReplica { .. }
        | Command::ReplicaActive { .. }
        | Command::ReplicaFailed { .. }
        | Command::RemoveReplica { .. }
        | Command::ReplicaRemoved { .. }
        | Command::UpdateTableDefinition { .. }
        | Command::SetRegionState { .. }
        | Command::ReportSilence { .. }
        | Command::ChangeIdentities(_)
        | Command::RaiseFeatureLevel { .. } => 1,
        Command::ClaimNode { .. } | Command::SetRpoLimit { .. } => 2,
        Command::Strong { change, .. } => match change {
            StrongChange::Record { .. }
            | StrongChange::Partitions(_)
            | StrongChange::Joined { .. }
            | StrongChange::Failed { .. }
            | StrongChange::Advance(_)
            | StrongChange::Left { .. } => 2,
            StrongChange::Retry { .. }
            | StrongChange::Cancel
            | StrongChange::Resume { .. }
            | StrongChange::RoundTrip { .. } => 4,
            StrongChange::Revert { .. } => 5,
        },
        Command::CompleteHandover(_)
        | Command::CancelHandover { .. }
        | Command::InterruptDrain { .. }
        | Command::StartDrain(_)
        | Command::RetireRegion { .. }
        | Command::If { .. }
        | Command::ReplicaDrained { .. }
        | Command::Share(_)
        | Command::Release { .. }
        | Command::CopyLifecycle { .. }
        | Command::Operation(_)
        | Command::CompleteMove { .. }
        | Command::ShareReads { .. }
        | Command::BackupPlan(_)
        | Command::Trigger { .. } => 3,
        Command::Drill(_)
        | Command::Objective { .. }
        | Command::RestoreRoute { .. }
        | Command::Settings(SettingsCommand::Copy { .. } | SettingsCommand::Inherit { .. })
        | Command::Deliveries(_) => 4,
        Command::ExtendObjective { .. }
        | Command::Settings(SettingsCommand::Offer { .. })
        | Command::InheritProgress(_)
        | Command::MarkLostAutomatically { .. }
        | Command::ConfirmLoss { .. }
        | Command::SetWitness { .. }
        | Command::Outage(_) => 5,
        Command::ReleaseOldBackups => 6,
    };
    if level < FeatureLevel(first_level) {
        return Err(Refusal::NotFinalized);
    }
    Ok(())
}

/// How the effect of an admitted command depends on the level. Every field is true from [`FeatureLevel::FLOOR`] on.
#[derive(Debug, Clone, Copy)]
pub(super) struct Rules {
    /// A region can report an Active replica as deleted, and a record stays until all its replicas are deleted.
    pub removes_deleted_replicas: bool,
    /// Commands on tables and nodes need a precondition, and versions and generations are revisions.
    pub has_fencing: bool,
    /// The record of a region has a handover epoch and the target of its evacuation.
    pub has_handovers: bool,
    /// A replica that was never complete stays partial until it is promoted.
    pub has_takeovers: bool,
    /// A rebuilt replica inherits the settings of the lost one.
    pub has_succession: bool,
    /// Partitions record the writes that their history misses.
    pub records_misses: bool,
    /// A table remembers the write regions that failovers and evacuations have replaced.
    pub has_former_write_regions: bool,
    /// Only a later drill replaces the measurement of a drill.
    pub keeps_drill_evidence: bool,
    /// A strong table can have time to live and local indexes.
    pub has_ordinary_strong_tables: bool,
}

impl GlobalState {
    /// The rules under which the next entry is applied.
    pub(super) fn rules(&self) -> Rules {
        let FeatureLevel(level) = self.feature_level;
        Rules {
            removes_deleted_replicas: level >= 2,
            has_fencing: level >= 3,
            has_handovers: level >= 3,
            has_takeovers: level >= 4,
            has_succession: level >= 4,
            records_misses: level >= 4,
            has_former_write_regions: level >= 5,
            keeps_drill_evidence: level >= 5,
            has_ordinary_strong_tables: level >= 5,
        }
    }
}

impl GlobalTable {
    /// At level 3, the incomplete and undrained replicas of a table without an Active one all become Active, because
    /// they hold its only remaining data.
    pub(super) fn keep_last_copies(&mut self) {
        if self.has_replica(ReplicaStatus::Active) {
            return;
        }
        for (region, replica) in &mut self.replicas {
            if replica.status != ReplicaStatus::CreationFailed && !self.drained.contains(region) {
                replica.status = ReplicaStatus::Active;
            }
        }
    }

    /// At level 2, deletes the replicas that were added concurrently with the deletion of the last Active one, and can
    /// therefore never be backfilled. Returns whether there are any.
    pub(super) fn discard_replicas_without_source(&mut self) -> bool {
        if self.has_replica(ReplicaStatus::Active) || !self.has_replica(ReplicaStatus::Creating) {
            return false;
        }
        self.replicas.values_mut().for_each(|replica| replica.status = ReplicaStatus::Deleting);
        true
    }
}
