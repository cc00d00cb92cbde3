//! ProbeTable, which only Meridian has: tests whether a table accepts writes, without changing it.

use meridian_wire::Fields;
use meridian_wire::json::Object;

use crate::backend::Backend;
use crate::errors::RequestError;
use crate::tables::table_lookup;
use meridian_routing::fencing::Tokens;

pub async fn run(
    backend: &dyn Backend,
    mut fields: Fields,
    fencing_tokens: Option<&Tokens>,
) -> Result<Vec<u8>, RequestError> {
    let table = table_lookup::serving_table(
        backend,
        &table_lookup::take_name_or_arn(&mut fields),
        fencing_tokens,
    )?;
    let limit = fields.take_number("Limit").and_then(|limit| usize::try_from(limit).ok());
    let probed = backend.probe(&table, limit.unwrap_or(1), fencing_tokens).await?;
    let mut out = Vec::new();
    let mut response = Object::open(&mut out);
    response.number("PartitionCount", probed as u64);
    response.close();
    Ok(out)
}
