//! The transaction types that the API and the backend share.

use std::sync::Arc;

use meridian_control::region::TableRecord;
use meridian_model::LazyItem;
use meridian_partition::{Done, GetOutcome, Refusal, Write};

use crate::backend::Exceeded;

/// One action of a transaction that writes.
#[derive(Debug, Clone)]
pub struct TransactWrite {
    pub table: Arc<TableRecord>,
    /// The action and its condition. `returns.old_on_failure` requests the item if the condition fails.
    pub write: Write,
}

/// A `ClientRequestToken`, with a fingerprint that identifies the request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransactToken {
    pub token: String,
    /// A hash of all parameters but the token.
    pub fingerprint: u64,
}

/// The reason why an action cancelled a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CancelReason {
    /// The condition failed. Contains the item if it was requested and exists.
    ConditionFailed(Option<LazyItem>),
    /// Evaluation found a client error.
    Refused(Refusal),
    /// Another transaction has an intent on the item.
    Conflict,
    /// A limit of throughput is reached.
    Exceeded(Arc<Exceeded>),
}

/// The outcome of a write transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TransactWriteOutcome {
    /// All actions were applied. Contains their results in request order.
    Done(Vec<Done>),
    /// An earlier request with the same token applied the actions.
    AlreadyApplied,
    /// No action was applied. Contains a reason for each action that failed, in request order.
    Cancelled(Vec<Option<CancelReason>>),
    /// A request with the same token had different parameters.
    ParameterMismatch,
    /// A request with the same token is under way.
    InProgress,
}

/// The outcome of a read transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TransactGetOutcome {
    /// A consistent snapshot of the items, in request order.
    Items(Vec<GetOutcome>),
    /// No consistent snapshot could be read. Contains a reason for each item that prevented it.
    Cancelled(Vec<Option<CancelReason>>),
}
