//! DescribeBackup.
//!
//! Tested by `backups.txt`.

use meridian_wire::{ApiError, Fields, Operation};

use crate::access::{Sender, find_permitted_backup};
use crate::backend::Backend;
use crate::backups::backup_records;
use crate::request::context::RequestContext;

pub async fn run(
    backend: &dyn Backend,
    context: &RequestContext,
    sender: Option<&Sender>,
    mut fields: Fields,
) -> Result<Vec<u8>, ApiError> {
    let arn = fields.take_text("BackupArn").unwrap_or_default();
    let backup = find_permitted_backup(backend, context, sender, Operation::DescribeBackup, &arn)
        .await?
        .backup;
    let status = backup_records::status_name(&backup);
    Ok(backup_records::encode_response(context, &backup, &arn, status))
}
