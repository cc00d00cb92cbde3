//! Findings about tables that need an operator's action, and the calls that resolve them.

use crate::body::{requests, responses};
use crate::open_enum::open_enum;
use serde::{Deserialize, Serialize};

requests!(PromoteRequest, WaiveRequest);
responses!(Promoted, Waived);

open_enum! {
    pub enum TableFindingKind {
        PartialReplica = "PartialReplica",
        StalledDeletion = "StalledDeletion",
        SuspendedRpoLimit = "SuspendedRpoLimit",
        MissingPolicy = "MissingPolicy",
        MissingSettings = "MissingSettings",
        UncopiedSettings = "UncopiedSettings",
        MissingKey = "MissingKey",
        UnusedKey = "UnusedKey",
        IneffectiveDeny = "IneffectiveDeny",
        IneffectiveAllow = "IneffectiveAllow",
        DisplacedWriteRegion = "DisplacedWriteRegion",
        VersionsAhead = "VersionsAhead",
        IncompleteResults = "IncompleteResults",
    }
}

/// Something that one region's copy of a table lacks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TableFinding {
    pub region: String,
    pub table: String,
    pub kind: TableFindingKind,
    /// Descriptions of the affected settings or partitions. For `DisplacedWriteRegion`, the current write region.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub settings: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct PromoteRequest {
    pub table: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Promoted {
    pub table: String,
    /// The regions whose partial replicas now serve. Empty if the table had none.
    pub regions: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct WaiveRequest {
    pub table: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Waived {
    pub region: String,
    pub table: String,
    /// Descriptions of the settings that the replica no longer waits for.
    pub settings: Vec<String>,
}
