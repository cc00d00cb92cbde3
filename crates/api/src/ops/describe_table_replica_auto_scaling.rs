//! DescribeTableReplicaAutoScaling: returns the stored settings, which never change capacity.
//!
//! Tested by `global_tables.txt`, and for a global table by `api_tests/tables/scaling.rs`.

use meridian_wire::{ApiError, Fields};

use crate::backend::Backend;
use crate::global_tables::{scaling, version_2017};
use crate::request::context::RequestContext;
use crate::tables::table_lookup;

pub fn run(
    backend: &dyn Backend,
    context: &RequestContext,
    mut fields: Fields,
) -> Result<Vec<u8>, ApiError> {
    let name = table_lookup::take_name(&mut fields);
    let found = version_2017::find(backend, &name);
    let (table, global) =
        found.map_err(|_| ApiError::ResourceNotFound(version_2017::not_found_message(&name)))?;
    Ok(scaling::encode_response(context, &table, &global))
}
