//! The recent requests of a node's clients: latency by table, slow requests and hot keys.

use crate::body::{requests, responses};
use serde::{Deserialize, Serialize};
use serde_json::Value;

requests!(HotKeysQuery);
responses!(Top, HotKeys);

/// The item requests that one node has received recently.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Top {
    pub node: u64,
    pub region: String,
    /// The time that `tables` covers: 30 to 60 seconds, or less after a start.
    pub window_ms: u64,
    pub tables: Vec<TableRequests>,
    /// The latest 100 slow requests, newest first.
    pub slow_requests: Vec<SlowRequest>,
    /// The tables and indexes that have Contributor Insights enabled.
    pub insights: Vec<InsightsSubject>,
}

/// The reads or the writes of a table. A batch or transaction counts for its first table.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TableRequests {
    pub table: String,
    pub is_write: bool,
    pub requests: u64,
    /// The number of requests in which a throughput limit or admission control refused any item.
    pub throttled: u64,
    /// The number of requests that failed with a server error.
    pub failed: u64,
    /// The buckets that are not empty, in ascending order.
    pub latencies: Vec<LatencyBucket>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct LatencyBucket {
    pub upto_us: u64,
    pub requests: u64,
}

/// A request that took at least `slow_request_ms`. The phases are those of its slowest call to a partition.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct SlowRequest {
    /// When it ended, in ms since the Unix epoch.
    pub at_ms: u64,
    pub request_id: String,
    pub operation: String,
    pub table: String,
    pub partition: Option<u64>,
    /// The node that received it.
    pub node: u64,
    /// The node that served the slowest call: the partition's leader, except for an eventually consistent read.
    pub served_by: Option<u64>,
    pub total_ms: f64,
    pub queued_ms: f64,
    pub forwarded_ms: f64,
    pub raft_ms: f64,
    pub disk_ms: f64,
    pub error: Option<String>,
    pub trace_id: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct InsightsSubject {
    pub table: String,
    pub index: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct HotKeysQuery {
    /// A global index of the table.
    pub index: Option<String>,
}

/// The keys that one node's clients have used most.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct HotKeys {
    pub region: String,
    pub window_ms: u64,
    pub keys: Vec<HotKey>,
}

/// The counts are lower bounds, and too low by at most 0.4 % of all accesses.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct HotKey {
    /// In DynamoDB's JSON. Without the sort key, it counts all items of the partition key, and its queries.
    pub key: Value,
    /// Always 0 in the mode THROTTLED_KEYS.
    pub accesses: u64,
    pub throttled: u64,
}
