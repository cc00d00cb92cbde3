//! Every error that a client can get: exact name, message, fault and retry advice.
//!
//! # Invariants
//!
//! - This module knows no status codes or headers. `server` maps a `Fault` to a status code.
//! - `row` defines the properties of every error, so a variant without a row does not compile.
//!
//! Source: the public service model for names and message members, the developer guide's
//! "Error handling" page for faults and retries. Tested below and by the golden transcripts.

use meridian_model::LazyItem;

use crate::json::{Array, Object};
use crate::value::write_lazy_item;

/// An error response.
#[derive(Debug, Clone, PartialEq)]
pub enum ApiError {
    /// The request has the correct types but invalid content.
    Validation(String),
    /// [`ApiError::Validation`] for a read of an index that does not exist or is still backfilling.
    IndexNotReadable(String),
    /// The body is not JSON (no text), or has a wrong JSON type (with text).
    Serialization(Option<String>),
    /// The target names no operation.
    UnknownOperation,
    /// The caller lacks permission.
    AccessDenied(String),
    /// There is no signature.
    MissingAuthenticationToken,
    /// The signature lacks parts.
    IncompleteSignature(String),
    /// The signature does not match, or its time is outside the allowed window.
    InvalidSignature(String),
    /// The access key is not known.
    UnrecognizedClient(String),
    /// The session token has expired.
    ExpiredToken(String),
    /// A condition was false. The item is included if the caller requested it.
    ConditionalCheckFailed(Option<LazyItem>),
    /// A table, stream or index does not exist.
    ResourceNotFound(String),
    /// A table exists already, or is in a state that forbids the change.
    ResourceInUse(String),
    /// A quota was exceeded.
    LimitExceeded(String),
    /// The table's throughput is used up.
    ProvisionedThroughputExceeded(String, Vec<ThrottlingReason>),
    /// The account's throughput is used up.
    RequestLimitExceeded(String),
    /// Requests come too fast for the control plane.
    Throttling(String, Vec<ThrottlingReason>),
    /// An item collection is over 10 GB.
    ItemCollectionSizeLimitExceeded(String),
    /// A transaction was cancelled; one reason per action.
    TransactionCanceled(Vec<CancellationReason>),
    /// A write conflicted with a transaction.
    TransactionConflict(String),
    /// A transaction with this token is under way.
    TransactionInProgress(String),
    /// The token was already used with other parameters.
    IdempotentParameterMismatch(String),
    /// The item is being written in another region (strong global tables).
    ReplicatedWriteConflict(String),
    /// A PartiQL INSERT met an existing item.
    DuplicateItem(String),
    /// There is no such table (backup and global-table operations).
    TableNotFound(String),
    /// There is such a table already (restore and import).
    TableAlreadyExists(String),
    /// The table is in a state that forbids the change (backup operations).
    TableInUse(String),
    /// There is no such index (2017 global tables).
    IndexNotFound(String),
    /// There is no such global table.
    GlobalTableNotFound(String),
    /// There is such a global table already.
    GlobalTableAlreadyExists(String),
    /// There is no such replica.
    ReplicaNotFound(String),
    /// There is such a replica already.
    ReplicaAlreadyExists(String),
    /// There is no such backup.
    BackupNotFound(String),
    /// The backup is in use.
    BackupInUse(String),
    /// Continuous backups are not on.
    ContinuousBackupsUnavailable(String),
    /// Point-in-time recovery is not on.
    PointInTimeRecoveryUnavailable(String),
    /// The restore time is out of range.
    InvalidRestoreTime(String),
    /// The export time is out of range.
    InvalidExportTime(String),
    /// There is no such export.
    ExportNotFound(String),
    /// The export's token was already used with other parameters.
    ExportConflict(String),
    /// There is no such import.
    ImportNotFound(String),
    /// The import's token was already used with other parameters.
    ImportConflict(String),
    /// There is no such resource policy.
    PolicyNotFound(String),
    /// A stream position is older than the stream's retention period.
    TrimmedDataAccess(String),
    /// A shard iterator is too old.
    ExpiredIterator(String),
    /// The server failed. A write may or may not have been applied.
    InternalServerError,
    /// The request cannot be served now, and nothing was applied.
    ServiceUnavailable(String),
    /// [`ApiError::ServiceUnavailable`] for a write that would exceed a table's RPO limit. Another region may accept it.
    RpoLimitReached(String),
    /// [`ApiError::ServiceUnavailable`] for a strong table in a region that cannot reach a majority of its replicas.
    NoQuorum(String),
}

