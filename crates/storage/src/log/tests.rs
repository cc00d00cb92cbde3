//! Tests of `log`.

use super::*;
use crate::DataKey;
use crate::cipher::tests::cipher;
use crate::sim_disk::SimDisk;

pub(super) fn options(segment_bytes: u32, preallocate_bytes: u32) -> LogOptions {
    LogOptions { segment_bytes, preallocate_bytes, create: true, cipher: None }
}

pub(super) fn open(disk: &SimDisk) -> Result<Opened, StorageError> {
    SegmentedLog::open(Arc::new(disk.clone()), options(1024, 256))
}

type Opened = (SegmentedLog, BTreeMap<u64, RecoveredGroup>);

pub(super) fn entry(group: u64, index: u64, payload: &[u8]) -> LogRecord {
    LogRecord::Entry { group, index, term: 1, payload: payload.to_vec() }
}

fn vote(group: u64) -> LogRecord {
    LogRecord::Vote { group, bytes: b"vote".to_vec() }
}

fn purge(group: u64, upto: u64) -> LogRecord {
    LogRecord::Purge { group, upto, bytes: upto.to_be_bytes().to_vec() }
}

fn indexes(group: &RecoveredGroup) -> Vec<u64> {
    group.entries.keys().copied().collect()
}

#[test]
fn everything_synced_is_found_again_and_can_be_read() {
    let disk = SimDisk::default();
    let (mut log, groups) = open(&disk).unwrap();
    assert!(groups.is_empty());
    let places = log
        .append(&[entry(1, 1, b"a"), entry(2, 1, b""), entry(1, 2, b"b"), vote(1), vote(2)])
        .unwrap();
    let committed = LogRecord::Committed { group: 1, bytes: b"c".to_vec() };
    log.append(&[committed, purge(1, 1), LogRecord::Forget { group: 2 }]).unwrap();
    log.sync().unwrap();
    assert_eq!(log.reader().read(places[0]).unwrap(), b"a");

    let (log, groups) = open(&disk.crash(|_| 0)).unwrap();
    assert_eq!(groups.keys().copied().collect::<Vec<_>>(), [1]);
    let group = &groups[&1];
    assert_eq!(indexes(group), [2]);
    assert_eq!(group.entries[&2], RecoveredEntry { term: 1, location: places[2] });
    assert_eq!(group.vote.as_deref(), Some(&b"vote"[..]));
    assert_eq!(group.committed.as_deref(), Some(&b"c"[..]));
    assert_eq!(group.purged.as_ref().unwrap().upto, 1);
    assert_eq!(log.reader().read(places[2]).unwrap(), b"b");
}

#[test]
fn a_replaced_or_truncated_entry_does_not_return() {
    let disk = SimDisk::default();
    let (mut log, _) = open(&disk).unwrap();
    let all: Vec<_> = (1..=9).map(|i| entry(1, i, b"old")).collect();
    log.append(&all).unwrap();
    log.append(&[LogRecord::Truncate { group: 1, from: 7 }, entry(1, 7, b"new")]).unwrap();
    log.append(&[entry(1, 3, b"newer")]).unwrap();
    log.sync().unwrap();
    let (log, groups) = open(&disk.crash(|_| 0)).unwrap();
    assert_eq!(indexes(&groups[&1]), [1, 2, 3]);
    assert_eq!(log.reader().read(groups[&1].entries[&3].location).unwrap(), b"newer");
}

#[test]
fn a_hole_is_refused_and_nothing_is_written() {
    let (mut log, _) = open(&SimDisk::default()).unwrap();
    log.append(&[entry(1, 5, b"")]).unwrap();
    let refused = |log: &mut SegmentedLog, records: &[LogRecord]| {
        let bytes = log.active.end;
        assert!(matches!(log.append(records), Err(StorageError::Gap { group: 1, .. })));
        assert_eq!(log.active.end, bytes);
    };
    refused(&mut log, &[entry(1, 7, b"")]);
    refused(&mut log, &[entry(1, 6, b""), entry(1, 8, b"")]);
    log.append(&[purge(1, 10)]).unwrap();
    refused(&mut log, &[entry(1, 12, b"")]);
    refused(&mut log, &[entry(1, 10, b"")]);
    log.append(&[entry(1, 11, b"")]).unwrap();
}

