//! The descriptions, object layout and manifest summaries of exports.
//!
//! Tested by `exports.txt` and `cluster_tests/backup/jobs.rs`.

use meridian_base::TableId;
use meridian_control::region::{ExportFormat, ExportOutcome, ExportRecord, ExportScope};
use meridian_control::time::iso_label;
use meridian_interchange::{ExportLayout, Exported, OutputFormat, Summary};
use meridian_wire::ApiError;
use meridian_wire::arn::table_arn;
use meridian_wire::json::Object;

use crate::backend::{BackendError, ChangeError};
use crate::errors;
use crate::import_export::jobs::{Kind, job_arn};
use crate::request::context::RequestContext;
use crate::tables::describe::uuid_of;
use meridian_control::region::Refusal;

/// The default encryption algorithm of an export.
const SSE_ALGORITHM: &str = "AES256";
/// The minimum billed size of an incremental export (AWS: 10 MB).
const INCREMENTAL_BILLED_BYTES_MIN: u64 = 10_000_000;

/// Returns an export's ARN.
pub fn export_arn(region: &str, export: &ExportRecord) -> String {
    job_arn(Kind::Export, region, &export.table_name, export.id)
}

/// Returns the names of an export's objects.
pub fn layout(export: &ExportRecord) -> ExportLayout {
    let prefix = export.request.to.prefix.as_deref();
    ExportLayout::new(prefix, &export.id.to_string(), is_incremental(export))
        .with_format(format(export))
}

fn format(export: &ExportRecord) -> OutputFormat {
    match export.request.format {
        ExportFormat::DynamoDbJson => OutputFormat::DynamoDbJson,
        ExportFormat::Ion => OutputFormat::Ion,
    }
}

/// Whether the export contains the changes between two times.
pub fn is_incremental(export: &ExportRecord) -> bool {
    match export.request.scope {
        ExportScope::Full { .. } => false,
        ExportScope::Incremental { .. } => true,
    }
}

/// The last time that the export covers, in milliseconds since the Unix epoch. Until the export completes, this is the
/// requested time.
pub fn exported_until_ms(export: &ExportRecord) -> u64 {
    let asked_ms = match export.request.scope {
        ExportScope::Full { at_ms } => at_ms,
        ExportScope::Incremental { to_ms, .. } => to_ms,
    };
    match export.ended {
        Some((_, ExportOutcome::Completed { last_ms: Some(last_ms), .. })) => last_ms,
        _ => asked_ms.unwrap_or(export.id.at_ms),
    }
}

/// Returns the billed size of an export whose items total `bytes`.
pub fn billed_bytes(export: &ExportRecord, bytes: u64) -> u64 {
    if is_incremental(export) { bytes.max(INCREMENTAL_BILLED_BYTES_MIN) } else { bytes }
}

/// Formats a time like `2015-05-20T23:46:10.107Z`.
fn date(ms: u64) -> String {
    format!("{}Z", iso_label(ms))
}

fn view_name(old_images: bool) -> &'static str {
    if old_images { "NEW_AND_OLD_IMAGES" } else { "NEW_IMAGE" }
}

/// Returns the content of an export's `manifest-summary.json`. `last_ms` is the last time that the export covers.
pub fn manifest_summary(
    region: &str,
    export: &ExportRecord,
    last_ms: u64,
    ended_ms: u64,
    items: u64,
    billed_bytes: u64,
) -> Vec<u8> {
    let started_ms = export.id.at_ms;
    let (times, view) = match export.request.scope {
        ExportScope::Full { .. } => ([date(last_ms), String::new()], ""),
        ExportScope::Incremental { from_ms, old_images, .. } => {
            ([date(from_ms), date(last_ms)], view_name(old_images))
        }
    };
    let [first, second] = &times;
    let summary = Summary {
        export_arn: &export_arn(region, export),
        started: &date(started_ms),
        ended: &date(ended_ms),
        table_arn: &table_arn(region, &export.table_name),
        table_id: &uuid_of(export.table.0),
        exported: if is_incremental(export) {
            Exported::Incremental { from: first, to: second, view }
        } else {
            Exported::Full { at: first }
        },
        format: format(export),
        bucket: &export.request.to.bucket,
        prefix: export.request.to.prefix.as_deref(),
        sse_algorithm: export.request.sse_algorithm.as_deref().unwrap_or(SSE_ALGORITHM),
        sse_key: export.request.sse_key.as_deref(),
        files_key: &layout(export).files_key(),
        billed_bytes,
        items,
    };
    summary.encode()
}

