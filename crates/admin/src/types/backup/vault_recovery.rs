//! The descriptions that a cluster keeps in its vaults and its archive, and the calls with which another cluster recovers from them.
//!
//! A description is stored in the form in which the API returns it, because no release removes a field from that form.
//!
//! Tested below against `samples/vault-description-1.bin`.

use crate::body::{Body, requests, responses};
use crate::open_enum::open_enum;
use crate::types::{BackupPlan, Objective, ReadShare, TriggerDescription};
use serde::{Deserialize, Serialize};

requests!(DescriptionsQuery, RecoverStrongRequest, RecoverKinesisRequest);
responses!(VaultDescriptions, RegionDescription, RecoveredTables);

/// The first byte of a stored description. JSON follows.
const FORMAT_VERSION: u8 = 1;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct DescriptionsQuery {
    /// Read this vault instead of the archive.
    pub vault: Option<String>,
    /// The id of the cluster that wrote the descriptions.
    pub cluster: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct VaultDescriptions {
    /// The newest readable description of each region.
    pub descriptions: Vec<RegionDescription>,
    /// The regions whose newest description cannot be read.
    pub unreadable: Vec<UnreadableDescription>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct UnreadableDescription {
    pub region: String,
    pub error: String,
}

/// What the leader of a region knew when its tables or the cluster's settings last changed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RegionDescription {
    /// As in the listing of the vault: a rebuilt region has its incarnation after a dot.
    pub region: String,
    pub at_ms: u64,
    /// The number of the region's last backup. The table of a later backup may be missing from `tables`.
    pub last_backup: u64,
    pub tables: Vec<DescribedTable>,
    /// The revision of the global group that `cluster` shows.
    pub revision: u64,
    pub cluster: ClusterDescription,
    /// Absent from a description in a vault.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archiving: Option<DescribedArchiving>,
}

/// What the described region was archiving.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct DescribedArchiving {
    /// The time between two uploads of a node.
    pub interval_ms: u64,
    /// The ids of the tables that had point-in-time recovery enabled.
    pub tables: Vec<u64>,
}

/// A table, or a replica of one, in the described region.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct DescribedTable {
    pub id: u64,
    pub name: String,
    pub created_ms: u64,
    /// The enabled Kinesis destination.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kinesis: Option<KinesisStream>,
    /// The kinds of regional settings that a replica of a global table has, such as `resource policy`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub regional_settings: Vec<String>,
}

impl DescribedTable {
    /// The only kind of regional setting that a restore drops even in the region of the copy.
    pub const AUTO_SCALING: &str = "auto scaling";
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct KinesisStream {
    pub stream_arn: String,
    pub precision: Option<KinesisPrecision>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub enum KinesisPrecision {
    Millisecond,
    Microsecond,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ClusterDescription {
    /// The regions that have nodes, named as in the listing of the vault.
    pub regions: Vec<String>,
    /// The removed regions, and the earlier incarnations of rebuilt ones.
    pub former_regions: Vec<String>,
    pub global_tables: Vec<DescribedGlobalTable>,
    pub triggers: Vec<TriggerDescription>,
    pub plans: Vec<BackupPlan>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub objectives: Vec<Objective>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct DescribedGlobalTable {
    pub id: u64,
    pub name: String,
    /// The regions that have a replica or are getting one, without a witness.
    pub replicas: Vec<String>,
    pub is_strong: bool,
    pub witness: Option<String>,
    pub write_region: Option<String>,
    pub read_share: Option<ReadShare>,
    pub rpo_limit_ms: Option<u64>,
}

impl RegionDescription {
    /// Whether both descriptions have the same tables and settings, regardless of when they were written.
    pub fn has_content_of(&self, other: &RegionDescription) -> bool {
        self.tables == other.tables
            && self.cluster == other.cluster
            && self.archiving == other.archiving
    }

    pub fn encode(&self) -> Vec<u8> {
        [&[FORMAT_VERSION][..], self.to_json().to_string().as_bytes()].concat()
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, String> {
        let [FORMAT_VERSION, json @ ..] = bytes else {
            return Err("it has the format of a later release".to_owned());
        };
        let json = serde_json::from_slice(json).map_err(|error| error.to_string())?;
        RegionDescription::from_json(&json).map_err(|error| error.to_string())
    }
}

/// The tables of the node's region, as a majority of the region confirms them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RecoveredTables {
    pub region: String,
    pub tables: Vec<RecoveredTable>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RecoveredTable {
    pub name: String,
    /// Whether the table serves requests and is not being backfilled.
    pub is_ready: bool,
    /// Null unless it was restored from a vault.
    pub copy: Option<RestoredCopy>,
    /// Absent unless it was restored from the history of a table in another region's archive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub history: Option<RestoredHistory>,
    pub rpo_limit_ms: Option<u64>,
    /// Null if it never had a Kinesis destination.
    pub kinesis: Option<RecoveredKinesis>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RestoredCopy {
    pub cluster: String,
    pub region: String,
    pub backup: u64,
    pub at_ms: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RestoredHistory {
    pub cluster: String,
    /// The id that the table had in that cluster.
    pub table_id: u64,
    pub at_ms: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RecoveredKinesis {
    pub stream_arn: String,
    pub state: KinesisState,
    /// Why it could not be enabled.
    pub error: Option<String>,
}

open_enum! {
    pub enum KinesisState {
        Disabled = "Disabled",
        Enabling = "Enabling",
        Active = "Active",
        Disabling = "Disabling",
        EnableFailed = "EnableFailed",
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RecoverStrongRequest {
    /// A table of the node's region that was restored from a vault.
    pub table: String,
    /// The other regions that serve it.
    pub replicas: Vec<String>,
    pub witness: Option<String>,
    /// Only reports the progress, and is refused if the conversion was cancelled.
    #[serde(default)]
    pub check_only: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RecoverKinesisRequest {
    pub table: String,
    pub stream: KinesisStream,
    /// Enables the destination. Otherwise it is recorded as disabled, unless the table has one.
    #[serde(default)]
    pub enable: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_description_matches_its_sample() {
        let sample = include_bytes!("../../../samples/vault-description-1.bin").trim_ascii_end();
        let description = RegionDescription::decode(sample).unwrap();
        assert_eq!(description.encode(), sample);
        assert_eq!(description.cluster.global_tables[0].write_region.as_deref(), Some("b"));
        assert_eq!(description.archiving, None);
        let later = [&[FORMAT_VERSION + 1], &sample[1..]].concat();
        assert!(RegionDescription::decode(&later).unwrap_err().contains("later release"));
    }
}
