//! Computes the difference between two states of a control group, for tasks that act on tables.
//!
//! Tested below.

use crate::global::GlobalState;
use crate::region::{BackupRecord, RegionState, TableRecord};
use meridian_base::TableId;
use std::collections::BTreeSet;

/// The tables that a change may affect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Changed {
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

/// The ids of a table, of its global indexes and, for an index, of its base table.
fn related(table: &TableRecord) -> impl Iterator<Item = TableId> + '_ {
    std::iter::once(table.id)
        .chain(table.index_of)
        .chain(table.indexes.iter().map(|index| index.id))
}

/// Whether two records of a table differ at most in the progress of its restore and of its indexes' backfills.
fn tables_differ_only_in_progress(one: &TableRecord, other: &TableRecord) -> bool {
    if one.indexes == other.indexes && one.restore == other.restore {
        return one == other;
    }
    let mut aligned = one.clone();
    for (index, known) in aligned.indexes.iter_mut().zip(&other.indexes) {
        index.unfilled.clone_from(&known.unfilled);
    }
    if let Some((restore, known)) = aligned.restore.as_mut().zip(other.restore.as_ref()) {
        restore.progress.clone_from(&known.progress);
        // A leader that proposes the items must stop as soon as its predecessor's report is applied.
        if restore.is_bulk {
            restore.pending.clone_from(&known.pending);
        }
    }
    aligned == *other
}

/// Whether two records of a backup differ at most in the progress of the same partitions.
fn backups_differ_only_in_progress(one: &BackupRecord, other: &BackupRecord) -> bool {
    if !one.parts.keys().eq(other.parts.keys())
        || one.point_in_time_ms() != other.point_in_time_ms()
    {
        return false;
    }
    let mut aligned = BackupRecord { at_ms: other.at_ms, ..one.clone() };
    aligned.parts.clone_from(&other.parts);
    if let Some((manifest, known)) = aligned.manifest.as_mut().zip(other.manifest.as_ref()) {
        manifest.verified.clone_from(&known.verified);
    }
    aligned == *other
}

impl RegionState {
    /// The tables that may be affected by the changes since `before`. The progress of a backfill, a restore or a backup
    /// affects none until it completes a phase. Each partition reports its progress separately, so notifying all the
    /// others would be quadratic.
    pub fn changed_since(&self, before: &RegionState) -> Changed {
        let is_same = self.region == before.region
            && self.nodes == before.nodes
            && self.jobs.exports == before.jobs.exports
            && self.backlogs == before.backlogs;
        if !is_same {
            return Changed::All;
        }
        let is_relevant = |id: TableId| match self.table_by_id(id).zip(before.table_by_id(id)) {
            Some((new, old)) => !tables_differ_only_in_progress(new, old),
            None => true,
        };
        let tables = self.tables.differing(&before.tables).filter(|table| is_relevant(table.id));
        let tables = tables.flat_map(|table| related(table));
        let partitions = self.partitions.differing(&before.partitions).map(|one| one.table);
        let backups = self.backups.differing(&before.backups).filter(|backup| {
            let both = self.backups.get(&backup.id).zip(before.backups.get(&backup.id));
            both.is_none_or(|(new, old)| !backups_differ_only_in_progress(new, old))
        });
        let backups = backups.map(|one| one.table);
        Changed::Tables(tables.chain(partitions).chain(backups).collect())
    }
}

impl GlobalState {
    /// The tables that may be affected by the changes since `before`.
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
        let by = "a".to_owned();
        let about = "b".to_owned();
        let report = Command::ReportSilence { by, about, since_ms: Some(1), at_ms: 2 };
        after.apply(LogIndex(2), &report).unwrap();
        assert_eq!(after.changed_since(&before), Changed::Tables(BTreeSet::new()));
    }
}
