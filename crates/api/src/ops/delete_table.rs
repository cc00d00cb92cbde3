//! DeleteTable.

use meridian_control::region::Refusal;
use meridian_control::table::TableStatus;
use meridian_wire::{ApiError, Fields};

use crate::backend::{Backend, ChangeError};
use crate::errors::{table_busy_error, table_change_error, table_not_found_error};
use crate::global_tables::strong;
use crate::request::context::RequestContext;
use crate::tables::{describe, in_use, table_lookup};

pub async fn run(
    backend: &dyn Backend,
    context: &RequestContext,
    mut fields: Fields,
) -> Result<Vec<u8>, ApiError> {
    let name = table_lookup::take_name(&mut fields);
    let existing = backend.table(&name).ok_or_else(|| table_not_found_error(&name))?;
    let deleted = match backend.abandon_table(&existing).await.transpose() {
        Some(abandoned) => abandoned,
        None => {
            in_use::check_delete(&existing)?;
            strong::check_delete(&existing)?;
            backend.delete_table(&name).await
        }
    };
    let table = deleted.map_err(|error| match error {
        // The table's only other replicas are still being backfilled.
        ChangeError::Region(Refusal::InUse { status: TableStatus::Updating })
            if existing.global.is_some() =>
        {
            table_busy_error(&name)
        }
        error => table_change_error(error, &name),
    })?;
    let size = backend.table_size(&table).await;
    Ok(describe::delete_response(context, &table, size))
}
