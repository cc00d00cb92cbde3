//! Multi-item transactions: the requests that a partition handles and the state that it stores.
//!
//! The protocol is two-phase commit. *Prepare* evaluates the actions on a partition's items and
//! stores the results as intents, which lock the items. *Decide* records the commit or abort at one
//! partition, the transaction's home, and this record is authoritative. *Resolve* turns intents
//! into writes or drops them. A partition that finds an old intent queries the home, which aborts
//! any transaction that it does not know. The home's leader ensures that a committed transaction is
//! resolved everywhere. Any node can therefore complete a transaction that its coordinator left
//! unfinished. A transaction whose actions are all on one partition runs as a single command.
//!
//! # Invariants
//!
//! - An item has at most one intent; while it has one, nothing else writes it.
//! - A decision never changes. A commit is refused once the transaction may have been forgotten.
//! - A token commits once in a region, and never on top of its own writes from another region.
//! - All writes of a transaction have the same commit time on every partition. That time is not
//!   earlier than any previous write to their items, and no partition has closed it.
//!
//! Tested by `transact/tests.rs`.

pub(crate) mod codec;
#[cfg(test)]
mod tests;

use crate::record::Image;
use crate::request::{Done, Refusal, Write};
use meridian_base::{Hlc, PartitionId, Position, TableId, Version};
use meridian_model::Item;

/// How long after its beginning a transaction can be committed, ms. Longer than any request lives.
pub const COMMIT_MS_MAX: u64 = 30_000;
/// How long a decision is kept, ms: as long as its token counts (AWS: 10 minutes), and longer than a
/// commit can come late.
pub const KEPT_MS: u64 = 600_000;

/// The number of a transaction; unlike every other one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TransactId(pub u128);

/// A partition of a table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Place {
    pub table: TableId,
    pub partition: PartitionId,
}

/// A transaction, as every message about it names it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TransactRef {
    pub id: TransactId,
    /// Where it is decided.
    pub home: Place,
    /// When it began, ms since the epoch by its coordinator's clock.
    pub began_ms: u64,
}

/// A client's token, with what makes two requests the same.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Token {
    pub token: String,
    /// A hash of all parameters but the token.
    pub fingerprint: u64,
}

impl Token {
    /// The token under which its claim is stored. The prefix is longer than the 36 characters of a client's token.
    pub fn of_claim(&self) -> Token {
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
    /// The last time at which it counts, ms since the epoch.
    pub expires_ms: u64,
}

impl TokenRecord {
    pub fn is_expired(&self, now_ms: u64) -> bool {
        self.expires_ms < now_ms
    }
}

/// What a partition is asked about a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Transact {
    /// Do all of these, or none: they are all there are.
    Single(TransactRef, Option<Token>, Vec<Write>),
    /// Hold these items for the transaction.
    Prepare(TransactRef, Vec<Write>),
    /// Commit it; with the places where it was prepared, and the latest time at which one of them
    /// held its items, ms since the epoch.
    Commit(TransactRef, Option<Token>, Vec<Place>, u64),
    /// Abort it, unless it is committed.
    Abort(TransactRef),
    /// Do what was prepared here, as of the time when it was committed, ms since the epoch; none lets
    /// it go.
    Resolve(TransactId, Option<u64>),
    /// Every place has done what was prepared there.
    Finish(TransactId),
    /// Forget these decisions, as far as they are old and finished.
    Forget(Vec<TransactId>),
    /// [`Transact::Single`] that checks and writes token records. Like the steps below, it requires the feature
    /// level of token records.
    SingleRecorded(TransactRef, Token, Vec<Write>),
    /// [`Transact::Prepare`] that checks the token first; resolving writes token records.
    PrepareRecorded(TransactRef, Token, Vec<Write>),
    /// Store these records of another region.
    StoreTokenRecords(Vec<TokenRecord>),
    /// Remove these entries of the token log, as far as they have expired.
    DropTokenRecords(Vec<(Position, TokenRecord)>),
    /// Asks a sealed parent for the decision of a token, or else for its records of these encoded keys.
    Recall(Token, Vec<Vec<u8>>),
    /// Aborts every undecided and future transaction of this home, whose table is being deleted. Requires feature level 3.
    Close,
    /// Asks a sealed parent for a page of its token records, after this one. An empty page is the last. Requires
    /// feature level 4.
    ListTokenRecords(Option<TokenRecord>),
    /// Reserves a token for these parameters, unless it is claimed with others. Requires feature level 4.
    Claim(TransactId, Token),
    /// Removes a claim whose request was not applied, unless it has renewed an earlier one. Requires feature level 4.
    Release(TransactId),
}

