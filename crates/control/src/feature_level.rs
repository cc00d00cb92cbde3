//! The feature level of a cluster: which stored formats and commands every node understands.
//!
//! # Invariants
//!
//! - A cluster's level never decreases.
//! - The level rises only after every node has stored a marker that older versions refuse to start with.
//! - Nothing that a [`Feature`] adds is stored or sent until the level allows it.
//!
//! Tested by `global/tests.rs` and by `cluster_tests/membership/feature_level.rs` of `node`.

use serde::{Deserialize, Serialize};
use std::fmt;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct FeatureLevel(pub u32);

impl FeatureLevel {
    /// The level of a cluster that was created by a version without feature levels.
    pub const BASELINE: FeatureLevel = FeatureLevel(1);
    /// The highest level that this version supports.
    pub const LATEST: FeatureLevel = FeatureLevel(5);

    pub fn is_baseline(&self) -> bool {
        *self == FeatureLevel::BASELINE
    }

    pub fn allows(self, feature: Feature) -> bool {
        self >= feature.level()
    }

    pub fn require(self, feature: Feature) -> Result<(), NotFinalized> {
        if self.allows(feature) { Ok(()) } else { Err(NotFinalized { feature, level: self }) }
    }
}

impl Default for FeatureLevel {
    fn default() -> Self {
        FeatureLevel::BASELINE
    }
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A format or behaviour that a node of an older version would misread, skip or lose.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Feature {
    /// Resource policies with statements about other services. An older node cannot parse them, and would also ignore
    /// their `Deny` statements.
    ExtendedPolicies,
    /// Records of `ClientRequestToken` that are replicated between regions.
    TokenRecords,
    /// Claims to node ids, and incarnations of nodes.
    AutoJoin,
    /// Watermarks of idle partitions in the list of their node, which release 0.1.0 does not read.
    IdleWatermarks,
    /// Removing the record of an Active replica that its region has deleted. Older nodes refuse that command.
    DeletedReplicaRemoval,
    /// The floor of a group (`PartitionRecord::floor`), in a partition's record and in `node.json`.
    Floors,
    /// Partition splits: their commands, the seal, and lineage in the catalog and the archive.
    Splits,
    /// The RPO limit of a global table, and the refusals and acknowledgements that enforce it.
    RpoLimit,
    /// Strong tables: their commands, cluster-wide partition ids, and the messages of groups that span regions.
    StrongTables,
    /// The resend limits of a partition, in its log and its marks.
    ResendLimits,
    /// Handovers of traffic to a region: their commands, their epochs in the global state, and fences in catalogs.
    Handovers,
    /// Versions that transactions reserve at the prepare, in intents, item mutations and change records.
    ReservedVersions,
    /// The command that removes a Lost region atomically.
    RegionRetirement,
    /// The messages and repairs of background comparisons.
    Comparison,
    /// The differences that the nodes of a region copy from each other, in summaries and in `comparisons.json`.
    SharedDifferences,
    /// A node's report that its engine is intact, on which the rebuild of an unreadable engine depends.
    IntactEngines,
    /// Conditional commands, generations of table replicas, node lifecycles and operation records.
    Fencing,
    /// The write regions and read shares of tables, and the requests that are forwarded to a write region.
    TableRoutes,
    /// Read leases, which rely on the promises of all voters.
    ReadLeases,
    /// The commands that cancel a conversion or a reversal, retry a failed join, and revise a strong table's timeouts.
    ConversionChanges,
    /// Splitting a partition whose cluster-wide id another region assigned.
    ForeignSplits,
    /// The splits and sleep of partitions with cluster-wide ids. Up to 0.5.0, also several rounds of splits in a conversion.
    ResizedConversions,
    /// Splits of strong partitions: their commands, their records, and the requests between the catalogs.
    StrongSplits,
    /// Deferring commit notices, to which a follower of an older version would not subscribe.
    DeferredCommitNotices,
    /// Omitting commit notices, for followers that commit the entry which a batched heartbeat names.
    HeartbeatCommits,
    /// Vector indexes: their definitions, their entries and the request that searches them.
    VectorIndexes,
    /// Bundles in the archive, which older versions do not read.
    Bundles,
    /// The Ion format in the records of exports and imports.
    Ion,
    /// The filter in the record of an export.
    FilteredExports,
    /// Bulk puts: their commands, their records, and the names of their actions in policies.
    BulkPut,
    /// Rewinds: their commands, their records, and the write that replaces one version of an item.
    Rewind,
    /// Backup plans, copies in vaults and restore tests: their commands and their records.
    BackupPlans,
    /// Stream shards that roll over and carry their creation time, and the request that closes them.
    ShardRollover,
    /// Triggers and Kinesis destinations: their commands, their records and their checkpoints.
    Delivery,
    /// Dots that join names in the filter of a trigger. An older node would skip every record.
    FilterPaths,
    /// Forwarding from a replica that is being backfilled, its takeover, and keeping a partial replica unpromoted.
    Takeovers,
    /// The RPO limit and write region that a table retains while it has one replica.
    RetainedRoutes,
    /// Lost copies, the origins of copies and the descriptions in vaults; paused plans and recorded Kinesis
    /// destinations; restores from vaults that leave time to live disabled.
    VaultRecovery,
    /// The record that a cluster was created with safe defaults.
    SafeDefaults,
    /// The named keys in the health report of every node, so that a node without a report may lack them.
    KeyReports,
    /// The faults `cut` and `bandwidth`, in `faults.json` and in the list of a node's faults.
    LinkFaults,
    /// The command that replaces the identity key, and the generation of that key.
    IdentityReset,
    /// The vault in a request to rewrap keys. An older node would rewrap the archive instead.
    VaultRewrap,
    /// Recovery objectives, and the command that changes them.
    Objectives,
    /// The names of the removed plans whose backups a plan expires.
    PlanAdoption,
    /// The commands that abort backups, copies, exports, imports and bulk puts or record their progress, and the notes
    /// on stalled operations.
    Cancellation,
    /// The write that only probes a partition.
    TableProbes,
    /// The fences with which partitions refuse the writes of a job's earlier attempts.
    JobFences,
    /// The lease of a drill and the history of runs: their command and their records.
    Drills,
    /// The steps that claim a `ClientRequestToken`, release it, and list the token records of a parent.
    DurableTokens,
    /// The timestamps that other regions have acknowledged, in a partition's log and its marks.
    StoredAcknowledgements,
    /// The positions of an index partition's sources under their own keys, and backfills whose end is not sent to the
    /// partitions of the index.
    SourcePositions,
    /// The discards of removed parents, in the command that removes them and in the record of their table.
    DiscardTotals,
    /// The copies of regional settings in the global state, and the commands by which a new table succeeds another.
    Succession,
    /// The choice of a plan's region by its writes, the time up to which a backup has those of other regions, and
    /// the restore tests of deleted tables.
    BackupCurrency,
    /// The indexed vectors in the request for a page, and the size that capacity counts in its response.
    VectorCapacity,
    /// The response with which a node refuses to replace its replica.
    ReplacementRefusals,
    /// The messages that tell which comparisons have completed since an operator's run began.
    ComparisonRuns,
    /// The marker of a replica that may lack its initial load. An older node would not remove it with the replica.
    LoadMarkers,
    /// Backups that share the objects of the archive: their commands, their records and their objects.
    Manifests,
    /// Restores in which each replica loads its items itself, and new tables with more than 1,024 partitions.
    BulkLoads,
    /// The record that the `auto` policy marked a region Lost, and the commands that set and confirm it.
    AutomaticLosses,
    /// The write regions that a table had before failovers and evacuations, and the moves that add to them.
    FormerWriteRegions,
    /// The role of a witness in the record of a region, and the command that sets it.
    WitnessRole,
    /// Transactions on strong tables: their steps, their relay between regions, and the placement in a partition's marks.
    StrongTransactions,
    /// The notes in the record of a restore.
    RestoreProvenance,
    /// The facts in the description of a backup, and the expiry of what a region archived before it was rebuilt.
    EarlierIncarnations,
    /// The history of outages in the global state, its command, and the reports of routers.
    OutageRecords,
    /// Keeping the measurement of a drill or a failover beside that of a later outage, and the lower bounds of RTOs in runs.
    DrillEvidence,
    /// The archive's receipt log, the time up to which a restored table or an export has the writes of all regions, and
    /// backups that wait for a write region.
    Completeness,
    /// The descriptions of regions in the archive, and the request that reads them.
    ArchiveDescriptions,
    /// The predecessor that a swap records for a table, the command that carries the progress of consumers over, and
    /// the request that makes the table keep its tombstones for them.
    SwapPredecessors,
    /// The commands that offer settings to a new replica, and that add tables to an objective.
    Protection,
    /// Strong tables with items, time to live or local indexes, the time to live in a partition's marks, and the
    /// commands that convert or revert several tables together.
    OrdinaryStrongTables,
    /// The request by which every partition confirms that a Kinesis destination has its earlier changes.
    KinesisDrains,
}

impl Feature {
    fn level(self) -> FeatureLevel {
        match self {
            Feature::ExtendedPolicies => FeatureLevel(2),
            Feature::TokenRecords => FeatureLevel(2),
            Feature::AutoJoin => FeatureLevel(2),
            Feature::IdleWatermarks => FeatureLevel(2),
            Feature::DeletedReplicaRemoval => FeatureLevel(2),
            Feature::Floors => FeatureLevel(2),
            Feature::Splits => FeatureLevel(2),
            Feature::RpoLimit => FeatureLevel(2),
            Feature::StrongTables => FeatureLevel(2),
            Feature::ResendLimits => FeatureLevel(2),
            Feature::Comparison => FeatureLevel(3),
            Feature::Handovers => FeatureLevel(3),
            Feature::Fencing => FeatureLevel(3),
            Feature::TableRoutes => FeatureLevel(3),
            Feature::ReadLeases => FeatureLevel(3),
            Feature::DeferredCommitNotices => FeatureLevel(3),
            Feature::ResizedConversions => FeatureLevel(3),
            Feature::VectorIndexes => FeatureLevel(3),
            Feature::Bundles => FeatureLevel(3),
            Feature::Ion => FeatureLevel(3),
            Feature::FilteredExports => FeatureLevel(3),
            Feature::BulkPut => FeatureLevel(3),
            Feature::BackupPlans => FeatureLevel(3),
            Feature::ShardRollover => FeatureLevel(3),
            Feature::Delivery => FeatureLevel(3),
            Feature::ReservedVersions => FeatureLevel(3),
            Feature::RegionRetirement => FeatureLevel(3),
            Feature::HeartbeatCommits => FeatureLevel(4),
            Feature::FilterPaths => FeatureLevel(4),
            Feature::SharedDifferences => FeatureLevel(4),
            Feature::ConversionChanges => FeatureLevel(4),
            Feature::ForeignSplits => FeatureLevel(4),
            Feature::IntactEngines => FeatureLevel(4),
            Feature::Takeovers => FeatureLevel(4),
            Feature::RetainedRoutes => FeatureLevel(4),
            Feature::VaultRecovery => FeatureLevel(4),
            Feature::SafeDefaults => FeatureLevel(4),
            Feature::KeyReports => FeatureLevel(4),
            Feature::LinkFaults => FeatureLevel(4),
            Feature::IdentityReset => FeatureLevel(4),
            Feature::VaultRewrap => FeatureLevel(4),
            Feature::Objectives => FeatureLevel(4),
            Feature::PlanAdoption => FeatureLevel(4),
            Feature::Cancellation => FeatureLevel(4),
            Feature::TableProbes => FeatureLevel(4),
            Feature::JobFences => FeatureLevel(4),
            Feature::Drills => FeatureLevel(4),
            Feature::Rewind => FeatureLevel(4),
            Feature::DurableTokens => FeatureLevel(4),
            Feature::StoredAcknowledgements => FeatureLevel(4),
            Feature::SourcePositions => FeatureLevel(5),
            Feature::DiscardTotals => FeatureLevel(4),
            Feature::LoadMarkers => FeatureLevel(4),
            Feature::Manifests => FeatureLevel(4),
            Feature::BulkLoads => FeatureLevel(4),
            Feature::Succession => FeatureLevel(4),
            Feature::BackupCurrency => FeatureLevel(4),
            Feature::VectorCapacity => FeatureLevel(4),
            Feature::ReplacementRefusals => FeatureLevel(4),
            Feature::ComparisonRuns => FeatureLevel(5),
            Feature::AutomaticLosses => FeatureLevel(5),
            Feature::FormerWriteRegions => FeatureLevel(5),
            Feature::EarlierIncarnations => FeatureLevel(5),
            Feature::WitnessRole => FeatureLevel(5),
            Feature::StrongTransactions => FeatureLevel(5),
            Feature::RestoreProvenance => FeatureLevel(5),
            Feature::StrongSplits => FeatureLevel(5),
            Feature::OutageRecords => FeatureLevel(5),
            Feature::DrillEvidence => FeatureLevel(5),
            Feature::Completeness => FeatureLevel(5),
            Feature::ArchiveDescriptions => FeatureLevel(5),
            Feature::SwapPredecessors => FeatureLevel(5),
            Feature::Protection => FeatureLevel(5),
            Feature::OrdinaryStrongTables => FeatureLevel(5),
            Feature::KinesisDrains => FeatureLevel(5),
        }
    }

