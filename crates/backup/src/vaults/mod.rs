//! Vaults: object stores, separate from the archive, that keep copies of backups under a key of their own.
//!
//! A copy has the names and formats of its backup, so the same code lists and restores both.
//!
//! # Invariants
//!
//! - The meta object of a copy is written last and deleted first. A copy without one is not listed.
//! - Its data key is deleted last, because a later copy reuses the objects that the vault refuses to delete.
//! - Copying deletes nothing in a vault, and overwrites only the objects that cannot be opened.
//! - A copy is recorded as complete only after the vault has listed all its objects.
//! - A vault that fails or hangs delays only its own copies.
//!
//! Tested by `cluster_tests/backup/vaults.rs`.

pub mod checks;
pub mod copier;
pub mod descriptions;
pub mod error;

use crate::archive::Archive;
use crate::objects::{ObjectError, Objects, separate_damage};
use crate::restore::reading::backup_objects;
use crate::store::{Store, is_denied, is_in_cold_storage};
use error::VaultError;
use futures_util::{StreamExt, TryStreamExt, stream};
use meridian_archive::{ArchiveError, ObjectName, Subject};
use meridian_base::{BackupId, boxed};
use meridian_control::region::{ArchiveOwner, BackupRecord, Command, RunCommand};
use meridian_replica::control::control_client::ProposalError;
use std::collections::{BTreeMap, BTreeSet};

const PROBES_AT_ONCE: usize = 16;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Deletion {
    /// Every object that can be deleted is gone.
    Ended,
    /// Nothing was deleted, because the copy is complete although its record says otherwise.
    FoundComplete,
}

impl Archive {
    pub(crate) fn vault_store(&self, vault: &str) -> Result<Store, VaultError> {
        self.store(Some(vault))
            .map(|(store, _)| store)
            .ok_or_else(|| self.unusable_vault_error(vault))
    }

    fn unusable_vault_error(&self, vault: &str) -> VaultError {
        let node = self.node.id().0;
        let vault = vault.to_owned();
        if self.vault_names().any(|name| name == vault) {
            VaultError::NoKey { node, vault }
        } else {
            VaultError::Unconfigured { node, vault }
        }
    }

    /// The objects of the copy of one of this region's backups.
    pub(crate) fn objects_of_copy(
        &self,
        vault: &str,
        backup: BackupId,
    ) -> Result<Objects, VaultError> {
        let owner = self.own_archive().map(|own| ArchiveOwner { vault: Some(vault.into()), ..own });
        let objects = owner.and_then(|it| self.unshared_objects_in(it, Subject::Backup(backup)));
        objects.ok_or_else(|| self.unusable_vault_error(vault))
    }

    /// How many objects of a copy the vault lists, if it responds.
    #[boxed]
    pub async fn copied_objects(&self, vault: &str, backup: BackupId) -> Option<u64> {
        let objects = self.objects_of_copy(vault, backup).ok()?;
        let names = objects.list("").await.ok()?;
        Some(names.len() as u64)
    }

    /// Checks a copy that is recorded as complete, and corrects the record if the vault lacks any part of it.
    #[boxed]
    pub async fn confirm_copy(&self, vault: &str, id: BackupId) -> Result<(), VaultError> {
        let state = self.node.control.region_state();
        let Some(backup) = state.all_backups().get(&id).filter(|it| it.is_in(vault)) else {
            return Ok(());
        };
        match separate_damage(verify(&self.objects_of_copy(vault, id)?, backup.at_ms).await)? {
            Ok(()) => Ok(()),
            Err(_) => self.record_loss(vault, id).await,
        }
    }

