//! Tests of `reading`: partitions that do not fit into the memory of a reader.

use super::*;
use crate::archiving::compaction::merge;
use crate::store::{Store, TrafficLimits};
use crate::workspace::{SpillDir, Workspace};
use futures_util::FutureExt;
use meridian_archive::{
    ArchivedChange, ArchivedItem, KeyHistory, LogSegment, MasterKey, Prefix, Subject,
};
use meridian_base::{Cause, TableId, Version};
use meridian_model::KeyRange;
use meridian_replica::options::SystemClock;
use object_store::memory::InMemory;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

const PARTITION: PartitionId = PartitionId(16);
/// More than are merged in one pass.
const SEGMENTS: u64 = 60;
const SEGMENT_CHANGES: u64 = 20;
/// A change is committed at the millisecond of its position.
const LAST_MS: u64 = SEGMENTS * SEGMENT_CHANGES;
/// Every segment overflows the sort buffer.
const SMALL_MEMORY_BYTES: u64 = 4096;
const SECRET: &str = "confidential";

fn part() -> RestorePart {
    RestorePart::whole(PARTITION, KeyRange::full())
}

fn change(position: u64) -> ArchivedChange {
    let image = (!position.is_multiple_of(7)).then(|| format!("{SECRET} {position}").into());
    ArchivedChange {
        position: Position(position),
        commit_ms: position,
        key: format!("{:03}", position * 37 % 301).into_bytes(),
        image,
        version: Version::default(),
        cause: Cause::Write,
    }
}

fn base_items() -> Vec<ArchivedItem> {
    let key = |n: u64| format!("{:03}", n * 5).into_bytes();
    let item = |n| ArchivedItem { key: key(n), image: "base".into(), version: Version::default() };
    (0..80).map(item).collect()
}

/// The images at a time, by a replay.
fn replay(at_ms: u64) -> BTreeMap<Vec<u8>, bytes::Bytes> {
    let base = base_items().into_iter().map(|item| (item.key, Some(item.image)));
    let changes = (1..=at_ms).map(change).map(|change| (change.key, change.image));
    let last: BTreeMap<_, _> = base.chain(changes).collect();
    last.into_iter().filter_map(|(key, image)| Some((key, image?))).collect()
}

/// An archive of one partition, which spills to a folder with `free_bytes`.
async fn archive(memory_bytes: u64, folder: &Path, free_bytes: u64) -> Objects {
    let free_bytes = Arc::new(move |_: &Path| Ok(free_bytes));
    let dir = SpillDir { path: folder.to_owned(), free_bytes, free_bytes_min: 1 << 30 };
    let subject = Subject::Table(TableId(9));
    let objects = Objects::new(
        Store::new(Arc::new(InMemory::new()), TrafficLimits::new(Duration::from_secs(600))),
        Workspace::new(memory_bytes, Some(dir)),
        MasterKey::new([1; 32]),
        Prefix { cluster: "c".into(), region: "r".into(), subject },
        Arc::new(SystemClock),
    );
    let put = async |name, plain| objects.put(&name, plain).await.unwrap();
    let partition = PARTITION;
    let position = Position(0);
    let items = base_items();
    for (number, items) in (0..).zip(items.chunks(10)) {
        let chunk = BaseBackupChunk { partition, position, number, items: items.to_vec() };
        put(ObjectName::BaseBackupChunk { partition, position, chunk: number }, chunk.encode())
            .await;
    }
    let bytes = items.iter().map(ArchivedItem::bytes).sum();
    let items = items.len() as u64;
    let end =
        BaseBackupEnd { partition, position, commit_ms: 0, closed_ms: 0, chunks: 8, items, bytes };
    put(ObjectName::BaseBackupEnd { partition, position }, end.encode()).await;
    for after in (0..SEGMENTS).map(|n| n * SEGMENT_CHANGES) {
        let first = Position(after + 1);
        let last = Position(after + SEGMENT_CHANGES);
        let changes = (first.0..=last.0).map(change).collect();
        let segment = LogSegment { partition, first, last, changes };
        put(ObjectName::Log { partition, first, last }, segment.encode()).await;
    }
    let watermark = Watermark { partition, position: Position(LAST_MS), commit_ms: LAST_MS };
    put(ObjectName::Watermark { partition }, watermark.encode()).await;
    objects
}

async fn read_all(reader: Result<PartitionReader<'_>, ObjectError>) -> Vec<KeyHistory> {
    let mut reader = reader.unwrap();
    let mut all = Vec::new();
    while let Some(batch) = reader.next_batch().await.unwrap() {
        all.extend(batch);
    }
    all
}

