//! Loads the items of a restored partition from the archive into this node's engine, before its replica is opened.
//!
//! # Invariants
//!
//! - An attempt that is interrupted starts the partition again. Partitions that are complete are kept.
//! - Threads of low priority read the items and build the files. Batches, which hold the engine's lock, are written
//!   at normal priority, except by an engine that cannot load files.
//!
//! Tested by `cluster_tests/backup/bulk_loads.rs`.

use crate::archive::Archive;
use crate::objects::{ObjectError, Objects};
use crate::restore::loaded_source::LoadedSource;
use crate::restore::partition::{Attempts, Interrupted, PartitionRestore, REPORT_INTERVAL};
use crate::restore::rate_limit::RateLimit;
use crate::restore::reading::PartitionReader;
use meridian_archive::{ArchivedItem, KeyHistory, RestorePart};
use meridian_model::KeyRange;
use meridian_partition::{BulkLoad, PartitionError};
use meridian_replica::partitions::load_request::{LoadRequest, Loader};
use meridian_replica::refused::Refused;
use meridian_replica::tasks::task::Task;
use meridian_runtime as rt;
use meridian_runtime::long_work::Priority;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::sync::{OnceCell, SemaphorePermit, mpsc};

/// The interval of checks while the disk is short of space.
const DISK_INTERVAL: Duration = Duration::from_secs(1);

/// The next items, or none after the last.
type Batch = Result<Option<Vec<ArchivedItem>>, ObjectError>;

pub fn for_archive(archive: &Arc<Archive>) -> Loader {
    let archive = Arc::clone(archive);
    Box::new(move |request| Box::pin(run(Arc::clone(&archive), request)))
}

async fn run(archive: Arc<Archive>, LoadRequest { spec, guard }: LoadRequest) -> Option<BulkLoad> {
    let node = &archive.node;
    let report = node.tasks.begin("restore", format!("partition {}", spec.partition));
    let load = {
        let state = node.control.region_state();
        let table = state.table_by_id(spec.table)?;
        let record = state.partitions().get(&spec.partition)?;
        let replicas = record.replicas.voters.len().max(1) as u64;
        let rate_limit = archive.rate_limit.as_ref().map(|it| it.shared_by(replicas));
        Load {
            restore: PartitionRestore::new(
                Arc::clone(&archive),
                spec,
                table.restore.as_ref()?.source.clone(),
            ),
            created_ms: table.created_ms,
            is_first_leader: record.first_leader.is_none_or(|first| first == node.id()),
            replicas,
            rate_limit: rate_limit.map(Arc::new),
            source: OnceLock::new(),
            guard,
        }
    };
    let mut attempts = Attempts::new(report);
    loop {
        match attempts.retries.attempt(load.attempt()).await {
            Ok(loaded) => return Some(loaded),
            Err(error) => {
                // The source may be gone, and a leader can send a snapshot.
                load.restore.pending_in(&node.control.region_state())?;
                attempts.back_off(&load.restore, error).await;
            }
        }
    }
}

struct Load {
    restore: PartitionRestore,
    created_ms: u64,
    /// The first leader reports the size of a partition that waits for its turn.
    is_first_leader: bool,
    /// The number of replicas, each of which counts its share of the bytes.
    replicas: u64,
    rate_limit: Option<Arc<RateLimit>>,
    /// Kept across attempts, because the objects record the damaged chunks to avoid.
    source: OnceLock<Arc<LoadedSource>>,
    guard: Arc<dyn Send + Sync>,
}

impl Load {
    async fn attempt(&self) -> Result<BulkLoad, Interrupted> {
        let restore = &self.restore;
        let turns = &self.restore.archive.load_permits;
        let is_first_attempt = self.source.get().is_none();
        let source = self.source()?;
        let objects = Arc::clone(&source.objects);
        // Determine the size before queueing, so that the table's progress includes the partitions that are still
        // waiting.
        let sizing = turns.sizing.acquire().await;
        // A later attempt reads the lineage again, because a split may have been archived since.
        let parts = if is_first_attempt {
            let whole = KeyRange::full();
            let all = source.parts.get_or_try_init(|| restore.source_parts(&objects, &whole));
            restore.parts_among(&objects, all.await?).await?
        } else {
            restore.parts(&objects).await?
        };
        drop(sizing);
        let waiting = async {
            rt::sleep(REPORT_INTERVAL).await;
            if self.is_first_leader {
                restore.report_progress().await;
            }
            std::future::pending::<!>().await
        };
        let turn = tokio::select! {
            biased;
            turn = turns.loading.acquire() => turn,
            never = waiting => never,
        };
        let load = tokio::select! {
            biased;
            load = self.fill(objects, parts) => load?,
            never = restore.keep_reporting() => never,
        };
        drop(turn);
        restore.report_progress().await;
        Ok(load)
    }