#[test]
fn segments_leave_when_nothing_in_them_is_alive() {
    let disk = SimDisk::default();
    let (mut log, _) = open(&disk).unwrap();
    log.append(&[vote(1), vote(2)]).unwrap();
    for i in 1..=40 {
        log.append(&[entry(1, i, &[7; 100])]).unwrap();
    }
    log.append(&[entry(2, 1, b"pin")]).unwrap();
    assert!(log.segments() > 4);
    assert_eq!(log.pinning_groups(), [Pin { group: 1, upto: 6 }]);
    assert_eq!(log.trim().unwrap(), 0);

    log.append(&[purge(1, 20)]).unwrap();
    let before = log.segments();
    let removed = log.trim().unwrap();
    assert_eq!(usize::try_from(removed).unwrap(), before - log.segments());
    assert!(removed > 0);
    assert_eq!(log.segments(), disk.list().unwrap().len());

    let (mut log, groups) = open(&disk.crash(|_| 0)).unwrap();
    assert_eq!(indexes(&groups[&1]), (21..=40).collect::<Vec<_>>());
    assert!(groups[&1].vote.is_some() && groups[&2].vote.is_some());
    assert_eq!(groups[&1].purged.as_ref().unwrap().upto, 20);
    log.append(&[purge(1, 40), LogRecord::Forget { group: 2 }]).unwrap();
    log.trim().unwrap();
    assert_eq!(log.segments(), 1);
    assert!(log.pinning_groups().is_empty());
}

#[test]
fn a_reader_sees_appended_entries_and_learns_of_removed_segments() {
    let disk = SimDisk::default();
    let (mut log, _) = open(&disk).unwrap();
    let reader = log.reader();
    let first = log.append(&[entry(1, 1, b"one")]).unwrap()[0];
    assert_eq!(reader.read(first).unwrap(), b"one");
    let wrong = Location { length: 2, ..first };
    assert!(matches!(reader.read(wrong), Err(StorageError::Corrupt { .. })));
    let wrong = Location { offset: first.offset + 1, ..first };
    assert!(matches!(reader.read(wrong), Err(StorageError::Corrupt { .. })));
    for i in 2..=20 {
        log.append(&[entry(1, i, &[7; 100])]).unwrap();
    }
    log.append(&[purge(1, 19)]).unwrap();
    log.trim().unwrap();
    assert!(matches!(reader.read(first), Err(StorageError::Removed { segment: 1 })));
}

#[test]
fn a_failed_sync_poisons() {
    let disk = SimDisk::default();
    let (mut log, _) = open(&disk).unwrap();
    log.append(&[entry(1, 1, b"")]).unwrap();
    disk.set_fail_syncs(true);
    assert!(matches!(log.sync(), Err(StorageError::Io { .. })));
    disk.set_fail_syncs(false);
    assert!(matches!(log.sync(), Err(StorageError::Poisoned(_))));
    assert!(matches!(log.append(&[]), Err(StorageError::Poisoned(_))));
    assert!(matches!(log.trim(), Err(StorageError::Poisoned(_))));
}

#[test]
fn a_failed_write_poisons_but_a_full_disk_does_not() {
    for capacity in [1100, 1500, 1900, 2047, 2048, 2200] {
        let disk = SimDisk::default();
        let (mut log, _) = open(&disk).unwrap();
        disk.set_capacity(Some(capacity));
        let mut written = 0;
        let refused = loop {
            match log.append(&[entry(1, written + 1, &[7; 100])]) {
                Ok(_) => written += 1,
                Err(e) => break e,
            }
        };
        assert!(matches!(refused, StorageError::Full { .. }), "{refused}");
        log.sync().unwrap();
        let (_, groups) = open(&disk.kill().crash(|n| n)).unwrap();
        assert_eq!(indexes(&groups[&1]), (1..=written).collect::<Vec<_>>());
    }
    let disk = SimDisk::default();
    let (mut log, _) = open(&disk).unwrap();
    disk.set_capacity(Some(1100));
    while log.append(&[vote(1)]).is_ok() {}
    disk.set_capacity(None);
    log.append(&[entry(1, 1, &[7; 1000])]).unwrap();
    disk.set_fail_writes(true);
    assert!(matches!(log.append(&[vote(1)]), Err(StorageError::Io { .. })));
    disk.set_fail_writes(false);
    assert!(matches!(log.append(&[vote(1)]), Err(StorageError::Poisoned(_))));
}

