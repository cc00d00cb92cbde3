//! The log's records and their encoding (`docs/internals/log.md`).
//!
//! # Invariants
//!
//! - A header's checksum covers its segment and offset, so record bytes found anywhere else, such
//!   as a copy of a log inside an item, are never accepted as a record.
//! - Lengths and checksums are not encrypted, so crash recovery can validate records without a key.
//! - The last byte of a header and the last byte of a record are never zero, so a torn write to a
//!   zeroed file can be distinguished from damage.
//!
//! Tested by round trips here and by the property tests of the log.

use crate::cipher::{self, Cipher, DecryptError};
use meridian_base::codec::{DecodeError, Reader};

/// Bytes before the payload of a record.
pub(crate) const HEADER_BYTES: usize = 44;
/// The byte after the payload of a record.
pub(crate) const TRAILER: u8 = 0xed;
/// Bytes of a record besides its payload.
pub(crate) const FRAME_BYTES: usize = HEADER_BYTES + 1;
/// The offset of the header byte that is 1 if the payload is encrypted.
const ENCRYPTED_AT: usize = HEADER_BYTES - 2;

/// One record of the log. `group` is the stored form of the group's id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LogRecord {
    Entry {
        group: u64,
        index: u64,
        term: u64,
        /// The entry's content, which is opaque to the log.
        payload: Vec<u8>,
    },
    /// Replaces the group's vote.
    Vote {
        group: u64,
        /// The vote, opaque here.
        bytes: Vec<u8>,
    },
    /// Replaces the group's committed position.
    Committed {
        group: u64,
        /// The position, opaque here.
        bytes: Vec<u8>,
    },
    /// Removes the group's entries from `from` on.
    Truncate {
        group: u64,
        /// The first log index that is removed.
        from: u64,
    },
    /// Entries of the group up to `upto`, inclusive, are no longer needed.
    Purge {
        group: u64,
        /// The last log index that is removed.
        upto: u64,
        /// The purged position, opaque here.
        bytes: Vec<u8>,
    },
    /// Removes the group's entries, vote and positions.
    Forget { group: u64 },
}

impl LogRecord {
    pub fn group(&self) -> u64 {
        let (LogRecord::Entry { group, .. }
        | LogRecord::Vote { group, .. }
        | LogRecord::Committed { group, .. }
        | LogRecord::Truncate { group, .. }
        | LogRecord::Purge { group, .. }
        | LogRecord::Forget { group }) = self;
        *group
    }
}

/// Where a record is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Location {
    /// Number of the segment file.
    pub segment: u64,
    /// The offset of the record in the segment.
    pub offset: u32,
    /// The length of the stored payload, including any encryption overhead.
    pub length: u32,
}

/// The stored values of [`Kind`].
mod tag {
    pub const ENTRY: u8 = 0x81;
    pub const VOTE: u8 = 0x82;
    pub const COMMITTED: u8 = 0x83;
    pub const TRUNCATE: u8 = 0x84;
    pub const PURGE: u8 = 0x85;
    pub const FORGET: u8 = 0x86;
    pub const TRIM: u8 = 0x87;
    pub const SEAL: u8 = 0x88;
}

/// The type of a record. `Trim` and `Seal` are internal to the log. The stored tag has the high bit set, so that no
/// single flipped bit makes it zero.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Entry,
    Vote,
    Committed,
    Truncate,
    Purge,
    Forget,
    /// Segments before `index` are no longer part of the log.
    Trim,
    /// The segment is complete; the next one exists.
    Seal,
}

impl Kind {
    fn to_u8(self) -> u8 {
        match self {
            Kind::Entry => tag::ENTRY,
            Kind::Vote => tag::VOTE,
            Kind::Committed => tag::COMMITTED,
            Kind::Truncate => tag::TRUNCATE,
            Kind::Purge => tag::PURGE,
            Kind::Forget => tag::FORGET,
            Kind::Trim => tag::TRIM,
            Kind::Seal => tag::SEAL,
        }
    }

    fn from_u8(raw: u8) -> Option<Self> {
        Some(match raw {
            tag::ENTRY => Kind::Entry,
            tag::VOTE => Kind::Vote,
            tag::COMMITTED => Kind::Committed,
            tag::TRUNCATE => Kind::Truncate,
            tag::PURGE => Kind::Purge,
            tag::FORGET => Kind::Forget,
            tag::TRIM => Kind::Trim,
            tag::SEAL => Kind::Seal,
            _ => return None,
        })
    }
}

