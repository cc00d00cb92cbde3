//! Triggers, and the progress of triggers and Kinesis destinations.
//!
//! Pinned by the OpenAPI description.

use crate::body::{requests, responses};
use crate::open_enum::open_enum;
use serde::{Deserialize, Serialize};

requests!(CreateTriggerRequest, UpdateTriggerRequest, DeleteTriggerRequest);
responses!(Triggers, TriggerDescription);

/// The settings of a trigger. An absent setting takes its default on creation, and is unchanged by an update.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TriggerOptions {
    /// The name of a destination in the configuration of the nodes.
    pub destination: Option<String>,
    pub paused: Option<bool>,
    pub batch_size: Option<i64>,
    pub batch_window_s: Option<i64>,
    /// Event patterns in JSON, of which a record must match one.
    pub filters: Option<Vec<String>>,
    pub report_batch_item_failures: Option<bool>,
    pub bisect: Option<bool>,
    /// -1 is unlimited.
    pub max_retries: Option<i64>,
    /// -1 is unlimited.
    pub max_record_age_s: Option<i64>,
    /// The destination for discarded records; empty for none.
    pub on_failure: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct CreateTriggerRequest {
    pub name: String,
    pub table: String,
    /// Every region delivers the writes that originated in it. Otherwise the node's region delivers its whole stream.
    #[serde(default)]
    pub origin: bool,
    /// Begins with the oldest record of the stream.
    #[serde(default)]
    pub from_trim_horizon: bool,
    /// The table or its stream may be created later.
    #[serde(default)]
    pub allow_missing_stream: bool,
    pub options: TriggerOptions,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct UpdateTriggerRequest {
    pub name: String,
    pub options: TriggerOptions,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct DeleteTriggerRequest {
    pub name: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TriggerDescription {
    pub name: String,
    pub table: String,
    /// The region that delivers; null in origin mode.
    pub region: Option<String>,
    pub options: TriggerOptions,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Triggers {
    pub triggers: Vec<TriggerDescription>,
}

open_enum! {
    /// Other regions report a trigger as `Stopped` while they cannot reach any node of its region.
    pub enum TriggerState {
        Active = "Active",
        Paused = "Paused",
        Failing = "Failing",
        NoStream = "NoStream",
        NoTable = "NoTable",
        BadFilter = "BadFilter",
        Stopped = "Stopped",
    }
}

/// The progress of a trigger in one region, according to its checkpoints.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TriggerProgress {
    pub region: String,
    pub table: String,
    /// `kinesis` for the table's Kinesis destination.
    pub trigger: String,
    pub state: TriggerState,
    /// The age of the oldest undelivered change.
    pub lag_ms: u64,
    /// The number of undelivered changes, before filtering.
    pub backlog: u64,
    pub discarded: u64,
    pub last_discard_age_s: Option<u64>,
    pub error: Option<String>,
}

impl TriggerProgress {
    /// How long a discard is reported.
    pub const DISCARD_AGE_S_MAX: u64 = 3600;
}