    /// Describes the feature as the subject of the message of [`NotFinalized`].
    fn description(self) -> &'static str {
        match self {
            Feature::ExtendedPolicies => "a policy with statements about other services",
            Feature::TokenRecords => "recognizing a ClientRequestToken in another region",
            Feature::AutoJoin => "`auto_join`",
            Feature::IdleWatermarks => "batching the watermarks of idle partitions",
            Feature::DeletedReplicaRemoval => "removing the record of a deleted replica",
            Feature::Floors => "recording the floor of a group",
            Feature::Comparison => "comparing replicas in the background",
            Feature::SharedDifferences => "sharing the results of comparisons",
            Feature::IntactEngines => "rebuilding an unreadable engine",
            Feature::Splits => "splitting a partition",
            Feature::RpoLimit => "an RPO limit",
            Feature::Fencing => "recording an operation",
            Feature::TableRoutes => "moving the traffic of a table",
            Feature::ReadLeases => "`read_leases`",
            Feature::StrongSplits => "splitting a partition of a strong table",
            Feature::ResizedConversions => "splitting a partition of a formerly strong table",
            Feature::ConversionChanges => "cancelling a change of a table's consistency",
            Feature::ForeignSplits => "splitting a table that another region made strong",
            Feature::DeferredCommitNotices => "deferring commit notices",
            Feature::HeartbeatCommits => "committing entries through heartbeats",
            Feature::VectorIndexes => "a vector index",
            Feature::Bundles => "bundling the uploads to the archive",
            Feature::Ion => "the ION format",
            Feature::FilteredExports => "FilterSpecification",
            Feature::BulkPut => "bulk put",
            Feature::Rewind => "rewinding a table",
            Feature::BackupPlans => "a backup plan or a vault",
            Feature::ShardRollover => "rolling stream shards over",
            Feature::Delivery => "a trigger or a Kinesis destination",
            Feature::FilterPaths => "a filter whose paths are joined with dots",
            Feature::StrongTables => "multi-region strong consistency",
            Feature::ResendLimits => "storing the resend limits of a partition",
            Feature::Handovers => "returning traffic to a region without losing updates",
            Feature::ReservedVersions => "reserving the versions of a transaction",
            Feature::RegionRetirement => "removing a region atomically",
            Feature::Takeovers => "forwarding from a replica that is being backfilled",
            Feature::RetainedRoutes => "retaining the routes of a table with one replica",
            Feature::VaultRecovery => "recovering lost copies and clusters from a vault",
            Feature::SafeDefaults => "recording the defaults of a new cluster",
            Feature::KeyReports => "confirming the key of a table",
            Feature::LinkFaults => "the fault of a link between two regions",
            Feature::IdentityReset => "resetting the access keys",
            Feature::VaultRewrap => "rewrapping the keys of a vault",
            Feature::Objectives => "a recovery objective",
            Feature::PlanAdoption => "`adopt` in a backup plan",
            Feature::Cancellation => "cancelling a backup, its copy, an export or an import",
            Feature::TableProbes => "probing a table",
            Feature::JobFences => "fencing the writes of a job",
            Feature::Drills => "keeping the lease of a drill or the history of runs",
            Feature::DurableTokens => "storing the claim of a ClientRequestToken",
            Feature::StoredAcknowledgements => "storing the acknowledged time of an RPO limit",
            Feature::SourcePositions => "storing the positions of an index separately",
            Feature::LoadMarkers => "recording that a replica may lack its initial load",
            Feature::Manifests => "a backup that shares the objects of the archive",
            Feature::BulkLoads => "loading a restored table in bulk",
            Feature::DiscardTotals => "counting the discards of removed partitions",
            Feature::Succession => "carrying settings and consumers over to a new table",
            Feature::BackupCurrency => "recording which writes a backup holds",
            Feature::VectorCapacity => "counting the capacity of vectors in a page",
            Feature::ReplacementRefusals => "reporting a refused replacement",
            Feature::ComparisonRuns => "confirming that every partition was compared",
            Feature::FormerWriteRegions => "recording the former write regions of a table",
            Feature::AutomaticLosses => "recording what marked a region Lost",
            Feature::RestoreProvenance => "recording the source and the changes of a restore",
            Feature::EarlierIncarnations => "expiring the archive of a rebuilt region",
            Feature::WitnessRole => "the role of a witness",
            Feature::StrongTransactions => "a transaction on a strong table",
            Feature::OutageRecords => "recording outages",
            Feature::DrillEvidence => "keeping the evidence of drills",
            Feature::SwapPredecessors => "recording the predecessor of a swapped table",
            Feature::ArchiveDescriptions => "describing a region in its archive",
            Feature::Protection => "protecting a table",
            Feature::OrdinaryStrongTables => {
                "a strong table with existing items, time to live or local indexes"
            }
            Feature::KinesisDrains => "confirming that a Kinesis destination is drained",
            Feature::Completeness => "recording how complete a restore point is",
        }
    }
}

/// A feature is above the cluster's level.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "{} requires feature level {}, and the cluster is at level {level}: upgrade every node, then run \
     `meridian admin upgrade finalize`",
    feature.description(),
    feature.level()
)]
pub struct NotFinalized {
    feature: Feature,
    level: FeatureLevel,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::global::tests::Cluster;

    #[test]
    fn only_a_cluster_that_begins_at_the_level_has_safe_defaults() {
        for (nodes, first, expected) in [(0, 4, true), (0, 3, false), (1, 4, false)] {
            let mut cluster = Cluster::of(&["a"], nodes);
            cluster.finalize(FeatureLevel(first));
            assert_eq!(cluster.state.has_safe_defaults(), expected, "{nodes} nodes, level {first}");
        }
    }
}
