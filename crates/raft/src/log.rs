//! The node's shared Raft log: one writer appends for all groups and syncs once per batch (group
//! commit).
//!
//! # Invariants
//!
//! - A completion of a durable job runs only after an `fdatasync` that covers its records.
//! - The jobs of a group are written, and completed, in the order in which they were queued. A job without records
//!   follows all earlier ones.
//! - After a failed sync nothing is written any more, every pending completion fails, and the
//!   process is stopped, because the kernel may have dropped the dirty pages.
//!
//! Tested by the group tests and by every simulation seed.

mod backlog;
mod batching;
mod sync_timer;
mod writer;

pub use sync_timer::{SyncTimer, SyncTimes};

use crate::entry_cache::CacheBudget;
use crate::error::LogError;
use crate::read_lease::Promises;
use meridian_derive::ThreadSafe;
use meridian_runtime as rt;
use meridian_storage::{
    Location, LogReader, LogRecord, Pin, RecoveredGroup, SegmentedLog, StorageError,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::mpsc;
use writer::Writer;

/// The number of jobs that may wait for the writer. A full queue applies backpressure to the groups.
pub(crate) const QUEUE_JOBS_MAX: usize = 8192;
/// The group id in the `Forget` record that a disk probe writes. It is below the id of every partition, so the record
/// has no effect.
const PROBE_GROUP: u64 = 3;

/// Runs when the records of a job are written (and synced, for a durable job).
pub type Completion = Box<dyn FnOnce(Result<&[Location], &Arc<StorageError>>) + Send>;

struct Job {
    records: Vec<LogRecord>,
    /// The number of records, which is set when they are moved to the log.
    count: usize,
    durable: bool,
    done: Completion,
}

/// Whether a write completes only after a sync.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Durability {
    Synced,
    Unsynced,
}

/// Stops the process: called once with the reason when the log can no longer be trusted.
pub type Fatal = Arc<dyn Fn(String) + Send + Sync>;

/// How the writer runs and what it does on failure.
pub struct LogOptions {
    /// Called when the log can no longer be trusted.
    pub fatal: Fatal,
    /// Returns the duration of the next sync. Only a simulation sets it, and the writer then runs as a task.
    pub simulated_sync: Option<Arc<dyn Fn() -> Duration + Send + Sync>>,
}

/// A handle to the node's log; clones share the writer.
#[derive(Clone, ThreadSafe)]
pub struct NodeLog {
    queue: mpsc::Sender<Job>,
    reader: LogReader,
    usage: Arc<Mutex<LogUsage>>,
    groups: Arc<Mutex<Groups>>,
    timer: Arc<SyncTimer>,
    pub(crate) cache_budget: CacheBudget,
    /// Promises are kept here because, like votes, they must outlive the open replicas.
    pub(crate) promises: Promises,
}

/// The disk usage of the log.
#[derive(Debug, Clone, Default)]
pub struct LogUsage {
    /// Bytes of all segments.
    pub bytes: u64,
    /// Bytes of the segments that must still be encrypted, or encrypted with another key.
    pub plain_bytes: u64,
    /// The groups whose entries prevent the removal of the oldest segment. Their logs should be purged.
    pub pins: Vec<Pin>,
}

impl LogUsage {
    fn of(log: &SegmentedLog) -> Self {
        LogUsage {
            bytes: log.disk_bytes(),
            plain_bytes: log.plain_bytes(),
            pins: log.pinning_groups(),
        }
    }
}

struct Groups {
    /// The log state of each group that is not open, from recovery or from when the group was closed.
    closed: BTreeMap<u64, RecoveredGroup>,
    /// The groups with a record in the log.
    known: BTreeSet<u64>,
}

impl NodeLog {
    /// Starts the writer of a recovered log.
    pub fn start(
        log: SegmentedLog,
        recovered: BTreeMap<u64, RecoveredGroup>,
        options: LogOptions,
    ) -> NodeLog {
        let (queue, jobs) = mpsc::channel(QUEUE_JOBS_MAX);
        let reader = log.reader();
        let usage = Arc::new(Mutex::new(LogUsage::of(&log)));
        let timer = Arc::new(SyncTimer::default());
        Writer::start(log, options, jobs, Arc::clone(&usage), Arc::clone(&timer));
        let known = recovered.keys().copied().collect();
        let groups = Arc::new(Mutex::new(Groups { closed: recovered, known }));
        let cache_budget = CacheBudget::default();
        let promises = Promises::new();
        NodeLog { queue, reader, usage, groups, timer, cache_budget, promises }
    }

