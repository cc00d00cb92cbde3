//! How imports are described, and which items they accept.
//!
//! Tested by `imports.txt` and `cluster_tests/backup/jobs.rs`.

use meridian_control::region::{
    BucketLocation, Failure, ImportCompression, ImportFormat, ImportRecord, ImportRequest, Refusal,
};
use meridian_control::table::TableDefinition;
use meridian_interchange::{Compression, CsvOptions, Format};
use meridian_model::{Item, Key};
use meridian_wire::arn::{ACCOUNT_ID, table_arn};
use meridian_wire::json::{Array, Object, string};
use meridian_wire::{ApiError, Fields};

use crate::backend::ChangeError;
use crate::errors;
use crate::errors::WriteFault;
use crate::import_export::jobs::{Kind, job_arn};
use crate::indexes::index_definitions;
use crate::items::writes::check_put;
use crate::request::context::RequestContext;
use crate::tables::describe::uuid_of;

/// `FailureCode` and `FailureMessage` of an import in which some rows were invalid.
pub const ROWS_FAILED: (&str, &str) = (
    "ItemValidationError",
    "Some of the items failed validation checks and were not imported. Please check the error \
     report in the bucket for more details.",
);

/// `FailureCode` and `FailureMessage` of a job whose bucket is not known.
pub const NO_SUCH_BUCKET: (&str, &str) = (
    "S3NoSuchBucket",
    "The specified bucket does not exist (Service: Amazon S3; Status Code: 404; Error Code: \
     NoSuchBucket)",
);

/// `FailureCode` and `FailureMessage` of an import whose table name has since been used by another table.
pub fn table_exists_failure(table: &str) -> (&'static str, String) {
    ("TableAlreadyExists", format!("Table already exists: {table}"))
}

/// Returns an import's ARN.
pub fn import_arn(region: &str, import: &ImportRecord) -> String {
    job_arn(Kind::Import, region, &import.request.table_name, import.id)
}

/// Validates an item against the table, and returns its key or the error message.
pub fn validate_item(definition: &TableDefinition, item: &Item) -> Result<Key, String> {
    let message_of = |fault: WriteFault| ApiError::from(fault).message().unwrap_or_default();
    check_put(item).map_err(|error| message_of(error.into()))?;
    let key = definition.key.key_of_item(item).map_err(|error| error.to_string())?;
    index_definitions::check_item(definition, item).map_err(message_of)?;
    Ok(key)
}

/// Returns the format and compression with which an import's objects are read.
pub fn format(format: &ImportFormat, compression: ImportCompression) -> (Format, Compression) {
    let format = match format {
        ImportFormat::DynamoDbJson => Format::DynamoDbJson,
        ImportFormat::Ion => Format::Ion,
        ImportFormat::Csv { delimiter, header } => {
            let delimiter = delimiter.and_then(|it| u8::try_from(it).ok()).unwrap_or(b',');
            Format::Csv(CsvOptions { delimiter, header: header.clone() })
        }
    };
    let compression = match compression {
        ImportCompression::None => Compression::None,
        ImportCompression::Gzip => Compression::Gzip,
        ImportCompression::Zstd => Compression::Zstd,
    };
    (format, compression)
}

/// Returns `ImportStatus`.
pub fn status(import: &ImportRecord) -> &'static str {
    let is_cancelled = import.failure.as_ref().is_some_and(Failure::is_cancellation);
    match &import.ended {
        None if is_cancelled => "CANCELLING",
        Some(_) if is_cancelled => "CANCELLED",
        None => "IN_PROGRESS",
        Some((_, None)) => "COMPLETED",
        Some((_, Some(_))) => "FAILED",
    }
}

pub(crate) fn format_name(format: &ImportFormat) -> &'static str {
    match format {
        ImportFormat::DynamoDbJson => "DYNAMODB_JSON",
        ImportFormat::Ion => "ION",
        ImportFormat::Csv { .. } => "CSV",
    }
}

pub(crate) fn take_compression(fields: &mut Fields) -> ImportCompression {
    match fields.take_text("InputCompressionType").as_deref() {
        Some("GZIP") => ImportCompression::Gzip,
        Some("ZSTD") => ImportCompression::Zstd,
        Some(_) | None => ImportCompression::None,
    }
}

pub(crate) fn compression_name(compression: ImportCompression) -> &'static str {
    match compression {
        ImportCompression::None => "NONE",
        ImportCompression::Gzip => "GZIP",
        ImportCompression::Zstd => "ZSTD",
    }
}

