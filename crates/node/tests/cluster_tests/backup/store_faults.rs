//! The archive's object store refuses, hangs, is full, loses what it acknowledged, or returns damaged
//! bytes: writes go on, nothing wrong is restored, what is damaged is named, and the work resumes by
//! itself.

use crate::cluster_tests::backup::archive::{
    Content, content, cut, latest_ms, objects_of, restore, source_at,
};
use crate::cluster_tests::backup::backups;
use crate::cluster_tests::harness::faulty_store::{Fault, FaultyStore};
use crate::cluster_tests::harness::region::Region;
use crate::cluster_tests::harness::testing::{
    answered, change, definition, eventually, put, set_recovery, within,
};
use meridian_admin::backend::{AdminBackend, AdminCall, AdminError};
use meridian_api::backend::{Backend, Consistency};
use meridian_archive::{ArchiveError, BaseBackupChunk, ObjectName, RestorePart, Subject};
use meridian_backup::archiving::base_backup::BaseBackupView;
use meridian_backup::archiving::compaction::merge;
use meridian_backup::archiving::readback::verify_base_backup;
use meridian_backup::objects::{ObjectError, Objects};
use meridian_backup::restore::reading::PartitionReader;
use meridian_base::{BackupId, PartitionId, Position};
use meridian_control::region::BackupKind;
use meridian_control::table::TableStatus;
use meridian_model::KeyRange;
use meridian_model::{AttributeValue, Key};
use meridian_node::Node;
use meridian_partition::Consumer;
use meridian_replica::tasks::task_board::TaskState;
use meridian_storage::EngineKind;
use object_store::ObjectStoreExt;
use object_store::path::Path;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The longest that a write may take on a loaded machine: less than a call of the store may.
const WRITE_MAX: Duration = Duration::from_secs(15);
/// How long what was archived stays in the change log here.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

struct Faults {
    region: Region,
    store: Arc<FaultyStore>,
    now: Content,
    moments: Vec<(u64, Content)>,
}

impl Faults {
    /// A region whose table is archived, with a moment.
    async fn start(engine: EngineKind, readback_interval: Duration) -> Faults {
        let store = Arc::new(FaultyStore::new());
        let region = Region::start_with(engine, Arc::clone(&store) as _, readback_interval).await;
        let mut faults = Faults { region, store, now: BTreeMap::new(), moments: Vec::new() };
        faults.write("before").await;
        set_recovery(faults.node(), Some(1)).await;
        eventually("the archive has begun", async || latest_ms(faults.node()).await > 0).await;
        faults.write("begun").await;
        faults.moment().await;
        faults
    }

    fn node(&self) -> &Arc<Node> {
        self.region.nodes.values().next().unwrap()
    }

    /// Writes items, each within its time.
    async fn write(&mut self, value: &str) {
        for n in 0..20 {
            let key = format!("k{n}");
            let began = Instant::now();
            put(self.node(), &key, value).await;
            assert!(began.elapsed() < WRITE_MAX, "{value}: a write took {:?}", began.elapsed());
            self.now.insert(key, value.to_owned());
        }
        let only = format!("only {value}");
        put(self.node(), &only, value).await;
        self.now.insert(only, value.to_owned());
    }

    /// A moment in which nothing is written, on whichever clock.
    async fn moment(&mut self) {
        tokio::time::sleep(Duration::from_millis(400)).await;
        self.moments.push((self.node().now_ms(), self.now.clone()));
        tokio::time::sleep(Duration::from_millis(400)).await;
    }

    async fn is_archived(&self) {
        let last_ms = self.moments.last().unwrap().0;
        let node = self.node();
        eventually("the last moment is archived", async || latest_ms(node).await > last_ms).await;
    }

    /// Restores moments and compares them.
    async fn compare(&self, from: usize) {
        for (number, (at_ms, expected)) in self.moments.iter().enumerate().skip(from) {
            let name = format!("restored-{number}");
            restore(self.node(), &name, *at_ms).await;
            assert_eq!(content(self.node(), &name, &self.now).await, *expected, "{name}");
        }
    }

