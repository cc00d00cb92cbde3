//! Conditional commands, and the versions and generations to which they refer.
//!
//! # Invariants
//!
//! - A command that is derived from a table's record takes effect only on that record.
//! - A table's version and a replica's generation are revisions, so neither recurs when a record is created again.
//!
//! Tested by `planner/fencing_tests.rs`.

use super::{Command, CommandResult, Done, GlobalState, GlobalTable, Refusal};
use crate::collections::shared_map::SharedMap;
use crate::table::ReplicaStatus;
use serde::{Deserialize, Serialize};

/// A precondition of [`Command::If`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Expected {
    Table { name: String, version: u64 },
    Region { name: String, epoch: u64 },
}

impl Command {
    /// Whether the command could do harm if it were delayed, and has no precondition of its own.
    pub(super) fn needs_precondition(&self) -> bool {
        matches!(
            self,
            Command::CreateGlobalTable { .. }
                | Command::AddReplica { .. }
                | Command::ReplicaActive { .. }
                | Command::ReplicaFailed { .. }
                | Command::RemoveReplica { .. }
                | Command::ReplicaDrained { .. }
                | Command::ReplicaRemoved { .. }
                | Command::Release { .. }
                | Command::CompleteMove { .. }
                | Command::ShareReads { .. }
                | Command::RestoreRoute { .. }
                | Command::DrainNode { .. }
                | Command::RemoveNode { .. }
        )
    }
}

impl GlobalState {
    /// The precondition that a table's record is the same as in this state. It never holds if there is no such record.
    pub fn table_version_precondition(&self, name: &str) -> Expected {
        let version = self.tables.get(name).map_or(0, |table| table.version);
        Expected::Table { name: name.to_owned(), version }
    }

    /// Makes a command conditional on this state's record of a table.
    pub fn if_table_unchanged(&self, name: &str, command: Command) -> Command {
        Command::If {
            expected: vec![self.table_version_precondition(name)],
            commands: vec![command],
        }
    }

    /// The result that the commands would have on this state.
    pub fn dry_run(&self, commands: &[Command]) -> CommandResult {
        self.clone().execute_if(&[], commands)
    }

    pub(super) fn execute_if(
        &mut self,
        expected: &[Expected],
        commands: &[Command],
    ) -> CommandResult {
        expected.iter().try_for_each(|expected| self.check(expected))?;
        let mut next = self.clone();
        let mut first = None;
        for command in commands {
            first.get_or_insert(next.execute(command)?);
        }
        *self = next;
        Ok(first.unwrap_or(Done::Changed))
    }

    fn check(&self, expected: &Expected) -> Result<(), Refusal> {
        match expected {
            Expected::Region { name, epoch } => self.region_at_epoch(name, *epoch).map(drop),
            Expected::Table { name, version } => {
                let current = self.tables.get(name).map(|table| table.version);
                let stale = Refusal::StaleVersion { current: current.unwrap_or(0) };
                if current == Some(*version) { Ok(()) } else { Err(stale) }
            }
        }
    }

    /// Assigns the current revision as the version of the records that differ from `before`, and as the generation of
    /// their new replicas. Without `before`, it updates every record, and missing generations become 0.
    pub(super) fn stamp_tables(&mut self, before: Option<&SharedMap<String, GlobalTable>>) {
        let changed: Vec<_> = match before {
            Some(before) => self.tables.differing(before).map(|table| table.table).collect(),
            None => self.tables.values().map(|table| table.table).collect(),
        };
        let revision = self.revision();
        let added = if before.is_some() { revision } else { 0 };
        for id in changed {
            let Some(table) = self.tables.by_id_mut(id) else { continue };
            let replicas = table.replicas.iter().filter(|(_, replica)| {
                table.strong.is_none() && replica.status != ReplicaStatus::CreationFailed
            });
            let numbers = replicas.filter_map(|(name, _)| Some(self.regions.get(name)?.id.number));
            let generation =
                |number| (number, table.generations.get(&number).copied().unwrap_or(added));
            table.generations = numbers.map(generation).collect();
            table.version = revision;
        }
    }
}
