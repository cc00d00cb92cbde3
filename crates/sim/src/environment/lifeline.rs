//! One process of a node, from its start to its end.

use meridian_runtime as rt;
use meridian_runtime::Process;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

/// In a cluster, a process's number is its node's id times this, plus the number of its start.
const STARTS_MAX: u64 = 10_000;

pub fn process_of(node: u64, start: u64) -> Process {
    Process(node * STARTS_MAX + start)
}

pub fn node_of(process: Process) -> u64 {
    process.0 / STARTS_MAX
}

/// The liveness of a simulated process. When the process dies, its tasks are dropped immediately.
pub struct Lifeline {
    process: Process,
    dead: AtomicBool,
    /// The number of disk or engine operations until the process crashes; negative if no crash is scheduled.
    crash_countdown: AtomicI64,
}

impl Lifeline {
    /// Creates the state of a running process.
    pub fn new(process: Process) -> Lifeline {
        Lifeline { process, dead: AtomicBool::new(false), crash_countdown: AtomicI64::new(-1) }
    }

    pub fn process(&self) -> Process {
        self.process
    }

    pub fn die(&self) {
        self.dead.store(true, Ordering::Relaxed);
        rt::kill(self.process);
    }

    pub fn is_dead(&self) -> bool {
        self.dead.load(Ordering::Relaxed)
    }

    /// Schedules a crash after this many further disk or engine operations.
    pub fn crash_after(&self, operations: u32) {
        self.crash_countdown.store(i64::from(operations), Ordering::Relaxed);
    }

    /// Cancels the scheduled crash.
    pub fn cancel_crash(&self) {
        self.crash_countdown.store(-1, Ordering::Relaxed);
    }

    /// Counts a disk or engine operation. Returns false if the process is dead, or crashes at this operation.
    pub fn count_operation(&self) -> bool {
        if self.is_dead() {
            return false;
        }
        let remaining = self.crash_countdown.load(Ordering::Relaxed);
        match remaining {
            ..0 => true,
            0 => {
                self.die();
                false
            }
            1.. => {
                self.crash_countdown.store(remaining - 1, Ordering::Relaxed);
                true
            }
        }
    }
}
