//! The facts about a region on which the route of a single request depends.

/// What a router knows about one region at one moment.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RegionView {
    /// The region's index in the router's configuration.
    pub region: usize,
    /// The region responds and still has its data, although it may take no other traffic.
    pub serves_own_tables: bool,
    /// The region could take the router's traffic.
    pub is_usable: bool,
    /// The region refuses routed writes and strong reads until it has caught up.
    pub is_behind: bool,
    /// The region's replication lag is short enough for a share of the reads.
    pub can_share_reads: bool,
    /// The region may lack writes that the router's current region has accepted and still serves.
    pub lacks_writes: bool,
}