    /// The partitions of a table share its source, which may hold a whole manifest.
    fn source(&self) -> Result<Arc<LoadedSource>, Interrupted> {
        let PartitionRestore { archive, spec, source, .. } = &self.restore;
        let mut sources = archive.loaded_sources.lock().expect("the lock is not poisoned");
        sources.retain(|_, loaded| loaded.strong_count() > 0);
        let loaded = sources.get(&spec.table).and_then(Weak::upgrade).or_else(|| {
            let objects = archive.unthrottled_objects_of_source(source)?;
            let objects = Arc::new(objects.with_rate_limit(self.rate_limit.clone()));
            Some(Arc::new(LoadedSource { objects, parts: OnceCell::new() }))
        });
        let loaded = loaded.ok_or(Interrupted::Unconfigured)?;
        sources.insert(spec.table, Arc::downgrade(&loaded));
        Ok(Arc::clone(self.source.get_or_init(|| loaded)))
    }

    async fn fill(
        &self,
        objects: Arc<Objects>,
        parts: Vec<RestorePart>,
    ) -> Result<BulkLoad, Interrupted> {
        let node = &self.restore.archive.node;
        let at_ms = self.restore.source.at_ms;
        let (sender, mut batches) = mpsc::channel(1);
        let _reader = Task::start_background(async move {
            let end = read(&objects, &parts, at_ms, &sender).await;
            let _ = sender.send(end.map(|()| None)).await;
        });
        let engine = Arc::clone(&node.engine);
        let spec = self.restore.spec.clone();
        let created_ms = self.created_ms;
        let begin = move || BulkLoad::begin(&engine, spec, created_ms);
        let mut load = self.blocking(Priority::Normal, begin).await?;
        while let Some(items) = batches.recv().await.ok_or(Refused::Retry)?? {
            let count = items.len();
            let bytes = items.iter().map(ArchivedItem::bytes).sum();
            let turn = self.await_turn(bytes).await;
            let push = move || {
                items.iter().try_for_each(|it| load.push(&it.key, &it.image, it.version))?;
                Ok(load)
            };
            load = self.blocking(Priority::Low, push).await?;
            drop(turn);
            let entries = load.take_entries();
            let engine = Arc::clone(&node.engine);
            if !entries.is_empty() {
                self.blocking(Priority::Normal, move || Ok(engine.write(entries)?)).await?;
            }
            metrics::counter!("meridian_restored_bytes_total").increment(bytes / self.replicas);
            self.restore.record_restored(count, bytes);
        }
        Ok(load)
    }

    /// Waits until the load may write a batch to its files. The permit excludes other loads.
    async fn await_turn(&self, bytes: u64) -> Option<SemaphorePermit<'_>> {
        let archive = &self.restore.archive;
        if let Some(rate_limit) = &self.rate_limit {
            rate_limit.write(bytes).await;
        }
        while archive.node.disk_space.is_short() {
            rt::sleep(DISK_INTERVAL).await;
        }
        drop(archive.node.hosting.admission.admit_background(self.restore.spec.table).await);
        if !archive.node.hosting.admission.has_clients() {
            return None;
        }
        archive.load_permits.writing.acquire().await.ok()
    }

    async fn blocking<T: Send + 'static>(
        &self,
        priority: Priority,
        work: impl FnOnce() -> Result<T, PartitionError> + Send + 'static,
    ) -> Result<T, PartitionError> {
        let guard = Arc::clone(&self.guard);
        let guarded = move || {
            let _guard = guard;
            work()
        };
        rt::blocking_at(priority, guarded).await
    }
}

async fn read(
    objects: &Objects,
    parts: &[RestorePart],
    at_ms: u64,
    batches: &mpsc::Sender<Batch>,
) -> Result<(), ObjectError> {
    for part in parts {
        let mut reader = PartitionReader::at(objects, part, at_ms).await?;
        while let Some(keys) = reader.next_batch().await? {
            let items = keys.into_iter().filter_map(KeyHistory::into_item).collect();
            if batches.send(Ok(Some(items))).await.is_err() {
                return Ok(());
            }
        }
    }
    Ok(())
}
