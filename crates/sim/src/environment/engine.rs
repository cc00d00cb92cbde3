//! The engine of a simulated node: the production LSM tree on a disk that loses unsynced data.
//!
//! The tree has no background thread. After each write, the seed decides how much background work runs.
//!
//! # Invariants
//!
//! - A process that crashed in the middle of its work writes nothing more.
//! - Damage that was not injected is a violation.

use crate::environment::crashable_disk::CrashableDisk;
use crate::environment::disk::erase;
use crate::environment::lifeline::Lifeline;
use crate::random::Random;
use meridian_storage::engine::lsm::{Planted, Sizes, Tree, TreeView};
use meridian_storage::sim_disk::SimDisk;
use meridian_storage::{Batch, Cipher, Control, Disk, Engine, Load, Range, StorageError, View};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use xxhash_rust::xxh64::Xxh64;

/// The sorted runs beyond which a write waits for compaction, as it does in a write stall. Every read searches all runs.
const RUNS_MAX: usize = 32;

/// The engine's files, which outlive a process.
#[derive(Clone)]
pub struct EngineDisk {
    pub disk: SimDisk,
    /// True while the files may contain injected damage.
    pub is_damaged: Arc<AtomicBool>,
}

impl EngineDisk {
    pub fn new(path: String) -> EngineDisk {
        EngineDisk { disk: SimDisk::new(path), is_damaged: Arc::default() }
    }

    /// Flips a bit in about half of the files.
    pub fn damage(&self, random: &mut Random) {
        self.is_damaged.store(true, Ordering::Relaxed);
        for name in self.disk.list().unwrap_or_default() {
            let len = self.disk.contents(&name).map_or(0, |bytes| bytes.len());
            if random.chance(500) {
                self.disk.flip_bit(&name, random.index(len), 0);
            }
        }
    }

    /// Removes all files, as a quarantine does.
    pub fn discard(&self) -> Result<(), StorageError> {
        erase(&self.disk)?;
        self.is_damaged.store(false, Ordering::Relaxed);
        Ok(())
    }
}

/// Observes an engine's writes and violations.
pub trait EngineObserver: Send + Sync {
    /// Reports that the engine has violated one of its guarantees.
    fn report_violation(&self, detail: String);

    /// Called before a batch is written.
    fn before_write(&self, _batch: &Batch) {}
}

/// The settings of a simulated engine.
#[derive(Clone)]
pub struct EngineSettings {
    pub sizes: Sizes,
    /// After each write, and after each step of background work, the chance of another step.
    pub work_permille: u64,
    pub cipher: Option<Cipher>,
    pub planted: Option<Planted>,
    /// A planted bug: syncs of the manifest are acknowledged but not performed.
    pub skips_manifest_sync: bool,
}

/// The engine of one process.
pub struct SimEngine {
    tree: Arc<Tree>,
    files: EngineDisk,
    lifeline: Arc<Lifeline>,
    random: Mutex<Random>,
    work_permille: u64,
    observer: Arc<dyn EngineObserver>,
    /// True once a sync has failed, after which the tree may reject all writes.
    has_failed: AtomicBool,
    /// A long-lived view, and the hash of its contents when it was opened.
    open_view: Mutex<Option<(TreeView, u64)>>,
}

/// A hash of everything that a view holds.
fn hash(view: &TreeView) -> Result<u64, StorageError> {
    let mut hasher = Xxh64::new(0);
    view.scan(Range::all(), &mut |key, value| {
        for part in [key, value] {
            hasher.update(&part.len().to_be_bytes());
            hasher.update(part);
        }
        Control::Continue(())
    })?;
    Ok(hasher.digest())
}

impl SimEngine {
    /// Opens the engine from the files of earlier processes.
    ///
    /// # Errors
    ///
    /// Fails if the tree cannot be opened. The process then does not start.
    pub fn open(
        files: EngineDisk,
        settings: EngineSettings,
        lifeline: Arc<Lifeline>,
        random: Random,
        observer: Arc<dyn EngineObserver>,
    ) -> Result<SimEngine, StorageError> {
        let EngineSettings { sizes, work_permille, cipher, planted, skips_manifest_sync } =
            settings;
        let disk = CrashableDisk {
            disk: files.disk.clone(),
            lifeline: Arc::clone(&lifeline),
            skips_manifest_sync,
        };
        let mut tree = Tree::open(Arc::new(disk), sizes, cipher)?;
        tree.plant(planted);
        let random = Mutex::new(random);
        let open_view = Mutex::default();
        let has_failed = AtomicBool::new(false);
        let tree = Arc::new(tree);
        Ok(SimEngine {
            tree,
            files,
            lifeline,
            random,
            work_permille,
            observer,
            has_failed,
            open_view,
        })
    }

