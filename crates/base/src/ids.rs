//! The ids of a cluster's components.

use std::fmt;

macro_rules! id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}", self.0)
            }
        }
    };
}

id!(
    /// A node (one process) of the cluster; unique in the cluster, never used again.
    NodeId
);
id!(
    /// A table; unique in the cluster. All replicas of a global table have the same id.
    TableId
);
id!(
    /// A partition of a table in one region; unique in its region, never used again.
    PartitionId
);
id!(
    /// A backup; unique in its region, never used again.
    BackupId
);
id!(
    /// A position in the Raft log of one group, from 1; 0 means "before the first entry".
    LogIndex
);
id!(
    /// A counter that increases whenever a leader starts a partition's pipeline.
    Incarnation
);
id!(
    /// The sequence number of a batch within an incarnation, from 1.
    Sequence
);

/// A region as an origin of writes: its number in the cluster and its incarnation. A region that was rebuilt from
/// empty disks is a new origin, so its versions are never mistaken for those of an earlier incarnation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct RegionId {
    /// Number of the region in the cluster, from 1.
    pub number: u16,
    /// How many times the region was rebuilt from empty disks.
    pub incarnation: u16,
}

impl RegionId {
    /// The first incarnation of a region.
    pub fn new(number: u16) -> Self {
        RegionId { number, incarnation: 0 }
    }

    /// Encodes the id with the number in the upper 16 bits.
    pub fn to_u32(self) -> u32 {
        (u32::from(self.number) << 16) | u32::from(self.incarnation)
    }

    pub fn from_u32(raw: u32) -> Self {
        let [n1, n0, i1, i0] = raw.to_be_bytes();
        RegionId { number: u16::from_be_bytes([n1, n0]), incarnation: u16::from_be_bytes([i1, i0]) }
    }
}

impl fmt::Display for RegionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.number, self.incarnation)
    }
}

/// Identifies one generation of the global group. A global group that has lost its majority is replaced by a new one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GlobalGroupId(u64);

impl GlobalGroupId {
    /// The group that was created when the cluster was bootstrapped.
    pub const FIRST: GlobalGroupId = GlobalGroupId(0);
    /// This bit is set in the id of every replacement group, and in no partition's id.
    const LATER: u64 = 1 << 63;

    /// Creates the id of a replacement group from a random number.
    pub fn later(random: u64) -> GlobalGroupId {
        GlobalGroupId(random | GlobalGroupId::LATER)
    }
}

impl PartitionId {
    /// The bits of a cluster-wide id that hold the counter of the region that assigned it.
    const COUNTER_BITS: u32 = 31;

    /// An id that no other region assigns, so that the partition's group can span regions.
    pub fn cluster_wide(region: RegionId, counter: u64) -> PartitionId {
        PartitionId(u64::from(region.to_u32()) << Self::COUNTER_BITS | counter)
    }

    pub const fn is_cluster_wide(self) -> bool {
        self.0 >> Self::COUNTER_BITS != 0
    }

    /// The region that assigned a cluster-wide id.
    pub fn assigned_by(self) -> Option<RegionId> {
        let region = u32::try_from(self.0 >> Self::COUNTER_BITS).ok();
        region.filter(|_| self.is_cluster_wide()).map(RegionId::from_u32)
    }

    /// Whether this partition can be a descendant of `other`. A region that keeps a formerly strong table continues
    /// its counter, but can have a lower id than the region that converted it.
    pub fn may_descend_from(self, other: PartitionId) -> bool {
        if self.is_cluster_wide() && other.is_cluster_wide() && self.counter() > other.counter() {
            return true;
        }
        self > other
    }

    /// The counter part of the id. Within a table, a child partition has a higher counter than its parent.
    pub const fn counter(self) -> u64 {
        self.0 & ((1 << Self::COUNTER_BITS) - 1)
    }
}

/// Identifies a Raft group on a node. Global groups sort first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum GroupId {
    /// The group of the cluster that holds regions and global tables.
    Global(GlobalGroupId),
    /// The group of this node's region that holds its catalog.
    Region,
    /// The group of one partition.
    Partition(PartitionId),
}

impl GroupId {
    /// Encodes the id for storage and messages. Partition ids start at [`GroupId::FIRST_PARTITION`].
    pub fn to_u64(self) -> u64 {
        match self {
            GroupId::Global(GlobalGroupId(id)) => id,
            GroupId::Region => 1,
            GroupId::Partition(p) => p.0,
        }
    }

    pub fn from_u64(raw: u64) -> Self {
        match raw {
            0 => GroupId::Global(GlobalGroupId::FIRST),
            1 => GroupId::Region,
            id if id >= GlobalGroupId::LATER => GroupId::Global(GlobalGroupId(id)),
            p => GroupId::Partition(PartitionId(p)),
        }
    }

    /// The lowest partition id. Lower values are reserved for the control groups.
    pub const FIRST_PARTITION: u64 = 16;
}

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            GroupId::Global(_) => f.write_str("global"),
            GroupId::Region => f.write_str("region"),
            GroupId::Partition(p) => write!(f, "partition-{p}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_forms_round_trip() {
        let r = RegionId { number: 3, incarnation: 7 };
        assert_eq!(RegionId::from_u32(r.to_u32()), r);
        for g in [
            GroupId::Global(GlobalGroupId::FIRST),
            GroupId::Global(GlobalGroupId::later(7)),
            GroupId::Region,
            GroupId::Partition(PartitionId(16)),
        ] {
            assert_eq!(GroupId::from_u64(g.to_u64()), g);
        }
    }
}
