//! The batches that a partition's leader sends to another region, and their acknowledgements.
//!
//! # Invariants
//!
//! - An encoding starts with its format version and decodes to an equal value. Other bytes cause an error.
//!
//! Tested by `batch/tests.rs` and the sample.

#[cfg(test)]
mod tests;

use meridian_base::change::{put_optional_bytes, read_optional_bytes, read_region};
use meridian_base::codec::{DecodeError, Reader, put_bytes, put_varint};
use meridian_base::{
    Announcement, Change, Hlc, Incarnation, PartitionId, Position, RegionId, TableId,
};

const BATCH_FORMAT: u8 = 1;
const ACK_FORMAT: u8 = 1;

/// Consecutive changes of one origin partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicationBatch {
    pub table: TableId,
    pub region: RegionId,
    pub partition: PartitionId,
    /// The pipeline incarnation of the sending leader.
    pub incarnation: Incarnation,
    /// First encoded key of the origin partition's range.
    pub start: Vec<u8>,
    /// First encoded key after that range; `None` is the end of the table.
    pub end: Option<Vec<u8>>,
    /// The change log position that precedes the batch.
    pub after: Position,
    /// The last position that the batch covers; equal to `after` if the batch is only an announcement.
    pub upto: Position,
    /// The changes in these positions that originated in the sending region, in order for each item.
    pub changes: Vec<Change>,
    /// The closed timestamp that holds once all changes up to `upto` are received.
    pub closed: Option<Hlc>,
    /// The stable timestamp: every replica region has the origin partition's writes at or below it.
    pub stable: Hlc,
    /// True if a lost region sends the batch during its failback. The receiver records the outcome of each write.
    pub late: bool,
    /// When the batch was sent, ms since the Unix epoch by the sender's clock.
    pub sent_ms: u64,
}

impl ReplicationBatch {
    /// The batch's announcement; `None` if the batch has no closed timestamp.
    pub fn announcement(&self) -> Option<Announcement> {
        Some(Announcement {
            region: self.region,
            partition: self.partition,
            start: self.start.clone(),
            end: self.end.clone(),
            closed: self.closed?,
            stable: self.stable,
        })
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![BATCH_FORMAT];
        put_varint(&mut out, self.table.0);
        put_varint(&mut out, u64::from(self.region.to_u32()));
        put_varint(&mut out, self.partition.0);
        put_varint(&mut out, self.incarnation.0);
        put_bytes(&mut out, &self.start);
        put_optional_bytes(&mut out, self.end.as_deref());
        put_varint(&mut out, self.after.0);
        put_varint(&mut out, self.upto.0);
        // 0 encodes `None`, so timestamps are incremented by one.
        put_varint(&mut out, self.closed.map_or(0, |closed| closed.0.saturating_add(1)));
        put_varint(&mut out, self.stable.0);
        out.push(u8::from(self.late));
        put_varint(&mut out, self.sent_ms);
        put_varint(&mut out, self.changes.len() as u64);
        self.changes.iter().for_each(|change| change.encode(&mut out));
        out
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        if reader.u8()? != BATCH_FORMAT {
            return Err(DecodeError::Unknown("replication format"));
        }
        let mut batch = ReplicationBatch {
            table: TableId(reader.varint()?),
            region: read_region(&mut reader)?,
            partition: PartitionId(reader.varint()?),
            incarnation: Incarnation(reader.varint()?),
            start: reader.bytes()?.to_vec(),
            end: read_optional_bytes(&mut reader)?.map(Vec::from),
            after: Position(reader.varint()?),
            upto: Position(reader.varint()?),
            closed: reader.varint()?.checked_sub(1).map(Hlc),
            stable: Hlc(reader.varint()?),
            late: match reader.u8()? {
                0 => false,
                1 => true,
                _ => return Err(DecodeError::Unknown("flag")),
            },
            sent_ms: reader.varint()?,
            changes: Vec::new(),
        };
        // The vector grows while decoding, so that a corrupt count cannot cause a large allocation.
        for _ in 0..reader.length_prefix()? {
            batch.changes.push(Change::decode(&mut reader)?);
        }
        reader.end()?;
        Ok(batch)
    }
}

/// What the receiver has committed of an origin partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ack {
    pub table: TableId,
    pub partition: PartitionId,
    /// Everything up to this position is committed by a quorum of every target partition.
    pub upto: Position,
    /// The closed timestamp that the target partitions have stored.
    pub closed: Hlc,
}

impl Ack {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![ACK_FORMAT];
        for part in [self.table.0, self.partition.0, self.upto.0, self.closed.0] {
            put_varint(&mut out, part);
        }
        out
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        if reader.u8()? != ACK_FORMAT {
            return Err(DecodeError::Unknown("acknowledgement format"));
        }
        let ack = Ack {
            table: TableId(reader.varint()?),
            partition: PartitionId(reader.varint()?),
            upto: Position(reader.varint()?),
            closed: Hlc(reader.varint()?),
        };
        reader.end()?;
        Ok(ack)
    }
}
