//! The global group's state: regions, every node of the cluster, global tables.
//!
//! No item request depends on this state. Each region's controller compares it with the region's
//! catalog and proposes what is missing there. The router reads the regions and nodes.
//!
//! # Invariants
//!
//! - A region's epoch increases by one with each status transition, and every transition is legal.
//! - Once a region exists, at least one region that is not a witness accepts traffic.
//! - A global table has at least one replica that is Active, unless its last complete replica was removed with a region.
//! - Region numbers and node ids are never reused.
//!
//! `global/invariants.rs` asserts the transitions. Tested by `global/tests.rs`, over random command sequences too.

mod apply;
mod backup_plans;
mod command;
mod drills;
pub mod failover;
mod fencing;
mod invariants;
mod legacy;
mod nodes;
mod objectives;
#[cfg(test)]
mod operation_tests;
pub mod operations;
mod outages;
mod refound;
mod regions;
mod tables;
#[cfg(test)]
pub(crate) mod tests;
mod triggers;

use crate::strong::Strong;
pub use backup_plans::{PlanCommand, TableReport};
pub use command::{Command, CommandResult, Done, Refusal};
pub use drills::{DrillCommand, Drills};
pub use failover::STANDBY_LAG_MS_MAX;
pub use fencing::Expected;
use meridian_derive::ThreadSafe;
pub use nodes::claims::Claim;
pub use objectives::{OBJECTIVES_MAX, RecoveryObjective};
use operations::Operation;
pub use outages::OutageCommand;
use refound::Predecessors;
pub use regions::handover::{Completed, Completion, DrainStart, Handover};
pub use regions::losses::AutomaticLoss;
pub use regions::silence::{AutoPolicy, Silence};
pub use regions::status::{RegionStatus, RpoRole};
pub use tables::deliveries::{Delivered, DeliveryKey, DeliveryReport, ProgressInheritance};
pub use tables::settings_copies::SettingsCommand;
pub use tables::sharing::{ShareRequest, Shares};
pub use tables::strong::StrongChange;
pub use triggers::{TRIGGERS_MAX, Trigger, TriggerChange, TriggerSettings, TriggerSource};

use crate::backup_plan::Plan;
use crate::collections::shared::Shared;
use crate::collections::shared_map::SharedMap;
use crate::collections::table_map::{HasTableId, TableMap};
use crate::feature_level::FeatureLevel;
use crate::identities::Identities;
use crate::node::{Lifecycle, NodeAddresses, NodeState};
use crate::stored::{self, Stored};
use crate::table::{GlobalSnapshot, ReplicaStatus, TableDefinition};
use crate::table_settings::rpo_limit::RpoLimit;
use crate::table_settings::table_route::{ReadShare, WriteRegion};
use meridian_base::codec::DecodeError;
use meridian_base::{LogIndex, NodeId, RegionId, TableId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A region of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegionRecord {
    /// Its number and incarnation.
    #[serde(with = "stored::id")]
    pub id: RegionId,
    pub status: RegionStatus,
    /// Starts at 1, and increases with every change of this record unless a field states otherwise.
    pub epoch: u64,
    /// When the status last changed, ms since the Unix epoch.
    pub since_ms: u64,
    /// When its last failback ended, ms since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored_ms: Option<u64>,
    /// Changes to this field do not advance `epoch`.
    #[serde(default, skip_serializing_if = "Handover::is_unused")]
    pub handover: Handover,
    /// Set while the region is Lost or Recovering because of the `auto` policy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub automatic_loss: Option<AutomaticLoss>,
    /// A witness votes, but serves no clients. Changes do not advance `epoch`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_witness: bool,
}

impl RegionRecord {
    /// Whether clients' requests go to the region.
    pub fn takes_traffic(&self) -> bool {
        let is_in_service = match self.status {
            RegionStatus::Active | RegionStatus::Draining { .. } => true,
            RegionStatus::Evacuated | RegionStatus::Lost | RegionStatus::Recovering => false,
        };
        is_in_service && !self.is_witness
    }
}

/// A node of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRecord {
    /// The name of its region.
    pub region: String,
    /// Its failure domain within the region.
    pub zone: String,
    pub addresses: NodeAddresses,
    pub state: NodeState,
    /// The id of the last log loss after which the node rejoined.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub returned: Option<u64>,
    /// The last granted claim to the node's id; `None` if the node never joined with `auto_join`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claim: Option<Claim>,
    /// A copy of the lifecycle that the node's region group owns.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lifecycle: Option<Lifecycle>,
}

