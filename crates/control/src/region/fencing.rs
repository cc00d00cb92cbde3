//! Orders a region's commands against the global group's decisions.
//!
//! The revision of the global state serves as a fencing token. Each command that is derived from that state carries it.
//!
//! # Invariants
//!
//! - The region's copies of global records only advance, and no delayed command creates a replica again.
//! - From `Share` until the global group has refused or released a table, only that group can order its deletion.
//!
//! Tested by `planner/fencing_tests.rs`.

use super::{Command, CommandResult, Done, Refusal, RegionState, TableRecord, TableSettings};
use crate::global::{self, GlobalState, ShareRequest, StrongChange};
use crate::table::{GlobalSnapshot, StreamView, TableDefinition, TableStatus};
use crate::table_settings::table_route::RetainedRoute;
use meridian_base::TableId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The state of the transfer of a table's ownership to the global group, which is called sharing the table.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Sharing {
    /// The revision from which [`TableRecord::global`] was last set or cleared.
    pub revision: u64,
    /// A request to share the table whose outcome the region has not recorded yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<ShareRequest>,
}

impl TableRecord {
    /// Whether the global group owns the table, or may be about to.
    pub fn is_shared(&self) -> bool {
        self.global.is_some() || self.sharing.request.is_some()
    }

    /// The definition for the table's global record. As in DynamoDB, adding the first replica enables a stream.
    pub fn definition_to_share(&self) -> TableDefinition {
        let mut definition = self.definition.clone();
        definition.stream.get_or_insert(StreamView::NewAndOldImages);
        definition
    }
}

impl Command {
    /// The form in which a command that was derived from `global` is proposed.
    pub fn derived_from(self, global: &GlobalState) -> Command {
        Command::AtRevision { revision: global.revision(), command: Box::new(self) }
    }

    /// Makes a command conditional on the table's id, so that it cannot affect a later table of the same name.
    pub fn only_for(self, table: &TableRecord) -> Command {
        Command::IfTable { name: table.name.clone(), table: table.id, command: Box::new(self) }
    }
}

impl RegionState {
    /// Whether the region has applied a command that names a global revision, and therefore refuses the unconditional forms.
    pub fn has_conditional_commands(&self) -> bool {
        self.followed > 0
    }

    /// The revision of the global state below which the region refuses commands.
    pub fn followed_revision(&self) -> u64 {
        self.followed
    }

    pub(super) fn check_unconditional(&self, command: &Command) -> Result<(), Refusal> {
        let needs_precondition = matches!(
            command,
            Command::CreateTable { global: Some(_), .. }
                | Command::SetGlobal { .. }
                | Command::Unshare { .. }
                | Command::DeleteTable { .. }
                | Command::Strong(_)
                | Command::Share { .. }
                | Command::ShareTogether { .. }
                | Command::ShareDecided { .. }
                | Command::DrainNode { .. }
                | Command::ActivateNode { .. }
                | Command::RemoveNode { .. }
        );
        if needs_precondition && self.has_conditional_commands() {
            Err(Refusal::Stale)
        } else {
            Ok(())
        }
    }

    pub(super) fn execute_at_revision(
        &mut self,
        revision: u64,
        command: &Command,
    ) -> CommandResult {
        let before = self.followed;
        if revision < before {
            return Err(Refusal::Stale);
        }
        self.followed = revision;
        self.execute(command).inspect_err(|_| self.followed = before)
    }

    /// This region's entry among the generations of a table's replicas.
    pub(crate) fn own_generation(&self, generations: &BTreeMap<u16, u64>) -> Option<u64> {
        generations.get(&self.region?.number).copied()
    }

    pub(crate) fn has_declined(&self, table: TableId, generations: &BTreeMap<u16, u64>) -> bool {
        let both = self.own_generation(generations).zip(self.declined.get(&table));
        both.is_some_and(|(own, declined)| own <= *declined)
    }

    pub(super) fn decline_replica(
        &mut self,
        name: &str,
        table: TableId,
        generation: u64,
    ) -> CommandResult {
        if self.tables.get(name).is_none_or(|other| other.id == table) {
            return Err(Refusal::Stale);
        }
        self.declined.insert(table, generation);
        Ok(Done::Changed)
    }

    /// Refuses a request whose records would undo a change that was made to a table after the request had read it.
    pub(super) fn check_shared_definitions(
        &self,
        commands: &[global::Command],
    ) -> Result<(), Refusal> {
        for command in commands {
            match command {
                global::Command::CreateGlobalTable { table, definition, .. } => {
                    self.check_shared_definition(*table, definition)?;
                }
                global::Command::Strong {
                    table,
                    change: StrongChange::Record { definition, .. },
                    ..
                } => self.check_shared_definition(*table, definition)?,
                _ => {}
            }
        }
        Ok(())
    }

    fn check_shared_definition(
        &self,
        id: TableId,
        requested: &TableDefinition,
    ) -> Result<(), Refusal> {
        let current = self.table_by_id(id).ok_or(Refusal::TableNotFound)?.definition_to_share();
        if !TableSettings::between(&current, requested).is_empty() {
            return Err(Refusal::InUse { status: TableStatus::Updating });
        }
        Ok(())
    }

    pub(super) fn share(
        &mut self,
        tables: &[TableId],
        decided: u64,
        commands: &[global::Command],
    ) -> CommandResult {
        for id in tables {
            self.check_no_bulk_put(*id)?;
            let table = self.table_by_id(*id).ok_or(Refusal::TableNotFound)?;
            if !table.serves() {
                return Err(Refusal::InUse { status: table.status });
            }
            if table.is_shared() {
                return Err(Refusal::InUse { status: TableStatus::Updating });
            }
        }
        let attempt = self.last_share.max(decided).saturating_add(1);
        for id in tables {
            let request = ShareRequest { attempt, commands: commands.to_vec() };
            self.table_mut(*id)?.sharing.request = Some(request);
        }
        self.last_share = attempt;
        Ok(Done::Epoch(attempt))
    }

    pub(super) fn unshare(&mut self, id: TableId) -> CommandResult {
        let route = self.table_mut(id)?.retainable_route();
        let done = self.set_global(id, None)?;
        self.table_mut(id)?.retained = route;
        Ok(done)
    }

    pub(super) fn retain(
        &mut self,
        id: TableId,
        expected: RetainedRoute,
        route: RetainedRoute,
    ) -> CommandResult {
        let table = self.table_mut(id)?;
        if table.is_shared() || table.retained != expected {
            return Err(Refusal::Stale);
        }
        table.retained = route;
        Ok(Done::Table(id))
    }

    pub(super) fn record_share_decision(
        &mut self,
        id: TableId,
        attempt: u64,
        global: Option<&GlobalSnapshot>,
    ) -> CommandResult {
        let request = self.table_mut(id)?.sharing.request.as_ref();
        if request.is_none_or(|request| request.attempt != attempt) {
            return Err(Refusal::Stale);
        }
        let done = self.set_global(id, global)?;
        self.table_mut(id)?.sharing.request = None;
        Ok(done)
    }
}
