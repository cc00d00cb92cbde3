//! Stores splits, and finds the lineage of a table from its meta objects.
//!
//! # Invariants
//!
//! - A meta object lists a child only after the split that made it is stored, unless the parent was never archived.
//! - The search starts at the newest map of the same table, because older maps may name partitions that have expired
//!   or were never archived.
//!
//! Tested by `cluster_tests/backup/splits.rs`.

use super::{ObjectError, Objects, separate_damage};
use futures_util::{StreamExt, TryStreamExt, stream};
use meridian_archive::{ArchivedPartition, Lineage, ObjectName, Split, TableMeta};
use meridian_base::{PartitionId, boxed};
use meridian_control::region::LocalSettings;
use meridian_control::stored::Stored;
use meridian_model::KeyRange;
use std::collections::{BTreeMap, BTreeSet};

/// Split objects that are read at a time.
const SPLITS_AT_ONCE: usize = 16;

impl Objects {
    /// The table's description at a time, and the lineage of the partitions that overlap `range`.
    #[boxed]
    pub async fn history(
        &self,
        at_ms: u64,
        range: &KeyRange,
    ) -> Result<Option<(TableMeta, Lineage)>, ObjectError> {
        let Some(meta) = self.meta(at_ms).await? else { return Ok(None) };
        let mut partitions = self.newest_map(&meta, at_ms).await?;
        partitions.retain(|one| one.range().overlaps(range));
        Ok(Some((meta, self.lineage(&partitions).await?)))
    }

    async fn newest_map(
        &self,
        meta: &TableMeta,
        at_ms: u64,
    ) -> Result<Vec<ArchivedPartition>, ObjectError> {
        let own = ObjectName::Meta { at_ms: meta.at_ms };
        let names = self.list("meta").await?;
        for name in names.iter().rev().take_while(|name| **name > own) {
            let Ok(later) = separate_damage(self.read_meta(name).await)? else { continue };
            // Splits while recovery was disabled are not in the archive, so the partitions of a later recovery period
            // cannot be traced back to this one.
            if since_ms(&later) > since_ms(meta).max(at_ms) {
                continue;
            }
            let is_same_table = later.lineage_ms.is_some_and(|ms| ms <= at_ms.max(meta.at_ms));
            if is_same_table || later.partitions == meta.partitions {
                return Ok(later.partitions);
            }
        }
        Ok(meta.partitions.clone())
    }

    /// The lineage of some partitions: their ancestors and their descendants.
    pub async fn lineage(&self, of: &[ArchivedPartition]) -> Result<Lineage, ObjectError> {
        Ok(Lineage::new(of, self.splits_of(of).await?.into_iter().flatten().collect()))
    }

    /// Like [`Objects::lineage`], but returns `None` if a split cannot be read.
    pub async fn whole_lineage(
        &self,
        of: &[ArchivedPartition],
    ) -> Result<Option<Lineage>, ObjectError> {
        let splits: Option<Vec<Split>> = self.splits_of(of).await?.into_iter().collect();
        Ok(splits.map(|splits| Lineage::new(of, splits)))
    }

    async fn splits_of(&self, of: &[ArchivedPartition]) -> Result<Vec<Option<Split>>, ObjectError> {
        let names = related_splits(&self.list("splits").await?, of);
        let read = stream::iter(names).map(|name| self.split(name)).buffered(SPLITS_AT_ONCE);
        read.boxed().try_collect().await
    }

    /// None if it has expired since the listing or is damaged: the history then starts with the children.
    async fn split(&self, name: ObjectName) -> Result<Option<Split>, ObjectError> {
        let read = async {
            let plain = self.get(&name).await?;
            Ok(plain.map(|plain| Split::decode(&self.name_of(&name), &plain)).transpose()?)
        };
        Ok(separate_damage(read.await)?.inspect_err(super::log_damage).ok().flatten())
    }

    /// Stores those of the splits that the archive lacks.
    pub async fn add_splits(&self, splits: Vec<Split>) -> Result<(), ObjectError> {
        if splits.is_empty() {
            return Ok(());
        }
        let stored = BTreeSet::from_iter(self.list("splits").await?);
        for split in splits.iter().filter(|split| !stored.contains(&split.name())) {
            self.put(&split.name(), split.encode()).await?;
        }
        Ok(())
    }
}

/// The start of the recovery period that a meta object belongs to; 0 if it records none.
fn since_ms(meta: &TableMeta) -> u64 {
    let recovery = LocalSettings::decode(&meta.local_settings).ok().and_then(|own| own.recovery);
    recovery.map_or(0, |recovery| recovery.since_ms)
}

/// The splits that lead to some partitions, and those that follow from them.
fn related_splits(names: &[ObjectName], of: &[ArchivedPartition]) -> BTreeSet<ObjectName> {
    let mut up = BTreeMap::new();
    let mut down = BTreeMap::new();
    for name in names {
        let ObjectName::Split { parent, children } = *name else { continue };
        up.extend(children.map(|child| (child, (*name, vec![parent]))));
        down.insert(parent, (*name, children.to_vec()));
    }
    let mut related = BTreeSet::new();
    for edges in [up, down] {
        let mut open: Vec<PartitionId> = of.iter().map(|one| one.partition).collect();
        while let Some(id) = open.pop() {
            if let Some((name, next)) = edges.get(&id)
                && related.insert(*name)
            {
                open.extend(next);
            }
        }
    }
    related
}
