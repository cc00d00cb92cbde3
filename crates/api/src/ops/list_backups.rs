//! ListBackups.
//!
//! Backups are listed oldest first, including those of deleted tables and from before a rebuild. If no type is given,
//! only user-created backups are listed.
//!
//! Tested by `backups.txt` and `api_tests/backups.rs`.

use meridian_control::region::{BackupKind, BackupRecord};
use meridian_wire::arn::table_arn;
use meridian_wire::json::{Array, Object};
use meridian_wire::{ApiError, Fields, table_name};

use crate::backend::Backend;
use crate::backups::backup_records;
use crate::backups::timestamps::timestamp_ms;
use crate::errors::{backend_error, validation_error};
use crate::request::context::RequestContext;
use crate::tables::describe;

/// The maximum number of backups in a response (AWS: ListBackups).
const BACKUPS_MAX: usize = 100;

pub async fn run(
    backend: &dyn Backend,
    context: &RequestContext,
    mut fields: Fields,
) -> Result<Vec<u8>, ApiError> {
    let table = fields.take_text("TableName");
    let from_ms = timestamp_ms(fields.take("TimeRangeLowerBound"));
    let until_ms = timestamp_ms(fields.take("TimeRangeUpperBound"));
    if let (Some(from), Some(until)) = (from_ms, until_ms)
        && from > until
    {
        return Err(validation_error(
            "Time range lower bound must be less than or equal to upper bound",
        ));
    }
    let limit = fields.take_number("Limit").and_then(|limit| usize::try_from(limit).ok());
    let limit = limit.unwrap_or(BACKUPS_MAX).min(BACKUPS_MAX);
    let kinds: &[BackupKind] = match fields.take_text("BackupType").as_deref() {
        None | Some("USER") => &[BackupKind::User],
        Some("SYSTEM") => &[BackupKind::System],
        Some("ALL") => &[BackupKind::User, BackupKind::System],
        // The remaining type is AWS_BACKUP, and no such backups exist here.
        Some(_) => &[],
    };
    let after = fields.take_text("ExclusiveStartBackupArn");
    let after = after.as_deref().map(backup_records::parse_label).transpose()?;
    let table = table.as_deref().map(table_name);
    let mut found: Vec<BackupRecord> = backend.backups();
    let earlier = backend.earlier_backups().await.map_err(backend_error)?;
    found.extend(earlier.into_iter().map(|backup| backup.record));
    found.retain(|entry| {
        kinds.contains(&entry.kind)
            && table.is_none_or(|table| entry.table_name == table)
            && from_ms.is_none_or(|from| entry.created_ms >= from)
            && until_ms.is_none_or(|until| entry.created_ms < until)
            && after.is_none_or(|after| entry.label().as_str() > after)
    });
    found.sort_by_cached_key(BackupRecord::label);
    Ok(encode_response(context, &found, limit))
}

fn encode_response(context: &RequestContext, found: &[BackupRecord], limit: usize) -> Vec<u8> {
    let page = found.get(..limit).unwrap_or(found);
    let mut out = Vec::new();
    let mut response = Object::open(&mut out);
    let mut list = Array::open(response.key("BackupSummaries"));
    for backup in page {
        let mut entry = Object::open(list.element());
        let arn = backup_records::backup_arn(context, backup);
        backup_records::write_details(
            &mut entry,
            backup,
            &arn,
            backup_records::status_name(backup),
        );
        entry.text("TableArn", &table_arn(&context.region, &backup.table_name));
        entry.text("TableId", &describe::uuid_of(backup.table.0));
        entry.text("TableName", &backup.table_name);
        entry.close();
    }
    list.close();
    if let Some(last) = page.last().filter(|_| page.len() < found.len()) {
        response.text("LastEvaluatedBackupArn", &backup_records::backup_arn(context, last));
    }
    response.close();
    out
}
