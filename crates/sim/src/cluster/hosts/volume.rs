//! A node's data directory on simulated disks, with the production Raft log and LSM tree.
//!
//! # Invariants
//!
//! - A quarantine without injected damage violates `no-false-alarm`.

use crate::cluster::hosts::shared_environment::SharedEnvironment;
use crate::cluster::plan::Site;
use crate::cluster::record::event::Event;
use crate::environment::crashable_disk::CrashableDisk;
use crate::environment::disk::{erase, lose_power, sync_duration};
use crate::environment::engine::{EngineDisk, EngineObserver, EngineSettings, SimEngine};
use crate::environment::lifeline::Lifeline;
use crate::random::Random;
use meridian_raft::log::LogOptions as WriterOptions;
use meridian_replica::volume::{OpenedLog, Volume};
use meridian_runtime as rt;
use meridian_storage::lsm::Sizes;
use meridian_storage::sim_disk::SimDisk;
use meridian_storage::{
    Batch, Disk, Engine, EngineKind, EngineOptions, LogOptions, SegmentedLog, StorageError, Store,
};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The disks of a host, which outlive its processes. Clones share the files.
#[derive(Clone)]
pub struct Disks {
    /// The small files, which are replaced atomically.
    files: SimDisk,
    pub log: SimDisk,
    pub engine: EngineDisk,
}

impl Disks {
    pub fn empty() -> Disks {
        let engine = EngineDisk::new("data/engine".to_owned());
        Disks { files: SimDisk::new("data"), log: SimDisk::new("data/log"), engine }
    }

    /// An independent copy, like a snapshot of the volume.
    pub fn snapshot(&self) -> Disks {
        let copy = Disks::empty();
        copy.engine.is_damaged.store(self.engine.is_damaged.load(Relaxed), Relaxed);
        for (from, to) in self.all().into_iter().zip(copy.all()) {
            for name in from.list().unwrap_or_default() {
                to.set_contents(&name, from.contents(&name).unwrap_or_default());
            }
        }
        copy
    }

    fn all(&self) -> [&SimDisk; 3] {
        [&self.files, &self.log, &self.engine.disk]
    }

    pub fn set_full(&self, is_full: bool) {
        self.all().into_iter().for_each(|disk| disk.set_capacity(is_full.then_some(0)));
    }

    /// Invalidates the handles of a process that has ended. A power loss also drops unsynced data.
    pub fn apply_crash(&mut self, is_power_loss: bool, random: &mut Random) {
        let by_sector = random.chance(500);
        for disk in [&mut self.log, &mut self.engine.disk] {
            disk.set_fail_syncs(false);
            *disk = if is_power_loss { lose_power(disk, by_sector, random) } else { disk.kill() };
        }
    }
}

/// The disk faults of a host that last longer than a process.
#[derive(Default)]
pub struct DiskFaults {
    /// The number of faults that leave less free space than the node's reserve.
    pub short: AtomicU64,
    /// The number of faults that leave no space at all.
    pub full: AtomicU64,
    /// True from the loss or rollback of the log until the node has recovered.
    pub has_lost_log: AtomicBool,
    /// The delay that a slow disk adds to each sync of the log, and when that ends.
    slow: Mutex<Vec<(Duration, rt::Instant)>>,
}

impl DiskFaults {
    pub fn slow_down(&self, delay: Duration, end: rt::Instant) {
        self.slow.lock().expect("the lock is not poisoned").push((delay, end));
    }

    fn sync_delay(&self) -> Duration {
        let mut slow = self.slow.lock().expect("the lock is not poisoned");
        let now = rt::now();
        slow.retain(|(_, end)| *end > now);
        slow.iter().map(|(delay, end)| (*end - now).min(*delay)).max().unwrap_or_default()
    }
}