    async fn record_loss(&self, vault: &str, backup: BackupId) -> Result<(), VaultError> {
        tracing::warn!(vault, backup = backup.0, "a vault no longer has the copy of a backup");
        let command = Command::Run(RunCommand::CopyLost { backup, vault: vault.to_owned() });
        match self.node.propose_to_region(&command).await {
            // A refusal shows that the loss is already recorded, or that the backup is deleted.
            Ok(()) | Err(ProposalError::Refused(_)) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Deletes an aborted copy, or the copy of a backup that is being deleted, unless the vault denies that.
    pub(crate) async fn delete_copy(
        &self,
        vault: &str,
        backup: &BackupRecord,
    ) -> Result<Deletion, VaultError> {
        let objects = match self.objects_of_copy(vault, backup.id) {
            Err(VaultError::Unconfigured { .. }) => {
                tracing::warn!(
                    vault,
                    backup = backup.id.0,
                    "a copy is not deleted, because its vault is not configured"
                );
                return Ok(Deletion::Ended);
            }
            objects => objects?,
        };
        let metas = objects.list_confirmed("meta").await?;
        // The record calls for removing an unfinished copy, but the vault may have a complete one. The meta object
        // of an aborted copy is no proof, because it can arrive after the other objects were deleted.
        if !backup.is_in(vault)
            && !metas.is_empty()
            && (!backup.aborted_copies.contains_key(vault)
                || is_complete(&objects, backup.at_ms).await?)
        {
            return Ok(Deletion::FoundComplete);
        }
        match objects.delete_backup().await {
            Err(ObjectError::Store(error)) if is_denied(&error) => {
                tracing::info!(
                    vault,
                    backup = backup.id.0,
                    "a copy remains in its vault, which denies deletion"
                );
            }
            outcome => outcome?,
        }
        Ok(Deletion::Ended)
    }
}

/// Whether a copy can be restored. A failed check is repeated, because a listing may have missed objects.
async fn is_complete(objects: &Objects, at_ms: u64) -> Result<bool, ObjectError> {
    if separate_damage(verify(objects, at_ms).await)?.is_ok() {
        return Ok(true);
    }
    Ok(separate_damage(verify(objects, at_ms).await)?.is_ok())
}

/// Plans a restore from a copy, and fails unless the vault lists every object of that plan. Of the objects with
/// items, it reads at most the oldest.
#[boxed]
async fn verify(copy: &Objects, at_ms: u64) -> Result<(), ObjectError> {
    let found = match backup_objects(copy, at_ms).await {
        // Without its watermark, the child of a split appears to end at that split.
        Err(ObjectError::Archive(ArchiveError::NotArchived { .. })) => {
            let what = "a watermark is missing".to_owned();
            return Err(ArchiveError::Damaged { object: copy.prefix(), offset: 0, what }.into());
        }
        found => found?,
    };
    let (_, parts) = found.ok_or_else(|| copy.missing_object_error(&ObjectName::Meta { at_ms }))?;
    let stored = copy.list_dated().await?;
    let mut with_items: Vec<(i64, ObjectName)> = Vec::new();
    for name in parts.iter().flat_map(|part| &part.names) {
        let stored_ms = *stored.get(name).ok_or_else(|| copy.missing_object_error(name))?;
        if holds_items(name) {
            with_items.push((stored_ms, *name));
        }
    }
    // A stored copy may have a second data key, and planning may have needed only that one.
    let key_ms = newest_key_ms(&stored);
    let oldest = with_items.into_iter().min().filter(|(stored_ms, _)| *stored_ms < key_ms);
    let Some((_, name)) = oldest else { return Ok(()) };
    match copy.get_required(&name).await {
        Err(ObjectError::Store(error)) if is_in_cold_storage(&error) => Ok(()),
        opened => opened.map(drop),
    }
}

fn newest_key_ms(stored: &BTreeMap<ObjectName, i64>) -> i64 {
    let keys = stored.iter().filter(|(name, _)| matches!(name, ObjectName::Key { .. }));
    keys.map(|(_, stored_ms)| *stored_ms).max().unwrap_or(i64::MAX)
}

/// The objects of a copy that are damaged, or whose data key is lost. Objects with items are read only if they are at
/// least as old as the newest key, so a lost key must have been replaced.
#[boxed]
async fn unreadable_objects(copy: &Objects) -> Result<BTreeSet<ObjectName>, ObjectError> {
    let stored = copy.list_dated().await?;
    let key_ms = newest_key_ms(&stored);
    let mut unreadable = BTreeSet::new();
    for (name, stored_ms) in stored {
        if matches!(name, ObjectName::Key { .. }) || (holds_items(&name) && stored_ms > key_ms) {
            continue;
        }
        // The age proves nothing, because a rewrap stores the keys again.
        let is_unreadable = match separate_damage(copy.get_required(&name).await) {
            Ok(opened) => opened.is_err(),
            Err(ObjectError::Store(error)) if is_in_cold_storage(&error) => stored_ms < key_ms,
            Err(error) => return Err(error),
        };
        if is_unreadable {
            unreadable.insert(name);
        }
    }
    Ok(unreadable)
}

/// The full names of the objects of a copy that must be retrieved from cold storage before it can be restored.
#[boxed]
pub async fn cold_objects(objects: &Objects, at_ms: u64) -> Result<Vec<String>, ObjectError> {
    let parts = backup_objects(objects, at_ms).await?.into_iter().flat_map(|(_, parts)| parts);
    let names: Vec<ObjectName> = parts.flat_map(|part| part.names).filter(holds_items).collect();
    let probed = stream::iter(names).map(|name| async move {
        match objects.probe(&name).await {
            Err(ObjectError::Store(error)) if is_in_cold_storage(&error) => {
                Ok(Some(objects.name_of(&name)))
            }
            outcome => outcome.map(|()| None),
        }
    });
    let cold: Vec<Option<String>> = probed.buffered(PROBES_AT_ONCE).boxed().try_collect().await?;
    Ok(cold.into_iter().flatten().collect())
}

fn holds_items(name: &ObjectName) -> bool {
    matches!(name, ObjectName::BaseBackupChunk { .. } | ObjectName::Log { .. })
}
