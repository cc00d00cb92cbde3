//! DescribeTable.

use meridian_wire::{ApiError, Fields};

use crate::backend::Backend;
use crate::errors::table_not_found_error;
use crate::request::context::RequestContext;
use crate::tables::{describe, table_lookup};

pub async fn run(
    backend: &dyn Backend,
    context: &RequestContext,
    mut fields: Fields,
) -> Result<Vec<u8>, ApiError> {
    let name = table_lookup::take_name(&mut fields);
    let table = backend.table(&name).ok_or_else(|| table_not_found_error(&name))?;
    let size = backend.table_size(&table).await;
    Ok(describe::describe_response(context, &table, size, backend.awaits_key(&table)))
}
