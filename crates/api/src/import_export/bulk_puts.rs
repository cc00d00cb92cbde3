//! How bulk puts are described, and how their rows become writes.
//!
//! Tested by `bulk_put.txt` and `cluster_tests/backup/bulk_puts`.

use std::collections::BTreeMap;

use meridian_control::region::{BulkOutput, BulkRecord, BulkRequest};
use meridian_control::table::TableDefinition;
use meridian_expression::{Condition, ExpressionKind, Placeholders};
use meridian_interchange::RowCondition;
use meridian_model::Item;
use meridian_partition::{Action, Returns, Write};
use meridian_wire::ApiError;
use meridian_wire::arn::ACCOUNT_ID;
use meridian_wire::json::{Array, Object, string};

use crate::errors::{expression_error, validation_error};
use crate::import_export::imports::{compression_name, format_name, write_location};
use crate::items::capacity::WRITE_UNIT_BYTES;
use crate::items::expressions::reject_unused_placeholders;
use crate::items::writes::{check_put, key_of_put};
use crate::tables::describe::uuid_of;

/// What precedes the id in the resource part of an ARN.
pub(crate) const RESOURCE_PREFIX: &str = "bulk-operation/";
/// `FailureCode` and `FailureMessage` of a cancelled operation.
pub const CANCELLED: (&str, &str) = (
    "Cancelled",
    "The bulk operation was cancelled. Items that it had written remain in the table.",
);

pub(crate) fn arn(region: &str, id: impl std::fmt::Display) -> String {
    format!("arn:aws:dynamodb:{region}:{ACCOUNT_ID}:{RESOURCE_PREFIX}{id}")
}

/// Validates a row as PutItem validates its request.
pub fn row_to_write(
    definition: &TableDefinition,
    item: Item,
    condition: RowCondition,
) -> Result<Write, ApiError> {
    check_put(&item)?;
    let condition = compile(condition)?;
    let key = key_of_put(definition, &item, condition.as_ref())?;
    let returns = Returns { old_on_failure: true, ..Returns::default() };
    Ok(Write { key, action: Action::Put(item.into()), condition, returns })
}

fn compile(specified: RowCondition) -> Result<Option<Condition>, ApiError> {
    if specified == RowCondition::default() {
        return Ok(None);
    }
    let text = specified.expression.ok_or_else(|| {
        validation_error("ExpressionAttributeNames and ExpressionAttributeValues can only be specified with a ConditionExpression")
    })?;
    let mut placeholders = Placeholders::new(specified.names, specified.values)
        .map_err(|error| expression_error(error.into()))?;
    let condition = Condition::parse(ExpressionKind::Condition, &text, &mut placeholders)
        .map_err(expression_error)?;
    reject_unused_placeholders(&placeholders)?;
    Ok(Some(condition))
}

fn status(record: &BulkRecord) -> &'static str {
    match record.ended_ms {
        None if record.is_cancelled => "CANCELLING",
        None => "IN_PROGRESS",
        Some(_) if record.is_cancelled => "CANCELLED",
        Some(_) if record.failure.is_some() => "FAILED",
        Some(_) if record.progress.failed_items > 0 => "COMPLETED_WITH_ERRORS",
        Some(_) => "COMPLETED",
    }
}

/// Writes the members of a `BulkOperationSummary`.
pub(crate) fn summarize(json: &mut Object<'_>, region: &str, record: &BulkRecord) {
    json.text("BulkOperationArn", &arn(region, record.id));
    json.text("BulkOperationStatus", status(record));
    if let Some(ended_ms) = record.ended_ms {
        json.seconds("EndTime", ended_ms);
    }
    json.seconds("StartTime", record.id.at_ms);
}

