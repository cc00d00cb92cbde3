//! The restorable times that this node last read, which it shows while the archive is slow or unreadable.

use meridian_api::backups::point_in_time::Restorable;
use meridian_base::TableId;
use meridian_control::region::{RegionState, TableRecord};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use tokio::sync::{Semaphore, watch};

/// Reads of one table that may outlive their requests.
const DETACHED_READS_MAX: usize = 1;

#[derive(Clone)]
pub(crate) struct LastWindow {
    pub times: watch::Sender<Option<Restorable>>,
    pub detached_reads: Arc<Semaphore>,
}

/// The cached windows, by table and the time at which its recovery was enabled.
#[derive(Default)]
pub(crate) struct LastWindows(Mutex<BTreeMap<(TableId, Option<u64>), LastWindow>>);

impl LastWindows {
    pub fn of(&self, state: &RegionState, table: &TableRecord) -> LastWindow {
        let key = |table: &TableRecord| (table.id, table.own.recovery.map(|it| it.since_ms));
        let mut windows = self.0.lock().expect("the lock is not poisoned");
        if !windows.contains_key(&key(table)) {
            windows
                .retain(|known, _| state.table_by_id(known.0).is_some_and(|it| key(it) == *known));
        }
        let new = || LastWindow {
            times: watch::Sender::new(None),
            detached_reads: Arc::new(Semaphore::new(DETACHED_READS_MAX)),
        };
        windows.entry(key(table)).or_insert_with(new).clone()
    }
}
