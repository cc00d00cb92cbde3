//! Recovery objectives, by which drills, the monitor and readiness judge tables.

use crate::body::{requests, responses};
use meridian_control::global::GlobalState;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

requests!(Objective, RemoveObjectiveRequest);
responses!(Objectives);

/// Unknown fields are refused, because a misspelled limit would never be missed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Objective {
    pub name: String,
    /// Patterns of table names, in which `*` stands for any characters.
    #[serde(default)]
    pub tables: Vec<String>,
    /// A table is also selected if it has all of these tags. The values are patterns.
    #[serde(default)]
    pub tags: BTreeMap<String, String>,
    /// Patterns of names that are never selected.
    #[serde(default)]
    pub exclude: Vec<String>,
    pub rto_ms_max: Option<u64>,
    pub rpo_ms_max: Option<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RemoveObjectiveRequest {
    pub name: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Objectives {
    pub objectives: Vec<Objective>,
    /// The selected tables of the node's region, by name.
    pub tables: BTreeMap<String, TableObjective>,
    /// The selectors that select no table of the node's region.
    #[serde(default)]
    pub unmatched: Vec<UnmatchedSelector>,
    /// The revision of the node's global state. The response with the higher revision is more recent.
    #[serde(default)]
    pub revision: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct UnmatchedSelector {
    pub objective: String,
    /// An entry of `tables`, or the tags.
    pub selector: String,
}

/// The strictest limits of the objectives that select a table.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TableObjective {
    pub rto_ms_max: Option<u64>,
    pub rpo_ms_max: Option<u64>,
}

impl Objective {
    /// The stored objectives, in the form in which they can be set again.
    pub fn all_of(global: &GlobalState) -> Vec<Objective> {
        let objectives = global.objectives().iter().map(|(name, it)| Objective {
            name: name.clone(),
            tables: it.tables.clone(),
            tags: it.tags.clone(),
            exclude: it.exclude.clone(),
            rto_ms_max: it.rto_ms_max,
            rpo_ms_max: it.rpo_ms_max,
        });
        objectives.collect()
    }
}

impl TableObjective {
    pub fn strictest(self, other: Self) -> Self {
        let minimum = |one: Option<u64>, other| one.into_iter().chain(other).min();
        TableObjective {
            rto_ms_max: minimum(self.rto_ms_max, other.rto_ms_max),
            rpo_ms_max: minimum(self.rpo_ms_max, other.rpo_ms_max),
        }
    }
}
