//! Dispatches a target and a body to an operation, with one match arm per operation.
//!
//! # Invariants
//!
//! - Types are checked before constraints, both before the operation sees anything.
//! - Authorization is checked next, before any operation starts.
//! - The node's catalog catches up with the region before a request about tables is answered, and before an item request
//!   is refused for a missing resource. Descriptions therefore never go back while the region group has a quorum.
//! - Every DynamoDB operation is recognized. Unimplemented ones return an error that says so.

use std::collections::BTreeSet;

use meridian_base::boxed;
use meridian_wire::{ApiError, Fields, Operation, read_request};

use crate::access::Sender;
use crate::backend::Backend;
use crate::errors::RequestError;
use crate::request::context::RequestContext;
use crate::request::{long_work, subjects};
use crate::tables::table_lookup;
use crate::{access, ops};
use meridian_routing::fencing::Tokens;

/// Handles a request for the operation in its `X-Amz-Target` header. `sender` is `None` if no access keys are
/// configured, and every request is then allowed. `resources` receives the names of the resources that the request
/// refers to, even if the request fails.
pub async fn handle(
    backend: &dyn Backend,
    context: &RequestContext,
    sender: Option<&Sender>,
    target: &str,
    body: &[u8],
    resources: Option<&mut BTreeSet<String>>,
) -> Result<Vec<u8>, ApiError> {
    let result = handle_with_tokens(backend, context, sender, target, body, resources, None).await;
    result.map_err(|failure| failure.error)
}

/// As [`handle`], for a sender that may be a router. Only a request with fencing tokens is held or redirected.
pub async fn handle_with_tokens(
    backend: &dyn Backend,
    context: &RequestContext,
    sender: Option<&Sender>,
    target: &str,
    body: &[u8],
    mut resources: Option<&mut BTreeSet<String>>,
    fencing_tokens: Option<&Tokens>,
) -> Result<Vec<u8>, RequestError> {
    let operation = Operation::from_target(target).ok_or(ApiError::UnknownOperation)?;
    let mut has_caught_up = reads_catalog(operation);
    if has_caught_up && backend.out_of_service().is_none() {
        // Without a quorum, the node responds from its own state.
        let _ = backend.catch_up().await;
    }
    loop {
        let result =
            attempt(backend, context, sender, operation, body, resources.take(), fencing_tokens)
                .await;
        let needs_fresh_catalog =
            !has_caught_up && result.as_ref().is_err_and(|failure| may_be_stale(&failure.error));
        if !needs_fresh_catalog || backend.catch_up().await.is_err() {
            return result.map_err(|failure| match fencing_tokens {
                Some(_) => failure,
                None => failure.error.into(),
            });
        }
        has_caught_up = true;
    }
}

/// Whether the catalog must be refreshed before an operation. DescribeEndpoints is exempt because
/// SDKs call it before item requests, which never wait for the region group.
fn reads_catalog(operation: Operation) -> bool {
    !operation.is_data_plane()
        && !matches!(operation, Operation::DescribeEndpoints | Operation::DescribeLimits)
}

/// Whether an error reports a missing resource that another node may already have reported as ready. SDKs retry none of
/// these errors.
fn may_be_stale(error: &ApiError) -> bool {
    matches!(
        error,
        ApiError::ResourceNotFound(_)
            | ApiError::TableNotFound(_)
            | ApiError::IndexNotFound(_)
            | ApiError::IndexNotReadable(_)
            | ApiError::BackupNotFound(_)
            | ApiError::ExportNotFound(_)
            | ApiError::ImportNotFound(_)
            | ApiError::PolicyNotFound(_)
    )
}

