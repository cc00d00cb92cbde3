//! One member's copy of a partition: its engine keys, its header, and the application of commands.
//!
//! # Invariants
//!
//! - `applied` grows by exactly one log index per entry, in the batch that holds its effects.
//! - A command that the fence refuses changes nothing but `applied`.
//! - An unfinished install or removal is detected at the next open.
//! - A disowned replica never writes or deletes a key of its table.
//!
//! Tested by `replica/tests.rs` (the fence, identical replicas, interrupted installs) and by every simulation.

mod apply;
mod bulk_load;
mod changed_keys;
mod install;
pub mod snapshot;
#[cfg(test)]
mod tests;
mod token_reuse;

use crate::comparison::StateHasher;
use crate::header::{Header, LogPosition, Marks};
use crate::layout::{self, PartitionSpec};
use crate::{PartitionError, SnapshotReader, ownership};
pub(crate) use apply::TRIM_MAX;
pub use apply::{CONFLICTS_KEPT, MISSED_KEPT, STRANDED_KEPT};
pub use bulk_load::BulkLoad;
use changed_keys::ChangedKeys;
use install::Installing;
use meridian_base::Position;
use meridian_storage::{Engine, View};
use std::sync::Arc;

/// One committed log entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Entry<'a> {
    pub at: LogPosition,
    pub payload: Payload<'a>,
}

/// The content of a log entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Payload<'a> {
    /// The empty first entry of a new leader.
    Blank,
    /// An encoded [`crate::Command`].
    Command(&'a [u8]),
    /// The group's new membership, in the caller's encoding, with its log id inside.
    Membership(&'a [u8]),
}

/// The outcome of applying an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ApplyOutcome {
    /// Not a command.
    Blank,
    /// The batch, or the `Begin`, was applied.
    Accepted,
    /// The command did not follow the last accepted one, and changed nothing. Its requests are retried.
    Fenced,
}

impl ApplyOutcome {
    const BLANK: u8 = 0;
    const ACCEPTED: u8 = 1;
    const FENCED: u8 = 2;

    pub fn to_u8(self) -> u8 {
        match self {
            ApplyOutcome::Blank => Self::BLANK,
            ApplyOutcome::Accepted => Self::ACCEPTED,
            ApplyOutcome::Fenced => Self::FENCED,
        }
    }

    /// Decodes the result of [`ApplyOutcome::to_u8`].
    pub fn from_u8(raw: u8) -> Option<Self> {
        match raw {
            Self::BLANK => Some(ApplyOutcome::Blank),
            Self::ACCEPTED => Some(ApplyOutcome::Accepted),
            Self::FENCED => Some(ApplyOutcome::Fenced),
            _ => None,
        }
    }
}

/// One member's copy of a partition.
pub struct PartitionReplica {
    engine: Arc<dyn Engine>,
    spec: PartitionSpec,
    header: Header,
    marks: Arc<Marks>,
    membership: Option<Arc<[u8]>>,
    /// The position of the last applied delete. It starts at the last position when the replica is opened.
    last_delete: Position,
    installing: Option<Installing>,
    /// False once the table keys of its range belong to its children.
    owns_items: bool,
    /// `None` unless a cache has requested the changed keys.
    changed_keys: Option<ChangedKeys>,
}

impl PartitionReplica {
    /// Opens the replica in the engine, or an empty one if there is none. A partition without a header is new, so any
    /// items in its range belong to an earlier partition of the table and are removed. They can exist because a table
    /// replica that was removed and added again keeps its table id.
    ///
    /// # Errors
    ///
    /// [`PartitionError::Installing`] if an install or a removal was interrupted. In that case, open the replica with
    /// [`PartitionReplica::for_install`] and install a snapshot, or destroy it.
    pub fn open(engine: Arc<dyn Engine>, spec: PartitionSpec) -> Result<Self, PartitionError> {
        if engine.get(&layout::installing_key(spec.partition))?.is_some() {
            return Err(PartitionError::Installing(spec.partition));
        }
        let has_header = engine.get(&layout::header_key(spec.partition))?.is_some();
        let mut replica = PartitionReplica::for_install(engine, spec);
        replica.load_ownership()?;
        if has_header {
            replica.reload()?;
        } else if replica.holds_anything()? {
            replica.remove_all()?;
        }
        Ok(replica)
    }

