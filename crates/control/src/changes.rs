//! Computes the difference between two states of a control group, for tasks that act on tables.
//!
//! Tested below.

use crate::global::GlobalState;
use crate::region::{RegionState, TableRecord};
use meridian_base::TableId;
use std::collections::BTreeSet;

/// Whom a change may concern.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Changed {
    /// These tables.
    Tables(BTreeSet<TableId>),
    All,
}

impl Changed {
    pub fn concerns(&self, table: TableId) -> bool {
        match self {
            Changed::Tables(tables) => tables.contains(&table),
            Changed::All => true,
        }
    }
}

/// A table, and those that hold its indexes or whose index it holds.
fn related(table: &TableRecord) -> impl Iterator<Item = TableId> + '_ {
    std::iter::once(table.id)
        .chain(table.index_of)
        .chain(table.indexes.iter().map(|index| index.id))
}

impl RegionState {
    /// Whom it may concern that this follows `before`.
    pub fn changed_since(&self, before: &RegionState) -> Changed {
        let is_same = self.region == before.region
            && self.nodes == before.nodes
            && self.jobs.exports == before.jobs.exports
            && self.backlogs == before.backlogs;
        if !is_same {
            return Changed::All;
        }
        let tables = self.tables.differing(&before.tables).flat_map(|table| related(table));
        let partitions = self.partitions.differing(&before.partitions).map(|one| one.table);
        let backups = self.backups.differing(&before.backups).map(|one| one.table);
        Changed::Tables(tables.chain(partitions).chain(backups).collect())
    }
}

impl GlobalState {
    /// Whom it may concern that this follows `before`.
    pub fn changed_since(&self, before: &GlobalState) -> Changed {
        let is_same = self.cluster == before.cluster
            && self.regions == before.regions
            && self.nodes == before.nodes
            && self.triggers == before.triggers;
        if !is_same {
            return Changed::All;
        }
        Changed::Tables(self.tables.differing(&before.tables).map(|one| one.table).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::global::Command;
    use meridian_base::LogIndex;

    #[test]
    fn reports_of_silence_concern_no_table() {
        let mut before = GlobalState::new();
        let regions = ["a", "b"].map(str::to_owned).to_vec();
        let init = Command::InitCluster { cluster: "c".to_owned(), regions, at_ms: 1 };
        before.apply(LogIndex(1), &init).unwrap();
        assert_eq!(before.changed_since(&GlobalState::new()), Changed::All);
        let mut after = before.clone();
        let (by, about) = ("a".to_owned(), "b".to_owned());
        let report = Command::ReportSilence { by, about, since_ms: Some(1), at_ms: 2 };
        after.apply(LogIndex(2), &report).unwrap();
        assert_eq!(after.changed_since(&before), Changed::Tables(BTreeSet::new()));
    }
}
