//! Mixes backups with everything that deletes objects, and compares each backup with a model.
//!
//! The test plays the archivers. Expiry, compaction, collection and the manifests are the real ones, and may be paused at
//! any request, as a deposed leader is.

mod absence;

use super::collection::{HistoryUsers, Scope, collect};
use super::manifest_writer::{ManifestError, ManifestWriter};
use super::scrubber::SharedManifests;
use crate::archiving::compaction::merge;
use crate::archiving::maintenance::{
    DAY_MS, earliest_offered_ms, expire, expire_parents, keep_from_ms,
};
use crate::objects::{Objects, STALL_TIMEOUT};
use crate::restore::reading::PartitionReader;
use crate::store::{Store, TrafficLimits};
use crate::workspace::{MEMORY_BYTES_DEFAULT, Workspace};
use bytes::Bytes;
use futures_util::future::{LocalBoxFuture, join, join_all};
use meridian_archive::{
    ArchivedChange, ArchivedItem, ArchivedPartition, BaseBackupChunk, BaseBackupEnd, KeyHistory,
    LogSegment, MasterKey, ObjectName, Prefix, Split, Subject, TableMeta, Watermark, is_pinned,
};
use meridian_base::{BackupId, Cause, Clock, PartitionId, Position, TableId, Version};
use meridian_control::region::{HistoryRead, LocalSettings, Recovery, VerifiedHistory};
use meridian_control::stored::Stored;
use meridian_model::KeyRange;
use object_store::memory::InMemory;
use object_store::throttle::{ThrottleConfig, ThrottledStore};
use proptest::prelude::*;
use proptest::sample::Index;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

const TABLE: TableId = TableId(9);
const REQUEST: Duration = Duration::from_millis(1);

type Items = BTreeMap<Vec<u8>, Bytes>;

struct Wall(AtomicU64);

