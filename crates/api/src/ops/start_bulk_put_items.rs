//! StartBulkPutItems.
//!
//! Problems with the buckets or their contents are reported by the operation, not in this response.
//!
//! Tested by `bulk_put.txt` and `cluster_tests/backup/bulk_puts`.

use meridian_control::region::{
    BULK_PUTS_MAX, BulkCaller, BulkOutput, BulkRequest, ImportFormat, Refusal,
};
use meridian_wire::{ApiError, Fields, Node};

use crate::access::Sender;
use crate::backend::{Backend, ChangeError};
use crate::errors::{self, resource_in_use_error, validation_error};
use crate::import_export::jobs::{take_encryption, take_location, take_token};
use crate::import_export::{bulk_puts, imports};
use crate::request::context::RequestContext;
use crate::tables::table_lookup;

pub async fn run(
    backend: &dyn Backend,
    context: &RequestContext,
    sender: Option<&Sender>,
    fields: Fields,
) -> Result<Vec<u8>, ApiError> {
    let request = parse_request(fields)?;
    let caller = sender.map(|sender| BulkCaller {
        access_key: sender.access_key.clone(),
        address: sender.address,
        is_encrypted: sender.is_encrypted,
        require_s3_permissions: context.require_s3_permissions,
    });
    let table = request.table_name.clone();
    if request.is_accelerated
        && backend.table(&table).is_some_and(|it| it.definition.vector_indexes().next().is_some())
    {
        return Err(validation_error(
            "Invalid Request: A table with a vector index cannot use the PerformanceTier ACCELERATED",
        ));
    }
    let started = backend.start_bulk_put(request, caller).await;
    let record = started.map_err(|error| start_error(error, &table))?;
    Ok(bulk_puts::describe(&context.region, &record))
}

fn parse_request(mut fields: Fields) -> Result<BulkRequest, ApiError> {
    let mut required =
        |name| fields.take_fields(name).expect("the member is required by the constraints");
    let mut input = required("InputS3Configuration");
    let stated_output = required("OutputS3Configuration");
    Ok(BulkRequest {
        token: take_token(&mut fields)?,
        table_name: table_lookup::take_name(&mut fields),
        input: take_location(&mut input, "S3KeyPrefix", "inputS3Configuration.s3Bucket")?,
        format: match input.take_text("InputFormat").as_deref() {
            Some("ION") => ImportFormat::Ion,
            Some(_) | None => ImportFormat::DynamoDbJson,
        },
        compression: imports::take_compression(&mut input),
        output: parse_output(stated_output)?,
        write_units_per_s_max: fields
            .take_number("MaxWriteRequestUnits")
            .and_then(|units| u64::try_from(units).ok()),
        is_accelerated: fields.take_text("PerformanceTier").as_deref() == Some("ACCELERATED"),
    })
}

fn parse_output(mut fields: Fields) -> Result<BulkOutput, ApiError> {
    let types = fields.take_list("OutputType").unwrap_or_default();
    let types: Vec<String> = types.into_iter().map(Node::into_text).collect();
    let place = if fields.has("S3Bucket") {
        Some(take_location(&mut fields, "S3KeyPrefix", "outputS3Configuration.s3Bucket")?)
    } else if types.is_empty() && fields.present_names().next().is_none() {
        None
    } else {
        return Err(validation_error(
            "Invalid Request: OutputS3Configuration requires S3Bucket, unless it has only an empty OutputType",
        ));
    };
    let (sse_algorithm, sse_key) = take_encryption(&mut fields)?;
    Ok(BulkOutput {
        place,
        sse_algorithm,
        sse_key,
        reports_errors: types.iter().any(|name| name == "ERROR"),
        reports_condition_failures: types.iter().any(|name| name == "CONDITION_CHECK_FAILURE"),
    })
}

fn start_error(error: ChangeError, table: &str) -> ApiError {
    match error {
        ChangeError::Region(Refusal::OtherParameters) => ApiError::IdempotentParameterMismatch(
            "The ClientToken was already used for a bulk operation with different parameters"
                .to_owned(),
        ),
        ChangeError::Region(Refusal::LimitExceeded) => ApiError::LimitExceeded(format!(
            "Limit exceeded: at most {BULK_PUTS_MAX} bulk operations can be in progress in a region"
        )),
        ChangeError::Region(Refusal::IndexBusy) => {
            resource_in_use_error(&format!("An index is being created. Table: {table}"))
        }
        other => errors::table_change_error(other, table),
    }
}
