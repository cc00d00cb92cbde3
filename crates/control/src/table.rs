//! The definition of a table: the part that a user specifies and every region needs.
//!
//! These are stored types: JSON within versioned bytes ([`crate::stored`]). They carry everything
//! that DescribeTable returns except sizes and counts, which partitions know.
//!
//! # Invariants
//!
//! - A [`TableDefinition`] that passed [`TableDefinition::check`] names every key attribute once
//!   among its attributes, with one type, and throughput exactly when billing is provisioned.
//!
//! Tested beside the code and by `region/tests.rs`.

use crate::stored;
use crate::strong::{Phase, Strong};
use crate::table_settings::replica_settings::{Dimension, ReplicaOverrides, Scaling};
use crate::table_settings::rpo_limit::RpoLimit;
use crate::table_settings::table_route::WriteRegion;
use meridian_model::{GlobalIndex, KeyAttribute, KeyKind, KeySchema, LocalIndex, VectorSpec};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// `BillingMode`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum BillingMode {
    Provisioned,
    PayPerRequest,
}

/// `ProvisionedThroughput`, in capacity units per second.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Throughput {
    /// Read capacity units.
    pub read_units: u64,
    /// Write capacity units.
    pub write_units: u64,
}

/// `StreamViewType`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum StreamView {
    KeysOnly,
    NewImage,
    OldImage,
    NewAndOldImages,
}

/// `TableClass`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TableClass {
    Standard,
    StandardInfrequentAccess,
}

/// `OnDemandThroughput`: the maximum request units per second of a table that is billed per request. `None` means
/// that there is no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct OnDemandMaximum {
    /// Read request units.
    pub read_units: Option<u64>,
    /// Write request units.
    pub write_units: Option<u64>,
}

impl OnDemandMaximum {
    /// True when there is no limit.
    pub fn is_none(&self) -> bool {
        *self == OnDemandMaximum::default()
    }
}

/// `SSESpecification` with a key of the Key Management Service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Encryption {
    /// `KMSMasterKeyId` as [`crate::table_settings::key_name`] stores it; `None` for the AWS managed key.
    pub key: Option<String>,
}

/// A global secondary index as the user specifies it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GlobalIndexDefinition {
    /// Name, key and projection.
    #[serde(with = "stored::global_index")]
    pub index: GlobalIndex,
    /// `ProvisionedThroughput`; `None` if billing is per request.
    pub throughput: Option<Throughput>,
    /// `OnDemandThroughput`.
    #[serde(default, skip_serializing_if = "OnDemandMaximum::is_none")]
    pub on_demand: OnDemandMaximum,
    /// `WarmThroughput`; `None` if the user never raised it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warm: Option<Throughput>,
}

impl GlobalIndexDefinition {
    /// True when the change from `before` makes the index UPDATING. Warm throughput has a status of
    /// its own.
    pub fn is_updated_from(&self, before: &GlobalIndexDefinition) -> bool {
        (self.throughput, self.on_demand) != (before.throughput, before.on_demand)
    }
}

/// Everything that a region needs to create its copy of a table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableDefinition {
    /// `AttributeDefinitions`, in the order in which the user gave them.
    #[serde(with = "stored::attributes")]
    pub attributes: Vec<KeyAttribute>,
    /// `KeySchema`, with the types of its attributes.
    #[serde(with = "stored::key_schema")]
    pub key: KeySchema,
    /// `LocalSecondaryIndexes`, which never change after the table is created.
    #[serde(with = "stored::local_indexes", default, skip_serializing_if = "Vec::is_empty")]
    pub local_indexes: Vec<LocalIndex>,
    /// `GlobalSecondaryIndexes` and `VectorIndexes`: the desired indexes, which may not exist yet.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub global_indexes: Vec<GlobalIndexDefinition>,
    /// `BillingMode`.
    pub billing: BillingMode,
    /// `ProvisionedThroughput`; `None` if billing is per request.
    pub throughput: Option<Throughput>,
    /// The view type of the stream; `None` if the stream is off.
    pub stream: Option<StreamView>,
    /// `TableClass`; `None` if the user never specified one, in which case DescribeTable omits it.
    pub class: Option<TableClass>,
    /// `DeletionProtectionEnabled`. Never copied between regions.
    #[serde(default)]
    pub deletion_protection: bool,
    /// `OnDemandThroughput`.
    #[serde(default, skip_serializing_if = "OnDemandMaximum::is_none")]
    pub on_demand: OnDemandMaximum,
    /// `WarmThroughput`; `None` if the user never raised it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warm: Option<Throughput>,
    /// `SSESpecification`; `None` for the AWS owned key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encryption: Option<Encryption>,
    /// `TimeToLiveSpecification`: the attribute that says when an item expires; `None` if it is off.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl: Option<String>,
    /// The overrides of a global table's replicas, by region.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub overrides: BTreeMap<String, ReplicaOverrides>,
    /// Auto scaling of a global table, in the order of the dimensions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub scaling: Vec<(Dimension, Scaling)>,
}

/// Why a definition cannot be stored. The `api` crate refuses these cases earlier, with DynamoDB's messages. The state
/// machines check again, because the proposer may run another version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum DefinitionError {
    /// A key attribute has no definition, or one of another type.
    #[error("a key attribute is not defined")]
    KeyUndefined,
    /// An attribute is defined twice, both keys are the same attribute, or two indexes have one name.
    #[error("an attribute is named twice")]
    NamedTwice,
    /// Throughput with billing per request, or provisioned billing without throughput.
    #[error("throughput and billing mode contradict each other")]
    ThroughputMismatch,
}

stored::stored!(TableDefinition);

