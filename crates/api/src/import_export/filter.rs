//! The `FilterSpecification` of an export: which items and attributes are written.
//!
//! An export stores the specification as JSON. The node that runs it compiles that text again.
//!
//! Tested by `exports_filtered.txt` and `cluster_tests/backup/jobs.rs`.

use meridian_expression::{Condition, ExpressionKind, KeyConditionTerms};
use meridian_model::{Item, KeyRange, KeySchema};
use meridian_wire::shape::read_input;
use meridian_wire::{ApiError, Fields, Operation, Wording};

use crate::errors::{expression_error, key_condition_error};
use crate::items::expressions::{Parameters, reject_unused_placeholders, take_condition};
use crate::items::projection::Selection;

const PARAMETERS: Parameters = Parameters {
    expressions: &["ProjectionExpression", "FilterExpression", "KeyConditionExpression"],
    legacy: &[],
    wording: Wording::Current,
};

/// A compiled specification. The default selects everything.
#[derive(Debug, Default)]
pub struct ExportFilter {
    key_terms: Option<KeyConditionTerms>,
    condition: Option<Condition>,
    selection: Selection,
}

impl ExportFilter {
    pub(crate) fn parse(mut fields: Fields) -> Result<Self, ApiError> {
        let mut placeholders = PARAMETERS.placeholders(&mut fields)?;
        let key_text = fields.take_text("KeyConditionExpression");
        let key_terms = key_text.map(|text| KeyConditionTerms::parse(&text, &mut placeholders));
        let key_terms = key_terms.transpose().map_err(expression_error)?;
        let condition = take_condition(&mut fields, ExpressionKind::Filter, &mut placeholders)?;
        let selection = Selection::take(&mut fields, &mut placeholders)?;
        reject_unused_placeholders(&placeholders)?;
        Ok(ExportFilter { key_terms, condition, selection })
    }

    /// Compiles the stored JSON of an accepted export.
    pub fn from_stored(json: Option<&str>) -> Result<Self, ApiError> {
        let Some(json) = json else { return Ok(ExportFilter::default()) };
        let request = format!(r#"{{"FilterSpecification":{json}}}"#);
        let request = read_input(Operation::ExportTableToPointInTime, request.as_bytes()).ok();
        let fields = request.and_then(|mut request| request.take_fields("FilterSpecification"));
        ExportFilter::parse(fields.ok_or(ApiError::InternalServerError)?)
    }

    /// Checks the expressions against the table's key, and returns the keys that satisfy the key condition.
    pub fn bind(&self, schema: &KeySchema) -> Result<KeyRange, ApiError> {
        let keys = self.key_terms.clone().map(|terms| terms.bind(&schema.into()));
        let keys = keys.transpose().map_err(|error| key_condition_error(error, true))?;
        self.selection.check_keys(schema)?;
        if let Some(condition) = &self.condition {
            if keys.is_some() {
                condition.check_query_filter(schema).map_err(expression_error)?;
            }
            condition.check_keys(schema).map_err(expression_error)?;
        }
        let bounds = keys.map(|keys| keys.bounds());
        Ok(bounds.map_or_else(KeyRange::full, |(start, end)| KeyRange::of_bounds(&start, &end)))
    }

    /// Evaluates only the filter expression; the caller reads the range from [`ExportFilter::bind`].
    pub fn matches(&self, item: &Item) -> bool {
        self.condition.as_ref().is_none_or(|condition| condition.matches(item))
    }

    pub fn project(&self, item: Item) -> Item {
        self.selection.project(item)
    }
}
