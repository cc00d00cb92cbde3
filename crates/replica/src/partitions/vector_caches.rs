//! The vector caches of a node's replicas, and the searches that use them. A cache outlasts the sleep of its replica.
//!
//! # Invariants
//!
//! - A search first brings the cache up to date with its replica.
//! - A change that takes the caches beyond their memory limit shrinks the changed cache.
//! - Only long work locks a cache, so no serving thread waits for one.
//!
//! Tested by `cluster_tests/tables/vectors.rs` of `node`.

use crate::admission::{Admission, Class};
use crate::partitions::partition_machine::SharedReplica;
use crate::partitions::range_reads::{broken_replica_error, time_read};
use crate::refused::Refused;
use meridian_base::{PartitionId, Position};
use meridian_partition::vectors::{self, SearchPage, SearchRequest, VectorCache};
use meridian_partition::{PartitionError, PartitionSpec};
use meridian_runtime as rt;
use meridian_storage::{Engine, View};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, RwLock, RwLockReadGuard};
use tokio::sync::Notify;

/// The uncached entries that a search scans for each admission.
const SCAN_BYTES_MAX: usize = 8 << 20;

/// The parts of a replica that a search needs.
pub(crate) struct Source {
    pub spec: PartitionSpec,
    pub engine: Arc<dyn Engine>,
    /// `None` while the replica is sleeping.
    pub open: Option<SharedReplica>,
    pub position: Position,
}

impl Source {
    pub fn view(&self) -> Result<Box<dyn View>, Refused> {
        self.check_access()?;
        let view = self.engine.view().map_err(broken_replica_error)?;
        self.check_access().map(|()| view)
    }

    fn check_access(&self) -> Result<(), Refused> {
        self.open.as_ref().map_or(Ok(()), SharedReplica::check_access)
    }
}

/// The properties of a cache that can be read without locking it.
#[derive(Clone, Copy)]
pub(crate) struct Summary {
    pub position: Position,
    pub bytes: usize,
    pub vectors: usize,
    pub needs_training: bool,
    pub is_migrating: bool,
    pub is_complete: bool,
    pub searched_at: rt::Instant,
}

impl Summary {
    fn of(cache: &VectorCache, searched_at: rt::Instant) -> Self {
        Summary {
            position: cache.position(),
            bytes: cache.bytes(),
            vectors: cache.vectors(),
            needs_training: cache.needs_training(),
            is_migrating: cache.is_migrating(),
            is_complete: cache.uncached().is_none(),
            searched_at,
        }
    }
}

pub(crate) struct Cached {
    pub partition: PartitionId,
    cache: RwLock<VectorCache>,
    summary: Mutex<Summary>,
}

impl Cached {
    pub fn read(&self) -> RwLockReadGuard<'_, VectorCache> {
        self.cache.read().expect("the lock is not poisoned")
    }

    pub fn summary(&self) -> Summary {
        *self.lock_summary()
    }

    fn lock_summary(&self) -> MutexGuard<'_, Summary> {
        self.summary.lock().expect("the lock is not poisoned")
    }
}

#[derive(Default)]
pub struct VectorCaches {
    caches: Mutex<BTreeMap<PartitionId, Arc<Cached>>>,
    /// The limit of all caches together, which the builder sets.
    pub(crate) bytes_max: AtomicUsize,
    /// Notified when a cache is added.
    pub(crate) added: Notify,
}

impl VectorCaches {
    fn caches(&self) -> MutexGuard<'_, BTreeMap<PartitionId, Arc<Cached>>> {
        self.caches.lock().expect("the lock is not poisoned")
    }

    pub(crate) fn all(&self) -> Vec<Arc<Cached>> {
        self.caches().values().cloned().collect()
    }

    pub fn contains(&self, partition: PartitionId) -> bool {
        self.caches().contains_key(&partition)
    }

    pub(crate) fn is_current(&self, cached: &Arc<Cached>) -> bool {
        self.caches().get(&cached.partition).is_some_and(|current| Arc::ptr_eq(current, cached))
    }

    pub(crate) fn remove(&self, partition: PartitionId) {
        let removed = self.caches().remove(&partition);
        if let Some(removed) = removed {
            // Freeing a large cache takes tens of milliseconds.
            rt::spawn(rt::blocking(move || drop(removed)));
        }
    }

    pub fn bytes(&self) -> usize {
        self.caches().values().map(|cached| cached.summary().bytes).sum()
    }

    pub fn vectors(&self) -> usize {
        self.caches().values().map(|cached| cached.summary().vectors).sum()
    }

    pub(crate) async fn search(
        &self,
        admission: &Admission,
        source: Source,
        request: &SearchRequest,
    ) -> Result<SearchPage, Refused> {
        source.check_access()?;
        let cached = self.for_search(&source.spec, request);
        let _permit = admission.admit(Class::Scan, source.spec.table, 1).await?;
        let search = || {
            if cached.summary().position < source.position {
                self.update(&cached, &source, |_, _| Ok(()))?;
            }
            let cache = cached.read();
            let path = if cache.uncached().is_some() { "scan" } else { "cache" };
            metrics::counter!("meridian_vector_searches_total", "path" => path).increment(1);
            vectors::search(source.view()?.as_ref(), &cache, request, SCAN_BYTES_MAX)
                .map_err(broken_replica_error)
        };
        rt::long_work::run(|| time_read(search).0).await
    }

    fn for_search(&self, spec: &PartitionSpec, request: &SearchRequest) -> Arc<Cached> {
        let mut caches = self.caches();
        let cached = caches.entry(spec.partition).or_insert_with(|| {
            self.added.notify_one();
            let cache = VectorCache::new(spec, request);
            let summary = Mutex::new(Summary::of(&cache, rt::now()));
            Arc::new(Cached { partition: spec.partition, cache: RwLock::new(cache), summary })
        });
        cached.lock_summary().searched_at = rt::now();
        Arc::clone(cached)
    }

    /// Catches up with the replica, changes the cache, and enforces the memory limit. It may block.
    pub(crate) fn update(
        &self,
        cached: &Cached,
        source: &Source,
        change: impl FnOnce(&mut VectorCache, &dyn View) -> Result<(), PartitionError>,
    ) -> Result<(), Refused> {
        let mut cache = cached.cache.write().expect("the lock is not poisoned");
        // The installation of a snapshot holds the replica's lock.
        source.check_access()?;
        let mut replica = source.open.as_ref().map(SharedReplica::lock);
        let position = replica.as_ref().map_or(source.position, |it| it.header().position);
        if position < cache.position() {
            // The replica was opened again while this work waited.
            return Err(Refused::Retry);
        }
        let view = source.view()?;
        let changed = replica.as_mut().and_then(|it| it.take_changed_keys(cache.position()));
        let changed = changed.or_else(|| (position == cache.position()).then(Vec::new));
        drop(replica);
        let result = cache.catch_up(view.as_ref(), position, changed);
        let result = result.and_then(|()| change(&mut cache, view.as_ref()));
        if result.is_err() {
            cache.clear();
        }
        let others = self.bytes().saturating_sub(cached.summary().bytes);
        cache.shrink_to(self.bytes_max.load(Relaxed).saturating_sub(others));
        let mut summary = cached.lock_summary();
        *summary = Summary::of(&cache, summary.searched_at);
        result.map_err(broken_replica_error)
    }
}