/// Returns `ExportStatus`.
pub fn status(export: &ExportRecord) -> &'static str {
    match &export.ended {
        None => "IN_PROGRESS",
        Some((_, ExportOutcome::Completed { .. })) => "COMPLETED",
        Some((_, ExportOutcome::Failed(_))) => "FAILED",
    }
}

/// Returns `ExportType`.
pub fn type_name(export: &ExportRecord) -> &'static str {
    if is_incremental(export) { "INCREMENTAL_EXPORT" } else { "FULL_EXPORT" }
}

/// Returns a response with an `ExportDescription`. As in DynamoDB, a full export omits `ExportType`.
pub fn describe(context: &RequestContext, export: &ExportRecord) -> Vec<u8> {
    let mut out = Vec::with_capacity(512);
    let mut response = Object::open(&mut out);
    let mut json = Object::open(response.key("ExportDescription"));
    let request = &export.request;
    let started_ms = export.id.at_ms;
    let completed = match &export.ended {
        Some((_, ExportOutcome::Completed { items, billed_bytes, .. })) => {
            Some((*items, *billed_bytes))
        }
        Some((_, ExportOutcome::Failed(_))) | None => None,
    };
    if let Some((_, billed_bytes)) = completed {
        json.number("BilledSizeBytes", billed_bytes);
    }
    write_optional_text(&mut json, "ClientToken", request.token.as_deref());
    json.text("DestinationType", "S3");
    if let Some((ended_ms, _)) = export.ended {
        json.seconds("EndTime", ended_ms);
    }
    json.text("ExportArn", &export_arn(&context.region, export));
    json.text("ExportFormat", format(export).name());
    if completed.is_some() {
        json.text("ExportManifest", &layout(export).summary_key());
    }
    json.text("ExportStatus", status(export));
    match request.scope {
        ExportScope::Full { .. } => drop(json.seconds("ExportTime", exported_until_ms(export))),
        ExportScope::Incremental { .. } => drop(json.text("ExportType", type_name(export))),
    }
    if let Some((_, ExportOutcome::Failed(failure))) = &export.ended {
        json.text("FailureCode", &failure.code).text("FailureMessage", &failure.message);
    }
    if let Some(filter) = &request.filter {
        json.key("FilterSpecification").extend_from_slice(filter.as_bytes());
    }
    if let ExportScope::Incremental { from_ms, old_images, .. } = request.scope {
        let mut scope = Object::open(json.key("IncrementalExportSpecification"));
        scope.seconds("ExportFromTime", from_ms);
        scope.seconds("ExportToTime", exported_until_ms(export));
        scope.text("ExportViewType", view_name(old_images));
        scope.close();
    }
    if let Some((items, _)) = completed {
        json.number("ItemCount", items);
    }
    json.text("S3Bucket", &request.to.bucket);
    write_optional_text(&mut json, "S3BucketOwner", request.to.owner.as_deref());
    write_optional_text(&mut json, "S3Prefix", request.to.prefix.as_deref());
    json.text("S3SseAlgorithm", request.sse_algorithm.as_deref().unwrap_or(SSE_ALGORITHM));
    write_optional_text(&mut json, "S3SseKmsKeyId", request.sse_key.as_deref());
    json.seconds("StartTime", started_ms);
    json.text("TableArn", &table_arn(&context.region, &export.table_name));
    json.text("TableId", &table_id(export.table));
    json.close();
    response.close();
    out
}

fn write_optional_text(object: &mut Object<'_>, key: &str, value: Option<&str>) {
    if let Some(value) = value {
        object.text(key, value);
    }
}

/// Returns `TableId`.
pub fn table_id(id: TableId) -> String {
    uuid_of(id.0)
}

/// Converts the error of starting an export.
pub fn start_error(error: ChangeError, table_arn: &str) -> ApiError {
    match error {
        ChangeError::Region(Refusal::OtherParameters) => ApiError::ExportConflict(
            "Export conflict: Duplicate request detected with conflicting parameters".to_owned(),
        ),
        ChangeError::Region(Refusal::TableNotFound)
        | ChangeError::Backend(BackendError::ResourceNotFound) => {
            ApiError::TableNotFound(format!("Table not found: {table_arn}"))
        }
        ChangeError::Region(Refusal::LimitExceeded) => ApiError::LimitExceeded(
            "Limit exceeded: there are too many exports under way".to_owned(),
        ),
        error @ (ChangeError::Region(_)
        | ChangeError::Global(_)
        | ChangeError::ReplicaDeletionProtected(_)
        | ChangeError::RegionTooSmall { .. }
        | ChangeError::ReplicaUnreachable(_)
        | ChangeError::ReplicationPaused(_)
        | ChangeError::Backend(_)) => errors::table_change_error(error, table_arn),
    }
}