/// Returns a response with a `BulkOperationDescription`.
pub(crate) fn describe(region: &str, record: &BulkRecord) -> Vec<u8> {
    let BulkRecord { request, progress, .. } = record;
    let mut out = Vec::with_capacity(1024);
    let mut response = Object::open(&mut out);
    let mut json = Object::open(response.key("BulkOperationDescription"));
    summarize(&mut json, region, record);
    write_usage(json.key("BulkOperationUsage"), record);
    write_optional_text(&mut json, "ClientToken", request.token.as_deref());
    json.number("FailedItemCount", progress.failed_items);
    let cancelled = record.is_cancelled.then_some(CANCELLED);
    let failed = record.failure.as_ref().map(|it| (it.code.as_str(), it.message.as_str()));
    if let Some((code, message)) = cancelled.or(failed).filter(|_| record.ended_ms.is_some()) {
        let message = match progress.uncounted_items_max {
            0 => message.to_owned(),
            rows => format!(
                "{}. Up to {rows} rows after those in ProcessedItemCount may also have been written.",
                message.trim_end_matches('.')
            ),
        };
        json.text("FailureCode", code).text("FailureMessage", &message);
    }
    write_input(json.key("InputS3Configuration"), request);
    if let Some(units) = request.write_units_per_s_max {
        json.number("MaxWriteRequestUnits", units);
    }
    write_output(json.key("OutputS3Configuration"), &request.output);
    json.text("PerformanceTier", if request.is_accelerated { "ACCELERATED" } else { "STANDARD" });
    json.number("ProcessedInputBytes", progress.earlier_bytes + progress.object_bytes);
    json.number("ProcessedItemCount", progress.processed_items);
    let mut tables = Array::open(json.key("TableDetails"));
    let mut table = Object::open(tables.element());
    table.text("TableId", &uuid_of(record.table.0)).text("TableName", &request.table_name);
    table.close();
    tables.close();
    if let Some(input) = &progress.input {
        json.number("TotalInputBytes", input.bytes);
    }
    json.close();
    response.close();
    out
}

fn write_optional_text(json: &mut Object<'_>, name: &str, text: Option<&str>) {
    if let Some(text) = text {
        json.text(name, text);
    }
}

fn write_input(out: &mut Vec<u8>, request: &BulkRequest) {
    let mut json = Object::open(out);
    json.text("InputCompressionType", compression_name(request.compression));
    json.text("InputFormat", format_name(&request.format));
    write_location(&mut json, &request.input);
    json.close();
}

fn write_output(out: &mut Vec<u8>, output: &BulkOutput) {
    let mut json = Object::open(out);
    let mut types = Array::open(json.key("OutputType"));
    if output.reports_errors {
        string(types.element(), "ERROR");
    }
    if output.reports_condition_failures {
        string(types.element(), "CONDITION_CHECK_FAILURE");
    }
    types.close();
    if let Some(place) = &output.place {
        write_location(&mut json, place);
    }
    write_optional_text(&mut json, "S3SseAlgorithm", output.sse_algorithm.as_deref());
    write_optional_text(&mut json, "S3SseKmsKeyId", output.sse_key.as_deref());
    json.close();
}

fn write_usage(out: &mut Vec<u8>, record: &BulkRecord) {
    let used = &record.progress.usage;
    let index_units: u64 = used.local_indexes.values().chain(used.global_indexes.values()).sum();
    let mut tables = Array::open(out);
    let mut json = Object::open(tables.element());
    json.number("BulkPutBytes", (used.table + index_units) * WRITE_UNIT_BYTES as u64);
    write_index_usage(&mut json, "GlobalSecondaryIndexes", &used.global_indexes);
    write_index_usage(&mut json, "LocalSecondaryIndexes", &used.local_indexes);
    write_used_bytes(json.key("Table"), used.table);
    json.text("TableName", &record.request.table_name);
    if !used.vector_indexes.is_empty() {
        let mut indexes = Object::open(json.key("VectorIndexes"));
        for (name, bytes) in &used.vector_indexes {
            let mut index = Object::open(indexes.key(name));
            index.number("BulkPutVectorBytes", *bytes);
            index.close();
        }
        indexes.close();
    }
    json.close();
    tables.close();
}

fn write_index_usage(json: &mut Object<'_>, member: &str, units: &BTreeMap<String, u64>) {
    if !units.is_empty() {
        let mut indexes = Object::open(json.key(member));
        units.iter().for_each(|(name, units)| write_used_bytes(indexes.key(name), *units));
        indexes.close();
    }
}

fn write_used_bytes(out: &mut Vec<u8>, units: u64) {
    let mut json = Object::open(out);
    json.number("BulkPutBytes", units * WRITE_UNIT_BYTES as u64);
    json.close();
}
