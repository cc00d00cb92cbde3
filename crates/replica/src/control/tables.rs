//! Creates, updates and deletes this region's tables, and reports their sizes.

use crate::context::NodeContext;
use crate::control::table_size;
use crate::errors::control_error;
use crate::health::observe::{Scope, observe_region, planner_limits, silent_ms};
use meridian_api::backend::{BackendError, ChangeError, Size, TableSize};
use meridian_base::{CLOCK_SKEW_MS_MAX, PartitionId, TableId, boxed};
use meridian_control::global::{Command as GlobalCommand, GlobalState};
use meridian_control::partition_count::for_throughput;
use meridian_control::planner::{View, place_table};
use meridian_control::region::{
    Command, CommandResult, Done, IndexRecord, LastBackup, LocalChange, PartitionPlacement,
    Refusal, RestoreSource, TableRecord,
};
use meridian_control::regional_settings::MissingSetting;
use meridian_control::table::{GlobalSnapshot, TableDefinition, TableStatus};
use meridian_model::KeyRange;
use meridian_runtime as rt;
use meridian_wire::arn::table_arn;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How often a command is planned again when the catalog has changed in the meantime.
pub const STALE_ATTEMPTS: usize = 8;

/// Where a table comes from.
pub enum TableOrigin {
    /// A user creates the table, with these settings that apply only to this region.
    New(Vec<LocalChange>),
    /// The table is this region's replica of a global table, according to this global state.
    Replica(TableId, GlobalSnapshot, Arc<GlobalState>),
    /// The table is restored into partitions with these ranges.
    Restore(Box<RestoreSource>, Vec<LocalChange>, Vec<KeyRange>),
}

impl NodeContext {
    pub fn record(&self, name: &str) -> Result<Arc<TableRecord>, ChangeError> {
        let catalog = self.catalog();
        catalog.table(name).cloned().ok_or(ChangeError::Region(Refusal::TableNotFound))
    }

    /// Places the partitions of a new table and proposes it.
    #[boxed]
    pub async fn place_and_create_table(
        &self,
        name: &str,
        definition: TableDefinition,
        origin: TableOrigin,
    ) -> Result<CommandResult, ChangeError> {
        if !matches!(origin, TableOrigin::Replica(..)) {
            let global = self.control.global_state();
            global.check_not_witness(&self.options.region)?;
            if let Some(table) = global.joining_table(name, &self.options.region) {
                return Ok(Err(Refusal::TableExists { table }));
            }
        }
        let mut forced = None;
        let mut global = None;
        let mut own = Vec::new();
        let mut restore = None;
        let mut ranges = KeyRange::full().split_evenly(self.partitions_min(&definition));
        let mut source_state = None;
        match origin {
            TableOrigin::New(settings) => own = settings,
            TableOrigin::Replica(id, replicas, state) => {
                forced = Some(id);
                global = Some(replicas);
                source_state = Some(state);
            }
            TableOrigin::Restore(source, settings, sized) => {
                restore = Some(*source);
                own = settings;
                ranges = sized;
            }
        }
        for _ in 0..STALE_ATTEMPTS {
            let Some(partitions) = self.placement(&ranges).await else {
                rt::sleep(Duration::from_millis(100)).await;
                continue;
            };
            let command = Command::CreateTable {
                name: name.to_owned(),
                definition: Box::new(definition.clone()),
                partitions,
                forced,
                global: global.clone(),
                own: own.clone(),
                restore: restore.clone().map(Box::new),
                created_ms: self.options.clock.now_ms(),
            };
            let command =
                if restore.is_some() { Command::LoadInBulk(Box::new(command)) } else { command };
            let command = match &source_state {
                Some(state) => {
                    self.inherit_from_predecessor(state, name, forced, command).derived_from(state)
                }
                None => {
                    self.inherit_from_predecessor(&self.control.global_state(), name, None, command)
                }
            };
            match self
                .control
                .propose_region_and_await_catalog(&command)
                .await
                .map_err(control_error)?
            {
                Err(Refusal::StalePlacement) => {}
                done => return Ok(done),
            }
        }
        let state = self.control.region_state();
        let nodes = state.nodes().keys().copied();
        if self.disk_space.is_short() || self.disk_space.is_short_on_any(nodes) {
            return Err(ChangeError::Backend(BackendError::ShortOfDisk));
        }
        Err(ChangeError::Backend(BackendError::Unavailable { maybe_applied: false }))
    }

    /// Wraps a command that creates a table, or the replica with this id, so that it inherits the settings and triggers
    /// of a predecessor, if there is one.
    pub fn inherit_from_predecessor(
        &self,
        global: &GlobalState,
        name: &str,
        id: Option<TableId>,
        command: Command,
    ) -> Command {
        let mut settings =
            id.and_then(|id| global.inherited_settings(name, id, &self.options.region));
        if let Some(settings) = &mut settings
            && settings.recovery_days.take_if(|_| !self.has_archive).is_some()
        {
            settings.missing.insert(MissingSetting::Recovery);
        }
        // The predecessor of a restored table's replica had the name of the source.
        if let Some(settings) = &mut settings {
            let from = table_arn(&self.options.region, &settings.name);
            for change in settings.map_policies(&from, &table_arn(&self.options.region, name)) {
                tracing::info!(table = name, %change, "mapped an inherited resource policy");
            }
        }
        let is_watched = global.triggers().values().any(|trigger| trigger.source.table == name);
        if settings.is_none() && !is_watched {
            return command;
        }
        Command::Succeed { command: Box::new(command), settings: settings.map(Box::new) }
    }

