//! The generations of a global table's replicas, as a partition has recorded them.
//!
//! A region that removes its replica and adds it again has a new generation. Cursors and batches that belong to the
//! earlier one must not be used.

use meridian_base::codec::{DecodeError, Reader, put_var};
use std::collections::BTreeMap;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Generations {
    /// The revision of the global state that they were copied from. Until there is one, every region has generation 0.
    /// It also advances with each move of the table, and a leader whose catalog is older serves no client's write.
    pub revision: u64,
    /// By region number, including the partition's own region.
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
        if self.revision == 0 { recorded.values().all(|it| *it == 0) } else { self.of == *recorded }
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_var(out, self.revision);
        put_var(out, self.of.len() as u64);
        self.of.iter().for_each(|(region, generation)| put_replica(out, (*region, *generation)));
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let revision = reader.var()?;
        let of = (0..reader.len()?).map(|_| read_replica(reader)).collect::<Result<_, _>>()?;
        Ok(Generations { revision, of })
    }
}

impl Link {
    /// Whether both replicas have the current generations of their regions.
    pub fn holds(self, current: impl Fn(u16) -> Option<u64>) -> bool {
        [self.sender, self.receiver].iter().all(|(region, it)| current(*region) == Some(*it))
    }

    pub fn encode(self, out: &mut Vec<u8>) {
        put_replica(out, self.sender);
        put_replica(out, self.receiver);
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Link { sender: read_replica(reader)?, receiver: read_replica(reader)? })
    }
}

fn put_replica(out: &mut Vec<u8>, (region, generation): (u16, u64)) {
    put_var(out, region.into());
    put_var(out, generation);
}

fn read_replica(reader: &mut Reader<'_>) -> Result<(u16, u64), DecodeError> {
    let region = u16::try_from(reader.var()?).map_err(|_| DecodeError::Unknown("region"))?;
    Ok((region, reader.var()?))
}