/// A record that borrows its payload. The caller's records and the log's internal ones are converted to this
/// form before they are written, and replay produces it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RecordRef<'a> {
    pub kind: Kind,
    pub group: u64,
    pub index: u64,
    pub term: u64,
    pub payload: &'a [u8],
}

impl<'a> RecordRef<'a> {
    /// Creates one of the log's internal records.
    pub fn internal(kind: Kind, index: u64) -> RecordRef<'static> {
        RecordRef { kind, group: 0, index, term: 0, payload: &[] }
    }

    /// The size of the record in a segment.
    pub fn size(&self, is_encrypted: bool) -> usize {
        let overhead =
            if is_encrypted && !self.payload.is_empty() { cipher::OVERHEAD_BYTES } else { 0 };
        FRAME_BYTES + self.payload.len() + overhead
    }
}

impl<'a> From<&'a LogRecord> for RecordRef<'a> {
    fn from(record: &'a LogRecord) -> Self {
        let raw = |kind, group: &u64, index: &u64, payload| RecordRef {
            kind,
            group: *group,
            index: *index,
            term: 0,
            payload,
        };
        match record {
            LogRecord::Entry { group, index, term, payload } => {
                RecordRef { term: *term, ..raw(Kind::Entry, group, index, payload) }
            }
            LogRecord::Vote { group, bytes } => raw(Kind::Vote, group, &0, bytes),
            LogRecord::Committed { group, bytes } => raw(Kind::Committed, group, &0, bytes),
            LogRecord::Truncate { group, from } => raw(Kind::Truncate, group, from, &[]),
            LogRecord::Purge { group, upto, bytes } => raw(Kind::Purge, group, upto, bytes),
            LogRecord::Forget { group } => raw(Kind::Forget, group, &0, &[]),
        }
    }
}

/// The header of a record, with a valid checksum.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Header {
    pub kind: Kind,
    pub group: u64,
    pub index: u64,
    pub term: u64,
    pub length: u32,
    /// Every byte of the segment before this offset had been synced when the record was written.
    pub synced: u32,
    pub is_encrypted: bool,
    payload_crc: u32,
}

fn header_crc(segment: u64, offset: u32, rest: &[u8]) -> u32 {
    let mut crc = crc32fast::Hasher::new();
    crc.update(&segment.to_be_bytes());
    crc.update(&offset.to_be_bytes());
    crc.update(rest);
    crc.finalize()
}

/// The associated data of an encrypted payload: the record's position, kind, group, log index and term.
fn associated_data(segment: u64, offset: u32, kind: Kind, numbers: [u64; 3]) -> Vec<u8> {
    let mut out = b"log".to_vec();
    out.push(kind.to_u8());
    out.extend_from_slice(&segment.to_be_bytes());
    out.extend_from_slice(&offset.to_be_bytes());
    out.extend(numbers.into_iter().flat_map(u64::to_be_bytes));
    out
}

/// Appends the encoding of a record that will be stored at `offset` of `segment`, and returns its location.
pub(crate) fn put_record(
    out: &mut Vec<u8>,
    segment: u64,
    offset: u32,
    synced: u32,
    record: &RecordRef<'_>,
    cipher: Option<&Cipher>,
) -> Location {
    let cipher = cipher.filter(|_| !record.payload.is_empty());
    let start = out.len();
    let payload = out.len() + HEADER_BYTES;
    out.extend_from_slice(&[0; 16]);
    out.extend_from_slice(&record.group.to_be_bytes());
    out.extend_from_slice(&record.index.to_be_bytes());
    out.extend_from_slice(&record.term.to_be_bytes());
    out.extend_from_slice(&[0, 0, u8::from(cipher.is_some()), record.kind.to_u8()]);
    out.extend_from_slice(record.payload);
    if let Some(cipher) = cipher {
        let numbers = [record.group, record.index, record.term];
        cipher.encrypt(out, payload, &associated_data(segment, offset, record.kind, numbers));
    }
    let length = u32::try_from(out.len() - payload).expect("a payload is far below 4 GiB");
    let mut put = |at: usize, field: u32| {
        out[start + at..start + at + 4].copy_from_slice(&field.to_be_bytes());
    };
    put(8, length);
    put(12, synced);
    let crc = crc32fast::hash(&out[payload..]);
    out[start + 4..start + 8].copy_from_slice(&crc.to_be_bytes());
    let crc = header_crc(segment, offset, &out[start + 4..payload]);
    out[start..start + 4].copy_from_slice(&crc.to_be_bytes());
    out.push(TRAILER);
    Location { segment, offset, length }
}

