//! The Raft log of a node: records of all its groups in shared segment files.
//!
//! The format is in `docs/internals/log.md`. The owner appends and syncs. The caller maintains the
//! index of entries by group, built from what [`SegmentedLog::open`] returns and from the locations
//! that [`SegmentedLog::append`] returns.
//!
//! # Invariants
//!
//! - Each [`SegmentedLog::append`] is a single write to a single segment.
//! - Records that [`SegmentedLog::sync`] covered or [`SegmentedLog::open`] returned are found by
//!   every later open, or damage is reported.
//! - After a failed sync, or a failed write that could not be undone, every call fails.
//! - Segments are deleted oldest first, once they contain no live record.
//!
//! Tested by `model_tests.rs` (random histories and crashes over the simulated disk) and
//! `damage_tests.rs` (every byte flipped, every length cut).

mod entry_keys;
mod live;
mod reader;
mod record;
mod recover;
mod segment;

#[cfg(test)]
mod damage_tests;
#[cfg(test)]
mod model_tests;
#[cfg(test)]
mod tests;

pub use reader::LogReader;
pub use record::{Location, LogRecord};
pub(crate) use segment::parse_file_name;

use crate::{Cipher, Disk, DiskFile, StorageError};
use entry_keys::EntryKeys;
use live::LiveRecords;
use reader::Files;
use record::{Kind, RecordRef, put_record};
use segment::{SEGMENT_HEADER_BYTES, SegmentHeader, file_name};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

/// The maximum payload of one record: four times the largest request body.
pub const RECORD_BYTES_MAX: usize = 96 * 1024 * 1024;
/// The maximum size of one append, because offsets in a segment have 32 bits.
pub const APPEND_BYTES_MAX: usize = 1024 * 1024 * 1024;
/// The upper limit of [`LogOptions::segment_bytes`]. A larger setting is clamped.
pub const SEGMENT_BYTES_MAX: usize = 1024 * 1024 * 1024;

/// How the log lays out its files.
#[derive(Debug, Clone)]
pub struct LogOptions {
    /// A segment is closed when the next append would pass this size.
    pub segment_bytes: u32,
    /// The file is extended with zeros in steps of this size, so that a sync does not have to
    /// write the file's length too. The value 0 disables preallocation.
    pub preallocate_bytes: u32,
    /// Whether a directory without segments is a new log; otherwise it is damage.
    pub create: bool,
    /// Encrypts the payloads of new records.
    pub cipher: Option<Cipher>,
}

impl Default for LogOptions {
    fn default() -> Self {
        let mb = 1024 * 1024;
        LogOptions { segment_bytes: 16 * mb, preallocate_bytes: mb, create: true, cipher: None }
    }
}

/// An entry that the log holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecoveredEntry {
    pub term: u64,
    /// Where its payload is.
    pub location: Location,
}

/// The purge point of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Purged {
    /// The last purged log index.
    pub upto: u64,
    /// The opaque bytes of the purge record.
    pub bytes: Vec<u8>,
}

/// The log state of one group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RecoveredGroup {
    /// The live entries by log index, without gaps.
    pub entries: BTreeMap<u64, RecoveredEntry>,
    pub vote: Option<Vec<u8>>,
    /// The last committed position.
    pub committed: Option<Vec<u8>>,
    pub purged: Option<Purged>,
}

/// A group whose entries keep the oldest segment from being removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pin {
    pub group: u64,
    /// The group's last entry in the oldest segment. A purge up to this log index releases the segment.
    pub upto: u64,
}

/// The log. One owner appends and syncs; readers read from any thread.
pub struct SegmentedLog {
    disk: Arc<dyn Disk>,
    files: Arc<Files>,
    options: LogOptions,
    live: LiveRecords,
    /// Lengths of the segments before the active one.
    sealed: BTreeMap<u64, u64>,
    active: Active,
    /// The last segment that is not encrypted, or not with the keys that are chosen; 0 when there is none.
    last_unencrypted_segment: u64,
    keys: EntryKeys,
    poisoned: bool,
}

/// The segment that receives appends.
struct Active {
    segment: u64,
    file: Arc<dyn DiskFile>,
    /// Where the next record goes.
    end: usize,
    /// Bytes before this are on disk.
    synced: usize,
    /// The length of the file. All bytes from `end` on are zero.
    allocated: usize,
    /// The number of records since the log was created, including those of this segment.
    sequence: u64,
}

