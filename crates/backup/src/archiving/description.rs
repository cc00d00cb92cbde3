//! Keeps a table's newest meta object current, together with the splits that its map of partitions refers to.
//!
//! Tested by `cluster_tests/backup/{backups,splits,store_faults}.rs`.

use crate::archive::Archive;
use crate::objects::{ObjectError, Objects, log_damage};
use meridian_archive::{ArchivedPartition, ObjectName, Split, TableMeta};
use meridian_base::{PartitionId, Position, TableId};
use meridian_control::region::{RegionState, TableRecord};

/// The meta object that an archiver last found or stored.
#[derive(Default)]
pub struct Description(Option<TableMeta>);

impl Description {
    /// Stores the table's description unless the archive already has it. `table` must belong to `state`.
    pub async fn update(
        &mut self,
        archive: &Archive,
        objects: &Objects,
        state: &RegionState,
        table: &TableRecord,
    ) -> Result<(), ObjectError> {
        let mut meta = archive.table_meta(state, table);
        let mut at_ms = meta.at_ms;
        let mut is_known = |known: &TableMeta| {
            meta.at_ms = known.at_ms;
            meta == *known
        };
        if self.0.as_ref().is_some_and(&mut is_known) {
            return Ok(());
        }
        match objects.last_meta().await? {
            Some((_, Ok(stored))) if is_known(&stored) => {
                self.0 = Some(meta);
                return Ok(());
            }
            Some((since_ms, Err(damaged))) => {
                log_damage(&damaged);
                match self.0.take().filter(|known| known.at_ms == since_ms) {
                    Some(known) => {
                        objects.put(&ObjectName::Meta { at_ms: since_ms }, known.encode()).await?;
                    }
                    // The damaged description is lost, so the current one replaces it for its period.
                    None => at_ms = since_ms,
                }
            }
            // This node's catalog lacks a split.
            Some((_, Ok(stored)))
                if stored.lineage_ms == Some(table.created_ms)
                    && stored.partitions.len() > table.partitions.len() =>
            {
                return Ok(());
            }
            // The stored description belongs to an earlier replica in this region. The new one must apply from the
            // table's creation, because its first base backups precede the current time.
            Some((since_ms, Ok(_))) if since_ms < table.created_ms => at_ms = table.created_ms,
            // The previous writer's clock may be ahead.
            Some((since_ms, Ok(_))) => at_ms = at_ms.max(since_ms.saturating_add(1)),
            None => {}
        }
        objects.add_splits(finished_splits(state, table)).await?;
        meta.at_ms = at_ms;
        objects.put(&ObjectName::Meta { at_ms }, meta.encode()).await?;
        self.0 = Some(meta);
        Ok(())
    }

    /// The partitions of a table that has split. Unlike those of the catalog, their splits are stored.
    pub fn split_partitions(&self) -> Vec<ArchivedPartition> {
        let meta = self.0.as_ref().filter(|meta| meta.lineage_ms.is_some());
        meta.map(|meta| meta.partitions.clone()).unwrap_or_default()
    }

    /// Reads the meta object back, and uploads it again if necessary, together with any splits that were lost with it.
    pub async fn check(
        &self,
        objects: &Objects,
        state: &RegionState,
        table: TableId,
    ) -> Result<(), ObjectError> {
        if let Some(meta) = &self.0 {
            let name = ObjectName::Meta { at_ms: meta.at_ms };
            let damage =
                objects.verify_or_reupload(&name, meta.encode()).await?.inspect(log_damage);
            if damage.is_some()
                && let Some(table) = state.table_by_id(table)
            {
                objects.add_splits(finished_splits(state, table)).await?;
            }
        }
        Ok(())
    }
}

fn finished_splits(state: &RegionState, table: &TableRecord) -> Vec<Split> {
    table.retired_partitions().filter_map(|parent| finished_split(state, table, parent)).collect()
}

fn finished_split(state: &RegionState, table: &TableRecord, parent: PartitionId) -> Option<Split> {
    let record = table.splits.get(&parent)?;
    let sealed = record.sealed?;
    let children @ [_, right] = record.children;
    Some(Split {
        parent,
        range: state.partitions().get(&parent)?.range.clone(),
        key: state.partitions().get(&right)?.range.start.clone(),
        children,
        position: Position(sealed.position),
        commit_ms: sealed.at_ms,
    })
}
