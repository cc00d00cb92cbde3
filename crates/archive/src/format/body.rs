//! The framing that all formats share: magic, checksum, and a reader that tracks its offset.
//!
//! # Invariants
//!
//! - Bytes with an invalid checksum are not parsed.
//! - A decoding error names the object and the offset.
//!
//! Tested by the formats that use it.

use crate::error::ArchiveError;
use meridian_base::codec::{DecodeError, Reader};

const FORMAT: u8 = 1;
const CHECKSUM_BYTES: usize = 4;

/// The type tag of a sealed object, which prevents one kind from being read as another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A segment of a change log.
    Segment,
    /// A chunk of a base backup.
    Chunk,
    /// The end object of a base backup.
    End,
    /// How far a partition is archived.
    Watermark,
    /// A table's definition and partitions.
    Meta,
    /// How far sleeping partitions are archived.
    Sleeping,
    /// Key histories in a temporary file; never in the archive.
    SpillBlock,
    /// How a partition was split.
    Split,
    /// The contents of a bundle.
    BundleIndex,
    /// The table and the pins of a backup that shares the archive's objects.
    Manifest,
    /// The objects of one partition that such a backup needs.
    Pin,
    /// When a region had the writes of the others.
    Receipts,
}

impl Kind {
    fn to_u8(self) -> u8 {
        match self {
            Kind::Segment => 1,
            Kind::Chunk => 2,
            Kind::End => 3,
            Kind::Watermark => 4,
            Kind::Meta => 5,
            Kind::Sleeping => 6,
            Kind::SpillBlock => 7,
            Kind::Split => 8,
            Kind::BundleIndex => 9,
            Kind::Manifest => 10,
            Kind::Pin => 11,
            Kind::Receipts => 12,
        }
    }

    /// Returns a buffer with the header of the plaintext: this kind and the format.
    pub(crate) fn start(self) -> Vec<u8> {
        self.start_with_format(FORMAT)
    }

    pub(crate) fn start_with_format(self, format: u8) -> Vec<u8> {
        vec![self.to_u8(), format]
    }
}

/// A reader of an object's plaintext, whose errors name the object and the offset.
#[derive(Debug)]
pub(crate) struct Body<'a> {
    object: &'a str,
    bytes: usize,
    reader: Reader<'a>,
}

impl<'a> Body<'a> {
    /// Reads and validates the kind and the format. `reader` must be at the start of the object.
    pub(crate) fn new(
        object: &'a str,
        reader: Reader<'a>,
        kind: Kind,
    ) -> Result<Self, ArchiveError> {
        Ok(Body::new_up_to_format(object, reader, kind, FORMAT)?.0)
    }

    /// Like [`Body::new`], but accepts every format up to `newest`, and also returns the format.
    pub(crate) fn new_up_to_format(
        object: &'a str,
        reader: Reader<'a>,
        kind: Kind,
        newest: u8,
    ) -> Result<(Self, u8), ArchiveError> {
        let mut body = Body { object, bytes: reader.rest().len(), reader };
        if body.read(Reader::u8)? != kind.to_u8() {
            return Err(damaged_error(object, 0, "its type does not match its name"));
        }
        let format = body.read(Reader::u8)?;
        if !(FORMAT..=newest).contains(&format) {
            return Err(damaged_error(object, 1, "its format is unknown"));
        }
        Ok((body, format))
    }

    pub(crate) fn read<T>(
        &mut self,
        read: impl FnOnce(&mut Reader<'a>) -> Result<T, DecodeError>,
    ) -> Result<T, ArchiveError> {
        let offset = self.offset();
        read(&mut self.reader)
            .map_err(|error| damaged_error(self.object, offset, error.to_string()))
    }

    /// Reads a varint.
    pub(crate) fn var(&mut self) -> Result<u64, ArchiveError> {
        self.read(Reader::varint)
    }

    /// Reads a varint that must fit in 32 bits.
    pub(crate) fn var32(&mut self) -> Result<u32, ArchiveError> {
        self.read(|reader| {
            u32::try_from(reader.varint()?).map_err(|_| DecodeError::Unknown("number"))
        })
    }

    /// Reads a byte string.
    pub(crate) fn bytes(&mut self) -> Result<Vec<u8>, ArchiveError> {
        self.read(|reader| Ok(reader.bytes()?.to_vec()))
    }

    /// The number of bytes that have been read.
    pub(crate) fn offset(&self) -> usize {
        self.bytes.saturating_sub(self.reader.rest().len())
    }

    /// The error for an invalid value at `offset`.
    pub(crate) fn damaged_error(&self, offset: usize, what: impl Into<String>) -> ArchiveError {
        damaged_error(self.object, offset, what)
    }

    /// Checks that no bytes remain.
    pub(crate) fn end(&self) -> Result<(), ArchiveError> {
        let end = self.reader.end();
        end.map_err(|error| damaged_error(self.object, self.offset(), error.to_string()))
    }
}

/// The error for an object that is damaged at `offset`.
pub(crate) fn damaged_error(object: &str, offset: usize, what: impl Into<String>) -> ArchiveError {
    ArchiveError::Damaged { object: object.to_owned(), offset, what: what.into() }
}

/// Appends the CRC-32 of everything before it.
pub(crate) fn put_checksum(out: &mut Vec<u8>) {
    let sum = crc32fast::hash(out);
    out.extend_from_slice(&sum.to_be_bytes());
}

/// Validates the magic, checksum and format, and returns the bytes before the checksum.
pub(crate) fn validate_envelope<'a>(
    object: &str,
    bytes: &'a [u8],
    magic: [u8; 4],
    format: u8,
) -> Result<&'a [u8], ArchiveError> {
    let (body, sum) = bytes
        .split_last_chunk::<CHECKSUM_BYTES>()
        .ok_or_else(|| damaged_error(object, bytes.len(), "the data is truncated"))?;
    let (found, rest) = body
        .split_first_chunk::<4>()
        .ok_or_else(|| damaged_error(object, bytes.len(), "the data is truncated"))?;
    if *found != magic {
        return Err(damaged_error(object, 0, "it does not have the header of an archive object"));
    }
    if u32::from_be_bytes(*sum) != crc32fast::hash(body) {
        return Err(damaged_error(object, body.len(), "the checksum does not match"));
    }
    match rest.first() {
        Some(found) if *found == format => Ok(body),
        _ => Err(damaged_error(object, magic.len(), "its format is unknown")),
    }
}
