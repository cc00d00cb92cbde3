//! DescribeGlobalTable.
//!
//! Tested by `global_tables.txt`.

use meridian_wire::{ApiError, Fields};

use crate::backend::Backend;
use crate::global_tables::version_2017;
use crate::request::context::RequestContext;

pub fn run(
    backend: &dyn Backend,
    context: &RequestContext,
    mut fields: Fields,
) -> Result<Vec<u8>, ApiError> {
    let name = version_2017::take_name(&mut fields);
    // DynamoDB adds this redundant prefix only in this operation.
    let (table, global) = version_2017::find(backend, &name).map_err(|_| {
        let absent = version_2017::not_found_message(&name);
        ApiError::GlobalTableNotFound(format!("Global table not found: {absent}"))
    })?;
    Ok(version_2017::encode_response(context, &table, &global))
}
