//! Taking a region out of service and returning it.
//!
//! Pinned by the OpenAPI description.

use crate::body::{requests, responses};
use crate::types::{HandoverOutcome, RegionState, StrandedOutcome};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

requests!(FailRequest, EvacuateRequest, FailbackRequest, HandoverRequest, StrandedQuery);
responses!(RegionFailed, Evacuation, Failback, HandedOver, StrandedTables);

/// A write that reaches another region within this time has had only the ordinary replication lag.
const PROMPT_MS_MAX: u64 = 500;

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
    /// The region that receives the traffic. If absent, the node chooses one.
    pub target: Option<String>,
    /// Undo a drain that is in progress.
    #[serde(default)]
    pub abort: bool,
    /// Leave the tables that the target lacks in service, instead of refusing.
    #[serde(default)]
    pub keep_regional: bool,
    /// Proceed even if tables move between other regions without a proof, which can lose their latest updates.
    #[serde(default)]
    pub force: bool,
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
    /// Those of the warnings that say that updates may be lost. Absent after an abort.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub loss_warnings: Option<Vec<String>>,
}

impl Evacuation {
    /// The warnings that say that updates may be lost. If the node does not single them out, any warning may say that.
    pub fn loss_warnings(&self) -> &[String] {
        self.loss_warnings.as_ref().unwrap_or(&self.warnings)
    }

    /// A sentence that says whether writes can have been lost.
    pub fn fate_of_writes(&self) -> &'static str {
        if self.loss_warnings().is_empty() {
            "No write was lost."
        } else {
            "Its own writes are safe, but updates from other regions may have been overwritten."
        }
    }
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
    /// The tables whose write region was this region until a failover or an evacuation moved it. Move them to restore it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub displaced_tables: Vec<String>,
    /// The region needed no failback, and this is the outcome of its previous one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unchanged: bool,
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
    /// When the write reached another region.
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
    /// Omits the writes that arrived before this time, in ms since the Unix epoch.
    pub since_ms: Option<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct StrandedTables {
    /// The stranded writes by table name. Tables without stranded writes are omitted.
    pub tables: BTreeMap<String, StrandedSpan>,
}

impl StrandedTables {
    pub fn of(writes: Vec<StrandedWrite>) -> StrandedTables {
        let mut times: BTreeMap<String, Vec<WriteTimes>> = BTreeMap::new();
        for write in writes {
            let written_ms = write.written_ms();
            times
                .entry(write.table)
                .or_default()
                .push(WriteTimes { written_ms, found_ms: write.found_ms });
        }
        let tables = times.into_iter().map(|(table, times)| (table, StrandedSpan::of(&times)));
        StrandedTables { tables: tables.collect() }
    }
}

/// The number and the times of some stranded writes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct StrandedSpan {
    pub writes: u64,
    /// The times of their versions, since the Unix epoch.
    pub oldest_ms: Option<u64>,
    pub newest_ms: Option<u64>,
    /// The longest time that any of the writes took to reach another region.
    pub delay_ms_max: Option<u64>,
}

/// When a listed write was made, and when it reached another region.
#[derive(Debug, Clone, Copy)]
pub struct WriteTimes {
    pub written_ms: Option<u64>,
    pub found_ms: Option<u64>,
}

impl WriteTimes {
    fn delay_ms(self) -> Option<u64> {
        Some(self.found_ms?.saturating_sub(self.written_ms?))
    }
}

impl StrandedSpan {
    /// A region that has not yet learned of a failback also lists the first writes after it. They arrive promptly, so
    /// the times omit the prompt writes outside the period in which other writes were delayed.
    pub fn of(writes: &[WriteTimes]) -> StrandedSpan {
        let is_delayed = |write: &&WriteTimes| write.delay_ms().is_none_or(|ms| ms > PROMPT_MS_MAX);
        let delayed = || writes.iter().filter(is_delayed);
        let from_ms = delayed().map(|write| write.written_ms.unwrap_or(0)).min().unwrap_or(0);
        let until_ms = delayed().map(|write| write.found_ms.unwrap_or(u64::MAX)).max();
        let until_ms = until_ms.unwrap_or(u64::MAX);
        let counts = |write: &&WriteTimes| {
            is_delayed(write)
                || (write.found_ms >= Some(from_ms) && write.written_ms <= Some(until_ms))
        };
        let times_ms = || writes.iter().filter(counts).filter_map(|write| write.written_ms);
        StrandedSpan {
            writes: writes.len() as u64,
            oldest_ms: times_ms().min(),
            newest_ms: times_ms().max(),
            delay_ms_max: writes.iter().filter_map(|write| write.delay_ms()).max(),
        }
    }

    /// The RPO of a region that was lost at `lost_ms`. A region that routers have left can still replicate, so the RPO
    /// is capped at the longest replication delay of these writes.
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
