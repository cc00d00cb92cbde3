//! Orders the writes to the target, which has no versions or tombstones that could reject an old one.
//!
//! Two kinds of writers run concurrently. The stream's readers apply every change of an item in order. The copy and the
//! repairs write *snapshots*: items that they have just read from the source. A snapshot contains every change that was
//! admitted before its read began, and the stream delivers all others, so the last write of an item must be either its
//! last change or a snapshot that was opened after that change was admitted.
//!
//! # Invariants
//!
//! - A snapshot omits an item whose change was admitted after the snapshot was opened. If it is already writing that
//!   item, the change waits.
//! - A write without a definite response, including any write of a killed process, may take effect until the settle
//!   time has passed. An item that changes meanwhile is *suspect*, and is copied again afterwards.
//! - The suspects are part of the state, so they are saved no later than the checkpoint that passes their change.
//! - Every set is bounded. A writer waits while one is full.
//!
//! Tested below, and by `tests/operations/migration/test_ordering.py`.

use crate::items::Key;
use crate::state::State;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Each of these two limits can be exceeded by the pages that are in flight.
const CHANGED_KEY_BYTES_MAX: usize = 1 << 20;
const UNSETTLED_WRITES_MAX: usize = 200_000;

pub struct WriteOrder {
    state: Arc<Mutex<State>>,
    settle_time: Duration,
    suspects_max: usize,
    hasher: RandomState,
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    snapshots: BTreeMap<u64, Stage>,
    next_id: u64,
    /// When the writes of an earlier process were last known to be in flight.
    inherited: Option<Instant>,
    /// When each write with an unknown outcome ended, and the hash of its key, oldest first.
    unsettled: VecDeque<(Instant, u64)>,
    /// How often each hash occurs in `unsettled`. A collision only causes an unnecessary repair.
    unsettled_counts: BTreeMap<u64, usize>,
    /// The suspects that the current repair will clear.
    repairing: BTreeSet<Key>,
}

enum Stage {
    Reading { changed: BTreeSet<Key>, bytes: usize },
    Writing(BTreeSet<Key>),
}

impl WriteOrder {
    /// The caller must own the state directory.
    pub fn new(state: Arc<Mutex<State>>, settle_time: Duration, suspects_max: usize) -> Self {
        let inherited =
            state.lock().expect("the lock is not poisoned").is_writing.then(Instant::now);
        let inner = Mutex::new(Inner { inherited, ..Inner::default() });
        WriteOrder { state, settle_time, suspects_max, hasher: RandomState::new(), inner }
    }

