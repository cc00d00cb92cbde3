//! The engine of a simulated node: the production LSM tree on a disk that loses unsynced data.
//!
//! The tree has no thread: after each write the seed decides how much of its work is done.
//!
//! # Invariants
//!
//! - A process that crashed in the middle of its work writes nothing more.
//! - Damage that was not injected is a violation.

use crate::environment::disk::erase;
use crate::environment::lifeline::Lifeline;
use crate::environment::living_disk::LivingDisk;
use crate::random::Dice;
use meridian_storage::engine::lsm_tree::{Planted, Sizes, Tree, TreeView};
use meridian_storage::sim_disk::SimDisk;
use meridian_storage::{Batch, Cipher, Control, Disk, Engine, Load, Range, StorageError, View};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use xxhash_rust::xxh64::Xxh64;

/// The sorted runs beyond which a write waits for compaction, as it does in a write stall. Every read searches all runs.
const RUNS_MAX: usize = 32;

/// What survives an engine's processes.
#[derive(Clone)]
pub struct EngineDisk {
    pub disk: SimDisk,
    /// True while something in them may be damaged on purpose.
    pub is_damaged: Arc<AtomicBool>,
}

impl EngineDisk {
    pub fn new(path: String) -> EngineDisk {
        EngineDisk { disk: SimDisk::new(path), is_damaged: Arc::default() }
    }

    /// Flips a bit in about half of the files.
    pub fn damage(&self, dice: &mut Dice) {
        self.is_damaged.store(true, Ordering::Relaxed);
        for name in self.disk.list().unwrap_or_default() {
            let len = self.disk.contents(&name).map_or(0, |bytes| bytes.len());
            if dice.chance(500) {
                self.disk.flip_bit(&name, dice.place(len), 0);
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

/// Receives what an engine does.
pub trait EngineObserver: Send + Sync {
    /// The engine broke one of its guarantees.
    fn violated(&self, detail: String);

    /// A batch is about to be written.
    fn writes(&self, _batch: &Batch) {}
}

/// How an engine runs.
#[derive(Clone)]
pub struct EngineSettings {
    pub sizes: Sizes,
    /// After each write, and after each step of background work, the chance of another step.
    pub work_permille: u64,
    pub cipher: Option<Cipher>,
    pub planted: Option<Planted>,
    /// A planted bug: the manifest only claims to be synced.
    pub skips_manifest_sync: bool,
}

/// The engine of one process.
pub struct SimEngine {
    tree: Arc<Tree>,
    files: EngineDisk,
    life: Arc<Lifeline>,
    dice: Mutex<Dice>,
    work_permille: u64,
    observer: Arc<dyn EngineObserver>,
    /// True once a sync failed: the tree may take nothing more.
    has_failed: AtomicBool,
    /// A view that is open for long, and what it held at first.
    kept: Mutex<Option<(TreeView, u64)>>,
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
    /// Opens what earlier processes left.
    ///
    /// # Errors
    ///
    /// Why the process does not start.
    pub fn open(
        files: EngineDisk,
        settings: EngineSettings,
        life: Arc<Lifeline>,
        dice: Dice,
        observer: Arc<dyn EngineObserver>,
    ) -> Result<SimEngine, StorageError> {
        let EngineSettings { sizes, work_permille, cipher, planted, skips_manifest_sync } =
            settings;
        let disk =
            LivingDisk { disk: files.disk.clone(), life: Arc::clone(&life), skips_manifest_sync };
        let mut tree = Tree::open(Arc::new(disk), sizes, cipher)?;
        tree.plant(planted);
        let (dice, kept, has_failed) = (Mutex::new(dice), Mutex::default(), AtomicBool::new(false));
        let tree = Arc::new(tree);
        Ok(SimEngine { tree, files, life, dice, work_permille, observer, has_failed, kept })
    }

    /// Ends the process if its engine cannot continue, as in production.
    fn checked<T>(&self, done: Result<T, StorageError>) -> Result<T, StorageError> {
        if let Err(e) = &done
            && !self.life.is_dead()
        {
            let is_expected = match e {
                StorageError::Corrupt { .. } => self.files.is_damaged.load(Ordering::Relaxed),
                _ => self.files.disk.fails_syncs() || self.has_failed.load(Ordering::Relaxed),
            };
            if !is_expected {
                self.observer.violated(e.to_string());
            }
            self.life.die();
        }
        done
    }

    fn work(&self) -> Result<(), StorageError> {
        let mut dice = self.dice.lock().expect("no holder panics");
        let mut can_compact = true;
        while can_compact && self.tree.backlog().1 > RUNS_MAX {
            let step = self.tree.compact();
            can_compact = matches!(step, Ok(true));
            self.checked_in_background(step.map(drop))?;
            self.remove_obsolete_files()?;
        }
        while dice.chance(self.work_permille) {
            let done = match dice.below(20) {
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
            self.checked_in_background(done)?;
        }
        Ok(())
    }

    fn remove_obsolete_files(&self) -> Result<(), StorageError> {
        loop {
            match self.tree.remove_obsolete_file() {
                Ok(true) => {}
                last => return self.checked_in_background(last.map(drop)),
            }
        }
    }

    /// As [`SimEngine::checked`], for work that is retried later.
    fn checked_in_background(&self, done: Result<(), StorageError>) -> Result<(), StorageError> {
        match done {
            // Space is freed when a write needs it.
            Err(StorageError::Full { .. }) => Ok(()),
            Err(StorageError::Io { .. }) if self.files.disk.fails_syncs() => {
                self.has_failed.store(true, Ordering::Relaxed);
                Ok(())
            }
            done => self.checked(done),
        }
    }
}

impl SimEngine {
    /// Opens a view, or sees whether the one that is open has changed.
    fn check_view(&self) -> Result<(), StorageError> {
        let mut kept = self.kept.lock().expect("no holder panics");
        match kept.take() {
            Some((view, held)) if hash(&view)? != held => {
                self.observer.violated("an open view has changed".to_owned());
            }
            Some(_) => {}
            None => {
                let view = self.tree.view();
                let held = hash(&view)?;
                *kept = Some((view, held));
            }
        }
        Ok(())
    }
}

impl Engine for SimEngine {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StorageError> {
        self.checked(self.tree.get(key))
    }

    fn write(&self, batch: Batch) -> Result<(), StorageError> {
        if !self.life.operation() {
            return Err(StorageError::Poisoned(None));
        }
        self.observer.writes(&batch);
        self.checked(self.tree.write(batch))?;
        self.work()
    }

    fn view(&self) -> Result<Box<dyn View>, StorageError> {
        Ok(Box::new(self.tree.view()))
    }

    fn persist(&self) -> Result<(), StorageError> {
        let done = match self.tree.persist() {
            Err(StorageError::Full { .. }) => {
                // A real node waits until there is free space.
                self.files.disk.set_capacity(None);
                self.tree.persist()
            }
            done => done,
        };
        self.checked(done).map(drop)
    }

    fn scan(
        &self,
        range: Range,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> Control,
    ) -> Result<(), StorageError> {
        self.checked(self.tree.scan(&range, visit))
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