    /// Like [`PartitionReplica::open`], but empties a replica whose install or removal was interrupted. It is then
    /// rebuilt from the Raft log, or from a peer's snapshot if the log has been purged.
    pub fn open_or_empty(
        engine: Arc<dyn Engine>,
        spec: PartitionSpec,
    ) -> Result<Self, PartitionError> {
        match PartitionReplica::open(Arc::clone(&engine), spec.clone()) {
            Err(PartitionError::Installing(_)) => {
                PartitionReplica::for_install(Arc::clone(&engine), spec.clone()).remove_all()?;
                PartitionReplica::open(engine, spec)
            }
            opened => opened,
        }
    }

    /// Creates a replica without reading the engine, in order to install a snapshot or to destroy it.
    pub fn for_install(engine: Arc<dyn Engine>, spec: PartitionSpec) -> Self {
        PartitionReplica {
            engine,
            spec,
            header: Header::default(),
            marks: Arc::default(),
            membership: None,
            last_delete: Position(0),
            installing: None,
            owns_items: true,
            changed_keys: None,
        }
    }

    fn load_ownership(&mut self) -> Result<(), PartitionError> {
        self.owns_items = !ownership::is_disowned(self.engine.as_ref(), self.spec.partition)?;
        Ok(())
    }

    /// Whether the items in the range belong to this replica. False for every replica of a sealed parent.
    pub fn owns_items(&self) -> bool {
        self.owns_items
    }

    fn reload(&mut self) -> Result<(), PartitionError> {
        self.load_ownership()?;
        let engine = self.engine.as_ref();
        self.header = Header::load(engine, &self.spec)?;
        self.last_delete = self.header.position;
        self.marks = Arc::new(Marks::load(engine, &self.spec)?);
        self.membership = engine.get(&layout::membership_key(self.spec.partition))?.map(Arc::from);
        Ok(())
    }

    pub fn spec(&self) -> &PartitionSpec {
        &self.spec
    }

    pub fn engine(&self) -> &Arc<dyn Engine> {
        &self.engine
    }

    /// The last log entry applied; none before the first.
    pub fn applied(&self) -> Option<LogPosition> {
        self.header.applied
    }

    /// The membership applied last, in the caller's encoding.
    pub fn membership(&self) -> Option<&[u8]> {
        self.membership.as_deref()
    }

    /// The header as of the last entry applied.
    pub fn header(&self) -> &Header {
        &self.header
    }

    /// The marks as of the last entry applied.
    pub fn marks(&self) -> &Arc<Marks> {
        &self.marks
    }

    /// An upper bound of the position of the last delete. If an item is absent, it has been absent for as long as this
    /// value has been unchanged.
    pub fn last_delete(&self) -> Position {
        self.last_delete
    }

    /// Records the keys of the following changes in memory.
    pub fn record_changed_keys(&mut self) {
        self.changed_keys = Some(ChangedKeys::after(self.header.position));
    }

    /// Returns the keys that have changed since a position, or `None` unless all were recorded. Recording then starts
    /// again.
    pub fn take_changed_keys(&mut self, after: Position) -> Option<Vec<Vec<u8>>> {
        let recorded = self.changed_keys.take();
        self.record_changed_keys();
        recorded?.between(after, self.header.position)
    }

    /// Returns when everything applied so far is on disk.
    pub fn persist(&self) -> Result<(), PartitionError> {
        Ok(self.engine.persist()?)
    }

    /// Opens a snapshot of the current state.
    pub fn snapshot(&self) -> Result<SnapshotReader, PartitionError> {
        SnapshotReader::open(self.engine.view()?, &self.spec)
    }

    /// A hash of the items, the tombstones and the header: equal on replicas at one log index.
    pub fn state_hash(&self) -> Result<u64, PartitionError> {
        state_hash(self.engine.view()?.as_ref(), &self.spec)
    }
}

/// Hashes a partition's items, tombstones, entries of local indexes, transactions, expiries, marks and
/// header in a view.
pub fn state_hash(view: &dyn View, spec: &PartitionSpec) -> Result<u64, PartitionError> {
    let mut hasher = StateHasher::new(view, spec)?;
    loop {
        if let (_, Some(hash)) = hasher.step(view, usize::MAX)? {
            return Ok(hash);
        }
    }
}
