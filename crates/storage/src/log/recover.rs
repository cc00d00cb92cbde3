//! Log recovery: determines which segments belong to the log, what they contain, and where the last
//! one ends.
//!
//! # Invariants
//!
//! - Everything returned is durable. Bytes that may never have been synced are rewritten and
//!   synced, even if an earlier failed sync left them marked clean in the page cache.
//! - A trimmed segment is deleted only after its trim record is durable.
//! - Only the tail is ever truncated, and only if [`segment::is_torn`] allows it.
//! - An encrypted log is not modified if its keys are missing.
//!
//! Tested by `model_tests.rs` and `damage_tests.rs`.

use super::entry_keys::EntryKeys;
use super::live::LiveRecords;
use super::reader::Files;
use super::record::{Header, Kind, Location, RecordRef};
use super::segment::{self, End, SEGMENT_HEADER_BYTES, Scanned, SegmentHeader, file_name};
use super::{
    Active, LogOptions, Purged, RecoveredEntry, RecoveredGroup, SegmentedLog, bytes_u64, create,
    offset_u32,
};
use crate::cipher::data_key_number;
use crate::{Cipher, Disk, StorageError};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

type Groups = BTreeMap<u64, RecoveredGroup>;

/// See [`SegmentedLog::open`].
pub(super) fn open(
    disk: Arc<dyn Disk>,
    options: LogOptions,
) -> Result<(SegmentedLog, Groups), StorageError> {
    let store = Store { disk: &*disk, cipher: options.cipher.as_ref() };
    let mut segments = store.segments()?;
    store.check_keys(&segments)?;
    if drop_unfinished_segment(&store, &mut segments, options.create)? {
        let is_encrypted = options.cipher.is_some();
        let header = SegmentHeader { segment: 1, first_sequence: 0, oldest: 1, is_encrypted };
        create(&*disk, &header)?;
        segments.insert(1);
    }
    let tail = store.tail(&segments)?;
    let first = first_segment(&store, tail)?;
    check_complete(&store, &segments, first)?;

    let mut replay = Replay::default();
    for segment in first..tail {
        replay.replay_sealed_segment(&store, segment, segment + 1 == tail)?;
    }
    let active = replay.tail(&store, tail)?;
    // The previous process may have ended before it synced the tail's name, or the record that trims these segments.
    disk.sync_dir().map_err(|e| StorageError::io("sync", disk.path(), e))?;
    segments.range(..first).try_for_each(|trimmed| store.remove(*trimmed))?;
    let files = Files::new(Arc::clone(&disk), options.cipher.clone());
    files.insert(tail, Arc::clone(&active.file));
    let Replay { live, groups, lengths: sealed, last_unencrypted_segment, keys, .. } = replay;
    if let Some(cipher) = &options.cipher {
        keys.report_keys(cipher);
    }
    let poisoned = false;
    let log = SegmentedLog {
        disk,
        files,
        options,
        live,
        sealed,
        active,
        last_unencrypted_segment,
        keys,
        poisoned,
    };
    Ok((log, groups))
}

/// See [`SegmentedLog::data_keys`].
pub(super) fn data_keys(disk: &dyn Disk) -> Result<BTreeSet<u32>, StorageError> {
    let store = Store { disk, cipher: None };
    let mut found = BTreeSet::new();
    for segment in store.segments()? {
        segment::scan(segment, &store.load(segment)?, |_, header, stored| {
            found.extend(data_key_number(stored).filter(|_| header.is_encrypted));
            Ok(())
        })?;
    }
    Ok(found)
}

/// Removes the last segment if a crash interrupted its creation before it received a record. Returns true if
/// no segment is left and a new log must be created.
fn drop_unfinished_segment(
    store: &Store<'_>,
    segments: &mut BTreeSet<u64>,
    create: bool,
) -> Result<bool, StorageError> {
    let Some(last) = segments.last().copied() else {
        let reason = "the log has no segment files";
        return if create { Ok(true) } else { Err(store.corrupt_dir(reason)) };
    };
    let bytes = store.load(last)?;
    let header = SegmentHeader::read(&store.path(last), last, &bytes);
    if !segment::has_only_header(&bytes) || matches!(header, Err(StorageError::NewerFormat { .. }))
    {
        return header.map(|_| false);
    }
    let before = last.checked_sub(1).filter(|before| segments.contains(before));
    let drop = match (before, &header) {
        (Some(before), _) => !store.is_sealed(before)?,
        (None, Ok(_)) => false,
        (None, Err(_)) => last == 1 && create,
    };
    if drop {
        store.remove(last)?;
        segments.remove(&last);
    } else {
        header?;
    }
    Ok(segments.is_empty())
}

/// The oldest segment that belongs to the log, according to the last segment.
fn first_segment(store: &Store<'_>, tail: u64) -> Result<u64, StorageError> {
    let bytes = store.load(tail)?;
    let mut first = SegmentHeader::read(&store.path(tail), tail, &bytes)?.oldest;
    segment::scan(tail, &bytes, |_, record, _| {
        if record.kind == Kind::Trim {
            first = first.max(record.index);
        }
        Ok(())
    })?;
    Ok(first)
}

