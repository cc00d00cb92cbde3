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

/// Jobs that may wait for the writer; a full queue holds its groups back.
pub(crate) const QUEUE_JOBS_MAX: usize = 8192;
/// The group that a probe forgets. It is below the id of every partition, so the record has no effect.
const PROBE_GROUP: u64 = 3;

/// Runs when the records of a job are written (and synced, for a durable job).
pub type Completion = Box<dyn FnOnce(Result<&[Location], &StorageError>) + Send>;

struct Job {
    records: Vec<LogRecord>,
    /// How many records it had, once they are handed to the log.
    count: usize,
    durable: bool,
    done: Completion,
}

/// Stops the process: called once with the reason when the log can no longer be trusted.
pub type Fatal = Arc<dyn Fn(String) + Send + Sync>;

/// How the writer runs and what it does on failure.
pub struct LogOptions {
    /// Called when the log can no longer be trusted.
    pub fatal: Fatal,
    /// Tells the writer how long a sync takes; only a simulation, which has no thread, says so.
    pub simulated_sync: Option<Arc<dyn Fn() -> Duration + Send + Sync>>,
}

/// A handle to the node's log; clones share the writer.
#[derive(Clone, ThreadSafe)]
pub struct NodeLog {
    queue: mpsc::Sender<Job>,
    reader: LogReader,
    held: Arc<Mutex<Held>>,
    groups: Arc<Mutex<Groups>>,
    timer: Arc<SyncTimer>,
    pub(crate) cache_budget: CacheBudget,
    /// Like votes, they must outlive the open replicas.
    pub(crate) promises: Promises,
}

/// What the log keeps on disk.
#[derive(Debug, Clone, Default)]
pub struct Held {
    /// Bytes of all segments.
    pub bytes: u64,
    /// Bytes of those that are not encrypted as they should be.
    pub plain_bytes: u64,
    /// The groups whose entries keep the oldest segment: they should be released.
    pub pins: Vec<Pin>,
}

impl Held {
    fn of(log: &SegmentedLog) -> Self {
        Held { bytes: log.disk_bytes(), plain_bytes: log.plain_bytes(), pins: log.pinned() }
    }
}

/// What the log knows of groups.
struct Groups {
    /// What recovery found, or was there when it was closed, until the group is open.
    found: BTreeMap<u64, RecoveredGroup>,
    /// Those with a record in the log.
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
        let held = Arc::new(Mutex::new(Held::of(&log)));
        let timer = Arc::new(SyncTimer::default());
        Writer::start(log, options, jobs, Arc::clone(&held), Arc::clone(&timer));
        let known = recovered.keys().copied().collect();
        let groups = Arc::new(Mutex::new(Groups { found: recovered, known }));
        let (cache_budget, promises) = (CacheBudget::default(), Promises::new());
        NodeLog { queue, reader, held, groups, timer, cache_budget, promises }
    }

    fn groups(&self) -> MutexGuard<'_, Groups> {
        self.groups.lock().expect("no holder panics")
    }

    /// What recovery found of a group; empty for a new one. It is kept until the group is open, so
    /// that an opening that failed can be tried again.
    pub fn recovered(&self, group: u64) -> RecoveredGroup {
        self.groups().found.get(&group).cloned().unwrap_or_default()
    }

    /// The last log index that recovery found purged of a group that is not open yet.
    pub fn recovered_purge(&self, group: u64) -> Option<u64> {
        let groups = self.groups();
        groups.found.get(&group)?.purged.as_ref().map(|purged| purged.upto)
    }

    /// Notes that a group is open.
    pub fn opened(&self, group: u64) {
        let mut groups = self.groups();
        groups.found.remove(&group);
        groups.known.insert(group);
    }

    /// Keeps what the log holds of a group that is closed, until it is opened again.
    pub(crate) fn close_for_sleep(&self, group: u64, found: RecoveredGroup) {
        self.groups().found.insert(group, found);
    }

    /// Drops everything that the log holds of a group.
    pub async fn forget(&self, group: u64) -> Result<(), String> {
        {
            let mut groups = self.groups();
            groups.found.remove(&group);
            groups.known.remove(&group);
        }
        self.promises.prune();
        self.write_durably(vec![LogRecord::Forget { group }]).await
    }

    /// Whether the log holds no entry of a group that is not open, and had some.
    pub fn is_settled(&self, group: u64) -> bool {
        let groups = self.groups();
        let found = groups.found.get(&group);
        found.is_some_and(|found| found.entries.is_empty() && found.purged.is_some())
    }

    /// Groups of which the log holds something, and that are not open.
    pub fn unopened(&self) -> Vec<u64> {
        self.groups().found.keys().copied().collect()
    }

    /// True when the log holds a record of the group: its replica here is not a new one.
    pub fn knows(&self, group: u64) -> bool {
        self.groups().known.contains(&group)
    }

    /// The groups of which the log holds a record.
    pub fn known(&self) -> BTreeSet<u64> {
        self.groups().known.clone()
    }

    /// What is kept on disk, as of the last write.
    pub fn held(&self) -> Held {
        self.held.lock().expect("no holder panics").clone()
    }

    pub fn sync_times(&self) -> SyncTimes {
        self.timer.times()
    }

    /// Queues a sync only to measure the disk. It needs a record, because an empty sync is skipped.
    pub fn probe(&self) {
        let records = vec![LogRecord::Forget { group: PROBE_GROUP }];
        // A full queue is followed by syncs anyway.
        let _ =
            self.queue.try_send(Job { records, count: 0, durable: true, done: Box::new(|_| ()) });
    }

    /// Reads a payload that was written earlier.
    pub fn read(&self, at: Location) -> Result<Vec<u8>, StorageError> {
        self.reader.read(at)
    }

    /// Queues records of one group; `done` runs when they are written, and synced if `durable`.
    pub async fn write(&self, records: Vec<LogRecord>, durable: bool, done: Completion) {
        rt::preempt().await;
        if let Err(refused) = self.queue.send(Job { records, count: 0, durable, done }).await {
            (refused.0.done)(Err(&StorageError::Poisoned(None)));
        }
    }

    /// Queues records and waits until they are durable. Without a record it lets segments go that nobody needs.
    pub async fn write_durably(&self, records: Vec<LogRecord>) -> Result<(), String> {
        let (tell, told) = tokio::sync::oneshot::channel();
        let done: Completion = Box::new(move |result| {
            let _ = tell.send(result.map(|_| ()).map_err(ToString::to_string));
        });
        self.write(records, true, done).await;
        told.await.unwrap_or_else(|_| Err("the log writer has stopped".into()))
    }
}
