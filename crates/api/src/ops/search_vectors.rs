//! SearchVectors.
//!
//! Tested by `search_vectors.txt`.

use meridian_control::region::{IndexRecord, TableRecord};
use meridian_control::table::IndexStatus;
use meridian_expression::ExpressionKind;
use meridian_model::vector_index::PACKED_VECTOR;
use meridian_model::{AttributeValue, LazyItem, SecondaryIndex, VectorSpec};
use meridian_partition::vectors::{Hit, Query, SearchRequest};
use meridian_wire::json::{Array, Object};
use meridian_wire::{ApiError, Fields, Wording};

use crate::backend::Backend;
use crate::errors::{RequestError, invalid_parameter_error, validation_error};
use crate::indexes::index_source::unknown_index_error;
use crate::indexes::search_condition::SearchCondition;
use crate::items::capacity::ReturnCapacity;
use crate::items::expressions::{Parameters, reject_unused_placeholders, take_condition};
use crate::items::projection::{Selection, decode_item};
use crate::request::long_work::{self, ResponseSize};
use crate::tables::table_lookup;
use meridian_routing::fencing::Tokens;

/// The maximum number of results (AWS: service quotas).
const TOP_K_MAX: usize = 100;
const REQUEST_BYTES_MIN: usize = 1024;
/// The table tag that disables approximate search if its value is `exact`.
const MODE_TAG: &str = "meridian:vector-search";

const PARAMETERS: Parameters = Parameters {
    expressions: &["ProjectionExpression", "SearchConditionExpression"],
    legacy: &[],
    wording: Wording::Current,
};

pub async fn run(
    backend: &dyn Backend,
    mut fields: Fields,
    fencing_tokens: Option<&Tokens>,
) -> Result<Vec<u8>, RequestError> {
    let mut placeholders = PARAMETERS.placeholders(&mut fields)?;
    let condition =
        take_condition(&mut fields, ExpressionKind::SearchCondition, &mut placeholders)?;
    let selection = Selection::take(&mut fields, &mut placeholders)?;
    reject_unused_placeholders(&placeholders)?;
    let top_k = fields.take_number("TopK").and_then(|it| usize::try_from(it).ok());
    let top_k = top_k.filter(|it| *it <= TOP_K_MAX).ok_or_else(|| {
        invalid_parameter_error(format!("TopK must be between 1 and {TOP_K_MAX}"))
    })?;
    let return_capacity = ReturnCapacity::take(&mut fields);

    let table = table_lookup::serving_table(
        backend,
        &table_lookup::take_name_or_arn(&mut fields),
        fencing_tokens,
    )?;
    let (record, vector) = take_index(&mut fields, &table)?;
    let index = &record.definition.index;
    let query = take_query(&mut fields, vector)?;
    let condition = SearchCondition::bind(condition.as_ref(), index)?;
    let request = SearchRequest {
        range: condition.range(),
        query,
        top_k,
        is_exact: table
            .own
            .tags
            .get(MODE_TAG)
            .is_some_and(|mode| mode.eq_ignore_ascii_case("exact")),
        is_resumed: false,
        inline_filters: index.inline_filters().map(|it| it.name.clone()).collect(),
        condition: condition.filter,
        attributes: stored_names(
            &selection,
            index.projected_attributes(&table.definition.key),
            vector,
        )?,
    };
    let page = backend.search_vectors(&table, record, request, fencing_tokens).await?;
    let bytes = page.bytes();
    let size = ResponseSize { items: page.hits.len(), bytes, overhead_bytes: 0 };
    let response = long_work::encode_page(backend, size, || {
        let mut out = Vec::new();
        let mut response = Object::open(&mut out);
        if return_capacity != ReturnCapacity::None {
            let bytes = (4 * vector.dimensions + bytes).max(REQUEST_BYTES_MIN);
            let mut capacity = Object::open(response.key("ConsumedCapacity"));
            capacity.decimal("VectorSearchRequestBytes", bytes as f64);
            capacity.close();
        }
        let mut results = Array::open(response.key("SearchResults"));
        page.hits
            .into_iter()
            .try_for_each(|hit| write_hit(results.element(), hit, &selection, vector))?;
        results.close();
        response.close();
        Ok(out)
    })
    .await?;
    Ok(response)
}

/// The value of the HASH element that a request searches, if its index has one.
pub fn partition_value(
    table: &TableRecord,
    mut fields: Fields,
) -> Result<Option<AttributeValue>, ApiError> {
    let mut placeholders = PARAMETERS.placeholders(&mut fields)?;
    let condition =
        take_condition(&mut fields, ExpressionKind::SearchCondition, &mut placeholders)?;
    let (record, _) = take_index(&mut fields, table)?;
    Ok(SearchCondition::bind(condition.as_ref(), &record.definition.index)?.partition)
}

fn take_index<'t>(
    fields: &mut Fields,
    table: &'t TableRecord,
) -> Result<(&'t IndexRecord, &'t VectorSpec), ApiError> {
    let name = fields.take_text("IndexName").unwrap_or_default();
    let Some((_, vector)) = table.definition.vector_indexes().find(|(it, _)| it.name == name)
    else {
        if table.definition.index_names().any(|other| other == name) {
            return Err(validation_error(format!(
                "Cannot search an index that is not a vector index: {name}"
            )));
        }
        return Err(unknown_index_error(&name));
    };
    match table.index(&name) {
        Some(record) if record.status == IndexStatus::Active => Ok((record, vector)),
        _ => Err(ApiError::IndexNotReadable(format!(
            "Cannot search backfilling vector index: {name}"
        ))),
    }
}

fn take_query(fields: &mut Fields, vector: &VectorSpec) -> Result<Query, ApiError> {
    let list = fields.take_list("SearchVector").unwrap_or_default().into_iter();
    let list = list.map(|node| node.into_value().validate(PARAMETERS.wording));
    let components = vector
        .components(&AttributeValue::L(list.collect::<Result<_, _>>()?))
        .map_err(|error| invalid_parameter_error(format!("Invalid SearchVector: {error}")))?;
    Query::new(vector.distance, components).ok_or(ApiError::InternalServerError)
}

/// The names under which entries hold the requested attributes.
fn stored_names(
    selection: &Selection,
    projected: Option<Vec<String>>,
    vector: &VectorSpec,
) -> Result<Vec<String>, ApiError> {
    let stored_name = |name: &str| {
        if projected.as_ref().is_some_and(|all| !all.iter().any(|it| it == name)) {
            return Err(invalid_parameter_error(format!(
                "The vector index does not project the attribute {name}"
            )));
        }
        Ok(if name == vector.attribute { PACKED_VECTOR } else { name }.to_owned())
    };
    selection.names().map(stored_name).collect()
}

fn write_hit(
    out: &mut Vec<u8>,
    hit: Hit,
    selection: &Selection,
    vector: &VectorSpec,
) -> Result<(), ApiError> {
    let image = hit.item.ok_or_else(|| {
        validation_error(
            "The search results exceed 16 MB. Reduce TopK, or use a ProjectionExpression.",
        )
    })?;
    let mut item = decode_item(LazyItem::Encoded(image))?;
    vector.restore_attribute(&mut item);
    let mut result = Object::open(out);
    selection.write(result.key("Item"), LazyItem::Decoded(item))?;
    result.decimal("Score", hit.cost.score(vector.distance).into());
    result.close();
    Ok(())
}