#[tokio::test]
async fn states_and_differences_are_the_same_with_and_without_spilling() {
    let folder = tempfile::tempdir().unwrap();
    for memory_bytes in [SMALL_MEMORY_BYTES, 100_000, u64::MAX] {
        let objects = archive(memory_bytes, folder.path(), u64::MAX).await;
        for at_ms in [0, 333, LAST_MS] {
            let read = read_all(PartitionReader::at(&objects, &part(), at_ms).await).await;
            let items = read.into_iter().filter_map(KeyHistory::into_item);
            assert!(items.map(|item| (item.key, item.image)).eq(replay(at_ms)), "at {at_ms}");
        }
        let period_ms = 200..1150;
        let old = replay(period_ms.start - 1);
        let new = replay(period_ms.end - 1);
        let written: BTreeSet<Vec<u8>> = period_ms.clone().map(|ms| change(ms).key).collect();
        let expected = written
            .into_iter()
            .map(|key| (old.get(&key).cloned(), new.get(&key).cloned(), key))
            .filter(|(old, new, _)| old.is_some() || new.is_some());
        let read = read_all(PartitionReader::between(&objects, &part(), period_ms).await).await;
        let found = read.into_iter().filter_map(KeyHistory::into_difference);
        assert!(found.map(|one| (one.old, one.new, one.key)).eq(expected));
    }
}

#[tokio::test]
async fn readers_that_divide_a_partition_skip_chunks_and_the_first_checks_all() {
    let folder = tempfile::tempdir().unwrap();
    let objects = archive(u64::MAX, folder.path(), u64::MAX).await;
    let keys = |start: &str, end: &str| {
        part().within(&KeyRange { start: start.into(), end: Some(end.into()) }).unwrap()
    };
    let check = async |part: RestorePart| {
        let read = read_all(PartitionReader::at(&objects, &part, 99).await).await;
        let items = read.into_iter().filter_map(KeyHistory::into_item);
        let expected = replay(99).into_iter().filter(|(key, _)| part.wanted_range.contains(key));
        assert!(items.map(|item| (item.key, item.image)).eq(expected), "{part:?}");
    };
    for bounds in ["", "001", "050", "051", "149", "395", "999"].windows(2) {
        check(keys(bounds[0], bounds[1])).await;
    }
    let name =
        |chunk| ObjectName::BaseBackupChunk { partition: PARTITION, position: Position(0), chunk };
    for chunk in [1, 7] {
        objects.put(&name(chunk), b"damaged".to_vec()).await.unwrap();
        check(keys("120", "230")).await;
    }
    let mut first = PartitionReader::at(&objects, &keys("", "020"), 99).await.unwrap();
    assert!(first.next_batch().await.is_err());
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_spill_file_is_encrypted_and_has_no_name() {
    /// The descriptors of this process for files in a folder, with or without a name.
    fn open_files(folder: &Path) -> Vec<std::path::PathBuf> {
        let folder = folder.canonicalize().unwrap();
        let all = std::fs::read_dir("/proc/self/fd").unwrap().flatten().map(|entry| entry.path());
        all.filter(|fd| fd.read_link().is_ok_and(|file| file.starts_with(&folder))).collect()
    }

    let folder = tempfile::tempdir().unwrap();
    let objects = archive(SMALL_MEMORY_BYTES, folder.path(), u64::MAX).await;
    let reader = PartitionReader::at(&objects, &part(), LAST_MS).await.unwrap();
    let [file] = &open_files(folder.path())[..] else { panic!("one spill file is expected") };
    let bytes = std::fs::read(file).unwrap();
    assert!(bytes.len() > 1000);
    assert!(!bytes.windows(SECRET.len()).any(|part| part == SECRET.as_bytes()));
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0, "a crash would leave it");
    drop(reader);
    assert!(open_files(folder.path()).is_empty());
}

#[tokio::test]
async fn spilling_does_not_fill_the_disk() {
    let folder = tempfile::tempdir().unwrap();
    let objects = archive(SMALL_MEMORY_BYTES, folder.path(), 1 << 30).await;
    let error = PartitionReader::at(&objects, &part(), LAST_MS).await.err().unwrap();
    assert!(matches!(error, ObjectError::Spill(_)), "{error}");
    assert!(error.to_string().contains("free disk space"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn readers_and_compactions_wait_for_memory() {
    const WAIT: Duration = Duration::from_secs(60);
    let folder = tempfile::tempdir().unwrap();
    let objects = archive(SMALL_MEMORY_BYTES, folder.path(), u64::MAX).await;
    let first = PartitionReader::at(&objects, &part(), LAST_MS).await.unwrap();
    let part = part();
    let mut second = PartitionReader::at(&objects, &part, LAST_MS).map(read_all).flatten().boxed();
    let mut compaction = merge(&objects, PARTITION, Position(LAST_MS), false).boxed();
    assert!(rt::timeout(WAIT, &mut second).await.is_err());
    assert!(rt::timeout(WAIT, &mut compaction).await.is_err());
    drop(first);
    assert!(!second.await.is_empty());
    compaction.await.unwrap();
}
