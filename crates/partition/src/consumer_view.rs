//! Gives each region of a strong table its own stream, archive and backup cursors in the shared marks.
//!
//! The region that assigned the partition's id stores them under the plain names, which it inherited from the parent.
//! Every other region stores them as [`Consumer::Foreign`]. Each region sees its own under the plain names, so
//! consumers need not know about strong tables, and none can drop another region's cursor.
//!
//! Tested below.

use crate::{Consumer, Marks};
use meridian_base::change::read_region;
use meridian_base::codec::{DecodeError, Reader, put_var};
use meridian_base::{PartitionId, RegionId};

/// The consumers that every region has its own instance of. An index has a cluster-wide id instead.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RegionalConsumer {
    Stream,
    Archive,
    Backup,
}

/// How one region sees the marks of a partition with a cluster-wide id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConsumerView {
    pub own: RegionId,
    /// The region that assigned the id.
    pub native: RegionId,
    /// Whether this region had the parent. Elsewhere there is no history before the partition's birth.
    pub had_parent: bool,
}

impl Consumer {
    pub fn encode(self) -> Vec<u8> {
        let mut out = Vec::new();
        put_reader(&mut out, self);
        out
    }

    pub fn decode(bytes: &[u8]) -> Result<Consumer, DecodeError> {
        read_reader(&mut Reader::new(bytes))
    }

    /// The stored name in a child of a split, whose id may have been assigned by another region than its parent's.
    pub(crate) fn inherited(self, parent: PartitionId, child: PartitionId) -> Consumer {
        let regions = parent.assigned_by().zip(child.assigned_by());
        regions.map_or(self, |(from, to)| self.renamed(from, to))
    }

    /// Renames the plain consumers, which belong to `from`, so that the plain names belong to `to`.
    fn renamed(self, from: RegionId, to: RegionId) -> Consumer {
        match self {
            _ if from == to => self,
            Consumer::Stream => Consumer::Foreign(from, RegionalConsumer::Stream),
            Consumer::Archive => Consumer::Foreign(from, RegionalConsumer::Archive),
            Consumer::Backup => Consumer::Foreign(from, RegionalConsumer::Backup),
            Consumer::Foreign(region, kind) if region == to => match kind {
                RegionalConsumer::Stream => Consumer::Stream,
                RegionalConsumer::Archive => Consumer::Archive,
                RegionalConsumer::Backup => Consumer::Backup,
            },
            Consumer::Foreign(..)
            | Consumer::Index(_)
            | Consumer::Region(_)
            | Consumer::Copy(_) => self,
        }
    }
}

impl ConsumerView {
    /// The name in the log of a consumer as this region sees it.
    pub fn stored(&self, consumer: Consumer) -> Consumer {
        consumer.renamed(self.own, self.native)
    }

    pub fn marks(&self, stored: &Marks) -> Marks {
        let cursors =
            stored.cursors.iter().map(|(it, at)| (it.renamed(self.native, self.own), *at));
        let birth = stored.birth.filter(|_| self.had_parent);
        Marks { cursors: cursors.collect(), birth, ..stored.clone() }
    }
}

pub(crate) fn put_reader(out: &mut Vec<u8>, reader: Consumer) {
    match reader {
        Consumer::Region(number) => {
            out.push(0);
            put_var(out, u64::from(number));
        }
        Consumer::Stream => out.push(1),
        Consumer::Index(number) => {
            out.push(2);
            put_var(out, number);
        }
        Consumer::Archive => out.push(3),
        Consumer::Backup => out.push(5),
        Consumer::Foreign(region, kind) => {
            out.push(match kind {
                RegionalConsumer::Stream => 6,
                RegionalConsumer::Archive => 7,
                RegionalConsumer::Backup => 8,
            });
            put_var(out, u64::from(region.to_u32()));
        }
        Consumer::Copy(number) => {
            out.push(4);
            put_var(out, u64::from(number));
        }
    }
}

pub(crate) fn read_reader(bytes: &mut Reader<'_>) -> Result<Consumer, DecodeError> {
    match bytes.u8()? {
        0 => u16::try_from(bytes.var()?)
            .map(Consumer::Region)
            .map_err(|_| DecodeError::Unknown("region")),
        1 => Ok(Consumer::Stream),
        2 => Ok(Consumer::Index(bytes.var()?)),
        3 => Ok(Consumer::Archive),
        5 => Ok(Consumer::Backup),
        6 => Ok(Consumer::Foreign(read_region(bytes)?, RegionalConsumer::Stream)),
        7 => Ok(Consumer::Foreign(read_region(bytes)?, RegionalConsumer::Archive)),
        8 => Ok(Consumer::Foreign(read_region(bytes)?, RegionalConsumer::Backup)),
        4 => u16::try_from(bytes.var()?)
            .map(Consumer::Copy)
            .map_err(|_| DecodeError::Unknown("region")),
        _ => Err(DecodeError::Unknown("reader")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_base::Position;

    #[test]
    fn every_region_finds_its_own_cursors_in_the_stored_marks() {
        let regions = [RegionId::new(1), RegionId::new(2), RegionId { number: 1, incarnation: 1 }];
        let views = regions.map(|own| ConsumerView { own, native: regions[0], had_parent: false });
        let kinds = [Consumer::Stream, Consumer::Archive, Consumer::Backup];
        let all = || (0..).zip(views.iter().flat_map(|view| kinds.map(|kind| (view, kind))));
        let cursors = all().map(|(at, (view, kind))| (view.stored(kind), Position(at))).collect();
        let marks = Marks::decode(&Marks { cursors, ..Marks::default() }.encode()).unwrap();
        for (at, (view, kind)) in all() {
            let seen = view.marks(&marks).cursors;
            assert_eq!((seen.len(), seen[&kind]), (9, Position(at)));
            assert!(seen.iter().all(|(name, at)| marks.cursors[&view.stored(*name)] == *at));
        }
    }
}
