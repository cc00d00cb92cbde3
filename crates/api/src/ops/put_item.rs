//! PutItem.

use meridian_expression::{Condition, ExpressionKind};
use meridian_model::Item;
use meridian_partition::{Action, Returns, Write};
use meridian_wire::json::Object;
use meridian_wire::{ApiError, Fields, Wording, write_item};

use crate::backend::Backend;
use crate::errors::{RequestError, with_validation_prefix};
use crate::items::capacity::{Consumed, ReturnCapacity};
use crate::items::collections::ReturnCollectionMetrics;
use crate::items::expressions::{Parameters, reject_unused_placeholders, take_condition};
use crate::items::legacy;
use crate::items::writes::{ReturnValues, check_put, key_of_put, take_old_on_failure, write};
use crate::tables::table_lookup;
use meridian_routing::fencing::Tokens;

const PARAMETERS: Parameters = Parameters {
    expressions: &["ConditionExpression"],
    legacy: &["Expected"],
    wording: Wording::Current,
};

pub async fn run(
    backend: &dyn Backend,
    mut fields: Fields,
    fencing_tokens: Option<&Tokens>,
) -> Result<Vec<u8>, RequestError> {
    let request = with_validation_prefix(Request::take(&mut fields))?;
    let name = table_lookup::take_name_or_arn(&mut fields);
    let return_capacity = ReturnCapacity::take(&mut fields);
    let collections = ReturnCollectionMetrics::take(&mut fields);
    let table = table_lookup::serving_table(backend, &name, fencing_tokens)?;
    let key = key_of_put(&table.definition, &request.item, request.condition.as_ref())?;
    let partition = key.partition.clone();
    let action = Action::Put(request.item.into());
    let put = Write { key, action, condition: request.condition, returns: request.returns };
    let done = write(backend, &table, put, fencing_tokens).await?;
    let mut out = Vec::new();
    let mut response = Object::open(&mut out);
    if let Some(old) = &done.old {
        write_item(response.key("Attributes"), old);
    }
    return_capacity.write(&mut response, &name, &Consumed::of_write(&table, &done));
    collections.write(&mut response, &table.definition, &partition);
    response.close();
    Ok(out)
}

struct Request {
    item: Item,
    condition: Option<Condition>,
    returns: Returns,
}

impl Request {
    fn take(fields: &mut Fields) -> Result<Self, ApiError> {
        let mut placeholders = PARAMETERS.placeholders(fields)?;
        let item = fields.take_item("Item").expect("Item is required by the constraints");
        let item = item.validate(PARAMETERS.wording)?;
        let old = ReturnValues::take_old(fields)?;
        check_put(&item)?;
        let expected = legacy::take_expected(fields, PARAMETERS.wording)?;
        let condition = take_condition(fields, ExpressionKind::Condition, &mut placeholders)?;
        let condition = condition.or(expected);
        reject_unused_placeholders(&placeholders)?;
        let returns = Returns { old, new: false, old_on_failure: take_old_on_failure(fields) };
        Ok(Request { item, condition, returns })
    }
}