    /// The minimum number of partitions of a new table.
    pub fn partitions_min(&self, definition: &TableDefinition) -> u32 {
        let nodes = self.control.region_state().nodes().len();
        let own = definition.in_region(&self.options.region);
        self.options.partitions.max(for_throughput(&own, None, nodes))
    }

    /// Places the partitions of a new table. Returns `None` while no node accepts them.
    #[boxed]
    pub async fn placement(&self, ranges: &[KeyRange]) -> Option<Vec<PartitionPlacement>> {
        let state = self.control.region_state();
        let seen = observe_region(self, &Scope::Some(Vec::new())).await;
        // A node with an empty data directory cannot be part of a majority.
        let mut silent_ms = silent_ms(self);
        silent_ms.extend(seen.without_cluster.iter().map(|node| (*node, u64::MAX)));
        let mut view = View {
            state: &state,
            silent_ms,
            held_back: seen
                .held_back
                .iter()
                .copied()
                .chain(self.performance.evicted_nodes())
                .collect(),
            evicted_only: Default::default(),
            unconfirmed: self.unconfirmed_members(&state, &seen),
            groups: BTreeMap::new(),
            stalled: Default::default(),
            usage: Default::default(),
            limits: planner_limits(self),
        };
        place_table(&view, ranges).ok().or_else(|| {
            // Use slow nodes if there are not enough others.
            view.held_back = seen.held_back;
            place_table(&view, ranges).ok()
        })
    }

    pub async fn change(&self, command: &Command) -> Result<Done, ChangeError> {
        Ok(self.control.region(command).await.map_err(control_error)??)
    }

    /// As [`Self::change`], but succeeds only once this node's catalog shows the change.
    pub async fn change_and_await_catalog(&self, command: &Command) -> Result<Done, ChangeError> {
        Ok(self
            .control
            .propose_region_and_await_catalog(command)
            .await
            .map_err(control_error)??)
    }

    pub async fn change_globally(&self, command: &GlobalCommand) -> Result<(), ChangeError> {
        self.control.global(command).await.map_err(control_error)??;
        Ok(())
    }

    #[boxed]
    pub async fn table_size(&self, table: &TableRecord) -> TableSize {
        let catalog = self.catalog();
        let index_tables = table.indexes.iter().filter_map(|index| catalog.table_by_id(index.id));
        let partitions =
            index_tables.flat_map(|index_table| &index_table.partitions).chain(&table.partitions);
        // Clients poll a table while it is created. Asking every voter for each replica that is not open yet would make
        // the creation quadratic.
        let is_counted = |id: &PartitionId| {
            let owner = catalog.partition(*id).and_then(|it| catalog.table_by_id(it.table));
            owner.is_some_and(|it| it.status != TableStatus::Creating)
                || self.hosting.has_replica(*id)
        };
        let known = self.collect_contents(partitions.copied().filter(is_counted).collect()).await;
        let local = (1..).zip(&table.definition.local_indexes);
        let local = local.map(|(number, index)| {
            (index.name.clone(), table_size::total_size(&known, &table.partitions, number))
        });
        let index = |index: &IndexRecord| {
            let index_table = catalog.table_by_id(index.id);
            let size = index_table
                .map(|index_table| table_size::total_size(&known, &index_table.partitions, 0));
            (index.name().to_owned(), size.unwrap_or_default())
        };
        let indexes = table.indexes.iter().map(index).chain(local).collect();
        let at_ms = self.options.clock.now_ms();
        TableSize { table: table_size::total_size(&known, &table.partitions, 0), indexes, at_ms }
    }

    /// Deletes a table that has no replicas in other regions.
    pub async fn delete_regional(&self, table: &TableRecord) -> Result<(), ChangeError> {
        self.change(&self.deletion_command(table, false).await?).await.map(drop)
    }

    /// Deletes this region's replica of a global table, whatever its status and protection, provided that this node still
    /// leads the region in `term`. A later leader may have completed the deletion and released the name.
    pub async fn delete_replica(
        &self,
        table: &TableRecord,
        global: &GlobalState,
        term: u64,
    ) -> Result<(), ChangeError> {
        let command = self.deletion_command(table, true).await?.derived_from(global);
        self.control.propose_region_in_term(term, &command).await.map_err(control_error)??;
        Ok(())
    }

    /// The command that deletes a table. Fails if the name now belongs to another table.
    async fn deletion_command(&self, table: &TableRecord, force: bool) -> Result<Command, Refusal> {
        let Size { items, bytes } = self.table_size(table).await.table;
        let state = self.control.region_state();
        if state.tables().get(&table.name).is_none_or(|current| current.id != table.id) {
            return Err(Refusal::TableNotFound);
        }
        let at_ms = self.options.clock.now_ms() + CLOCK_SKEW_MS_MAX;
        let backup = Some(LastBackup { at_ms, items, bytes });
        Ok(Command::DeleteTable { name: table.name.clone(), force, backup }.only_for(table))
    }
}
