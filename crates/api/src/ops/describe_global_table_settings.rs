//! DescribeGlobalTableSettings.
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
    let (table, global) = version_2017::find(backend, &name)?;
    Ok(version_2017::encode_settings(context, &table, &global))
}
