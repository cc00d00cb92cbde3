//! Atomically swaps the names of two tables, so that a restored table can replace its source.
//!
//! # Invariants
//!
//! - A name always resolves to exactly one of the tables, because a single command renames both.
//! - The id, items, indexes, stream and archive stay with the table. The retained route, the triggers and the
//!   Kinesis destination stay with the name.
//! - A consumer finishes the backlog of the table that had the name before it reads the next one.
//!
//! Tested by `swap_tests.rs`.

use super::command::{CommandResult, Done, Refusal};
use super::{KinesisDestination, KinesisStatus, RegionState, TableRecord};
use crate::stored;
use crate::table::{IndexStatus, TableStatus};
use meridian_base::{CLOCK_SKEW_MS_MAX, TableId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// How long after a swap has been committed a node may still use the old names.
const SWAP_MS: u64 = 500;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Swap {
    /// Each name, with the ids of the triggers that read it in this region.
    pub names: [(String, BTreeSet<u64>); 2],
    pub at_ms: u64,
    /// Whether each table records the other as its [`Predecessor`].
    #[serde(default, skip_serializing_if = "stored::is_default")]
    pub records_predecessors: bool,
}

/// The table from which another took over its name in a swap.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Predecessor {
    #[serde(with = "stored::id")]
    pub table: TableId,
    /// Every write that followed the swap has a later version.
    pub until_ms: u64,
}

/// The changes that a table must still deliver to the consumers of its former name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backlog {
    pub name: String,
    /// The last commit time that belongs to that name.
    pub end_ms: u64,
    /// False until `end_ms` is known to follow the commit of the swap, which can be delayed.
    pub is_closed: bool,
    /// [`TableRecord::succeeded_ms`] under that name.
    pub succeeded_ms: Option<u64>,
    /// The consumers that have not finished.
    pub triggers: BTreeSet<u64>,
    pub kinesis: Option<KinesisDestination>,
}

impl Backlog {
    /// `None` stands for the Kinesis destination.
    pub fn is_pending_for(&self, trigger: Option<u64>) -> bool {
        trigger.map_or(self.kinesis.is_some(), |id| self.triggers.contains(&id))
    }

    fn is_empty(&self) -> bool {
        self.triggers.is_empty() && self.kinesis.is_none()
    }
}

impl RegionState {
    pub fn backlogs(&self) -> &BTreeMap<TableId, Backlog> {
        &self.backlogs
    }

    /// Whether a table retains its changes, for its own consumers or for those of its former name.
    pub fn keeps_changes(&self, table: &TableRecord, now_ms: u64) -> bool {
        table.keeps_changes(now_ms) || self.backlogs.contains_key(&table.id)
    }

    /// The backlog that prevents a table from taking `name`. A table can have a backlog for only one former name, and the
    /// backlogs of a name are closed in order.
    pub fn blocking_backlog(&self, table: TableId, name: &str) -> Option<&Backlog> {
        let open =
            self.backlogs.values().find(|backlog| backlog.name == name && !backlog.is_closed);
        self.backlogs.get(&table).filter(|backlog| backlog.name != name).or(open)
    }

    pub fn check_swap(&self, first: &str, second: &str) -> Result<(), Refusal> {
        let is_same = self.swappable_table(first)?.id == self.swappable_table(second)?.id;
        if is_same { Err(Refusal::SameTable) } else { Ok(()) }
    }

    pub(super) fn swap_with_consumers(&mut self, swap: &Swap) -> CommandResult {
        let [(first, _), (second, _)] = &swap.names;
        let before = [self.swappable_table(first)?.clone(), self.swappable_table(second)?.clone()];
        if self
            .blocking_backlog(before[0].id, second)
            .or(self.blocking_backlog(before[1].id, first))
            .is_some()
        {
            return Err(Refusal::Stale);
        }
        let done = self.swap_tables(first, second)?;
        let earlier = before.iter().filter_map(|table| table.succeeded_ms).max().unwrap_or(0);
        let end_ms = (swap.at_ms + SWAP_MS + CLOCK_SKEW_MS_MAX).max(earlier);
        let destinations =
            before.each_ref().map(|table| table.enabled_kinesis_destination().cloned());
        let start_ms = swap.at_ms.saturating_sub(CLOCK_SKEW_MS_MAX);
        for (index, table) in before.iter().enumerate() {
            // A table that regains its former name resumes the deliveries of its backlog.
            let resumed = self.backlogs.remove(&table.id);
            let since_ms = resumed
                .as_ref()
                .and_then(|it| it.kinesis.as_ref())
                .map_or(start_ms, |it| it.since_ms);
            let mut trigger_starts = table.trigger_starts.clone();
            trigger_starts
                .retain(|id, _| swap.names.iter().any(|(_, triggers)| triggers.contains(id)));
            let arriving = swap.names[1 - index].1.iter().copied();
            let arriving = arriving
                .filter(|id| resumed.as_ref().is_none_or(|it| !it.is_pending_for(Some(*id))));
            trigger_starts.extend(arriving.map(|id| (id, start_ms)));
            let backlog = Backlog {
                name: table.name.clone(),
                end_ms,
                is_closed: false,
                succeeded_ms: table.succeeded_ms,
                triggers: swap.names[index].1.clone(),
                kinesis: destinations[index]
                    .clone()
                    .filter(|it| it.status != KinesisStatus::Enabling),
            };
            if !backlog.is_empty() {
                self.backlogs.insert(table.id, backlog);
            }
            let record = self.table_mut(table.id)?;
            record.succeeded_ms = Some(end_ms + 1);
            record.trigger_starts = trigger_starts;
            let predecessor =
                Predecessor { table: before[1 - index].id, until_ms: start_ms.saturating_sub(1) };
            record.predecessor = swap.records_predecessors.then_some(predecessor);
            record.own.kinesis =
                destinations[1 - index].clone().map(|it| KinesisDestination { since_ms, ..it });
        }
        Ok(done)
    }