impl Clock for Wall {
    fn now_ms(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

#[derive(Clone)]
struct Partition {
    id: PartitionId,
    range: KeyRange,
    position: u64,
    base: u64,
    /// Its changes since recovery was enabled.
    log: Vec<ArchivedChange>,
}

#[derive(Debug, Clone)]
enum Step {
    /// Each change becomes a segment.
    Write(Index, u8),
    /// A new leader uploads the last changes again, as one segment.
    ChangeLeader(Index, usize),
    Base(Index),
    Split(Index),
    /// The paused tasks may continue meanwhile.
    BackUp {
        resumes: bool,
    },
    Delete(Index, Option<u32>),
    Pass {
        days: u64,
    },
    Maintain {
        partition: Index,
        pause: Option<u32>,
        has_wrong_clock: bool,
    },
    Collect(Option<u32>),
    ToggleRecovery,
    RotateMasterKey,
}

fn step() -> impl Strategy<Value = Step> {
    let pause = || prop::option::of(0u32..40);
    prop_oneof![
        5 => (any::<Index>(), 1u8..20).prop_map(|(at, count)| Step::Write(at, count)),
        1 => (any::<Index>(), 2usize..6).prop_map(|(at, count)| Step::ChangeLeader(at, count)),
        3 => any::<Index>().prop_map(Step::Base),
        1 => any::<Index>().prop_map(Step::Split),
        4 => any::<bool>().prop_map(|resumes| Step::BackUp { resumes }),
        1 => (any::<Index>(), pause()).prop_map(|(at, pause)| Step::Delete(at, pause)),
        3 => prop_oneof![Just(1u64), Just(3), Just(31)].prop_map(|days| Step::Pass { days }),
        5 => (any::<Index>(), pause(), prop::bool::weighted(0.2)).prop_map(
            |(partition, pause, has_wrong_clock)| Step::Maintain { partition, pause, has_wrong_clock }
        ),
        2 => pause().prop_map(Step::Collect),
        2 => Just(Step::ToggleRecovery),
        1 => Just(Step::RotateMasterKey),
    ]
}

struct World {
    store: Arc<ThrottledStore<InMemory>>,
    wall: Arc<Wall>,
    master: u8,
    recovery: Option<Recovery>,
    /// What a paused collection finds when it reads the region's state again.
    reread_users: Arc<Mutex<HistoryUsers>>,
    partitions: Vec<Partition>,
    last_partition: u64,
    items: Items,
    last_backup: u64,
    backups: BTreeMap<BackupId, (u64, Items)>,
    paused: Vec<LocalBoxFuture<'static, ()>>,
    /// A paused collection or a wrong clock may have deleted a part of the current history.
    is_disturbed: bool,
}

impl World {
    async fn new() -> World {
        let config = ThrottleConfig {
            wait_delete_per_call: REQUEST,
            wait_get_per_call: REQUEST,
            wait_list_per_call: REQUEST,
            wait_put_per_call: REQUEST,
            ..ThrottleConfig::default()
        };
        let id = PartitionId(16);
        let range = KeyRange::full();
        let mut world = World {
            store: Arc::new(ThrottledStore::new(InMemory::new(), config)),
            wall: Arc::new(Wall(AtomicU64::new(20_000 * DAY_MS))),
            master: 1,
            reread_users: Arc::default(),
            recovery: None,
            partitions: vec![Partition { id, range, position: 0, base: 0, log: Vec::new() }],
            last_partition: id.0,
            items: Items::new(),
            last_backup: 0,
            backups: BTreeMap::new(),
            paused: Vec::new(),
            is_disturbed: false,
        };
        world.toggle_recovery().await;
        world
    }

    async fn with_expired_history() -> World {
        let mut world = World::new().await;
        world.write(0, 2).await;
        world.toggle_recovery().await;
        world.take(Step::Pass { days: 3 }).await;
        world
    }

    fn objects_of(&self, subject: Subject) -> Objects {
        self.objects_in(Arc::clone(&self.store) as _, subject)
    }

    fn objects_in(&self, store: Arc<dyn object_store::ObjectStore>, subject: Subject) -> Objects {
        let prefix = Prefix { cluster: "c".into(), region: "r".into(), subject };
        let previous = vec![MasterKey::new([self.master - 1; 32])];
        let master = MasterKey::new([self.master; 32]).with_previous_keys(previous);
        let store = Store::new(store, TrafficLimits::new(STALL_TIMEOUT));
        let workspace = Workspace::new(MEMORY_BYTES_DEFAULT, None);
        Objects::new(store, workspace, master, prefix, Arc::clone(&self.wall) as _)
    }

    fn objects(&self) -> Objects {
        self.objects_of(Subject::Table(TABLE))
    }

    fn tick(&self) -> u64 {
        self.wall.0.fetch_add(1, Relaxed) + 1
    }

    async fn put(&self, name: ObjectName, plain: Vec<u8>) {
        if self.recovery.is_some() {
            self.objects().put(&name, plain).await.unwrap();
        }
    }

    fn meta(&self, at_ms: u64) -> TableMeta {
        let archived = |it: &Partition| ArchivedPartition {
            partition: it.id,
            start: it.range.start.clone(),
            end: it.range.end.clone(),
        };
        TableMeta {
            at_ms,
            name: "t".to_owned(),
            definition: Vec::new(),
            partitions: self.partitions.iter().map(archived).collect(),
            local_settings: LocalSettings { recovery: self.recovery, ..Default::default() }
                .encode(),
            lineage_ms: (self.partitions.len() > 1).then_some(1),
        }
    }

    async fn describe(&self) {
        let at_ms = self.tick();
        self.put(ObjectName::Meta { at_ms }, self.meta(at_ms).encode()).await;
    }

    /// Closes the current time in every partition.
    async fn close(&self) -> u64 {
        let commit_ms = self.tick();
        for it in &self.partitions {
            let mark = Watermark { partition: it.id, position: Position(it.position), commit_ms };
            self.put(ObjectName::Watermark { partition: it.id }, mark.encode()).await;
        }
        commit_ms
    }

    async fn put_segment(&self, partition: PartitionId, changes: &[ArchivedChange]) {
        if let Some((first, last)) = changes.first().zip(changes.last()) {
            let first = first.position;
            let last = last.position;
            let segment = LogSegment { partition, first, last, changes: changes.to_vec() };
            self.put(ObjectName::Log { partition, first, last }, segment.encode()).await;
        }
    }

    async fn write(&mut self, at: usize, count: u8) {
        for n in 0..count {
            let commit_ms = self.tick();
            let it = &mut self.partitions[at];
            it.position += 1;
            let keys = Vec::from_iter((1..=u8::MAX).filter(|key| it.range.contains(&[*key])));
            let key = vec![keys[usize::from(n % 8) * 37 % keys.len()]];
            let image =
                (!it.position.is_multiple_of(5)).then(|| Bytes::from(commit_ms.to_string()));
            match &image {
                Some(image) => self.items.insert(key.clone(), image.clone()),
                None => self.items.remove(&key),
            };
            let position = Position(it.position);
            let version = Version::default();
            let change =
                ArchivedChange { position, commit_ms, key, image, version, cause: Cause::Write };
            it.log.push(change.clone());
            self.put_segment(self.partitions[at].id, &[change]).await;
        }
    }

    async fn base(&mut self, at: usize) {
        let it = self.partitions[at].clone();
        let commit_ms = self.tick();
        let partition = it.id;
        let position = Position(it.position);
        let own = self.items.iter().filter(|(key, _)| it.range.contains(key));
        let items = Vec::from_iter(own.map(|(key, image)| ArchivedItem {
            key: key.clone(),
            image: image.clone(),
            version: Version::default(),
        }));
        let mut end = BaseBackupEnd::inherited(partition, position, commit_ms);
        for items in items.chunks(3) {
            let chunk =
                BaseBackupChunk { partition, position, number: end.chunks, items: items.to_vec() };
            self.put(
                ObjectName::BaseBackupChunk { partition, position, chunk: end.chunks },
                chunk.encode(),
            )
            .await;
            end.chunks += 1;
        }
        (end.items, end.bytes) = (items.len() as u64, items.iter().map(ArchivedItem::bytes).sum());
        self.put(ObjectName::BaseBackupEnd { partition, position }, end.encode()).await;
        self.partitions[at].base = it.position;
    }

    async fn split(&mut self, at: usize) {
        let parent = self.partitions[at].clone();
        let keys = Vec::from_iter((1..=u8::MAX).filter(|key| parent.range.contains(&[*key])));
        if keys.len() < 16 {
            return;
        }
        self.last_partition += 2;
        let split = Split {
            parent: parent.id,
            range: parent.range,
            key: vec![keys[keys.len() / 2]],
            children: [self.last_partition - 1, self.last_partition].map(PartitionId),
            position: Position(parent.position),
            commit_ms: self.close().await,
        };
        self.put(split.name(), split.encode()).await;
        let position = parent.position + 1;
        let child =
            |(id, range)| Partition { id, range, position, base: position, log: Vec::new() };
        self.partitions.splice(at..=at, split.child_ranges().map(child));
        self.close().await;
        self.describe().await;
    }

    async fn toggle_recovery(&mut self) {
        let enabled = Recovery { days: 2, since_ms: self.tick() };
        let recovery = self.recovery.is_none().then_some(enabled);
        self.reread_users.lock().unwrap().recovery = recovery;
        if recovery.is_none() {
            self.close().await;
            self.recovery = None;
            return;
        }
        // An archiver waits for it.
        if self.objects().is_being_collected(self.tick()).await.unwrap() {
            join_all(std::mem::take(&mut self.paused)).await;
        }
        self.recovery = recovery;
        for at in 0..self.partitions.len() {
            let it = &mut self.partitions[at];
            let partition = it.id;
            let position = Position(it.position);
            it.log.clear();
            self.put(ObjectName::BaseAfterGap { partition, position }, Vec::new()).await;
            self.base(at).await;
        }
        self.describe().await;
        self.close().await;
    }

    async fn back_up(&mut self, resumes: bool) {
        let at_ms = self.close().await;
        self.last_backup += 1;
        let history =
            |it: &Partition| (it.id, VerifiedHistory { base: it.base, position: it.position });
        let objects = self.objects();
        let backup = BackupId(self.last_backup);
        let writer = ManifestWriter {
            objects: &objects,
            table: TABLE,
            backup,
            term: 1,
            meta: self.meta(at_ms),
            verified: &self.partitions.iter().map(history).collect(),
            damage: &BTreeMap::new(),
        };
        let resumed = if resumes { std::mem::take(&mut self.paused) } else { Vec::new() };
        match join(writer.write(), join_all(resumed)).await.0 {
            Ok(()) => _ = self.backups.insert(backup, (at_ms, self.items.clone())),
            Err(ManifestError::Object(error)) => panic!("{error}"),
            Err(reason) => assert!(self.is_disturbed, "{reason}"),
        }
    }

    /// Runs a task, or only so many of its requests.
    async fn run(&mut self, pause: Option<u32>, mut task: LocalBoxFuture<'static, ()>) {
        match pause {
            None => task.await,
            Some(requests) => {
                if tokio::time::timeout(REQUEST * requests, &mut task).await.is_err() {
                    self.paused.push(task);
                }
            }
        }
    }

    async fn collect(&mut self, scope: Scope, pause: Option<u32>) {
        self.close().await;
        let archived = self.partitions.iter().map(|it| it.id).filter(|_| self.recovery.is_some());
        let users = HistoryUsers {
            now_ms: self.tick(),
            recovery: self.recovery,
            archived: archived.collect(),
            manifests: self.backups.keys().map(|id| (*id, false)).collect(),
            last_backup: BackupId(self.last_backup),
            ..HistoryUsers::default()
        };
        self.is_disturbed |= pause.is_some();
        let objects = self.objects();
        let shared = Arc::clone(&self.reread_users);
        let reread_users = async move { Some(shared.lock().unwrap().clone()) };
        let task = async move {
            let outcome = collect(&objects, &users, scope, Box::pin(reread_users)).await;
            // A paused task may find a data key that only a later master key opens.
            assert!(outcome.is_ok() || pause.is_some());
        };
        self.run(pause, Box::pin(task)).await;
    }

    async fn maintain(&mut self, at: usize, pause: Option<u32>, has_wrong_clock: bool) {
        let Some(recovery) = self.recovery else { return };
        self.is_disturbed |= has_wrong_clock;
        let now_ms = self.tick() + if has_wrong_clock { 99 * DAY_MS } else { 0 };
        let objects = self.objects();
        let map = self.meta(now_ms).partitions;
        let id = self.partitions[at].id;
        let from_ms = keep_from_ms(earliest_offered_ms(recovery, now_ms), &[]);
        let task = async move {
            let _ = expire(&objects, id, from_ms).await;
            let _ = merge(&objects, id, Position(u64::MAX), false).await;
            let _ = expire_parents(&objects, &map, from_ms).await;
        };
        self.run(pause, Box::pin(task)).await;
    }

    async fn delete(&mut self, backup: BackupId, pause: Option<u32>) {
        self.check(backup).await;
        self.backups.remove(&backup);
        self.objects_of(Subject::Backup(backup)).delete_all().await.unwrap();
        self.collect(Scope::AllPartitions, pause).await;
    }

    async fn check(&self, backup: BackupId) {
        let (at_ms, expected) = &self.backups[&backup];
        let objects = self.objects_of(Subject::Backup(backup));
        let (_, lineage) = objects.history(*at_ms, &KeyRange::full()).await.unwrap().unwrap();
        let mut restored = Items::new();
        for part in lineage.parts_at(*at_ms) {
            let mut reader = PartitionReader::at(&objects, &part, *at_ms).await.unwrap();
            while let Some(batch) = reader.next_batch().await.unwrap() {
                let items = batch.into_iter().filter_map(KeyHistory::into_item);
                restored.extend(items.map(|item| (item.key, item.image)));
            }
        }
        assert_eq!(restored, *expected, "backup {backup}");
    }

    async fn take(&mut self, step: Step) {
        let count = self.partitions.len();
        match step {
            Step::Write(at, changes) => self.write(at.index(count), changes).await,
            Step::ChangeLeader(at, changes) => {
                let it = &self.partitions[at.index(count)];
                self.put_segment(it.id, &it.log[it.log.len().saturating_sub(changes)..]).await;
            }
            Step::Base(at) => self.base(at.index(count)).await,
            Step::Split(at) => self.split(at.index(count)).await,
            Step::BackUp { resumes } if self.recovery.is_some() => self.back_up(resumes).await,
            Step::Delete(at, pause) if !self.backups.is_empty() => {
                let backup = *at.get(&Vec::from_iter(self.backups.keys().copied()));
                self.delete(backup, pause).await;
            }
            Step::BackUp { .. } | Step::Delete(..) => {}
            Step::Pass { days } => {
                // A marker outlasts only a pause of minutes.
                join_all(std::mem::take(&mut self.paused)).await;
                self.wall.0.fetch_add(days * DAY_MS, Relaxed);
            }
            Step::Maintain { partition, pause, has_wrong_clock } => {
                self.maintain(partition.index(count), pause, has_wrong_clock).await;
            }
            Step::Collect(pause) => self.collect(Scope::Unarchived, pause).await,
            Step::ToggleRecovery => self.toggle_recovery().await,
            Step::RotateMasterKey => {
                self.master += 1;
                let backups = (1..=self.last_backup).map(|id| Subject::Backup(BackupId(id)));
                for subject in backups.chain([Subject::Table(TABLE)]) {
                    self.objects_of(subject).rewrap().await.unwrap();
                }
            }
        }
    }

    /// Ends the history, and then deletes one backup after the other.
    async fn check_nothing_unneeded_remains(&mut self) {
        if self.recovery.is_some() {
            self.toggle_recovery().await;
        }
        self.take(Step::Pass { days: 36 }).await;
        self.collect(Scope::Unarchived, None).await;
        while let Some(&backup) = self.backups.keys().next() {
            let names = self.objects().list("").await.unwrap();
            let is_needed = |name: &ObjectName| match name {
                ObjectName::Pin { backup, .. } => self.backups.contains_key(backup),
                name => matches!(name, ObjectName::Key { .. }) || is_pinned(&names, name),
            };
            assert_eq!(names.iter().find(|name| !is_needed(name)), None);
            self.delete(backup, None).await;
        }
        assert_eq!(self.objects().list("").await.unwrap(), []);
    }
}

fn block_on(test: impl Future<Output = ()>) {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_time().start_paused(true).build().unwrap().block_on(Box::pin(test));
}

proptest! {
    #![proptest_config(ProptestConfig { max_shrink_iters: 200, ..ProptestConfig::default() })]
    #[test]
    fn every_backup_restores_exactly_and_nothing_unneeded_remains(steps in prop::collection::vec(step(), 10..40)) {
        block_on(async {
            let mut world = World::new().await;
            for step in steps {
                world.take(step).await;
            }
            world.check_nothing_unneeded_remains().await;
        });
    }
}

/// Pauses a deletion at each of its requests, and resumes it after a backup.
#[test]
fn no_deletion_races_a_new_backup() {
    for (pause, ends_history) in (0..60).flat_map(|pause| [(pause, false), (pause, true)]) {
        block_on(async {
            let mut world = World::new().await;
            world.write(0, 18).await;
            world.maintain(0, None, false).await;
            if ends_history {
                world.toggle_recovery().await;
                world.take(Step::Pass { days: 3 }).await;
                world.collect(Scope::Unarchived, Some(pause)).await;
                world.toggle_recovery().await;
            } else {
                world.maintain(0, Some(pause), false).await;
            }
            world.back_up(pause % 2 == 0).await;
            world.check_nothing_unneeded_remains().await;
        });
    }
}

#[test]
fn a_scrub_names_the_backups_that_need_a_damaged_object() {
    block_on(async {
        let mut world = World::new().await;
        for _ in 0..3 {
            world.write(0, 2).await;
            world.back_up(false).await;
        }
        let objects = world.objects();
        let partition = world.partitions[0].id;
        let shared =
            SharedManifests::read(&objects, world.backups.keys().copied().collect()).await.unwrap();
        assert_eq!(shared.check(&objects, partition).await.unwrap(), (0, Vec::new()));
        let lost = ObjectName::Log { partition, first: Position(3), last: Position(3) };
        objects.delete(&[lost]).await.unwrap();
        let (base_min, errors) = shared.check(&objects, partition).await.unwrap();
        assert_eq!((base_min, Vec::from_iter(errors.iter().map(|(id, _)| *id))), (3, vec![2, 3]));
        assert!(errors[0].1.contains(&objects.name_of(&lost)), "{errors:?}");
    });
}

#[test]
fn a_history_with_a_damaged_watermark_expires_after_its_recovery_period() {
    block_on(async {
        let mut world = World::new().await;
        world.write(0, 2).await;
        world.toggle_recovery().await;
        let objects = world.objects();
        let partition = world.partitions[0].id;
        objects.put(&ObjectName::Watermark { partition }, vec![0xff]).await.unwrap();
        assert!(objects.partition_watermark(partition).await.is_err());
        // The store has its own clock.
        let upload_ms = objects.watermark_upload_ms(partition).await.unwrap().unwrap();
        for (days, is_kept) in [(1, true), (3, false)] {
            world.wall.0.store(upload_ms + days * DAY_MS, Relaxed);
            world.collect(Scope::Unarchived, None).await;
            assert_eq!(!objects.list("").await.unwrap().is_empty(), is_kept, "after {days} days");
        }
    });
}

/// A node that adopts a tail can store the watermark again after the history was deleted.
#[test]
fn a_late_watermark_does_not_retain_a_deleted_history() {
    block_on(async {
        let mut world = World::new().await;
        world.write(0, 2).await;
        world.back_up(false).await;
        world.toggle_recovery().await;
        let objects = world.objects();
        let partition = world.partitions[0].id;
        let late = objects.partition_watermark(partition).await.unwrap().unwrap();
        world.take(Step::Pass { days: 3 }).await;
        world.collect(Scope::Unarchived, None).await;
        assert_eq!(objects.partition_watermark(partition).await.unwrap(), None);

        objects.put(&ObjectName::Watermark { partition }, late.encode()).await.unwrap();
        world.collect(Scope::Unarchived, None).await;
        assert_eq!(objects.partition_watermark(partition).await.unwrap(), None);
        world.check(BackupId(1)).await;
        world.delete(BackupId(1), None).await;
        assert_eq!(objects.list("").await.unwrap(), []);
    });
}

#[test]
fn a_history_that_has_only_lost_its_description_is_retained() {
    block_on(async {
        let mut world = World::new().await;
        world.write(0, 2).await;
        world.toggle_recovery().await;
        let objects = world.objects();
        objects.delete(&objects.list("meta").await.unwrap()).await.unwrap();
        let before = objects.list("").await.unwrap();
        world.take(Step::Pass { days: 3 }).await;
        world.collect(Scope::Unarchived, None).await;
        assert_eq!(objects.list("").await.unwrap(), before);
    });
}

/// Recovery is enabled and disabled again while a collection is paused.
#[test]
fn a_paused_collection_keeps_a_new_history() {
    block_on(async {
        for pause in 1.. {
            let mut world = World::with_expired_history().await;
            world.collect(Scope::Unarchived, Some(pause)).await;
            if world.paused.is_empty() {
                assert!(pause > 1);
                break;
            }
            world.toggle_recovery().await;
            world.write(0, 2).await;
            world.toggle_recovery().await;
            let objects = world.objects();
            let before = objects.list("").await.unwrap();
            join_all(std::mem::take(&mut world.paused)).await;
            assert_eq!(objects.list("").await.unwrap(), before, "paused after {pause} requests");
        }
    });
}

#[test]
fn a_collection_keeps_a_history_that_has_become_needed() {
    let deleted = HistoryUsers { deleted_ms: Some(1), ..HistoryUsers::default() };
    let exported = HistoryUsers {
        reads: vec![HistoryRead { from_ms: 1, is_progressing: true }],
        ..HistoryUsers::default()
    };
    for (later, is_kept) in [(deleted, true), (exported, true), (HistoryUsers::default(), false)] {
        block_on(async {
            let mut world = World::with_expired_history().await;
            *world.reread_users.lock().unwrap() = later;
            let before = world.objects().list("").await.unwrap();
            world.collect(Scope::Unarchived, None).await;
            let expected = if is_kept { before } else { Vec::new() };
            assert_eq!(world.objects().list("").await.unwrap(), expected);
        });
    }
}

/// A replica that is added again has the same table id, and its history must last for its recovery period.
#[test]
fn a_collection_does_not_discard_the_history_of_a_table_that_has_returned() {
    block_on(async {
        let mut world = World::new().await;
        world.toggle_recovery().await;
        let objects = world.objects();
        let before = objects.list("").await.unwrap();
        let users =
            HistoryUsers { now_ms: world.tick(), is_discarded: true, ..HistoryUsers::default() };
        let reread_users = Box::pin(async { Some(HistoryUsers::default()) });
        assert!(!collect(&objects, &users, Scope::AllPartitions, reread_users).await.unwrap());
        assert_eq!(objects.list("").await.unwrap(), before);
    });
}
