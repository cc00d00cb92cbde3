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
use crate::table::{IndexStatus, TableStatus};
use meridian_base::{CLOCK_APART_MS_MAX, TableId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// How long a swap may take from its proposal until every node knows the new names.
const SWAP_MS: u64 = 500;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Swap {
    /// Each name, with the ids of the triggers that read it in this region.
    pub names: [(String, BTreeSet<u64>); 2],
    pub at_ms: u64,
}

/// The changes that a table still owes the consumers of its former name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backlog {
    pub name: String,
    /// The last commit time that belongs to that name.
    pub end_ms: u64,
    /// [`TableRecord::succeeded_ms`] under that name.
    pub succeeded_ms: Option<u64>,
    /// The consumers that have not finished.
    pub triggers: BTreeSet<u64>,
    pub kinesis: Option<KinesisDestination>,
}

impl Backlog {
    /// `None` stands for the Kinesis destination.
    pub fn is_owed_to(&self, trigger: Option<u64>) -> bool {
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

    /// The backlog that prevents a table from taking `name`: it can owe changes to only one former name.
    pub fn blocking_backlog(&self, table: TableId, name: &str) -> Option<&Backlog> {
        self.backlogs.get(&table).filter(|backlog| backlog.name != name)
    }

    pub fn check_swap(&self, first: &str, second: &str) -> Result<(), Refusal> {
        let is_same = self.swappable(first)?.id == self.swappable(second)?.id;
        if is_same { Err(Refusal::SameTable) } else { Ok(()) }
    }

    pub(super) fn swap_with_consumers(&mut self, swap: &Swap) -> CommandResult {
        let [(first, _), (second, _)] = &swap.names;
        let before = [self.swappable(first)?.clone(), self.swappable(second)?.clone()];
        if self
            .blocking_backlog(before[0].id, second)
            .or(self.blocking_backlog(before[1].id, first))
            .is_some()
        {
            return Err(Refusal::Stale);
        }
        let done = self.swap_tables(first, second)?;
        let earlier = before.iter().filter_map(|table| table.succeeded_ms).max().unwrap_or(0);
        let end_ms = (swap.at_ms + SWAP_MS + CLOCK_APART_MS_MAX).max(earlier);
        let mut destinations = before.each_ref().map(|table| table.live_kinesis().cloned());
        // The proposer has enabled the destination on the other table too, so that its partitions retain their changes.
        if let [Some(one), Some(other)] = &destinations
            && one.stream_arn == other.stream_arn
        {
            destinations[usize::from(one.id < other.id)] = None;
        }
        for (at, table) in before.iter().enumerate() {
            // A table that gets its name back continues where it was.
            let resumed = self.backlogs.remove(&table.id).and_then(|backlog| backlog.kinesis);
            let since_ms =
                resumed.map_or(swap.at_ms.saturating_sub(CLOCK_APART_MS_MAX), |it| it.since_ms);
            let backlog = Backlog {
                name: table.name.clone(),
                end_ms,
                succeeded_ms: table.succeeded_ms,
                triggers: swap.names[at].1.clone(),
                kinesis: destinations[at].clone().filter(|it| it.status != KinesisStatus::Enabling),
            };
            if !backlog.is_empty() {
                self.backlogs.insert(table.id, backlog);
            }
            let record = self.table_mut(table.id)?;
            record.succeeded_ms = Some(end_ms + 1);
            record.own.kinesis =
                destinations[1 - at].clone().map(|it| KinesisDestination { since_ms, ..it });
        }
        Ok(done)
    }

    pub(super) fn finish_backlog(
        &mut self,
        table: TableId,
        end_ms: u64,
        trigger: Option<u64>,
    ) -> CommandResult {
        let backlog =
            self.backlogs.get_mut(&table).filter(|it| it.end_ms == end_ms).ok_or(Refusal::Stale)?;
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
        let (one, other) = (self.swappable(first)?.id, self.swappable(second)?.id);
        let moved = |table: &TableRecord| {
            let of = table.index_of.unwrap_or(table.id);
            let (old, new) = match of {
                of if of == one => (first, second),
                of if of == other => (second, first),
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

    /// A table whose name may go to another: nothing is under way that knows it by its name, here or
    /// in another region.
    fn swappable(&self, name: &str) -> Result<&TableRecord, Refusal> {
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
