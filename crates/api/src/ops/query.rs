//! Query.

use meridian_control::region::TableRecord;
use meridian_expression::{
    ExpressionKind, KeyCondition, KeyConditionTerms, Placeholders, SortCondition,
};
use meridian_model::{AttributeValue, Item};
use meridian_wire::{ApiError, Fields, Wording};

use crate::backend::Backend;
use crate::errors::{RequestError, expression_error, key_condition_error, validation_error};
use crate::indexes::index_source::Source;
use crate::items::capacity::ReturnCapacity;
use crate::items::expressions::{Parameters, reject_unused_placeholders, take_condition};
use crate::items::legacy;
use crate::items::projection::Selection;
use crate::items::reads::{self, Bounds, PageRead};
use crate::tables::table_lookup;
use meridian_routing::fencing::Tokens;

const PARAMETERS: Parameters = Parameters {
    expressions: &["ProjectionExpression", "FilterExpression", "KeyConditionExpression"],
    legacy: &["AttributesToGet", "QueryFilter", "ConditionalOperator", "KeyConditions"],
    wording: Wording::Current,
};

pub async fn run(
    backend: &dyn Backend,
    mut fields: Fields,
    fencing_tokens: Option<&Tokens>,
) -> Result<Vec<u8>, RequestError> {
    let mut placeholders = PARAMETERS.placeholders(&mut fields)?;
    let start = fields.take_item("ExclusiveStartKey");
    let start = start.map(|start| start.validate(PARAMETERS.wording)).transpose()?;
    let parameter =
        if fields.has("AttributesToGet") { "AttributesToGet" } else { "ProjectionExpression" };
    let legacy_terms = legacy::take_key_terms(&mut fields, PARAMETERS.wording)?;
    let legacy_filter = legacy::take_filter(&mut fields, "QueryFilter", PARAMETERS.wording)?;
    let by_expression = fields.has("KeyConditionExpression");
    let terms = key_terms(&mut fields, legacy_terms, &mut placeholders)?;
    let filter = take_condition(&mut fields, ExpressionKind::Filter, &mut placeholders)?;
    let selection = Selection::take(&mut fields, &mut placeholders)?;
    reject_unused_placeholders(&placeholders)?;
    let select = reads::take_select(&mut fields, &selection, parameter)?;
    let reverse = fields.take_flag("ScanIndexForward") == Some(false);
    let limit = reads::take_limit(&mut fields);
    let return_capacity = ReturnCapacity::take(&mut fields);
    let consistency = reads::take_consistency(&mut fields);

    let name = table_lookup::take_name_or_arn(&mut fields);
    let table = table_lookup::serving_table(backend, &name, fencing_tokens)?;
    let source = Source::take(&mut fields, &table, consistency)?;
    let schema = source.keys();
    if start.as_ref().is_some_and(|start| start.len() != source.start_names().len()) {
        return Err(invalid_start_key_error("").into());
    }
    let keys = terms.bind(&schema).map_err(|error| key_condition_error(error, by_expression))?;
    let all = if source.index_name().is_some() { keys.index_bounds() } else { keys.bounds() };
    let bounds = match start {
        None => all,
        Some(start) => {
            let start = check_start_key(source, &keys, &all, &start)?;
            reads::start_after(all, start, reverse)
        }
    };
    selection.check_keys(&schema)?;
    if let Some(filter) = &filter {
        filter.check_query_filter(&schema).map_err(expression_error)?;
        filter.check_keys(&schema).map_err(expression_error)?;
    }
    if let Some(filter) = &legacy_filter {
        filter.check_query_filter(&schema).map_err(legacy::key_in_filter_error)?;
    }
    let filter = filter.or(legacy_filter);
    source.check_projected(select, selection.names())?;
    filter.as_ref().map_or(Ok(()), |filter| source.check_filter(filter))?;
    let read = PageRead {
        name,
        bounds,
        reverse,
        limit,
        filter,
        selection,
        select,
        consistency,
        return_capacity,
    };
    reads::run(backend, &table, source, read, fencing_tokens).await
}

/// Takes `KeyConditionExpression`, or falls back to the legacy `KeyConditions`.
fn key_terms(
    fields: &mut Fields,
    legacy: Option<KeyConditionTerms>,
    placeholders: &mut Placeholders,
) -> Result<KeyConditionTerms, ApiError> {
    match (fields.take_text("KeyConditionExpression"), legacy) {
        (Some(text), _) => KeyConditionTerms::parse(&text, placeholders).map_err(expression_error),
        (None, Some(terms)) => Ok(terms),
        (None, None) => Err(validation_error(
            "Either the KeyConditions or KeyConditionExpression parameter must be specified \
             in the request.",
        )),
    }
}

/// The partition key values that a request reads from the table or index.
pub fn partition_values(
    table: &TableRecord,
    mut fields: Fields,
) -> Result<Vec<AttributeValue>, ApiError> {
    let mut placeholders = PARAMETERS.placeholders(&mut fields)?;
    let legacy = legacy::take_key_terms(&mut fields, PARAMETERS.wording)?;
    let by_expression = legacy.is_none();
    let terms = key_terms(&mut fields, legacy, &mut placeholders)?;
    let consistency = reads::take_consistency(&mut fields);
    let source = Source::take(&mut fields, table, consistency)?;
    let keys =
        terms.bind(&source.keys()).map_err(|error| key_condition_error(error, by_expression))?;
    Ok(keys.partition)
}

/// Checks `ExclusiveStartKey` against the key condition and its bounds, and returns the encoded key.
fn check_start_key(
    source: Source<'_>,
    keys: &KeyCondition,
    bounds: &Bounds,
    start: &Item,
) -> Result<Vec<u8>, ApiError> {
    let encoded =
        source.start(start).map_err(|error| invalid_start_key_error(&format!(": {error}")))?;
    let partition = source.keys().partition;
    let mut values = partition.iter().zip(&keys.partition);
    if !values.all(|(attribute, value)| start.get(&attribute.name) == Some(value)) {
        return Err(match keys.sort {
            Some(SortCondition::Equal(_)) => {
                validation_error("The query can return at most one row and cannot be restarted")
            }
            _ => validation_error(
                "The provided starting key is outside query boundaries based on provided \
                 conditions",
            ),
        });
    }
    if keys.sort.is_some() && !reads::is_within(bounds, &encoded) {
        return Err(validation_error(
            "The provided starting key does not match the range key predicate",
        ));
    }
    Ok(encoded)
}

fn invalid_start_key_error(reason: &str) -> ApiError {
    validation_error(format!("The provided starting key is invalid{reason}"))
}
