//! The region group's state: the catalog of one region.
//!
//! Tables, the partition map with epochs, and the nodes of the region. Every node reads it from its
//! own replica, through a [`Catalog`] that is built after each command.
//!
//! # Invariants
//!
//! - The ranges of a table's partitions tile the key space, in the order of
//!   [`TableRecord::partitions`].
//! - The replicas of a partition are on different nodes.
//! - Table numbers and partition ids are never reused, and epochs only increase.
//!
//! Asserted by `region/invariants.rs`, and tested by `region/tests.rs`, over random command sequences too.

mod apply;
mod backup;
mod catalog;
mod command;
mod fencing;
mod invariants;
mod kinesis;
mod local_settings;
mod operation_notes;
mod settings;
mod split;
mod streams;
mod strong;
mod succession;
mod swap;
#[cfg(test)]
mod swap_tests;
#[cfg(test)]
pub(crate) mod tests;

pub use apply::tables::origin_of;
pub use backup::backups::{
    BackupCommand, BackupKind, BackupPart, BackupRecord, LastBackup, SYSTEM_BACKUP_KEPT_MS,
};
pub use backup::bulk_puts::{
    BULK_PUTS_MAX, BulkCaller, BulkCommand, BulkInput, BulkOutput, BulkProgress, BulkPuts,
    BulkRecord, BulkRequest, BulkUsage, ObjectEnd,
};
pub use backup::jobs::{
    BucketLocation, EXPORT_FILTERS_BYTES_MAX, EXPORTS_MAX, ExportCommand, ExportFiles,
    ExportFormat, ExportOutcome, ExportRecord, ExportRequest, ExportScope, Failure, IMPORTS_MAX,
    ImportCommand, ImportCompression, ImportCounts, ImportFormat, ImportRecord, ImportRequest,
    JOBS_KEPT_MAX, JOBS_KEPT_MS, JobId, Jobs, TOKEN_KEPT_MS,
};
pub use backup::manifests::{
    ArchiveDamage, MANIFEST_ITSELF, ManifestRecord, ManifestStep, Scrub, ScrubFinding, ScrubPass,
    VerifiedHistory,
};
pub use backup::restore_jobs::{
    CreatedTable, RestoreJob, RestoreJobChange, RestorePlan, RestorePurpose, RestoreStep,
    Verification,
};
pub use backup::restores::{
    AllSettings, ArchiveOwner, BackupAddress, DeferredSettings, HistoryRead, Restore,
    RestoreSource, Restored,
};
pub use backup::rewinds::{RewindCommand, RewindCounts, RewindPlan, RewindProgress, RewindRecord};
pub use backup::runs::{NewRun, RunCommand, ScheduledRun, TableRuns, TestResult, VaultCopy};
pub use backup::test_history::{RecordedTest, TestHistory};
pub use catalog::Catalog;
pub use command::{Command, CommandResult, Done, PartitionPlacement, Refusal};
pub use fencing::Sharing;
pub use kinesis::{KinesisChange, KinesisDestination, KinesisStatus, Precision};
pub use local_settings::{
    ExpectedPolicy, Insights, InsightsMode, LocalChange, LocalSettings, Recovery, ResourcePolicy,
    TAGS_MAX,
};
pub use operation_notes::{
    EarlyEnd, LATE_UPLOADS_MS, OperationNote, OperationNotes, ProgressMark, Stall,
};
pub use settings::{IndexChange, OnDemandChange, Setting, TableSettings};
pub use split::partitions::{
    Discards, FINDINGS_KEPT_MS, Sealed, Split, SplitCommand, SplitOutcome, Stage,
};
pub use split::strong::{PartitionMap, StrongBegin};
pub use split::tables::{SplitParent, TableSplit, TableSplitChange};
pub use streams::{Rollover, STREAM_KEPT_MS, StreamRecord};
pub use strong::StrongCommand;
pub use swap::{Backlog, Predecessor, Swap};

use crate::collections::shared::Shared;
use crate::collections::shared_map::SharedMap;
use crate::collections::table_map::{HasTableId, TableMap};
use crate::node::{Lifecycle, NodeAddresses, NodeState};
use crate::stored;
use crate::table::{
    GlobalIndexDefinition, GlobalSnapshot, IndexStatus, ReplicaStatus, TableDefinition, TableStatus,
};
use crate::table_settings::rpo_limit::RpoLimit;
use crate::table_settings::table_route::{RetainedRoute, WriteRegion};
use crate::time::iso_label;
use meridian_base::{BackupId, GroupId, LogIndex, NodeId, PartitionId, RegionId, TableId};
use meridian_derive::ThreadSafe;
use meridian_model::{IndexedVectors, KeyRange};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

