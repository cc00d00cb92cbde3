//! Creates, updates and deletes this region's tables, and reports their sizes.

use crate::context::NodeContext;
use crate::control::table_size;
use crate::errors::control_error;
use crate::health::observe::{Scope, observe_region, planner_limits, silent_ms};
use meridian_api::backend::{BackendError, ChangeError, Size, TableSize};
use meridian_base::{CLOCK_APART_MS_MAX, TableId, boxed};
use meridian_control::feature_level::Feature;
use meridian_control::global::{Command as GlobalCommand, GlobalState};
use meridian_control::partition_count::for_throughput;
use meridian_control::planner::{View, place_table};
use meridian_control::region::{
    Command, CommandResult, Done, IndexRecord, LastBackup, LocalChange, PartitionPlacement,
    Refusal, RestoreSource, TableRecord,
};
use meridian_control::regional_settings::MissingSetting;
use meridian_control::table::{GlobalSnapshot, TableDefinition};
use meridian_model::KeyRange;
use meridian_runtime as rt;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How often a command is planned again when the catalog has moved under it.
pub const STALE_ATTEMPTS: usize = 8;

/// Where a table comes from.
pub enum TableOrigin {
    /// A user makes it, with what belongs to this region's copy alone.
    New(Vec<LocalChange>),
    /// It is this region's copy of a global table, according to this global state.
    Replica(TableId, GlobalSnapshot, Arc<GlobalState>),
    /// It is restored, into partitions with these ranges.
    Restore(Box<RestoreSource>, Vec<LocalChange>, Vec<KeyRange>),
}

impl NodeContext {
    pub fn record(&self, name: &str) -> Result<Arc<TableRecord>, ChangeError> {
        let catalog = self.catalog();
        catalog.table(name).cloned().ok_or(ChangeError::Region(Refusal::TableNotFound))
    }

