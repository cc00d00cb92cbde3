//! Turns errors of the lower layers into DynamoDB's errors.
//!
//! # Invariants
//!
//! - A request that may have been applied fails with InternalServerError (500: "may or may not have
//!   applied"). One that was certainly not applied fails with ServiceUnavailable or a throttling
//!   error. Both are retryable.
//!
//! Tested by the golden transcripts and `tests/errors.rs`.

use meridian_control::table::TableStatus;
use meridian_control::{global, region};
use meridian_expression::ExpressionError;
use meridian_model::KeyError;
use meridian_wire::{ApiError, Fault, ThrottlingReason};

use crate::backend::{BackendError, ChangeError, Exceeded};
use crate::policies::resource_policy;
use crate::tables::tags;
use meridian_routing::fencing::{Hold, Redirect};

/// The error of an item operation for an unknown table.
pub fn resource_not_found_error() -> ApiError {
    ApiError::ResourceNotFound("Requested resource not found".to_owned())
}

/// The error of a table operation for an unknown table.
pub fn table_not_found_error(table: &str) -> ApiError {
    ApiError::ResourceNotFound(format!("Requested resource not found: Table: {table} not found"))
}

/// Creates a `ValidationException`.
pub fn validation_error(text: impl Into<String>) -> ApiError {
    ApiError::Validation(text.into())
}

/// Creates a `ValidationException` with DynamoDB's usual prefix for an invalid parameter.
pub fn invalid_parameter_error(text: impl std::fmt::Display) -> ApiError {
    validation_error(format!("One or more parameter values were invalid: {text}"))
}

/// Adds the prefix that PutItem, UpdateItem and DeleteItem have used for request validation errors since mid-2026.
pub fn with_validation_prefix<T>(result: Result<T, ApiError>) -> Result<T, ApiError> {
    result.map_err(|error| match error {
        ApiError::Validation(text) => {
            validation_error(format!("1 validation error detected: {text}"))
        }
        other => other,
    })
}

/// Converts an expression error to a `ValidationException`.
pub fn expression_error(error: ExpressionError) -> ApiError {
    validation_error(error.to_string())
}

/// Converts a key error to a `ValidationException`.
pub fn key_error(error: KeyError) -> ApiError {
    validation_error(error.to_string())
}

/// A validation error of one write or read. In a transaction, `Key` cancels the transaction, whereas `Request` rejects
/// the whole request.
#[derive(Debug, Clone, PartialEq)]
pub enum WriteFault {
    /// A key attribute of the table or an index is missing or has the wrong type. Contains the message.
    Key(String),
    Request(ApiError),
}

impl From<ApiError> for WriteFault {
    fn from(error: ApiError) -> Self {
        WriteFault::Request(error)
    }
}

impl From<KeyError> for WriteFault {
    fn from(error: KeyError) -> Self {
        match error {
            KeyError::Missing(_)
            | KeyError::Mismatch { .. }
            | KeyError::SchemaMismatch
            | KeyError::Vector(..) => WriteFault::Key(error.to_string()),
            KeyError::EmptyString(_)
            | KeyError::EmptyBinary(_)
            | KeyError::PartitionTooLong
            | KeyError::SortTooLong
            | KeyError::IndexTooLong { .. } => WriteFault::Request(key_error(error)),
        }
    }
}

impl From<WriteFault> for ApiError {
    fn from(fault: WriteFault) -> Self {
        match fault {
            WriteFault::Key(text) => validation_error(text),
            WriteFault::Request(error) => error,
        }
    }
}

/// The error of a request, with the action that a router must take.
#[derive(Debug, Clone, PartialEq)]
pub struct RequestError {
    /// The response to the client.
    pub error: ApiError,
    /// Set only if the request had no effect.
    pub hold: Option<Hold>,
    /// Set only if the request had no effect.
    pub redirect: Option<Redirect>,
}

impl RequestError {
    /// Adds the hold of any part of a batch, provided that the error reports that no part was applied.
    pub(crate) fn with_hold(self, hold: Option<Hold>) -> Self {
        let had_no_effect = self.error.row().fault == Fault::ServerUnavailable;
        if had_no_effect { RequestError { hold: hold.or(self.hold), ..self } } else { self }
    }
}

