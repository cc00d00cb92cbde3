//! The default engine: the LSM tree in `lsm/`, with its flush and compaction threads.
//!
//! # Invariants
//!
//! - A write stall delays a writer briefly, for longer as the backlog grows, but never blocks it
//!   indefinitely.
//! - A full disk loses no data. Unflushed data stays in memory, and the flush is retried.
//!
//! Tested by the conformance suite, by `lsm_engine_tests.rs` and by `damage.rs`.

use super::home::{self, EngineDir};
use super::ledger::{RETRY_DELAY, retry_while_full};
use super::legacy::convert_engine;
use super::lsm::{Load, Sizes, Tree};
use super::{Batch, Engine, EngineOptions, Range, View, Visit};
use crate::{RealDisk, StorageError};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

/// Target size of a compacted table file, in bytes.
const TABLE_BYTES: u64 = 32 * 1024 * 1024;
/// Size of a block of rows, bytes.
const BLOCK_BYTES: usize = 4096;
/// The number of memtables: one is active and the others wait to be flushed.
const MEMTABLES: usize = 4;
/// The maximum write stall for one batch.
const WRITE_STALL_MAX: Duration = Duration::from_millis(40);
/// The permitted write rate when the backlog is at half of its limit. The rate falls as the backlog grows.
const HALF_BACKLOG_BYTES_PER_S: f64 = 64.0 * 1024.0 * 1024.0;
/// The number of sorted runs at which a write stall begins, because each read has to search all of
/// them.
const STALL_RUNS_MIN: usize = 32;
/// The maximum time that compaction is throttled after a unit of work, as a multiple of that work's
/// duration.
const THROTTLE_FACTOR_MAX: u32 = 4;
/// Interval between the 1 MB reads of the scrubber.
const SCRUB_INTERVAL: Duration = Duration::from_secs(2);
/// The least time between purges for scans, each of which may flush a memtable early.
const PURGE_INTERVAL: Duration = Duration::from_secs(1);
/// The least time between two surveys for deleted values.
const SURVEY_INTERVAL: Duration = Duration::from_secs(5);
/// The pause after a survey is at least this multiple of the time that it took.
const SURVEY_PAUSE_FACTOR: u32 = 100;

pub(super) struct LsmEngine {
    tree: Arc<Tree>,
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
    /// Held by a stalled writer.
    stall_lock: Mutex<()>,
    /// Held during a persist, so that the callers that wait for it share the next flush.
    persisting: Mutex<()>,
    /// The longest write stall since the value was last read, in µs.
    longest_us: AtomicU64,
    _home: EngineDir,
}

struct Shared {
    tree: Arc<Tree>,
    /// Size of a full memtable, in bytes.
    memtable_bytes: usize,
    now: fn() -> Duration,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// Increases whenever the background threads may have new work.
    notifications: u64,
    stopped: bool,
}

/// Paces the search for deleted keys.
#[derive(Default)]
struct DeletionSchedule {
    purge_at: Duration,
    survey_at: Duration,
    survey_took: Duration,
}

/// Derives the sizes of a tree from the engine's memory limits.
pub(super) fn sizes(options: &EngineOptions) -> Sizes {
    Sizes {
        memtable: options.memory_bytes / MEMTABLES,
        table: TABLE_BYTES,
        block: BLOCK_BYTES,
        cache: options.cache_bytes,
        open_files: options.open_files,
    }
}

impl LsmEngine {
    /// Opens the engine in `dir`, and creates it if it does not exist.
    pub fn open(dir: &Path, options: &EngineOptions) -> Result<LsmEngine, StorageError> {
        convert_engine(dir, options, &mut |_, _| {})?;
        let mut home = home::open(dir, options)?;
        let disk = Arc::new(RealDisk::open(&home.tree())?);
        let sizes = sizes(options);
        let tree = Arc::new(Tree::open(disk, sizes, options.cipher.clone())?);
        home.mark(options)?;
        let shared = Arc::new(Shared {
            tree: Arc::clone(&tree),
            memtable_bytes: sizes.memtable,
            now: options.now,
            state: Mutex::default(),
            changed: Condvar::new(),
        });
        let spawn = |name: &str, work: fn(&Shared)| {
            let shared = Arc::clone(&shared);
            std::thread::Builder::new()
                .name(name.to_owned())
                .spawn(move || work(&shared))
                .expect("an engine's threads start when it is opened")
        };
        let threads =
            vec![spawn("engine-flush", Shared::flush), spawn("engine-merge", Shared::compact)];
        let longest_us = AtomicU64::new(0);
        let stall_lock = Mutex::default();
        let persisting = Mutex::default();
        Ok(LsmEngine { tree, shared, threads, stall_lock, persisting, longest_us, _home: home })
    }

