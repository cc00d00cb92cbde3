//! The settings that take one of a few words.

use std::str::FromStr;
use std::time::Duration;

/// A storage engine that a node can keep its data in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EngineChoice {
    /// A log-structured merge tree on disk.
    Lsm,
    Sled,
    /// Nothing on disk; `dev --in-memory` only.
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

/// Who marks a silent region Lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailurePolicy {
    Manual,
    /// A majority of the other regions, after the silence.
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

/// How long a region that has been away waits for a current one, unless `stale_wait_ms` is set.
pub const STALE_WAIT_DEFAULT: Duration = Duration::from_secs(10);

/// What a region that has been away does if no reachable region is current.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StaleRegionPolicy {
    /// It serves after a bounded wait, and reports that it may be stale.
    Serve,
    /// It waits until the other regions return, or an operator marks them Lost.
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

/// The form of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogFormat {
    Text,
    /// One JSON object a line.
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
