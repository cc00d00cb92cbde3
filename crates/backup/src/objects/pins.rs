//! Deletes objects of a table's archive unless a backup needs them.
//!
//! # Invariants
//!
//! - A deletion lists its candidates, then the pending markers, and then the pins. A backup stores its pending marker,
//!   lists the objects, stores its pins, and then deletes the marker. So either the deletion sees the backup, or the
//!   backup sees whatever made those candidates unnecessary.
//!
//! Tested by `backups/tests.rs`.

use super::{ObjectError, Objects};
use crate::store::{Retry, is_denied};
use meridian_archive::{ObjectName, is_pinned, partition_of};
use meridian_base::{BackupId, PartitionId};
use meridian_runtime as rt;
use object_store::PutMode;

/// How long the marker of a history's deletion is valid.
pub(crate) const MARKER_MS: u64 = 30 * 60 * 1000;

impl Objects {
    /// Stores an empty object, which needs no data key.
    pub(crate) async fn put_marker(&self, name: &ObjectName) -> Result<(), ObjectError> {
        Ok(self.store.put(&self.path(name), Vec::new(), PutMode::Overwrite, Retry::Once).await?)
    }

    /// Whether a collection may be deleting a history of the table.
    pub(crate) async fn is_being_collected(&self, now_ms: u64) -> Result<bool, ObjectError> {
        let is_valid = |name: &ObjectName| matches!(name, ObjectName::Deleting { at_ms } if now_ms <= at_ms.saturating_add(MARKER_MS));
        Ok(self.list("deleting").await?.iter().any(is_valid))
    }

    /// Deletes the pending markers of a backup, up to those of a term.
    pub(crate) async fn end_pending(&self, of: BackupId, term_max: u64) -> Result<(), ObjectError> {
        let mut markers = self.list("pending").await?;
        markers.retain(|name| {
            matches!(*name, ObjectName::Pending { backup, term } if backup == of && term <= term_max)
        });
        match self.delete(&markers).await {
            // Then there is no deletion that they could delay.
            Err(ObjectError::Store(error)) if is_denied(&error) => Ok(()),
            outcome => outcome,
        }
    }

    /// The partitions that have objects, in any order.
    pub(crate) async fn partitions(&self) -> Result<Vec<PartitionId>, ObjectError> {
        let folders = self.store.folders(&self.prefix()).await?;
        Ok(folders.iter().filter_map(|folder| partition_of(folder)).collect())
    }

    pub(crate) async fn pins(&self, of: PartitionId) -> Result<Vec<ObjectName>, ObjectError> {
        self.list(&format!("{}pins", ObjectName::partition_prefix(of))).await
    }

    /// The pins that limit the deletion of objects which were listed before; none while a backup is pending.
    pub(crate) async fn pins_for_deletion(
        &self,
        of: PartitionId,
    ) -> Result<Option<Vec<ObjectName>>, ObjectError> {
        if !self.list("pending").await?.is_empty() {
            return Ok(None);
        }
        Ok(Some(self.pins(of).await?))
    }

    /// Deletes those of a partition's objects that no backup needs. Returns false if that must be repeated later.
    pub(crate) async fn delete_unpinned(
        &self,
        of: PartitionId,
        mut names: Vec<ObjectName>,
    ) -> Result<bool, ObjectError> {
        if names.is_empty() {
            return Ok(true);
        }
        let Some(pins) = self.pins_for_deletion(of).await? else { return Ok(false) };
        if !rt::is_planted(rt::Planted::PrematureDeletion) {
            names.retain(|name| !is_pinned(&pins, name));
        }
        self.delete(&names).await.map(|()| true)
    }

    /// Deletes the history of a partition. The watermark goes first, so that no reader or backup relies on the rest.
    pub async fn delete_partition(&self, partition: PartitionId) -> Result<bool, ObjectError> {
        self.delete(&[ObjectName::Watermark { partition }]).await?;
        let mut names = self.list(&ObjectName::partition_prefix(partition)).await?;
        names.retain(|name| !matches!(name, ObjectName::Pin { .. }));
        self.delete_unpinned(partition, names).await
    }
}
