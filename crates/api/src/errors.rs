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
use meridian_wire::{ApiError, ThrottlingReason};

use crate::backend::{BackendError, ChangeError, Exceeded};
use crate::policies::resource_policy;
use crate::tables::tags;

/// Says that an item operation found no table.
pub fn not_found() -> ApiError {
    ApiError::ResourceNotFound("Requested resource not found".to_owned())
}

/// Says that a table operation found no table.
pub fn table_not_found(table: &str) -> ApiError {
    ApiError::ResourceNotFound(format!("Requested resource not found: Table: {table} not found"))
}

/// Says that the request's content is wrong.
pub fn invalid(text: impl Into<String>) -> ApiError {
    ApiError::Validation(text.into())
}

/// Says which parameter value is wrong, in the service's usual frame.
pub fn invalid_parameter(text: impl std::fmt::Display) -> ApiError {
    invalid(format!("One or more parameter values were invalid: {text}"))
}

/// Puts a refusal into the frame in which PutItem, UpdateItem and DeleteItem tell what is wrong
/// with the request itself, since mid-2026.
pub fn enveloped<T>(result: Result<T, ApiError>) -> Result<T, ApiError> {
    result.map_err(|error| match error {
        ApiError::Validation(text) => invalid(format!("1 validation error detected: {text}")),
        other => other,
    })
}

/// Words a refused expression.
pub fn expression(error: ExpressionError) -> ApiError {
    invalid(error.to_string())
}

/// Words a refused key.
pub fn key(error: KeyError) -> ApiError {
    invalid(error.to_string())
}

/// What is wrong with a write, or with one read, itself. A transaction tells the two apart: the first cancels it, the
/// second refuses the whole request.
#[derive(Debug, Clone, PartialEq)]
pub enum WriteFault {
    /// A key of the table or of an index is missing or has another type; with the text.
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
            | KeyError::NotTheSchema
            | KeyError::Vector(..) => WriteFault::Key(error.to_string()),
            KeyError::EmptyString(_)
            | KeyError::EmptyBinary(_)
            | KeyError::PartitionTooLong
            | KeyError::SortTooLong
            | KeyError::IndexTooLong { .. } => WriteFault::Request(key(error)),
        }
    }
}

impl From<WriteFault> for ApiError {
    fn from(fault: WriteFault) -> Self {
        match fault {
            WriteFault::Key(text) => invalid(text),
            WriteFault::Request(error) => error,
        }
    }
}

/// Words an item request that was not answered.
pub fn backend(error: BackendError) -> ApiError {
    match error {
        BackendError::Unavailable { maybe_applied: true }
        | BackendError::Timeout
        | BackendError::Internal => ApiError::InternalServerError,
        BackendError::Unavailable { maybe_applied: false } => ApiError::ServiceUnavailable(
            "The service is currently unavailable. Nothing was applied: try again.".to_owned(),
        ),
        BackendError::ShortOfDisk => ApiError::ServiceUnavailable(
            "The node that leads this partition is short of disk. Nothing was written: try again."
                .to_owned(),
        ),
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
        BackendError::WriteRegion { table, region, is_divided: true } => invalid(format!(
            "The write region of table {table} is {region}, and another table of the transaction is served \
             elsewhere. Give them one write region with `meridian admin table move`."
        )),
        BackendError::Incomplete { region } => ApiError::ServiceUnavailable(format!(
            "This region's replica of the table is still being backfilled. Nothing was applied: try again{}.",
            region.map_or(", or use a region whose replica is ACTIVE".to_owned(), |region| {
                format!(" later, or send the request to {region} or through a router")
            })
        )),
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
        BackendError::Overloaded => ApiError::Throttling(
            "The database has more requests than it can serve. Nothing was applied: try again with backoff."
                .to_owned(),
            Vec::new(),
        ),
        BackendError::Exceeded(limit) => exceeded(&limit),
        BackendError::ResourceNotFound => not_found(),
    }
}

/// Says which limit of throughput was reached.
fn exceeded(limit: &Exceeded) -> ApiError {
    let part = if limit.of_index { "Index" } else { "Table" };
    let access = if limit.of_writes { "Write" } else { "Read" };
    let kind = if limit.on_demand { "MaxOnDemandThroughput" } else { "ProvisionedThroughput" };
    let reason = ThrottlingReason {
        reason: format!("{part}{access}{kind}Exceeded"),
        resource: limit.resource.clone(),
    };
    let text = exceeded_text(limit).to_owned();
    if limit.on_demand {
        ApiError::Throttling(text, vec![reason])
    } else {
        ApiError::ProvisionedThroughputExceeded(text, vec![reason])
    }
}

/// Words which limit of throughput was reached.
pub fn exceeded_text(limit: &Exceeded) -> &'static str {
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

