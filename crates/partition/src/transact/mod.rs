//! Multi-item transactions: the requests that a partition handles and the state that it stores.
//!
//! The protocol is two-phase commit. *Prepare* evaluates the actions on a partition's items and
//! stores the results as intents, which lock the items. *Decide* records the commit or abort at one
//! partition, the transaction's home, and this record is authoritative. *Resolve* turns intents
//! into writes or drops them. A partition that finds an old intent queries the home, which aborts
//! any transaction that it does not know. The home's leader ensures that a committed transaction is
//! resolved everywhere. Any node can therefore complete a transaction that its coordinator left
//! unfinished. A transaction whose actions are all on one partition runs as a single command, unless its items
//! are too large for one.
//!
//! # Invariants
//!
//! - An item has at most one intent; while it has one, nothing else writes it.
//! - A decision never changes. A commit is refused once the transaction may have been forgotten.
//! - A token commits at most once in a region, and not at all once its writes have arrived from another region.
//! - All writes of a transaction have the same commit time on every partition. That time is not
//!   earlier than any previous write to their items, and no partition has closed it.
//!
//! Tested by `transact/tests.rs`.

pub(crate) mod codec;
mod placement;
#[cfg(test)]
mod tests;

pub use placement::Placement;

use crate::record::Image;
use crate::request::{Done, Refusal, Write};
use meridian_base::{Hlc, PartitionId, Position, TableId, Version};
use meridian_model::LazyItem;
use std::collections::BTreeSet;

/// How long after its start a transaction can be committed. It exceeds the deadline of every request.
pub const COMMIT_MS_MAX: u64 = 30_000;
/// How long a decision is retained. It equals the validity of a token (AWS: 10 minutes), and exceeds the maximum delay
/// of a commit.
pub const DECISION_RETENTION_MS: u64 = 600_000;

/// The unique id of a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TransactId(pub u128);

/// A partition of a table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Participant {
    pub table: TableId,
    pub partition: PartitionId,
}

/// Identifies a transaction in every message about it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TransactRef {
    pub id: TransactId,
    /// The partition that records the decision.
    pub home: Participant,
    /// When it began, plus the allowance for many actions, in ms since the epoch by its coordinator's clock.
    pub began_ms: u64,
}

/// A client's idempotency token, with a fingerprint of the request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Token {
    pub token: String,
    /// A hash of all parameters but the token.
    pub fingerprint: u64,
}

impl Token {
    /// The token under which its claim is stored. The prefix is longer than the 36 characters of a client's token.
    pub fn to_claim_token(&self) -> Token {
        Token { token: format!("the claim of the ClientRequestToken: {}", self.token), ..*self }
    }
}

/// The evidence that a transaction with this token wrote an item of a global table. Unlike the decision, it is
/// replicated to the other regions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenRecord {
    pub token: Token,
    /// The encoded key of the item.
    pub key: Vec<u8>,
    /// The version of the write.
    pub version: Version,
    /// The last time at which the record is valid, ms since the epoch.
    pub expires_ms: u64,
}

impl TokenRecord {
    pub fn is_expired(&self, now_ms: u64) -> bool {
        self.expires_ms < now_ms
    }
}

/// A request to a partition for one step of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Transact {
    /// Executes a whole single-partition transaction atomically.
    Single(TransactRef, Option<Token>, Vec<Write>),
    /// Evaluates the actions and stores their intents.
    Prepare(TransactRef, Vec<Write>),
    /// Commits the transaction. The last two fields are its participants and the latest of their prepare times, ms
    /// since the epoch.
    Commit(TransactRef, Option<Token>, Vec<Participant>, u64),
    /// Aborts the transaction, unless it is committed.
    Abort(TransactRef),
    /// Turns the transaction's intents into writes with the given commit time, ms since the epoch. `None` discards the
    /// intents.
    Resolve(TransactId, Option<u64>),
    /// Records that every participant has resolved its intents.
    Finish(TransactId),
    /// Removes those of the decisions that are finished and have expired.
    Forget(Vec<TransactId>),
    /// [`Transact::Single`] that checks and writes token records. Like the steps below, it requires the feature
    /// level of token records.
    SingleRecorded(TransactRef, Token, Vec<Write>),
    /// [`Transact::Prepare`] that checks the token first; resolving writes token records.
    PrepareRecorded(TransactRef, Token, Vec<Write>),
    /// Stores token records from another region.
    StoreTokenRecords(Vec<TokenRecord>),
    /// Removes those of the entries of the token log that have expired.
    DropTokenRecords(Vec<(Position, TokenRecord)>),
    /// Asks a sealed parent for the decision of a token, or else for its records of these encoded keys.
    Recall(Token, Vec<Vec<u8>>),
    /// Aborts every undecided and future transaction of this home, whose table is being deleted.
    Close,
    /// Asks a sealed parent for a page of its token records, after this one. An empty page is the last.
    ListTokenRecords(Option<TokenRecord>),
    /// Reserves a token for these parameters, unless it is claimed with different ones.
    Claim(TransactId, Token),
    /// Removes a claim whose request was not applied, unless it has renewed an earlier one.
    Release(TransactId),
    /// [`Transact::Prepare`] or [`Transact::PrepareRecorded`] for a strong table, with the placement that the
    /// coordinator's catalog shows.
    PrepareShared(TransactRef, Placement, Option<Token>, Vec<Write>),
    /// Drains the transactions of an earlier placement, and then records this one. It is repeated until it has finished.
    Place(Placement),
    /// Asks a sealed parent for a page of its decisions, after this one. An empty page is the last.
    ListDecisions(Option<TransactId>),
    /// Stores those of an ancestor's decisions that have a token.
    StoreDecisions(Vec<DecisionRecord>),
}

