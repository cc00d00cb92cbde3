//! DeleteTable.

use meridian_control::region::Refusal;
use meridian_control::table::TableStatus;
use meridian_wire::{ApiError, Fields};

use crate::backend::{Backend, ChangeError};
use crate::errors::{being_used, change, table_not_found};
use crate::global_tables::strong;
use crate::request::context::RequestContext;
use crate::tables::{describe, in_use, table_lookup};

pub async fn run(
    backend: &dyn Backend,
    context: &RequestContext,
    mut fields: Fields,
) -> Result<Vec<u8>, ApiError> {
    let name = table_lookup::take_name(&mut fields);
    let known = backend.table(&name).ok_or_else(|| table_not_found(&name))?;
    if !backend.has_lost_quorum(&known) {
        in_use::check_delete(&known)?;
        strong::check_delete(&known)?;
    }
    let deleted = backend.delete_table(&name).await;
    let table = deleted.map_err(|error| match error {
        // Its only other replicas are not filled yet.
        ChangeError::Region(Refusal::InUse { status: TableStatus::Updating })
            if known.global.is_some() =>
        {
            being_used(&name)
        }
        error => change(error, &name),
    })?;
    let size = backend.table_size(&table).await;
    Ok(describe::deleted(context, &table, size))
}
