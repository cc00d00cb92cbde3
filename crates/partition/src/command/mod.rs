//! Log commands of a partition: what the leader decided, for every replica to apply.
//!
//! There are two commands. `Begin` opens a pipeline incarnation, and a `Batch` carries all
//! decisions of one drain. Everything that must be ordered with writes (cursors, announcements,
//! freezes, trims) is a mutation in a batch, so the same fence applies to it.
//!
//! # Invariants
//!
//! - A command contains the resolved values to store, so applying it reads no item.
//! - An encoded command decodes to an equal one; any other bytes give an error, never a panic.
//!
//! Tested by `command/tests.rs` and the samples.

mod codec;
#[cfg(test)]
pub(crate) mod tests;

use crate::header::Consumer;
use crate::record::{ConflictRecord, Image, ItemState, MissedWrite, ParkedChange, StrandedRecord};
use crate::split::SealMutation;
use crate::transact::{Decision, Intent, TokenRecord, TransactId};
use meridian_base::{
    Cause, Hlc, Incarnation, Origin, PartitionId, Position, Received, RegionId, Sequence, Version,
    VersionVector,
};

/// A committed instruction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// Opens a pipeline incarnation; accepted when it is greater than every one before.
    Begin {
        /// The incarnation that begins.
        incarnation: Incarnation,
        /// Every version that the new pipeline stamps is greater: above everything that an earlier
        /// one can have stamped or promised.
        floor: Hlc,
        /// The region that stamps.
        region: RegionId,
    },
    /// The decisions of one drain; accepted when it is the successor of the last one accepted.
    Batch(Batch),
}

/// All decisions of one drain of the pipeline.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Batch {
    /// The pipeline that decided.
    pub incarnation: Incarnation,
    /// The number of this decision, from 1 in each incarnation.
    pub sequence: Sequence,
    /// When the leader sealed it, ms since the epoch.
    pub commit_ms: u64,
    /// What to do, in order.
    pub mutations: Vec<Mutation>,
}

/// One thing that every replica does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Mutation {
    /// Stores an item or its delete, with its change record.
    Item(ItemMutation),
    /// Stores an item again with a greater base. No change record: the item is the same.
    Rebase {
        key: Vec<u8>,
        /// The state to store.
        state: ItemState,
    },
    Conflict(ConflictRecord),
    /// Records what became of a stranded write.
    Stranded(StrandedRecord),
    /// Records a write that the change log lacks. Requires feature level 4.
    Missed(MissedWrite),
    /// Keeps a replicated change from the future.
    Park(ParkedChange),
    /// Removes a parked change that was applied.
    Unpark {
        version: Version,
        key: Vec<u8>,
    },
    /// Keeps when an item expires; nothing is changed of the item.
    Expiry {
        key: Vec<u8>,
        /// When it was to expire, seconds since the epoch; none where that is not kept.
        from: Option<u64>,
        /// When it is to expire; none when it is not.
        to: Option<u64>,
    },
    /// Holds an item for a transaction, or lets it go.
    Intent {
        key: Vec<u8>,
        /// What the transaction makes of it; none lets it go.
        intent: Option<Intent>,
    },
    /// Keeps how a transaction was decided.
    Decision {
        id: TransactId,
        decision: Decision,
    },
    /// Forgets how a transaction was decided.
    Forget {
        id: TransactId,
        /// The token that it committed.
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
    /// Ends the partition and creates its two children. No mutation of an item follows.
    Seal(Box<SealMutation>),
    /// What is ordered with writes but touches no item.
    Note(Note),
}

/// A mutation of the partition's marks or logs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Note {
    /// Sets how far a reader has read the change log; the first one starts the log.
    Cursor {
        reader: Consumer,
        /// The last position it is done with.
        position: Position,
    },
    /// Removes a reader; without any the change log ends.
    DropCursor {
        /// Who no longer reads.
        reader: Consumer,
    },
    /// Notes what an origin partition announced.
    Received(Received),
    /// Forgets the announcements of a region's partitions.
    ForgetRegion {
        /// The region, by number: all its incarnations.
        region: u16,
    },
    /// Takes no more writes.
    Freeze {
        epoch: u64,
        /// Where writes go from now on.
        target: RegionId,
    },
    /// Takes writes again, if the freeze is of this epoch or an earlier one.
    Thaw {
        epoch: u64,
    },
    /// Sets how far a partition of an index has taken the changes of a partition of its table.
    Indexed {
        /// The partition of the table.
        source: PartitionId,
        /// The last position that is taken.
        position: Position,
    },
    TrimChanges {
        /// The last position to remove.
        upto: Position,
    },
    DropTombstones {
        keys: Vec<Vec<u8>>,
    },
    /// Raises one of [`crate::Marks::resend_limits`]. Requires feature level 2.
    ResendLimit(Received),
    /// Replaces [`crate::Marks::generations`]. Requires feature level 3.
    Generations(crate::generations::Generations),
    /// Requires feature level 3.
    Checkpoint(crate::checkpoint::CheckpointEntry),
    /// Requires feature level 4.
    JobFence(meridian_base::JobToken),
    /// Requires feature level 4.
    KeepTombstones(bool),
    /// Sets one of [`crate::Marks::acknowledged`]. Requires feature level 4.
    Acknowledged {
        region: u16,
        closed: Hlc,
    },
    /// Drops the positions of an index partition's sources that have left the catalog. Requires feature level 4.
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
    /// The encoded item before, where old images are kept.
    pub old: Option<Image>,
    /// The size of the item before, bytes; `None` when there was none.
    pub old_bytes: Option<u64>,
    /// Whether a tombstone may stand for the item, which is to be removed with the item's return.
    pub may_have_tombstone: bool,
    /// The version of the write.
    pub version: Version,
    /// The base of the state to store: the merged one of a replicated change.
    pub base: VersionVector,
    /// Where a replicated change was written; `None` for a write of this partition, whose origin
    /// is this partition at the position that applying gives it.
    pub origin: Option<Origin>,
    pub cause: Cause,
    /// The commit time of a transaction over several partitions, ms since the epoch; none where the
    /// batch's counts.
    pub transacted_ms: Option<u64>,
    /// See [`crate::ChangeRecord::overtakes`]. The evaluator sets it when it adds the mutation to a batch.
    pub overtakes: Option<Hlc>,
}