/// A table of the region.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ThreadSafe)]
pub struct TableRecord {
    /// Its id, the same in every region that has a replica.
    #[serde(with = "stored::id")]
    pub id: TableId,
    pub name: String,
    /// `TableStatus`.
    pub status: TableStatus,
    /// The setting that is changing while the table is UPDATING; `None` for a change of indexes or replica overrides.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changing: Option<Changing>,
    /// Keys, billing, stream, class and deletion protection.
    pub definition: TableDefinition,
    /// When the table was created in this region, ms since the Unix epoch.
    pub created_ms: u64,
    /// When the latest stream was enabled, even if it has been disabled since.
    pub stream_ms: Option<u64>,
    /// When the time to live was last changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
    /// When the billing mode last became PAY_PER_REQUEST.
    pub pay_per_request_ms: Option<u64>,
    /// When throughput was last raised.
    pub throughput_raised_ms: Option<u64>,
    /// When throughput was last lowered.
    pub throughput_lowered_ms: Option<u64>,
    /// The number of decreases on the UTC day of the last decrease.
    #[serde(default, skip_serializing_if = "stored::is_default")]
    pub throughput_decreases: u32,
    /// The times of the table class changes that count towards the rate limit.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub class_changed_ms: Vec<u64>,
    /// The times of the encryption changes that count towards the rate limit.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub encryption_changed_ms: Vec<u64>,
    /// The replicas, for a global table.
    pub global: Option<GlobalSnapshot>,
    /// The settings that apply only in this region.
    #[serde(default, skip_serializing_if = "LocalSettings::is_default")]
    pub own: LocalSettings,
    /// Its partitions in the order of their ranges.
    #[serde(with = "stored::id_list")]
    pub partitions: Vec<PartitionId>,
    /// Splits in progress and retired parents, by parent.
    #[serde(with = "stored::id_map", default, skip_serializing_if = "BTreeMap::is_empty")]
    pub splits: BTreeMap<PartitionId, Split>,
    /// The global indexes that exist, including those that are being deleted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub indexes: Vec<IndexRecord>,
    /// Its streams, the newest last. A disabled stream stays readable for a day.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub streams: Vec<StreamRecord>,
    /// The partitions that have not yet begun to retain their changes for the newest stream or Kinesis destination.
    #[serde(with = "stored::id_list", default, skip_serializing_if = "Vec::is_empty")]
    pub streamless: Vec<PartitionId>,
    /// The earliest commit time of each partition that a split has created for a stream with rollover, ms.
    #[serde(with = "stored::id_map", default, skip_serializing_if = "BTreeMap::is_empty")]
    pub births_ms: BTreeMap<PartitionId, u64>,
    /// The table of which this is a global index. The entries of an index are kept as the items of a
    /// table that no user sees; its name is `table/index`, which no user's table can have.
    #[serde(with = "stored::id_option", default, skip_serializing_if = "Option::is_none")]
    pub index_of: Option<TableId>,
    /// The source and progress of the restore that created the table.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<Restore>,
    /// The import that is filling the table.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub import: Option<JobId>,
    #[serde(default, skip_serializing_if = "stored::is_default")]
    pub sharing: Sharing,
    /// The table is DELETING, and keeps its replicas until its transactions are closed.
    #[serde(default, skip_serializing_if = "stored::is_default")]
    pub is_closing: bool,
    /// The latest request to split all its partitions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requested_split: Option<TableSplit>,
    /// The RPO limit and write region that the table keeps while it has one replica; empty while it is replicated
    /// asynchronously.
    #[serde(default, skip_serializing_if = "RetainedRoute::is_empty")]
    pub retained: RetainedRoute,
    /// The table that had this name before the latest swap.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub predecessor: Option<Predecessor>,
    /// If triggers may have received the events of an earlier table of this name: the earliest commit time of the
    /// events that they receive from this table.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub succeeded_ms: Option<u64>,
    /// By trigger id, the time at which a swap gave this table the name that the trigger reads.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub trigger_starts: BTreeMap<u64, u64>,
    /// While the replica is incomplete, the regions that stopped responding to its forwarded requests, or that the
    /// routers have left. Those regions may lack writes that other regions have served since.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub failed_sources: BTreeSet<String>,
    /// The discarded records of the split parents that have been removed.
    #[serde(default, skip_serializing_if = "stored::is_default")]
    pub discards: Discards,
    /// The partitions whose history in the archive is damaged.
    #[serde(with = "stored::id_map", default, skip_serializing_if = "BTreeMap::is_empty")]
    pub archive_damage: BTreeMap<PartitionId, ArchiveDamage>,
}