/// Checks that no segment from `first` on is missing.
fn check_complete(
    store: &Store<'_>,
    segments: &BTreeSet<u64>,
    first: u64,
) -> Result<(), StorageError> {
    for (expected, found) in (first..).zip(segments.range(first..)) {
        if *found != expected {
            return Err(StorageError::corrupt(store.path(expected), 0, "the segment is missing"));
        }
    }
    Ok(())
}

/// Accesses the segment files, and adds their paths to errors.
struct Store<'a> {
    disk: &'a dyn Disk,
    cipher: Option<&'a Cipher>,
}

impl Store<'_> {
    fn path(&self, segment: u64) -> PathBuf {
        self.disk.path().join(file_name(segment))
    }

    fn corrupt_dir(&self, reason: &str) -> StorageError {
        StorageError::corrupt(self.disk.path(), 0, reason)
    }

    fn segments(&self) -> Result<BTreeSet<u64>, StorageError> {
        let names = self.disk.list().map_err(|e| StorageError::io("list", self.disk.path(), e))?;
        Ok(names.iter().filter_map(|name| segment::parse_file_name(name)).collect())
    }

    /// Refuses a log that is encrypted when there is no key.
    fn check_keys(&self, segments: &BTreeSet<u64>) -> Result<(), StorageError> {
        for segment in segments.iter().filter(|_| self.cipher.is_none()) {
            let mut header = [0; SEGMENT_HEADER_BYTES];
            let file = self.disk.open(&file_name(*segment));
            let path = self.path(*segment);
            // An unreadable header is reported later, during replay.
            if file.and_then(|file| file.read_at(0, &mut header)).is_ok()
                && SegmentHeader::read(&path, *segment, &header).is_ok_and(|h| h.is_encrypted)
            {
                return Err(StorageError::NoKey { file: path });
            }
        }
        Ok(())
    }

    /// Decrypts a payload. An entry's payload is returned unchanged, because it is decrypted when it is read.
    fn content<'p>(
        &self,
        segment: u64,
        offset: u32,
        header: &Header,
        payload: &'p [u8],
    ) -> Result<Cow<'p, [u8]>, StorageError> {
        if !header.is_encrypted {
            return Ok(Cow::Borrowed(payload));
        }
        if header.kind == Kind::Entry
            && self.cipher.is_some_and(|cipher| cipher.has_key_for(payload))
        {
            return Ok(Cow::Borrowed(payload));
        }
        let mut content = payload.to_vec();
        let decrypted = header.decrypt(segment, offset, &mut content, self.cipher);
        let decrypt_failure =
            |e| StorageError::decrypt_error(&self.path(segment), u64::from(offset), e);
        decrypted.map_err(decrypt_failure)?;
        Ok(Cow::Owned(content))
    }

    fn tail(&self, segments: &BTreeSet<u64>) -> Result<u64, StorageError> {
        segments.last().copied().ok_or_else(|| self.corrupt_dir("the log has no segment files"))
    }

    fn load(&self, segment: u64) -> Result<Vec<u8>, StorageError> {
        let path = self.path(segment);
        let read = || {
            let file = self.disk.open(&file_name(segment))?;
            let len = usize::try_from(file.len()?).map_err(std::io::Error::other)?;
            let mut bytes = vec![0; len];
            file.read_at(0, &mut bytes)?;
            Ok(bytes)
        };
        read().map_err(|e| StorageError::io("read", &path, e))
    }

    fn is_sealed(&self, segment: u64) -> Result<bool, StorageError> {
        let bytes = self.load(segment)?;
        let scanned = segment::scan(segment, &bytes, |_, _, _| Ok(()))?;
        Ok(matches!(scanned.end, End::Sealed { .. }))
    }

    fn remove(&self, segment: u64) -> Result<(), StorageError> {
        let path = self.path(segment);
        self.disk.remove(&file_name(segment)).map_err(|e| StorageError::io("remove", &path, e))
    }

    /// Rewrites and syncs `bytes[synced..end]`, which may not be durable. With `truncates`, the file then ends at `end`.
    fn make_durable(
        &self,
        segment: u64,
        bytes: &[u8],
        synced: usize,
        end: usize,
        truncates: bool,
    ) -> Result<Arc<dyn crate::DiskFile>, StorageError> {
        let path = self.path(segment);
        let make_durable = || {
            let file = self.disk.open(&file_name(segment))?;
            if truncates {
                file.set_len(bytes_u64(end))?;
            }
            if let Some(unsynced) = bytes.get(synced..end).filter(|unsynced| !unsynced.is_empty()) {
                file.write_at(bytes_u64(synced), unsynced)?;
            }
            file.sync()?;
            Ok(file)
        };
        make_durable().map_err(|e| StorageError::io("sync", &path, e))
    }
}

/// The state that results from replaying the records in order.
#[derive(Default)]
struct Replay {
    live: LiveRecords,
    groups: Groups,
    lengths: BTreeMap<u64, u64>,
    /// The number of records before the next segment, or `None` before the first segment is read.
    sequence: Option<u64>,
    /// The last segment that is not encrypted; 0 when there is none.
    last_unencrypted_segment: u64,
    keys: EntryKeys,
}

