//! Gives each region of a strong table its own stream, archive and backup cursors in the shared marks.
//!
//! The region that assigned the partition's id stores them under the plain names, which it inherited from the parent.
//! Every other region stores them as [`Consumer::Foreign`]. Each region sees its cursors under the plain names, so
//! consumers need not know about strong tables, and none can drop another region's cursor.
//!
//! Tested below.

use crate::{Consumer, Marks};
use meridian_base::change::read_region;
use meridian_base::codec::{DecodeError, Reader, put_varint};
use meridian_base::{PartitionId, RegionId};

/// The tags of an encoded [`super::Consumer`].
mod tag {
    pub const REGION: u8 = 0;
    pub const STREAM: u8 = 1;
    pub const INDEX: u8 = 2;
    pub const ARCHIVE: u8 = 3;
    pub const COPY: u8 = 4;
    pub const BACKUP: u8 = 5;
    pub const FOREIGN_STREAM: u8 = 6;
    pub const FOREIGN_ARCHIVE: u8 = 7;
    pub const FOREIGN_BACKUP: u8 = 8;
}

/// The consumers of which every region has its own instance. An index has a cluster-wide id instead.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RegionalConsumer {
    Stream,
    Archive,
    Backup,
}

/// How one region sees the marks of a partition with a cluster-wide id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConsumerView {
    /// The region from whose perspective the marks are read.
    pub own: RegionId,
    /// The region that assigned the id.
    pub native: RegionId,
    /// Whether this region hosted the parent partition. Other regions have no history from before the split.
    pub had_parent: bool,
}

impl Consumer {
    pub fn encode(self) -> Vec<u8> {
        let mut out = Vec::new();
        put_consumer(&mut out, self);
        out
    }

    pub fn decode(bytes: &[u8]) -> Result<Consumer, DecodeError> {
        read_consumer(&mut Reader::new(bytes))
    }

    /// Whether this is the stream of any region.
    pub(crate) fn is_stream(self) -> bool {
        matches!(self, Consumer::Stream | Consumer::Foreign(_, RegionalConsumer::Stream))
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
    /// Translates this region's name for a consumer into the name that the Raft log and the marks use.
    pub fn to_stored_consumer(&self, consumer: Consumer) -> Consumer {
        consumer.renamed(self.own, self.native)
    }

    pub fn to_local_marks(&self, stored: &Marks) -> Marks {
        let cursors = stored
            .cursors
            .iter()
            .map(|(name, position)| (name.renamed(self.native, self.own), *position));
        let birth = stored.birth.filter(|_| self.had_parent);
        Marks { cursors: cursors.collect(), birth, ..stored.clone() }
    }
}

pub(crate) fn put_consumer(out: &mut Vec<u8>, consumer: Consumer) {
    match consumer {
        Consumer::Region(number) => {
            out.push(tag::REGION);
            put_varint(out, u64::from(number));
        }
        Consumer::Stream => out.push(tag::STREAM),
        Consumer::Index(number) => {
            out.push(tag::INDEX);
            put_varint(out, number);
        }
        Consumer::Archive => out.push(tag::ARCHIVE),
        Consumer::Backup => out.push(tag::BACKUP),
        Consumer::Foreign(region, kind) => {
            out.push(match kind {
                RegionalConsumer::Stream => tag::FOREIGN_STREAM,
                RegionalConsumer::Archive => tag::FOREIGN_ARCHIVE,
                RegionalConsumer::Backup => tag::FOREIGN_BACKUP,
            });
            put_varint(out, u64::from(region.to_u32()));
        }
        Consumer::Copy(number) => {
            out.push(tag::COPY);
            put_varint(out, u64::from(number));
        }
    }
}

pub(crate) fn read_consumer(bytes: &mut Reader<'_>) -> Result<Consumer, DecodeError> {
    match bytes.u8()? {
        tag::REGION => u16::try_from(bytes.varint()?)
            .map(Consumer::Region)
            .map_err(|_| DecodeError::Unknown("region")),
        tag::STREAM => Ok(Consumer::Stream),
        tag::INDEX => Ok(Consumer::Index(bytes.varint()?)),
        tag::ARCHIVE => Ok(Consumer::Archive),
        tag::BACKUP => Ok(Consumer::Backup),
        tag::FOREIGN_STREAM => Ok(Consumer::Foreign(read_region(bytes)?, RegionalConsumer::Stream)),
        tag::FOREIGN_ARCHIVE => {
            Ok(Consumer::Foreign(read_region(bytes)?, RegionalConsumer::Archive))
        }
        tag::FOREIGN_BACKUP => Ok(Consumer::Foreign(read_region(bytes)?, RegionalConsumer::Backup)),
        tag::COPY => u16::try_from(bytes.varint()?)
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
        let cursors = all()
            .map(|(position, (view, kind))| (view.to_stored_consumer(kind), Position(position)))
            .collect();
        let marks = Marks::decode(&Marks { cursors, ..Marks::default() }.encode()).unwrap();
        for (position, (view, kind)) in all() {
            let seen = view.to_local_marks(&marks).cursors;
            assert_eq!((seen.len(), seen[&kind]), (9, Position(position)));
            assert!(seen.iter().all(|(name, position)| marks.cursors
                [&view.to_stored_consumer(*name)]
                == *position));
        }
    }
}
