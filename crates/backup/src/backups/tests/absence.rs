//! A lookup that wrongly finds nothing must lead neither to a deletion nor to a report of damage.

use super::*;
use crate::objects::RecordedBackups;
use async_trait::async_trait;
use futures_util::stream::{self, BoxStream, StreamExt};
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};

/// A store in which the read or listing with the number `missed` finds nothing.
#[derive(Debug)]
struct MissingOnce {
    inner: Arc<dyn ObjectStore>,
    missed: u64,
    lookups: AtomicU64,
}

impl MissingOnce {
    fn new(world: &World, missed: u64) -> Arc<MissingOnce> {
        let inner = Arc::clone(&world.store) as Arc<dyn ObjectStore>;
        Arc::new(MissingOnce { inner, missed, lookups: AtomicU64::new(0) })
    }

    fn misses(&self) -> bool {
        self.lookups.fetch_add(1, Relaxed) == self.missed
    }
}

impl std::fmt::Display for MissingOnce {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("MissingOnce")
    }
}

#[async_trait]
impl ObjectStore for MissingOnce {
    async fn put_opts(&self, path: &Path, body: PutPayload, how: PutOptions) -> Result<PutResult> {
        self.inner.put_opts(path, body, how).await
    }

    async fn put_multipart_opts(
        &self,
        path: &Path,
        how: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.inner.put_multipart_opts(path, how).await
    }

    async fn get_opts(&self, path: &Path, how: GetOptions) -> Result<GetResult> {
        if self.misses() {
            return Err(Error::NotFound { path: path.to_string(), source: "missed".into() });
        }
        self.inner.get_opts(path, how).await
    }

    fn delete_stream(
        &self,
        paths: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        self.inner.delete_stream(paths)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        if self.misses() { stream::empty().boxed() } else { self.inner.list(prefix) }
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        let mut listed = self.inner.list_with_delimiter(prefix).await?;
        if self.misses() {
            listed.common_prefixes.clear();
            listed.objects.clear();
        }
        Ok(listed)
    }

    async fn copy_opts(&self, from: &Path, to: &Path, how: CopyOptions) -> Result<()> {
        self.inner.copy_opts(from, to, how).await
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum History {
    /// Recovery was just disabled, and there is no backup.
    Retained,
    /// It is past its recovery period, and a backup shares its objects.
    Expired,
    /// It continues, and only a backup needs its first base backup.
    Current,
    /// Its region no longer exists, and a backup shares its objects.
    Abandoned,
}

async fn world_with(history: History) -> World {
    let mut world = World::new().await;
    world.write(0, 2).await;
    if history != History::Retained {
        world.back_up(false).await;
    }
    if history == History::Current {
        world.write(0, 2).await;
        world.base(0).await;
    } else {
        world.toggle_recovery().await;
    }
    if history != History::Retained {
        world.take(Step::Pass { days: 3 }).await;
    }
    world
}

/// Collects, and returns the names that remain.
async fn remaining(world: &World, objects: &Objects, history: History) -> Vec<ObjectName> {
    let archived = world.partitions.iter().map(|it| it.id).filter(|_| world.recovery.is_some());
    let users = HistoryUsers {
        now_ms: world.tick(),
        recovery: world.recovery,
        archived: archived.collect(),
        manifests: world.backups.keys().map(|id| (*id, false)).collect(),
        last_backup: BackupId(world.last_backup),
        ..HistoryUsers::default()
    };
    if history == History::Abandoned {
        crate::backups::collection::discard_history(objects, users.now_ms).await.unwrap();
    } else {
        let reread_users = Box::pin(std::future::ready(Some(users.clone())));
        collect(objects, &users, Scope::AllPartitions, reread_users).await.unwrap();
    }
    world.objects().list("").await.unwrap()
}

#[test]
fn no_lookup_that_misses_once_causes_a_deletion() {
    block_on(async {
        for history in [History::Retained, History::Expired, History::Current, History::Abandoned] {
            let world = world_with(history).await;
            let store = MissingOnce::new(&world, u64::MAX);
            let objects = world.objects_in(Arc::clone(&store) as _, Subject::Table(TABLE));
            let needed = remaining(&world, &objects, history).await;
            assert!(!needed.is_empty());
            for missed in 0..store.lookups.load(Relaxed) {
                let world = world_with(history).await;
                let objects =
                    world.objects_in(MissingOnce::new(&world, missed), Subject::Table(TABLE));
                let kept = remaining(&world, &objects, history).await;
                // The gap marker is stored by an expiry, which the miss may have postponed.
                let is_lost = |name: &&ObjectName| {
                    !kept.contains(name) && !matches!(name, ObjectName::BaseAfterGap { .. })
                };
                assert_eq!(needed.iter().find(is_lost), None, "{history:?}, lookup {missed}");
            }
        }
    });
}

#[test]
fn a_recorded_backup_keeps_its_objects_while_its_pins_are_not_listed() {
    block_on(async {
        for history in [History::Expired, History::Current] {
            let world = world_with(history).await;
            let recorded = Arc::new(RecordedBackups::new(|_| vec![BackupId(1)]));
            let objects = world.objects().with_recorded_backups(recorded);
            let pin = objects.listed_pins(world.partitions[0].id).await.unwrap()[0];
            let content = objects.get_required(&pin).await.unwrap();
            objects.delete(&[pin]).await.unwrap();
            remaining(&world, &objects, history).await;
            objects.put(&pin, content).await.unwrap();
            world.check(BackupId(1)).await;
        }
    });
}

#[test]
fn no_lookup_that_misses_once_makes_a_scrub_report_damage() {
    block_on(async {
        let world = world_with(History::Current).await;
        for missed in 0.. {
            let store = MissingOnce::new(&world, missed);
            let objects = world.objects_in(Arc::clone(&store) as _, Subject::Table(TABLE));
            let shared = SharedManifests::read(&objects, vec![BackupId(1)]).await.unwrap();
            for partition in shared.partitions() {
                let errors = shared.check(&objects, partition).await.unwrap().1;
                assert!(errors.is_empty(), "lookup {missed}: {errors:?}");
            }
            if store.lookups.load(Relaxed) <= missed {
                assert!(missed > 3);
                break;
            }
        }
    });
}