    /// The newest segment of each partition.
    async fn newest_segments(&self) -> Vec<Path> {
        let mut newest = BTreeMap::new();
        for name in self.store.names("/log/").await {
            newest.insert(partition_of(&name), name);
        }
        newest.into_values().collect()
    }

    /// What holds the items of all bases.
    async fn base_chunks(&self) -> Vec<Path> {
        let mut names = self.store.names("/base/").await;
        names.retain(|name| name.filename().is_some_and(|last| last.parse::<u32>().is_ok()));
        names
    }

    /// Waits until the change logs have let go of everything.
    async fn is_let_go(&self) {
        eventually("the change logs are let go", async || {
            let hosted =
                self.region.nodes.values().flat_map(|node| node.context.hosting.partitions());
            // A cursor releases changes, but until they are trimmed a new leader can use them for
            // repair.
            let behind = |one: &Arc<meridian_replica::partitions::hosting::HostedPartition>| {
                let header = one.replica.header();
                one.cursor(Consumer::Archive).is_some() && header.trimmed < header.position
            };
            !hosted.into_iter().any(|one| behind(&one))
        })
        .await;
    }

    /// What reading a partition's state at a time fails with.
    async fn damage(&self, of: PartitionId, at_ms: u64) -> ArchiveError {
        let table = self.node().table("t").unwrap().id;
        let objects = self.node().archive.objects_of(Subject::Table(table)).unwrap();
        match read_state(&objects, of, at_ms).await {
            Err(ObjectError::Archive(error)) => error,
            other => panic!("{other:?}"),
        }
    }

    /// A restore that does not get done, and shows nothing.
    async fn is_not_restored(&self, name: &str, at_ms: u64, damaged: &Path) {
        let node = self.node();
        let source = source_at(node, at_ms);
        let ask = async || node.restore_table(name, definition(), source.clone()).await;
        change(ask, || node.table(name).is_some()).await;
        let before = self.store.reads(damaged);
        eventually("it is tried again and again", async || self.store.reads(damaged) > before + 4)
            .await;
        assert_eq!(node.table(name).unwrap().status, TableStatus::Creating);
        eventually("it is said why", async || {
            let shown = node.call(AdminCall::Restoring { table: name.into() }).await.unwrap();
            shown["failure"].as_str().is_some_and(|why| why.contains(damaged.as_ref()))
        })
        .await;
        let key = Key { partition: AttributeValue::S("k0".to_owned()), sort: None };
        let table = node.table(name).unwrap();
        let shown = node.get(&table, key, Consistency::Strong, None).await;
        assert!(shown.as_ref().map_or(true, |shown| shown.item.is_none()), "{shown:?}");
        // The way out.
        let drop =
            async |table: &str| node.call(AdminCall::TableDrop { table: table.into() }).await;
        assert!(matches!(drop("t").await, Err(AdminError::Refused(_))));
        change(async || drop(name).await, || node.table(name).is_none()).await;
        eventually("the table is gone", async || node.table(name).is_none()).await;
    }

    /// Takes a base backup of each partition, which closes the last moment.
    async fn take_bases(&self) {
        let objects = objects_of(self.node());
        let at_ms = self.moments.last().unwrap().0;
        for partition in self.node().table("t").unwrap().partitions.clone() {
            eventually("a base backup is stored", async || {
                for node in self.region.nodes.values() {
                    node.context.hosting.request_wake(partition, true);
                    if let Some(hosted) = node.context.hosting.partition(partition)
                        && let Ok(view) = BaseBackupView::open(&hosted).await
                        && view.end.closed_ms >= at_ms
                    {
                        return view.store(&hosted, &objects).await.is_ok();
                    }
                }
                false
            })
            .await;
        }
    }

