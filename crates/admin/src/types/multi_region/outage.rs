//! What has stopped because a region is silent, as `/admin/status` reports it.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct UnavailableTable {
    pub table: String,
    /// The regions in which the responding node cannot reach any node.
    pub silent_regions: Vec<String>,
    /// Whether the table accepts writes again once those regions are marked Lost.
    pub resumes_if_lost: bool,
    /// The region that is reactivated if those regions are marked Lost, because no other region serves their tables.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub standby: Option<String>,
    /// The time until the table reaches its RPO limit. Set only while it still accepts writes.
    pub stops_in_ms: Option<u64>,
}

/// A backup plan in a region in which the responding node cannot reach any node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct StoppedPlan {
    pub plan: String,
    pub region: String,
    /// The global tables that are not backed up until the region is marked Lost. The region's other tables are unknown.
    pub global_tables: Vec<String>,
}
