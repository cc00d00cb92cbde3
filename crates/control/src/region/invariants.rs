//! Asserts the invariants of the region's state after a command, in debug builds only.
//!
//! The checks read only the tables and partitions that the command has changed, so they stay cheap in a large catalog.

use super::{CommandResult, PartitionRecord, RegionState, Stage, TableRecord};
use crate::table::TableStatus;

impl RegionState {
    /// `before` is the state to which the command with this result was applied.
    pub(super) fn assert_transition(&self, before: &RegionState, result: &CommandResult) {
        let mut tables = self.tables.changed_from(&before.tables);
        let mut partitions = self.partitions.changed_from(&before.partitions);
        if result.is_err() {
            debug_assert!(tables.next().is_none(), "a refused command changed a table");
            debug_assert!(partitions.next().is_none(), "a refused command changed a partition");
            debug_assert!(self.nodes == before.nodes, "a refused command changed a node");
            return;
        }
        self.assert_counters(before);
        self.assert_nodes(before);
        tables.for_each(|table| self.assert_table(before, table));
        partitions.for_each(|partition| self.assert_partition(before, partition));
    }

    fn assert_counters(&self, before: &RegionState) {
        debug_assert!(self.next_table >= before.next_table, "the table counter decreased");
        debug_assert!(
            self.next_partition >= before.next_partition,
            "the partition counter decreased"
        );
        debug_assert!(self.last_backup >= before.last_backup, "the backup counter decreased");
        debug_assert!(
            self.last_share >= before.last_share,
            "the counter of share attempts decreased"
        );
        debug_assert!(self.followed >= before.followed, "the followed revision decreased");
    }

    fn assert_nodes(&self, before: &RegionState) {
        for (id, old) in &before.nodes {
            let node = self.nodes.get(id);
            debug_assert!(
                node.is_some_and(|node| node.lifecycle().version >= old.lifecycle().version),
                "node {id} lost its record, or the version of its lifecycle decreased"
            );
            debug_assert!(
                !old.state.is_removed() || node == Some(old),
                "removed node {id} changed"
            );
        }
    }

    fn assert_table(&self, before: &RegionState, table: &TableRecord) {
        let id = table.id;
        let old = before.table_by_id(id);
        if let Some(old) = old {
            debug_assert!(
                table.definition.key == old.definition.key,
                "the key schema of table {id} changed"
            );
            debug_assert!(
                old.status != TableStatus::Deleting || table.status == TableStatus::Deleting,
                "the deletion of table {id} was undone"
            );
        }
        let has_new_partitions = match old {
            Some(old) => old.partitions != table.partitions,
            // A region that joins a strong table copies the ranges from another region.
            None => table.global.as_ref().is_none_or(|global| global.strong.is_none()),
        };
        debug_assert!(
            !has_new_partitions || self.tiles_key_space(table),
            "the partitions of table {id} do not tile the key space"
        );
    }

    fn tiles_key_space(&self, table: &TableRecord) -> bool {
        let mut next_start: Option<&[u8]> = Some(&[]);
        for id in &table.partitions {
            let Some(partition) = self.partitions.get(id) else { return false };
            if partition.table != table.id || next_start != Some(partition.range.start.as_slice()) {
                return false;
            }
            next_start = partition.range.end.as_deref();
        }
        next_start.is_none()
    }

    fn assert_partition(&self, before: &RegionState, partition: &PartitionRecord) {
        let id = partition.id;
        let replicas = &partition.replicas;
        debug_assert!(
            replicas
                .nodes()
                .all(|node| replicas.nodes().filter(|other| *other == node).count() == 1),
            "partition {id} has two replicas on one node"
        );
        if partition.stage == Stage::Pending {
            debug_assert!(
                self.ancestors(partition).next().is_some_and(|parent| parent.stage
                    == Stage::Splitting
                    && parent.replicas == *replicas),
                "pending partition {id} has no splitting parent with the same replicas"
            );
        }
        let Some(old) = before.partitions.get(&id).filter(|old| old.table == partition.table)
        else {
            // A partition without a first leader belongs to a strong table, and another region assigned its id.
            debug_assert!(
                partition.first_leader.is_none() || before.is_not_yet_created(id),
                "partition id {id} was reused"
            );
            return;
        };
        let has_same_replicas = *replicas == old.replicas;
        debug_assert!(partition.range == old.range, "the range of partition {id} changed");
        debug_assert!(partition.floor >= old.floor, "the floor of partition {id} decreased");
        debug_assert!(partition.epoch >= old.epoch, "the epoch of partition {id} decreased");
        debug_assert!(
            partition.epoch > old.epoch || has_same_replicas && partition.stage == old.stage,
            "partition {id} changed its replicas or stage within one epoch"
        );
        debug_assert!(
            has_same_replicas || !old.stage.is_in_split(),
            "the replicas of partition {id} changed during a split"
        );
        debug_assert!(
            old.stage != Stage::Retired || partition.stage == Stage::Retired,
            "retired partition {id} returned to service"
        );
    }
}