    /// Ends the process if its engine cannot continue, as in production.
    fn exit_on_fatal_error<T>(&self, done: Result<T, StorageError>) -> Result<T, StorageError> {
        if let Err(e) = &done
            && !self.lifeline.is_dead()
        {
            let is_expected = match e {
                StorageError::Corrupt { .. } => self.files.is_damaged.load(Ordering::Relaxed),
                _ => self.files.disk.fails_syncs() || self.has_failed.load(Ordering::Relaxed),
            };
            if !is_expected {
                self.observer.report_violation(e.to_string());
            }
            self.lifeline.die();
        }
        done
    }

    fn work(&self) -> Result<(), StorageError> {
        let mut random = self.random.lock().expect("the lock is not poisoned");
        let mut can_compact = true;
        while can_compact && self.tree.backlog().1 > RUNS_MAX {
            let step = self.tree.compact();
            can_compact = matches!(step, Ok(true));
            self.exit_on_fatal_background_error(step.map(drop))?;
            self.remove_obsolete_files()?;
        }
        while random.chance(self.work_permille) {
            let result = match random.below(20) {
                0..6 => self.tree.flush().map(drop),
                6..13 => self.tree.compact().map(drop),
                13..16 => self.tree.remove_obsolete_file().map(drop),
                16 => self.tree.scrub().map(drop),
                17 => self.tree.survey().map(drop),
                18 => {
                    self.tree.purge_skipped();
                    Ok(())
                }
                _ => self.check_view(),
            };
            self.exit_on_fatal_background_error(result)?;
        }
        Ok(())
    }

    fn remove_obsolete_files(&self) -> Result<(), StorageError> {
        loop {
            match self.tree.remove_obsolete_file() {
                Ok(true) => {}
                last => return self.exit_on_fatal_background_error(last.map(drop)),
            }
        }
    }

    /// As [`SimEngine::exit_on_fatal_error`], for work that is retried later.
    fn exit_on_fatal_background_error(
        &self,
        done: Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        match done {
            // Space is freed when a write needs it.
            Err(StorageError::Full { .. }) => Ok(()),
            Err(StorageError::Io { .. }) if self.files.disk.fails_syncs() => {
                self.has_failed.store(true, Ordering::Relaxed);
                Ok(())
            }
            done => self.exit_on_fatal_error(done),
        }
    }
}

impl SimEngine {
    /// Opens a view, or checks that the contents of the open view have not changed.
    fn check_view(&self) -> Result<(), StorageError> {
        let mut open_view = self.open_view.lock().expect("the lock is not poisoned");
        match open_view.take() {
            Some((view, initial_hash)) if hash(&view)? != initial_hash => {
                self.observer.report_violation("an open view has changed".to_owned());
            }
            Some(_) => {}
            None => {
                let view = self.tree.view();
                let initial_hash = hash(&view)?;
                *open_view = Some((view, initial_hash));
            }
        }
        Ok(())
    }
}

impl Engine for SimEngine {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StorageError> {
        self.exit_on_fatal_error(self.tree.get(key))
    }

    fn write(&self, batch: Batch) -> Result<(), StorageError> {
        if !self.lifeline.count_operation() {
            return Err(StorageError::Poisoned(None));
        }
        self.observer.before_write(&batch);
        self.exit_on_fatal_error(self.tree.write(batch))?;
        self.work()
    }

    fn view(&self) -> Result<Box<dyn View>, StorageError> {
        Ok(Box::new(self.tree.view()))
    }

    fn persist(&self) -> Result<(), StorageError> {
        let result = match self.tree.persist() {
            Err(StorageError::Full { .. }) => {
                // A real node waits until there is free space.
                self.files.disk.set_capacity(None);
                self.tree.persist()
            }
            result => result,
        };
        self.exit_on_fatal_error(result).map(drop)
    }

    fn scan(
        &self,
        range: Range,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> Control,
    ) -> Result<(), StorageError> {
        self.exit_on_fatal_error(self.tree.scan(&range, visit))
    }

    fn load(&self, ranges: &[Range]) -> Option<Load> {
        self.files.disk.set_capacity(None);
        Some(self.tree.load(ranges))
    }

    fn disk_bytes(&self) -> u64 {
        self.tree.disk_bytes()
    }

    fn damage(&self) -> Option<&str> {
        self.tree.damage()
    }
}
