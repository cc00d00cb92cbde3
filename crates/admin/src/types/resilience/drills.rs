//! The lease that a drill holds while it runs.

use crate::body::{requests, responses};
use meridian_control::drills::lease::Claims;
use serde::{Deserialize, Serialize};

requests!(AcquireLeaseRequest, RenewLeaseRequest, ReleaseLeaseRequest, FaultLease);
responses!(DrillLease);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct DrillLease {
    /// Always true. The drills of release 0.6.0 require it.
    pub is_supported: bool,
    /// Whether the request has acquired, renewed or released the lease.
    pub is_granted: bool,
    pub holder: Option<LeaseHolder>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct LeaseHolder {
    pub id: String,
    pub scenario: String,
    pub duration_ms: u64,
    /// Increases with each renewal.
    pub revision: u64,
    /// The lease is revoked, and the cluster is undoing the drill.
    pub is_undoing: bool,
    /// The regions that the drill disrupts or is about to disrupt.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub disrupted_regions: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct AcquireLeaseRequest {
    /// `drill-` and 16 hexadecimal digits. An undo deletes the tables named `ID` and `ID-*`.
    pub id: String,
    pub scenario: String,
    #[serde(default)]
    pub is_unattended: bool,
    /// From 1 s to 1 h.
    pub duration_ms: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RenewLeaseRequest {
    pub id: String,
    /// The journal replaces the stored journal only if this version is higher.
    #[serde(default)]
    pub version: u64,
    /// The drill's claims on regions and write regions, if they have changed.
    #[cfg_attr(test, schemars(with = "Option<serde_json::Map<String, serde_json::Value>>"))]
    pub journal: Option<Claims>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ReleaseLeaseRequest {
    pub id: String,
    /// Some changes have not been undone, so the cluster continues the undo.
    #[serde(default)]
    pub is_incomplete: bool,
    /// The caller has cleaned up after the drill, whose run the cluster records as undone.
    #[serde(default)]
    pub was_killed: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct FaultLease {
    /// The id of a drill, with which the ids of its faults begin.
    pub drill: String,
    /// The drill's faults end after this time, unless the call is repeated or they reach their deadlines first.
    pub duration_ms: u64,
}
