//! The watermarks of partitions that are awake but have no new changes. The node uploads them together, in the
//! list of `sleep::watermarks`.

use meridian_archive::Watermark;
use meridian_base::{PartitionId, TableId};
use meridian_raft::rt;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

/// If the list is not uploaded for this long, each partition uploads its own watermark again.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(3);

pub type Watermarks = BTreeMap<PartitionId, (TableId, Watermark)>;

#[derive(Default)]
pub struct IdleWatermarks(Mutex<Pending>);

#[derive(Default)]
struct Pending {
    watermarks: Watermarks,
    /// When the first watermark since the last upload was offered.
    since: Option<rt::Instant>,
}

impl IdleWatermarks {
    fn pending(&self) -> MutexGuard<'_, Pending> {
        self.0.lock().expect("no holder panics")
    }

    /// Queues a watermark whose position the partition has already stored in its own. Returns false if the list
    /// is overdue, so that the caller cannot rely on it.
    pub fn offer(&self, table: TableId, watermark: Watermark) -> bool {
        let mut pending = self.pending();
        pending.watermarks.insert(watermark.partition, (table, watermark));
        pending.since.get_or_insert_with(rt::now).elapsed() < UPLOAD_TIMEOUT
    }

    pub fn take(&self) -> Watermarks {
        std::mem::take(&mut self.pending().watermarks)
    }

    /// Records that everything taken so far is in the store.
    pub fn uploaded(&self) {
        let mut pending = self.pending();
        pending.since = (!pending.watermarks.is_empty()).then(rt::now);
    }
}
