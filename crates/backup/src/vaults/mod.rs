//! Vaults: object stores, separate from the archive, that keep copies of backups under a key of their own.
//!
//! A copy has the names and formats of its backup, so the same code lists and restores both.
//!
//! # Invariants
//!
//! - The meta object of a copy is written last and deleted first. A copy without one is not listed.
//! - Copying overwrites and deletes nothing in a vault.
//!
//! Tested by `cluster_tests/backup/vaults.rs`.

pub mod copier;

use crate::archive::Archive;
use crate::objects::{ObjectError, Objects};
use crate::restore::reading::backup_objects;
use crate::store::{is_denied, is_in_cold_storage};
use futures_util::{StreamExt, TryStreamExt, stream};
use meridian_archive::{ObjectName, Subject};
use meridian_base::{BackupId, boxed};
use meridian_control::region::ArchiveOwner;

const PROBES_AT_ONCE: usize = 16;

impl Archive {
    /// The objects of the copy of one of this region's backups; none if this node has no such vault.
    pub(crate) fn copy_in(&self, vault: &str, backup: BackupId) -> Option<Objects> {
        let owner = ArchiveOwner { vault: Some(vault.to_owned()), ..self.own_archive()? };
        self.unheld_objects_in(owner, Subject::Backup(backup))
    }

    /// Deletes a copy, unless the vault denies that.
    pub(crate) async fn delete_copy(
        &self,
        vault: &str,
        backup: BackupId,
    ) -> Result<(), ObjectError> {
        let Some(objects) = self.copy_in(vault, backup) else {
            tracing::warn!(
                vault,
                backup = backup.0,
                "a copy is not deleted, because its vault is not configured"
            );
            return Ok(());
        };
        let deleted = async {
            objects.delete(&objects.list("meta").await?).await?;
            objects.delete_all().await
        };
        match deleted.await {
            Err(ObjectError::Store(error)) if is_denied(&error) => {
                tracing::info!(
                    vault,
                    backup = backup.0,
                    "a copy remains in its vault, which denies deletion"
                );
                Ok(())
            }
            outcome => outcome,
        }
    }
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