impl HasTableId for Shared<TableRecord> {
    fn table_id(&self) -> TableId {
        self.id
    }
}

/// A global index of a table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexRecord {
    pub definition: GlobalIndexDefinition,
    /// The id of the hidden table that stores the index's entries.
    #[serde(with = "stored::id")]
    pub id: TableId,
    /// `IndexStatus`.
    pub status: IndexStatus,
    /// `Backfilling`: the index was added to a serving table, and its backfill has not finished.
    pub backfilling: bool,
    /// The table's partitions that have not finished the backfill.
    #[serde(with = "stored::id_list")]
    pub unfilled: Vec<PartitionId>,
    /// When throughput was last raised.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub throughput_raised_ms: Option<u64>,
    /// When throughput was last lowered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub throughput_lowered_ms: Option<u64>,
    /// The number of decreases on the UTC day of the last decrease.
    #[serde(default, skip_serializing_if = "stored::is_default")]
    pub throughput_decreases: u32,
}

impl IndexRecord {
    pub fn name(&self) -> &str {
        &self.definition.index.name
    }
}

impl TableRecord {
    /// The global index of that name, whatever its status.
    pub fn index(&self, name: &str) -> Option<&IndexRecord> {
        self.indexes.iter().find(|index| index.name() == name)
    }

    pub fn indexed_vectors(&self) -> IndexedVectors {
        IndexedVectors::of(
            self.indexes.iter().filter_map(|it| it.definition.index.vector.as_deref()),
        )
    }

    /// The global indexes that are not vector indexes.
    pub fn global_secondary_indexes(&self) -> impl Iterator<Item = &IndexRecord> {
        self.indexes.iter().filter(|one| !one.definition.index.is_vector())
    }

    /// `None` unless the table is global and has a limit.
    pub fn rpo_limit(&self) -> Option<RpoLimit> {
        self.global.as_ref()?.rpo_limit
    }

    /// `None` unless the table is global.
    pub fn write_region(&self) -> Option<&WriteRegion> {
        Some(&self.global.as_ref()?.write_region)
    }

    /// The route that the table retains, or would retain if it lost its other replicas.
    pub fn retainable_route(&self) -> RetainedRoute {
        self.global.as_ref().filter(|it| it.strong.is_none()).map_or(self.retained, |global| {
            let has_write_region = global.write_region.region.is_some();
            RetainedRoute { rpo_limit: global.rpo_limit, has_write_region }
        })
    }

    /// The status of a region's replica, if the table is replicated asynchronously.
    pub fn replica_status(&self, region: &str) -> Option<ReplicaStatus> {
        self.global.as_ref().filter(|it| it.strong.is_none())?.replicas.get(region).copied()
    }

    /// `LatestStreamLabel`: when the latest stream was turned on, in ISO 8601.
    pub fn stream_label(&self) -> Option<String> {
        self.stream_ms.map(iso_label)
    }

    /// True while partitions are still to be filled from an archive.
    pub fn is_being_restored(&self) -> bool {
        self.restore.as_ref().is_some_and(|restore| !restore.pending.is_empty())
    }

    /// The table with the overrides of one region applied.
    pub fn in_region(&self, region: &str) -> Cow<'_, TableRecord> {
        if !self.definition.overrides.contains_key(region) {
            return Cow::Borrowed(self);
        }
        let definition = self.definition.in_region(region);
        let mut own = TableRecord { definition, ..self.clone() };
        for index in &mut own.indexes {
            if let Some(wanted) = own.definition.global_index(&index.definition.index.name) {
                index.definition.clone_from(wanted);
            }
        }
        Cow::Owned(own)
    }

    /// Whether the table is being created or updated, or one of its indexes is being updated.
    pub fn has_pending_change(&self) -> bool {
        match self.status {
            TableStatus::Creating | TableStatus::Updating => true,
            TableStatus::Active => {
                self.indexes.iter().any(|index| index.status == IndexStatus::Updating)
            }
            TableStatus::Deleting => false,
        }
    }

    /// Whether a restore or an import must still fill the table before it can serve.
    pub fn is_being_filled(&self) -> bool {
        self.is_being_restored() || self.import.is_some()
    }

    /// Whether the table serves item requests, which it does from its activation until its deletion begins.
    pub fn serves(&self) -> bool {
        match self.status {
            TableStatus::Active | TableStatus::Updating => true,
            TableStatus::Creating | TableStatus::Deleting => false,
        }
    }
}