#[test]
fn too_large_records_are_refused() {
    let (mut log, _) = open(&SimDisk::default()).unwrap();
    let large = entry(1, 1, &vec![0; RECORD_BYTES_MAX + 1]);
    assert!(matches!(log.append(&[large]), Err(StorageError::TooLarge { .. })));
    log.append(&[entry(1, 1, &[0; 5000])]).unwrap();
}

#[test]
fn a_log_that_must_exist_is_not_made_again() {
    let disk = SimDisk::default();
    let must_exist = LogOptions { create: false, ..options(1024, 0) };
    let open = SegmentedLog::open(Arc::new(disk.clone()), must_exist.clone());
    assert!(matches!(open, Err(StorageError::Corrupt { .. })));
    drop(super::tests::open(&disk).unwrap());
    assert!(SegmentedLog::open(Arc::new(disk), must_exist).is_ok());
}

#[test]
fn one_sync_covers_many_appends_and_an_idle_one_costs_nothing() {
    let disk = SimDisk::default();
    let (mut log, _) = SegmentedLog::open(Arc::new(disk.clone()), options(1 << 20, 0)).unwrap();
    let before = disk.syncs();
    for i in 1..=50 {
        log.append(&[entry(1, i, b"x")]).unwrap();
    }
    log.sync().unwrap();
    log.sync().unwrap();
    assert_eq!(disk.syncs(), before + 1);
}

fn holds(disk: &SimDisk, text: &[u8]) -> bool {
    let has = |name: &String| disk.contents(name).unwrap().windows(text.len()).any(|w| w == text);
    disk.list().unwrap().iter().any(has)
}

#[test]
fn a_log_that_is_not_encrypted_becomes_so_as_its_segments_go() {
    let disk = SimDisk::default();
    let (mut log, _) = open(&disk).unwrap();
    log.append(&[vote(1), entry(1, 1, b"before")]).unwrap();
    log.sync().unwrap();
    assert!(holds(&disk, b"before") && log.plain_bytes() == 0, "nothing is to be encrypted");
    drop(log);
    let encrypted = LogOptions { cipher: Some(cipher(1)), ..options(1024, 256) };
    let open = |options: &LogOptions| SegmentedLog::open(Arc::new(disk.clone()), options.clone());
    let (mut log, _) = open(&encrypted).unwrap();
    assert!(log.plain_bytes() > 0);
    let after = log.append(&[entry(1, 2, b"behind")]).unwrap()[0];
    log.sync().unwrap();
    assert!(!holds(&disk, b"behind"));
    assert_eq!(log.reader().read(after).unwrap(), b"behind");
    assert_eq!(log.pinning_groups(), [Pin { group: 1, upto: 1 }]);
    log.append(&[purge(1, 1)]).unwrap();
    log.trim().unwrap();
    assert!(log.plain_bytes() == 0 && !holds(&disk, b"before") && !holds(&disk, b"vote"));
    drop(log);
    let (log, groups) = open(&encrypted).unwrap();
    assert_eq!(groups[&1].vote.as_deref(), Some(&b"vote"[..]));
    assert_eq!(log.reader().read(groups[&1].entries[&2].location).unwrap(), b"behind");
}

