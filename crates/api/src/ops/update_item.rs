//! UpdateItem.

use meridian_expression::{Condition, ExpressionKind, Update};
use meridian_model::Item;
use meridian_partition::{Done, Returns, Write};
use meridian_wire::json::Object;
use meridian_wire::{ApiError, Fields, Wording, write_item};

use crate::backend::Backend;
use crate::errors::{RequestError, expression_error, key_error, with_validation_prefix};
use crate::items::capacity::{Consumed, ReturnCapacity};
use crate::items::collections::ReturnCollectionMetrics;
use crate::items::expressions::{Parameters, reject_unused_placeholders, take_condition};
use crate::items::legacy;
use crate::items::writes::{
    ReturnValues, refusal_error, take_old_on_failure, update_action, write_with,
};
use crate::tables::table_lookup;
use meridian_routing::fencing::Tokens;

const PARAMETERS: Parameters = Parameters {
    expressions: &["UpdateExpression", "ConditionExpression"],
    legacy: &["AttributeUpdates", "Expected"],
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
    let schema = &table.definition.key;
    let key = schema.parse_key(&request.key).map_err(key_error)?;
    request.update.check_keys(schema).map_err(expression_error)?;
    if let Some(condition) = &request.condition {
        condition.check_keys(schema).map_err(expression_error)?;
    }
    let returns = Returns {
        old: matches!(request.values, ReturnValues::AllOld | ReturnValues::UpdatedOld),
        new: matches!(request.values, ReturnValues::AllNew | ReturnValues::UpdatedNew),
        old_on_failure: request.old_on_failure,
    };
    let partition = key.partition.clone();
    let action = update_action(request.update.clone());
    let update = Write { key, action, condition: request.condition, returns };
    let to_error = if request.from_legacy { legacy::refusal_error } else { refusal_error };
    let done = write_with(backend, &table, update, to_error, fencing_tokens).await?;
    let units = Consumed::of_write(&table, &done);
    let mut out = Vec::new();
    let mut response = Object::open(&mut out);
    if let Some(attributes) = attributes(request.values, &request.update, done) {
        write_item(response.key("Attributes"), &attributes);
    }
    return_capacity.write(&mut response, &name, &units);
    collections.write(&mut response, &table.definition, &partition);
    response.close();
    Ok(out)
}

/// Selects the attributes that `ReturnValues` requests. An empty result is omitted from the response.
fn attributes(values: ReturnValues, update: &Update, done: Done) -> Option<Item> {
    let attributes = match values {
        ReturnValues::None => None,
        ReturnValues::AllOld => done.old,
        ReturnValues::AllNew => done.new,
        ReturnValues::UpdatedOld => done.old.map(|item| update.touched(&item)),
        ReturnValues::UpdatedNew => done.new.map(|item| update.touched(&item)),
    };
    attributes.filter(|item| !item.is_empty())
}

struct Request {
    key: Item,
    update: Update,
    /// Whether the update came from `AttributeUpdates`.
    from_legacy: bool,
    condition: Option<Condition>,
    values: ReturnValues,
    old_on_failure: bool,
}

impl Request {
    fn take(fields: &mut Fields) -> Result<Self, ApiError> {
        let mut placeholders = PARAMETERS.placeholders(fields)?;
        let key = fields.take_item("Key").expect("Key is required by the constraints");
        let key = key.validate(PARAMETERS.wording)?;
        let legacy = legacy::take_updates(fields, PARAMETERS.wording)?;
        let from_legacy = legacy.is_some();
        let update = match (fields.take_text("UpdateExpression"), legacy) {
            (Some(text), _) => Update::parse(&text, &mut placeholders).map_err(expression_error)?,
            (None, Some(update)) => update,
            (None, None) => Update::new(Vec::new()).map_err(expression_error)?,
        };
        let expected = legacy::take_expected(fields, PARAMETERS.wording)?;
        let condition = take_condition(fields, ExpressionKind::Condition, &mut placeholders)?;
        let condition = condition.or(expected);
        reject_unused_placeholders(&placeholders)?;
        let values = ReturnValues::take(fields);
        let old_on_failure = take_old_on_failure(fields);
        Ok(Request { key, update, from_legacy, condition, values, old_on_failure })
    }
}
