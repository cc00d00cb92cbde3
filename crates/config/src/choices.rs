//! The settings whose value is one of a few keywords.

use std::str::FromStr;
use std::time::Duration;

/// A storage engine that a node can keep its data in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EngineChoice {
    /// A log-structured merge tree on disk.
    Lsm,
    Sled,
    /// Keeps nothing on disk. Only `dev --in-memory` uses it.
    Memory,
}

impl EngineChoice {
    /// The name in files and flags.
    pub fn name(self) -> &'static str {
        match self {
            EngineChoice::Lsm => "lsm",
            EngineChoice::Sled => "sled",
            EngineChoice::Memory => "memory",
        }
    }
}

impl FromStr for EngineChoice {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "lsm" => Ok(EngineChoice::Lsm),
            "sled" => Ok(EngineChoice::Sled),
            _ => Err("must be lsm or sled".to_owned()),
        }
    }
}

/// Whether an operator or the cluster marks a silent region Lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailurePolicy {
    Manual,
    /// A majority of the other regions marks it Lost after `silence_ms`.
    Auto,
}

impl FromStr for FailurePolicy {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        match text {
            "manual" => Ok(FailurePolicy::Manual),
            "auto" => Ok(FailurePolicy::Auto),
            _ => Err(()),
        }
    }
}

/// How long a region that may have missed writes waits for a current region, unless `stale_wait_ms` is set.
pub const STALE_WAIT_DEFAULT: Duration = Duration::from_secs(10);

/// What a region that may have missed writes does if no reachable region is current.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StaleRegionPolicy {
    /// The region serves after a bounded wait, and reports that it may be stale.
    Serve,
    /// The region waits until the other regions return, or an operator marks them Lost.
    Wait,
}

impl FromStr for StaleRegionPolicy {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        match text {
            "serve" => Ok(StaleRegionPolicy::Serve),
            "wait" => Ok(StaleRegionPolicy::Wait),
            _ => Err(()),
        }
    }
}

/// The format of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogFormat {
    Text,
    /// One JSON object per line.
    Json,
}

impl FromStr for LogFormat {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        match text {
            "text" => Ok(LogFormat::Text),
            "json" => Ok(LogFormat::Json),
            _ => Err(()),
        }
    }
}