/// Why one action of a transaction cancelled it.
#[derive(Debug, Clone, PartialEq)]
pub struct CancellationReason {
    /// `None`, `ConditionalCheckFailed`, `TransactionConflict`, ...
    pub code: &'static str,
    /// The message, which is absent for the code `None`.
    pub message: Option<String>,
    /// The item, if the caller requested it.
    pub item: Option<LazyItem>,
}

/// Which limit of throughput was reached.
#[derive(Debug, Clone, PartialEq)]
pub struct ThrottlingReason {
    /// `TableReadProvisionedThroughputExceeded`, ...
    pub reason: String,
    /// The ARN of the table or index.
    pub resource: String,
}

/// The side that caused an error. `server` maps it to an HTTP status.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    Client,
    Server,
    /// The server is temporarily unavailable.
    ServerUnavailable,
}

/// What a client should do next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Retry {
    /// The client should not repeat the request.
    Never,
    /// The client may retry after a backoff.
    Later,
    /// The request may have been applied, so the client should retry only if it is idempotent.
    Unknown,
}

/// The name, namespace, fault and retry advice of an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Row {
    pub name: &'static str,
    /// The part of `__type` before `#`.
    pub namespace: &'static str,
    /// The member that holds the message.
    pub message_key: &'static str,
    pub fault: Fault,
    pub retry: Retry,
}

const DYNAMODB: &str = "com.amazonaws.dynamodb.v20120810";
const CORAL: &str = "com.amazon.coral.service";
const VALIDATE: &str = "com.amazon.coral.validate";
const AVAILABILITY: &str = "com.amazon.coral.availability";

const fn row(namespace: &'static str, name: &'static str, fault: Fault, retry: Retry) -> Row {
    Row { name, namespace, message_key: "message", fault, retry }
}

/// A client error from the service model that should not be retried.
const fn client_error(name: &'static str) -> Row {
    row(DYNAMODB, name, Fault::Client, Retry::Never)
}

/// A client error from the service model that may succeed on a retry.
const fn retryable_error(name: &'static str) -> Row {
    row(DYNAMODB, name, Fault::Client, Retry::Later)
}

/// An error of the common service framework.
const fn framework_error(name: &'static str) -> Row {
    row(CORAL, name, Fault::Client, Retry::Never)
}

const fn with_capitalized_message_key(row: Row) -> Row {
    Row { message_key: "Message", ..row }
}

impl ApiError {
    /// Truncates the message of a signature error, because it echoes parts of the request.
    pub fn with_truncated_message(self, characters_max: usize) -> Self {
        let short = |text: String| text.chars().take(characters_max).collect();
        match self {
            Self::IncompleteSignature(text) => Self::IncompleteSignature(short(text)),
            Self::InvalidSignature(text) => Self::InvalidSignature(short(text)),
            other => other,
        }
    }