    /// Stops each node in turn and starts it again, so that every partition gets another leader.
    async fn lead_elsewhere(&mut self) {
        for id in [1, 2, 3] {
            self.region.stop_node(id).await;
            self.region.start_node(id).await;
            self.region.is_ready().await;
        }
    }
}

/// Reads all of a partition's state at a time.
async fn read_state(objects: &Objects, of: PartitionId, at_ms: u64) -> Result<(), ObjectError> {
    let mut reader =
        PartitionReader::at(objects, &RestorePart::whole(of, KeyRange::full()), at_ms).await?;
    while reader.next_batch().await?.is_some() {}
    Ok(())
}

async fn earliest_ms(node: &Node) -> u64 {
    let table = node.table("t").unwrap();
    node.archive.restorable_window(&table).await.unwrap().unwrap().earliest_ms
}

fn partition_of(name: &Path) -> PartitionId {
    let part = name
        .parts()
        .find_map(|part| part.as_ref().strip_prefix('p').and_then(|number| number.parse().ok()));
    PartitionId(part.unwrap())
}

/// The last position of a segment.
fn last_of(name: &Path) -> Position {
    let last = name.as_ref().rsplit_once('-').unwrap().1;
    Position(last.parse().unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_go_on_while_the_store_fails_and_every_moment_comes_back() {
    let mut faults = Faults::start(EngineKind::Memory, CHECK_INTERVAL).await;
    for fault in [Fault::Refuses, Fault::Full, Fault::Hangs] {
        faults.is_archived().await;
        faults.store.set(fault);
        let since_ms = faults.node().now_ms();
        for round in 0..3 {
            faults.write(&format!("{fault:?} {round}")).await;
            faults.moment().await;
        }
        if fault == Fault::Full {
            let latest = latest_ms(faults.node()).await;
            // A put that was under way may have come through.
            assert!(latest < since_ms + 500, "{latest} after {since_ms}");
        }
        if fault == Fault::Refuses {
            eventually("operators see that it fails", async || {
                let asked = faults.region.nodes.values().map(|node| node.call(AdminCall::Tasks));
                let said = futures_util::future::try_join_all(asked).await.unwrap();
                let failing = said.iter().flat_map(|said| said["failing"].as_array().unwrap());
                failing.into_iter().any(|one| one["task"] == "archive" && one["table"] == "t")
            })
            .await;
        }
        faults.store.set(Fault::None);
    }
    faults.is_archived().await;
    faults.compare(0).await;
    faults.region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failure_is_no_longer_reported_once_the_archive_is_read_back() {
    let mut faults = Faults::start(EngineKind::Memory, Duration::from_millis(200)).await;
    faults.store.set(Fault::Refuses);
    faults.write("refused").await;
    let hosted = || faults.region.nodes.values().flat_map(|node| node.context.hosting.partitions());
    let tasks = || hosted().flat_map(|one| one.tasks.all()).filter(|it| it.name == "archive");
    let fails = || tasks().any(|it| matches!(it.state, TaskState::Failing { attempts: 3.., .. }));
    eventually("the archive fails", async || fails()).await;
    faults.store.set(Fault::None);
    faults.is_let_go().await;
    assert!(!fails());
    faults.region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recent_objects_that_the_store_loses_or_damages_are_uploaded_again() {
    let mut faults = Faults::start(EngineKind::Memory, CHECK_INTERVAL).await;
    for (round, damages) in [(0, false), (1, true)] {
        faults.write(&format!("round {round}")).await;
        faults.moment().await;
        faults.is_archived().await;
        // Prevents any re-upload before the test has read the store.
        faults.store.set(Fault::Full);
        // The watermark says that they are there.
        let newest = faults.newest_segments().await;
        assert_eq!(newest.len(), 2);
        for name in &newest {
            if damages {
                faults.store.damage(name).await;
            } else {
                faults.store.lose(name).await;
            }
        }
        if damages {
            let at_ms = faults.moments.last().unwrap().0;
            let error = faults.damage(partition_of(&newest[0]), at_ms).await;
            let ArchiveError::Damaged { object, offset, .. } = &error else { panic!("{error}") };
            assert_eq!(*object, newest[0].to_string());
            assert!(*offset > 0 && error.to_string().contains("is damaged at byte"), "{error}");
        }
        faults.store.set(Fault::None);
        faults.is_let_go().await;
        let found = faults.newest_segments().await;
        assert!(found.iter().zip(&newest).all(|(a, b)| last_of(a) >= last_of(b)), "{found:?}");
    }
    // Without its key nothing could be read any more, and without what the table was nothing restored.
    for part in ["/keys/", "/meta/"] {
        let names = if part == "/meta/" {
            faults.store.names_in_tables(part).await
        } else {
            faults.store.names(part).await
        };
        // Another leader may put one more, under another name.
        let count = faults.store.names(part).await.len();
        faults.store.lose(&names[0]).await;
        eventually("it is there again", async || faults.store.names(part).await.len() >= count)
            .await;
    }
    let objects = objects_of(faults.node());
    // Prevents the re-upload before the test has read the object.
    faults.store.set(Fault::Full);
    faults.store.damage(&faults.store.names_in_tables("/meta/").await[0]).await;
    assert!(objects.meta(u64::MAX).await.is_err());
    faults.store.set(Fault::None);
    eventually("it can be read again", async || objects.meta(u64::MAX).await.is_ok()).await;
    faults.write("after").await;
    faults.moment().await;
    faults.is_archived().await;
    faults.compare(0).await;
    faults.region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_history_that_is_lost_after_its_read_back_begins_again() {
    let mut faults = Faults::start(EngineKind::Memory, Duration::from_secs(1)).await;
    faults.is_let_go().await;
    for name in &faults.store.names("/base/").await {
        faults.store.lose(name).await;
    }
    // The audit begins 30 s after the election.
    within(Duration::from_secs(120), "both partitions have a base again", async || {
        let ends = faults.store.names("/end").await;
        ends.iter().map(partition_of).collect::<BTreeSet<_>>().len() == 2
    })
    .await;
    faults.write("after").await;
    faults.moment().await;
    faults.is_archived().await;
    faults.compare(1).await;
    faults.region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_base_that_is_lost_or_damaged_is_taken_again() {
    // A base is read back only once, so the read-back must come after the loss here, even if the
    // machine stalls in between.
    let mut faults = Faults::start(EngineKind::Memory, Duration::from_secs(15)).await;
    for name in &faults.store.names("/end").await {
        faults.store.lose(name).await;
    }
    let of_both = |ends: &[Path]| ends.iter().map(partition_of).collect::<BTreeSet<_>>().len() == 2;
    eventually("there are bases again", async || of_both(&faults.store.names("/end").await)).await;
    // Recovery is disabled for longer than a base counts as recent, so the history restarts.
    let before = faults.store.names("/end").await;
    set_recovery(faults.node(), None).await;
    faults.write("not archived").await;
    tokio::time::sleep(Duration::from_secs(6)).await;
    let on_ms = faults.node().now_ms();
    set_recovery(faults.node(), Some(1)).await;
    eventually("the history has bases", async || {
        let mut found = faults.store.names("/end").await;
        found.retain(|name| !before.contains(name));
        of_both(&found)
    })
    .await;
    // Otherwise the next ones would have the same names.
    faults.write("between").await;
    let mut ends = faults.store.names("/end").await;
    ends.retain(|name| !before.contains(name));
    for chunk in &faults.base_chunks().await {
        faults.store.damage(chunk).await;
    }
    eventually("there are others instead of the damaged ones", async || {
        let found = faults.store.names("/end").await;
        found.iter().any(|name| !before.contains(name))
            && of_both(&found)
            && !found.iter().any(|name| ends.contains(name))
    })
    .await;
    assert!(earliest_ms(faults.node()).await > on_ms, "what was not archived is not offered");
    faults.write("after").await;
    faults.moment().await;
    faults.is_archived().await;
    faults.compare(1).await;
    faults.is_let_go().await;
    faults.region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn behind_a_damaged_base_the_one_before_it_serves() {
    // Archived objects are not read back again while the test runs.
    let mut faults = Faults::start(EngineKind::Memory, Duration::from_secs(600)).await;
    faults.write("between").await;
    let first = faults.base_chunks().await;
    let objects = objects_of(faults.node());
    eventually("each partition has another base", async || {
        for hosted in
            faults.region.nodes.values().flat_map(|node| node.context.hosting.partitions())
        {
            // Only who leads it can take one.
            if let Ok(view) = BaseBackupView::open(&hosted).await {
                view.store(&hosted, &objects).await.unwrap();
            }
        }
        let found = faults.store.names("/end").await;
        found.len() >= 4 && found.iter().map(partition_of).collect::<BTreeSet<_>>().len() == 2
    })
    .await;
    faults.write("after").await;
    faults.moment().await;
    faults.is_archived().await;
    for chunk in faults.base_chunks().await.iter().filter(|name| !first.contains(name)) {
        faults.store.damage(chunk).await;
    }
    // Whoever reads all partitions begins again after each that is damaged, as an export does.
    let at_ms = faults.moments.last().unwrap().0;
    let table = faults.node().table("t").unwrap();
    let read = async || {
        for of in &table.partitions {
            read_state(&objects, *of, at_ms).await?;
        }
        Ok::<_, ObjectError>(())
    };
    let mut attempts = 0;
    while let Err(why) = read().await {
        attempts += 1;
        assert!(attempts < 10, "{why}");
    }
    assert!(attempts >= 2);
    // Last, because a restore reports the damage, and the partitions then take new bases.
    faults.compare(0).await;
    faults.region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_base_backup_keeps_the_objects_of_another_leader() {
    let faults = Faults::start(EngineKind::Memory, CHECK_INTERVAL).await;
    let objects = faults.node().archive.objects_of(Subject::Backup(BackupId(99))).unwrap();
    let partition = faults.node().table("t").unwrap().partitions[0];
    let take = async || {
        for hosted in
            faults.region.nodes.values().filter_map(|it| it.context.hosting.partition(partition))
        {
            if let Ok(view) = BaseBackupView::open(&hosted).await {
                return view.store(&hosted, &objects).await.map_err(|why| why.to_string());
            }
        }
        Err("no leader".to_owned())
    };
    let first = answered(&take).await;
    let name = ObjectName::BaseBackupChunk { partition, position: first.position, chunk: 0 };
    let mut chunk =
        BaseBackupChunk::decode("", objects.get_required(&name).await.unwrap()).unwrap();
    let stored = async |name: &ObjectName| {
        let path = Path::from(objects.name_of(name));
        faults.store.get(&path).await.unwrap().bytes().await.unwrap()
    };

    // The other leader ended its first chunk earlier.
    objects.delete_partition(partition).await.unwrap();
    chunk.items.truncate(2);
    objects.put(&name, chunk.encode()).await.unwrap();
    let before = stored(&name).await;
    let end = answered(&take).await;
    assert_eq!((end.chunks, end.items), (2, first.items));
    assert_eq!(answered(&take).await, end);
    assert_eq!(stored(&name).await, before);
    assert_eq!(verify_base_backup(&objects, end).await.unwrap(), None);

    chunk.items.remove(0);
    objects.put(&name, chunk.encode()).await.unwrap();
    let end = answered(&take).await;
    assert_eq!((end.chunks, end.items), (1, first.items), "wrong items are not adopted");
    faults.store.damage(&Path::from(objects.name_of(&name))).await;
    assert_eq!(verify_base_backup(&objects, answered(&take).await).await.unwrap(), None);
    faults.region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_repairs_earlier_losses() {
    // Longer than the test takes, so that the new leader does the check.
    let mut faults = Faults::start(EngineKind::Lsm, Duration::from_secs(600)).await;
    faults.write("lost").await;
    faults.moment().await;
    faults.is_archived().await;
    faults.store.set(Fault::Refuses);
    for name in faults.newest_segments().await {
        faults.store.lose(&name).await;
    }
    faults.lead_elsewhere().await;
    faults.store.set(Fault::None);
    faults.write("after").await;
    faults.moment().await;
    faults.is_archived().await;
    faults.compare(0).await;
    faults.region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_damage_is_named_and_never_restored_and_later_moments_come_back() {
    let mut faults = Faults::start(EngineKind::Lsm, Duration::from_millis(500)).await;
    faults.write("damaged").await;
    faults.moment().await;
    faults.is_archived().await;
    faults.is_let_go().await;
    let newest = faults.newest_segments().await;
    // Before the damage: from then on whoever comes to lead, on a loaded machine at any time, takes one.
    let bases = faults.store.names("/end").await.len();
    for name in &newest {
        faults.store.damage(name).await;
    }
    let (at_ms, _) = faults.moments[1];
    let error = faults.damage(partition_of(&newest[0]), at_ms).await;
    let ArchiveError::Damaged { object, offset, .. } = &error else { panic!("{error}") };
    assert!(*object == newest[0].to_string() && *offset > 0, "{error}");
    faults.is_not_restored("not-restored", at_ms, &newest[0]).await;
    faults.lead_elsewhere().await;
    // The gap cannot be repaired, so the archive continues from the current contents of the table.
    eventually("there are new bases", async || faults.store.names("/end").await.len() >= bases + 2)
        .await;
    faults.write("after").await;
    faults.moment().await;
    faults.is_archived().await;
    let earliest_ms = earliest_ms(faults.node()).await;
    assert!(earliest_ms < faults.moments[2].0, "{earliest_ms}");
    faults.compare(2).await;
    let mut chunks = faults.base_chunks().await;
    let chunk = chunks.pop().unwrap();
    faults.store.damage(&chunk).await;
    let (at_ms, _) = faults.moments[2];
    let error = faults.damage(partition_of(&chunk), at_ms).await;
    let ArchiveError::Damaged { object, .. } = &error else { panic!("{error}") };
    assert_eq!(*object, chunk.to_string());
    for name in faults.store.names("/watermark").await {
        faults.store.damage(&name).await;
    }
    faults.moment().await;
    let node = Arc::clone(faults.node());
    let table = node.table("t").unwrap();
    let last_ms = faults.moments.last().unwrap().0;
    eventually("the watermarks are uploaded again", async || {
        let range = node.archive.restorable_window(&table).await;
        range.is_ok_and(|range| range.is_some_and(|range| range.latest_ms > last_ms))
    })
    .await;
    faults.region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_damage_of_a_segment_leaves_the_earlier_window_restorable() {
    let mut faults = Faults::start(EngineKind::Lsm, Duration::from_millis(500)).await;
    faults.is_archived().await;
    // A restore reads all segments up to the next base backup.
    faults.take_bases().await;
    faults.write("damaged").await;
    faults.moment().await;
    faults.is_archived().await;
    let damaged = faults.newest_segments().await;
    let damaged_ms = faults.moments[1].0;
    faults.write("after").await;
    // A new leader that found the damage after the newest base backup would restart the history.
    faults.take_bases().await;
    faults.is_let_go().await;
    let before_ms = earliest_ms(faults.node()).await;
    for name in &damaged {
        faults.store.damage(name).await;
    }
    // The restore reports the damage, which the archivers then repair.
    faults.is_not_restored("not-restored", damaged_ms, &damaged[0]).await;
    let is_repaired = async || !faults.node().table("t").unwrap().awaits_archive_repair();
    eventually("the partitions have new base backups", is_repaired).await;
    assert_eq!(earliest_ms(faults.node()).await, before_ms);
    faults.moments.truncate(1);
    faults.compare(0).await;
    faults.region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_is_available_only_when_it_was_read_back() {
    let store = Arc::new(FaultyStore::new());
    let region =
        Region::start_with(EngineKind::Memory, Arc::clone(&store) as _, CHECK_INTERVAL).await;
    let expected: Content = (0..20).map(|n| (format!("k{n}"), "kept".to_owned())).collect();
    for (key, value) in &expected {
        put(region.node(1), key, value).await;
    }
    store.set(Fault::Forgets);
    let node = region.node(1);
    let table = node.table("t").unwrap();
    let made = || node.backups().into_iter().find(|one| one.name == "b");
    change(async || node.create_backup(&table, "b").await, || made().is_some()).await;
    let made = made().unwrap();
    eventually("the backup is available", async || {
        node.backups().iter().any(|one| one.id == made.id && one.is_available())
    })
    .await;
    store.set(Fault::None);
    backups::restore(node, "r", made.id).await;
    assert_eq!(content(node, "r", &expected).await, expected);
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_table_goes_only_when_its_backup_was_read_back() {
    let mut faults = Faults::start(EngineKind::Memory, CHECK_INTERVAL).await;
    faults.write("last").await;
    faults.moment().await;
    faults.is_archived().await;
    // Before the deletion, which hurries the reading back.
    for name in faults.newest_segments().await {
        faults.store.lose(&name).await;
    }
    let node = faults.node();
    change(async || node.delete_table("t").await, || node.table("t").is_none()).await;
    eventually("the table is gone", async || node.table("t").is_none()).await;
    let backups = node.backups();
    let backup = backups.iter().find(|one| one.kind == BackupKind::System).unwrap();
    backups::restore(node, "r", backup.id).await;
    assert_eq!(content(node, "r", &faults.now).await, faults.now);
    faults.region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn behind_a_damaged_merged_segment_its_parts_are_found() {
    let mut faults = Faults::start(EngineKind::Lsm, Duration::from_millis(500)).await;
    for value in ["one", "two"] {
        faults.write(value).await;
        faults.moment().await;
    }
    faults.is_archived().await;
    faults.is_let_go().await;
    let before_ms = earliest_ms(faults.node()).await;
    let objects = objects_of(faults.node());
    let table = faults.node().table("t").unwrap();
    for partition in table.partitions.iter().copied() {
        cut(&objects, partition).await;
        let parts = faults.store.names("/log/").await;
        merge(&objects, partition, Position(u64::MAX), false).await.unwrap();
        let mut merged = faults.store.names("/log/").await;
        merged.retain(|name| !parts.contains(name));
        assert!(!merged.is_empty());
        for name in &merged {
            faults.store.damage(name).await;
        }
    }
    faults.compare(0).await;
    faults.lead_elsewhere().await;
    faults.write("after").await;
    faults.moment().await;
    faults.is_archived().await;
    assert_eq!(earliest_ms(faults.node()).await, before_ms, "the history was given up");
    faults.compare(faults.moments.len() - 1).await;
    faults.region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_restorable_times_are_shown_while_the_store_fails() {
    let faults = Faults::start(EngineKind::Memory, CHECK_INTERVAL).await;
    let node = faults.node();
    let table = faults.node().table("t").unwrap();
    let read = node.restorable(&table, Some(WRITE_MAX)).await.unwrap().unwrap();
    let timeout = Some(Duration::from_millis(50));
    for fault in [Fault::Refuses, Fault::Hangs] {
        faults.store.set(fault);
        assert_eq!(node.restorable(&table, timeout).await.unwrap(), Some(read));
    }
    let mut enabled_again = (*table).clone();
    enabled_again.own.recovery.as_mut().unwrap().since_ms += 1;
    node.restorable(&enabled_again, timeout).await.unwrap_err();
    faults.store.set(Fault::None);
    faults.region.stop().await;
}