impl Transact {
    /// Whether a leader that is short of disk refuses this step. Claims are accepted, because a transaction that only
    /// deletes items must still be able to claim its token.
    pub fn needs_disk_space(&self) -> bool {
        self.writes().is_some()
            || matches!(
                self,
                Transact::Forget(_)
                    | Transact::StoreTokenRecords(_)
                    | Transact::StoreDecisions(_)
                    | Transact::DropTokenRecords(_)
            )
    }

    /// The client's actions, in a step that evaluates them.
    pub fn writes(&self) -> Option<&[Write]> {
        match self {
            Transact::Single(.., writes)
            | Transact::SingleRecorded(.., writes)
            | Transact::Prepare(.., writes)
            | Transact::PrepareRecorded(.., writes)
            | Transact::PrepareShared(.., writes) => Some(writes),
            _ => None,
        }
    }
}

/// The reason for which an action cancels its transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CancellationCause {
    /// The item does not satisfy the condition. It is included if it was requested and exists.
    ConditionFailed(Option<LazyItem>),
    /// The action is invalid.
    Refused(Refusal),
    /// Another transaction holds its item.
    Conflict,
}

/// The response to a [`Transact`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TransactResponse {
    /// The actions were executed, with these results.
    Done(Vec<Done>),
    /// The actions are prepared. The fields are their results and the prepare time, ms since the epoch.
    Prepared(Vec<Done>, u64),
    /// Nothing was executed. Each action that failed has its reason. A prepare of large items may have stored intents,
    /// which the coordinator releases.
    Cancelled(Vec<Option<CancellationCause>>),
    /// The transaction is committed, as of this time, ms since the epoch.
    Committed(u64),
    /// The transaction is aborted. In response to a prepare, it belongs to another placement than the partition. In
    /// response to a single-partition transaction, its items are too large for one command, and it needs both phases.
    Aborted,
    /// A request with this token and these parameters has already committed.
    AlreadyCommitted {
        /// Whether every participant has resolved its intents.
        is_resolved: bool,
    },
    /// The token was already used by a request with other parameters.
    ParameterMismatch,
    /// Nothing was executed or prepared, because token records show an earlier attempt.
    EarlierAttempt {
        /// Whether all of that attempt's writes to this partition have arrived.
        has_all_writes: bool,
    },
    /// The step succeeded, and has no result.
    Acknowledged,
    /// The response to `ListTokenRecords`, and to `Recall` if the partition has no decision for the token.
    Records(Vec<TokenRecord>),
    /// The response to `ListDecisions`.
    Decisions(Vec<DecisionRecord>),
    /// The response to `Close` and `Place`.
    Closed {
        /// Every transaction that the step waits for is resolved everywhere.
        is_finished: bool,
        /// Whether the partition has split. A closed partition that has not split never does.
        is_sealed: bool,
    },
}

/// The effect on an item if its transaction commits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum IntendedWrite {
    /// The item stays unchanged, because the action is only a condition check.
    Unchanged,
    /// The encoded item and its size; `None` deletes it.
    NewState(Option<(Image, u64)>),
}

/// A prepared transaction's pending write, which locks its item.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Intent {
    pub transaction: TransactRef,
    pub intended: IntendedWrite,
    /// The prepare time, ms since the epoch. The transaction commits at this time or later, so the partition closes
    /// only earlier commit times until the intent is resolved.
    pub prepared_ms: u64,
    /// The version reserved for the write. Without one, the write gets its version when it is resolved.
    pub version: Option<Hlc>,
    /// The token to record with the write.
    pub token: Option<Token>,
}

impl Intent {
    pub(crate) fn is_large(&self) -> bool {
        const LARGE_ITEM_BYTES: u64 = 64 << 10;
        matches!(self.intended, IntendedWrite::NewState(Some((_, bytes))) if bytes >= LARGE_ITEM_BYTES)
    }
}

/// The commit or abort of a transaction, as its home partition stores it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decision {
    /// Whether the transaction committed rather than aborted.
    pub committed: bool,
    /// The time of the decision, ms since the epoch. For a commit, it is the commit time of all writes.
    pub at_ms: u64,
    /// The client's token, if the transaction committed.
    pub token: Option<Token>,
    /// The participants that may still have intents. It is empty once the transaction is finished.
    pub participants: Vec<Participant>,
}

impl Decision {
    /// Whether the decision is finished and has expired, so that it may be removed.
    pub fn is_removable(&self, now_ms: u64) -> bool {
        self.participants.is_empty() && self.at_ms.saturating_add(DECISION_RETENTION_MS) < now_ms
    }
}

/// A decision with the id of its transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DecisionRecord {
    pub id: TransactId,
    pub decision: Decision,
}

/// The transactions that need recovery.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Abandoned {
    /// Transactions that have intents in this partition.
    pub held: Vec<TransactRef>,
    /// Those of them that write a large item here, and so may be slow to prepare.
    pub large: BTreeSet<TransactId>,
    /// Transactions that were committed here and may not be resolved on all participants.
    pub unfinished: Vec<Unfinished>,
}

/// A committed transaction that may not be resolved on all participants.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unfinished {
    pub id: TransactId,
    /// When it was committed, ms since the epoch.
    pub at_ms: u64,
    /// The participants that may still have intents.
    pub participants: Vec<Participant>,
}
