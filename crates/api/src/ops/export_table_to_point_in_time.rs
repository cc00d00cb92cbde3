//! ExportTableToPointInTime.
//!
//! The checks run in DynamoDB's order, as far as that is known: the form of the request, the table,
//! the times of an incremental export, whether recovery is enabled, and the time of a full export.
//! Problems with the bucket are reported by the export job, not in this response.
//!
//! # Invariants
//!
//! - A time that is not archived yet is accepted, and the export waits for it.
//!
//! Tested below and by `exports.txt` and `exports_filtered.txt`.

use meridian_control::region::{
    ExportFormat, ExportRecord, ExportRequest, ExportScope, TOKEN_KEPT_MS, TableRecord,
};
use meridian_control::time::iso_label;
use meridian_wire::{ApiError, Fields};

use crate::backend::Backend;
use crate::backups::point_in_time;
use crate::backups::timestamps::timestamp_ms;
use crate::errors::validation_error;
use crate::import_export::filter::ExportFilter;
use crate::import_export::jobs::{read_table_arn, take_encryption, take_location, take_token};
use crate::import_export::{echo, exports};
use crate::request::context::RequestContext;

/// The minimum and maximum period of an incremental export (AWS: 15 minutes, 24 hours).
const WINDOW_MS_MIN: u64 = 15 * 60 * 1000;
const WINDOW_MS_MAX: u64 = 24 * 3600 * 1000;
/// The largest `FilterSpecification` as JSON. DynamoDB allows 2 MB of values, but a log entry of several megabytes
/// can stall the region group.
const FILTER_BYTES_MAX: usize = 512 * 1024;

pub async fn run(
    backend: &dyn Backend,
    context: &RequestContext,
    mut fields: Fields,
) -> Result<Vec<u8>, ApiError> {
    let arn = fields.take_text("TableArn").unwrap_or_default();
    let now_ms = backend.now_ms();
    let scope = take_scope(&mut fields)?;
    let (filter, filter_json) = take_filter(&mut fields)?.unzip();
    let mut request = request(&mut fields, scope, filter_json)?;
    let name = read_table_arn(&arn)?;
    let not_found = || ApiError::TableNotFound(format!("Table not found: {arn}"));
    let table = point_in_time::find_table(backend, name).ok_or_else(not_found)?;
    filter.unwrap_or_default().bind(&table.definition.key)?;
    let scope_for_token =
        |token: &str| scope_for_token(backend.exports(None, None, usize::MAX), token, now_ms);
    let existing = request.token.as_deref().and_then(scope_for_token);
    request.scope = with_default_end(scope, existing, now_ms);
    // A retried request is not checked again, because its times may be out of range by now.
    if existing.is_none() {
        check(backend, &table, request.scope, now_ms).await?;
    }
    let begun = backend.begin_export(&table, request).await;
    let export = begun.map_err(|error| exports::start_error(error, &arn))?;
    Ok(exports::describe(context, &export))
}

/// The scope of the export that this token started, unless the token has expired. `Backend::begin_export` checks that
/// the two requests are identical.
fn scope_for_token(exports: Vec<ExportRecord>, token: &str, now_ms: u64) -> Option<ExportScope> {
    let matches_token = |export: &ExportRecord| {
        let ended = export.ended.as_ref();
        export.request.token.as_deref() == Some(token)
            && ended.is_none_or(|(at_ms, _)| now_ms <= at_ms.saturating_add(TOKEN_KEPT_MS))
    };
    exports.into_iter().find(matches_token).map(|export| export.request.scope)
}

/// Limits an incremental export without `ExportToTime` to the maximum period, if that period has passed. A retry keeps
/// the end of the original export, so that the two requests compare equal.
fn with_default_end(scope: ExportScope, existing: Option<ExportScope>, now_ms: u64) -> ExportScope {
    let ExportScope::Incremental { from_ms, to_ms: None, old_images } = scope else { return scope };
    let last_ms = from_ms.saturating_add(WINDOW_MS_MAX);
    let longest = ExportScope::Incremental { from_ms, to_ms: Some(last_ms), old_images };
    let is_longest = existing.map_or(last_ms < now_ms, |existing| existing == longest);
    if is_longest { longest } else { scope }
}

/// Takes `FilterSpecification`, and returns it both compiled and as it is stored.
fn take_filter(fields: &mut Fields) -> Result<Option<(ExportFilter, String)>, ApiError> {
    let Some(specification) = fields.take_fields("FilterSpecification") else { return Ok(None) };
    let filter = ExportFilter::parse(specification.clone())?;
    let json = echo::to_json(&specification);
    if json.len() > FILTER_BYTES_MAX {
        return Err(validation_error(format!(
            "Invalid Request: FilterSpecification exceeds {FILTER_BYTES_MAX} bytes of JSON"
        )));
    }
    Ok(Some((filter, json)))
}