/// A replica that is being added to a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Learner {
    #[serde(with = "stored::id")]
    pub node: NodeId,
    /// The voter that is removed once the learner has caught up; `None` if the group grows.
    #[serde(with = "stored::id_option", default)]
    pub replaces: Option<NodeId>,
}

/// The setting for which a table is UPDATING. Indexes have their own status.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Changing {
    Throughput,
    Billing,
    /// The stream is being enabled or disabled.
    Stream,
    Class,
}

/// The nodes that hold a partition.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Replicas {
    /// The voters, in order of id.
    #[serde(with = "stored::id_list")]
    pub voters: Vec<NodeId>,
    #[serde(default)]
    pub learners: Vec<Learner>,
}

impl Replicas {
    /// Creates a placement without learners.
    pub fn of(voters: impl IntoIterator<Item = NodeId>) -> Self {
        let mut voters: Vec<NodeId> = voters.into_iter().collect();
        voters.sort_unstable();
        Replicas { voters, learners: Vec::new() }
    }

    /// Every node that holds a replica or is getting one.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.voters.iter().copied().chain(self.learners.iter().map(|l| l.node))
    }

    /// True when `node` holds a replica or is getting one.
    pub fn holds(&self, node: NodeId) -> bool {
        self.nodes().any(|n| n == node)
    }
}

/// A partition of a table in this region.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionRecord {
    #[serde(with = "stored::id")]
    pub id: PartitionId,
    #[serde(with = "stored::id")]
    pub table: TableId,
    /// The encoded keys that the partition holds.
    #[serde(with = "stored::range")]
    pub range: KeyRange,
    pub replicas: Replicas,
    /// Starts at 1, and increases with every change of the replicas or the stage.
    pub epoch: u64,
    /// The voter that starts the group of a new partition and should lead it first.
    #[serde(with = "stored::id_option")]
    pub first_leader: Option<NodeId>,
    #[serde(default, skip_serializing_if = "Stage::is_active")]
    pub stage: Stage,
    /// The partition that it was split from, which may have been removed since.
    #[serde(with = "stored::id_option", default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<PartitionId>,
    /// The term and log index of an entry that the partition's group committed before its last learner was recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub floor: Option<(u64, u64)>,
}

/// A node of the region.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegionNode {
    /// Its failure domain within the region.
    pub zone: String,
    pub addresses: NodeAddresses,
    pub state: NodeState,
    /// The id of the last log loss after which the node rejoined.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub returned: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) lifecycle: Option<Lifecycle>,
}

impl RegionNode {
    pub fn lifecycle(&self) -> Lifecycle {
        self.lifecycle.unwrap_or(Lifecycle::implied_by(self.state))
    }
}