/// The data directory as one process sees it.
#[derive(Clone)]
pub struct SimVolume {
    pub shared_environment: Arc<SharedEnvironment>,
    pub site: Site,
    pub lifeline: Arc<Lifeline>,
    pub disks: Disks,
    pub faults: Arc<DiskFaults>,
}

impl SimVolume {
    /// Counts an operation, at which the process may crash.
    fn operate(&self) -> io::Result<()> {
        if self.lifeline.count_operation() {
            Ok(())
        } else {
            Err(io::Error::other("the process ended"))
        }
    }
}

impl Volume for SimVolume {
    fn path(&self) -> &Path {
        self.disks.files.path()
    }

    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        self.disks.files.contents(name).ok_or(ErrorKind::NotFound.into())
    }

    fn replace(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        self.operate()?;
        if self.faults.full.load(Relaxed) > 0 {
            return Err(ErrorKind::StorageFull.into());
        }
        self.disks.files.set_contents(name, bytes.to_vec());
        Ok(())
    }

    fn open_log(&self, options: LogOptions) -> Result<OpenedLog, StorageError> {
        let disk = self.disks.log.clone();
        let lifeline = Arc::clone(&self.lifeline);
        let segment_bytes = self.shared_environment.plan.segment_bytes;
        SegmentedLog::open(
            Arc::new(CrashableDisk { disk, lifeline, skips_manifest_sync: false }),
            LogOptions { segment_bytes, preallocate_bytes: 4 * 1024, ..options },
        )
    }

    fn log_writer(&self) -> WriterOptions {
        let lifeline = Arc::clone(&self.lifeline);
        let journal = Arc::clone(&self.shared_environment.journal);
        let fatal = move |reason| {
            if !journal.is_failure_allowed(lifeline.process()) {
                journal.violation("no-false-alarm", reason);
            }
            lifeline.die();
        };
        let faults = Arc::clone(&self.faults);
        let sync = move || sync_duration() + faults.sync_delay();
        WriterOptions { fatal: Arc::new(fatal), simulated_sync: Some(Arc::new(sync)) }
    }

    fn open_engine(
        &self,
        _: EngineKind,
        _: &EngineOptions,
    ) -> Result<Arc<dyn Engine>, StorageError> {
        let plan = &self.shared_environment.plan;
        let settings = EngineSettings {
            sizes: Sizes {
                memtable: plan.memtable_bytes,
                table: 1 << 18,
                block: 1024,
                cache: 1 << 20,
                open_files: 256,
            },
            work_permille: 60,
            cipher: None,
            planted: None,
            skips_manifest_sync: false,
        };
        let files = self.disks.engine.clone();
        let lifeline = Arc::clone(&self.lifeline);
        let random = Random::new(plan.seed, lifeline.process().0);
        Ok(Arc::new(SimEngine::open(files, settings, lifeline, random, Arc::new(self.clone()))?))
    }

    fn quarantine(&self, store: Store, _now_ms: u64) -> Result<Option<PathBuf>, StorageError> {
        self.operate().map_err(|e| StorageError::io("quarantine", self.path(), e))?;
        let journal = &self.shared_environment.journal;
        let engine = &self.disks.engine;
        let is_damaged = store == Store::Engine && engine.is_damaged.load(Relaxed);
        if !is_damaged && !self.faults.has_lost_log.load(Relaxed) {
            let detail = format!("a node of {} quarantined its intact {store:?}", self.site);
            journal.violation("no-false-alarm", detail);
        }
        match store {
            Store::Log => erase(&self.disks.log).map(|()| journal.count(Event::LogQuarantined))?,
            Store::Engine => engine.discard().map(|()| journal.count(Event::EngineQuarantined))?,
        }
        Ok(Some(store.dir(self.path())))
    }
}

impl EngineObserver for SimVolume {
    fn report_violation(&self, detail: String) {
        self.shared_environment.journal.violation("engine", detail);
    }

    fn before_write(&self, batch: &Batch) {
        self.shared_environment.changes.observe(self.site, batch);
    }
}