async fn attempt(
    backend: &dyn Backend,
    context: &RequestContext,
    sender: Option<&Sender>,
    operation: Operation,
    body: &[u8],
    resources: Option<&mut BTreeSet<String>>,
    fencing_tokens: Option<&Tokens>,
) -> Result<Vec<u8>, RequestError> {
    if let Some(reason) = backend.out_of_service() {
        return Err(ApiError::ServiceUnavailable(reason).into());
    }
    let fields = long_work::parse(backend, body.len(), || read_request(operation, body)).await?;
    if let Some(resources) = resources {
        subjects::add(resources, &fields);
    }
    if let Some(reason) = backend.unconfirmed_catalog_reason()
        && !subjects::are_tables_known(backend, operation, &fields)
    {
        return Err(ApiError::ServiceUnavailable(reason).into());
    }
    table_lookup::check_regions(backend, &fields)?;
    access::check(backend, context, sender, operation, &fields, fencing_tokens)?;
    if backend.lacks_policies() {
        subjects::check_policies_known(backend, context, operation, &fields)?;
    }
    // Every request initializes and copies this future, so only the most frequent operations are part of it.
    match operation {
        Operation::GetItem => ops::get_item::run(backend, fields, fencing_tokens).await,
        Operation::PutItem => ops::put_item::run(backend, fields, fencing_tokens).await,
        _ => run(backend, context, sender, operation, fields, fencing_tokens).await,
    }
}

