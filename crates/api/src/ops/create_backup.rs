//! CreateBackup.
//!
//! Backup names are not unique. A backup starts as CREATING. It contains every write that was
//! acknowledged before the request, and none that was sent after the response.
//!
//! Tested by `backups.txt`.

use std::sync::Arc;

use meridian_control::region::{Refusal, TableRecord};
use meridian_control::table::TableStatus;
use meridian_wire::json::Object;
use meridian_wire::{ApiError, Fields};

use crate::backend::{Backend, ChangeError};
use crate::backups::{backup_records, point_in_time};
use crate::errors::table_change_error;
use crate::request::context::RequestContext;
use crate::tables::table_lookup;

pub async fn run(
    backend: &dyn Backend,
    context: &RequestContext,
    mut fields: Fields,
) -> Result<Vec<u8>, ApiError> {
    let table = table_lookup::take_name(&mut fields);
    let name = fields.take_text("BackupName").unwrap_or_default();
    let existing = |existing: &Arc<TableRecord>| {
        existing.status != TableStatus::Creating || existing.restore.is_none()
    };
    let record = backend.table(&table).filter(existing);
    let record = record.ok_or_else(|| point_in_time::table_not_found_error(&table))?;
    if record.status == TableStatus::Creating || !backend.is_complete(&record).await {
        return Err(point_in_time::backups_not_ready_error(&table));
    }
    if !backend.has_archive() {
        return Err(point_in_time::no_archive_error());
    }
    let created = backend.create_backup(&record, &name).await;
    let backup = created.map_err(|error| create_backup_error(error, &table))?;
    let mut out = Vec::new();
    let mut response = Object::open(&mut out);
    let mut details = Object::open(response.key("BackupDetails"));
    let arn = backup_records::backup_arn(context, &backup);
    backup_records::write_details(&mut details, &backup, &arn, "CREATING");
    details.close();
    response.close();
    Ok(out)
}

fn create_backup_error(error: ChangeError, table: &str) -> ApiError {
    match error {
        ChangeError::Region(Refusal::TableNotFound) => point_in_time::table_not_found_error(table),
        ChangeError::Region(Refusal::InUse { status: TableStatus::Creating }) => {
            point_in_time::backups_not_ready_error(table)
        }
        ChangeError::Region(Refusal::InUse { .. }) => {
            ApiError::TableInUse(format!("Table is being deleted: {table}"))
        }
        error @ (ChangeError::Region(_)
        | ChangeError::Global(_)
        | ChangeError::ReplicaDeletionProtected(_)
        | ChangeError::ReplicationPaused(_)
        | ChangeError::RegionTooSmall { .. }
        | ChangeError::ReplicaUnreachable(_)
        | ChangeError::Backend(_)) => table_change_error(error, table),
    }
}
