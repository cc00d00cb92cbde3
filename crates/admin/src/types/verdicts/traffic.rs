//! The outcomes of the applications' own requests, as one router has counted them.
//!
//! Times count from the Unix epoch on the router's clock. They are derived from its monotonic clock, so their differences
//! are exact.

use crate::body::responses;
use serde::{Deserialize, Serialize};

responses!(RouterTraffic);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RouterTraffic {
    /// Identifies the router's process. It changes, and all counts start at zero, when the router restarts.
    pub process_id: String,
    pub started_ms: u64,
    pub now_ms: u64,
    /// The tables that have had requests, by name.
    pub tables: Vec<TableTraffic>,
    /// Why some requests for existing tables are not counted. Null if all are.
    pub incomplete_reason: Option<String>,
}

/// The counts of one table since the router started. A request for several tables counts for each.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TableTraffic {
    pub table: String,
    pub succeeded: u64,
    /// Errors that are not part of an interruption, such as failed conditions.
    pub application_errors: u64,
    /// The requests that failed in an interruption.
    pub failed: u64,
    /// When the newest request arrived.
    pub last_request_ms: u64,
    /// When the newest write succeeded.
    pub last_write_ms: Option<u64>,
    /// The newest interruptions, oldest first.
    pub interruptions: Vec<Interruption>,
    /// The end of the newest interruption that the router has dropped to bound its memory.
    pub interruptions_dropped_until_ms: Option<u64>,
}

/// A period, beginning with a move of traffic or a region's silence, in which requests for a table failed or waited.
///
/// One without an end and without failed requests means that no request has shown whether an application recovered.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Interruption {
    /// The region that became silent, or that the traffic left. Empty for a stall, which no region explains.
    pub region: String,
    pub began_ms: u64,
    /// When the first request succeeded that no relapse followed. Null while it lasts.
    pub ended_ms: Option<u64>,
    /// It is zero if requests only waited.
    pub failed: u64,
    /// When the newest of them failed. Null if requests only waited.
    pub last_failed_ms: Option<u64>,
    /// The code of the newest error, such as `AccessDeniedException`.
    pub error: Option<String>,
}
