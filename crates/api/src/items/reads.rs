//! What Query and Scan share: selection, pages and the response.
//!
//! # Invariants
//!
//! - `Limit` and the 1 MB limit apply before the filter, so an empty page may have a continuation.
//! - A page is shorter while the node is short of memory.
//! - `LastEvaluatedKey` is present exactly when the page was truncated.
//!
//! Tested by the golden transcripts.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use meridian_control::region::TableRecord;
use meridian_expression::Condition;
use meridian_model::Item;
use meridian_partition::{Page, PageRequest};
use meridian_wire::json::{Array, Object};
use meridian_wire::{ApiError, Fields, write_item};

use crate::backend::{Backend, Consistency};
use crate::errors::{RequestError, validation_error};
use crate::indexes::index_source::Source;
use crate::items::capacity::{Consumed, ReturnCapacity, block_units, read_units};
use crate::items::projection::Selection;
use crate::request::long_work::{self, ResponseSize};
use meridian_routing::fencing::Tokens;

/// The range of encoded keys that a page reads.
pub type Bounds = (Bound<Vec<u8>>, Bound<Vec<u8>>);

/// The validated parameters of a Query or Scan.
#[derive(Debug)]
pub struct PageRead {
    /// The table as the request names it.
    pub name: String,
    pub bounds: Bounds,
    /// Whether to read in descending key order.
    pub reverse: bool,
    /// The maximum number of items to evaluate, before filtering.
    pub limit: Option<u32>,
    pub filter: Option<Condition>,
    pub selection: Selection,
    pub select: Select,
    pub consistency: Consistency,
    /// The level of detail of `ConsumedCapacity`.
    pub return_capacity: ReturnCapacity,
}

/// Takes `ConsistentRead`.
pub fn take_consistency(fields: &mut Fields) -> Consistency {
    match fields.take_flag("ConsistentRead") {
        Some(true) => Consistency::Strong,
        Some(false) | None => Consistency::Eventual,
    }
}

/// Takes `Limit`, which the constraints keep at 1 or more.
pub fn take_limit(fields: &mut Fields) -> Option<u32> {
    fields.take_number("Limit").map(|limit| u32::try_from(limit).unwrap_or(u32::MAX))
}

/// `Select`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Select {
    /// The attributes of the request's projection, or else all that the table or index stores.
    Projected,
    All,
    Count,
}

/// Takes `Select` and checks it against the projection.
pub fn take_select(
    fields: &mut Fields,
    selection: &Selection,
    parameter: &str,
) -> Result<Select, ApiError> {
    let select = fields.take_text("Select");
    match select.as_deref() {
        Some("COUNT") if selection.is_partial() => Err(validation_error(format!(
            "Cannot specify the {parameter} when choosing to get only the Count"
        ))),
        Some("ALL_ATTRIBUTES") if selection.is_partial() => Err(validation_error(format!(
            "Cannot specify the {parameter} when choosing to get ALL_ATTRIBUTES"
        ))),
        Some("SPECIFIC_ATTRIBUTES") if !selection.is_partial() => Err(validation_error(
            "Must specify the AttributesToGet or ProjectionExpression when choosing to get \
             SPECIFIC_ATTRIBUTES",
        )),
        Some("ALL_PROJECTED_ATTRIBUTES") if !fields.has("IndexName") => Err(validation_error(
            "ALL_PROJECTED_ATTRIBUTES can be used only when Querying using an IndexName",
        )),
        Some("ALL_PROJECTED_ATTRIBUTES") if selection.is_partial() => Err(validation_error(
            format!("Cannot specify the {parameter} when choosing to get ALL_PROJECTED_ATTRIBUTES"),
        )),
        Some("COUNT") => Ok(Select::Count),
        Some("ALL_ATTRIBUTES") => Ok(Select::All),
        Some(_) | None => Ok(Select::Projected),
    }
}

/// Starts a range after the encoded key of `ExclusiveStartKey`.
pub fn start_after(bounds: Bounds, start: Vec<u8>, reverse: bool) -> Bounds {
    if reverse { (bounds.0, Bound::Excluded(start)) } else { (Bound::Excluded(start), bounds.1) }
}

/// Whether an encoded key lies within bounds.
pub fn is_within(bounds: &Bounds, key: &[u8]) -> bool {
    let above = match &bounds.0 {
        Bound::Included(start) => key >= start.as_slice(),
        Bound::Excluded(start) => key > start.as_slice(),
        Bound::Unbounded => true,
    };
    above
        && match &bounds.1 {
            Bound::Included(end) => key <= end.as_slice(),
            Bound::Excluded(end) => key < end.as_slice(),
            Bound::Unbounded => true,
        }
}

/// Reads a page and writes the response.
pub async fn run(
    backend: &dyn Backend,
    table: &Arc<TableRecord>,
    source: Source<'_>,
    read: PageRead,
    fencing_tokens: Option<&Tokens>,
) -> Result<Vec<u8>, RequestError> {
    let count_only = read.select == Select::Count;
    let whole = source.needs_items(read.select, read.selection.names());
    let request = PageRequest {
        start: read.bounds.0,
        end: read.bounds.1,
        reverse: read.reverse,
        limit: read.limit,
        bytes_max: backend.request_memory().page_bytes_max(),
        filter: read.filter,
        count_only,
        index: source.local_read(whole),
        vectors: read.return_capacity.vectors(table),
    };
    let page = backend
        .page(table, source.global_name(), request, read.consistency, fencing_tokens)
        .await?;
    let last = last_key(source, &page)?;
    let size = ResponseSize::of(&page.items, page.read_bytes());
    let response = long_work::encode_page(backend, size, || {
        let mut out = Vec::with_capacity(256);
        let mut response = Object::open(&mut out);
        read.return_capacity.write(
            &mut response,
            &read.name,
            &consumed_capacity(source, &page, read.consistency),
        );
        response.number("Count", u64::from(page.count));
        if !count_only {
            let mut items = Array::open(response.key("Items"));
            for item in page.items {
                read.selection.write(items.element(), item)?;
            }
            items.close();
        }
        if let Some(last) = last {
            write_item(response.key("LastEvaluatedKey"), &last);
        }
        response.number("ScannedCount", u64::from(page.scanned));
        response.close();
        Ok(out)
    })
    .await?;
    Ok(response)
}

/// Decodes the key of the last evaluated item. The backend encoded it, so a failure is an internal error.
pub fn last_key(source: Source<'_>, page: &Page) -> Result<Option<Item>, ApiError> {
    let Some(bytes) = &page.resume else { return Ok(None) };
    source.key_of(bytes).map(Some).map_err(|_| ApiError::InternalServerError)
}

/// The capacity consumed by a page. An index read is charged for its entries and for each item fetched from the table.
pub fn consumed_capacity(source: Source<'_>, page: &Page, consistency: Consistency) -> Consumed {
    let units = read_units(page.capacity_bytes(), consistency);
    let of = |name: &str| BTreeMap::from([(name.to_owned(), units)]);
    match (source.index_name(), source.global_name()) {
        (None, _) => units.into(),
        (_, Some(name)) => Consumed { global: of(name), ..Consumed::default() },
        (Some(name), None) => {
            let table = block_units(page.fetched, consistency);
            Consumed { table, local: of(name), ..Consumed::default() }
        }
    }
}
