//! The Raft state machine of a partition.
//!
//! # Invariants
//!
//! - Change log readers are notified of a position only after the batch that contains it has been
//!   written.
//! - The partition's tasks are notified of every new cursor, even if the task that requested it has been stopped.
//! - [`SharedReplica::access`] stops allowing reads before another replica may change the items of the range.

use crate::partitions::marked_views::MarkedViews;
use crate::partitions::pipeline::InternalRequest;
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

/// A partition's replica, shared between its state machine and the readers of its header and marks.
#[derive(Clone)]
pub struct SharedReplica {
    replica: Arc<Mutex<PartitionReplica>>,
    published: Arc<Mutex<Published>>,
    position: Arc<watch::Sender<Position>>,
    news: watch::Sender<u64>,
    view: Option<ConsumerView>,
    marked_views: Arc<MarkedViews>,
}

/// A copy of the applied state, so that readers need not wait for the replica's lock while the engine blocks.
struct Published {
    header: Header,
    marks: Arc<Marks>,
    access: Access,
}

/// Whether the engine's items in a replica's range belong to that replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    Owner,
    /// The replica has no state yet, or is installing a snapshot.
    Empty,
    /// The items belong to the partition's children.
    Disowned,
}

impl Published {
    fn of(replica: &PartitionReplica, view: Option<ConsumerView>) -> Self {
        let access = match (replica.owns_items(), replica.applied()) {
            (false, _) => Access::Disowned,
            (true, None) => Access::Empty,
            (true, Some(_)) => Access::Owner,
        };
        let marks = view.map_or_else(
            || Arc::clone(replica.marks()),
            |view| Arc::new(view.to_local_marks(replica.marks())),
        );
        Published { header: *replica.header(), marks, access }
    }
}

impl SharedReplica {
    pub fn new(replica: PartitionReplica) -> Self {
        SharedReplica::with_view(replica, None)
    }

    /// With a view, a partition with a cluster-wide id publishes its marks as the local region sees them.
    pub fn with_view(replica: PartitionReplica, view: Option<ConsumerView>) -> Self {
        let position = watch::Sender::new(replica.header().position);
        let published = Arc::new(Mutex::new(Published::of(&replica, view)));
        SharedReplica {
            replica: Arc::new(Mutex::new(replica)),
            published,
            position: Arc::new(position),
            news: watch::Sender::new(0),
            view,
            marked_views: Arc::default(),
        }
    }

    /// Translates the consumer in an internal request from its name in [`SharedReplica::marks`] to the stored name.
    pub fn to_stored_request(&self, order: InternalRequest) -> InternalRequest {
        match (self.view, order) {
            (Some(view), InternalRequest::StartConsumer(it)) => {
                InternalRequest::StartConsumer(view.to_stored_consumer(it))
            }
            (Some(view), InternalRequest::Cursor(it, at)) => {
                InternalRequest::Cursor(view.to_stored_consumer(it), at)
            }
            (Some(view), InternalRequest::DropConsumer(it)) => {
                InternalRequest::DropConsumer(view.to_stored_consumer(it))
            }
            (_, order) => order,
        }
    }

