//! Checks that the first formats stay readable, using one committed sample object of each kind.

use crate::{
    ArchivedChange, ArchivedItem, ArchivedPartition, BaseBackupChunk, BaseBackupEnd, BundleIndex,
    BundledSegment, DataKey, LogSegment, Manifest, MasterKey, ObjectName, Pin, SleepingWatermarks,
    Split, TableMeta, Watermark, open, seal,
};
use bytes::Bytes;
use meridian_base::{Cause, Hlc, PartitionId, Position, RegionId, TableId, Version};
use meridian_model::KeyRange;

const PARTITION: PartitionId = PartitionId(16);

fn version(n: u64) -> Version {
    Version { hlc: Hlc(n << 16), region: RegionId { number: 3, incarnation: 1 } }
}

fn segment() -> LogSegment {
    let change = |position, image: Option<&[u8]>, cause| ArchivedChange {
        position: Position(position),
        commit_ms: 1_700_000_000_000 + position,
        key: b"key".to_vec(),
        image: image.map(Bytes::copy_from_slice),
        version: version(position),
        cause,
    };
    LogSegment {
        partition: PARTITION,
        first: Position(300),
        last: Position(302),
        changes: vec![
            change(300, Some(b"image"), Cause::Write),
            change(301, Some(b"other"), Cause::Replicated),
            change(302, None, Cause::Ttl),
        ],
    }
}

fn chunk() -> BaseBackupChunk {
    let item = |key: &[u8], n| ArchivedItem {
        key: key.to_vec(),
        image: Bytes::from_static(b"image"),
        version: version(n),
    };
    let items = vec![item(b"a", 1), item(b"b", 2)];
    BaseBackupChunk { partition: PARTITION, position: Position(299), number: 1, items }
}

fn end() -> BaseBackupEnd {
    let position = Position(299);
    let commit_ms = 1_700_000_000_000;
    BaseBackupEnd {
        partition: PARTITION,
        position,
        commit_ms,
        closed_ms: commit_ms + 90,
        chunks: 2,
        items: 4,
        bytes: 24,
    }
}

fn watermark() -> Watermark {
    Watermark { partition: PARTITION, position: Position(302), commit_ms: 1_700_000_000_500 }
}

fn meta() -> TableMeta {
    let partition = |n, start: &[u8], end: Option<&[u8]>| ArchivedPartition {
        partition: PartitionId(n),
        start: start.to_vec(),
        end: end.map(<[u8]>::to_vec),
    };
    TableMeta {
        at_ms: 1_700_000_000_000,
        name: "orders".to_owned(),
        definition: b"{}".to_vec(),
        partitions: vec![partition(16, b"", Some(&[0x80])), partition(17, &[0x80], None)],
        local_settings: Vec::new(),
        lineage_ms: None,
    }
}

fn split() -> Split {
    Split {
        parent: PARTITION,
        range: KeyRange { start: Vec::new(), end: Some(vec![0x80]) },
        key: vec![0x40],
        children: [PartitionId(18), PartitionId(19)],
        position: Position(302),
        commit_ms: 1_700_000_000_500,
    }
}

#[test]
fn objects_of_a_table_that_has_split_are_still_read_and_written() {
    let sample = include_bytes!("../../samples/split.v1.bin");
    assert_eq!(Split::decode("s", sample), Ok(split()));
    assert_eq!(split().encode(), sample);
    assert_eq!(ObjectName::parse("splits/16-18-19"), Some(split().name()));
    let sample = include_bytes!("../../samples/meta.v2.bin");
    let meta = TableMeta { lineage_ms: Some(1_600_000_000_000), ..meta() };
    assert_eq!(TableMeta::decode("s", sample), Ok(meta.clone()));
    assert_eq!(meta.encode(), sample);
}

#[test]
fn plain_objects_are_still_read_and_written() {
    let sample = include_bytes!("../../samples/segment.v1.bin");
    assert_eq!(LogSegment::decode("s", sample), Ok(segment()));
    assert_eq!(segment().encode(), sample);
    let sample = include_bytes!("../../samples/chunk.v1.bin");
    assert_eq!(BaseBackupChunk::decode("s", &sample[..]), Ok(chunk()));
    assert_eq!(chunk().encode(), sample);
    let sample = include_bytes!("../../samples/end.v1.bin");
    assert_eq!(BaseBackupEnd::decode("s", sample), Ok(end()));
    assert_eq!(end().encode(), sample);
    let sample = include_bytes!("../../samples/watermark.v1.bin");
    assert_eq!(Watermark::decode("s", sample), Ok(watermark()));
    assert_eq!(watermark().encode(), sample);
    let sample = include_bytes!("../../samples/meta.v1.bin");
    assert_eq!(TableMeta::decode("s", sample), Ok(meta()));
    assert_eq!(meta().encode(), sample);
    let sample = include_bytes!("../../samples/sleeping.v1.bin");
    let sleeping = SleepingWatermarks([(PARTITION, (TableId(9), watermark()))].into());
    assert_eq!(sleeping.encode(), sample);
    assert_eq!(SleepingWatermarks::decode("s", sample), Ok(sleeping));
}

#[test]
fn sealed_objects_and_wrapped_keys_are_still_read() {
    let master = MasterKey::new([1; 32]);
    let sample = include_bytes!("../../samples/key.v1.bin");
    let key = master.unwrap("keys/0000000007", sample).unwrap();
    assert_eq!(master.wrap(&DataKey::new(7, [2; 32]), [3; 12]), sample);
    let sample = include_bytes!("../../samples/sealed.v1.bin");
    let plain = open(|number| (number == 7).then_some(&key), "c/r/tables/9/p16/log/x", sample);
    assert_eq!(plain, Ok(segment().encode()));
    // Another version of the compressor may pack differently; the envelope stays.
    let sealed = seal(&key, "c/r/tables/9/p16/log/x", [4; 12], &segment().encode());
    assert_eq!(sealed[..21], sample[..21]);
}

#[test]
fn the_index_of_a_bundle_is_still_read_and_written() {
    let sample = include_bytes!("../../samples/bundle-index.v1.bin");
    let table = TableId(9);
    let index = BundleIndex {
        watermarks: SleepingWatermarks([(PARTITION, (table, watermark()))].into()),
        segments: vec![BundledSegment {
            table,
            first: Position(300),
            watermark: watermark(),
            bytes: 99,
        }],
    };
    assert_eq!(BundleIndex::decode("s", sample), Ok(index.clone()));
    assert_eq!(index.encode(), sample);
    for length in 0..sample.len() {
        assert!(BundleIndex::decode("s", &sample[..length]).is_err(), "{length}");
    }
}

#[test]
fn a_manifest_and_a_pin_are_still_read_and_written() {
    let first = Position(300);
    let last = Position(302);
    let pin = Pin {
        start: end().position,
        base: Some(end()),
        segments: vec![(ObjectName::Log { partition: PARTITION, first, last }, 99)],
        watermark: watermark(),
    };
    let sample = include_bytes!("../../samples/pin.v1.bin");
    assert_eq!(Pin::decode("s", sample), Ok(pin.clone()));
    assert_eq!(pin.encode(), sample);
    let pins = vec![(PARTITION, pin.start, last)];
    let manifest = Manifest { table: TableId(9), meta: meta(), splits: Vec::new(), pins };
    let sample = include_bytes!("../../samples/manifest.v1.bin");
    assert_eq!(Manifest::decode("s", sample), Ok(manifest.clone()));
    assert_eq!(manifest.encode(), sample);
    for length in 0..sample.len() {
        assert!(Manifest::decode("s", &sample[..length]).is_err(), "{length}");
    }
}