    /// Places the partitions of a new table and proposes it.
    #[boxed]
    pub async fn make_table(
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
        let (mut forced, mut global, mut own, mut restore) = (None, None, Vec::new(), None);
        let mut ranges = KeyRange::full().split_evenly(self.partitions_min(&definition));
        let mut source_state = None;
        match origin {
            TableOrigin::New(settings) => own = settings,
            TableOrigin::Replica(id, replicas, state) => {
                (forced, global, source_state) = (Some(id), Some(replicas), Some(state))
            }
            TableOrigin::Restore(source, settings, sized) => {
                (restore, own, ranges) = (Some(*source), settings, sized)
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
            let is_bulk = restore.is_some() && self.feature_level().allows(Feature::BulkLoads);
            let command = if is_bulk { Command::LoadInBulk(Box::new(command)) } else { command };
            let command = match &source_state {
                Some(state) => {
                    self.as_successor(state, (name, forced), command).derived_from(state)
                }
                None => self.as_successor(&self.control.global_state(), (name, None), command),
            };
            match self.control.region_visibly(&command).await.map_err(control_error)? {
                Err(Refusal::StalePlacement) => {}
                done => return Ok(done),
            }
        }
        Err(ChangeError::Backend(BackendError::Unavailable { maybe_applied: false }))
    }

    /// The form of a command that creates a table, or the replica of one with this id, if that has a predecessor.
    pub fn as_successor(
        &self,
        global: &GlobalState,
        (name, id): (&str, Option<TableId>),
        command: Command,
    ) -> Command {
        let mut settings =
            id.and_then(|id| global.inherited_settings(name, id, &self.options.region));
        if let Some(settings) = &mut settings
            && settings.recovery_days.take_if(|_| !self.has_archive).is_some()
        {
            settings.missing.insert(MissingSetting::Recovery);
        }
        let is_watched = global.triggers().values().any(|trigger| trigger.source.table == name);
        if !global.has_succession() || settings.is_none() && !is_watched {
            return command;
        }
        Command::Succeed { command: Box::new(command), settings: settings.map(Box::new) }
    }

    /// How many partitions a new table has, however little data it starts with.
    pub fn partitions_min(&self, definition: &TableDefinition) -> u32 {
        let nodes = self.control.region_state().nodes().len();
        let own = definition.in_region(&self.options.region);
        self.options.partitions.max(for_throughput(&own, None, nodes))
    }

    /// Where the partitions of a new table go; none while no node takes them.
    #[boxed]
    pub async fn placement(&self, ranges: &[KeyRange]) -> Option<Vec<PartitionPlacement>> {
        let state = self.control.region_state();
        let seen = observe_region(self, &Scope::Some(Vec::new())).await;
        // An empty process counts towards no majority.
        let mut silent_ms = silent_ms(self);
        silent_ms.extend(seen.without_cluster.iter().map(|node| (*node, u64::MAX)));
        let mut view = View {
            state: &state,
            silent_ms,
            held_back: seen.held_back.iter().copied().chain(self.performance.evicted()).collect(),
            merely_slow: Default::default(),
            unconfirmed: self.unconfirmed_members(&state, &seen),
            groups: BTreeMap::new(),
            stalled: Default::default(),
            usage: Default::default(),
            limits: planner_limits(self),
        };
        place_table(&view, ranges).ok().or_else(|| {
            // Slow nodes are better than none.
            view.held_back = seen.held_back;
            place_table(&view, ranges).ok()
        })
    }

    pub async fn change(&self, command: &Command) -> Result<Done, ChangeError> {
        Ok(self.control.region(command).await.map_err(control_error)??)
    }

    /// As [`Self::change`], but succeeds only once this node's catalog shows the change.
    pub async fn change_visibly(&self, command: &Command) -> Result<Done, ChangeError> {
        Ok(self.control.region_visibly(command).await.map_err(control_error)??)
    }

    pub async fn change_globally(&self, command: &GlobalCommand) -> Result<(), ChangeError> {
        self.control.global(command).await.map_err(control_error)??;
        Ok(())
    }

    #[boxed]
    pub async fn table_size(&self, table: &TableRecord) -> TableSize {
        let catalog = self.catalog();
        let keepers = table.indexes.iter().filter_map(|index| catalog.table_by_id(index.id));
        let partitions = keepers.flat_map(|keeper| &keeper.partitions).chain(&table.partitions);
        let known = self.contents(partitions.copied().collect()).await;
        let local = (1..).zip(&table.definition.local_indexes);
        let local = local.map(|(number, index)| {
            (index.name.clone(), table_size::size(&known, &table.partitions, number))
        });
        let index = |index: &IndexRecord| {
            let keeper = catalog.table_by_id(index.id);
            let size = keeper.map(|keeper| table_size::size(&known, &keeper.partitions, 0));
            (index.name().to_owned(), size.unwrap_or_default())
        };
        let indexes = table.indexes.iter().map(index).chain(local).collect();
        let at_ms = self.options.clock.now_ms();
        TableSize { table: table_size::size(&known, &table.partitions, 0), indexes, at_ms }
    }

    /// Deletes a table that has no replicas in other regions.
    pub async fn delete_regional(&self, table: &TableRecord) -> Result<(), ChangeError> {
        self.change(&self.deletion_of(table, false).await?).await.map(drop)
    }

    /// Deletes this region's replica of a global table, whatever its status and protection, provided that this node still
    /// leads the region in `term`. A later leader may have completed the deletion and released the name.
    pub async fn delete_replica(
        &self,
        table: &TableRecord,
        global: &GlobalState,
        term: u64,
    ) -> Result<(), ChangeError> {
        let command = self.deletion_of(table, true).await?.derived_from(global);
        self.control.region_in_term(term, &command).await.map_err(control_error)??;
        Ok(())
    }

    /// Whether the cluster has `Feature::Fencing`. Either control state can be the first to show it.
    pub fn is_fenced(&self) -> bool {
        self.control.region_state().is_fenced() || self.control.global_state().is_fenced()
    }

    /// Makes a command that names a table spare a later table of that name, if the feature level allows it.
    pub fn only_for(&self, table: &TableRecord, command: Command) -> Command {
        if self.is_fenced() { command.only_for(table) } else { command }
    }

    /// Fails if another table has that name by now.
    async fn deletion_of(&self, table: &TableRecord, force: bool) -> Result<Command, Refusal> {
        let Size { items, bytes } = self.table_size(table).await.table;
        let state = self.control.region_state();
        if state.tables().get(&table.name).is_none_or(|current| current.id != table.id) {
            return Err(Refusal::TableNotFound);
        }
        let at_ms = self.options.clock.now_ms() + CLOCK_APART_MS_MAX;
        let backup = Some(LastBackup { at_ms, items, bytes });
        Ok(self.only_for(table, Command::DeleteTable { name: table.name.clone(), force, backup }))
    }
}
