//! Simulated full, unreadable and slow disks, which injected faults enable for drills and tests.
//!
//! On a full disk the engine's background writes fail. The Raft log continues, because its files are preallocated. On
//! a slow disk every sync of a [`crate::RealDisk`] is delayed, or blocks.
//!
//! # Invariants
//!
//! - No sync blocks beyond the deadline of its fault, even if nobody ends the fault.
//!
//! Tested below and by `engine/lsm_engine_tests.rs`.

use crate::StorageError;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Whether any disk is simulated as full.
static ANY_FULL: AtomicBool = AtomicBool::new(false);
static FULL: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());

/// Starts or stops simulating a full disk for all paths below a directory.
pub fn set_full(dir: &Path, full: bool) {
    let mut dirs = FULL.lock().unwrap_or_else(PoisonError::into_inner);
    dirs.retain(|known| known != dir);
    if full {
        dirs.push(dir.to_path_buf());
    }
    ANY_FULL.store(!dirs.is_empty(), Ordering::Relaxed);
}

/// Whether the disk of a path is simulated as full.
pub(crate) fn is_full(path: &Path) -> bool {
    ANY_FULL.load(Ordering::Relaxed) && {
        let dirs = FULL.lock().unwrap_or_else(PoisonError::into_inner);
        dirs.iter().any(|dir| path.starts_with(dir))
    }
}

/// Fails while the disk of a path is simulated as full.
pub(crate) fn check(path: &Path) -> Result<(), StorageError> {
    if is_full(path) { Err(StorageError::Full { path: path.to_path_buf() }) } else { Ok(()) }
}

static ANY_UNREADABLE: AtomicBool = AtomicBool::new(false);
static UNREADABLE: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());

/// Starts or stops failing every read below a directory, as a bad sector would.
pub fn set_unreadable(dir: &Path, is_unreadable: bool) {
    let mut dirs = UNREADABLE.lock().unwrap_or_else(PoisonError::into_inner);
    dirs.retain(|known| known != dir);
    dirs.extend(is_unreadable.then(|| dir.to_path_buf()));
    ANY_UNREADABLE.store(!dirs.is_empty(), Ordering::Relaxed);
}

pub(crate) fn check_read(path: &Path) -> std::io::Result<()> {
    let is_unreadable = ANY_UNREADABLE.load(Ordering::Relaxed) && {
        let dirs = UNREADABLE.lock().unwrap_or_else(PoisonError::into_inner);
        dirs.iter().any(|dir| path.starts_with(dir))
    };
    if is_unreadable { Err(rustix::io::Errno::IO.into()) } else { Ok(()) }
}

/// A fault that slows down syncs.
#[derive(Debug, Clone, Copy)]
pub struct Slowdown {
    /// Added to each sync. Without it, syncs block until the fault ends.
    pub delay: Option<Duration>,
    pub deadline: Instant,
}

static ANY_SLOW: AtomicBool = AtomicBool::new(false);
static SLOW: Mutex<Vec<(PathBuf, Slowdown)>> = Mutex::new(Vec::new());
static SLOW_CHANGED: Condvar = Condvar::new();

/// Replaces the slowdowns of everything below a directory, also for syncs that are waiting. Delays add up.
pub fn set_slow(dir: &Path, slowdowns: Vec<Slowdown>) {
    let mut slow = SLOW.lock().unwrap_or_else(PoisonError::into_inner);
    slow.retain(|(known, _)| known != dir);
    slow.extend(slowdowns.into_iter().map(|slowdown| (dir.to_path_buf(), slowdown)));
    ANY_SLOW.store(!slow.is_empty(), Ordering::Relaxed);
    SLOW_CHANGED.notify_all();
}

/// Blocks for as long as the slowdowns of a path require.
#[expect(clippy::disallowed_methods, reason = "the delay of a real disk is real time")]
pub(crate) fn delay_sync(path: &Path) {
    if !ANY_SLOW.load(Ordering::Relaxed) {
        return;
    }
    let began = Instant::now();
    let mut slow = SLOW.lock().unwrap_or_else(PoisonError::into_inner);
    loop {
        let now = Instant::now();
        let active = slow.iter().filter(|(dir, it)| path.starts_with(dir) && it.deadline > now);
        let Some(deadline) = active.clone().map(|(_, it)| it.deadline).min() else { return };
        let delay: Option<Duration> = active.map(|(_, it)| it.delay).sum();
        let until = delay.map_or(deadline, |delay| deadline.min(began + delay));
        if until <= now {
            return;
        }
        slow =
            SLOW_CHANGED.wait_timeout(slow, until - now).unwrap_or_else(PoisonError::into_inner).0;
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "elapsed time is the subject")]
mod tests {
    use super::*;
    use crate::{Disk, RealDisk};

    #[test]
    fn a_sync_waits_for_the_delays_the_deadline_or_the_end_of_the_fault() {
        let dir = tempfile::TempDir::new().unwrap();
        let ms = Duration::from_millis;
        let file = RealDisk::open(&dir.path().join("log")).unwrap().create("f").unwrap();
        let slowdown = |delay, lasts| Slowdown { delay, deadline: Instant::now() + lasts };
        let began = Instant::now();
        let hour = ms(3_600_000);
        set_slow(dir.path(), vec![slowdown(Some(ms(30)), hour); 2]);
        file.sync().unwrap();
        assert!(began.elapsed() >= ms(60));

        let hang = slowdown(None, ms(50));
        set_slow(dir.path(), vec![hang]);
        file.sync().unwrap();
        assert!(Instant::now() >= hang.deadline);

        set_slow(dir.path(), vec![slowdown(None, hour)]);
        let elsewhere = tempfile::TempDir::new().unwrap();
        RealDisk::open(elsewhere.path()).unwrap().sync_dir().unwrap();
        let blocked = std::thread::spawn(move || file.sync());
        std::thread::sleep(ms(50));
        assert!(!blocked.is_finished());
        set_slow(dir.path(), Vec::new());
        blocked.join().unwrap().unwrap();
    }
}
