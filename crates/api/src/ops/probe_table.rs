//! ProbeTable, which only Meridian has: tests whether a table accepts writes, without changing it.

use meridian_control::feature_level::Feature;
use meridian_wire::json::Object;
use meridian_wire::{ApiError, Fields};

use crate::backend::Backend;
use crate::errors::{backend as backend_error, invalid};
use crate::tables::table_lookup;

pub async fn run(backend: &dyn Backend, mut fields: Fields) -> Result<Vec<u8>, ApiError> {
    let allowed = backend.feature_level().require(Feature::TableProbes);
    allowed.map_err(|error| invalid(error.to_string()))?;
    let table = table_lookup::serving(backend, &table_lookup::take_stated(&mut fields))?;
    let limit = fields.take_number("Limit").and_then(|limit| usize::try_from(limit).ok());
    let probed = backend.probe(&table, limit.unwrap_or(1)).await.map_err(backend_error)?;
    let mut out = Vec::new();
    let mut response = Object::open(&mut out);
    response.number("PartitionCount", probed as u64);
    response.close();
    Ok(out)
}
