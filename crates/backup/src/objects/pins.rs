//! Deletes objects of a table's archive unless a backup needs them.
//!
//! # Invariants
//!
//! - A deletion lists its candidates, then the pending markers, and then the pins. A backup stores its pending marker,
//!   lists the objects, stores its pins, and then deletes the marker. So either the deletion sees the backup, or the
//!   backup sees whatever made those candidates unnecessary.
//! - A backup that the region has recorded keeps its objects even if no listing shows its pins, because its manifest
//!   names them too.
//!
//! Tested by `backups/tests.rs`.

use super::{ObjectError, Objects, confirm_absence, separate_damage};
use crate::store::{Retry, is_denied};
use meridian_archive::{Manifest, ObjectName, Subject, is_pinned, partition_of};
use meridian_base::{BackupId, PartitionId, TableId};
use meridian_runtime as rt;
use object_store::PutMode;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

/// How long the marker of a history's deletion is valid.
pub(crate) const DELETION_MARKER_TTL_MS: u64 = 30 * 60 * 1000;

type Manifests = BTreeMap<(TableId, BackupId), Arc<Manifest>>;

/// The backups that share the objects of a region's tables, according to the region's state instead of the store.
pub(crate) struct RecordedBackups {
    available: Box<dyn Fn(TableId) -> Vec<BackupId> + Send + Sync>,
    /// A manifest never changes, and each partition that was created after its backup asks for it.
    manifests: Mutex<Manifests>,
}

impl RecordedBackups {
    /// `available` returns the available backups of a table that have a manifest.
    pub fn new(available: impl Fn(TableId) -> Vec<BackupId> + Send + Sync + 'static) -> Self {
        RecordedBackups { available: Box::new(available), manifests: Mutex::default() }
    }

    fn manifests(&self) -> MutexGuard<'_, Manifests> {
        self.manifests.lock().expect("the lock is not poisoned")
    }

    /// Also forgets the manifests of the table's deleted backups.
    fn of(&self, table: TableId) -> Vec<BackupId> {
        let backups = (self.available)(table);
        self.manifests().retain(|key, _| key.0 != table || backups.contains(&key.1));
        backups
    }

    /// A backup's manifest; none if it is lost or damaged.
    async fn manifest(
        &self,
        objects: &Objects,
        table: TableId,
        backup: BackupId,
    ) -> Result<Option<Arc<Manifest>>, ObjectError> {
        let known = self.manifests().get(&(table, backup)).cloned();
        if known.is_some() {
            return Ok(known);
        }
        let own = objects.sibling(Subject::Backup(backup));
        let read = separate_damage(confirm_absence(|| own.manifest()).await)?;
        let Ok(Some(manifest)) = read else { return Ok(None) };
        let manifest = Arc::new(manifest);
        self.manifests().insert((table, backup), Arc::clone(&manifest));
        Ok(Some(manifest))
    }
}

impl Objects {
    pub(crate) fn with_recorded_backups(self, recorded: Arc<RecordedBackups>) -> Self {
        Objects { recorded_backups: Some(recorded), ..self }
    }

    /// Whether the region has recorded an available backup that shares these objects.
    pub(crate) fn has_recorded_backups(&self) -> bool {
        let Subject::Table(table) = self.subject() else { return false };
        self.recorded_backups.as_ref().is_some_and(|recorded| !recorded.of(table).is_empty())
    }

    /// Whether a backup is choosing its objects.
    pub(crate) async fn has_pending_backup(&self) -> Result<bool, ObjectError> {
        Ok(!self.list_confirmed("pending").await?.is_empty())
    }

    /// Stores an empty object, which needs no data key.
    pub(crate) async fn put_marker(&self, name: &ObjectName) -> Result<(), ObjectError> {
        Ok(self.store.put(&self.path(name), Vec::new(), PutMode::Overwrite, Retry::Once).await?)
    }