    /// Returns the error's name, namespace, fault and retry advice.
    pub fn row(&self) -> Row {
        match self {
            Self::Validation(_) | Self::IndexNotReadable(_) => {
                row(VALIDATE, "ValidationException", Fault::Client, Retry::Never)
            }
            Self::Serialization(_) => {
                with_capitalized_message_key(framework_error("SerializationException"))
            }
            Self::UnknownOperation => framework_error("UnknownOperationException"),
            Self::AccessDenied(_) => {
                with_capitalized_message_key(framework_error("AccessDeniedException"))
            }
            Self::MissingAuthenticationToken => {
                framework_error("MissingAuthenticationTokenException")
            }
            Self::IncompleteSignature(_) => framework_error("IncompleteSignatureException"),
            Self::InvalidSignature(_) => framework_error("InvalidSignatureException"),
            Self::UnrecognizedClient(_) => framework_error("UnrecognizedClientException"),
            Self::ExpiredToken(_) => framework_error("ExpiredTokenException"),
            Self::ConditionalCheckFailed(_) => client_error("ConditionalCheckFailedException"),
            Self::ResourceNotFound(_) => client_error("ResourceNotFoundException"),
            Self::ResourceInUse(_) => client_error("ResourceInUseException"),
            Self::LimitExceeded(_) => retryable_error("LimitExceededException"),
            Self::ProvisionedThroughputExceeded(..) => {
                retryable_error("ProvisionedThroughputExceededException")
            }
            Self::RequestLimitExceeded(_) => retryable_error("RequestLimitExceeded"),
            Self::Throttling(..) => {
                row(AVAILABILITY, "ThrottlingException", Fault::Client, Retry::Later)
            }
            Self::ItemCollectionSizeLimitExceeded(_) => {
                client_error("ItemCollectionSizeLimitExceededException")
            }
            Self::TransactionCanceled(_) => {
                with_capitalized_message_key(client_error("TransactionCanceledException"))
            }
            Self::TransactionConflict(_) => retryable_error("TransactionConflictException"),
            Self::TransactionInProgress(_) => {
                with_capitalized_message_key(retryable_error("TransactionInProgressException"))
            }
            Self::IdempotentParameterMismatch(_) => {
                with_capitalized_message_key(client_error("IdempotentParameterMismatchException"))
            }
            Self::ReplicatedWriteConflict(_) => retryable_error("ReplicatedWriteConflictException"),
            Self::DuplicateItem(_) => client_error("DuplicateItemException"),
            Self::TableNotFound(_) => client_error("TableNotFoundException"),
            Self::TableAlreadyExists(_) => client_error("TableAlreadyExistsException"),
            Self::TableInUse(_) => client_error("TableInUseException"),
            Self::IndexNotFound(_) => client_error("IndexNotFoundException"),
            Self::GlobalTableNotFound(_) => client_error("GlobalTableNotFoundException"),
            Self::GlobalTableAlreadyExists(_) => client_error("GlobalTableAlreadyExistsException"),
            Self::ReplicaNotFound(_) => client_error("ReplicaNotFoundException"),
            Self::ReplicaAlreadyExists(_) => client_error("ReplicaAlreadyExistsException"),
            Self::BackupNotFound(_) => client_error("BackupNotFoundException"),
            Self::BackupInUse(_) => client_error("BackupInUseException"),
            Self::ContinuousBackupsUnavailable(_) => {
                client_error("ContinuousBackupsUnavailableException")
            }
            Self::PointInTimeRecoveryUnavailable(_) => {
                client_error("PointInTimeRecoveryUnavailableException")
            }
            Self::InvalidRestoreTime(_) => client_error("InvalidRestoreTimeException"),
            Self::InvalidExportTime(_) => client_error("InvalidExportTimeException"),
            Self::ExportNotFound(_) => client_error("ExportNotFoundException"),
            Self::ExportConflict(_) => client_error("ExportConflictException"),
            Self::ImportNotFound(_) => client_error("ImportNotFoundException"),
            Self::ImportConflict(_) => client_error("ImportConflictException"),
            Self::PolicyNotFound(_) => client_error("PolicyNotFoundException"),
            Self::TrimmedDataAccess(_) => client_error("TrimmedDataAccessException"),
            Self::ExpiredIterator(_) => client_error("ExpiredIteratorException"),
            Self::InternalServerError => {
                row(DYNAMODB, "InternalServerError", Fault::Server, Retry::Unknown)
            }
            Self::ServiceUnavailable(_) | Self::RpoLimitReached(_) | Self::NoQuorum(_) => row(
                AVAILABILITY,
                "ServiceUnavailableException",
                Fault::ServerUnavailable,
                Retry::Later,
            ),
        }
    }

    /// Returns the message, where the error has one.
    pub fn message(&self) -> Option<String> {
        match self {
            Self::Serialization(text) => text.clone(),
            Self::UnknownOperation => None,
            Self::MissingAuthenticationToken => {
                Some("Request is missing Authentication Token".to_owned())
            }
            Self::ConditionalCheckFailed(_) => Some("The conditional request failed".to_owned()),
            Self::InternalServerError => Some("Internal server error".to_owned()),
            Self::TransactionCanceled(reasons) => {
                let codes: Vec<&str> = reasons.iter().map(|reason| reason.code).collect();
                Some(format!(
                    "Transaction cancelled, please refer cancellation reasons for specific \
                     reasons [{}]",
                    codes.join(", ")
                ))
            }
            Self::Validation(text)
            | Self::IndexNotReadable(text)
            | Self::AccessDenied(text)
            | Self::IncompleteSignature(text)
            | Self::InvalidSignature(text)
            | Self::UnrecognizedClient(text)
            | Self::ExpiredToken(text)
            | Self::ResourceNotFound(text)
            | Self::ResourceInUse(text)
            | Self::LimitExceeded(text)
            | Self::ProvisionedThroughputExceeded(text, _)
            | Self::RequestLimitExceeded(text)
            | Self::Throttling(text, _)
            | Self::ItemCollectionSizeLimitExceeded(text)
            | Self::TransactionConflict(text)
            | Self::TransactionInProgress(text)
            | Self::IdempotentParameterMismatch(text)
            | Self::ReplicatedWriteConflict(text)
            | Self::DuplicateItem(text)
            | Self::TableNotFound(text)
            | Self::TableAlreadyExists(text)
            | Self::TableInUse(text)
            | Self::IndexNotFound(text)
            | Self::GlobalTableNotFound(text)
            | Self::GlobalTableAlreadyExists(text)
            | Self::ReplicaNotFound(text)
            | Self::ReplicaAlreadyExists(text)
            | Self::BackupNotFound(text)
            | Self::BackupInUse(text)
            | Self::ContinuousBackupsUnavailable(text)
            | Self::PointInTimeRecoveryUnavailable(text)
            | Self::InvalidRestoreTime(text)
            | Self::InvalidExportTime(text)
            | Self::ExportNotFound(text)
            | Self::ExportConflict(text)
            | Self::ImportNotFound(text)
            | Self::ImportConflict(text)
            | Self::PolicyNotFound(text)
            | Self::TrimmedDataAccess(text)
            | Self::ExpiredIterator(text)
            | Self::RpoLimitReached(text)
            | Self::NoQuorum(text)
            | Self::ServiceUnavailable(text) => Some(text.clone()),
        }
    }

