//! One segment file: its name, its header, and reading its records back.
//!
//! # Invariants
//!
//! - Every segment except the last ends with a seal. The next segment is durable before the seal is
//!   written, and receives no record before the seal is durable.
//! - A torn tail is accepted only where unsynced bytes can have been lost. Any other validation
//!   failure is damage.
//!
//! Tested by the property tests of the log and by `log/damage_tests.rs`.

use super::record::{HEADER_BYTES, Header, Kind};
use crate::StorageError;
use meridian_base::codec::Reader;
use std::path::Path;

/// Bytes before the first record of a segment.
pub(crate) const SEGMENT_HEADER_BYTES: usize = 40;
/// The newest format that this release reads.
pub(crate) const FORMAT: u32 = ENCRYPTED;
/// The format of a segment whose payloads are not encrypted.
const PLAIN: u32 = 1;
/// The format of a segment whose payloads are encrypted.
const ENCRYPTED: u32 = 2;
const MAGIC: &[u8; 8] = b"MERIDLOG";
/// The unit that a disk writes atomically.
const SECTOR_BYTES: usize = 512;

/// The start of a segment file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SegmentHeader {
    pub segment: u64,
    /// The number of records in all earlier segments since the log was created.
    pub first_sequence: u64,
    /// The oldest segment of the log when this one was created.
    pub oldest: u64,
    /// Whether payloads are encrypted.
    pub is_encrypted: bool,
}

/// The file name of a segment.
pub(crate) fn file_name(segment: u64) -> String {
    format!("{segment:016x}.log")
}

/// The segment of a file name; `None` for other files.
pub(crate) fn parse_file_name(name: &str) -> Option<u64> {
    let number = name.strip_suffix(".log").filter(|n| n.len() == 16)?;
    u64::from_str_radix(number, 16).ok()
}

impl SegmentHeader {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(SEGMENT_HEADER_BYTES);
        out.extend_from_slice(MAGIC);
        let format = if self.is_encrypted { ENCRYPTED } else { PLAIN };
        out.extend_from_slice(&format.to_be_bytes());
        out.extend_from_slice(&self.segment.to_be_bytes());
        out.extend_from_slice(&self.first_sequence.to_be_bytes());
        out.extend_from_slice(&self.oldest.to_be_bytes());
        let crc = crc32fast::hash(&out);
        out.extend_from_slice(&crc.to_be_bytes());
        out
    }

    /// Reads the header of the file at `path`, which must be that of `segment`.
    pub fn read(path: &Path, segment: u64, bytes: &[u8]) -> Result<Self, StorageError> {
        let corrupt_error = |reason| StorageError::corrupt(path, 0, reason);
        let bytes = bytes
            .get(..SEGMENT_HEADER_BYTES)
            .ok_or_else(|| corrupt_error("the header is truncated"))?;
        let (body, crc) = bytes.split_at(SEGMENT_HEADER_BYTES - 4);
        if crc != crc32fast::hash(body).to_be_bytes() || !body.starts_with(MAGIC) {
            return Err(corrupt_error("the header's checksum does not match"));
        }
        let mut reader = Reader::new(&body[MAGIC.len()..]);
        let mut fields = || {
            Some((reader.u32().ok()?, reader.u64().ok()?, reader.u64().ok()?, reader.u64().ok()?))
        };
        let (format, found, first_sequence, oldest) =
            fields().ok_or_else(|| corrupt_error("the header is truncated"))?;
        let is_encrypted = match format {
            PLAIN => false,
            ENCRYPTED => true,
            found => {
                let file = path.into();
                return Err(StorageError::NewerFormat { file, found, known: FORMAT });
            }
        };
        if found != segment {
            return Err(corrupt_error("the header belongs to another segment"));
        }
        Ok(SegmentHeader { segment, first_sequence, oldest, is_encrypted })
    }
}

/// How the records of a segment end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum End {
    /// The segment has a seal, which ends at `offset`.
    Sealed { offset: usize },
    /// Only zeros follow `offset`.
    Clean { offset: usize },
    /// The bytes at `offset` are not a valid record.
    Broken { offset: usize, reason: &'static str },
}

