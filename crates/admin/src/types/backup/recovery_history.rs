//! The restore tests and outages that the cluster records automatically. Times count from the Unix epoch.

use crate::body::responses;
use serde::{Deserialize, Serialize};

responses!(RecoveryHistory);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RecoveryHistory {
    /// The restore tests of the node's region, oldest first.
    pub restore_tests: Vec<RestoreTest>,
    /// The end of the newest test that the region has dropped to bound its history.
    pub tests_dropped_until_ms: Option<u64>,
    /// For each region, the outage that its last failback ended or is ending.
    pub outages: Vec<RegionOutage>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RestoreTest {
    pub region: String,
    pub table: String,
    pub ended_ms: u64,
    pub restore_ms: u64,
    /// Null if it passed.
    pub error: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RegionOutage {
    pub region: String,
    /// When the region was marked Lost. Null if routers moved its traffic away but it was never marked Lost.
    pub lost_ms: Option<u64>,
    /// The end of its failback.
    pub returned_ms: Option<u64>,
}
