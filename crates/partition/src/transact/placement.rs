//! The placement of a partition, which its transactions must agree with.

use crate::record::read_flag;
use meridian_base::codec::{DecodeError, Reader, put_varint};

/// Whether a partition transacts with the strong tables of its regions, or with the other tables of one region. Every
/// intent and every unfinished decision of a partition belongs to the placement in its marks.
///
/// The default is the placement of a table that was never converted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Placement {
    /// Identifies the table's conversion, and thereby its regions.
    pub since_ms: u64,
    /// How many reversals of that conversion were cancelled.
    pub round: u32,
    /// False once the table has returned to one region.
    pub is_shared: bool,
}

impl Placement {
    /// The placement after the reversal of this round.
    pub fn to_regional(self) -> Placement {
        Placement { is_shared: false, ..self }
    }

    pub(crate) fn is_newer_than(self, other: Placement) -> bool {
        let order = |it: Placement| (it.since_ms, it.round, !it.is_shared);
        order(self) > order(other)
    }

    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        put_varint(out, self.since_ms);
        put_varint(out, u64::from(self.round));
        out.push(u8::from(self.is_shared));
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Placement {
            since_ms: reader.varint()?,
            round: u32::try_from(reader.varint()?).map_err(|_| DecodeError::Unknown("round"))?,
            is_shared: read_flag(reader)?,
        })
    }
}