/// The region group's state.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ThreadSafe)]
pub struct RegionState {
    #[serde(with = "stored::id")]
    pub(crate) applied: LogIndex,
    #[serde(with = "stored::id_option")]
    pub(crate) region: Option<RegionId>,
    pub(crate) name: String,
    /// By name. A table that is being deleted keeps its name until it is gone.
    pub(crate) tables: TableMap<Shared<TableRecord>>,
    #[serde(with = "stored::id_map")]
    pub(crate) partitions: SharedMap<PartitionId, Shared<PartitionRecord>>,
    #[serde(with = "stored::id_map")]
    pub(crate) nodes: BTreeMap<NodeId, RegionNode>,
    pub(crate) next_table: u64,
    pub(crate) next_partition: u64,
    #[serde(with = "stored::id_map", default, skip_serializing_if = "SharedMap::is_empty")]
    pub(crate) backups: SharedMap<BackupId, BackupRecord>,
    #[serde(with = "stored::id_map", default, skip_serializing_if = "SharedMap::is_empty")]
    pub(crate) runs: SharedMap<TableId, TableRuns>,
    #[serde(default, skip_serializing_if = "TestHistory::is_empty")]
    pub(crate) test_history: Shared<TestHistory>,
    /// The id of the last backup.
    #[serde(default, skip_serializing_if = "stored::is_default")]
    pub(crate) last_backup: u64,
    #[serde(default, skip_serializing_if = "stored::is_default")]
    pub(crate) scrub: Scrub,
    #[serde(default, skip_serializing_if = "Jobs::is_empty")]
    pub(crate) jobs: Jobs,
    /// Separate from `jobs`, whose changes wake the tasks of all tables, because checkpoints are frequent.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) bulk_puts: Shared<BulkPuts>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) rewinds: Shared<BTreeMap<JobId, Shared<RewindRecord>>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) missed_writes_since_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) restore_jobs: Shared<BTreeMap<u64, Shared<RestoreJob>>>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) handover_fences: BTreeMap<String, u64>,
    /// The highest revision of the global state from which an applied command was derived.
    #[serde(default, skip_serializing_if = "stored::is_default")]
    pub(crate) followed: u64,
    /// The last attempt to share a table.
    #[serde(default, skip_serializing_if = "stored::is_default")]
    pub(crate) last_share: u64,
    /// For each global table whose name was taken here, the last generation that was declined.
    #[serde(with = "stored::id_map", default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) declined: BTreeMap<TableId, u64>,
    /// The interval at which the shards of new streams roll over; `None` before `Command::RollShards`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) shard_interval_ms: Option<u64>,
    /// The changes that are still to be delivered after a swap, by the id of the table that lost its name in that swap.
    #[serde(with = "stored::id_map", default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) backlogs: BTreeMap<TableId, Backlog>,
    #[serde(default, skip_serializing_if = "OperationNotes::is_empty")]
    pub(crate) operation_notes: Shared<OperationNotes>,
}

stored::stored!(RegionState);

impl RegionState {
    /// A region that was not initialised yet.
    pub fn new() -> Self {
        RegionState { next_table: 1, next_partition: GroupId::FIRST_PARTITION, ..Self::default() }
    }

    /// Whether the partition is created by a log entry that this node has not applied yet.
    pub const fn is_not_yet_created(&self, id: PartitionId) -> bool {
        id.counter() >= self.next_partition
    }

    /// The last log index applied.
    pub fn applied(&self) -> LogIndex {
        self.applied
    }

    /// The region's id; `None` before `InitRegion`.
    pub fn region(&self) -> Option<RegionId> {
        self.region
    }

    /// For each other region, the highest fencing token that this region's leaders refuse.
    pub fn handover_fences(&self) -> &BTreeMap<String, u64> {
        &self.handover_fences
    }

    /// The region's name; empty before `InitRegion`.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The tables, by name.
    pub fn tables(&self) -> &SharedMap<String, Shared<TableRecord>> {
        &self.tables
    }

    /// The table of that id.
    pub fn table_by_id(&self, id: TableId) -> Option<&TableRecord> {
        self.tables.by_id(id).map(|table| &**table)
    }

    /// Whether this region's replica of a table is being backfilled. It then lacks items, and may lack the last writes
    /// that it has forwarded.
    pub fn is_incomplete(&self, table: &TableRecord) -> bool {
        table.replica_status(&self.name) == Some(ReplicaStatus::Creating)
    }

    /// The table of which `table` holds a global index, or else `table` itself.
    pub fn base_table<'a>(&'a self, table: &'a TableRecord) -> Option<&'a TableRecord> {
        table.index_of.map_or(Some(table), |id| self.table_by_id(id))
    }

    /// The partitions of all tables.
    pub fn partitions(&self) -> &SharedMap<PartitionId, Shared<PartitionRecord>> {
        &self.partitions
    }

    /// All nodes, including removed ones.
    pub fn nodes(&self) -> &BTreeMap<NodeId, RegionNode> {
        &self.nodes
    }

    /// Whether this region assigned the id, and the table or index no longer exists.
    pub fn is_table_gone(&self, id: TableId) -> bool {
        let own = self.region.is_some_and(|region| apply::tables::is_assigned_by(id, region));
        own && apply::tables::number_of(id) < self.next_table && self.table_by_id(id).is_none()
    }

    /// The number of voters and learners on `node`. A drained node has none.
    pub fn replica_count(&self, node: NodeId) -> usize {
        self.partitions.values().filter(|p| p.replicas.holds(node)).count()
    }
}