impl From<ApiError> for RequestError {
    fn from(error: ApiError) -> Self {
        RequestError { error, hold: None, redirect: None }
    }
}

impl From<WriteFault> for RequestError {
    fn from(fault: WriteFault) -> Self {
        ApiError::from(fault).into()
    }
}

impl From<BackendError> for RequestError {
    fn from(error: BackendError) -> Self {
        let hold = error.hold();
        let redirect = match &error {
            BackendError::Redirect(redirect) => Some(redirect.clone()),
            _ => None,
        };
        RequestError { error: backend_error(error), hold, redirect }
    }
}

fn backfilling_error(advice: &str) -> ApiError {
    ApiError::ServiceUnavailable(format!(
        "This region's replica of the table is still being backfilled. Nothing was applied: try again{advice}."
    ))
}

/// Converts the backend error of an item request.
pub fn backend_error(error: BackendError) -> ApiError {
    match error {
        BackendError::Unavailable { maybe_applied: true }
        | BackendError::Timeout
        | BackendError::Internal => ApiError::InternalServerError,
        BackendError::Unavailable { maybe_applied: false } | BackendError::Hold(_) => ApiError::ServiceUnavailable(
            "The service is currently unavailable. Nothing was applied: try again.".to_owned(),
        ),
        BackendError::ShortOfDisk => ApiError::ServiceUnavailable(
            "A node that would store the data is short of disk space. Nothing was written: try again when space has \
             been freed; `meridian status` names the node."
                .to_owned(),
        ),
        BackendError::ArchiveUnreadable(reason) => ApiError::ServiceUnavailable(format!(
            "The archive cannot be read: {reason}. Nothing was applied: try again, or see `meridian admin status`."
        )),
        BackendError::NoQuorum => ApiError::NoQuorum(
            "This region reaches no majority of the replicas of this strongly consistent table. Nothing was \
             applied: try again, or use another region."
                .to_owned(),
        ),
        BackendError::WriteRegion { table, region, is_divided: false } => {
            ApiError::ServiceUnavailable(format!(
                "The write region of table {table} is {region}, and transactions are not forwarded. Nothing was \
                 applied: send the request to that region, or through a router."
            ))
        }
        BackendError::WriteRegion { table, region, is_divided: true } => validation_error(format!(
            "The write region of table {table} is {region}, and another table of the transaction is served \
             elsewhere. Give them one write region with `meridian admin table move`."
        )),
        BackendError::IncompatibleTables(reason) => validation_error(reason),
        BackendError::Incomplete => backfilling_error(", or use a region whose replica is ACTIVE"),
        BackendError::Redirect(Redirect { region, .. }) => {
            backfilling_error(&format!(" later, or send the request to {region} or through a router"))
        }
        BackendError::RpoLimit => ApiError::RpoLimitReached(
            "The table's RPO limit is reached: no other region has acknowledged this region's writes recently \
             enough. Nothing was written: try again, or write in another region."
                .to_owned(),
        ),
        BackendError::Throttled => ApiError::ProvisionedThroughputExceeded(
            "The level of configured provisioned throughput for the table was exceeded. Consider \
             increasing your provisioning level with the UpdateTable API."
                .to_owned(),
            Vec::new(),
        ),
        BackendError::Overloaded => overloaded_error(),
        BackendError::Exceeded(limit) => throughput_exceeded_error(&limit),
        BackendError::ResourceNotFound => resource_not_found_error(),
    }
}

/// The refusal of a request for which a node or a router has no capacity.
pub fn overloaded_error() -> ApiError {
    let message = "The database has more requests than it can serve. Nothing was applied: try again with backoff.";
    ApiError::Throttling(message.to_owned(), Vec::new())
}

/// The error for an exceeded throughput limit.
fn throughput_exceeded_error(limit: &Exceeded) -> ApiError {
    let part = if limit.of_index { "Index" } else { "Table" };
    let access = if limit.of_writes { "Write" } else { "Read" };
    let kind = if limit.on_demand { "MaxOnDemandThroughput" } else { "ProvisionedThroughput" };
    let reason = ThrottlingReason {
        reason: format!("{part}{access}{kind}Exceeded"),
        resource: limit.resource.clone(),
    };
    let text = throughput_exceeded_message(limit).to_owned();
    if limit.on_demand {
        ApiError::Throttling(text, vec![reason])
    } else {
        ApiError::ProvisionedThroughputExceeded(text, vec![reason])
    }
}