    /// Locks the replica. The state machine holds this lock while it applies entries, which the engine may delay.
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
        self.published().header
    }

    /// The marks, such as consumer cursors, announcements and the freeze, as of the entries applied last.
    pub fn marks(&self) -> Arc<Marks> {
        Arc::clone(&self.published().marks)
    }

    pub fn marked_views(&self) -> &MarkedViews {
        &self.marked_views
    }

    pub fn access(&self) -> Access {
        self.published().access
    }

    /// Refuses a read of items that are not this replica's. It must both precede and follow the read, or the opening of
    /// the view, because a seal or a snapshot may intervene.
    pub(crate) fn check_access(&self) -> Result<(), Refused> {
        match self.access() {
            Access::Owner => Ok(()),
            Access::Empty => Err(Refused::NotLeader { hint: None }),
            Access::Disowned => Err(Refused::WrongPartition),
        }
    }

    /// Whether the items that were read from the engine before this call belonged to this replica.
    pub fn owns_items(&self) -> bool {
        self.access() == Access::Owner
    }

    /// The header and the marks as of the same entry.
    pub fn state(&self) -> (Header, Arc<Marks>) {
        let published = self.published();
        (published.header, Arc::clone(&published.marks))
    }

    fn published(&self) -> MutexGuard<'_, Published> {
        self.published.lock().expect("the lock is not poisoned")
    }

    /// The end of the change log.
    pub fn end(&self) -> Position {
        *self.position.borrow()
    }

    /// Watches the end of the change log.
    pub fn position(&self) -> watch::Receiver<Position> {
        self.position.subscribe()
    }

    /// Changes when the partition's background tasks may have new work.
    pub fn news(&self) -> watch::Receiver<u64> {
        self.news.subscribe()
    }

    /// Triggers another tick of the partition's tasks.
    pub fn notify_tasks(&self) {
        self.news.send_modify(|news| *news = news.wrapping_add(1));
    }

    /// Publishes a state that has already been written to the engine. Returns true if it is the first that includes the
    /// partition's seal.
    fn publish(&self, published: Published) -> bool {
        let position = published.header.position;
        let marks = Arc::clone(&published.marks);
        let before = std::mem::replace(&mut *self.published(), published);
        let is_newly_sealed = marks.seal.is_some() && before.marks.seal.is_none();
        if marks.cursors.keys().any(|consumer| !before.marks.cursors.contains_key(consumer)) {
            // One task trims the change log behind the new cursor, and another drops it if it is no longer wanted.
            self.notify_tasks();
        }
        self.position.send_if_modified(|current| {
            let has_changed = *current != position || is_newly_sealed;
            *current = position;
            has_changed
        });
        is_newly_sealed
    }
}

/// The state machine of a partition group.
pub struct PartitionMachine {
    shared: SharedReplica,
    seals: watch::Sender<()>,
}

impl PartitionMachine {
    pub fn new(shared: SharedReplica) -> Self {
        PartitionMachine { shared, seals: watch::Sender::new(()) }
    }

    /// Notifies `seals` when the replica becomes sealed.
    pub fn reporting_seal_to(self, seals: watch::Sender<()>) -> Self {
        PartitionMachine { seals, ..self }
    }

    fn publish(&self, published: Published) {
        if self.shared.publish(published) {
            self.seals.send_replace(());
        }
    }
}

fn machine_error(error: PartitionError) -> MachineError {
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
        let (outcomes, published) = {
            let mut replica = self.shared.lock();
            let outcomes =
                self.shared.marked_views.apply(&mut replica, &entries).map_err(machine_error)?;
            (outcomes, Published::of(&replica, self.shared.view))
        };
        debug_assert!(
            published.header.position >= self.shared.end(),
            "applying entries shortened the change log"
        );
        self.publish(published);
        Ok(outcomes.into_iter().map(|outcome| vec![outcome.to_u8()]).collect())
    }

    fn persist(&self) -> Box<dyn FnOnce() -> Result<(), MachineError> + Send> {
        let engine = Arc::clone(self.shared.lock().engine());
        Box::new(move || engine.persist().map_err(|e| MachineError(e.to_string())))
    }

    fn chunks(&self) -> Result<Chunks, MachineError> {
        let mut reader = self.shared.lock().snapshot().map_err(machine_error)?;
        let next = move || reader.next_chunk().transpose();
        let chunks = std::iter::from_fn(next);
        Ok(Box::new(chunks.map(|chunk| chunk.map(Bytes::from).map_err(io::Error::other))))
    }

    fn install(&mut self, chunks: Chunks, _applied: &Applied) -> Result<(), MachineError> {
        let published = {
            let mut replica = self.shared.lock();
            if replica.owns_items() {
                self.shared.published().access = Access::Empty;
            }
            replica.install_begin().map_err(machine_error)?;
            for chunk in chunks {
                let chunk = chunk.map_err(|e| MachineError(e.to_string()))?;
                replica.install_chunk(&chunk).map_err(machine_error)?;
            }
            replica.install_end().map_err(machine_error)?;
            Published::of(&replica, self.shared.view)
        };
        self.publish(published);
        Ok(())
    }
}
