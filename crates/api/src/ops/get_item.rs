//! GetItem.

use meridian_wire::json::Object;
use meridian_wire::{Fields, Wording};

use crate::backend::Backend;
use crate::errors::{RequestError, key_error};
use crate::items::capacity::ReturnCapacity;
use crate::items::expressions::{Parameters, reject_unused_placeholders};
use crate::items::projection::Selection;
use crate::items::reads;
use crate::request::long_work::{self, ResponseSize};
use crate::tables::table_lookup;
use meridian_routing::fencing::Tokens;

const PARAMETERS: Parameters = Parameters {
    expressions: &["ProjectionExpression"],
    legacy: &["AttributesToGet"],
    wording: Wording::Current,
};

pub async fn run(
    backend: &dyn Backend,
    mut fields: Fields,
    fencing_tokens: Option<&Tokens>,
) -> Result<Vec<u8>, RequestError> {
    let mut placeholders = PARAMETERS.placeholders(&mut fields)?;
    let key = fields.take_item("Key").expect("Key is required by the constraints");
    let key = key.validate(PARAMETERS.wording)?;
    let selection = Selection::take(&mut fields, &mut placeholders)?;
    reject_unused_placeholders(&placeholders)?;
    let consistency = reads::take_consistency(&mut fields);
    let return_capacity = ReturnCapacity::take(&mut fields);
    let name = table_lookup::take_name_or_arn(&mut fields);
    let table = table_lookup::serving_table(backend, &name, fencing_tokens)?;
    let schema = &table.definition.key;
    let key = schema.parse_key(&key).map_err(key_error)?;
    selection.check_keys(schema)?;
    let found = backend.get(&table, key, consistency, fencing_tokens).await?;
    let size = ResponseSize::of(found.item.as_slice(), found.bytes);
    let response = long_work::encode(backend, size, || {
        let mut out = Vec::with_capacity(256);
        let mut response = Object::open(&mut out);
        return_capacity.write(
            &mut response,
            &name,
            &return_capacity.item_units(&table, &found, consistency).into(),
        );
        if let Some(item) = found.item {
            selection.write(response.key("Item"), item)?;
        }
        response.close();
        Ok(out)
    })
    .await?;
    Ok(response)
}
