//! The bodies of the calls about background comparisons.

use crate::body::{requests, responses};
use serde::{Deserialize, Serialize};
use serde_json::Value;

requests!(ComparisonsQuery, StartComparisonsRequest, ReplaceReplicaRequest);
responses!(Comparisons, ComparisonsStarted, ReplicaReplaced);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ComparisonsQuery {
    /// Also list keys of differing items, which requires the operate permission.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keys: bool,
}

/// The last results of the comparisons. Each node contributes at most 100 differences.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Comparisons {
    pub regions: Vec<ComparisonProgress>,
    pub differing_replicas: Vec<DifferingReplicas>,
    pub differing_items: Vec<DifferingItems>,
}

/// Each partition has one comparison of its replicas, and one with each other region of a global table.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ComparisonProgress {
    pub region: String,
    pub scheduled: u64,
    /// The number of comparisons that have completed at least once.
    pub completed: u64,
    /// The number of comparisons that an operator has started and that have not completed since.
    pub pending: u64,
    /// The number of comparisons that are late by more than the interval.
    pub overdue: u64,
    /// The nodes whose comparisons are missing from this response.
    pub silent_nodes: Vec<u64>,
    /// The error of a comparison that is being retried.
    pub last_error: Option<String>,
}

/// A partition whose replicas differ at the same log index.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct DifferingReplicas {
    /// The region that compared the replicas. Every region of a strong table compares them.
    pub region: String,
    pub table: String,
    pub partition: u64,
    /// The nodes whose replicas are equal, if they form a majority.
    pub majority: Vec<u64>,
    /// All other nodes.
    pub minority: Vec<u64>,
}

/// The items of a partition that differ from another region's. Counting stops at about 1,000.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct DifferingItems {
    pub region: String,
    pub table: String,
    pub partition: u64,
    pub other_region: String,
    /// Items that only the other region has.
    pub absent: u64,
    /// Items that have the same version but different contents.
    pub diverged: u64,
    /// Outdated items that were replaced with the other region's.
    pub repaired: u64,
    /// Up to 20 keys of absent and diverged items, if requested. They are not kept across restarts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub keys: Vec<Value>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct StartComparisonsRequest {
    /// All tables if absent.
    pub table: Option<String>,
    /// A random number that identifies a run. Repeating the call with it starts only the comparisons that the run still
    /// lacks, such as those of partitions that have split or moved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ComparisonsStarted {
    /// The number of comparisons that the run still lacks. Absent without `run`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remaining: Option<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ReplaceReplicaRequest {
    pub partition: u64,
    /// The node whose replica is overwritten.
    pub node: u64,
    /// The node to copy from; one of the majority if absent.
    pub from: Option<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ReplicaReplaced {
    pub table: String,
    pub partition: u64,
    pub node: u64,
}

impl DifferingReplicas {
    pub fn nodes(&self) -> impl Iterator<Item = u64> {
        self.majority.iter().chain(&self.minority).copied()
    }
}

impl DifferingItems {
    pub fn unrepaired(&self) -> u64 {
        self.absent + self.diverged
    }
}
