//! Tests of `record`.

use super::*;
use crate::header::{Consumer, EntryTotals, Freeze, Header, LogPosition, Marks};
use crate::transact::{
    IntendedWrite, Intent, Participant, Token, TokenRecord, TransactId, TransactRef,
};
use meridian_base::{
    Announcement, Cause, Hlc, Incarnation, LogIndex, Origin, PartitionId, Position, RegionId,
    Sequence, TableId,
};
use proptest::prelude::*;
use std::collections::BTreeMap;

fn version(n: u64, region: u16) -> Version {
    Version { hlc: Hlc(n), region: RegionId { number: region, incarnation: 2 } }
}

fn origin() -> Origin {
    Origin {
        region: RegionId::new(3),
        partition: PartitionId(17),
        incarnation: Incarnation(4),
        position: Position(5),
    }
}

fn base() -> VersionVector {
    [version(3, 1), version(4, 2)].into_iter().collect()
}

fn change() -> ChangeRecord {
    ChangeRecord {
        position: Position(300),
        key: vec![1, 2, 3],
        old: None,
        new: Some(vec![4, 5].into()),
        version: version(1000, 1),
        base: base(),
        origin: origin(),
        cause: Cause::Write,
        commit_ms: 77,
        transacted_ms: None,
        older_reserved_version: None,
    }
}

fn conflict() -> ConflictRecord {
    ConflictRecord {
        key: vec![9],
        kept: version(6, 1),
        lost: version(5, 2),
        kept_deleted: false,
        lost_deleted: true,
        diverged: false,
        found_ms: 12,
    }
}

fn stranded() -> StrandedRecord {
    StrandedRecord {
        key: vec![9],
        version: version(5, 2),
        origin: origin(),
        deleted: false,
        outcome: StrandedOutcome::Overwritten,
        kept: version(6, 1),
        found_ms: 12,
    }
}

fn header() -> Header {
    Header {
        applied: Some(LogPosition { term: 3, index: LogIndex(0) }),
        incarnation: Incarnation(2),
        sequence: Sequence(9),
        region: RegionId::new(1),
        last: Hlc(99),
        position: Position(8),
        trimmed: Position(2),
        conflicts: 1,
        stranded: 2,
        missed: 0,
        items: 3,
        item_bytes: 400,
        committed_ms: 0,
        local: Default::default(),
    }
}

fn marks() -> Marks {
    let received = Announcement {
        region: RegionId::new(2),
        partition: PartitionId(30),
        start: vec![0x40],
        end: None,
        closed: Hlc(5),
        stable: Hlc(4),
    };
    Marks {
        birth: None,
        seal: None,
        cursors: [(Consumer::Region(2), Position(4)), (Consumer::Stream, Position(5))]
            .into_iter()
            .collect(),
        received: [((received.region, received.partition), received)].into_iter().collect(),
        freeze: Some(Freeze {
            epoch: 1,
            target: RegionId::new(3),
            position: Position(8),
            closed: Hlc(99),
        }),
        source_positions: BTreeMap::new(),
        resend_limits: BTreeMap::new(),
        checkpoints: Default::default(),
        job_fences: Default::default(),
        keeps_tombstones: false,
        acknowledged: BTreeMap::new(),
        removed_sources: Default::default(),
        time_to_live: None,
        placement: Default::default(),
        generations: Default::default(),
    }
}

#[test]
fn marks_with_generations_match_their_sample() {
    let generations = crate::Generations { revision: 9, of: [(1, 0), (2, 7)].into() };
    let marks = Marks { resend_limits: marks().received, generations, ..marks() };
    let sample = include_bytes!("../../samples/marks.v5.bin");
    assert_eq!(marks.encode(), sample);
    assert_eq!(Marks::decode(sample), Ok(marks));
}

#[test]
fn marks_with_checkpoints_match_their_sample() {
    use crate::{Checkpoint, CheckpointKey, Subscriber};
    let mut marks = Marks::decode(include_bytes!("../../samples/marks.v5.bin")).unwrap();
    let key = |subscriber| CheckpointKey { region: 1, subscriber };
    let advanced = Checkpoint {
        position: Position(9),
        has_passed_ancestors: true,
        discarded: 3,
        discarded_ms: 5,
    };
    marks.checkpoints = [
        (key(Subscriber::Trigger(7)), advanced),
        (key(Subscriber::Kinesis(8)), Checkpoint::default()),
    ]
    .into();
    let sample = include_bytes!("../../samples/marks.v6.bin");
    assert_eq!(marks.encode(), sample);
    assert_eq!(Marks::decode(sample), Ok(marks));
}

#[test]
fn marks_with_job_fences_match_their_sample() {
    let mut marks = Marks::decode(include_bytes!("../../samples/marks.v6.bin")).unwrap();
    marks.job_fences = [(RegionId::new(2), 300)].into();
    marks.keeps_tombstones = true;
    let sample = include_bytes!("../../samples/marks.v7.bin");
    assert_eq!(marks.encode(), sample);
    assert_eq!(Marks::decode(sample), Ok(marks));
}

