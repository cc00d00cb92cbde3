//! What has stopped because a region is silent, as `/admin/status` reports it.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct UnavailableTable {
    pub table: String,
    /// The regions of which the reporter hears no node.
    pub silent_regions: Vec<String>,
    /// Whether it accepts writes again once those regions are marked Lost.
    pub resumes_if_lost: bool,
    /// The region that marking them Lost would reactivate, because no other serves their tables.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub standby: Option<String>,
    /// Set while it still accepts writes: the time until it reaches its RPO limit.
    pub stops_in_ms: Option<u64>,
}

/// A backup plan in a region of which the reporter hears no node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct StoppedPlan {
    pub plan: String,
    pub region: String,
    /// The global tables that no other region backs up until that one is marked Lost. Its other tables are not known.
    pub global_tables: Vec<String>,
}
