//! The Raft state machine of a partition.
//!
//! # Invariants
//!
//! - Change log readers are notified of a position only after the batch that contains it has been
//!   written.
//! - [`SharedReplica::access`] stops allowing reads before another replica may change the items of the range.

use crate::partitions::marked_views::MarkedViews;
use crate::partitions::pipeline::Order;
use crate::refused::Refused;
use bytes::Bytes;
use meridian_base::Position;
use meridian_partition::ConsumerView;
use meridian_partition::header::Marks;
use meridian_partition::replica::Payload;
use meridian_partition::{Entry, Header, LogPosition, PartitionError, PartitionReplica};
use meridian_raft::machine::{Applied, Committed, Content, MachineError, StateMachine};
use meridian_raft::snapshot::Chunks;
use meridian_runtime as rt;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, TryLockError};
use tokio::sync::watch;

/// A partition's replica, shared between its state machine and whoever reads its header and marks.
#[derive(Clone)]
pub struct SharedReplica {
    replica: Arc<Mutex<PartitionReplica>>,
    shown: Arc<Mutex<Shown>>,
    position: Arc<watch::Sender<Position>>,
    view: Option<ConsumerView>,
    marked_views: Arc<MarkedViews>,
}

/// What was applied last, beside the replica: the engine may keep that one waiting.
struct Shown {
    header: Header,
    marks: Arc<Marks>,
    access: Access,
}

/// Whether the engine's items in a replica's range are that replica's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    Owner,
    /// The replica has no state yet, or is installing a snapshot.
    Empty,
    /// They belong to its children.
    Disowned,
}

impl Shown {
    fn of(replica: &PartitionReplica, view: Option<ConsumerView>) -> Self {
        let access = match (replica.owns_items(), replica.applied()) {
            (false, _) => Access::Disowned,
            (true, None) => Access::Empty,
            (true, Some(_)) => Access::Owner,
        };
        let marks = view.map_or_else(
            || Arc::clone(replica.marks()),
            |view| Arc::new(view.marks(replica.marks())),
        );
        Shown { header: *replica.header(), marks, access }
    }
}

impl SharedReplica {
    pub fn new(replica: PartitionReplica) -> Self {
        SharedReplica::with_view(replica, None)
    }

    /// A partition with a cluster-wide id shows its marks as the local region sees them.
    pub fn with_view(replica: PartitionReplica, view: Option<ConsumerView>) -> Self {
        let position = watch::Sender::new(replica.header().position);
        let shown = Arc::new(Mutex::new(Shown::of(&replica, view)));
        SharedReplica {
            replica: Arc::new(Mutex::new(replica)),
            shown,
            position: Arc::new(position),
            view,
            marked_views: Arc::default(),
        }
    }

    /// Translates the consumer in an order from the name in [`SharedReplica::marks`] to the stored one.
    pub fn stored_order(&self, order: Order) -> Order {
        match (self.view, order) {
            (Some(view), Order::StartConsumer(it)) => Order::StartConsumer(view.stored(it)),
            (Some(view), Order::Cursor(it, at)) => Order::Cursor(view.stored(it), at),
            (Some(view), Order::DropConsumer(it)) => Order::DropConsumer(view.stored(it)),
            (_, order) => order,
        }
    }

    /// The replica; held as long as it applies, which the engine may draw out.
    pub fn lock(&self) -> MutexGuard<'_, PartitionReplica> {
        self.replica.lock().expect("a panic while applying stops the process")
    }

    /// Inspects the replica, either immediately or on a thread that may block while the replica
    /// applies a batch.
    pub async fn inspect<T: Send + 'static>(
        &self,
        inspect: impl FnOnce(&PartitionReplica) -> T + Send + 'static,
    ) -> T {
        match self.replica.try_lock() {
            Ok(replica) => return inspect(&replica),
            Err(TryLockError::WouldBlock) => {}
            Err(TryLockError::Poisoned(_)) => panic!("a panic while applying stops the process"),
        }
        let shared = self.clone();
        rt::blocking(move || inspect(&shared.lock())).await
    }

    /// The header as of the entries applied last.
    pub fn header(&self) -> Header {
        self.shown().header
    }

    /// The marks as of the entries applied last.
    pub fn marks(&self) -> Arc<Marks> {
        Arc::clone(&self.shown().marks)
    }

    pub fn marked_views(&self) -> &MarkedViews {
        &self.marked_views
    }

    pub fn access(&self) -> Access {
        self.shown().access
    }

    /// Refuses a read of items that are not this replica's. It must both precede and follow the read, or the opening of
    /// the view, because a seal or a snapshot may intervene.
    pub(crate) fn check_access(&self) -> Result<(), Refused> {
        match self.access() {
            Access::Owner => Ok(()),
            Access::Empty => Err(Refused::NotLeader { hint: None }),
            Access::Disowned => Err(Refused::Elsewhere),
        }
    }

    /// Whether what was read from the engine before this call was this replica's.
    pub fn owns_items(&self) -> bool {
        self.access() == Access::Owner
    }

    /// Both, of one moment.
    pub fn state(&self) -> (Header, Arc<Marks>) {
        let shown = self.shown();
        (shown.header, Arc::clone(&shown.marks))
    }

    fn shown(&self) -> MutexGuard<'_, Shown> {
        self.shown.lock().expect("no holder panics")
    }

    /// The end of the change log.
    pub fn end(&self) -> Position {
        *self.position.borrow()
    }

    /// Follows the end of the change log.
    pub fn position(&self) -> watch::Receiver<Position> {
        self.position.subscribe()
    }

    /// Shows what a replica holds now, which landed before. Returns true if that includes its seal for the
    /// first time.
    fn show(&self, shown: Shown) -> bool {
        let (position, is_sealed) = (shown.header.position, shown.marks.seal.is_some());
        let before = std::mem::replace(&mut *self.shown(), shown);
        let was_sealed_now = is_sealed && before.marks.seal.is_none();
        self.position.send_if_modified(|told| {
            let news = *told != position || was_sealed_now;
            *told = position;
            news
        });
        was_sealed_now
    }
}