    /// Whether a collection may be deleting a history of the table.
    pub(crate) async fn is_being_collected(&self, now_ms: u64) -> Result<bool, ObjectError> {
        let is_valid = |name: &ObjectName| matches!(name, ObjectName::Deleting { at_ms } if now_ms <= at_ms.saturating_add(DELETION_MARKER_TTL_MS));
        Ok(self.list_confirmed("deleting").await?.iter().any(is_valid))
    }

    /// Deletes the pending markers of a backup, up to those of a term.
    pub(crate) async fn delete_pending_markers(
        &self,
        backup_id: BackupId,
        term_max: u64,
    ) -> Result<(), ObjectError> {
        let mut markers = self.list("pending").await?;
        markers.retain(|name| {
            matches!(*name, ObjectName::Pending { backup, term } if backup == backup_id && term <= term_max)
        });
        match self.delete(&markers).await {
            // A store that denies deletion runs no deletion that the markers could delay.
            Err(ObjectError::Store(error)) if is_denied(&error) => Ok(()),
            outcome => outcome,
        }
    }

    /// The partitions that have objects, in any order.
    pub(crate) async fn partitions(&self) -> Result<Vec<PartitionId>, ObjectError> {
        let prefix = self.prefix();
        let folders = confirm_absence(|| self.store.folders(&prefix)).await?;
        Ok(folders.iter().filter_map(|folder| partition_of(folder)).collect())
    }

    /// The pins that the store lists for a partition.
    pub(crate) async fn listed_pins(
        &self,
        partition_id: PartitionId,
    ) -> Result<Vec<ObjectName>, ObjectError> {
        self.list(&format!("{}pins", ObjectName::partition_prefix(partition_id))).await
    }

    /// The listed pins of a partition, and those that the manifests of the recorded backups name.
    pub(crate) async fn pins(
        &self,
        partition_id: PartitionId,
    ) -> Result<Vec<ObjectName>, ObjectError> {
        let mut pins = confirm_absence(|| self.listed_pins(partition_id)).await?;
        let Subject::Table(table) = self.subject() else { return Ok(pins) };
        let Some(recorded) = &self.recorded_backups else { return Ok(pins) };
        for id in recorded.of(table) {
            if pins.iter().any(|pin| matches!(pin, ObjectName::Pin { backup, .. } if *backup == id))
            {
                continue;
            }
            if let Some(manifest) = recorded.manifest(self, table, id).await? {
                pins.extend(manifest.pin(id, partition_id));
            }
        }
        Ok(pins)
    }

    /// The pins that limit the deletion of objects which were listed before; none while a backup is pending.
    pub(crate) async fn pins_for_deletion(
        &self,
        partition_id: PartitionId,
    ) -> Result<Option<Vec<ObjectName>>, ObjectError> {
        if self.has_pending_backup().await? {
            return Ok(None);
        }
        Ok(Some(self.pins(partition_id).await?))
    }

    /// Deletes those of a partition's objects that no backup needs. Returns false if that must be repeated later.
    pub(crate) async fn delete_unpinned(
        &self,
        partition_id: PartitionId,
        mut names: Vec<ObjectName>,
    ) -> Result<bool, ObjectError> {
        if names.is_empty() {
            return Ok(true);
        }
        let Some(pins) = self.pins_for_deletion(partition_id).await? else { return Ok(false) };
        rt::planted!(PrematureDeletion, return self.delete(&names).await.map(|()| true));
        names.retain(|name| !is_pinned(&pins, name));
        self.delete(&names).await.map(|()| true)
    }

    /// Deletes the history of a partition. The watermark is deleted first, so that no reader or backup relies on the
    /// rest.
    pub async fn delete_partition(&self, partition: PartitionId) -> Result<bool, ObjectError> {
        self.delete(&[ObjectName::Watermark { partition }]).await?;
        let mut names = self.list(&ObjectName::partition_prefix(partition)).await?;
        names.retain(|name| !matches!(name, ObjectName::Pin { .. }));
        self.delete_unpinned(partition, names).await
    }
}