/// The message for an exceeded throughput limit.
pub fn throughput_exceeded_message(limit: &Exceeded) -> &'static str {
    if limit.on_demand {
        "Throughput exceeds the maximum OnDemandThroughput configured on table or index"
    } else if limit.of_index {
        "The level of configured provisioned throughput for one or more global secondary indexes of \
         the table was exceeded. Consider increasing your provisioning level for the \
         under-provisioned global secondary indexes with the UpdateTable API"
    } else {
        "The level of configured provisioned throughput for the table was exceeded. Consider \
         increasing your provisioning level with the UpdateTable API."
    }
}

/// Converts the error of a table change.
pub fn table_change_error(error: ChangeError, table: &str) -> ApiError {
    match error {
        ChangeError::Region(refusal) => region_refusal_error(refusal, table),
        ChangeError::Global(refusal) => global_refusal_error(refusal, table),
        ChangeError::ReplicaDeletionProtected(region) => validation_error(format!(
            "Cannot delete table {table} in region {region} because it has deletion protection \
             enabled. Disable deletion protection first."
        )),
        ChangeError::ReplicaUnreachable(region) => resource_in_use_error(&format!(
            "The replica of table {table} in region {region} does not answer. Try again when it does; if \
             that region is lost, have it marked so, then delete its replica first. If it will not return, run \
             `meridian admin region remove {region}`."
        )),
        ChangeError::ReplicationPaused(reason) => resource_in_use_error(&format!(
            "The replica of table {table} cannot be removed: {reason}."
        )),
        error @ ChangeError::RegionTooSmall { .. } => ApiError::LimitExceeded(format!(
            "Table {table} cannot become strongly consistent: {error}."
        )),
        ChangeError::Backend(BackendError::ResourceNotFound) => table_not_found_error(table),
        ChangeError::Backend(error) => backend_error(error),
    }
}

/// The error for a table whose status forbids a change.
pub fn table_status_error(status: TableStatus, table: &str) -> ApiError {
    let verb = match status {
        TableStatus::Creating => "created",
        TableStatus::Deleting => "deleted",
        TableStatus::Active | TableStatus::Updating => "updated",
    };
    resource_in_use_error(&format!("Table is being {verb}: {table}"))
}

/// The error for a table that is busy with an unspecified operation.
pub fn table_busy_error(table: &str) -> ApiError {
    resource_in_use_error(&format!("Table: {table} is being used."))
}

/// Creates a `ResourceInUseException` with the reason why a table cannot be changed.
pub fn resource_in_use_error(reason: &str) -> ApiError {
    ApiError::ResourceInUse(format!("Attempt to change a resource which is still in use: {reason}"))
}

fn region_refusal_error(refusal: region::Refusal, table: &str) -> ApiError {
    use region::Refusal;
    match refusal {
        Refusal::TableExists { .. } => {
            ApiError::ResourceInUse(format!("Table already exists: {table}"))
        }
        Refusal::TableNotFound => table_not_found_error(table),
        Refusal::InUse { status } => table_status_error(status, table),
        Refusal::LimitExceeded => too_many_tables_error(),
        Refusal::DeletionProtected => validation_error(
            "Resource cannot be deleted as it is currently protected against deletion. Disable \
             deletion protection first.",
        ),
        Refusal::Definition(_) => invalid_parameter_error(refusal),
        Refusal::BackupNotFound => ApiError::BackupNotFound("Backup not found".to_owned()),
        Refusal::BackupInUse => ApiError::BackupInUse("Backup is in use".to_owned()),
        Refusal::IndexBusy => concurrent_index_change_error(),
        Refusal::IndexUpdating => {
            resource_in_use_error(&format!("Index is being updated. Table: {table}"))
        }
        Refusal::IndexNotFound => resource_not_found_error(),
        Refusal::BulkPutRunning => {
            resource_in_use_error(&format!("A bulk operation is in progress. Table: {table}"))
        }
        Refusal::TooManyTags => tags::too_many_tags_error(),
        Refusal::OtherPolicy => resource_policy::not_found_error(table),
        Refusal::OtherParameters => validation_error(refusal.to_string()),
        // These refusals are internal to the node and the region group. The client can only retry.
        Refusal::NotInitialised
        | Refusal::StalePlacement
        | Refusal::StaleEpoch { .. }
        | Refusal::SplitBusy
        | Refusal::Stale
        | Refusal::InitialisedOtherwise
        | Refusal::Replayed
        | Refusal::PartitionNotFound
        | Refusal::JobNotFound
        | Refusal::SameTable
        | Refusal::Replicated
        | Refusal::NodeNotFound
        | Refusal::NodeRemoved
        | Refusal::NodeLostLog
        | Refusal::LastNode => unavailable_error(),
    }
}

