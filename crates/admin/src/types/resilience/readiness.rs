//! What would happen if a region were lost now.
//!
//! Tested by `readiness/tests.rs`.

use crate::body::responses;
use crate::open_enum::open_enum;
use crate::types::{Measurement, TableAssessment, TableObjective};
use serde::{Deserialize, Serialize};

responses!(Readiness);

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Readiness {
    pub regions: Vec<RegionReadiness>,
    /// The present condition of every application table, by name.
    #[serde(default)]
    pub assessments: Vec<TableAssessment>,
}

/// The consequences of losing one region.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RegionReadiness {
    pub region: String,
    /// There is no problem, and no table prevents readiness.
    pub is_ready: bool,
    /// Why the cluster is not ready for this loss, apart from what `tables` says.
    pub problems: Vec<String>,
    /// Findings that fail only a strict check.
    pub concerns: Vec<String>,
    pub routers: Vec<RouterOutlook>,
    /// Every application table of the cluster, by name.
    pub tables: Vec<TableOutlook>,
    pub stopping: Vec<StoppingWork>,
    pub missing_protections: Vec<MissingProtection>,
    pub estimates: Vec<CapacityEstimate>,
}

impl RegionReadiness {
    /// Whether it is ready, and nothing else would stop, be lost or be less protected.
    pub fn is_strictly_ready(&self) -> bool {
        self.is_ready
            && self.concerns.is_empty()
            && self.missing_protections.is_empty()
            && self.stopping.iter().all(|work| work.continues_elsewhere)
            && self.tables.iter().all(TableOutlook::is_strictly_ready)
    }

    /// For a loss that passes the check, why it fails the strict one. A loss with a caveat is not shown in green.
    pub fn caveat(&self) -> Option<String> {
        if !self.is_ready || self.is_strictly_ready() {
            return None;
        }
        Some(match self.tables.iter().filter(|table| table.is_only_copy).count() {
            0 => "there are concerns".to_owned(),
            1 => "1 table has no second copy".to_owned(),
            count => format!("{count} tables have no second copy"),
        })
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RouterOutlook {
    /// Its admin URL.
    pub router: String,
    pub traffic_now: String,
    /// The region that would take the router's traffic. Null if there is none.
    pub traffic_then: Option<String>,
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

impl Outlook {
    /// The outlooks that a prediction has, from the best to the worst.
    pub const PREDICTED: [Outlook; 4] =
        [Outlook::Unaffected, Outlook::FailsOver, Outlook::NeedsOperator, Outlook::Unavailable];

    /// Whether the table would accept writes without an operator, if need be after an interruption.
    pub fn is_served(&self) -> bool {
        matches!(self, Outlook::Unaffected | Outlook::FailsOver)
    }
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TableOutlook {
    pub table: String,
    /// The worst outlook among the routers.
    pub outlook: Outlook,
    /// The region that would serve it.
    pub served_in: Option<String>,
    /// Why it would not be served without an operator.
    pub reason: Option<String>,
    /// What the operator would have to run.
    pub command: Option<String>,
    /// The routers through which it would not be served.
    pub failing_routers: Vec<String>,
    /// No other running region has all of its items.
    pub is_only_copy: bool,
    /// For the only copy, the age of the data in its newest backup in a vault.
    pub vault_copy_age_s: Option<u64>,
    /// The span of the writes that the region which would take over lacks. Null if it is unknown, or for the only copy.
    pub rpo_ms: Option<u64>,
    /// An upper bound on the number of those writes. It includes unacknowledged changes from other regions.
    pub writes_at_risk_max: Option<u64>,
    /// Its newest result in a drill or an outage in which it lost this region, or that missed its objective.
    pub last_measured: Option<Measurement>,
    pub objective: Option<TableObjective>,
    /// Why it would miss its objective although it is served.
    pub objective_missed: Option<String>,
    pub prevents_readiness: bool,
    /// Findings that fail only a strict check. The region's `concerns` repeat them.
    #[serde(default)]
    pub concerns: Vec<String>,
}

impl TableOutlook {
    /// Whether it would be served, keep a copy, and have no finding. Only such a table is shown in green.
    pub fn is_strictly_ready(&self) -> bool {
        self.outlook.is_served()
            && !self.is_only_copy
            && !self.prevents_readiness
            && self.concerns.is_empty()
    }
}

open_enum! {
    pub enum StoppingKind {
        Trigger = "trigger",
        Kinesis = "kinesis",
        Plan = "plan",
    }
}

/// A trigger, Kinesis destination or backup plan that would stop in the lost region.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct StoppingWork {
    pub kind: StoppingKind,
    pub name: String,
    pub tables: Vec<String>,
    /// Whether other regions take it over without an operator.
    pub continues_elsewhere: bool,
    pub consequence: String,
}

/// A protection that the lost region gives to tables whose replicas in a survivor lack it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct MissingProtection {
    /// The surviving region.
    pub region: String,
    pub protection: String,
    pub tables: Vec<String>,
}

open_enum! {
    pub enum CapacityResource {
        Cpu = "cpu",
        Disk = "disk",
        Throughput = "throughput",
    }
}

open_enum! {
    pub enum Headroom {
        Unknown = "unknown",
        Sufficient = "sufficient",
        Tight = "tight",
        Insufficient = "insufficient",
    }
}

/// An extrapolation from the load of the last minute, not a measurement.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct CapacityEstimate {
    /// The surviving region.
    pub region: String,
    pub resource: CapacityResource,
    pub headroom: Headroom,
    /// In cores, in bytes of one node for a day, or in capacity units per second.
    pub needed: Option<f64>,
    pub available: Option<f64>,
    pub summary: String,
}
