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
use crate::errors::change;
use crate::request::context::RequestContext;
use crate::tables::table_lookup;

pub async fn run(
    backend: &dyn Backend,
    context: &RequestContext,
    mut fields: Fields,
) -> Result<Vec<u8>, ApiError> {
    let table = table_lookup::take_name(&mut fields);
    let name = fields.take_text("BackupName").unwrap_or_default();
    let known =
        |known: &Arc<TableRecord>| known.status != TableStatus::Creating || known.restore.is_none();
    let record = backend.table(&table).filter(known);
    let record = record.ok_or_else(|| point_in_time::not_found(&table))?;
    if record.status == TableStatus::Creating || !backend.is_complete(&record).await {
        return Err(point_in_time::being_enabled(&table));
    }
    if !backend.archives() {
        return Err(point_in_time::no_archive());
    }
    let made = backend.create_backup(&record, &name).await;
    let backup = made.map_err(|error| refused(error, &table))?;
    let mut out = Vec::new();
    let mut answer = Object::open(&mut out);
    let mut details = Object::open(answer.key("BackupDetails"));
    let arn = backup_records::backup_arn(context, &backup);
    backup_records::details(&mut details, &backup, &arn, "CREATING");
    details.close();
    answer.close();
    Ok(out)
}

fn refused(error: ChangeError, table: &str) -> ApiError {
    match error {
        ChangeError::Region(Refusal::TableNotFound) => point_in_time::not_found(table),
        ChangeError::Region(Refusal::InUse { status: TableStatus::Creating }) => {
            point_in_time::being_enabled(table)
        }
        ChangeError::Region(Refusal::InUse { .. }) => {
            ApiError::TableInUse(format!("Table is being deleted: {table}"))
        }
        error @ (ChangeError::Region(_)
        | ChangeError::Global(_)
        | ChangeError::ProtectedThere(_)
        | ChangeError::SilentThere(_)
        | ChangeError::ReplicationPaused(_)
        | ChangeError::Backend(_)) => change(error, table),
    }
}
