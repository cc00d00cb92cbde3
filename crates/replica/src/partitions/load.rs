//! Counts the keys that requests to a replica touch, and samples them while the partition is hot.

use crate::messages::items::ItemRequest;
use meridian_runtime as rt;
use std::collections::VecDeque;
use std::ops::Bound;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

/// The newest sampled keys that are kept.
const SAMPLE_KEYS_MAX: usize = 512;

#[derive(Default)]
pub struct Load {
    keys: AtomicU64,
    client_writes: AtomicU64,
    /// One key in this many is sampled, on average; none if it is 0.
    sampling_period: AtomicU64,
    sample: Mutex<VecDeque<Vec<u8>>>,
}

impl Load {
    /// The writes of clients since the replica was opened.
    pub fn client_writes(&self) -> u64 {
        self.client_writes.load(Ordering::Relaxed)
    }

    pub(crate) fn note(&self, request: &ItemRequest) {
        if request.is_probe() {
            return;
        }
        if request.is_client_write() {
            self.client_writes.fetch_add(1, Ordering::Relaxed);
        }
        match request {
            ItemRequest::Write(write) => self.count([write], |one| one.key.encode().into_bytes()),
            ItemRequest::Get(get, _) => self.count([get], |one| one.key.encode().into_bytes()),
            ItemRequest::Stamped(keys) => self.count(keys, |key| key.encode().into_bytes()),
            ItemRequest::Replicate(changes, ..) => self.count(changes, |one| one.key.clone()),
            ItemRequest::IndexBatch(batch) => self.count(&batch.entries, |one| one.key.clone()),
            ItemRequest::Page(page, _) => {
                if let Bound::Included(key) | Bound::Excluded(key) = &page.start {
                    self.count([key], Vec::clone);
                }
            }
            ItemRequest::Transact(step) => {
                if let Some(writes) = step.writes() {
                    self.count(writes, |one| one.key.encode().into_bytes());
                }
            }
            // A search would visit both halves after a split.
            ItemRequest::Search(_)
            | ItemRequest::CloseShard(_)
            | ItemRequest::FenceJobs(..)
            | ItemRequest::KeepTombstones
            | ItemRequest::Changes(..)
            | ItemRequest::Token(_)
            | ItemRequest::Lease(_) => {}
        }
    }

    fn count<I: IntoIterator<IntoIter: ExactSizeIterator>>(
        &self,
        all: I,
        key: impl Fn(I::Item) -> Vec<u8>,
    ) {
        let all = all.into_iter();
        self.keys.fetch_add(all.len() as u64, Ordering::Relaxed);
        let period = self.sampling_period.load(Ordering::Relaxed);
        if period == 0 {
            return;
        }
        for one in all.filter(|_| rt::random().is_multiple_of(period)) {
            let mut sample = self.sample.lock().expect("the lock is not poisoned");
            if sample.len() == SAMPLE_KEYS_MAX {
                sample.pop_front();
            }
            sample.push_back(key(one));
        }
    }

    /// The keys that were touched since the replica was opened.
    pub fn keys(&self) -> u64 {
        self.keys.load(Ordering::Relaxed)
    }

    /// Samples one key in `period`, or none. A change discards the sample.
    pub fn set_sampling(&self, period: Option<u64>) {
        let period = period.unwrap_or(0);
        if self.sampling_period.swap(period, Ordering::Relaxed) != period {
            *self.sample.lock().expect("the lock is not poisoned") = VecDeque::new();
        }
    }

    /// The sampled keys, in order of arrival.
    pub fn sample(&self) -> Vec<Vec<u8>> {
        self.sample.lock().expect("the lock is not poisoned").iter().cloned().collect()
    }
}
