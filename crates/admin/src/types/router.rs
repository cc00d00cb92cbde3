//! The part of a router's admin API that the tools use.
//!
//! Tested by `samples.rs`.

use crate::body::{requests, responses};
use serde::{Deserialize, Serialize};

requests!(ReturnRequest);
responses!(RouterStatus);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouterStatus {
    /// The region that takes the traffic.
    pub region: String,
    /// The router's region order. Before 0.4.0 it is the order of `regions`.
    pub group: Option<Vec<String>>,
    /// Absent before 0.3.0.
    pub moves: Option<Vec<TrafficMove>>,
    pub regions: Vec<RoutedRegion>,
    pub nodes: Vec<RoutedNode>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoutedRegion {
    pub name: String,
    pub current: bool,
    pub healthy: bool,
    /// It takes no traffic until its failback.
    pub abandoned: bool,
    #[serde(default)]
    pub slow_path: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoutedNode {
    pub endpoint: String,
    #[serde(default)]
    pub ejected: bool,
    #[serde(default)]
    pub slow_path: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrafficMove {
    pub from: String,
    pub to: String,
    pub reason: String,
    pub age_ms: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReturnRequest {
    pub region: String,
}
