//! Times the writes and syncs of the Raft log, including one that has not returned yet.

use meridian_runtime as rt;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

/// The sync latency of a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SyncTimes {
    /// The duration of the last write that was synced; zero before the first.
    pub last: Duration,
    /// The time since that write ended.
    pub age: Option<Duration>,
    /// For how long the current write or sync has been pending.
    pub pending: Option<Duration>,
}

#[derive(Default)]
pub struct SyncTimer(Mutex<State>);

#[derive(Default)]
struct State {
    began: Option<rt::Instant>,
    last: Duration,
    last_ended: Option<rt::Instant>,
}

impl SyncTimer {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("the lock is not poisoned")
    }

    pub fn begin(&self) {
        self.state().began = Some(rt::now());
    }

    /// A write without a sync reaches only the page cache, so its speed says nothing about the disk.
    pub fn end(&self, has_synced: bool) {
        let mut state = self.state();
        if let Some(began) = state.began.take().filter(|_| has_synced) {
            let now = rt::now();
            state.last = now - began;
            state.last_ended = Some(now);
        }
    }

    pub fn times(&self) -> SyncTimes {
        let state = self.state();
        let since = |at: Option<rt::Instant>| at.map(|at| at.elapsed());
        SyncTimes { last: state.last, age: since(state.last_ended), pending: since(state.began) }
    }
}