/// The state machine of a partition group.
pub struct PartitionMachine {
    shared: SharedReplica,
    seals: watch::Sender<()>,
}

impl PartitionMachine {
    /// Drives a shared replica.
    pub fn new(shared: SharedReplica) -> Self {
        PartitionMachine { shared, seals: watch::Sender::new(()) }
    }

    /// Notifies `seals` when the replica becomes sealed.
    pub fn reporting_seal_to(self, seals: watch::Sender<()>) -> Self {
        PartitionMachine { seals, ..self }
    }

    fn show(&self, shown: Shown) {
        if self.shared.show(shown) {
            self.seals.send_replace(());
        }
    }
}

fn stopped(error: PartitionError) -> MachineError {
    MachineError(error.to_string())
}

fn entry(committed: &Committed) -> Entry<'_> {
    let payload = match &committed.content {
        Content::Blank => Payload::Blank,
        Content::Command(bytes) => Payload::Command(bytes),
        Content::Members(bytes) => Payload::Membership(bytes),
    };
    Entry { at: LogPosition { term: committed.term, index: committed.index }, payload }
}

impl StateMachine for PartitionMachine {
    fn applied(&self) -> Applied {
        let replica = self.shared.lock();
        Applied {
            at: replica.applied().map(|at| (at.term, at.index)),
            members: replica.membership().unwrap_or_default().to_vec(),
        }
    }

    fn may_wait(&self) -> bool {
        let replica = self.shared.replica.try_lock();
        replica.map_or(true, |replica| replica.engine().may_wait())
    }

    fn apply(&mut self, entries: &[Committed]) -> Result<Vec<Vec<u8>>, MachineError> {
        let entries: Vec<Entry<'_>> = entries.iter().map(entry).collect();
        let (outcomes, shown) = {
            let mut replica = self.shared.lock();
            let outcomes =
                self.shared.marked_views.apply(&mut replica, &entries).map_err(stopped)?;
            (outcomes, Shown::of(&replica, self.shared.view))
        };
        self.show(shown);
        Ok(outcomes.into_iter().map(|outcome| vec![outcome.to_u8()]).collect())
    }

    fn persist(&self) -> Box<dyn FnOnce() -> Result<(), MachineError> + Send> {
        let engine = Arc::clone(self.shared.lock().engine());
        Box::new(move || engine.persist().map_err(|e| MachineError(e.to_string())))
    }

    fn chunks(&self) -> Result<Chunks, MachineError> {
        let mut reader = self.shared.lock().snapshot().map_err(stopped)?;
        let next = move || reader.next_chunk().transpose();
        let chunks = std::iter::from_fn(next);
        Ok(Box::new(chunks.map(|chunk| chunk.map(Bytes::from).map_err(io::Error::other))))
    }

    fn install(&mut self, chunks: Chunks, _applied: &Applied) -> Result<(), MachineError> {
        let shown = {
            let mut replica = self.shared.lock();
            if replica.owns_items() {
                self.shared.shown().access = Access::Empty;
            }
            replica.install_begin().map_err(stopped)?;
            for chunk in chunks {
                let chunk = chunk.map_err(|e| MachineError(e.to_string()))?;
                replica.install_chunk(&chunk).map_err(stopped)?;
            }
            replica.install_end().map_err(stopped)?;
            Shown::of(&replica, self.shared.view)
        };
        self.show(shown);
        Ok(())
    }
}