    /// Returns the body of the response.
    pub fn body(&self) -> Vec<u8> {
        let row = self.row();
        let mut out = Vec::with_capacity(128);
        let mut object = Object::open(&mut out);
        object.text("__type", &format!("{}#{}", row.namespace, row.name));
        if let Some(message) = self.message() {
            object.text(row.message_key, &message);
        }
        match self {
            Self::ConditionalCheckFailed(Some(item)) => {
                write_lazy_item(object.key("Item"), item).expect("this process encoded the item");
            }
            Self::TransactionCanceled(reasons) => {
                let mut array = Array::open(object.key("CancellationReasons"));
                for reason in reasons {
                    reason.write(array.element());
                }
                array.close();
            }
            Self::ProvisionedThroughputExceeded(_, reasons) if !reasons.is_empty() => {
                write_reasons(object.key("ThrottlingReasons"), reasons);
            }
            Self::Throttling(_, reasons) if !reasons.is_empty() => {
                write_reasons(object.key("throttlingReasons"), reasons);
            }
            _ => {}
        }
        object.close();
        out
    }
}

fn write_reasons(out: &mut Vec<u8>, reasons: &[ThrottlingReason]) {
    let mut array = Array::open(out);
    for reason in reasons {
        let mut object = Object::open(array.element());
        object.text("reason", &reason.reason).text("resource", &reason.resource);
        object.close();
    }
    array.close();
}

impl CancellationReason {
    fn write(&self, out: &mut Vec<u8>) {
        let mut object = Object::open(out);
        if let Some(item) = &self.item {
            write_lazy_item(object.key("Item"), item).expect("this process encoded the item");
        }
        object.text("Code", self.code);
        if let Some(message) = &self.message {
            object.text("Message", message);
        }
        object.close();
    }
}

#[cfg(test)]
mod tests {
    use meridian_model::{AttributeValue, Item};

    use super::*;

    fn check(error: &ApiError, want: &str) {
        assert_eq!(String::from_utf8(error.body()).unwrap(), want);
    }

    #[test]
    fn bodies() {
        check(
            &ApiError::Validation("a \"b\"".into()),
            r#"{"__type":"com.amazon.coral.validate#ValidationException","message":"a \"b\""}"#,
        );
        check(
            &ApiError::Serialization(None),
            r#"{"__type":"com.amazon.coral.service#SerializationException"}"#,
        );
        check(
            &ApiError::Serialization(Some("x".into())),
            r#"{"__type":"com.amazon.coral.service#SerializationException","Message":"x"}"#,
        );
        check(
            &ApiError::UnknownOperation,
            r#"{"__type":"com.amazon.coral.service#UnknownOperationException"}"#,
        );
        let item = Item::from([("a".to_owned(), AttributeValue::S("x".into()))]);
        check(
            &ApiError::ConditionalCheckFailed(Some(LazyItem::encoded(&item))),
            &(r#"{"__type":"com.amazonaws.dynamodb.v20120810#ConditionalCheckFailedException","#
                .to_owned()
                + r#""message":"The conditional request failed","Item":{"a":{"S":"x"}}}"#),
        );
        let failed = CancellationReason {
            code: "ConditionalCheckFailed",
            message: Some("The conditional request failed".into()),
            item: Some(LazyItem::encoded(&item)),
        };
        let none = CancellationReason { code: "None", message: None, item: None };
        check(
            &ApiError::TransactionCanceled(vec![none, failed]),
            &(r#"{"__type":"com.amazonaws.dynamodb.v20120810#TransactionCanceledException","#
                .to_owned()
                + r#""Message":"Transaction cancelled, please refer cancellation reasons for "#
                + r#"specific reasons [None, ConditionalCheckFailed]","CancellationReasons":["#
                + r#"{"Code":"None"},{"Item":{"a":{"S":"x"}},"Code":"ConditionalCheckFailed","#
                + r#""Message":"The conditional request failed"}]}"#),
        );
    }
}
