//! The background tasks of a node.
//!
//! Pinned by the OpenAPI description.

use crate::body::responses;
use serde::{Deserialize, Serialize};

responses!(Tasks);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Tasks {
    /// The failing tasks, with the longest-failing first.
    pub failing: Vec<FailingTask>,
    pub tasks: Vec<TaskCounts>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct FailingTask {
    pub node: u64,
    pub task: String,
    pub about: String,
    pub table: Option<String>,
    pub partition: Option<u64>,
    pub failures: u32,
    pub since_s: u64,
    pub error: String,
}

/// How many tasks of one name are in each state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TaskCounts {
    pub task: String,
    pub working: u64,
    pub waiting: u64,
    pub failing: u64,
    #[serde(default)]
    pub finished: u64,
    #[serde(default)]
    pub panics: u64,
    pub last_error_age_s: Option<u64>,
    pub last_error: Option<String>,
}
