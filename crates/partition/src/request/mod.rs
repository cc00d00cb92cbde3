//! Client requests to one partition, and their responses.
//!
//! # Invariants
//!
//! - An encoded request or response decodes to an equal one. Any other bytes cause an error.
//!
//! Tested by `request/tests.rs`.

pub(crate) mod codec;
#[cfg(test)]
mod tests;

use meridian_base::{TableId, Version};
use meridian_expression::{Condition, Update};
use meridian_model::{IndexedVectors, Item, Key, LazyItem};
use std::ops::Bound;
use std::sync::Arc;

/// The bytes that one read capacity unit covers.
pub(crate) const READ_BLOCK_BYTES: usize = 4096;

/// A conditional write of one item.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Write {
    pub key: Key,
    pub action: Action,
    /// The condition that the item must satisfy. A missing item is treated as an empty one.
    pub condition: Option<Condition>,
    pub returns: Returns,
}

/// What a write does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Replaces the item. Its key attributes are those of the write's key. It is shared, because a transaction
    /// copies its writes for each attempt and step, and a decoded document can have 12 MB.
    Put(Arc<Item>),
    /// Updates the item, or creates it from its key.
    Update(Update),
    /// Updates the item, and does nothing if it does not exist.
    UpdateExisting(Update),
    Delete,
    /// Only evaluates the condition. It occurs only in transactions.
    Check,
    /// A put or delete whose condition fails if the item was written again.
    Replace(Box<Replacement>),
    /// Commits a batch that changes nothing. The key only selects the partition. Never in a transaction.
    Probe,
}

/// The state that replaces one particular write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Replacement {
    /// `None` deletes the item.
    pub item: Option<Item>,
    /// The version of the write to replace.
    pub version: Version,
    /// Whether that write is a delete, which may have left no tombstone.
    pub replaces_delete: bool,
}

impl Action {
    /// The item that a put or a replacement stores.
    pub fn item(&self) -> Option<&Item> {
        match self {
            Action::Put(item) => Some(item),
            Action::Replace(replacement) => replacement.item.as_ref(),
            Action::Update(_)
            | Action::UpdateExisting(_)
            | Action::Delete
            | Action::Check
            | Action::Probe => None,
        }
    }
}

/// Which states of the item the response to a write includes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Returns {
    /// The item before the write.
    pub old: bool,
    /// The item after the write.
    pub new: bool,
    /// The item, when the condition fails.
    pub old_on_failure: bool,
}

/// The response to a write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WriteOutcome {
    Done(Done),
    /// The item does not satisfy the condition.
    ConditionFailed {
        /// The item, if it was requested and exists.
        old: Option<LazyItem>,
        /// Its size, bytes; 0 when there is none.
        old_bytes: usize,
    },
    /// The request is invalid.
    Refused(Refusal),
    /// A transaction holds the item.
    Conflict,
}

/// The result of a successful write.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Done {
    /// The item before the write, if it was requested and existed.
    pub old: Option<Item>,
    /// The item after the write, if it was requested and exists.
    pub new: Option<Item>,
    /// Size of the item before, bytes; 0 when there was none.
    pub old_bytes: usize,
    /// Size of the item after, bytes; 0 when there is none.
    pub new_bytes: usize,
    /// The write capacity units consumed in each local index.
    pub local_units: Vec<u32>,
    /// The write capacity units consumed in each global index, by the id of the table that stores the index's entries.
    /// For a vector index, the number counts bytes.
    pub global_units: Vec<(TableId, u32)>,
}

/// A client error that only evaluation can detect. It displays DynamoDB's message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The item to put is over the limit.
    #[error("Item size has exceeded the maximum allowed size")]
    ItemTooLarge,
    /// The updated item is over the limit.
    #[error("Item size to update has exceeded the maximum allowed size")]
    UpdatedItemTooLarge,
    /// The update writes a key attribute.
    #[error(
        "One or more parameter values were invalid: Cannot update attribute {0}. This attribute is part of the key"
    )]
    KeyUpdated(String),
    /// The update sets a key attribute of an index to a value of the wrong type.
    #[error(
        "The update expression attempted to update the secondary index key to unsupported type"
    )]
    IndexKeyType,
    /// The update empties the key attribute of an index.
    #[error(
        "One or more parameter values are not valid. The update expression attempted to update a secondary index key to a value that is not supported. The AttributeValue for a key attribute cannot contain an empty {0} value."
    )]
    IndexKeyEmpty(&'static str),
    /// The update makes the key attribute of an index too long.
    #[error(
        "The update expression attempted to update the secondary index key beyond allowed size limits"
    )]
    IndexKeyTooLong,
    /// The update reads a value of the wrong type from the item.
    #[error("{}", meridian_expression::UpdateError::OperandType)]
    OperandType,
    /// The update cannot be applied to the item for another reason. The text is that of the expression's error.
    #[error("{0}")]
    Expression(String),
}

/// Reads one item.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Get {
    pub key: Key,
}

/// The response to a [`Get`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct GetOutcome {
    /// The item, if there is one.
    pub item: Option<LazyItem>,
    /// Its size, bytes; 0 when there is none.
    pub bytes: usize,
}

/// Which local index a page reads, and how.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IndexRead {
    pub number: u8,
    /// The projected attributes, or `None` if the index projects all.
    pub projection: Option<Vec<String>>,
    /// Whether to return whole items despite the projection, which consumes capacity for each item.
    pub whole: bool,
}

/// Reads a page of the items of a key range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PageRequest {
    /// The lower bound of the encoded keys.
    pub start: Bound<Vec<u8>>,
    /// The upper bound of the encoded keys.
    pub end: Bound<Vec<u8>>,
    /// Whether to read in descending key order.
    pub reverse: bool,
    /// The maximum number of items to read, before the filter is applied.
    pub limit: Option<u32>,
    /// The page ends once the items read, before the filter is applied, reach this size.
    pub bytes_max: usize,
    /// The condition that the returned items must satisfy.
    pub filter: Option<Condition>,
    /// Whether to return only the count.
    pub count_only: bool,
    /// The local index to read, or `None` to read the table.
    pub index: Option<IndexRead>,
    /// Empty if the capacity is neither reported nor limited.
    pub vectors: IndexedVectors,
}

/// A page of items.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Page {
    /// The items that satisfy the filter, in order of the request.
    pub items: Vec<LazyItem>,
    /// How many items were read.
    pub scanned: u32,
    /// How many satisfy the filter.
    pub count: u32,
    /// The size of the items that were read. For an index, only the projected attributes count.
    pub bytes: usize,
    /// What the indexed vectors of the request add to `bytes` for capacity; usually negative.
    pub vector_adjustment: isize,
    /// The 4 KB blocks of the whole items that were fetched in addition to the index entries.
    pub fetched: u32,
    /// The key of the last item or index entry that was read, if a limit ended the page before the end of the range.
    pub resume: Option<Vec<u8>>,
}

impl Page {
    /// The bytes that count towards the limit of a page. As in DynamoDB, they include the fetched items.
    pub fn read_bytes(&self) -> usize {
        self.bytes.saturating_add((self.fetched as usize).saturating_mul(READ_BLOCK_BYTES))
    }

    pub fn capacity_bytes(&self) -> usize {
        self.bytes.saturating_add_signed(self.vector_adjustment)
    }
}