/// The result of scanning a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Scanned {
    pub end: End,
    /// Records before the end, the seal included.
    pub records: u64,
    /// Bytes before this offset are known to have been synced.
    pub synced: usize,
}

/// Visits the records of a segment in order, with the offset of each and its payload as it is in the file.
pub(crate) fn scan<'a>(
    segment: u64,
    bytes: &'a [u8],
    mut visit: impl FnMut(u32, &Header, &'a [u8]) -> Result<(), StorageError>,
) -> Result<Scanned, StorageError> {
    let mut scanned = Scanned {
        end: End::Clean { offset: bytes.len() },
        records: 0,
        synced: SEGMENT_HEADER_BYTES,
    };
    let mut offset = SEGMENT_HEADER_BYTES;
    loop {
        let rest = bytes.get(offset..).unwrap_or(&[]);
        let (header, payload) = match read_record(segment, offset, rest) {
            Ok(Some(found)) => found,
            Ok(None) => {
                scanned.end = End::Clean { offset };
                return Ok(scanned);
            }
            Err(reason) => {
                scanned.end = End::Broken { offset, reason };
                return Ok(scanned);
            }
        };
        let record_offset = u32::try_from(offset).unwrap_or(u32::MAX);
        offset += header.record_bytes();
        scanned.records += 1;
        scanned.synced = scanned.synced.max(usize::try_from(header.synced).unwrap_or(0));
        if header.kind == Kind::Seal {
            scanned.end = End::Sealed { offset };
            return Ok(scanned);
        }
        visit(record_offset, &header, payload)?;
    }
}

/// The record at the front of `rest`, or `None` where only zeros follow.
fn read_record(
    segment: u64,
    offset: usize,
    rest: &[u8],
) -> Result<Option<(Header, &[u8])>, &'static str> {
    let offset = u32::try_from(offset).map_err(|_| "the segment is too long")?;
    match Header::read(segment, offset, rest) {
        Ok(header) => match header.payload(rest) {
            Ok(payload) => Ok(Some((header, payload))),
            Err(_) => Err("a record's payload fails its checksum"),
        },
        Err(_) if rest.iter().all(|b| *b == 0) => Ok(None),
        Err(_) => Err("a record's header is invalid"),
    }
}

/// Whether the bytes from `offset` on can be the remains of a write that a crash interrupted.
///
/// They cannot if a later record was written after a sync that covered `offset`, or if no part of the broken record
/// is missing. The bytes that a crash loses in a new file read as zeros or lie past its end. The loss extends either
/// from some byte to the end of the file, or over whole sectors.
pub(crate) fn is_torn(segment: u64, bytes: &[u8], offset: usize) -> bool {
    !has_later_synced_record(segment, bytes, offset) && looks_unwritten(segment, bytes, offset)
}

fn has_later_synced_record(segment: u64, bytes: &[u8], offset: usize) -> bool {
    (offset + 1..bytes.len()).any(|later| {
        let synced = u32::try_from(later)
            .ok()
            .and_then(|start| Header::read(segment, start, &bytes[later..]).ok())
            .and_then(|header| usize::try_from(header.synced).ok());
        synced.is_some_and(|synced| synced > offset)
    })
}

fn looks_unwritten(segment: u64, bytes: &[u8], offset: usize) -> bool {
    let length = u32::try_from(offset)
        .ok()
        .and_then(|start| Header::read(segment, start, &bytes[offset..]).ok())
        .map_or(HEADER_BYTES, |header| header.record_bytes());
    let end = offset.saturating_add(length);
    if end > bytes.len() || bytes[end - 1..].iter().all(|b| *b == 0) {
        return true;
    }
    let sector_end = |offset: usize| ((offset / SECTOR_BYTES + 1) * SECTOR_BYTES).min(bytes.len());
    let mut from = offset;
    while from < end {
        let to = sector_end(from);
        if bytes[from..to].iter().all(|b| *b == 0) {
            return true;
        }
        from = to;
    }
    false
}

/// Whether nothing was written after the header. Only then can an invalid header be the result of a crash during
/// the file's creation.
pub(crate) fn has_only_header(bytes: &[u8]) -> bool {
    bytes.get(SEGMENT_HEADER_BYTES..).unwrap_or(&[]).iter().all(|b| *b == 0)
}
