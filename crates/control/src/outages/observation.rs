//! What one router has seen of one absence of a region.

use crate::stored::is_default;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A router sends the whole observation whenever it changes. It uses its own clock, and the receiving node converts the
/// times.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Observation {
    /// The process id of the router, a dash, and a number.
    pub id: String,
    /// Increases with every change.
    pub version: u64,
    pub region: String,
    /// The values in the region's record when the absence began.
    pub incarnation: u64,
    pub restored_ms: u64,
    /// When the region last responded, or when the router learned that it is out of service.
    pub began_ms: u64,
    /// When the router could use the region again.
    pub ended_ms: Option<u64>,
    /// Why the router abandoned the region, if it did.
    pub departure: Option<String>,
    /// The router started during the absence, and so missed its beginning.
    #[serde(skip_serializing_if = "is_default")]
    pub is_late: bool,
    /// The router has established which other routers stopped reporting when the absence began.
    pub is_settled: bool,
    /// The process ids of the routers with traffic that stopped reporting when the absence began.
    #[serde(skip_serializing_if = "is_default")]
    pub lost_routers: BTreeSet<String>,
    /// Why tables that had traffic may be missing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub incomplete_reason: Option<String>,
    pub tables: BTreeMap<String, Impact>,
}

/// What the absence did to the requests for one table.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Impact {
    pub had_copy: bool,
    /// `None` if no request has shown whether the table is served.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub downtime: Option<Downtime>,
    #[serde(skip_serializing_if = "is_default")]
    pub failed: u64,
    /// The table had traffic through a router that stopped reporting, or may have had.
    #[serde(skip_serializing_if = "is_default")]
    pub has_lost_router: bool,
    /// The time from that router's last report until this router served its clients.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub takeover_ms: Option<u64>,
    /// The downtime during the return of the region. `None` if no request has shown it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failback: Option<Downtime>,
}

/// The longest interruption of a table. It is zero for a table that was served throughout.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Downtime {
    pub ms: u64,
    /// An interruption has not ended.
    #[serde(skip_serializing_if = "is_default")]
    pub is_open: bool,
}

impl Observation {
    pub fn process_id(&self) -> &str {
        self.id.rsplit_once('-').map_or(self.id.as_str(), |parts| parts.0)
    }

    /// Converts the times from a clock that shows `from_ms` to one that shows `to_ms` at the same moment.
    pub fn convert_times(&mut self, from_ms: u64, to_ms: u64) {
        let convert = |at_ms: u64| to_ms.saturating_sub(from_ms.saturating_sub(at_ms));
        self.ended_ms = self.ended_ms.map(convert);
        self.began_ms = convert(self.began_ms);
    }
}

impl Impact {
    /// Increases with the harm to the table.
    pub fn severity(&self) -> u64 {
        match self.downtime {
            Some(Downtime { is_open: true, .. }) => u64::MAX,
            downtime => downtime.map(|it| it.ms).max(self.takeover_ms).unwrap_or(0),
        }
    }
}