fn global_refusal_error(refusal: global::Refusal, table: &str) -> ApiError {
    use global::Refusal;
    match refusal {
        Refusal::RegionNotFound => invalid_parameter_error("The requested region does not exist"),
        Refusal::TableExists { .. } => replica_exists_error(table),
        Refusal::TableNotFound | Refusal::ReplicaNotFound => validation_error(
            "Update global table operation failed because one or more replicas were not part of \
             the global table.",
        ),
        Refusal::ReplicaInUse { .. } => ApiError::ResourceInUse(format!(
            "Attempt to change a resource which is still in use: Table is being updated: {table}"
        )),
        Refusal::Partial => {
            validation_error(format!("Cannot change the replicas of table {table}: {refusal}."))
        }
        Refusal::Strong => validation_error(format!(
            "The change is not possible for global tables with MultiRegionConsistency set to STRONG. \
             Table: {table}"
        )),
        Refusal::UnfinishedConversion { .. } => {
            resource_in_use_error(&format!("Table {table} cannot return to one region: {refusal}."))
        }
        Refusal::LastReplica => invalid_parameter_error("The last replica cannot be deleted"),
        Refusal::LimitExceeded => too_many_tables_error(),
        Refusal::Definition(_)
        | Refusal::KeysChanged
        | Refusal::Route(_)
        | Refusal::Witness { .. } => invalid_parameter_error(refusal),
        // These refusals are internal to the node and the global group. The client can only retry.
        Refusal::NotInitialised
        | Refusal::InitialisedOtherwise
        | Refusal::Replayed
        | Refusal::RegionExists
        | Refusal::StaleEpoch { .. }
        | Refusal::StaleVersion { .. }
        | Refusal::IllegalMove { .. }
        | Refusal::BadTarget
        | Refusal::LastRegion
        | Refusal::SelfReport
        | Refusal::NodeNotFound
        | Refusal::NodeRemoved
        | Refusal::NodeLostLog
        | Refusal::NodeElsewhere { .. }
        | Refusal::Unconfirmed { .. }
        | Refusal::StaleHandover
        | Refusal::StalePlan
        | Refusal::StaleTrigger
        | Refusal::StaleOperation
        | Refusal::Unconditional
        | Refusal::NodeTaken
        | Refusal::NotFinalized
        | Refusal::Identities(_) => unavailable_error(),
    }
}

/// The error for adding a region that already has a table with this name. The typo is DynamoDB's.
pub fn replica_exists_error(table: &str) -> ApiError {
    validation_error(format!(
        "Failed to create a the new replica of table with name: ‘{table}’ because one or more \
         replicas already existed as tables."
    ))
}

/// The error for a table on which another index is being created or deleted.
pub fn concurrent_index_change_error() -> ApiError {
    ApiError::LimitExceeded(
        "Subscriber limit exceeded: Only 1 online index can be created or deleted simultaneously \
         per table"
            .to_owned(),
    )
}

fn too_many_tables_error() -> ApiError {
    ApiError::LimitExceeded(
        "Subscriber limit exceeded: There is a limit of 2500 tables per subscriber".to_owned(),
    )
}

fn unavailable_error() -> ApiError {
    ApiError::ServiceUnavailable(
        "The change could not be made now. Nothing was applied: try again.".to_owned(),
    )
}

/// Converts the error of a key condition that does not match the key schema. An invalid key value is attributed to the
/// `KeyConditionExpression`, if the request has one.
pub fn key_condition_error(error: ExpressionError, by_expression: bool) -> ApiError {
    match error {
        ExpressionError::Key(error) if by_expression => {
            validation_error(format!("Invalid KeyConditionExpression: {error}"))
        }
        other => expression_error(other),
    }
}