    /// Locks the state. A caller that also needs `inner` must lock `inner` first.
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the lock is not poisoned")
    }

    /// Locks `inner`, and removes the writes whose settle time has passed.
    fn inner(&self) -> MutexGuard<'_, Inner> {
        let mut inner = self.inner.lock().expect("the lock is not poisoned");
        inner.inherited.take_if(|at| at.elapsed() >= self.settle_time);
        while let Some(&(at, hash)) = inner.unsettled.front()
            && at.elapsed() >= self.settle_time
        {
            inner.unsettled.pop_front();
            if let Some(count @ 2..) = inner.unsettled_counts.remove(&hash) {
                inner.unsettled_counts.insert(hash, count - 1);
            }
        }
        inner
    }

    fn is_unsettled(&self, inner: &Inner, key: &Key) -> bool {
        inner.inherited.is_some() || inner.unsettled_counts.contains_key(&self.hasher.hash_one(key))
    }

    async fn poll<T>(&self, attempt: impl Fn(&mut Inner) -> Option<T>) -> T {
        loop {
            let result = attempt(&mut self.inner());
            match result {
                Some(result) => return result,
                None => sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Registers a snapshot. It must be opened before the source is read.
    pub async fn open_snapshot(&self) -> Snapshot<'_> {
        let open = |inner: &mut Inner| {
            (inner.unsettled.len() < UNSETTLED_WRITES_MAX).then(|| {
                inner.next_id += 1;
                let stage = Stage::Reading { changed: BTreeSet::new(), bytes: 0 };
                inner.snapshots.insert(inner.next_id, stage);
                inner.next_id
            })
        };
        Snapshot { order: self, id: self.poll(open).await }
    }

    /// Returns when the changes of these items, each with its time, may be written. If the caller does not write them,
    /// it must not advance its checkpoint.
    pub async fn admit(&self, changes: &BTreeMap<Key, u64>) {
        let conflicts = self.poll(|inner| inner.register_changes(changes)).await;
        let record_suspects = |inner: &mut Inner| {
            if conflicts.iter().any(|id| inner.snapshots.contains_key(id)) {
                return None;
            }
            let suspects = &mut self.state().suspects;
            let at_risk =
                Vec::from_iter(changes.iter().filter(|(key, _)| self.is_unsettled(inner, key)));
            let new = at_risk.iter().filter(|(key, _)| !suspects.contains_key(*key)).count();
            if new > 0 && suspects.len() + new > self.suspects_max {
                return None;
            }
            for (key, changed_ms) in at_risk {
                inner.repairing.remove(key);
                suspects.entry(key.clone()).or_insert(*changed_ms);
            }
            Some(())
        };
        self.poll(record_suspects).await;
    }

    /// Records writes that may still take effect.
    pub fn record_unknown_outcome<'a>(&self, keys: impl Iterator<Item = &'a Key>) {
        let mut inner = self.inner();
        let now = Instant::now();
        for hash in keys.map(|key| self.hasher.hash_one(key)) {
            inner.unsettled.push_back((now, hash));
            *inner.unsettled_counts.entry(hash).or_default() += 1;
        }
    }

    /// How long a write that has ended may still take effect.
    pub fn remaining_settle_time(&self) -> Option<Duration> {
        let inner = self.inner();
        let last = inner.unsettled.back().map(|(at, _)| *at).or(inner.inherited);
        last.map(|at| self.settle_time.saturating_sub(at.elapsed()))
    }

    /// Selects suspects whose older writes have settled. Only one repair may run at a time.
    pub fn begin_repair(&self, items_max: usize) -> Vec<Key> {
        let mut inner = self.inner();
        let state = self.state();
        let settled = state.suspects.keys().filter(|key| !self.is_unsettled(&inner, key));
        let keys = Vec::from_iter(settled.take(items_max).cloned());
        inner.repairing = keys.iter().cloned().collect();
        keys
    }

    /// Clears the selected suspects, except those that have become suspect again.
    pub fn end_repair(&self) {
        let mut inner = self.inner();
        let mut state = self.state();
        for key in std::mem::take(&mut inner.repairing) {
            state.suspects.remove(&key);
        }
    }
}

impl Inner {
    /// Removes the items from the snapshots that are being read, and returns the snapshots that are writing any.
    fn register_changes(&mut self, changes: &BTreeMap<Key, u64>) -> Option<Vec<u64>> {
        let is_full = |it: &Stage| matches!(it, Stage::Reading { bytes, .. } if *bytes >= CHANGED_KEY_BYTES_MAX);
        if self.unsettled.len() >= UNSETTLED_WRITES_MAX || self.snapshots.values().any(is_full) {
            return None;
        }
        let mut conflicts = Vec::new();
        for (id, stage) in &mut self.snapshots {
            match stage {
                Stage::Reading { changed, bytes } => {
                    let new = changes.keys().filter(|key| changed.insert((*key).clone()));
                    *bytes += new.map(String::len).sum::<usize>();
                }
                Stage::Writing(keys) => {
                    conflicts.extend(changes.keys().any(|key| keys.contains(key)).then_some(*id));
                }
            }
        }
        Some(conflicts)
    }
}

/// A read of the source whose items will be written. It must be dropped only after those writes have ended.
pub struct Snapshot<'a> {
    order: &'a WriteOrder,
    id: u64,
}