    /// The write stall for the next batch of this many bytes.
    fn write_stall(&self, bytes: usize) -> Duration {
        let (waiting, runs) = self.tree.backlog();
        // One memtable waiting for its flush is normal, and causes no stall.
        let memtable_bytes = self.shared.memtable_bytes;
        let fraction = |excess: usize, limit: usize| excess as f64 / limit.max(1) as f64;
        let memory =
            fraction(waiting.saturating_sub(memtable_bytes), memtable_bytes * (MEMTABLES - 2));
        let used =
            memory.max(fraction(runs.saturating_sub(STALL_RUNS_MIN), STALL_RUNS_MIN)).min(1.0);
        if used == 0.0 {
            return Duration::ZERO;
        }
        let bytes_per_s = HALF_BACKLOG_BYTES_PER_S * (1.0 - used) / used;
        WRITE_STALL_MAX
            .min(Duration::try_from_secs_f64(bytes as f64 / bytes_per_s).unwrap_or(WRITE_STALL_MAX))
    }
}

impl Drop for LsmEngine {
    fn drop(&mut self) {
        self.shared.state().stopped = true;
        self.shared.changed.notify_all();
        for thread in self.threads.drain(..) {
            // A thread that panicked has already reported the panic.
            let _ = thread.join();
        }
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Wakes the background threads, because there may be new work.
    fn notify(&self) {
        self.state().notifications += 1;
        self.changed.notify_all();
    }

    /// Waits for a notification later than `seen_notifications`, or for the timeout. Returns false if the engine is
    /// closed.
    fn wait(&self, seen_notifications: &mut u64, timeout: Duration) -> bool {
        let is_idle =
            |state: &mut State| !state.stopped && state.notifications == *seen_notifications;
        let waited = self.changed.wait_timeout_while(self.state(), timeout, is_idle);
        let (state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        *seen_notifications = state.notifications;
        !state.stopped
    }

    /// Throttles compaction after a unit of work, unless the engine is closed.
    fn throttle(&self, duration: Duration) {
        let is_open = |state: &mut State| !state.stopped;
        drop(self.changed.wait_timeout_while(self.state(), duration, is_open));
    }

    /// Flushes full memtables until the engine is closed.
    fn flush(&self) {
        let mut seen_notifications = 0;
        loop {
            let began = (self.now)();
            match self.tree.flush() {
                Ok(true) => match self.tree.backlog().0 {
                    0 => self.notify(),
                    // Throttle to half speed only while writers are far from filling the next
                    // memtable, because throttling would otherwise stall a restore.
                    waiting
                        if waiting + self.tree.active_memtable_bytes()
                            <= self.memtable_bytes * 5 / 4 =>
                    {
                        self.throttle((self.now)() - began)
                    }
                    _ => {}
                },
                Ok(false) => {
                    if !self.wait(&mut seen_notifications, Duration::MAX) {
                        return;
                    }
                }
                Err(StorageError::Poisoned(_)) => return,
                Err(_) => self.throttle(RETRY_DELAY),
            }
            if self.state().stopped {
                return;
            }
        }
    }

    /// Deletes obsolete files, so that freeing space does not wait for compaction.
    fn remove_obsolete_files(&self) -> Result<(), StorageError> {
        while !self.state().stopped && self.tree.remove_obsolete_file()? {}
        Ok(())
    }

    /// Continues a compaction, or else a survey. Returns false if neither is due.
    fn compact_step(&self, schedule: &mut DeletionSchedule) -> Result<bool, StorageError> {
        let began = (self.now)();
        if began >= schedule.purge_at && self.tree.purge_skipped() {
            schedule.purge_at = began + PURGE_INTERVAL;
            self.notify();
        }
        if self.tree.compact()? {
            return Ok(true);
        }
        if began < schedule.survey_at || self.tree.is_purging() {
            return Ok(false);
        }
        let continues = self.tree.survey()?;
        schedule.survey_took += (self.now)() - began;
        if !continues {
            let pause = std::mem::take(&mut schedule.survey_took) * SURVEY_PAUSE_FACTOR;
            schedule.survey_at = began + pause.max(SURVEY_INTERVAL);
        } else if self.tree.is_purging() {
            self.notify();
        }
        Ok(continues)
    }

    /// Compacts files, deletes obsolete ones, and scrubs the others for damage.
    fn compact(&self) {
        let mut seen_notifications = 0;
        let mut scrubbed = (self.now)();
        let mut schedule = DeletionSchedule {
            survey_at: scrubbed + SURVEY_INTERVAL,
            ..DeletionSchedule::default()
        };
        loop {
            let began = (self.now)();
            let done = self.remove_obsolete_files().and_then(|()| self.compact_step(&mut schedule));
            match done {
                Ok(true) => {
                    let (_, runs) = self.tree.backlog();
                    let behind =
                        u32::try_from(runs * 4 / STALL_RUNS_MIN).unwrap_or(THROTTLE_FACTOR_MAX);
                    self.throttle(
                        ((self.now)() - began) * THROTTLE_FACTOR_MAX.saturating_sub(behind),
                    );
                }
                Ok(false) => {
                    if !self.wait(&mut seen_notifications, PURGE_INTERVAL / 2) {
                        return;
                    }
                }
                Err(StorageError::Poisoned(_)) => return,
                Err(_) => self.throttle(RETRY_DELAY),
            }
            if self.state().stopped {
                return;
            }
            if (self.now)() - scrubbed >= SCRUB_INTERVAL {
                scrubbed = (self.now)();
                // The tree records the error.
                let _ = self.tree.scrub();
            }
        }
    }
}

impl Engine for LsmEngine {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StorageError> {
        self.tree.get(key)
    }

    fn write(&self, batch: Batch) -> Result<(), StorageError> {
        let began = (self.shared.now)();
        let stall = self.write_stall(batch.bytes());
        if !stall.is_zero() {
            // Writers stall one after another, so that the permitted rate applies to all of them together.
            let stall_lock = self.stall_lock.lock().unwrap_or_else(PoisonError::into_inner);
            std::thread::sleep(stall);
            drop(stall_lock);
        }
        if self.tree.write(batch)? {
            self.shared.notify();
        }
        let us = u64::try_from(((self.shared.now)() - began).as_micros()).unwrap_or(u64::MAX);
        self.longest_us.fetch_max(us, Ordering::Relaxed);
        Ok(())
    }

    fn may_wait(&self) -> bool {
        !self.write_stall(1).is_zero()
    }

    fn view(&self) -> Result<Box<dyn View>, StorageError> {
        Ok(Box::new(self.tree.view()))
    }

    fn persist(&self) -> Result<(), StorageError> {
        let wanted = self.tree.active_memtable();
        let _persisting = self.persisting.lock().unwrap_or_else(PoisonError::into_inner);
        let is_active = self.tree.active_memtable() == wanted;
        let last = if is_active { self.tree.begin_persist() } else { wanted };
        let done = retry_while_full(|| self.tree.persist_upto(last));
        self.shared.notify();
        done
    }

    fn scan(&self, range: Range, visit: Visit<'_>) -> Result<(), StorageError> {
        self.tree.scan(&range, visit)
    }

    fn load(&self, ranges: &[Range]) -> Option<Load> {
        Some(self.tree.load(ranges))
    }

    fn disk_bytes(&self) -> u64 {
        self.tree.disk_bytes()
    }

    fn plain_bytes(&self) -> u64 {
        self.tree.plain_bytes()
    }

    fn damage(&self) -> Option<&str> {
        self.tree.damage()
    }

    fn read_failure(&self) -> Option<String> {
        self.tree.read_failure()
    }

    fn recheck_read_failure(&self, can_rebuild: bool) {
        self.tree.recheck_read_failure(can_rebuild);
    }

    fn longest_wait(&self) -> Duration {
        Duration::from_micros(self.longest_us.swap(0, Ordering::Relaxed))
    }
}