/// Words a refused change of a table.
pub fn change(error: ChangeError, table: &str) -> ApiError {
    match error {
        ChangeError::Region(refusal) => by_region(refusal, table),
        ChangeError::Global(refusal) => by_global(refusal, table),
        ChangeError::ProtectedThere(region) => invalid(format!(
            "Cannot delete table {table} in region {region} because it has deletion protection \
             enabled. Disable deletion protection first."
        )),
        ChangeError::SilentThere(region) => still_in_use(&format!(
            "The replica of table {table} in region {region} does not answer. Try again when it does; if \
             that region is lost, have it marked so, then delete its replica first. If it will not return, run \
             `meridian admin region remove {region}`."
        )),
        ChangeError::ReplicationPaused(reason) => {
            still_in_use(&format!("The replica of table {table} cannot be removed: {reason}."))
        }
        ChangeError::Backend(BackendError::ResourceNotFound) => table_not_found(table),
        ChangeError::Backend(error) => backend(error),
    }
}

/// Words a status that forbids a change.
pub fn in_use(status: TableStatus, table: &str) -> ApiError {
    let doing = match status {
        TableStatus::Creating => "created",
        TableStatus::Deleting => "deleted",
        TableStatus::Active | TableStatus::Updating => "updated",
    };
    still_in_use(&format!("Table is being {doing}: {table}"))
}

/// Says that something is being done with a table that is not named.
pub fn being_used(table: &str) -> ApiError {
    still_in_use(&format!("Table: {table} is being used."))
}

/// Says what keeps a table from being changed.
pub fn still_in_use(why: &str) -> ApiError {
    ApiError::ResourceInUse(format!("Attempt to change a resource which is still in use: {why}"))
}

fn by_region(refusal: region::Refusal, table: &str) -> ApiError {
    use region::Refusal;
    match refusal {
        Refusal::TableExists { .. } => {
            ApiError::ResourceInUse(format!("Table already exists: {table}"))
        }
        Refusal::TableNotFound => table_not_found(table),
        Refusal::InUse { status } => in_use(status, table),
        Refusal::LimitExceeded => too_many(),
        Refusal::DeletionProtected => invalid(
            "Resource cannot be deleted as it is currently protected against deletion. Disable \
             deletion protection first.",
        ),
        Refusal::Definition(_) => invalid_parameter(refusal),
        Refusal::BackupNotFound => ApiError::BackupNotFound("Backup not found".to_owned()),
        Refusal::BackupInUse => ApiError::BackupInUse("Backup is in use".to_owned()),
        Refusal::IndexBusy => one_index_at_a_time(),
        Refusal::IndexUpdating => still_in_use(&format!("Index is being updated. Table: {table}")),
        Refusal::IndexNotFound => not_found(),
        Refusal::BulkPutRunning => {
            still_in_use(&format!("A bulk operation is in progress. Table: {table}"))
        }
        Refusal::TooManyTags => tags::too_many(),
        Refusal::OtherPolicy => resource_policy::not_found(table),
        Refusal::OtherParameters => invalid(refusal.to_string()),
        // These are between the node and its group: the client can only try again.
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
        | Refusal::LastNode => unavailable(),
    }
}

fn by_global(refusal: global::Refusal, table: &str) -> ApiError {
    use global::Refusal;
    match refusal {
        Refusal::RegionNotFound => invalid_parameter("The requested region does not exist"),
        Refusal::TableExists { .. } => replica_exists(table),
        Refusal::TableNotFound | Refusal::ReplicaNotFound => invalid(
            "Update global table operation failed because one or more replicas were not part of \
             the global table.",
        ),
        Refusal::ReplicaInUse { .. } => ApiError::ResourceInUse(format!(
            "Attempt to change a resource which is still in use: Table is being updated: {table}"
        )),
        Refusal::Partial => {
            invalid(format!("Cannot change the replicas of table {table}: {refusal}."))
        }
        Refusal::Strong => invalid(format!(
            "The change is not possible for global tables with MultiRegionConsistency set to STRONG. \
             Table: {table}"
        )),
        Refusal::LastReplica => invalid_parameter("The last replica cannot be deleted"),
        Refusal::LimitExceeded => too_many(),
        Refusal::Definition(_)
        | Refusal::KeysChanged
        | Refusal::Route(_)
        | Refusal::Witness { .. } => invalid_parameter(refusal),
        // These are between the node and its group: the client can only try again.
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
        | Refusal::Identities(_) => unavailable(),
    }
}

/// Says that a region to be added has the table, or one of its name. The spelling is the service's.
pub fn replica_exists(table: &str) -> ApiError {
    invalid(format!(
        "Failed to create a the new replica of table with name: ‘{table}’ because one or more \
         replicas already existed as tables."
    ))
}

/// Says that another index of the table is being made or deleted.
pub fn one_index_at_a_time() -> ApiError {
    ApiError::LimitExceeded(
        "Subscriber limit exceeded: Only 1 online index can be created or deleted simultaneously \
         per table"
            .to_owned(),
    )
}

fn too_many() -> ApiError {
    ApiError::LimitExceeded(
        "Subscriber limit exceeded: There is a limit of 2500 tables per subscriber".to_owned(),
    )
}

fn unavailable() -> ApiError {
    ApiError::ServiceUnavailable(
        "The change could not be made now. Nothing was applied: try again.".to_owned(),
    )
}

/// Words a key condition that does not fit the keys. What is wrong with a value that no key can have
/// is said of the expression, if there is one.
pub fn unbound(error: ExpressionError, by_expression: bool) -> ApiError {
    match error {
        ExpressionError::Key(error) if by_expression => {
            invalid(format!("Invalid KeyConditionExpression: {error}"))
        }
        other => expression(other),
    }
}