impl Snapshot<'_> {
    /// Removes the entries that must not be written, because the stream has changed their items.
    pub fn begin_writing<T>(&self, entries: &mut Vec<T>, key_of: impl Fn(&T) -> &Key) {
        let mut inner = self.order.inner();
        if let Some(Stage::Reading { changed, .. }) = inner.snapshots.get(&self.id) {
            entries.retain(|entry| !changed.contains(key_of(entry)));
        }
        let keys = entries.iter().map(|entry| key_of(entry).clone()).collect();
        inner.snapshots.insert(self.id, Stage::Writing(keys));
    }
}

impl Drop for Snapshot<'_> {
    fn drop(&mut self) {
        self.order.inner().snapshots.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use tokio::time::advance;

    const SETTLE_TIME: Duration = Duration::from_secs(30);

    fn order(is_writing: bool) -> WriteOrder {
        WriteOrder::new(
            Arc::new(Mutex::new(State { is_writing, ..State::default() })),
            SETTLE_TIME,
            2,
        )
    }

    fn keys(text: &str) -> Vec<Key> {
        text.split(' ').map(str::to_owned).collect()
    }

    fn changes(text: &str) -> BTreeMap<Key, u64> {
        keys(text).into_iter().map(|key| (key, 1)).collect()
    }

    fn admits(order: &WriteOrder, text: &str) -> bool {
        order.admit(&changes(text)).now_or_never().is_some()
    }

    fn written(snapshot: &Snapshot<'_>, text: &str) -> Vec<Key> {
        let mut page = keys(text);
        snapshot.begin_writing(&mut page, |key| key);
        page
    }

    #[tokio::test(start_paused = true)]
    async fn a_snapshot_omits_only_the_changes_that_followed_its_opening() {
        let order = order(false);
        assert!(admits(&order, "a"));
        let snapshot = order.open_snapshot().await;
        assert!(admits(&order, "b"));
        assert_eq!(written(&snapshot, "a b c"), ["a", "c"]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_waits_for_a_snapshot_that_is_writing_its_item_but_not_for_later_ones() {
        let order = order(false);
        let waiting = changes("a");
        let first = order.open_snapshot().await;
        written(&first, "a");
        assert!(admits(&order, "b"));
        let mut admission = Box::pin(order.admit(&waiting));
        assert!((&mut admission).now_or_never().is_none());
        let second = order.open_snapshot().await;
        written(&second, "a");
        drop(first);
        tokio::time::timeout(SETTLE_TIME, admission).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_waits_while_a_snapshot_has_too_many_changes() {
        let order = order(false);
        let snapshot = order.open_snapshot().await;
        assert!(admits(&order, &"k".repeat(CHANGED_KEY_BYTES_MAX)) && !admits(&order, "a"));
        drop(snapshot);
        assert!(admits(&order, "a"));
    }

    #[tokio::test(start_paused = true)]
    async fn an_item_that_changes_after_an_unknown_write_is_repaired_after_the_last_one() {
        let order = order(false);
        order.record_unknown_outcome(keys("a b").iter());
        assert!(admits(&order, "a c"));
        advance(SETTLE_TIME / 2).await;
        order.record_unknown_outcome(keys("a").iter());
        advance(SETTLE_TIME / 2).await;
        assert_eq!(order.remaining_settle_time(), Some(SETTLE_TIME / 2));
        assert!(order.begin_repair(9).is_empty());
        advance(SETTLE_TIME / 2).await;
        assert_eq!(order.begin_repair(9), ["a"]);
        order.end_repair();
        assert!(order.state().suspects.is_empty() && order.remaining_settle_time().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn after_a_kill_every_change_is_suspect_and_waits_if_there_are_too_many() {
        let order = order(true);
        assert!(admits(&order, "a b") && admits(&order, "a") && !admits(&order, "c"));
        advance(SETTLE_TIME).await;
        assert!(admits(&order, "c"));
        assert_eq!(order.begin_repair(9), ["a", "b"]);
        order.record_unknown_outcome(keys("b").iter());
        assert!(admits(&order, "b"));
        order.end_repair();
        assert_eq!(Vec::from_iter(order.state().suspects.keys()), ["b"]);
    }
}
