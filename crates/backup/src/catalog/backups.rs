//! The backups that this region made before it was rebuilt. Its state is lost, so they are known only from the archive.
//!
//! # Invariants
//!
//! - A region that was never rebuilt sends no request.
//! - A backup is listed only if every partition can be restored, and only while the store has its manifest or meta
//!   object. A directory keeps the empty folder of a backup that another node has deleted.
//!
//! Tested by `tests/operations/backup/test_rebuilt_region.py`.

use super::reader_of;
use crate::archive::Archive;
use crate::inventory::read_content;
use crate::objects::{ObjectError, Objects, separate_damage};
use futures_util::{StreamExt, stream};
use meridian_api::backend::{BackendError, ChangeError};
use meridian_api::backups::point_in_time::EarlierBackup;
use meridian_archive::{ObjectName, Subject, TableMeta};
use meridian_base::{BackupId, boxed};
use meridian_control::copy_origin::BackupFacts;
use meridian_control::region::{BackupAddress, BackupKind, BackupRecord, Refusal};
use meridian_control::stored::Stored;
use meridian_control::table::TableDefinition;
use std::collections::BTreeMap;

/// Backups whose descriptions are read at a time.
const BACKUPS_AT_ONCE: usize = 16;

#[derive(Default)]
pub struct EarlierBackups {
    pub backups: Vec<EarlierBackup>,
    /// One error for each backup that is damaged, or needs another key.
    pub unreadable: Vec<String>,
}

/// Reconstructs the record of a backup that can be restored to `at_ms`.
fn record_of(
    id: BackupId,
    meta: TableMeta,
    definition: TableDefinition,
    at_ms: u64,
) -> BackupRecord {
    let facts = BackupFacts::in_settings(&meta.local_settings).unwrap_or_else(|| BackupFacts {
        name: format!("{}-before-rebuild", meta.name),
        created_ms: meta.at_ms,
        ..BackupFacts::default()
    });
    BackupRecord {
        id,
        name: facts.name,
        kind: BackupKind::User,
        created_ms: facts.created_ms,
        at_ms,
        expires_ms: None,
        table: facts.table,
        table_name: meta.name,
        table_created_ms: facts.table_created_ms,
        definition,
        items: facts.items,
        bytes: facts.bytes,
        parts: BTreeMap::new(),
        deleting: false,
        run: facts.run,
        follows_gap: false,
        copies: BTreeMap::new(),
        aborted_copies: BTreeMap::new(),
        received_ms: facts.received_ms,
        awaited_region: facts.awaited_region,
        manifest: None,
    }
}

/// Whether a backup has the object that its deletion removes first.
async fn is_stored(objects: &Objects) -> Result<bool, ObjectError> {
    let has_manifest = separate_damage(objects.probe(&ObjectName::Manifest).await)?.is_ok();
    Ok(has_manifest || !objects.list("meta").await?.is_empty())
}

impl Archive {
    #[boxed]
    pub async fn earlier_backups(&self) -> Result<EarlierBackups, ObjectError> {
        let mut addresses = Vec::new();
        for owner in self.earlier_archives() {
            for subject in self.archived_subjects(&owner).await? {
                if let Subject::Backup(id) = subject {
                    addresses.push(BackupAddress { owner: owner.clone(), id });
                }
            }
        }
        let reads = stream::iter(addresses).map(|address| self.earlier_backup(address));
        let mut reads = reads.buffered(BACKUPS_AT_ONCE).boxed();
        let mut all = EarlierBackups::default();
        while let Some(read) = reads.next().await {
            match read? {
                Ok(backup) => all.backups.extend(backup),
                Err(error) => all.unreadable.push(error),
            }
        }
        Ok(all)
    }

    /// `None` for a backup that was not completed. The inner error is that of the backup, and the outer one that of the
    /// store.
    #[boxed]
    async fn earlier_backup(
        &self,
        address: BackupAddress,
    ) -> Result<Result<Option<EarlierBackup>, String>, ObjectError> {
        let known =
            self.known_backups.lock().expect("the lock is not poisoned").get(&address).cloned();
        let Some(objects) = self.objects_in(address.owner.clone(), Subject::Backup(address.id))
        else {
            return Ok(Ok(None));
        };
        if known.is_some() && is_stored(&objects).await? {
            return Ok(Ok(known));
        }
        let content = match read_content(&objects).await {
            Ok(Some(content)) => content,
            Ok(None) => return Ok(Ok(None)),
            Err(ObjectError::Archive(error)) => return Ok(Err(format!("{address}: {error}"))),
            Err(error) => return Err(error),
        };
        let Some(times) = content.times else { return Ok(Ok(None)) };
        let definition = match TableDefinition::decode(&content.meta.definition) {
            Ok(definition) => definition,
            Err(error) => return Ok(Err(format!("{address}: {error}"))),
        };
        let backup = EarlierBackup {
            is_label_exact: BackupFacts::in_settings(&content.meta.local_settings).is_some(),
            record: record_of(address.id, content.meta, definition, times.latest_ms),
            address: address.clone(),
        };
        let mut known = self.known_backups.lock().expect("the lock is not poisoned");
        known.insert(address, backup.clone());
        Ok(Ok(Some(backup)))
    }

    /// Deletes a backup, unless a table of this region is being restored from its incarnation, or one of another
    /// region from the backup. The objects that it shares expire with that incarnation's histories.
    #[boxed]
    pub async fn delete_earlier_backup(&self, address: &BackupAddress) -> Result<(), ChangeError> {
        let state = self.node.confirmed_region_state().await;
        let state = state.ok_or(ChangeError::Backend(BackendError::Timeout))?;
        if reader_of(&state, &address.owner).is_some() {
            return Err(ChangeError::Region(Refusal::BackupInUse));
        }
        let objects = self.objects_in(address.owner.clone(), Subject::Backup(address.id));
        let objects = objects.ok_or(ChangeError::Region(Refusal::BackupNotFound))?;
        let deletion = objects.delete_backup();
        let deleted = match self.delete_unread(&address.owner, objects.subject(), deletion).await {
            Ok(None) => return Err(ChangeError::Region(Refusal::BackupInUse)),
            Ok(Some(())) => Ok(()),
            Err(error) => Err(error),
        };
        self.known_backups.lock().expect("the lock is not poisoned").remove(address);
        deleted.map_err(|error| {
            tracing::warn!(backup = %address, why = %error, "a backup cannot be deleted");
            ChangeError::Backend(BackendError::Internal)
        })
    }
}
