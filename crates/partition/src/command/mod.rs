//! The commands in a partition's Raft log, which the leader evaluates and every replica applies.
//!
//! There are two commands. `Begin` starts a pipeline incarnation, and a `Batch` carries the mutations of a group of
//! requests. Everything that must be ordered with writes (cursors, announcements, freezes, trims) is a mutation in a
//! batch, so the same fence applies to it.
//!
//! # Invariants
//!
//! - A command contains the resolved values to store, so applying it reads no item.
//! - An encoded command decodes to an equal one. Any other bytes cause an error, never a panic.
//!
//! Tested by `command/tests.rs` and the samples.

mod codec;
#[cfg(test)]
pub(crate) mod tests;

use crate::header::Consumer;
use crate::record::{ConflictRecord, Image, ItemState, MissedWrite, ParkedChange, StrandedRecord};
use crate::split::SealMutation;
use crate::transact::{Decision, IntendedWrite, Intent, TokenRecord, TransactId};
use meridian_base::{
    Announcement, Cause, Hlc, Incarnation, Origin, PartitionId, Position, RegionId, Sequence,
    Version, VersionVector,
};

/// The payload of a Raft log entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// Starts a pipeline incarnation. The fence accepts it if the incarnation exceeds all earlier ones.
    Begin {
        /// The incarnation that begins.
        incarnation: Incarnation,
        /// An exclusive lower bound for the versions that the new pipeline assigns. It is at least every version
        /// that an earlier pipeline can have assigned or closed.
        floor: Hlc,
        /// The region in the versions that the pipeline assigns.
        region: RegionId,
    },
    /// The fence accepts a batch only if it directly follows the last accepted one.
    Batch(Batch),
}

/// The mutations of the requests that the pipeline evaluated together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Batch {
    /// The incarnation of the pipeline that proposed the batch.
    pub incarnation: Incarnation,
    /// The number of the batch, which starts at 1 in each incarnation.
    pub sequence: Sequence,
    /// When the leader sealed the batch, ms since the epoch.
    pub commit_ms: u64,
    /// The mutations, in the order in which replicas apply them.
    pub mutations: Vec<Mutation>,
}

/// An evaluated change, which every replica applies unconditionally.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Mutation {
    /// Stores or deletes an item, and appends its change record.
    Item(ItemMutation),
    /// Stores an item again with a larger causal context. It appends no change record, because the attributes are
    /// unchanged.
    Rebase {
        key: Vec<u8>,
        /// The state to store.
        state: ItemState,
    },
    Conflict(ConflictRecord),
    /// Records the outcome of a stranded write.
    Stranded(StrandedRecord),
    /// Records a write that the change log lacks.
    Missed(MissedWrite),
    /// Stores a replicated change whose version is ahead of the clock, to be merged later.
    Park(ParkedChange),
    /// Removes a parked change that was applied.
    Unpark {
        version: Version,
        key: Vec<u8>,
    },
    /// Moves an item's entry in the expiry index, without changing the item.
    Expiry {
        key: Vec<u8>,
        /// The previous expiry time in seconds since the epoch, if the index has an entry.
        from: Option<u64>,
        /// The new expiry time, or `None` if the item does not expire.
        to: Option<u64>,
    },
    /// Stores or removes a transaction's intent on an item.
    Intent {
        key: Vec<u8>,
        /// `None` removes the intent.
        intent: Option<Intent>,
    },
    /// Records the commit or abort of a transaction.
    Decision {
        id: TransactId,
        decision: Decision,
    },
    /// Removes the decision of a transaction.
    Forget {
        id: TransactId,
        /// The client's token with which the transaction committed.
        token: Option<String>,
    },
    /// Stores a token record and logs it at a position of the change log.
    TokenRecord {
        position: Position,
        record: TokenRecord,
    },
    /// Removes the record of a token and an item, and its entry at this position of the token log.
    DropTokenRecord {
        position: Position,
        token: String,
        key: Vec<u8>,
    },
    /// Stores a source's position under its own key, and removes it from the marks.
    SourcePosition {
        source: PartitionId,
        position: Position,
    },
    /// Ends the partition and creates its two children. No mutation of an item follows.
    Seal(Box<SealMutation>),
    /// A change that is ordered with writes but affects no item.
    Note(Note),
}