impl TableDefinition {
    /// The type of an attribute.
    pub fn kind_of(&self, name: &str) -> Option<KeyKind> {
        self.attributes.iter().find(|a| a.name == name).map(|a| a.kind)
    }

    /// The global index of that name.
    pub fn global_index(&self, name: &str) -> Option<&GlobalIndexDefinition> {
        self.global_indexes.iter().find(|one| one.index.name == name)
    }

    /// The global indexes that are not vector indexes.
    pub fn global_secondary_indexes(&self) -> impl Iterator<Item = &GlobalIndexDefinition> {
        self.global_indexes.iter().filter(|one| !one.index.is_vector())
    }

    pub fn vector_indexes(&self) -> impl Iterator<Item = (&GlobalIndex, &VectorSpec)> {
        self.global_indexes
            .iter()
            .filter_map(|one| Some((&one.index, one.index.vector.as_deref()?)))
    }

    /// The names of all indexes.
    pub fn index_names(&self) -> impl Iterator<Item = &str> {
        let local = self.local_indexes.iter().map(|index| index.name.as_str());
        local.chain(self.global_indexes.iter().map(|one| one.index.name.as_str()))
    }

    /// The key attributes of the table and of all indexes, possibly with duplicates.
    pub fn keys(&self) -> impl Iterator<Item = &KeyAttribute> {
        let local = self.local_indexes.iter().map(|index| &index.sort);
        let global = self.global_indexes.iter().flat_map(|one| one.index.attributes());
        self.key.attributes().chain(local).chain(global)
    }

    /// Removes the attributes that are no longer a key of the table or of any index.
    pub fn drop_unused_attributes(&mut self) {
        let used: BTreeSet<String> = self.keys().map(|key| key.name.clone()).collect();
        self.attributes.retain(|attribute| used.contains(&attribute.name));
    }

    /// Checks the invariants that this module lists.
    pub fn check(&self) -> Result<(), DefinitionError> {
        let names: BTreeSet<&str> = self.attributes.iter().map(|a| a.name.as_str()).collect();
        let same_keys =
            self.key.sort.as_ref().is_some_and(|sort| sort.name == self.key.partition.name);
        if names.len() < self.attributes.len() || same_keys {
            return Err(DefinitionError::NamedTwice);
        }
        let indexes: BTreeSet<&str> = self.index_names().collect();
        if indexes.len() < self.index_names().count() {
            return Err(DefinitionError::NamedTwice);
        }
        if !self.keys().all(|key| self.kind_of(&key.name) == Some(key.kind)) {
            return Err(DefinitionError::KeyUndefined);
        }
        match (self.billing, self.throughput) {
            (BillingMode::Provisioned, Some(_)) | (BillingMode::PayPerRequest, None) => Ok(()),
            (BillingMode::Provisioned, None) | (BillingMode::PayPerRequest, Some(_)) => {
                Err(DefinitionError::ThroughputMismatch)
            }
        }
    }
}

/// `TableStatus`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum TableStatus {
    /// CREATING: its partitions have no leaders yet.
    Creating,
    Active,
    /// UPDATING: the table serves requests, but refuses most further changes.
    Updating,
    /// DELETING: its name is still taken.
    Deleting,
}

/// `IndexStatus` of a global index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum IndexStatus {
    /// CREATING: the index is being created or backfilled.
    Creating,
    Active,
    /// UPDATING: the index serves requests, but refuses another change of its throughput.
    Updating,
    Deleting,
}

/// `ReplicaStatus` of a global table's copy in one region.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ReplicaStatus {
    /// CREATING: the replica is being created or backfilled.
    Creating,
    /// CREATION_FAILED: the region has another table of that name.
    CreationFailed,
    Active,
    Deleting,
}

/// The replicas of a global table as one region last saw them.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct GlobalSnapshot {
    /// The version of the global record from which this snapshot was taken.
    pub version: u64,
    /// Status by region name, this region's own included.
    pub replicas: BTreeMap<String, ReplicaStatus>,
    /// A copy of the table's RPO limit, which the region can enforce even while it cannot reach the global group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rpo_limit: Option<RpoLimit>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub strong: Option<Box<Strong>>,
    /// See [`GlobalTable::generations`](crate::global::GlobalTable::generations).
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub generations: BTreeMap<u16, u64>,
    #[serde(default, skip_serializing_if = "WriteRegion::is_unused")]
    pub write_region: WriteRegion,
}

impl GlobalSnapshot {
    /// The regions that store the table, including a witness.
    pub fn statuses(&self) -> impl Iterator<Item = (&str, ReplicaStatus)> {
        let witness = self.strong.iter().flat_map(|strong| &strong.witness);
        let replicas = self.replicas.iter().map(|(region, status)| (region.as_str(), *status));
        replicas.chain(witness.map(|witness| (witness.region.as_str(), witness.status)))
    }

    /// Whether regions are joining a strong table, or its conversion is being undone.
    pub fn is_changing_consistency(&self) -> bool {
        let is_joining = || self.statuses().any(|(_, status)| status == ReplicaStatus::Creating);
        self.strong.as_ref().is_some_and(|strong| strong.phase != Phase::Shared || is_joining())
    }

    /// Whether the table is strong and all its regions have joined, so that the loss of one loses no write.
    pub fn has_zero_rpo(&self) -> bool {
        self.strong.as_ref().is_some_and(|strong| strong.phase == Phase::Shared)
            && self.statuses().all(|(_, status)| status == ReplicaStatus::Active)
    }
}

/// The `GlobalTableVersion` of all global tables.
pub const GLOBAL_TABLE_VERSION: &str = "2019.11.21";
