//! Scan, whole or by segments.
//!
//! Segments are equal parts of the space of hashes: items spread over them by partition key, and
//! all items of one partition key are in one segment.
//!
//! Tested below and by the golden transcripts.

use std::ops::Bound;

use meridian_expression::ExpressionKind;
use meridian_model::Item;
use meridian_wire::{ApiError, Fields, Wording};

use crate::backend::Backend;
use crate::errors::{RequestError, expression_error, validation_error};
use crate::indexes::index_source::Source;
use crate::items::capacity::ReturnCapacity;
use crate::items::expressions::{Parameters, reject_unused_placeholders, take_condition};
use crate::items::legacy;
use crate::items::projection::Selection;
use crate::items::reads::{self, Bounds, PageRead};
use crate::tables::table_lookup;
use meridian_routing::fencing::Tokens;

const PARAMETERS: Parameters = Parameters {
    expressions: &["ProjectionExpression", "FilterExpression"],
    legacy: &["AttributesToGet", "ScanFilter", "ConditionalOperator"],
    wording: Wording::Older,
};

pub async fn run(
    backend: &dyn Backend,
    mut fields: Fields,
    fencing_tokens: Option<&Tokens>,
) -> Result<Vec<u8>, RequestError> {
    let mut placeholders = PARAMETERS.placeholders(&mut fields)?;
    let start = fields.take_item("ExclusiveStartKey");
    let start = start
        .map(|start| start.into_value())
        .transpose()
        .map_err(|fault| invalid_start_key_error(&fault.text(PARAMETERS.wording)))?;
    let segment = Segment::take(&mut fields)?;
    let parameter =
        if fields.has("AttributesToGet") { "AttributesToGet" } else { "ProjectionExpression" };
    let legacy_filter = legacy::take_filter(&mut fields, "ScanFilter", PARAMETERS.wording)?;
    let filter = take_condition(&mut fields, ExpressionKind::Filter, &mut placeholders)?;
    let filter = filter.or(legacy_filter);
    let selection = Selection::take(&mut fields, &mut placeholders)?;
    reject_unused_placeholders(&placeholders)?;
    let select = reads::take_select(&mut fields, &selection, parameter)?;
    let limit = reads::take_limit(&mut fields);
    let return_capacity = ReturnCapacity::take(&mut fields);
    let consistency = reads::take_consistency(&mut fields);

    let name = table_lookup::take_name_or_arn(&mut fields);
    let table = table_lookup::serving_table(backend, &name, fencing_tokens)?;
    let source = Source::take(&mut fields, &table, consistency)?;
    let bounds = match start {
        None => segment.bounds(),
        Some(start) => {
            let start = check_start_key(source, &segment, &start)?;
            reads::start_after(segment.bounds(), start, false)
        }
    };
    let schema = source.keys();
    selection.check_keys(&schema)?;
    if let Some(filter) = &filter {
        filter.check_keys(&schema).map_err(expression_error)?;
    }
    source.check_projected(select, selection.names())?;
    let filter = filter.map(|filter| source.filter(filter));
    let reverse = false;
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

/// Validates `ExclusiveStartKey`, and returns the encoded key.
fn check_start_key(
    source: Source<'_>,
    segment: &Segment,
    start: &Item,
) -> Result<Vec<u8>, ApiError> {
    let encoded =
        source.start(start).map_err(|error| invalid_start_key_error(&error.to_string()))?;
    if reads::is_within(&segment.bounds(), &encoded) {
        return Ok(encoded);
    }
    Err(invalid_start_key_error(&format!(
        "Invalid ExclusiveStartKey. Please use ExclusiveStartKey with correct Segment. \
         TotalSegments: {} Segment: {}",
        segment.total, segment.number
    )))
}

fn invalid_start_key_error(reason: &str) -> ApiError {
    validation_error(format!("The provided starting key is invalid: {reason}"))
}

/// One of `total` equal parts of the space of hashes.
struct Segment {
    number: u32,
    total: u32,
}

impl Segment {
    fn take(fields: &mut Fields) -> Result<Self, ApiError> {
        let number = fields.take_number("Segment");
        let total = fields.take_number("TotalSegments");
        match (number, total) {
            (None, None) => Ok(Segment { number: 0, total: 1 }),
            (Some(_), None) => Err(validation_error(
                "The TotalSegments parameter is required but was not present in the request when \
                 Segment parameter is present",
            )),
            (None, Some(_)) => Err(validation_error(
                "The Segment parameter is required but was not present in the request when \
                 parameter TotalSegments is present",
            )),
            (Some(number), Some(total)) if number >= total => Err(validation_error(format!(
                "The Segment parameter is zero-based and must be less than parameter \
                 TotalSegments: Segment: {number} is not less than TotalSegments: {total}"
            ))),
            // The constraints keep both between 0 and a million.
            (Some(number), Some(total)) => Ok(Segment {
                number: u32::try_from(number).unwrap_or_default(),
                total: u32::try_from(total).unwrap_or(1),
            }),
        }
    }

    fn bounds(&self) -> Bounds {
        let start = match self.number {
            0 => Bound::Unbounded,
            number => Bound::Included(self.boundary(number)),
        };
        let end = match self.number + 1 {
            next if next == self.total => Bound::Unbounded,
            next => Bound::Excluded(self.boundary(next)),
        };
        (start, end)
    }

    /// The first hash of a segment, in the big-endian form with which encoded keys begin.
    fn boundary(&self, number: u32) -> Vec<u8> {
        let boundary = (u128::from(number) << 64) / u128::from(self.total);
        let boundary = u64::try_from(boundary).expect("a segment's number is below the total");
        boundary.to_be_bytes().to_vec()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_tile_the_keys() {
        for total in [1, 2, 3, 7, 1000, 1_000_000] {
            let last = Segment { number: total - 1, total };
            assert_eq!(Segment { number: 0, total }.bounds().0, Bound::Unbounded);
            assert_eq!(last.bounds().1, Bound::Unbounded);
            for number in (0..total - 1).take(2000) {
                let (Bound::Excluded(end), Bound::Included(start)) = (
                    Segment { number, total }.bounds().1,
                    Segment { number: number + 1, total }.bounds().0,
                ) else {
                    panic!("inner edges are bounds");
                };
                assert_eq!(end, start);
            }
        }
    }
}