fn request(
    fields: &mut Fields,
    scope: ExportScope,
    filter: Option<String>,
) -> Result<ExportRequest, ApiError> {
    let token = take_token(fields)?;
    let format = if fields.take_text("ExportFormat").as_deref() == Some("ION") {
        ExportFormat::Ion
    } else {
        ExportFormat::DynamoDbJson
    };
    let (sse_algorithm, sse_key) = take_encryption(fields)?;
    let to = take_location(fields, "S3Prefix", "s3Bucket")?;
    Ok(ExportRequest { token, to, sse_algorithm, sse_key, scope, format, filter })
}

/// Takes the export type and its times, without validating the times.
fn take_scope(fields: &mut Fields) -> Result<ExportScope, ApiError> {
    let at_ms = timestamp_ms(fields.take("ExportTime"));
    let specification = fields.take_fields("IncrementalExportSpecification");
    let kind = fields.take_text("ExportType");
    let request = |text| Err(validation_error(format!("Invalid Request: {text}")));
    match (kind.as_deref(), specification) {
        (None, None) | (Some("FULL_EXPORT"), None) => Ok(ExportScope::Full { at_ms }),
        (None, Some(_)) => request(
            "Export Type expected to be Incremental Export when incremental export specification \
             is provided",
        ),
        (Some("FULL_EXPORT"), Some(_)) => request(
            "When Export Type is Full Export , Incremental Export Specification should not be \
             provided",
        ),
        (Some(_), None) => request(
            "Incremental Export Specification expected when export type is set as Incremental \
             Export",
        ),
        (Some(_), Some(mut specification)) => {
            let Some(from_ms) = timestamp_ms(specification.take("ExportFromTime")) else {
                return request(
                    "ExportFromTime must be provided in IncrementalExportSpecification",
                );
            };
            let to_ms = timestamp_ms(specification.take("ExportToTime"));
            let view = specification.take_text("ExportViewType");
            let old_images = view.as_deref() != Some("NEW_IMAGE");
            Ok(ExportScope::Incremental { from_ms, to_ms, old_images })
        }
    }
}

/// Truncates a time to seconds, the precision of requests and responses.
fn whole_seconds(ms: u64) -> u64 {
    ms / 1000
}

/// Checks that the requested times can be exported.
async fn check(
    backend: &dyn Backend,
    table: &TableRecord,
    scope: ExportScope,
    now_ms: u64,
) -> Result<(), ApiError> {
    if let ExportScope::Incremental { from_ms, to_ms, .. } = scope {
        check_window(table, from_ms, to_ms, now_ms)?;
    }
    let recovery = table.own.recovery.ok_or_else(|| {
        ApiError::PointInTimeRecoveryUnavailable(format!(
            "Point in time recovery is not enabled for table '{}'",
            table.name
        ))
    })?;
    if !backend.is_complete(table).await {
        return Err(ApiError::PointInTimeRecoveryUnavailable(format!(
            "The replica of table '{}' in this region is still being backfilled",
            table.name
        )));
    }
    check_unambiguous(backend, table, scope, now_ms).await?;
    let requested_ms = match scope {
        ExportScope::Full { at_ms: None } => return Ok(()),
        ExportScope::Full { at_ms: Some(at_ms) } => at_ms,
        ExportScope::Incremental { from_ms, .. } => from_ms,
    };
    if requested_ms > now_ms || whole_seconds(requested_ms) < whole_seconds(recovery.since_ms) {
        return Err(invalid_time_error("Export Time is invalid"));
    }
    let window = point_in_time::restorable_window(backend, table, recovery, None)
        .await?
        .ok_or_else(time_unavailable_error)?;
    if whole_seconds(requested_ms) < whole_seconds(window.earliest_ms) {
        return Err(time_unavailable_error());
    }
    Ok(())
}

/// Refuses times that a clock step has made ambiguous.
async fn check_unambiguous(
    backend: &dyn Backend,
    table: &TableRecord,
    scope: ExportScope,
    now_ms: u64,
) -> Result<(), ApiError> {
    let times_ms = match scope {
        ExportScope::Full { at_ms } => vec![at_ms.unwrap_or(now_ms)],
        ExportScope::Incremental { from_ms, to_ms, .. } => vec![from_ms, to_ms.unwrap_or(now_ms)],
    };
    for at_ms in times_ms {
        // If the archive cannot be read now, the export job performs this check later.
        if let Ok(Some(period)) = backend.ambiguous_period(None, table.id, at_ms).await {
            return Err(invalid_time_error(format!("Export Time is invalid: {period}")));
        }
    }
    Ok(())
}

fn check_window(
    table: &TableRecord,
    from_ms: u64,
    to_ms: Option<u64>,
    now_ms: u64,
) -> Result<(), ApiError> {
    if whole_seconds(from_ms) < whole_seconds(table.created_ms) {
        return Err(invalid_time_error(format!(
            "Incremental export period from time cannot be less than the table creation time : {}",
            date(from_ms)
        )));
    }
    if let Some(late) = to_ms.filter(|to_ms| *to_ms > now_ms) {
        return Err(invalid_time_error(format!(
            "Incremental export period to time cannot be greater than the current time : {}",
            date(late)
        )));
    }
    let length = to_ms.unwrap_or(now_ms).saturating_sub(from_ms);
    let difference = "Difference between export period from time and export period to time is";
    if length < WINDOW_MS_MIN {
        return Err(invalid_time_error(format!("{difference} less than 15 minutes")));
    }
    if length > WINDOW_MS_MAX {
        return Err(invalid_time_error(format!("{difference} greater than 24 hours")));
    }
    Ok(())
}