impl SegmentedLog {
    /// Opens the log, or creates it if the directory is empty, and returns the state of each group.
    ///
    /// A torn tail is truncated. Everything returned is durable.
    ///
    /// # Errors
    ///
    /// [`StorageError::Corrupt`] when bytes that were once synced are damaged or missing;
    /// [`StorageError::NoKey`], with nothing changed, when the log is encrypted and there is no cipher.
    pub fn open(
        disk: Arc<dyn Disk>,
        options: LogOptions,
    ) -> Result<(Self, BTreeMap<u64, RecoveredGroup>), StorageError> {
        let (mut log, groups) = recover::open(disk, options)?;
        // Otherwise an unencrypted active segment would remain until the next append.
        if log.must_rotate() {
            match log.rotate() {
                Ok(()) | Err(StorageError::Full { .. }) => {}
                Err(e) => return Err(e),
            }
        }
        Ok((log, groups))
    }

    /// The numbers of the data keys that a closed log needs. The directory is not modified.
    pub fn data_keys(disk: &dyn Disk) -> Result<BTreeSet<u32>, StorageError> {
        recover::data_keys(disk)
    }

    /// Writes records without making them durable; returns where the payload of each is.
    ///
    /// An entry must follow the last one of its group, or replace an existing entry. A replaced entry and all later
    /// ones are removed, as with [`LogRecord::Truncate`]. A purge below an earlier purge has no effect.
    ///
    /// # Errors
    ///
    /// After [`StorageError::Full`], [`StorageError::Gap`] and [`StorageError::TooLarge`], nothing was
    /// written and the log remains usable. Every other error poisons the log.
    pub fn append(&mut self, records: &[LogRecord]) -> Result<Vec<Location>, StorageError> {
        let raw: Vec<RecordRef<'_>> = records.iter().map(RecordRef::from).collect();
        self.append_raw(&raw)
    }

    /// Makes all appended records durable. A failure poisons the log permanently.
    pub fn sync(&mut self) -> Result<(), StorageError> {
        self.check_not_poisoned()?;
        if self.active.synced == self.active.end {
            return Ok(());
        }
        let done = self.active.file.sync();
        self.poison_on("sync", done)?;
        self.active.synced = self.active.end;
        Ok(())
    }

    /// A reader for any thread; cheap to clone.
    pub fn reader(&self) -> LogReader {
        LogReader::new(Arc::clone(&self.files))
    }

    /// Removes the oldest segments that have no live entry, and returns their number.
    ///
    /// Votes, committed positions and purges in them are written again first. Syncs when there is
    /// something to remove, so that everything appended so far is durable then. Call it after
    /// appending `Purge` or `Forget` records.
    pub fn trim(&mut self) -> Result<u64, StorageError> {
        self.check_not_poisoned()?;
        let active = self.active.segment;
        let first = self.live.oldest_entry_segment().map_or(active, |s| s.min(active));
        if first <= self.oldest() {
            return Ok(0);
        }
        let kept = self.live.retained_before(first);
        let mut records: Vec<RecordRef<'_>> = kept
            .iter()
            .map(|(group, kind, index, payload)| RecordRef {
                kind: *kind,
                group: *group,
                index: *index,
                term: 0,
                payload,
            })
            .collect();
        records.push(RecordRef::internal(Kind::Trim, first));
        self.append_raw(&records)?;
        self.sync()?;
        self.remove_before(first)
    }

    /// The groups whose entries prevent the removal of the oldest segment. Empty if that is the only segment.
    pub fn pinning_groups(&self) -> Vec<Pin> {
        if self.sealed.is_empty() { Vec::new() } else { self.live.pins(self.oldest()) }
    }

    /// How many segment files there are.
    pub fn segments(&self) -> usize {
        self.sealed.len() + 1
    }

    /// Bytes of all segment files.
    pub fn disk_bytes(&self) -> u64 {
        self.sealed.values().sum::<u64>() + bytes_u64(self.active.allocated)
    }

    /// The size of the segments that are unencrypted or use a key other than the chosen one. Trimming eventually
    /// removes them like any other segment.
    pub fn plain_bytes(&self) -> u64 {
        if self.options.cipher.is_none() {
            return 0;
        }
        let active = if self.must_rotate() { bytes_u64(self.active.allocated) } else { 0 };
        self.sealed.range(..=self.last_unencrypted_segment).map(|(_, bytes)| bytes).sum::<u64>()
            + active
    }