#[boxed]
async fn run(
    backend: &dyn Backend,
    context: &RequestContext,
    sender: Option<&Sender>,
    operation: Operation,
    fields: Fields,
    fencing_tokens: Option<&Tokens>,
) -> Result<Vec<u8>, RequestError> {
    // The operations that read or write items return early, because only their errors can have a hold or a redirect.
    let result = match operation {
        Operation::BatchExecuteStatement => {
            return ops::batch_execute_statement::run(backend, fields, fencing_tokens).await;
        }
        Operation::BatchGetItem => {
            return ops::batch_get_item::run(backend, fields, fencing_tokens).await;
        }
        Operation::BatchWriteItem => {
            return ops::batch_write_item::run(backend, fields, fencing_tokens).await;
        }
        Operation::CreateBackup => ops::create_backup::run(backend, context, fields).await,
        Operation::DeleteBackup => ops::delete_backup::run(backend, context, sender, fields).await,
        Operation::DescribeBackup => {
            ops::describe_backup::run(backend, context, sender, fields).await
        }
        Operation::ListBackups => ops::list_backups::run(backend, context, fields).await,
        Operation::CreateGlobalTable => {
            ops::create_global_table::run(backend, context, fields).await
        }
        Operation::CreateTable => ops::create_table::run(backend, context, fields).await,
        Operation::DeleteItem => {
            return ops::delete_item::run(backend, fields, fencing_tokens).await;
        }
        Operation::DeleteResourcePolicy => ops::delete_resource_policy::run(backend, fields).await,
        Operation::DeleteTable => ops::delete_table::run(backend, context, fields).await,
        Operation::DescribeContinuousBackups => {
            ops::describe_continuous_backups::run(backend, fields).await
        }
        Operation::DescribeContributorInsights => {
            ops::describe_contributor_insights::run(backend, fields)
        }
        Operation::DescribeEndpoints => Ok(ops::describe_endpoints::run(context)),
        Operation::DescribeGlobalTable => ops::describe_global_table::run(backend, context, fields),
        Operation::DescribeGlobalTableSettings => {
            ops::describe_global_table_settings::run(backend, context, fields)
        }
        Operation::DisableKinesisStreamingDestination => {
            ops::kinesis_streaming_destination::disable(backend, fields).await
        }
        Operation::EnableKinesisStreamingDestination => {
            ops::kinesis_streaming_destination::enable(backend, fields).await
        }
        Operation::UpdateKinesisStreamingDestination => {
            ops::kinesis_streaming_destination::update(backend, fields).await
        }
        Operation::DescribeKinesisStreamingDestination => {
            ops::kinesis_streaming_destination::describe(backend, fields)
        }
        Operation::DescribeTableReplicaAutoScaling => {
            ops::describe_table_replica_auto_scaling::run(backend, context, fields)
        }
        Operation::ListGlobalTables => Ok(ops::list_global_tables::run(backend, fields)),
        Operation::UpdateGlobalTable => {
            ops::update_global_table::run(backend, context, fields).await
        }
        Operation::UpdateGlobalTableSettings => {
            ops::update_global_table_settings::run(backend, context, fields).await
        }
        Operation::DescribeLimits => Ok(ops::describe_limits::run()),
        Operation::DescribeTable => ops::describe_table::run(backend, context, fields).await,
        Operation::DescribeTimeToLive => ops::describe_time_to_live::run(backend, fields),
        Operation::ExecuteStatement => {
            return ops::execute_statement::run(backend, fields, fencing_tokens).await;
        }
        Operation::GetItem => return ops::get_item::run(backend, fields, fencing_tokens).await,
        Operation::GetResourcePolicy => ops::get_resource_policy::run(backend, fields),
        Operation::ListContributorInsights => ops::list_contributor_insights::run(backend, fields),
        Operation::ListTables => Ok(ops::list_tables::run(backend, fields)),
        Operation::ListTagsOfResource => ops::list_tags_of_resource::run(backend, fields),
        Operation::PutItem => return ops::put_item::run(backend, fields, fencing_tokens).await,
        Operation::ProbeTable => {
            return ops::probe_table::run(backend, fields, fencing_tokens).await;
        }
        Operation::PutResourcePolicy => ops::put_resource_policy::run(backend, fields).await,
        Operation::Query => return ops::query::run(backend, fields, fencing_tokens).await,
        Operation::RestoreTableFromBackup => {
            ops::restore_table_from_backup::run(backend, context, sender, fields).await
        }
        Operation::RestoreTableToPointInTime => {
            ops::restore_table_to_point_in_time::run(backend, context, fields).await
        }
        Operation::Scan => return ops::scan::run(backend, fields, fencing_tokens).await,
        Operation::SearchVectors => {
            return ops::search_vectors::run(backend, fields, fencing_tokens).await;
        }
        Operation::TagResource => ops::tag_resource::run(backend, fields).await,
        Operation::ExecuteTransaction => {
            return ops::execute_transaction::run(backend, fields, fencing_tokens).await;
        }
        Operation::TransactGetItems => {
            return ops::transact_get_items::run(backend, fields, fencing_tokens).await;
        }
        Operation::TransactWriteItems => {
            return ops::transact_write_items::run(backend, fields, fencing_tokens).await;
        }
        Operation::DescribeStream => ops::describe_stream::run(backend, context, fields).await,
        Operation::GetRecords => ops::get_records::run(backend, context, fields).await,
        Operation::GetShardIterator => ops::get_shard_iterator::run(backend, context, fields).await,
        Operation::ListStreams => ops::list_streams::run(backend, context, fields),
        Operation::UntagResource => ops::untag_resource::run(backend, fields).await,
        Operation::UpdateContinuousBackups => {
            ops::update_continuous_backups::run(backend, fields).await
        }
        Operation::UpdateContributorInsights => {
            ops::update_contributor_insights::run(backend, fields).await
        }
        Operation::UpdateItem => {
            return ops::update_item::run(backend, fields, fencing_tokens).await;
        }
        Operation::UpdateTable => {
            return ops::update_table::run(backend, context, fields).await;
        }
        Operation::UpdateTableReplicaAutoScaling => {
            ops::update_table_replica_auto_scaling::run(backend, context, fields).await
        }
        Operation::UpdateTimeToLive => ops::update_time_to_live::run(backend, fields).await,
        Operation::StartBulkPutItems => {
            ops::start_bulk_put_items::run(backend, context, sender, fields).await
        }
        Operation::CancelBulkOperation => {
            ops::bulk_operations::cancel(backend, context, fields).await
        }
        Operation::DescribeBulkOperation => {
            ops::bulk_operations::describe(backend, context, fields)
        }
        Operation::ListBulkOperations => ops::bulk_operations::list(backend, context, fields),
        Operation::DescribeExport => ops::describe_export::run(backend, context, fields),
        Operation::DescribeImport => ops::describe_import::run(backend, context, fields),
        Operation::ExportTableToPointInTime => {
            ops::export_table_to_point_in_time::run(backend, context, fields).await
        }
        Operation::ImportTable => ops::import_table::run(backend, context, fields).await,
        Operation::ListExports => ops::list_exports::run(backend, context, fields),
        Operation::ListImports => ops::list_imports::run(backend, context, fields),
    };
    Ok(result?)
}
