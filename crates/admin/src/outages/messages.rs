//! What routers post to the nodes so that the cluster can measure its outages.

use crate::body::{requests, responses};
use meridian_control::outages::Observation;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The most tables in one heartbeat.
pub const HEARTBEAT_TABLES_MAX: usize = 200;
/// The most tables in one observation.
pub const OBSERVED_TABLES_MAX: usize = 2_000;

requests!(RouterHeartbeat, PostedObservation);
responses!(HeardRouters);

/// Tells a node that a router is running, and which tables have traffic through it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RouterHeartbeat {
    pub process_id: String,
    /// The busiest application tables of the last minute, each with its successful requests in the last 3 s.
    pub tables: BTreeMap<String, u64>,
    /// Whether other tables may have had traffic too.
    pub is_partial: bool,
    /// Whether the response should list the other routers.
    pub wants_routers: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct HeardRouters {
    /// For how long the node has kept every heartbeat that it received.
    pub listening_ms: u64,
    pub routers: Vec<HeardRouter>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct HeardRouter {
    /// The time since the node received the heartbeat.
    pub silent_ms: u64,
    pub heartbeat: RouterHeartbeat,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct PostedObservation {
    /// The router's clock, to which the times of the observation refer.
    pub now_ms: u64,
    /// What the router has seen of one absence of a region. Its fields are internal.
    #[serde(default)]
    #[cfg_attr(test, schemars(with = "serde_json::Value"))]
    pub observation: Observation,
}
