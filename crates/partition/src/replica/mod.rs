//! One member's copy of a partition: its engine keys, its header, and the application of commands.
//!
//! # Invariants
//!
//! - `applied` grows by exactly one log index per entry, in the batch that holds its effects.
//! - A command that the fence refuses changes nothing but `applied`.
//! - An unfinished install or removal is detected at the next open.
//! - A disowned replica never writes or deletes a key of its table.
//!
//! Tested by `replica/tests.rs` (fence, equal bytes, installs cut short) and by every simulation.

mod apply;
mod bulk_load;
mod changed_keys;
mod install;
#[cfg(test)]
mod tests;
mod token_reuse;

use crate::comparison::StateHasher;
use crate::header::{Header, LogPosition, Marks};
use crate::layout::{self, PartitionSpec};
use crate::{PartitionError, SnapshotReader, ownership};
pub(crate) use apply::TRIM_MAX;
pub use apply::{CONFLICTS_KEPT, MISSED_KEPT};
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
    /// Nothing: a new leader's first entry.
    Blank,
    /// An encoded [`crate::Command`].
    Command(&'a [u8]),
    /// The group's new membership, in the caller's encoding, with its log id inside.
    Membership(&'a [u8]),
}

/// What applying an entry did.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ApplyOutcome {
    /// Not a command.
    Blank,
    /// The batch, or the `Begin`, was applied.
    Accepted,
    /// It was not the successor of the last accepted one: nothing changed. Its clients are retried.
    Fenced,
}

impl ApplyOutcome {
    pub fn to_u8(self) -> u8 {
        match self {
            ApplyOutcome::Blank => 0,
            ApplyOutcome::Accepted => 1,
            ApplyOutcome::Fenced => 2,
        }
    }

    /// Reads the sent form.
    pub fn from_u8(raw: u8) -> Option<Self> {
        match raw {
            0 => Some(ApplyOutcome::Blank),
            1 => Some(ApplyOutcome::Accepted),
            2 => Some(ApplyOutcome::Fenced),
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
    /// The position of the last delete that was applied; that of the last change, when opened.
    last_delete: Position,
    installing: Option<Installing>,
    /// False once the table keys of its range belong to its children.
    owns_items: bool,
    /// None unless a cache has requested them.
    changed_keys: Option<ChangedKeys>,
}

impl PartitionReplica {
    /// Opens the copy that the engine holds; an empty one when it holds none. A partition without
    /// header is new: items in its range are of an earlier partition of the table (a replica region
    /// that was removed and added again keeps its table id) and are removed.
    ///
    /// # Errors
    ///
    /// [`PartitionError::Installing`] when an install or a removal was cut short: open with
    /// [`PartitionReplica::for_install`] and install a snapshot, or destroy it.
    pub fn open(engine: Arc<dyn Engine>, spec: PartitionSpec) -> Result<Self, PartitionError> {
        if engine.get(&layout::installing_key(spec.partition))?.is_some() {
            return Err(PartitionError::Installing(spec.partition));
        }
        let known = engine.get(&layout::header_key(spec.partition))?.is_some();
        let mut replica = PartitionReplica::for_install(engine, spec);
        replica.load_ownership()?;
        if known {
            replica.reload()?;
        } else if replica.holds_anything()? {
            replica.remove_all()?;
        }
        Ok(replica)
    }

    /// As [`PartitionReplica::open`]; a copy whose install or removal was cut short is emptied, so
    /// that the log, or a peer where the log does not reach back, can fill it again.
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

    /// A copy that reads nothing of what the engine holds: to install a snapshot, or to destroy.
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

    /// False for a sealed parent, and for a replica that was added to one.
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

    /// What the partition is.
    pub fn spec(&self) -> &PartitionSpec {
        &self.spec
    }

    /// The engine that holds it.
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

    /// At least the position of the last delete: an item that is not there now was not there at any
    /// time since this value was the same.
    pub fn last_delete(&self) -> Position {
        self.last_delete
    }

    /// Records the keys of the following changes in memory.
    pub fn record_changed_keys(&mut self) {
        self.changed_keys = Some(ChangedKeys::after(self.header.position));
    }

    /// The keys that have changed since a position; none unless all were recorded. Recording then starts again.
    pub fn take_changed_keys(&mut self, after: Position) -> Option<Vec<Vec<u8>>> {
        let recorded = self.changed_keys.take();
        self.record_changed_keys();
        recorded?.between(after, self.header.position)
    }

    /// Returns when everything applied so far is on disk.
    pub fn persist(&self) -> Result<(), PartitionError> {
        Ok(self.engine.persist()?)
    }

    /// Opens a snapshot of this moment.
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
