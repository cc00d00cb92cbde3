//! Trains, fills and evicts the vector caches of a node, as background work.
//!
//! # Invariants
//!
//! - One partition is trained at a time, in memory that is reserved for its sample.
//! - A cache is evicted for another one only if it has not been searched recently, so that an index that is larger than
//!   the memory does not evict its own partitions in turn.
//!
//! Tested by `cluster_tests/tables/vectors.rs` of `node`.

use crate::context::NodeContext;
use crate::partitions::hosting::Hosting;
use crate::partitions::range_reads::broken_replica_error;
use crate::partitions::vector_caches::{Cached, Source};
use crate::refused::Refused;
use meridian_base::boxed;
use meridian_runtime as rt;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A cache that has not been searched for this long yields its memory to another one.
const EVICTABLE_AFTER: Duration = Duration::from_secs(60);
/// After this long without a search, a cache is dropped in any case, because keeping it current takes processor time.
const UNUSED_AFTER: Duration = Duration::from_secs(24 * 3600);
const SAMPLE_BYTES_MAX: usize = 32 << 20;
const SAMPLE_STEP_BYTES: usize = 4 << 20;
/// The size of one step that fills a cache. Searches of the partition wait during such a step.
const FILL_STEP_BYTES: usize = 256 << 10;

#[boxed]
pub async fn run(node: Arc<NodeContext>) {
    let limit = usize::try_from(node.options.vector_cache_bytes).unwrap_or(usize::MAX);
    let sample_bytes = SAMPLE_BYTES_MAX.min(limit / 8);
    node.hosting.vector_caches.bytes_max.store(limit - sample_bytes, Relaxed);
    let mut builder = Builder { hosting: &node.hosting, sample_bytes, refresh_at: rt::now() };
    let mut stop = node.stop.subscribe();
    tokio::select! {
        biased;
        _ = stop.wait_for(|stops| *stops) => {}
        () = builder.run() => {}
    }
}

struct Builder<'a> {
    hosting: &'a Hosting,
    sample_bytes: usize,
    refresh_at: rt::Instant,
}

impl Builder<'_> {
    async fn run(&mut self) {
        let caches = &self.hosting.vector_caches;
        loop {
            self.refresh_all().await;
            if caches.all().is_empty() {
                caches.added.notified().await;
            }
            // A cache that is evicted meanwhile must not stay allocated.
            let all: Vec<_> = caches.all().iter().map(Arc::downgrade).collect();
            for cached in all {
                let Some(cached) = cached.upgrade() else { continue };
                let result = self.build(&cached).await;
                self.drop_if_failed(&cached, result);
            }
            rt::sleep(POLL_INTERVAL).await;
        }
    }

    /// Applies the replicas' changes before too many accumulate, and drops the caches that have become useless.
    async fn refresh_all(&mut self) {
        let caches = &self.hosting.vector_caches;
        for cached in caches.all() {
            let summary = cached.summary();
            match self.hosting.vector_source(cached.partition) {
                Some(source) if summary.searched_at.elapsed() < UNUSED_AFTER => {
                    if source.position > summary.position {
                        // Like an index update, this is proportional to the admitted writes.
                        let update = || caches.update(&cached, &source, |_, _| Ok(()));
                        self.drop_if_failed(&cached, rt::long_work::run(update).await);
                    }
                }
                _ => caches.remove(cached.partition),
            }
        }
        metrics::gauge!("meridian_vector_cache_bytes").set(caches.bytes() as f64);
        metrics::gauge!("meridian_vector_cache_vectors").set(caches.vectors() as f64);
        self.refresh_at = rt::now() + POLL_INTERVAL;
    }

    fn drop_if_failed(&self, cached: &Cached, result: Result<(), Refused>) {
        if let Err(Refused::Broken(error)) = result {
            tracing::warn!(partition = %cached.partition, error, "cannot update a vector cache; dropping it");
            self.hosting.vector_caches.remove(cached.partition);
        }
    }

    async fn build(&mut self, cached: &Arc<Cached>) -> Result<(), Refused> {
        let caches = &self.hosting.vector_caches;
        let summary = cached.summary();
        if summary.needs_training && (summary.vectors > 0 || self.make_room(cached)) {
            self.train(cached).await?;
        }
        loop {
            let summary = cached.summary();
            let can_grow = !summary.is_complete && !summary.needs_training;
            if !(summary.is_migrating || can_grow && self.make_room(cached)) {
                return Ok(());
            }
            self.step(cached, |source| {
                caches.update(cached, source, |cache, view| cache.fill(view, FILL_STEP_BYTES))
            })
            .await?;
            if !summary.is_migrating && cached.summary().vectors <= summary.vectors {
                // The next entry may be larger than the free memory.
                return Ok(());
            }
        }
    }

    async fn train(&mut self, cached: &Arc<Cached>) -> Result<(), Refused> {
        let caches = &self.hosting.vector_caches;
        let sample_bytes = self.sample_bytes;
        let sizes = self.hosting.contents(cached.partition).ok_or(Refused::Retry)?.sizes;
        let entries = sizes.first().map_or(0, |(items, _)| *items);
        let mut sample =
            self.step(cached, |_| Ok(cached.read().begin_sample(entries, sample_bytes))).await?;
        let mut training = loop {
            let scan = |source: &Source| {
                let view = source.view()?;
                cached
                    .read()
                    .continue_sample(view.as_ref(), &mut sample, SAMPLE_STEP_BYTES)
                    .map_err(broken_replica_error)
            };
            if let Some(training) = self.step(cached, scan).await? {
                break training;
            }
        };
        while !self.step(cached, |_| Ok(training.step())).await? {}
        metrics::counter!("meridian_vector_cache_trainings_total").increment(1);
        self.step(cached, |source| {
            caches.update(cached, source, |cache, _| {
                cache.install(training, &sample);
                Ok(())
            })
        })
        .await
    }

    /// Runs a piece of background work, unless the cache has been dropped.
    async fn step<T>(
        &mut self,
        cached: &Arc<Cached>,
        work: impl FnOnce(&Source) -> Result<T, Refused>,
    ) -> Result<T, Refused> {
        // Neither admission nor long work suspends the task on an idle node, and it must notice a shutdown.
        tokio::task::yield_now().await;
        if rt::now() >= self.refresh_at {
            self.refresh_all().await;
        }
        let source = self.hosting.vector_source(cached.partition);
        let source = source.filter(|_| self.hosting.vector_caches.is_current(cached));
        let source = source.ok_or(Refused::Retry)?;
        let _permit = self.hosting.admission.admit_background(source.spec.table).await;
        rt::long_work::run(|| work(&source)).await
    }

    /// Evicts idle caches for one that is in use. Returns whether there is memory for new centroids and some vectors.
    fn make_room(&self, cached: &Cached) -> bool {
        let caches = &self.hosting.vector_caches;
        let is_idle = |it: &Cached| it.summary().searched_at.elapsed() >= EVICTABLE_AFTER;
        while caches.bytes() + self.sample_bytes / 4 > caches.bytes_max.load(Relaxed) {
            let oldest = caches.all().into_iter().min_by_key(|it| it.summary().searched_at);
            match oldest.filter(|oldest| is_idle(oldest) && !is_idle(cached)) {
                Some(oldest) => caches.remove(oldest.partition),
                None => return false,
            }
        }
        true
    }
}
