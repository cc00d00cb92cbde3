//! Taking a region out of service and returning it.
//!
//! Tested by `samples.rs`.

use super::{HandoverOutcome, RegionState, StrandedOutcome};
use crate::body::{requests, responses};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

requests!(FailRequest, EvacuateRequest, FailbackRequest, HandoverRequest, StrandedQuery);
responses!(RegionFailed, Evacuation, Failback, HandedOver, StrandedTables);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct FailRequest {
    /// Refuse unless the region is at this epoch.
    pub override_epoch: Option<u64>,
    /// Recreate the global group if it has lost its majority.
    #[serde(default)]
    pub without_majority: bool,
    /// Proceed even if the region responds, or the region that would be reactivated in its place is not current.
    #[serde(default)]
    pub force: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RegionFailed {
    pub region: String,
    pub state: RegionState,
    pub epoch: u64,
    /// The region that became Active in its place, because no other served its tables.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reactivated: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct EvacuateRequest {
    /// Where the traffic goes. The node chooses if it is absent.
    pub target: Option<String>,
    /// Undo a drain that is in progress.
    #[serde(default)]
    pub abort: bool,
    /// Leave the tables that the target lacks in service, instead of refusing.
    #[serde(default)]
    pub keep_regional: bool,
}

/// A completed or an aborted evacuation.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Evacuation {
    pub region: String,
    pub state: RegionState,
    pub epoch: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub took_ms: Option<u64>,
    /// Absent after an abort.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub proof: Option<Vec<PartitionProof>>,
    /// The tables that the region still serves.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kept_tables: Option<Vec<String>>,
    /// The tables whose write region was moved to the target first. The failback lists them as `displaced_tables`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub moved_tables: Vec<String>,
    /// How the traffic returned after an abort.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub handover: Option<HandoverOutcome>,
    #[serde(default)]
    pub warnings: Vec<String>,
}

/// Shows that the other regions have all changes of a partition.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct PartitionProof {
    pub table: u64,
    pub table_name: Option<String>,
    pub partition: u64,
    /// The last position of its change log.
    pub frozen_at: Option<u64>,
    /// The position that each other region has acknowledged.
    pub acknowledged: BTreeMap<String, u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct FailbackRequest {
    /// Return the traffic even if the handover cannot be proven.
    #[serde(default)]
    pub force: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Failback {
    pub region: String,
    pub state: RegionState,
    pub epoch: u64,
    pub took_ms: u64,
    pub merged: u64,
    pub overwritten: u64,
    /// Repeating the call lists these writes again, until the region next leaves service.
    pub stranded: Vec<StrandedWrite>,
    /// The tables that were created while the region was away.
    #[serde(default)]
    pub made_meanwhile: Vec<String>,
    /// The tables whose write region was this region until a failover or an evacuation moved it. A move returns them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub displaced_tables: Vec<String>,
    /// The region needed no failback, and this is the outcome of its previous one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unchanged: bool,
    /// Absent before 0.4.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub handover: Option<HandoverOutcome>,
    #[serde(default)]
    pub warnings: Vec<String>,
}

/// A write that a region had acknowledged but not replicated when it failed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct StrandedWrite {
    pub table: String,
    /// In DynamoDB's JSON.
    pub key: Value,
    pub version: String,
    pub deleted: bool,
    pub outcome: StrandedOutcome,
    /// The version that the item had after the merge.
    pub kept: String,
    /// When it reached another region. Absent before 0.4.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub found_ms: Option<u64>,
}

impl StrandedWrite {
    /// The time of its version, since the Unix epoch.
    pub fn written_ms(&self) -> Option<u64> {
        self.version.split_once(':')?.0.parse().ok()
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct StrandedQuery {
    /// Omits the writes that arrived earlier, since the Unix epoch.
    pub since_ms: Option<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct StrandedTables {
    /// By name. Tables without stranded writes are omitted.
    pub tables: BTreeMap<String, StrandedSpan>,
}

/// The number and the times of some stranded writes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct StrandedSpan {
    pub writes: u64,
    /// The times of their versions, since the Unix epoch.
    pub oldest_ms: Option<u64>,
    pub newest_ms: Option<u64>,
    /// The longest time that one took to reach another region.
    pub delay_ms_max: Option<u64>,
}

impl StrandedSpan {
    pub fn add(&mut self, written_ms: Option<u64>, found_ms: Option<u64>) {
        self.writes += 1;
        self.oldest_ms = self.oldest_ms.into_iter().chain(written_ms).min();
        self.newest_ms = self.newest_ms.max(written_ms);
        let delay_ms = found_ms.zip(written_ms).map(|(found, at)| found.saturating_sub(at));
        self.delay_ms_max = self.delay_ms_max.max(delay_ms);
    }

    /// The RPO of a region that was lost at `lost_ms`. A region that routers have left can still replicate, and no
    /// write was at risk for longer than it travelled.
    pub fn rpo_ms(&self, lost_ms: u64) -> u64 {
        let newest_ms = self.newest_ms.map_or(lost_ms, |newest| newest.max(lost_ms));
        let span_ms = self.oldest_ms.map_or(0, |oldest| newest_ms.saturating_sub(oldest));
        span_ms.min(self.delay_ms_max.unwrap_or(u64::MAX))
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct HandoverRequest {
    /// The router's fencing token.
    pub token: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct HandedOver {
    pub region: String,
}
