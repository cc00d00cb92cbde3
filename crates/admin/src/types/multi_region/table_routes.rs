//! The regions that serve the writes and reads of individual global tables.

use crate::body::{requests, responses};
use serde::{Deserialize, Serialize};

requests!(MoveRequest, ShareReadsRequest);
responses!(TablesMoved, ReadsShared);

/// A global table that has a write region or a read share, or is being moved.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TableRoute {
    pub table: String,
    /// The only region that serves writes and strong reads. Null if every region does.
    pub write_region: Option<String>,
    /// Whether a move of the write region is holding writes and strong reads.
    pub is_moving: bool,
    /// The fencing token of requests that are sent to the write region.
    pub epoch: u64,
    pub read_share: Option<ReadShare>,
}

/// The part of a table's eventually consistent reads that routers send to a region.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ReadShare {
    pub region: String,
    /// From 1 to 100.
    pub percent: u8,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[cfg_attr(test, schemars(extend("required" = ["tables", "write_region"])))]
pub struct MoveRequest {
    /// The tables to move. Either all of them move, or none does.
    pub tables: Vec<String>,
    /// Must be present. Null lets every region write again.
    pub write_region: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TablesMoved {
    pub tables: Vec<String>,
    pub write_region: Option<String>,
    /// How long the move held writes. Null if the tables were already there.
    pub took_ms: Option<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[cfg_attr(test, schemars(extend("required" = ["tables", "read_share"])))]
pub struct ShareReadsRequest {
    pub tables: Vec<String>,
    /// Must be present. Null removes the share.
    pub read_share: Option<ReadShare>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ReadsShared {
    pub tables: Vec<String>,
    pub read_share: Option<ReadShare>,
}
