//! DeleteBackup.
//!
//! The backup disappears before the response is sent. Its objects are deleted soon afterwards.
//!
//! Tested by `backups.txt`.

use meridian_control::region::{BackupKind, Refusal};
use meridian_control::time::iso_label;
use meridian_wire::{ApiError, Fields, Operation};

use crate::access::{Sender, find_permitted_backup};
use crate::backend::{Backend, ChangeError};
use crate::backups::backup_records::{self, FoundBackup};
use crate::errors::{table_change_error, validation_error};
use crate::request::context::RequestContext;

pub async fn run(
    backend: &dyn Backend,
    context: &RequestContext,
    sender: Option<&Sender>,
    mut fields: Fields,
) -> Result<Vec<u8>, ApiError> {
    let arn = fields.take_text("BackupArn").unwrap_or_default();
    let FoundBackup { backup, earlier, .. } =
        find_permitted_backup(backend, context, sender, Operation::DeleteBackup, &arn).await?;
    if let (BackupKind::System, Some(expires_ms)) = (backup.kind, backup.expires_ms) {
        return Err(validation_error(format!(
            "Invalid Request: User is not allowed to delete the system backup with arn {arn}. It will \
             automatically expire on {}",
            iso_label(expires_ms)
        )));
    }
    let deleted = match &earlier {
        Some(address) => backend.delete_earlier_backup(address).await,
        None => backend.delete_backup(backup.id).await,
    };
    deleted.map_err(|error| match error {
        ChangeError::Region(Refusal::BackupNotFound) => backup_records::not_found_error(&arn),
        ChangeError::Region(Refusal::BackupInUse) if backup.is_available() => {
            ApiError::BackupInUse(format!("Backup is being used to restore table: {arn}"))
        }
        ChangeError::Region(Refusal::BackupInUse) => {
            ApiError::BackupInUse(format!("Backup is being created: {arn}"))
        }
        error => table_change_error(error, &backup.table_name),
    })?;
    Ok(backup_records::encode_response(context, &backup, &arn, "DELETED"))
}