    /// Makes the end of a backlog final. The proposer read `at_ms` from its clock after the swap had been committed.
    pub(super) fn close_backlog(
        &mut self,
        table: TableId,
        end_ms: u64,
        at_ms: u64,
    ) -> CommandResult {
        let backlog = self
            .backlogs
            .get_mut(&table)
            .filter(|it| it.end_ms == end_ms && !it.is_closed)
            .ok_or(Refusal::Stale)?;
        let end_ms = end_ms.max(at_ms + SWAP_MS + CLOCK_SKEW_MS_MAX);
        backlog.end_ms = end_ms;
        backlog.is_closed = true;
        if let Some(successor) = self.tables.get_mut(&backlog.name) {
            successor.succeeded_ms = successor.succeeded_ms.max(Some(end_ms + 1));
        }
        Ok(Done::Changed)
    }

    /// Removes a disabled Kinesis destination from all backlogs.
    pub(super) fn drop_kinesis_backlogs(&mut self, id: u64) {
        self.backlogs.retain(|_, backlog| {
            backlog.kinesis.take_if(|it| it.id == id);
            !backlog.is_empty()
        });
    }

    pub(super) fn finish_backlog(
        &mut self,
        table: TableId,
        end_ms: u64,
        trigger: Option<u64>,
    ) -> CommandResult {
        let backlog = self
            .backlogs
            .get_mut(&table)
            .filter(|it| it.end_ms == end_ms && it.is_closed)
            .ok_or(Refusal::Stale)?;
        match trigger {
            Some(id) => _ = backlog.triggers.remove(&id),
            None => backlog.kinesis = None,
        }
        if backlog.is_empty() {
            self.backlogs.remove(&table);
        }
        Ok(Done::Changed)
    }

    pub(super) fn swap_tables(&mut self, first: &str, second: &str) -> CommandResult {
        self.check_swap(first, second)?;
        let one = self.swappable_table(first)?.id;
        let other = self.swappable_table(second)?.id;
        let moved = |table: &TableRecord| {
            let base = table.index_of.unwrap_or(table.id);
            let (old, new) = match base {
                base if base == one => (first, second),
                base if base == other => (second, first),
                _ => return None,
            };
            // The entries of an index are kept under `table/index`.
            Some(format!("{new}{}", table.name.strip_prefix(old)?))
        };
        let names =
            self.tables.iter().filter_map(|(old, table)| Some((old.clone(), moved(table)?)));
        let renamed = names.collect::<Vec<_>>().into_iter().filter_map(|(old, new)| {
            let mut table = self.tables.remove(&old)?;
            table.name = new;
            Some(table)
        });
        for table in renamed.collect::<Vec<_>>() {
            self.tables.insert(table.name.clone(), table);
        }
        let route = self.table_mut(one)?.retained;
        self.table_mut(one)?.retained =
            std::mem::replace(&mut self.table_mut(other)?.retained, route);
        Ok(Done::Table(one))
    }

    /// Returns a table that may be renamed, because no operation in progress and no other region refers to it by name.
    fn swappable_table(&self, name: &str) -> Result<&TableRecord, Refusal> {
        let table = self.tables.get(name).filter(|table| table.is_visible());
        let table = table.ok_or(Refusal::TableNotFound)?;
        match table.status {
            TableStatus::Active => {}
            TableStatus::Creating | TableStatus::Updating | TableStatus::Deleting => {
                return Err(Refusal::InUse { status: table.status });
            }
        }
        if table.indexes.iter().any(|index| index.status != IndexStatus::Active) {
            return Err(Refusal::IndexBusy);
        }
        if table.is_shared() {
            return Err(Refusal::Replicated);
        }
        self.check_no_bulk_put(table.id)?;
        Ok(table)
    }
}
