//! How far a trigger or a Kinesis destination has read a partition's change log.
//!
//! Unlike a cursor, a checkpoint retains no changes, is not inherited at a split, and can be added to a sealed partition.

use meridian_base::Position;
use meridian_base::codec::{DecodeError, Reader, put_varint};

const TRIGGER: u64 = 0;
const KINESIS: u64 = 1;

const DELETED: u8 = 0;
const AWAITING_ANCESTORS: u8 = 1;
const PASSED_ANCESTORS: u8 = 2;

/// Identifies a checkpoint. It includes the region, because all regions of a strong partition share its marks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct CheckpointKey {
    pub region: u16,
    pub subscriber: Subscriber,
}

/// A trigger or a Kinesis destination. The two kinds have separate id spaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subscriber {
    Trigger(u64),
    Kinesis(u64),
}

/// A later checkpoint compares as greater.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Checkpoint {
    /// Every change up to this position has been delivered, skipped or discarded.
    pub position: Position,
    /// Whether all changes of the partition's ancestors have been delivered, skipped or discarded.
    pub has_passed_ancestors: bool,
    pub discarded: u64,
    /// The time of the latest discard, ms since the epoch.
    pub discarded_ms: u64,
}

impl Checkpoint {
    pub fn has_reached(&self, end: Position) -> bool {
        self.has_passed_ancestors && self.position >= end
    }
}

/// Stores a checkpoint, or deletes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CheckpointEntry(pub CheckpointKey, pub Option<Checkpoint>);

impl CheckpointEntry {
    pub fn encode(&self, out: &mut Vec<u8>) {
        let (kind, id) = match self.0.subscriber {
            Subscriber::Trigger(id) => (TRIGGER, id),
            Subscriber::Kinesis(id) => (KINESIS, id),
        };
        [u64::from(self.0.region), kind, id].into_iter().for_each(|part| put_varint(out, part));
        let Some(checkpoint) = self.1 else { return out.push(DELETED) };
        out.push(if checkpoint.has_passed_ancestors {
            PASSED_ANCESTORS
        } else {
            AWAITING_ANCESTORS
        });
        [checkpoint.position.0, checkpoint.discarded, checkpoint.discarded_ms]
            .into_iter()
            .for_each(|part| put_varint(out, part));
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let region = u16::try_from(reader.varint()?).map_err(|_| DecodeError::Unknown("region"))?;
        let subscriber = match reader.varint()? {
            TRIGGER => Subscriber::Trigger(reader.varint()?),
            KINESIS => Subscriber::Kinesis(reader.varint()?),
            _ => return Err(DecodeError::Unknown("subscriber")),
        };
        let checkpoint = match reader.u8()? {
            DELETED => None,
            tag @ (AWAITING_ANCESTORS | PASSED_ANCESTORS) => Some(Checkpoint {
                position: Position(reader.varint()?),
                has_passed_ancestors: tag == PASSED_ANCESTORS,
                discarded: reader.varint()?,
                discarded_ms: reader.varint()?,
            }),
            _ => return Err(DecodeError::Unknown("checkpoint")),
        };
        Ok(CheckpointEntry(CheckpointKey { region, subscriber }, checkpoint))
    }
}
