//! The generations of a global table's replicas, as a partition has recorded them.
//!
//! A region that removes its replica and adds it again has a new generation. Cursors and batches that belong to the
//! earlier one must not be used.

use meridian_base::codec::{DecodeError, Reader, put_varint};
use std::collections::BTreeMap;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Generations {
    /// The revision of the global state from which the generations were copied. While it is 0, every region has
    /// generation 0.
    /// The revision also advances when the table is moved. A leader with an older catalog refuses client writes.
    pub revision: u64,
    /// The generations by region number, including the partition's own region.
    pub of: BTreeMap<u16, u64>,
}

/// The two replicas between which changes are sent, each as its region number and generation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Link {
    pub sender: (u16, u64),
    pub receiver: (u16, u64),
}

impl Generations {
    pub fn get(&self, region: u16) -> Option<u64> {
        if self.revision == 0 { Some(0) } else { self.of.get(&region).copied() }
    }

    pub fn admits(&self, link: Link) -> bool {
        link.holds(|region| self.get(region))
    }

    /// Whether the partition has recorded the generations of a global record.
    pub fn agrees_with(&self, recorded: &BTreeMap<u16, u64>) -> bool {
        if self.revision == 0 {
            recorded.values().all(|generation| *generation == 0)
        } else {
            self.of == *recorded
        }
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.revision);
        put_varint(out, self.of.len() as u64);
        self.of.iter().for_each(|(region, generation)| put_replica(out, *region, *generation));
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let revision = reader.varint()?;
        let of =
            (0..reader.length_prefix()?).map(|_| read_replica(reader)).collect::<Result<_, _>>()?;
        Ok(Generations { revision, of })
    }
}

impl Link {
    /// Whether both replicas have the current generations of their regions.
    pub fn holds(self, current: impl Fn(u16) -> Option<u64>) -> bool {
        [self.sender, self.receiver]
            .iter()
            .all(|(region, generation)| current(*region) == Some(*generation))
    }

    pub fn encode(self, out: &mut Vec<u8>) {
        for (region, generation) in [self.sender, self.receiver] {
            put_replica(out, region, generation);
        }
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Link { sender: read_replica(reader)?, receiver: read_replica(reader)? })
    }
}

fn put_replica(out: &mut Vec<u8>, region: u16, generation: u64) {
    put_varint(out, region.into());
    put_varint(out, generation);
}

fn read_replica(reader: &mut Reader<'_>) -> Result<(u16, u64), DecodeError> {
    let region = u16::try_from(reader.varint()?).map_err(|_| DecodeError::Unknown("region"))?;
    Ok((region, reader.varint()?))
}
