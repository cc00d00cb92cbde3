//! The faults without a deadline. The others are in [`crate::fault`].
//!
//! Pinned by the OpenAPI description.

use crate::body::{requests, responses};
use serde::{Deserialize, Serialize};

requests!(BlackholeRequest, UntimedFaults);
responses!(Blackhole);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct BlackholeRequest {
    pub on: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Blackhole {
    pub blackhole: bool,
}

/// An absent field leaves its fault unchanged.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct UntimedFaults {
    pub clock_ahead_ms: Option<i64>,
    pub disk_full: Option<bool>,
}
