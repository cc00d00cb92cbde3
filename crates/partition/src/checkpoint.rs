//! How far a trigger or a Kinesis destination has read a partition's change log.
//!
//! Unlike a cursor, a checkpoint retains no changes, is not inherited at a split, and can be added to a sealed partition.

use meridian_base::Position;
use meridian_base::codec::{DecodeError, Reader, put_var};

/// Regions share the marks of a strong partition, so the key names one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct CheckpointKey {
    pub region: u16,
    pub subscriber: Subscriber,
}

/// Each kind has ids of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subscriber {
    Trigger(u64),
    Kinesis(u64),
}

/// A later checkpoint compares as greater.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Checkpoint {
    /// Every change up to here has been delivered, skipped or discarded.
    pub position: Position,
    /// Whether that is also true for all changes of the partition's ancestors.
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
            Subscriber::Trigger(id) => (0, id),
            Subscriber::Kinesis(id) => (1, id),
        };
        [u64::from(self.0.region), kind, id].into_iter().for_each(|part| put_var(out, part));
        let Some(it) = self.1 else { return out.push(0) };
        out.push(1 + u8::from(it.has_passed_ancestors));
        [it.position.0, it.discarded, it.discarded_ms]
            .into_iter()
            .for_each(|part| put_var(out, part));
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let region = u16::try_from(reader.var()?).map_err(|_| DecodeError::Unknown("region"))?;
        let subscriber = match reader.var()? {
            0 => Subscriber::Trigger(reader.var()?),
            1 => Subscriber::Kinesis(reader.var()?),
            _ => return Err(DecodeError::Unknown("subscriber")),
        };
        let checkpoint = match reader.u8()? {
            0 => None,
            tag @ (1 | 2) => Some(Checkpoint {
                position: Position(reader.var()?),
                has_passed_ancestors: tag == 2,
                discarded: reader.var()?,
                discarded_ms: reader.var()?,
            }),
            _ => return Err(DecodeError::Unknown("checkpoint")),
        };
        Ok(CheckpointEntry(CheckpointKey { region, subscriber }, checkpoint))
    }
}