#[test]
fn marks_with_acknowledgements_match_their_sample() {
    let mut marks = Marks::decode(include_bytes!("../../samples/marks.v7.bin")).unwrap();
    marks.acknowledged = [(2, Hlc(99))].into();
    let sample = include_bytes!("../../samples/marks.v8.bin");
    assert_eq!(marks.encode(), sample);
    assert_eq!(Marks::decode(sample), Ok(marks));
}

#[test]
fn marks_with_removed_sources_match_their_sample() {
    let mut marks = Marks::decode(include_bytes!("../../samples/marks.v8.bin")).unwrap();
    marks.removed_sources = [PartitionId(16)].into();
    let sample = include_bytes!("../../samples/marks.v9.bin");
    assert_eq!(marks.encode(), sample);
    assert_eq!(Marks::decode(sample), Ok(marks));
}

#[test]
fn marks_with_a_placement_match_their_sample() {
    let mut marks = Marks::decode(include_bytes!("../../samples/marks.v10.bin")).unwrap();
    marks.placement = crate::transact::Placement { since_ms: 60, round: 2, is_shared: true };
    let sample = include_bytes!("../../samples/marks.v11.bin");
    assert_eq!(marks.encode(), sample);
    assert_eq!(Marks::decode(sample), Ok(marks));
}

#[test]
fn a_source_position_matches_its_sample() {
    let sample = include_bytes!("../../samples/source_position.v1.bin");
    assert_eq!(encode_source_position(Position(300)), sample);
    assert_eq!(decode_source_position(sample), Ok(Position(300)));
}

#[test]
fn marks_with_a_time_to_live_match_their_sample() {
    let mut marks = Marks::decode(include_bytes!("../../samples/marks.v9.bin")).unwrap();
    let attribute = Some("at".to_owned());
    marks.time_to_live = Some(crate::TimeToLive { version: 7, attribute, is_swept: true });
    let sample = include_bytes!("../../samples/marks.v10.bin");
    assert_eq!(marks.encode(), sample);
    assert_eq!(Marks::decode(sample), Ok(marks));
}

#[test]
fn marks_with_resend_limits_match_their_sample() {
    let marks = Marks { resend_limits: marks().received, ..marks() };
    let sample = include_bytes!("../../samples/marks.v4.bin");
    assert_eq!(marks.encode(), sample);
    assert_eq!(Marks::decode(sample), Ok(marks));
}

#[test]
fn marks_keep_every_kind_of_reader() {
    use Consumer::{Archive, Copy, Index, Region, Stream};
    let readers = [Region(u16::MAX), Stream, Index(u64::MAX), Archive, Copy(7)];
    let marks = Marks {
        cursors: readers.into_iter().zip((1..).map(Position)).collect(),
        source_positions: [(PartitionId(16), Position(u64::MAX)), (PartitionId(17), Position(0))]
            .into(),
        ..Marks::default()
    };
    assert_eq!(Marks::decode(&marks.encode()), Ok(marks));
}

#[test]
fn a_header_keeps_the_time_of_the_last_commit() {
    let header = Header { committed_ms: 1_700_000_000_000, ..header() };
    let path = format!("{}/samples/header.v2.bin", env!("CARGO_MANIFEST_DIR"));
    let sample = std::fs::read(path).unwrap();
    assert_eq!(Header::decode(&sample), Ok(header));
    assert_eq!(header.encode(), sample);
}

#[test]
fn a_header_keeps_what_local_indexes_hold() {
    let mut header = Header { committed_ms: 1_700_000_000_000, ..header() };
    header.local[1] = EntryTotals { entries: 2, bytes: 300 };
    let path = format!("{}/samples/header.v3.bin", env!("CARGO_MANIFEST_DIR"));
    let sample = std::fs::read(path).unwrap();
    assert_eq!(Header::decode(&sample), Ok(header));
    assert_eq!(header.encode(), sample);
}

#[test]
fn a_missed_write_and_a_header_that_counts_some_match_their_samples() {
    let kept = version(9, 1);
    let version = version(7, 2);
    let missed = MissedWrite {
        key: b"key".to_vec(),
        version,
        kept,
        may_lack_earlier_writes: true,
        found_ms: 5,
    };
    let sample = include_bytes!("../../samples/missed.v1.bin");
    assert_eq!(missed.encode(), sample);
    assert_eq!(MissedWrite::decode(sample), Ok(missed));
    let before = Header::decode(include_bytes!("../../samples/header.v3.bin")).unwrap();
    let header = Header { missed: 6, ..before };
    let sample = include_bytes!("../../samples/header.v4.bin");
    assert_eq!(header.encode(), sample);
    assert_eq!(Header::decode(sample), Ok(header));
}

fn token() -> Token {
    Token { token: "t".to_owned(), fingerprint: 9 }
}

