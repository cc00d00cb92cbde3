//! The contents of replicas, for comparing them.
//!
//! Pinned by the OpenAPI description.

use crate::body::{requests, responses};
use serde::{Deserialize, Serialize};
use serde_json::Value;

requests!(DigestQuery, PageQuery);
responses!(Vec<Digest>, ItemPage, EntryPage);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct DigestQuery {
    /// Every partition if absent.
    pub partition: Option<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Digest {
    pub partition: u64,
    pub node: u64,
    /// Digests are comparable only at the same log index.
    pub applied: u64,
    pub hash: String,
    pub items: u64,
    pub index_differences: Vec<IndexDifference>,
}

/// How many entries of a local index differ from the items.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct IndexDifference {
    pub index: String,
    pub missing: u64,
    pub stale: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct PageQuery {
    pub partition: u64,
    /// The `next` of the previous page.
    pub after: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ItemPage {
    pub partition: u64,
    pub node: u64,
    pub items: Vec<VersionedItem>,
    /// Null on the last page.
    pub next: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct VersionedItem {
    /// In DynamoDB's JSON.
    pub key: Value,
    /// In DynamoDB's JSON; empty for a tombstone.
    pub item: Value,
    pub version: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct EntryPage {
    pub partition: u64,
    pub entries: Vec<IndexEntry>,
    /// Null on the last page.
    pub next: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct IndexEntry {
    /// The encoded key, in hexadecimal.
    pub key: String,
    /// The hash of the projected attributes.
    pub hash: String,
}