impl NodeRecord {
    /// Increases whenever the node rejoins with an empty data directory.
    pub fn incarnation(&self) -> u64 {
        self.claim.map_or(0, |claim| claim.incarnation)
    }
}

/// One region's copy of a global table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    pub status: ReplicaStatus,
    /// When the status last changed, ms since the Unix epoch.
    pub since_ms: u64,
}

/// A table with replicas in several regions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GlobalTable {
    /// Its id, the same in every region.
    #[serde(with = "stored::id")]
    pub table: TableId,
    /// The definition that all replicas share. Deletion protection is regional, and is never set here.
    pub definition: TableDefinition,
    /// The replicas, by region name.
    pub replicas: BTreeMap<String, Replica>,
    /// The regions whose replicas were removed. It is part of the stored state, but no decision depends on it.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub former_replicas: BTreeSet<String>,
    /// The revision of the last change of this record.
    pub version: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rpo_limit: Option<RpoLimit>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub strong: Option<Strong>,
    /// By region number, the revision that added each asynchronous replica; 0 if that revision was not recorded.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub generations: BTreeMap<u16, u64>,
    /// The Deleting replicas whose writes have all reached the other replicas. This decision is final.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub drained: BTreeSet<String>,
    /// The Deleting replicas that were never complete.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unfilled: BTreeSet<String>,
    /// The revision at which each region's replica last became Active after a backfill.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub activations: BTreeMap<String, u64>,
    #[serde(default, skip_serializing_if = "WriteRegion::is_unused")]
    pub write_region: WriteRegion,
    /// The write regions that failovers and evacuations have replaced, the oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former_write_regions: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_share: Option<ReadShare>,
}

impl HasTableId for GlobalTable {
    fn table_id(&self) -> TableId {
        self.table
    }
}

impl GlobalTable {
    /// The part of this record that a region's catalog stores.
    pub fn snapshot(&self) -> GlobalSnapshot {
        let status = |(region, replica): (&String, &Replica)| (region.clone(), replica.status);
        GlobalSnapshot {
            version: self.version,
            replicas: self.replicas.iter().map(status).collect(),
            rpo_limit: self.rpo_limit,
            strong: self.strong.clone().map(Box::new),
            generations: self.generations.clone(),
            write_region: self.write_region.clone(),
        }
    }
}

/// The identity of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterInfo {
    /// A unique id, generated when the cluster was initialised.
    pub id: String,
    /// When the cluster was initialised, ms since the Unix epoch.
    pub created_ms: u64,
}

/// The global group's state.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ThreadSafe)]
pub struct GlobalState {
    #[serde(with = "stored::id")]
    pub(crate) applied: LogIndex,
    pub(crate) cluster: Option<ClusterInfo>,
    pub(crate) regions: BTreeMap<String, RegionRecord>,
    #[serde(with = "stored::id_map")]
    pub(crate) nodes: BTreeMap<NodeId, NodeRecord>,
    pub(crate) tables: TableMap<GlobalTable>,
    /// The reports of silence, by the silent region and then by the reporting region.
    pub(crate) silences: BTreeMap<String, BTreeMap<String, Silence>>,
    /// Users, groups, roles, policies and access keys.
    #[serde(default, skip_serializing_if = "is_unused")]
    pub(crate) identities: Shared<Identities>,
    /// What this group has inherited from the groups that it replaces.
    #[serde(default, skip_serializing_if = "Predecessors::is_none")]
    pub(crate) predecessors: Predecessors,
    #[serde(default, skip_serializing_if = "stored::is_default")]
    pub(crate) feature_level: FeatureLevel,
    #[serde(rename = "has_safe_defaults", default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_always_recorded_misses: bool,
    /// See [`GlobalState::keeps_old_backups`]. It is never set at [`FeatureLevel::FLOOR`] or below.
    #[serde(rename = "keeps_old_backups", default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_backup_hold: bool,
    /// For each region, the number of its last request to share a table that this group has granted or refused.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) decided_shares: BTreeMap<String, u64>,
    /// The latest operation of each kind on each region, the oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) operations: Vec<Operation>,
    #[serde(default, skip_serializing_if = "stored::is_default")]
    pub(crate) drills: Drills,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) backup_plans: BTreeMap<String, Plan>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) objectives: Shared<BTreeMap<String, RecoveryObjective>>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) triggers: BTreeMap<String, crate::collections::shared::Shared<Trigger>>,
    #[serde(default, skip_serializing_if = "stored::is_default")]
    pub(crate) settings_copies: tables::settings_copies::SettingsCopies,
    #[serde(with = "stored::id_map", default, skip_serializing_if = "SharedMap::is_empty")]
    pub(crate) deliveries: SharedMap<TableId, Vec<Delivered>>,
    #[serde(default, skip_serializing_if = "stored::is_default")]
    pub(crate) outages: Shared<crate::outages::History>,
}