fn invalid_time_error(text: impl Into<String>) -> ApiError {
    ApiError::InvalidExportTime(text.into())
}

fn time_unavailable_error() -> ApiError {
    invalid_time_error("Point in Time Recovery is not available for specified export time")
}

/// Formats a time like `2015-05-20T23:46:10Z`.
fn date(ms: u64) -> String {
    let label = iso_label(ms);
    format!("{}Z", label.split_once('.').map_or(label.as_str(), |(seconds, _)| seconds))
}

#[cfg(test)]
mod tests {
    use meridian_base::TableId;
    use meridian_control::region::{BucketLocation, ExportOutcome, JobId};

    use super::*;
    use crate::tests::table;

    const HOUR_MS: u64 = 3600 * 1000;
    const DAY_MS: u64 = 24 * HOUR_MS;
    const MADE_MS: u64 = 1_770_000_000_123;
    const NOW_MS: u64 = MADE_MS + 2 * DAY_MS;

    #[test]
    fn an_incremental_export_is_of_a_quarter_of_an_hour_to_a_day() {
        let table = table(
            r#"{"TableName":"source","BillingMode":"PAY_PER_REQUEST",
                "KeySchema":[{"AttributeName":"a","KeyType":"HASH"}],
                "AttributeDefinitions":[{"AttributeName":"a","AttributeType":"S"}]}"#,
        );
        let message_of = |from_ms, to_ms| match check_window(&table, from_ms, to_ms, NOW_MS) {
            Ok(()) => String::new(),
            Err(ApiError::InvalidExportTime(text)) => text,
            Err(other) => panic!("{other:?}"),
        };
        let difference = "Difference between export period from time and export period to time is";
        for (from_ms, to_ms, text) in [
            (NOW_MS - DAY_MS, None, String::new()),
            (NOW_MS - DAY_MS, Some(NOW_MS - DAY_MS + 900_000), String::new()),
            (NOW_MS - DAY_MS - 1, None, format!("{difference} greater than 24 hours")),
            (NOW_MS - 899_999, None, format!("{difference} less than 15 minutes")),
            (
                MADE_MS - 1000,
                None,
                "Incremental export period from time cannot be less than the table creation time : \
                 2026-02-02T02:39:59Z"
                    .to_owned(),
            ),
            (
                NOW_MS - DAY_MS,
                Some(NOW_MS + 1000),
                "Incremental export period to time cannot be greater than the current time : \
                 2026-02-04T02:40:01Z"
                    .to_owned(),
            ),
        ] {
            assert_eq!(message_of(from_ms, to_ms), text);
        }
    }

    #[test]
    fn without_an_end_it_is_of_a_day_at_most_and_again_what_it_was() {
        let of = |from_ms, to_ms| ExportScope::Incremental { from_ms, to_ms, old_images: true };
        let from_ms = NOW_MS - DAY_MS - 1;
        assert_eq!(
            with_default_end(of(from_ms, None), None, NOW_MS),
            of(from_ms, Some(NOW_MS - 1))
        );
        assert_eq!(
            with_default_end(of(NOW_MS - DAY_MS, None), None, NOW_MS),
            of(NOW_MS - DAY_MS, None)
        );
        // When that one was begun, the day was not over.
        let existing = Some(of(from_ms, None));
        assert_eq!(with_default_end(of(from_ms, None), existing, NOW_MS), of(from_ms, None));
    }

    /// An export that is under way.
    fn begun(at_ms: u64) -> ExportRecord {
        let to = BucketLocation { bucket: "bucket".to_owned(), owner: None, prefix: None };
        let scope = ExportScope::Full { at_ms: None };
        let token = Some("nightly".to_owned());
        ExportRecord {
            id: JobId { at_ms, random: 0 },
            table: TableId(1),
            table_name: "source".to_owned(),
            request: ExportRequest {
                token,
                to,
                sse_algorithm: None,
                sse_key: None,
                scope,
                format: ExportFormat::DynamoDbJson,
                filter: None,
            },
            ended: None,
            files: Default::default(),
        }
    }

    #[test]
    fn a_token_counts_for_eight_hours_after_its_export() {
        let export = |at_ms: u64| ExportRecord {
            ended: Some((
                at_ms,
                ExportOutcome::Completed {
                    items: 0,
                    billed_bytes: 0,
                    last_ms: None,
                    complete_ms: None,
                },
            )),
            ..begun(at_ms)
        };
        let is_known = |at_ms| scope_for_token(vec![export(at_ms)], "nightly", NOW_MS).is_some();
        assert!(is_known(NOW_MS - 8 * HOUR_MS) && !is_known(NOW_MS - 8 * HOUR_MS - 1));
        assert!(scope_for_token(vec![begun(0)], "nightly", NOW_MS).is_some(), "it has not ended");
        assert!(scope_for_token(vec![begun(0)], "weekly", NOW_MS).is_none());
    }
}