impl Transact {
    /// Whether a leader that is short of disk refuses it. A transaction that only deletes must get past its token.
    pub fn needs_disk_space(&self) -> bool {
        self.writes().is_some()
            || matches!(
                self,
                Transact::Forget(_)
                    | Transact::StoreTokenRecords(_)
                    | Transact::DropTokenRecords(_)
            )
    }

    /// The client's actions, in a step that evaluates them.
    pub fn writes(&self) -> Option<&[Write]> {
        match self {
            Transact::Single(.., writes)
            | Transact::SingleRecorded(.., writes)
            | Transact::Prepare(.., writes)
            | Transact::PrepareRecorded(.., writes) => Some(writes),
            _ => None,
        }
    }
}

/// Why an action keeps a transaction from being done.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Blame {
    /// Its item does not satisfy its condition; with the item, where it was asked for and exists.
    ConditionFailed(Option<Item>),
    /// It is the caller's mistake.
    Refused(Refusal),
    /// Another transaction holds its item.
    Conflict,
}

/// The answer to a [`Transact`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TransactAnswer {
    /// The actions are done: what each does.
    Done(Vec<Done>),
    /// The actions are held: what each does, and since when, ms since the epoch.
    Held(Vec<Done>, u64),
    /// Nothing was done or held: what each action is to blame for.
    Blamed(Vec<Option<Blame>>),
    /// The transaction is committed, as of this time, ms since the epoch.
    Committed(u64),
    Aborted,
    /// The token was committed before by a request with these parameters; `true` when every place has
    /// done it.
    DoneBefore(bool),
    /// The token was committed before by a request with other parameters.
    OtherParameters,
    /// Nothing was done or held, because token records show an earlier attempt; `true` when all of its writes to
    /// this partition have arrived.
    Recorded(bool),
    /// Done; there is nothing to say.
    Noted,
    /// To `ListTokenRecords`, and to `Recall` if the token has no decision there.
    Records(Vec<TokenRecord>),
    /// To `Close`.
    Closed {
        /// Every committed transaction is resolved everywhere.
        is_finished: bool,
        /// The partition has split. Otherwise it never will.
        is_sealed: bool,
    },
}

/// What an item becomes when the transaction commits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Intended {
    /// Nothing: only its condition counted.
    Same,
    /// The encoded item and its size; `None` deletes it.
    Becomes(Option<(Image, u64)>),
}

/// An item that a transaction holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Intent {
    pub head: TransactRef,
    /// What becomes of the item.
    pub intended: Intended,
    /// Since when, ms since the epoch. The transaction is committed then or later, and until that is
    /// known, no time from then on is closed here.
    pub held_ms: u64,
    /// The version reserved for the write. Without one, the write gets its version when it is resolved.
    pub version: Option<Hlc>,
    /// The token to record with the write.
    pub token: Option<Token>,
}

/// How a transaction was decided, as its home keeps it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decision {
    /// Committed, or else aborted.
    pub committed: bool,
    /// When, ms since the epoch: of one that is committed, the commit time of all of its writes.
    pub at_ms: u64,
    /// The client's token, of one that is committed.
    pub token: Option<Token>,
    /// Where intents may still wait for it; empty when it is finished.
    pub places: Vec<Place>,
}

impl Decision {
    /// True when it may be forgotten.
    pub fn is_old(&self, now_ms: u64) -> bool {
        self.places.is_empty() && self.at_ms.saturating_add(KEPT_MS) < now_ms
    }
}

/// What somebody has to finish.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Abandoned {
    /// Transactions that hold items here.
    pub held: Vec<TransactRef>,
    /// Transactions that were committed here and are perhaps not resolved everywhere.
    pub unfinished: Vec<Unfinished>,
}

/// A committed transaction that is perhaps not resolved everywhere.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unfinished {
    pub id: TransactId,
    /// When it was committed, ms since the epoch.
    pub at_ms: u64,
    /// Where it may hold items.
    pub places: Vec<Place>,
}
