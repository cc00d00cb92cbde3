//! Presents a backup with a manifest as if it were a full one, so that the same code lists, restores and copies both.
//!
//! Chunks and segments are read from the table's archive. Everything else is derived from the manifest and its pins.
//!
//! Tested by `backups/tests.rs`.

use super::{ObjectError, Objects, confirm_absence};
use meridian_archive::{Manifest, ObjectName, Pin, Subject, TableMeta, partition_of};
use meridian_base::{BackupId, PartitionId, boxed};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

pub(super) struct ManifestView {
    backup: BackupId,
    manifest: Manifest,
    table: Objects,
    pins: Mutex<BTreeMap<PartitionId, Arc<Pin>>>,
}

impl Objects {
    /// The manifest of a backup; none if it has none.
    pub(crate) async fn manifest(&self) -> Result<Option<Manifest>, ObjectError> {
        let plain = self.download(&ObjectName::Manifest, None).await?;
        let object = self.name_of(&ObjectName::Manifest);
        Ok(plain.map(|plain| Manifest::decode(&object, &plain)).transpose()?)
    }

    /// If these objects belong to a backup with a manifest, returns its description and reads through the manifest from
    /// now on.
    #[boxed]
    pub(super) async fn open_manifest(&self) -> Result<Option<TableMeta>, ObjectError> {
        let Subject::Backup(backup) = self.subject() else { return Ok(None) };
        if self.view.get().is_none()
            && let Some(manifest) = self.manifest().await?
        {
            let table = self.sibling(Subject::Table(manifest.table));
            let _ = self.view.set(Box::new(ManifestView {
                backup,
                manifest,
                table,
                pins: Mutex::default(),
            }));
        }
        Ok(self.view.get().map(|view| view.manifest.meta.clone()))
    }

    /// Deletes a backup or a copy: first what marks it as complete, and its data key last.
    pub(crate) async fn delete_backup(&self) -> Result<(), ObjectError> {
        let mut names = self.list("").await?;
        names.retain(|name| !matches!(name, ObjectName::Key { .. }));
        let (completion_markers, rest): (Vec<_>, Vec<_>) = names
            .into_iter()
            .partition(|name| matches!(name, ObjectName::Meta { .. } | ObjectName::Manifest));
        self.delete(&completion_markers).await?;
        self.delete(&rest).await?;
        self.delete_all().await
    }

    /// Reads a pin of this table, which must exist.
    pub(crate) async fn pin(&self, name: &ObjectName) -> Result<Pin, ObjectError> {
        let plain = confirm_absence(|| self.download(name, None)).await?;
        let plain = plain.ok_or_else(|| self.missing_object_error(name))?;
        Ok(Pin::decode(&self.name_of(name), &plain)?)
    }
}

impl ManifestView {
    /// The table's objects, for a name that is stored among them.
    pub(super) fn holder_of(&self, name: &ObjectName) -> Option<&Objects> {
        matches!(name, ObjectName::BaseBackupChunk { .. } | ObjectName::Log { .. })
            .then_some(&self.table)
    }

    async fn pin_of(
        &self,
        partition: Option<PartitionId>,
    ) -> Result<Option<Arc<Pin>>, ObjectError> {
        let name = partition.and_then(|partition| self.manifest.pin(self.backup, partition));
        let Some((partition, name)) = partition.zip(name) else { return Ok(None) };
        if let Some(known) = self.pins.lock().expect("the lock is not poisoned").get(&partition) {
            return Ok(Some(Arc::clone(known)));
        }
        let pin = Arc::new(self.table.pin(&name).await?);
        self.pins.lock().expect("the lock is not poisoned").insert(partition, Arc::clone(&pin));
        Ok(Some(pin))
    }

    #[boxed]
    pub(super) async fn get(
        &self,
        name: &ObjectName,
        bulk_bytes: Option<u64>,
    ) -> Result<Option<Vec<u8>>, ObjectError> {
        if let Some(table) = self.holder_of(name) {
            return table.download(name, bulk_bytes).await;
        }
        Ok(match (name, self.pin_of(name.partition()).await?) {
            (ObjectName::Split { .. }, _) => self
                .manifest
                .splits
                .iter()
                .find(|split| split.name() == *name)
                .map(|it| it.encode()),
            (ObjectName::Watermark { .. }, Some(pin)) => Some(pin.watermark.encode()),
            (_, Some(pin)) if pin.end_name() == Some(*name) => pin.base.map(|base| base.encode()),
            _ => None,
        })
    }

    /// The splits, or the base backup or the segments of a partition. Only segments have their sizes.
    #[boxed]
    pub(super) async fn list(&self, under: &str) -> Result<Vec<(ObjectName, u64)>, ObjectError> {
        let (folder, kind) = under.split_once('/').unwrap_or((under, ""));
        let mut names = match (self.pin_of(partition_of(folder)).await?, kind) {
            (Some(pin), "log") => pin.segments.clone(),
            (Some(pin), "base") => {
                let chunks = pin.objects().filter(|name| name.range().is_none());
                chunks.chain(pin.end_name()).map(|name| (name, 0)).collect()
            }
            _ if under == "splits" => {
                self.manifest.splits.iter().map(|split| (split.name(), 0)).collect()
            }
            _ => Vec::new(),
        };
        names.sort_unstable();
        Ok(names)
    }
}