fn is_unused(identities: &Identities) -> bool {
    identities.is_unused()
}

impl Stored for GlobalState {
    fn encode(&self) -> Vec<u8> {
        let version = if self.feature_level != FeatureLevel::default() {
            stored::WITH_FEATURE_LEVEL
        } else if self.identities.is_unused() {
            stored::FORMAT_VERSION
        } else {
            stored::WITH_IDENTITIES
        };
        stored::encode_as(version, self)
    }

    fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        stored::decode_upto(stored::WITH_FEATURE_LEVEL, bytes)
    }
}

impl GlobalState {
    /// A cluster that was not initialised yet.
    pub fn new() -> Self {
        Self::default()
    }

    /// The last log index applied.
    pub fn applied(&self) -> LogIndex {
        self.applied
    }

    /// `None` before `InitCluster`.
    pub fn cluster(&self) -> Option<&ClusterInfo> {
        self.cluster.as_ref()
    }

    pub fn feature_level(&self) -> FeatureLevel {
        self.feature_level
    }

    /// Whether the state has reached [`FeatureLevel::FLOOR`]. An empty state has not, nor has one that is still replaying
    /// the entries that precede the raise.
    pub fn is_supported(&self) -> bool {
        self.feature_level >= FeatureLevel::FLOOR
    }

    /// Whether the backups and histories that did not expire before an upgrade must still be kept. Raising an existing
    /// cluster from below [`FeatureLevel::FLOOR`] begins this hold, and [`Command::ReleaseOldBackups`] ends it.
    pub fn keeps_old_backups(&self) -> bool {
        self.has_backup_hold || !self.is_supported()
    }

    /// Whether partitions have recorded the writes that their history misses since the cluster was created.
    pub fn has_always_recorded_misses(&self) -> bool {
        self.has_always_recorded_misses
    }

    /// The regions, by name.
    pub fn regions(&self) -> &BTreeMap<String, RegionRecord> {
        &self.regions
    }

    /// The region of that number, whatever its incarnation, with its name.
    pub fn region_numbered(&self, number: u16) -> Option<(&String, &RegionRecord)> {
        self.regions.iter().find(|(_, region)| region.id.number == number)
    }

    /// Users, groups, roles, policies and access keys.
    pub fn identities(&self) -> &Shared<Identities> {
        &self.identities
    }

    /// All nodes, including removed ones.
    pub fn nodes(&self) -> &BTreeMap<NodeId, NodeRecord> {
        &self.nodes
    }

    /// The nodes that were not removed.
    pub fn members(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.nodes.iter().filter(|(_, node)| !node.state.is_removed()).map(|(id, _)| *id)
    }

    /// The nodes of a region that were not removed.
    pub fn nodes_of<'a>(
        &'a self,
        region: &'a str,
    ) -> impl Iterator<Item = (NodeId, &'a NodeRecord)> + 'a {
        let here = move |(_, node): &(&NodeId, &NodeRecord)| {
            node.region == region && !node.state.is_removed()
        };
        self.nodes.iter().filter(here).map(|(id, node)| (*id, node))
    }

    /// The id for a new node, which is greater than every id that was ever registered.
    pub fn next_node(&self) -> NodeId {
        NodeId(self.nodes.last_key_value().map_or(1, |(id, _)| id.0.saturating_add(1)))
    }

    /// The global tables, by name.
    pub fn tables(&self) -> &SharedMap<String, GlobalTable> {
        &self.tables
    }

    /// The asynchronously replicated table of an id.
    pub fn table_by_id(&self, id: TableId) -> Option<&GlobalTable> {
        self.tables.by_id(id).filter(|table| table.strong.is_none())
    }

    /// The asynchronously replicated tables that have or should have a replica in `region`, by name.
    pub fn tables_of<'a>(
        &'a self,
        region: &'a str,
    ) -> impl Iterator<Item = (&'a String, &'a GlobalTable, Replica)> + 'a {
        self.tables
            .iter()
            .filter(|(_, table)| table.strong.is_none())
            .filter_map(move |(name, table)| Some((name, table, *table.replicas.get(region)?)))
    }
}
