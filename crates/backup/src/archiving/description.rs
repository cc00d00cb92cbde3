//! Keeps a table's newest meta object current, together with the splits that its map of partitions refers to.
//!
//! Tested by `cluster_tests/backup/{backups,splits,store_faults}.rs`.

use crate::archive::Archive;
use crate::objects::{ObjectError, Objects, note_damaged};
use meridian_archive::{ArchivedPartition, ObjectName, Split, TableMeta};
use meridian_base::{PartitionId, Position};
use meridian_control::region::{RegionState, TableRecord};

/// The meta object that an archiver last found or stored.
#[derive(Default)]
pub struct Description(Option<TableMeta>);

impl Description {
    /// Stores what the table is, unless that is stored already. `table` is of `state`.
    pub async fn update(
        &mut self,
        (node, objects): (&Archive, &Objects),
        state: &RegionState,
        table: &TableRecord,
    ) -> Result<(), ObjectError> {
        let mut meta = node.table_meta(state, table);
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
                note_damaged(&damaged);
                match self.0.take().filter(|known| known.at_ms == since_ms) {
                    Some(known) => {
                        objects.put(&ObjectName::Meta { at_ms: since_ms }, known.encode()).await?;
                    }
                    // Of its times nothing else is known than what the table is now.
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
            // Of the replica that was here before: its description holds for no time of this one, whose first
            // bases are older than now.
            Some((since_ms, Ok(_))) if since_ms < table.created_ms => at_ms = table.created_ms,
            // The previous writer's clock may be ahead.
            Some((since_ms, Ok(_))) => at_ms = at_ms.max(since_ms.saturating_add(1)),
            None => {}
        }
        let splits = table.retired().filter_map(|parent| finished_split(state, table, parent));
        objects.add_splits(splits.collect()).await?;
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

    /// Reads the meta object back, and uploads it again if necessary.
    pub async fn check(&self, objects: &Objects) -> Result<(), ObjectError> {
        if let Some(meta) = &self.0 {
            let name = ObjectName::Meta { at_ms: meta.at_ms };
            objects.keep(&name, meta.encode()).await?.inspect(note_damaged);
        }
        Ok(())
    }
}

fn finished_split(state: &RegionState, table: &TableRecord, parent: PartitionId) -> Option<Split> {
    let record = table.splits.get(&parent)?;
    let (sealed, children @ [_, right]) = (record.sealed?, record.children);
    Some(Split {
        parent,
        range: state.partitions().get(&parent)?.range.clone(),
        key: state.partitions().get(&right)?.range.start.clone(),
        children,
        position: Position(sealed.position),
        commit_ms: sealed.at_ms,
    })
}