    fn groups(&self) -> MutexGuard<'_, Groups> {
        self.groups.lock().expect("the lock is not poisoned")
    }

    /// The recovered state of a group, which is empty for a new group. The state is kept until the group is open, so
    /// that a failed open can be retried.
    pub fn recovered_state(&self, group: u64) -> RecoveredGroup {
        self.groups().closed.get(&group).cloned().unwrap_or_default()
    }

    /// The last purged log index of a group that is not open.
    pub fn recovered_purge_index(&self, group: u64) -> Option<u64> {
        let groups = self.groups();
        groups.closed.get(&group)?.purged.as_ref().map(|purged| purged.upto)
    }

    /// Records that a group is open.
    pub fn record_opened(&self, group: u64) {
        let mut groups = self.groups();
        groups.closed.remove(&group);
        groups.known.insert(group);
    }

    /// Keeps the log state of a closed group until the group is reopened.
    pub(crate) fn close_for_sleep(&self, group: u64, closed: RecoveredGroup) {
        self.groups().closed.insert(group, closed);
    }

    /// Deletes all records of a group.
    pub async fn forget(&self, group: u64) -> Result<(), LogError> {
        {
            let mut groups = self.groups();
            groups.closed.remove(&group);
            groups.known.remove(&group);
        }
        self.promises.prune();
        self.write_durably(vec![LogRecord::Forget { group }]).await
    }

    /// Whether a group is not open, and all its entries have been purged.
    pub fn is_closed_and_purged(&self, group: u64) -> bool {
        let groups = self.groups();
        let closed = groups.closed.get(&group);
        closed.is_some_and(|closed| closed.entries.is_empty() && closed.purged.is_some())
    }

    /// The groups that have records in the log and are not open.
    pub fn unopened_groups(&self) -> Vec<u64> {
        self.groups().closed.keys().copied().collect()
    }

    /// Whether the log has a record of the group, which means that the local replica is not new.
    pub fn has_group(&self, group: u64) -> bool {
        self.groups().known.contains(&group)
    }

    /// The groups that have records in the log.
    pub fn known_groups(&self) -> BTreeSet<u64> {
        self.groups().known.clone()
    }

    /// The disk usage as of the last write.
    pub fn usage(&self) -> LogUsage {
        self.usage.lock().expect("the lock is not poisoned").clone()
    }

    pub fn sync_times(&self) -> SyncTimes {
        self.timer.times()
    }

    /// Queues a sync only to measure the disk. It needs a record, because an empty sync is skipped.
    pub fn probe(&self) {
        let records = vec![LogRecord::Forget { group: PROBE_GROUP }];
        // If the queue is full, its jobs cause syncs anyway.
        let _ =
            self.queue.try_send(Job { records, count: 0, durable: true, done: Box::new(|_| ()) });
    }

    /// Reads a payload that was written earlier.
    pub fn read(&self, at: Location) -> Result<Vec<u8>, StorageError> {
        self.reader.read(at)
    }

    /// Queues records of one group; `done` runs when they are written, and synced if `durability` requires it.
    pub(crate) async fn write(
        &self,
        records: Vec<LogRecord>,
        durability: Durability,
        done: Completion,
    ) {
        let durable = durability == Durability::Synced;
        rt::preempt().await;
        if let Err(refused) = self.queue.send(Job { records, count: 0, durable, done }).await {
            (refused.0.done)(Err(&Arc::new(StorageError::Poisoned(None))));
        }
    }

    /// Queues records and waits until they are durable. An empty list makes the writer remove unneeded segments.
    pub async fn write_durably(&self, records: Vec<LogRecord>) -> Result<(), LogError> {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let done: Completion = Box::new(move |result| {
            let _ = sender
                .send(result.map(|_| ()).map_err(|error| LogError::Storage(Arc::clone(error))));
        });
        self.write(records, Durability::Synced, done).await;
        receiver.await.unwrap_or(Err(LogError::WriterStopped))
    }
}
