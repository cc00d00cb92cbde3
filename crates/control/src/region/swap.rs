//! Atomically swaps the names of two tables, so that a restored table can replace its source.
//!
//! # Invariants
//!
//! - A name always resolves to exactly one of the tables, because a single command renames both.
//! - The id, items, indexes, stream and archive stay with the table. The retained route stays with the name.
//!
//! Tested by `swap_tests.rs`.

use super::command::{CommandResult, Done, Refusal};
use super::{RegionState, TableRecord};
use crate::table::{IndexStatus, TableStatus};

impl RegionState {
    pub(super) fn swap_tables(&mut self, first: &str, second: &str) -> CommandResult {
        let (one, other) = (self.swappable(first)?.id, self.swappable(second)?.id);
        if one == other {
            return Err(Refusal::SameTable);
        }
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
