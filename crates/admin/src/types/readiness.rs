//! What would happen if a region were lost now.

use crate::open_enum::open_enum;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Readiness {
    pub regions: Vec<RegionReadiness>,
}

/// The consequences of losing one region.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RegionReadiness {
    pub region: String,
    /// Why the cluster is not ready for this loss, apart from what `tables` says.
    pub problems: Vec<String>,
    /// Every table of the cluster, by name.
    pub tables: Vec<TableOutlook>,
}

open_enum! {
    /// Whether a table would accept writes through the routers.
    pub enum Outlook {
        Unknown = "unknown",
        Unaffected = "unaffected",
        FailsOver = "fails_over",
        NeedsOperator = "needs_operator",
        Unavailable = "unavailable",
    }
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TableOutlook {
    pub table: String,
    pub outlook: Outlook,
    /// The region that would serve it.
    pub served_in: Option<String>,
    /// Why it would not be served without an operator.
    pub reason: Option<String>,
    /// What the operator would have to run.
    pub command: Option<String>,
}
