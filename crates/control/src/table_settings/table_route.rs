//! Where the requests of an asynchronously replicated table are served.

use crate::table_settings::rpo_limit::RpoLimit;
use serde::{Deserialize, Serialize};

/// Which region serves a table's writes and strong reads.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct WriteRegion {
    /// The write region; `None` if every region serves writes and strong reads. During a move, this is the value that a
    /// cancellation restores.
    pub region: Option<String>,
    /// Whether a move is in progress, during which no region serves writes or strong reads.
    pub is_moving: bool,
    /// The revision at which the latest move began, a successor was named or a replica became complete; 0 before any of
    /// these. An epoch has only one outcome, so it serves as the fencing token of forwarded requests.
    pub epoch: u64,
}

impl WriteRegion {
    pub fn is_unused(&self) -> bool {
        self.epoch == 0
    }

    pub fn is(&self, region: &str) -> bool {
        self.region.as_deref() == Some(region)
    }

    /// Whether a region serves a request that carries `token`, or none. A request that was sent to the write region
    /// must not be served in a later epoch, in which its sender's other requests go elsewhere.
    pub fn admits(&self, region: &str, token: Option<u64>) -> bool {
        !self.is_moving
            && (self.region.is_none() || self.is(region))
            && token.is_none_or(|token| token == self.epoch)
    }
}

/// The route that a table retains while it has one replica. It is restored when a second replica is added.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RetainedRoute {
    pub rpo_limit: Option<RpoLimit>,
    /// Whether the table had a write region. If so, the remaining region becomes the write region.
    pub has_write_region: bool,
}

impl RetainedRoute {
    pub fn is_empty(&self) -> bool {
        *self == RetainedRoute::default()
    }
}

/// The part of a table's eventually consistent reads that routers send to a region.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadShare {
    pub region: String,
    pub percent: u8,
}

/// Why the global group refuses to change a route.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum RouteRefusal {
    #[error("there is no global table {table}; a table becomes global with its first replica")]
    NotGlobal { table: String },
    #[error("table {table} is strongly consistent, so every region serves it without conflicts")]
    Strong { table: String },
    #[error("table {table} has no Active replica in {region}; add one with UpdateTable first")]
    NoReplica { table: String, region: String },
    #[error("{region} is not an Active region; see `meridian admin regions`")]
    NotActive { region: String },
    #[error("table {table} is being moved; see `meridian admin operations`")]
    Moving { table: String },
    #[error("{region} is the write region of table {table}; run `meridian admin table move` first")]
    IsWriteRegion { table: String, region: String },
    #[error("a read share must be from 1 to 100 percent")]
    Percent,
}