impl Replay {
    fn replay_sealed_segment(
        &mut self,
        store: &Store<'_>,
        segment: u64,
        make_durable: bool,
    ) -> Result<(), StorageError> {
        let path = store.path(segment);
        let bytes = store.load(segment)?;
        let scanned = self.replay_records(store, segment, &bytes)?;
        let (offset, reason) = match scanned.end {
            End::Sealed { offset } => {
                self.lengths.insert(segment, bytes_u64(bytes.len()));
                if make_durable {
                    store.make_durable(segment, &bytes, scanned.synced, offset, false)?;
                }
                return Ok(());
            }
            End::Clean { offset } => (offset, "the segment ends without a seal"),
            End::Broken { offset, reason } => (offset, reason),
        };
        Err(StorageError::corrupt(path, bytes_u64(offset), reason))
    }

    fn tail(&mut self, store: &Store<'_>, segment: u64) -> Result<Active, StorageError> {
        let path = store.path(segment);
        let bytes = store.load(segment)?;
        let scanned = self.replay_records(store, segment, &bytes)?;
        let (end, truncates) = match scanned.end {
            End::Clean { offset } => (offset, false),
            End::Broken { offset, .. } if segment::is_torn(segment, &bytes, offset) => {
                (offset, true)
            }
            End::Broken { offset, reason } => {
                return Err(StorageError::corrupt(path, bytes_u64(offset), reason));
            }
            End::Sealed { offset } => {
                let reason = "the segment after this one is missing";
                return Err(StorageError::corrupt(path, bytes_u64(offset), reason));
            }
        };
        // Only a record proves that the header was synced.
        let synced = if scanned.records == 0 { 0 } else { scanned.synced };
        let file = store.make_durable(segment, &bytes, synced, end, truncates)?;
        let allocated = if truncates { end } else { bytes.len() };
        let sequence = self.sequence.unwrap_or(0);
        Ok(Active { segment, file, end, synced: end, allocated, sequence })
    }

    fn replay_records(
        &mut self,
        store: &Store<'_>,
        segment: u64,
        bytes: &[u8],
    ) -> Result<Scanned, StorageError> {
        let path = store.path(segment);
        let header = SegmentHeader::read(&path, segment, bytes)?;
        if self.sequence.is_some_and(|sequence| sequence != header.first_sequence) {
            return Err(StorageError::corrupt(path, 0, "records before this segment are missing"));
        }
        if !header.is_encrypted {
            self.last_unencrypted_segment = segment;
        }
        let scanned = segment::scan(segment, bytes, |offset, header, stored| {
            let Header { kind, group, index, term, .. } = *header;
            let content = store.content(segment, offset, header, stored)?;
            let record = RecordRef { kind, group, index, term, payload: &content };
            if self.live.bounds(record.group).missing_predecessor_in_replay(&record).is_some() {
                let reason = "an entry does not follow the preceding entry";
                return Err(StorageError::corrupt(&path, u64::from(offset), reason));
            }
            self.live.apply(segment, &record);
            if kind == Kind::Entry
                && let Some(number) = data_key_number(stored).filter(|_| header.is_encrypted)
            {
                self.keys.note(group, number, segment);
            }
            let length = offset_u32(stored.len());
            apply(&mut self.groups, Location { segment, offset, length }, &record);
            Ok(())
        })?;
        self.sequence = Some(header.first_sequence + scanned.records);
        Ok(scanned)
    }
}

fn apply(groups: &mut Groups, location: Location, record: &RecordRef<'_>) {
    if record.kind == Kind::Forget {
        groups.remove(&record.group);
    } else if !matches!(record.kind, Kind::Trim | Kind::Seal) {
        groups.entry(record.group).or_default().apply(location, record);
    }
}

impl RecoveredGroup {
    fn apply(&mut self, location: Location, record: &RecordRef<'_>) {
        let payload = || record.payload.to_vec();
        match record.kind {
            Kind::Entry => {
                self.truncate(record.index);
                let entry = RecoveredEntry { term: record.term, location };
                self.entries.insert(record.index, entry);
            }
            Kind::Vote => self.vote = Some(payload()),
            Kind::Committed => self.committed = Some(payload()),
            Kind::Truncate => self.truncate(record.index),
            Kind::Purge => self.purge(Purged { upto: record.index, bytes: payload() }),
            Kind::Forget | Kind::Trim | Kind::Seal => {}
        }
    }

    fn truncate(&mut self, from: u64) {
        if self.entries.last_key_value().is_some_and(|(last, _)| *last >= from) {
            drop(self.entries.split_off(&from));
        }
    }

    fn purge(&mut self, purged: Purged) {
        if self.purged.as_ref().is_some_and(|old| old.upto > purged.upto) {
            return;
        }
        while self.entries.first_key_value().is_some_and(|(first, _)| *first <= purged.upto) {
            self.entries.pop_first();
        }
        self.purged = Some(purged);
    }
}