#[test]
fn a_log_is_not_touched_without_its_key() {
    let disk = SimDisk::default();
    let encrypted = |number| LogOptions { cipher: Some(cipher(number)), ..options(400, 64) };
    let open = |options| SegmentedLog::open(Arc::new(disk.clone()), options);
    let (mut log, _) = open(encrypted(1)).unwrap();
    (1..=9).for_each(|n| drop(log.append(&[entry(1, n, &[7; 100])]).unwrap()));
    log.sync().unwrap();
    drop(log);
    let is_refused = |options| {
        let files = || -> Vec<_> {
            disk.list().unwrap().iter().map(|name| (name.clone(), disk.contents(name))).collect()
        };
        let before = files();
        let refused = open(options).map(drop).unwrap_err();
        assert!(matches!(refused, StorageError::NoKey { .. }), "{refused}");
        assert!(files() == before);
    };
    is_refused(encrypted(2));
    // What a crash in the middle of a rotation leaves is removed by the next open, if there is a key.
    let last = disk.list().unwrap().iter().filter_map(|name| segment::parse_file_name(name)).max();
    disk.set_contents(&file_name(last.unwrap() + 1), Vec::new());
    is_refused(options(400, 64));
    assert_eq!(open(encrypted(1)).unwrap().1[&1].entries.len(), 9);
}

/// The log whose files are committed under `samples/log-1`, in the format of that number, and under
/// `samples/log-2` when it is encrypted.
fn sample_disk(cipher: Option<Cipher>) -> SimDisk {
    let disk = SimDisk::default();
    let segment_bytes = if cipher.is_some() { 800 } else { 400 };
    let options = LogOptions { cipher, ..options(segment_bytes, 64) };
    let (mut log, _) = SegmentedLog::open(Arc::new(disk.clone()), options).unwrap();
    let committed = LogRecord::Committed { group: 1, bytes: b"committed".to_vec() };
    log.append(&[vote(1), vote(16), vote(17)]).unwrap();
    log.append(&[entry(1, 0, b"zero"), entry(1, 1, b"one"), committed]).unwrap();
    log.append(&[entry(16, 7, b"seven"), entry(16, 8, b""), purge(16, 7)]).unwrap();
    log.append(&[entry(1, 2, b"two"), LogRecord::Forget { group: 17 }]).unwrap();
    log.append(&[LogRecord::Truncate { group: 1, from: 2 }, purge(1, 0)]).unwrap();
    log.append(&[entry(1, 2, b"again"), purge(1, 1), purge(16, 7)]).unwrap();
    log.trim().unwrap();
    disk
}

type Sample = [(&'static str, &'static [u8]); 2];

const PLAIN: Sample = [
    ("0000000000000002.log", include_bytes!("../../samples/log-1/0000000000000002.log")),
    ("0000000000000003.log", include_bytes!("../../samples/log-1/0000000000000003.log")),
];

const ENCRYPTED: Sample = [
    ("0000000000000002.log", include_bytes!("../../samples/log-2/0000000000000002.log")),
    ("0000000000000003.log", include_bytes!("../../samples/log-2/0000000000000003.log")),
];

#[test]
fn both_formats_are_written_and_read() {
    // The nonces of a sample are no secret, and always the same.
    let key = DataKey { number: 0x0102_0304, secret: [2; 32] };
    let cipher = Cipher::new(&key, &[], |bytes| bytes.fill(3));
    check_sample("log-1", &PLAIN, None);
    check_sample("log-2", &ENCRYPTED, Some(cipher));
}

fn check_sample(folder: &str, sample: &Sample, cipher: Option<Cipher>) {
    let written = sample_disk(cipher.clone());
    if let Some(dir) = std::env::var_os("MERIDIAN_WRITE_SAMPLES") {
        let dir = std::path::Path::new(&dir).join(folder);
        for name in written.list().unwrap() {
            std::fs::write(dir.join(&name), written.contents(&name).unwrap()).unwrap();
        }
    }
    let disk = SimDisk::default();
    for (name, bytes) in sample {
        disk.set_contents(name, bytes.to_vec());
        assert_eq!(written.contents(name).as_deref(), Some(*bytes), "{name}");
    }
    assert_eq!(written.list().unwrap().len(), sample.len());
    let options = LogOptions { cipher, ..options(1024, 256) };
    let (log, groups) = SegmentedLog::open(Arc::new(disk), options).unwrap();
    assert_eq!(groups.keys().copied().collect::<Vec<_>>(), [1, 16]);
    assert_eq!(indexes(&groups[&1]), [2]);
    assert_eq!(indexes(&groups[&16]), [8]);
    assert_eq!(groups[&1].committed.as_deref(), Some(&b"committed"[..]));
    assert_eq!(groups[&1].vote, groups[&16].vote);
    assert_eq!(groups[&16].purged.as_ref().unwrap().upto, 7);
    assert_eq!(log.reader().read(groups[&1].entries[&2].location).unwrap(), b"again");
}