#[test]
fn a_change_has_the_oldest_format_that_can_hold_it() {
    for (format, older_reserved_version) in [(2, None), (3, Some(Hlc(8)))] {
        let record = ChangeRecord { transacted_ms: Some(70), older_reserved_version, ..change() };
        let path = format!("{}/samples/change.v{format}.bin", env!("CARGO_MANIFEST_DIR"));
        let sample = std::fs::read(path).unwrap();
        assert_eq!(record.encode(), sample);
        assert_eq!(ChangeRecord::decode(&sample), Ok(record));
    }
}

#[test]
fn an_intent_has_the_oldest_format_that_can_hold_it() {
    let home = Participant { table: TableId(7), partition: PartitionId(16) };
    let head = TransactRef { id: TransactId(1), home, began_ms: 5 };
    let formats = [(2, None, None), (3, None, Some(token())), (4, Some(Hlc(8)), Some(token()))];
    for (format, version, token) in formats {
        let intent = Intent {
            transaction: head,
            intended: IntendedWrite::NewState(None),
            prepared_ms: 6,
            version,
            token,
        };
        let path = format!("{}/samples/intent.v{format}.bin", env!("CARGO_MANIFEST_DIR"));
        let sample = std::fs::read(path).unwrap();
        assert_eq!(intent.encode(), sample);
        assert_eq!(Intent::decode(&sample), Ok(intent));
    }
}

/// Reads a stored form and writes it again.
type Again = fn(&[u8]) -> Result<Vec<u8>, DecodeError>;

/// Each kind of record: its sample's name, its bytes as written now, and how to read them.
fn every_record() -> Vec<(&'static str, Vec<u8>, Again)> {
    let parked = ParkedChange { change: change().into_change(), is_stranded: true };
    let stone = Tombstone { version: version(7, 1), base: base(), deleted_ms: 70 };
    let used =
        TokenRecord { token: token(), key: vec![1, 2], version: version(7, 1), expires_ms: 70 };
    vec![
        ("token_record", used.encode(), |bytes| TokenRecord::decode(bytes).map(|r| r.encode())),
        ("item", encode_item_record(version(7, 1), &base(), 12, &[1, 2]), |bytes| {
            let state = decode_item_record(bytes)?;
            let image = state.image.unwrap_or_default();
            Ok(encode_item_record(state.version, &state.base, state.bytes, &image))
        }),
        ("tombstone", stone.encode(), |bytes| Tombstone::decode(bytes).map(|r| r.encode())),
        ("change", change().encode(), |bytes| ChangeRecord::decode(bytes).map(|r| r.encode())),
        ("conflict", conflict().encode(), |bytes| {
            ConflictRecord::decode(bytes).map(|r| r.encode())
        }),
        ("stranded", stranded().encode(), |bytes| {
            StrandedRecord::decode(bytes).map(|r| r.encode())
        }),
        ("parked", parked.encode(), |bytes| ParkedChange::decode(bytes).map(|r| r.encode())),
        ("header", header().encode(), |bytes| Header::decode(bytes).map(|r| r.encode())),
        ("marks", marks().encode(), |bytes| Marks::decode(bytes).map(|r| r.encode())),
    ]
}

fn sample(name: &str) -> Vec<u8> {
    let path = format!("{}/samples/{name}.v1.bin", env!("CARGO_MANIFEST_DIR"));
    std::fs::read(&path).unwrap_or_else(|error| panic!("{path}: {error}"))
}

#[test]
fn the_first_formats_are_still_read_and_written() {
    for (name, bytes, again) in every_record() {
        let sample = sample(name);
        assert_eq!(again(&sample).as_ref(), Ok(&sample), "{name}");
        assert_eq!(bytes, sample, "{name}");
    }
}

#[test]
fn samples_hold_the_values_that_were_written() {
    assert_eq!(ChangeRecord::decode(&sample("change")), Ok(change()));
    assert_eq!(ConflictRecord::decode(&sample("conflict")), Ok(conflict()));
    assert_eq!(StrandedRecord::decode(&sample("stranded")), Ok(stranded()));
    assert_eq!(Header::decode(&sample("header")), Ok(header()));
    assert_eq!(Marks::decode(&sample("marks")), Ok(marks()));
}

#[test]
fn every_damaged_byte_is_noticed() {
    for (name, bytes, again) in every_record() {
        for at in 0..bytes.len() {
            for bit in 0..8 {
                let mut damaged = bytes.clone();
                damaged[at] ^= 1 << bit;
                assert!(again(&damaged).is_err(), "{name}, byte {at}");
            }
            assert!(again(&bytes[..at]).is_err(), "{name}, cut at {at}");
        }
    }
}

proptest! {
    #[test]
    fn any_bytes_are_read_without_panic(bytes: Vec<u8>, format in 0u8..3) {
        for (_, _, again) in every_record() {
            let _ = again(&bytes);
            // With a valid checksum, the content itself is parsed.
            let record = [begin_record(0), bytes.clone()].concat();
            let _ = again(&finish_record(format, record));
        }
    }
}
