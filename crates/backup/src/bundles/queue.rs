//! The watermarks and segments that wait for the node's next upload, and the bundles that wait to be read back.
//!
//! Tested below.

use meridian_archive::{BundledSegment, ObjectName, Watermark};
use meridian_base::{PartitionId, TableId};
use meridian_runtime as rt;
use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hasher};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

/// If an upload is overdue by this long, each partition uploads its own objects again.
const OVERDUE: Duration = Duration::from_secs(2);
const QUEUED_BYTES_MAX: usize = 16 * 1024 * 1024;
/// If more bundles than this await their read-back, as when the store cannot be read, all of them are assumed to be
/// lost.
const UNVERIFIED_MAX: usize = 1024;

pub type Watermarks = BTreeMap<PartitionId, (TableId, Watermark)>;
pub type SealedSegment = (BundledSegment, Vec<u8>);

pub struct UploadQueue {
    interval: Duration,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    watermarks: Watermarks,
    segments: Vec<SealedSegment>,
    bytes: usize,
    /// When the first offer since the last upload was made.
    since: Option<rt::Instant>,
    unverified: VecDeque<UploadedBundle>,
    losses: u64,
}

#[derive(Clone, Copy)]
pub struct UploadedBundle {
    pub name: ObjectName,
    pub fingerprint: u64,
    at: rt::Instant,
}

pub fn fingerprint(bytes: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(bytes);
    hasher.finish()
}

impl UploadQueue {
    pub fn new(interval: Duration) -> Self {
        UploadQueue { interval, state: Mutex::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the lock is not poisoned")
    }

    /// Queues a watermark, together with the segment that ends at its position unless that was stored or offered
    /// before. Returns false, and queues nothing, if the queue is overdue or full.
    pub fn offer(
        &self,
        table: TableId,
        watermark: Watermark,
        segment: Option<SealedSegment>,
    ) -> bool {
        let mut state = self.state();
        let is_full = segment.is_some() && state.bytes >= QUEUED_BYTES_MAX;
        if is_full || state.since.get_or_insert_with(rt::now).elapsed() >= self.interval + OVERDUE {
            return false;
        }
        state.watermarks.insert(watermark.partition, (table, watermark));
        state.bytes += segment.as_ref().map_or(0, |(_, sealed)| sealed.len());
        state.segments.extend(segment);
        true
    }

    /// The number of partitions that have made an offer since the last [`UploadQueue::take`].
    pub fn partitions(&self) -> usize {
        self.state().watermarks.len()
    }

    /// The age of the oldest offer that is not in the store yet.
    pub fn delay(&self) -> Duration {
        self.state().since.map(|since| since.elapsed()).unwrap_or_default()
    }

    pub fn take(&self) -> (Watermarks, Vec<SealedSegment>) {
        let mut state = self.state();
        state.bytes = 0;
        (std::mem::take(&mut state.watermarks), std::mem::take(&mut state.segments))
    }

    /// Records that everything taken so far is in the store.
    pub fn record_uploaded(&self) {
        let mut state = self.state();
        state.since = (!state.watermarks.is_empty()).then(rt::now);
    }

    pub fn verify_later(&self, name: ObjectName, fingerprint: u64) {
        let mut state = self.state();
        if state.unverified.len() >= UNVERIFIED_MAX {
            state.unverified.clear();
            state.losses += 1;
        }
        state.unverified.push_back(UploadedBundle { name, fingerprint, at: rt::now() });
    }

    /// The bundles of at least this age that have not been read back.
    pub fn unverified_bundles(&self, age: Duration) -> Vec<UploadedBundle> {
        self.state().unverified.iter().take_while(|one| one.at.elapsed() >= age).copied().collect()
    }

    pub fn record_verification(&self, name: ObjectName, is_intact: bool) {
        let mut state = self.state();
        state.unverified.retain(|one| one.name != name);
        state.losses += u64::from(!is_intact);
    }

    /// The number of times that bundles were found lost. After an increase, any partition's bundled changes may be
    /// incomplete.
    pub fn loss_count(&self) -> u64 {
        self.state().losses
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_base::Position;

    #[tokio::test(start_paused = true)]
    async fn an_overdue_queue_refuses_offers_until_its_contents_are_uploaded() {
        let queue = UploadQueue::new(Duration::from_secs(5));
        let offer = |position| {
            let mark = Watermark {
                partition: PartitionId(16),
                position: Position(position),
                commit_ms: 1,
            };
            queue.offer(TableId(1), mark, None)
        };
        assert!(offer(1));
        rt::sleep(Duration::from_secs(6)).await;
        assert!(offer(2));
        rt::sleep(Duration::from_secs(1)).await;
        assert!(!offer(3));
        assert_eq!(queue.take().0[&PartitionId(16)].1.position, Position(2));
        assert!(!offer(3), "taken, but not uploaded");
        queue.record_uploaded();
        assert!(offer(3));
    }
}