impl Header {
    /// Decodes the header at the front of `bytes`, which were read from `offset` of `segment`.
    pub fn read(segment: u64, offset: u32, bytes: &[u8]) -> Result<Header, DecodeError> {
        let bytes = bytes.get(..HEADER_BYTES).ok_or(DecodeError::Short)?;
        let kind = Kind::from_u8(bytes[HEADER_BYTES - 1]).ok_or(DecodeError::Unknown("kind"))?;
        let mut reader = Reader::new(bytes);
        if reader.u32()? != header_crc(segment, offset, &bytes[4..]) {
            return Err(DecodeError::Unknown("header checksum"));
        }
        let payload_crc = reader.u32()?;
        let length = reader.u32()?;
        let synced = reader.u32()?;
        let group = reader.u64()?;
        let index = reader.u64()?;
        let term = reader.u64()?;
        let is_encrypted = bytes[ENCRYPTED_AT] != 0;
        Ok(Header { kind, group, index, term, length, synced, is_encrypted, payload_crc })
    }

    /// Decrypts, in place, the payload of the record at `offset` of `segment`. Does nothing if it is not encrypted.
    pub fn decrypt(
        &self,
        segment: u64,
        offset: u32,
        payload: &mut Vec<u8>,
        cipher: Option<&Cipher>,
    ) -> Result<(), DecryptError> {
        if !self.is_encrypted {
            return Ok(());
        }
        let cipher = cipher.ok_or(DecryptError::UnknownKey)?;
        cipher.decrypt(
            payload,
            &associated_data(segment, offset, self.kind, [self.group, self.index, self.term]),
        )
    }

    /// Bytes of the whole record; saturates on a platform that could not hold it.
    pub fn record_bytes(&self) -> usize {
        usize::try_from(self.length).map_or(usize::MAX, |n| n.saturating_add(FRAME_BYTES))
    }

    /// Returns the payload within the bytes of the record, after verifying its checksum.
    pub fn payload<'a>(&self, record: &'a [u8]) -> Result<&'a [u8], DecodeError> {
        let record = record.get(..self.record_bytes()).ok_or(DecodeError::Short)?;
        let (payload, trailer) = record[HEADER_BYTES..].split_at(record.len() - FRAME_BYTES);
        if trailer != [TRAILER] || crc32fast::hash(payload) != self.payload_crc {
            return Err(DecodeError::Unknown("payload checksum"));
        }
        Ok(payload)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cipher::tests::cipher;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_record_round_trips_and_any_flipped_bit_is_seen(
            group: u64, index: u64, term: u64, offset: u32, payload: Vec<u8>, at: usize, bit in 0u8..8,
            is_encrypted: bool,
        ) {
            let cipher = Some(cipher(1)).filter(|_| is_encrypted);
            let record = LogRecord::Entry { group, index, term, payload: payload.clone() };
            let mut bytes = Vec::new();
            let raw = RecordRef::from(&record);
            let place = put_record(&mut bytes, 7, offset, 3, &raw, cipher.as_ref());
            prop_assert_eq!(bytes.len(), raw.size(is_encrypted));
            let header = Header::read(7, offset, &bytes).unwrap();
            prop_assert_eq!((header.group, header.index, header.term), (group, index, term));
            prop_assert_eq!(header.synced, 3);
            prop_assert!(Header::read(8, offset, &bytes).is_err());
            let stored = header.payload(&bytes).unwrap().to_vec();
            prop_assert_eq!(stored.len(), usize::try_from(place.length).unwrap());
            let open = |segment| {
                let mut content = stored.clone();
                header.decrypt(segment, offset, &mut content, cipher.as_ref()).map(|()| content)
            };
            prop_assert_eq!(open(7), Ok(payload.clone()));
            prop_assert_eq!(open(8).is_err(), header.is_encrypted);
            prop_assert_eq!(header.is_encrypted, is_encrypted && !payload.is_empty());

            let at = at % bytes.len();
            bytes[at] ^= 1 << bit;
            let read = Header::read(7, offset, &bytes)
                .and_then(|h| h.payload(&bytes).map(<[u8]>::to_vec));
            prop_assert!(read.is_err());
        }

        #[test]
        fn any_bytes_are_read_without_panic(bytes: Vec<u8>) {
            if let Ok(header) = Header::read(1, 0, &bytes) {
                let _ = header.payload(&bytes);
            }
        }
    }
}