pub(crate) fn write_location(object: &mut Object<'_>, place: &BucketLocation) {
    object.text("S3Bucket", &place.bucket);
    object.text("S3BucketOwner", place.owner.as_deref().unwrap_or(ACCOUNT_ID));
    if let Some(prefix) = &place.prefix {
        object.text("S3KeyPrefix", prefix);
    }
}

fn write_source(object: &mut Object<'_>, request: &ImportRequest) {
    let mut source = Object::open(object.key("S3BucketSource"));
    write_location(&mut source, &request.from);
    source.close();
}

/// Writes `InputFormatOptions` if the request specified any.
fn write_format_options(object: &mut Object<'_>, format: &ImportFormat) {
    let ImportFormat::Csv { delimiter, header } = format else { return };
    if delimiter.is_none() && header.is_none() {
        return;
    }
    let mut options = Object::open(object.key("InputFormatOptions"));
    let mut csv = Object::open(options.key("Csv"));
    if let Some(delimiter) = delimiter {
        csv.text("Delimiter", &delimiter.to_string());
    }
    if let Some(header) = header {
        let mut names = Array::open(csv.key("HeaderList"));
        header.iter().for_each(|name| string(names.element(), name));
        names.close();
    }
    csv.close();
    options.close();
}

/// Returns a response with its `ImportTableDescription`.
pub fn describe(context: &RequestContext, import: &ImportRecord) -> Vec<u8> {
    let mut out = Vec::with_capacity(1024);
    let mut response = Object::open(&mut out);
    let mut json = Object::open(response.key("ImportTableDescription"));
    let request = &import.request;
    let counts = import.counts.or(import.progress).unwrap_or_default();
    if let Some(token) = &request.token {
        json.text("ClientToken", token);
    }
    if let Some((ended_ms, _)) = &import.ended {
        json.seconds("EndTime", *ended_ms);
    }
    json.number("ErrorCount", counts.errors);
    if let Some((_, Some(failure))) = &import.ended {
        json.text("FailureCode", &failure.code).text("FailureMessage", &failure.message);
    }
    json.text("ImportArn", &import_arn(&context.region, import));
    json.text("ImportStatus", status(import));
    json.number("ImportedItemCount", counts.imported);
    json.text("InputCompressionType", compression_name(request.compression));
    json.text("InputFormat", format_name(&request.format));
    write_format_options(&mut json, &request.format);
    json.number("ProcessedItemCount", counts.processed);
    json.number("ProcessedSizeBytes", counts.bytes);
    write_source(&mut json, request);
    json.seconds("StartTime", import.id.at_ms);
    json.text("TableArn", &table_arn(&context.region, &request.table_name));
    json.key("TableCreationParameters").extend_from_slice(request.parameters.as_bytes());
    json.text("TableId", &uuid_of(import.table.0));
    json.close();
    response.close();
    out
}

/// Writes an `ImportSummary`.
pub fn summarize(out: &mut Vec<u8>, context: &RequestContext, import: &ImportRecord) {
    let mut entry = Object::open(out);
    if let Some((ended_ms, _)) = &import.ended {
        entry.seconds("EndTime", *ended_ms);
    }
    entry.text("ImportArn", &import_arn(&context.region, import));
    entry.text("ImportStatus", status(import));
    entry.text("InputFormat", format_name(&import.request.format));
    write_source(&mut entry, &import.request);
    entry.seconds("StartTime", import.id.at_ms);
    entry.text("TableArn", &table_arn(&context.region, &import.request.table_name));
    entry.close();
}

/// Converts the error of starting an import.
pub fn start_error(error: ChangeError, table: &str) -> ApiError {
    match error {
        ChangeError::Region(Refusal::OtherParameters) => ApiError::ImportConflict(
            "Import conflict: Duplicate request detected with conflicting parameters".to_owned(),
        ),
        ChangeError::Region(Refusal::LimitExceeded) => ApiError::LimitExceeded(
            "Limit exceeded: there are too many imports under way, or too many tables".to_owned(),
        ),
        error @ (ChangeError::Region(_)
        | ChangeError::Global(_)
        | ChangeError::ReplicaDeletionProtected(_)
        | ChangeError::RegionTooSmall { .. }
        | ChangeError::ReplicaUnreachable(_)
        | ChangeError::ReplicationPaused(_)
        | ChangeError::Backend(_)) => errors::table_change_error(error, table),
    }
}
