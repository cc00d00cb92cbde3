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

use crate::errors::{expression, invalid};
use crate::import_export::imports::{compression_name, format_name, write_place};
use crate::items::capacity::WRITE_UNIT_BYTES;
use crate::items::expressions::unused;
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
pub fn write_of(
    definition: &TableDefinition,
    item: Item,
    condition: RowCondition,
) -> Result<Write, ApiError> {
    check_put(&item)?;
    let condition = compile(condition)?;
    let key = key_of_put(definition, &item, condition.as_ref())?;
    let returns = Returns { old_on_failure: true, ..Returns::default() };
    Ok(Write { key, action: Action::Put(item), condition, returns })
}

fn compile(stated: RowCondition) -> Result<Option<Condition>, ApiError> {
    if stated == RowCondition::default() {
        return Ok(None);
    }
    let text = stated.expression.ok_or_else(|| {
        invalid("ExpressionAttributeNames and ExpressionAttributeValues can only be specified with a ConditionExpression")
    })?;
    let mut placeholders =
        Placeholders::new(stated.names, stated.values).map_err(|error| expression(error.into()))?;
    let condition = Condition::parse(ExpressionKind::Condition, &text, &mut placeholders)
        .map_err(expression)?;
    unused(&placeholders)?;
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
pub(crate) fn summarize(shown: &mut Object<'_>, region: &str, record: &BulkRecord) {
    shown.text("BulkOperationArn", &arn(region, record.id));
    shown.text("BulkOperationStatus", status(record));
    if let Some(ended_ms) = record.ended_ms {
        shown.seconds("EndTime", ended_ms);
    }
    shown.seconds("StartTime", record.id.at_ms);
}

/// Returns a response with a `BulkOperationDescription`.
pub(crate) fn describe(region: &str, record: &BulkRecord) -> Vec<u8> {
    let BulkRecord { request, progress, .. } = record;
    let mut out = Vec::with_capacity(1024);
    let mut response = Object::open(&mut out);
    let mut shown = Object::open(response.key("BulkOperationDescription"));
    summarize(&mut shown, region, record);
    usage(shown.key("BulkOperationUsage"), record);
    optional(&mut shown, "ClientToken", request.token.as_deref());
    shown.number("FailedItemCount", progress.failed_items);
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
        shown.text("FailureCode", code).text("FailureMessage", &message);
    }
    input(shown.key("InputS3Configuration"), request);
    if let Some(units) = request.write_units_per_s_max {
        shown.number("MaxWriteRequestUnits", units);
    }
    output(shown.key("OutputS3Configuration"), &request.output);
    shown.text("PerformanceTier", if request.is_accelerated { "ACCELERATED" } else { "STANDARD" });
    shown.number("ProcessedInputBytes", progress.earlier_bytes + progress.object_bytes);
    shown.number("ProcessedItemCount", progress.processed_items);
    let mut tables = Array::open(shown.key("TableDetails"));
    let mut table = Object::open(tables.element());
    table.text("TableId", &uuid_of(record.table.0)).text("TableName", &request.table_name);
    table.close();
    tables.close();
    if let Some(input) = &progress.input {
        shown.number("TotalInputBytes", input.bytes);
    }
    shown.close();
    response.close();
    out
}

fn optional(shown: &mut Object<'_>, name: &str, text: Option<&str>) {
    if let Some(text) = text {
        shown.text(name, text);
    }
}

fn input(out: &mut Vec<u8>, request: &BulkRequest) {
    let mut shown = Object::open(out);
    shown.text("InputCompressionType", compression_name(request.compression));
    shown.text("InputFormat", format_name(&request.format));
    write_place(&mut shown, &request.input);
    shown.close();
}

fn output(out: &mut Vec<u8>, output: &BulkOutput) {
    let mut shown = Object::open(out);
    let mut types = Array::open(shown.key("OutputType"));
    if output.reports_errors {
        string(types.element(), "ERROR");
    }
    if output.reports_condition_failures {
        string(types.element(), "CONDITION_CHECK_FAILURE");
    }
    types.close();
    if let Some(place) = &output.place {
        write_place(&mut shown, place);
    }
    optional(&mut shown, "S3SseAlgorithm", output.sse_algorithm.as_deref());
    optional(&mut shown, "S3SseKmsKeyId", output.sse_key.as_deref());
    shown.close();
}

fn usage(out: &mut Vec<u8>, record: &BulkRecord) {
    let used = &record.progress.usage;
    let index_units: u64 = used.local_indexes.values().chain(used.global_indexes.values()).sum();
    let mut tables = Array::open(out);
    let mut shown = Object::open(tables.element());
    shown.number("BulkPutBytes", (used.table + index_units) * WRITE_UNIT_BYTES as u64);
    index_usage(&mut shown, "GlobalSecondaryIndexes", &used.global_indexes);
    index_usage(&mut shown, "LocalSecondaryIndexes", &used.local_indexes);
    used_bytes(shown.key("Table"), used.table);
    shown.text("TableName", &record.request.table_name);
    if !used.vector_indexes.is_empty() {
        let mut indexes = Object::open(shown.key("VectorIndexes"));
        for (name, bytes) in &used.vector_indexes {
            let mut index = Object::open(indexes.key(name));
            index.number("BulkPutVectorBytes", *bytes);
            index.close();
        }
        indexes.close();
    }
    shown.close();
    tables.close();
}

fn index_usage(shown: &mut Object<'_>, member: &str, units: &BTreeMap<String, u64>) {
    if !units.is_empty() {
        let mut indexes = Object::open(shown.key(member));
        units.iter().for_each(|(name, units)| used_bytes(indexes.key(name), *units));
        indexes.close();
    }
}

fn used_bytes(out: &mut Vec<u8>, units: u64) {
    let mut shown = Object::open(out);
    shown.number("BulkPutBytes", units * WRITE_UNIT_BYTES as u64);
    shown.close();
}