#[test]
fn entries_have_the_key_of_their_group_and_go_when_another_is_chosen() {
    use crate::cipher::tests::cipher_with;
    let disk = SimDisk::new("log");
    let opened = |cipher: &Cipher| {
        let options = LogOptions { cipher: Some(cipher.clone()), ..LogOptions::default() };
        SegmentedLog::open(Arc::new(disk.clone()), options).map(|(log, _)| log)
    };
    let choose = |cipher: &Cipher, number| {
        cipher.choose(|choice| (choice.groups, choice.is_decided) = ([(20, number)].into(), true));
    };
    let of = |group, index| LogRecord::Entry { group, index, term: 1, payload: vec![9] };
    let cipher = cipher_with(1, &[2, 3]);
    let mut log = opened(&cipher).unwrap();
    choose(&cipher, 2);
    let at = log.append(&[of(20, 1)]).unwrap()[0];
    log.sync().unwrap();
    assert_eq!((SegmentedLog::data_keys(&disk).unwrap(), log.plain_bytes()), ([2].into(), 0));
    drop(log);
    assert!(matches!(opened(&cipher_with(1, &[])), Err(StorageError::NoKey { .. })));

    let cipher = cipher_with(1, &[2, 3]);
    let mut log = opened(&cipher).unwrap();
    assert_eq!((cipher.of_group(20).number(), cipher.of_group(21).number()), (2, 1));
    assert_eq!(log.reader().read(at).unwrap(), [9]);
    choose(&cipher, 3);
    log.append(&[of(20, 2), of(21, 1)]).unwrap();
    assert!(log.plain_bytes() > 0);
    log.append(&[LogRecord::Purge { group: 20, upto: 1, bytes: vec![1] }]).unwrap();
    log.trim().unwrap();
    assert_eq!((SegmentedLog::data_keys(&disk).unwrap(), log.plain_bytes()), ([1, 3].into(), 0));
}

#[test]
fn a_log_whose_creation_was_interrupted_survives_a_later_power_loss() {
    for syncs in 0..2 {
        let disk = SimDisk::default();
        disk.fail_syncs_after(syncs);
        assert!(open(&disk).is_err());
        let disk = disk.kill();
        disk.set_fail_syncs(false);
        let (mut log, _) = open(&disk).unwrap();
        log.append(&[entry(1, 1, b"a")]).unwrap();
        log.sync().unwrap();
        let (_, groups) = open(&disk.crash(|_| 0)).unwrap();
        assert_eq!(groups.get(&1).map(indexes), Some(vec![1]), "after {syncs} syncs");
    }
}

#[test]
fn recovery_deletes_no_segment_before_its_trim_record_is_durable() {
    for syncs in 0..3 {
        let disk = SimDisk::default();
        let (mut log, _) = open(&disk).unwrap();
        for index in 1..=10 {
            log.append(&[entry(1, index, &[7; 200])]).unwrap();
        }
        log.append(&[purge(1, 9)]).unwrap();
        log.sync().unwrap();
        disk.fail_syncs_after(syncs);
        let _ = log.trim();
        let disk = disk.kill();
        disk.set_fail_syncs(true);
        assert!(open(&disk).is_err());
        // Changes of names survive, and unsynced bytes do not.
        let disk = disk.crash(|unsynced| usize::from(unsynced == 1));
        disk.set_fail_syncs(false);
        assert_eq!(indexes(&open(&disk).unwrap().1[&1]), [10], "after {syncs} syncs");
    }
}
