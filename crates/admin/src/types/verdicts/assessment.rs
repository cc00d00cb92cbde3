//! The assessment of a table, which the status, readiness, the table list, drills, the report and the console display.

use crate::open_enum::open_enum;
use crate::types::Figure;
use serde::{Deserialize, Serialize};

open_enum! {
    /// Only `protected` is shown in green. A table with `single_copy` serves, but would not survive the loss of its region.
    pub enum TableCondition {
        Unknown = "unknown",
        Down = "down",
        AtRisk = "at_risk",
        SingleCopy = "single_copy",
        Protected = "protected",
    }
}

impl TableCondition {
    /// Sorts the most urgent condition first.
    pub fn urgency_rank(&self) -> u8 {
        match self {
            TableCondition::Down => 0,
            TableCondition::AtRisk => 1,
            TableCondition::Unknown | TableCondition::Other(_) => 2,
            TableCondition::SingleCopy => 3,
            TableCondition::Protected => 4,
        }
    }
}

open_enum! {
    pub enum CopyCondition {
        Unknown = "unknown",
        Unreachable = "unreachable",
        Incomplete = "incomplete",
        Behind = "behind",
        Current = "current",
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TableAssessment {
    pub table: String,
    pub condition: TableCondition,
    /// The regions that have the table, including those that do not respond.
    pub copies: Vec<TableCopy>,
    /// The regions that commit the writes which clients send through the routers. Empty if the table is down.
    pub served_in: Vec<String>,
    /// Why the table is down, or what could be lost. Null if it is protected.
    pub risk: Option<String>,
    /// What protects the table, such as point-in-time recovery in a region.
    pub protections: Vec<String>,
    /// The one thing that an operator should do next.
    pub next_step: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TableCopy {
    pub region: String,
    pub condition: CopyCondition,
    /// The span of the writes that it lacks.
    pub lag_ms: Figure,
}