    /// Whether the active segment is unencrypted or uses a key other than the chosen one, and must therefore be sealed.
    fn must_rotate(&self) -> bool {
        self.options.cipher.is_some() && self.active.segment <= self.last_unencrypted_segment
    }

    fn oldest(&self) -> u64 {
        self.sealed.first_key_value().map_or(self.active.segment, |(segment, _)| *segment)
    }

    fn check_not_poisoned(&self) -> Result<(), StorageError> {
        if self.poisoned { Err(StorageError::Poisoned(None)) } else { Ok(()) }
    }

    fn path(&self, segment: u64) -> PathBuf {
        self.disk.path().join(file_name(segment))
    }

    fn poison_on<T>(
        &mut self,
        action: &'static str,
        result: std::io::Result<T>,
    ) -> Result<T, StorageError> {
        result.map_err(|cause| {
            self.poisoned = true;
            StorageError::Io { action, path: self.path(self.active.segment), cause }
        })
    }

    fn append_raw(&mut self, records: &[RecordRef<'_>]) -> Result<Vec<Location>, StorageError> {
        self.check_not_poisoned()?;
        let bytes = self.check(records)?;
        if let Some(last) = self.options.cipher.as_ref().and_then(|c| self.keys.adopt_key_choice(c))
        {
            self.last_unencrypted_segment = self.last_unencrypted_segment.max(last);
        }
        let limit = usize::try_from(self.options.segment_bytes).unwrap_or(SEGMENT_BYTES_MAX);
        let used = self.active.end;
        let is_full = used > SEGMENT_HEADER_BYTES && used + bytes > limit.min(SEGMENT_BYTES_MAX);
        if is_full || self.must_rotate() {
            self.rotate()?;
        }
        let locations = self.write(records, bytes)?;
        for (record, location) in records.iter().zip(&locations) {
            self.live.apply(location.segment, record);
        }
        Ok(locations)
    }

    /// Validates all records before any is written, and returns their total size.
    fn check(&self, records: &[RecordRef<'_>]) -> Result<usize, StorageError> {
        let mut bounds = BTreeMap::new();
        let mut total = 0;
        for record in records {
            let bytes = record.payload.len();
            if bytes > RECORD_BYTES_MAX {
                return Err(StorageError::TooLarge { bytes, limit: RECORD_BYTES_MAX });
            }
            total += record.size(self.options.cipher.is_some());
            let last = bounds.entry(record.group).or_insert_with(|| self.live.bounds(record.group));
            if let Some(last) = last.missing_predecessor(record) {
                let group = record.group;
                let index = record.index;
                return Err(StorageError::Gap { group, index, last });
            }
            *last = last.after(record);
        }
        if total > APPEND_BYTES_MAX {
            return Err(StorageError::TooLarge { bytes: total, limit: APPEND_BYTES_MAX });
        }
        Ok(total)
    }

    /// Writes records at the end of the active segment, followed by zeros up to the next preallocation boundary.
    fn write(
        &mut self,
        records: &[RecordRef<'_>],
        bytes: usize,
    ) -> Result<Vec<Location>, StorageError> {
        let Active { segment, end, synced, allocated, .. } = self.active;
        debug_assert!(
            synced <= end && end <= allocated,
            "the offsets of the active segment are inconsistent"
        );
        let mut buffer = Vec::with_capacity(bytes);
        let mut locations = Vec::with_capacity(records.len());
        let cipher = self.options.cipher.as_ref();
        for record in records {
            let offset = offset_u32(end + buffer.len());
            let of_entry = cipher.filter(|_| record.kind == Kind::Entry);
            let chosen = of_entry.and_then(|c| self.keys.of_entry(c, record.group, segment));
            let cipher = chosen.as_ref().or(cipher);
            locations.push(put_record(
                &mut buffer,
                segment,
                offset,
                offset_u32(synced),
                record,
                cipher,
            ));
        }
        let new_end = end + buffer.len();
        let step = usize::try_from(self.options.preallocate_bytes).unwrap_or(0);
        if new_end > allocated && step > 0 {
            buffer.resize(new_end.next_multiple_of(step) - end, 0);
        }
        if let Err(e) = self.active.file.write_at(bytes_u64(end), &buffer) {
            return Err(self.undo_write(e));
        }
        self.active.allocated = allocated.max(end + buffer.len());
        self.active.end = new_end;
        self.active.sequence += bytes_u64(records.len());
        Ok(locations)
    }

    /// Removes the traces of a failed write, or poisons the log.
    fn undo_write(&mut self, failure: std::io::Error) -> StorageError {
        let full = StorageError::io("write", &self.path(self.active.segment), failure);
        if !matches!(full, StorageError::Full { .. }) {
            self.poisoned = true;
            return full;
        }
        let file = &self.active.file;
        let undone = file.set_len(bytes_u64(self.active.end)).and_then(|()| file.sync());
        if let Err(e) = self.poison_on("cut back", undone) {
            return e;
        }
        self.active.allocated = self.active.end;
        self.active.synced = self.active.end;
        full
    }

    /// Seals the active segment and starts a new one.
    fn rotate(&mut self) -> Result<(), StorageError> {
        let header = SegmentHeader {
            segment: self.active.segment + 1,
            first_sequence: self.active.sequence + 1,
            oldest: self.oldest(),
            is_encrypted: self.options.cipher.is_some(),
        };
        let next = match create(&*self.disk, &header) {
            Ok(next) => next,
            Err(e) => {
                // The next open also removes a partly created segment without records.
                let removed = self.disk.remove(&file_name(header.segment));
                let removal = removed.or_else(|e| match e.kind() {
                    std::io::ErrorKind::NotFound => Ok(()),
                    _ => Err(e),
                });
                self.poisoned |= !matches!(e, StorageError::Full { .. }) || removal.is_err();
                return Err(e);
            }
        };
        if let Err(e) = self.seal() {
            // If the log is poisoned, the seal may be on disk, so the next segment must stay.
            if !self.poisoned {
                let removal = self.disk.remove(&file_name(header.segment));
                self.poisoned = removal.is_err();
            }
            return Err(e);
        }
        self.sealed.insert(self.active.segment, bytes_u64(self.active.end));
        self.files.insert(header.segment, Arc::clone(&next));
        if !header.is_encrypted {
            self.last_unencrypted_segment = header.segment;
        }
        self.active = Active {
            segment: header.segment,
            file: next,
            end: SEGMENT_HEADER_BYTES,
            synced: SEGMENT_HEADER_BYTES,
            allocated: SEGMENT_HEADER_BYTES,
            sequence: header.first_sequence,
        };
        Ok(())
    }

    fn seal(&mut self) -> Result<(), StorageError> {
        let seal = RecordRef::internal(Kind::Seal, 0);
        self.write(&[seal], seal.size(false))?;
        let cut = self.active.file.set_len(bytes_u64(self.active.end));
        self.poison_on("cut", cut)?;
        self.sync()
    }

    fn remove_before(&mut self, first: u64) -> Result<u64, StorageError> {
        // Continuing would delete the only copy of a vote or an entry.
        assert_eq!(self.active.synced, self.active.end, "the trim record must be durable");
        assert!(
            self.live.oldest_entry_segment().is_none_or(|oldest| oldest >= first),
            "a trimmed segment has live entries"
        );
        debug_assert!(
            self.live.retained_before(first).is_empty(),
            "a trimmed segment has a vote or a position that was not rewritten"
        );
        let mut count = 0;
        while let Some((&segment, _)) = self.sealed.first_key_value().filter(|(s, _)| **s < first) {
            let path = self.path(segment);
            self.disk
                .remove(&file_name(segment))
                .map_err(|e| StorageError::io("remove", &path, e))?;
            self.files.remove(segment);
            self.sealed.remove(&segment);
            count += 1;
        }
        self.keys.forget_before(first);
        Ok(count)
    }
}

/// Creates a segment file that holds only its header, and syncs the file and the directory.
fn create(disk: &dyn Disk, header: &SegmentHeader) -> Result<Arc<dyn DiskFile>, StorageError> {
    let name = file_name(header.segment);
    let path = disk.path().join(&name);
    let create_error = |e| StorageError::io("create", &path, e);
    let file = disk.create(&name).map_err(create_error)?;
    file.write_at(0, &header.encode()).map_err(create_error)?;
    file.sync().map_err(create_error)?;
    disk.sync_dir().map_err(create_error)?;
    Ok(file)
}

/// Converts an offset or a length within a segment. It cannot overflow, because [`APPEND_BYTES_MAX`] and
/// [`SEGMENT_BYTES_MAX`] together are below 4 GiB.
fn offset_u32(bytes: usize) -> u32 {
    u32::try_from(bytes).expect("a segment is shorter than 4 GiB")
}

fn bytes_u64(bytes: usize) -> u64 {
    u64::try_from(bytes).expect("a length fits 64 bits")
}