impl Mutation {
    /// The key of the item that the mutation writes, locks or schedules, which the partition must own.
    pub(crate) fn item_key(&self) -> Option<&[u8]> {
        match self {
            Mutation::Item(ItemMutation { key, .. })
            | Mutation::Rebase { key, .. }
            | Mutation::Expiry { key, .. }
            | Mutation::Intent { key, .. } => Some(key),
            Mutation::Park(parked) => Some(&parked.change.key),
            _ => None,
        }
    }

    /// The size of the encoded items that the mutation carries.
    pub(crate) fn image_bytes(&self) -> usize {
        let bytes = |image: &Option<Image>| image.as_ref().map_or(0, Image::len);
        match self {
            Mutation::Item(item) => bytes(&item.image) + bytes(&item.old),
            Mutation::Rebase { state, .. } => bytes(&state.image),
            Mutation::Park(parked) => bytes(&parked.change.image),
            Mutation::Intent { intent: Some(intent), .. } => match &intent.intended {
                IntendedWrite::NewState(Some((image, _))) => image.len(),
                IntendedWrite::NewState(None) | IntendedWrite::Unchanged => 0,
            },
            _ => 0,
        }
    }
}

/// A mutation of the partition's marks or logs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Note {
    /// Advances a consumer's cursor. The first cursor enables the change log.
    Cursor {
        consumer: Consumer,
        /// The last position that the consumer has processed.
        position: Position,
    },
    /// Removes a consumer's cursor. Without any cursor, changes are no longer logged.
    DropCursor {
        consumer: Consumer,
    },
    /// Records the announcement of a partition in another region.
    Announcement(Announcement),
    /// Forgets the announcements of a region's partitions.
    ForgetRegion {
        /// The region's number, which covers all its incarnations.
        region: u16,
    },
    /// Stops accepting writes.
    Freeze {
        epoch: u64,
        /// The region that serves the writes from now on.
        target: RegionId,
    },
    /// Accepts writes again, if the freeze is of this epoch or an earlier one.
    Thaw {
        epoch: u64,
    },
    /// Records in the marks how far an index partition has applied the changes of a partition of its table.
    Indexed {
        /// The partition of the table.
        source: PartitionId,
        /// The last applied position of the source.
        position: Position,
    },
    TrimChanges {
        /// The last position to remove.
        upto: Position,
    },
    DropTombstones {
        keys: Vec<Vec<u8>>,
    },
    /// Raises one of [`crate::Marks::resend_limits`].
    ResendLimit(Announcement),
    /// Replaces [`crate::Marks::generations`].
    Generations(crate::generations::Generations),
    Checkpoint(crate::checkpoint::CheckpointEntry),
    JobFence(meridian_base::JobToken),
    KeepTombstones(bool),
    /// Sets [`crate::Marks::time_to_live`].
    TimeToLive(Option<crate::TimeToLive>),
    /// Sets one of [`crate::Marks::acknowledged`].
    Acknowledged {
        region: u16,
        closed: Hlc,
    },
    /// Replaces [`crate::Marks::placement`].
    Placement(crate::transact::Placement),
    /// Drops the positions of an index partition's sources that have left the catalog. Only old logs contain it.
    RemoveSources {
        removed: Vec<PartitionId>,
        /// All partitions of the table in that catalog.
        remaining: Vec<PartitionId>,
    },
}

/// An item's new state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ItemMutation {
    pub key: Vec<u8>,
    /// The encoded item; `None` deletes it.
    pub image: Option<Image>,
    /// Its size as DynamoDB counts it, bytes; 0 for a delete.
    pub bytes: u64,
    /// The encoded item before the write, if the partition keeps old images.
    pub old: Option<Image>,
    /// The size of the item before, bytes; `None` when there was none.
    pub old_bytes: Option<u64>,
    /// Whether the key may have a tombstone, which storing the item must remove.
    pub may_have_tombstone: bool,
    /// The version of the write.
    pub version: Version,
    /// The causal context to store. For a replicated change, it is the merged context.
    pub base: VersionVector,
    /// Where a replicated change was written. `None` for a local write, whose origin is this partition at the position
    /// that the write receives when it is applied.
    pub origin: Option<Origin>,
    pub cause: Cause,
    /// The commit time of a multi-partition transaction, ms since the epoch. `None` if the batch's commit time applies.
    pub transacted_ms: Option<u64>,
    /// See [`crate::ChangeRecord::older_reserved_version`]. The evaluator sets it when it adds the mutation to a batch.
    pub older_reserved_version: Option<Hlc>,
}
