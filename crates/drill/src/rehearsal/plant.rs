//! The faults that a test can plant in the mock cluster.

/// What is wrong with the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Plant {
    Nothing,
    /// A region that returns has lost its unreplicated writes.
    ForgetsStranded,
    /// Stranded writes are merged, but the failback does not list them.
    ListsNothing,
    /// The failback completes, but only a repeated request gets its response.
    LosesFailbackResponse,
    /// Replication occasionally corrupts an item.
    Corrupts,
    /// A read occasionally returns the content before the last write.
    StaleReads,
    /// The region survives the fault of its node, as a region with several nodes does. `StaleReads` implies this.
    Redundant,
    /// A node accepts a fault and continues to serve.
    IgnoresFaults,
    /// The nodes have `allow_faults = false`.
    ForbidsFaults,
    /// The nodes' configuration does not state `allow_faults`.
    NoFaultSetting,
    /// As `NoFaultSetting`, and the table `orders` has no replicas.
    Unprepared,
    /// An operator performs a failback and another failover while the drill's fault lasts.
    Intervention,
    /// Traffic returns to a region that lacks the latest writes.
    NoHandover,
    /// The table `orders` is in both regions, and stays in the first when the router leaves it.
    StuckTable,
    /// The table `carts` accepts probes in the second region, but denies the requests of its application there.
    DeniesApplication,
    /// With the write of this number, the router and the load balancer leave the first region without a cause.
    LeavesAtWrite(u64),
    /// The load balancer checks no health, and always uses the first region.
    BlindBalancer,
    /// The load balancer sends every third request to the first region for a second after its evacuation.
    GradualBalancer,
    /// The load balancer alternates between the regions.
    SpreadingBalancer,
    /// The load balancer drops the header that names the responding region.
    FilteringBalancer,
    /// After the failover, the router throttles every batch and most other requests. The failback is refused for as long
    /// as the load lasts.
    OverloadedSurvivor,
    /// The drill's access key is denied this operation.
    Denies(&'static str),
}
