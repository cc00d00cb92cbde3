//! DescribeBulkOperation, ListBulkOperations and CancelBulkOperation.
//!
//! Tested by `bulk_put.txt` and `cluster_tests/backup/bulk_puts`.

use std::ops::Bound;

use meridian_control::region::{BulkRecord, JOBS_KEPT_MS, Refusal};
use meridian_control::shared::Shared;
use meridian_wire::arn::Arn;
use meridian_wire::json::{Array, Object};
use meridian_wire::{ApiError, Fields};

use crate::backend::{Backend, ChangeError};
use crate::errors::{self, validation_error};
use crate::import_export::bulk_puts;
use crate::import_export::jobs::{Kind, Page, check_account};
use crate::request::context::RequestContext;

pub fn describe(
    backend: &dyn Backend,
    context: &RequestContext,
    fields: Fields,
) -> Result<Vec<u8>, ApiError> {
    let record = find(backend, context, fields)?;
    Ok(bulk_puts::describe(&context.region, &record))
}

pub fn list(
    backend: &dyn Backend,
    context: &RequestContext,
    mut fields: Fields,
) -> Result<Vec<u8>, ApiError> {
    let page = Page::take(Kind::BulkOperation, &mut fields, "MaxResults")?;
    let all = backend.bulk_puts();
    let oldest_ms = backend.now_ms().saturating_sub(JOBS_KEPT_MS);
    let older = all.range((Bound::Unbounded, page.after.map_or(Bound::Unbounded, Bound::Excluded)));
    let found: Vec<_> =
        older.rev().take_while(|(id, _)| id.at_ms >= oldest_ms).take(page.limit + 1).collect();
    let mut out = Vec::new();
    let mut response = Object::open(&mut out);
    let mut summaries = Array::open(response.key("BulkOperationsSummaryList"));
    for (_, record) in found.iter().take(page.limit) {
        let mut summary = Object::open(summaries.element());
        bulk_puts::summarize(&mut summary, &context.region, record);
        summary.close();
    }
    summaries.close();
    if let Some((_, last)) = page.last(&found) {
        response.text("NextToken", &page.token(last.id));
    }
    response.close();
    Ok(out)
}

pub async fn cancel(
    backend: &dyn Backend,
    context: &RequestContext,
    fields: Fields,
) -> Result<Vec<u8>, ApiError> {
    let record = find(backend, context, fields)?;
    let arn = bulk_puts::arn(&context.region, record.id);
    let was_cancelled = || backend.bulk_puts().get(&record.id).is_some_and(|it| it.is_cancelled);
    let status = match backend.cancel_bulk_put(record.id).await {
        Ok(()) => "CANCELLING",
        // The retry of a request whose response was lost must not fail.
        Err(ChangeError::Region(Refusal::JobNotFound)) if was_cancelled() => "CANCELLED",
        Err(ChangeError::Region(Refusal::JobNotFound)) => {
            return Err(validation_error(format!(
                "The bulk operation has already ended and cannot be cancelled: {arn}"
            )));
        }
        Err(error) => return Err(errors::table_change_error(error, &record.request.table_name)),
    };
    let mut out = Vec::new();
    let mut response = Object::open(&mut out);
    response.text("BulkOperationArn", &arn).text("BulkOperationStatus", status);
    response.close();
    Ok(out)
}

fn find(
    backend: &dyn Backend,
    context: &RequestContext,
    mut fields: Fields,
) -> Result<Shared<BulkRecord>, ApiError> {
    let specified = fields.take_text("BulkOperationArn").unwrap_or_default();
    let malformed = || validation_error("Invalid Bulk operation ARN");
    let arn = Arn::parse(&specified).ok_or_else(malformed)?;
    let id = arn.resource.strip_prefix(bulk_puts::RESOURCE_PREFIX).ok_or_else(malformed)?;
    check_account(&arn)?;
    // Policies were evaluated for the ARN as given, so only the canonical ARN may find the
    // operation.
    let id = id.parse().ok().filter(|id| bulk_puts::arn(&context.region, id) == specified);
    let record = id.and_then(|id| backend.bulk_puts().get(&id).cloned());
    record.ok_or_else(|| Kind::BulkOperation.unknown_job_error(&specified))
}
