//! The control messages that compare replicas.
//!
//! Tested against samples by `messages/tests/control.rs`.

use meridian_base::hex;
use meridian_partition::read::Digest;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum ComparisonRequest {
    /// Replaces the sender's session. Its view is opened now, or at the session's marker.
    Open {
        partition: u64,
        session: u64,
        awaits_marker: bool,
    },
    /// Asks the leader to propose the session's marker.
    Mark {
        partition: u64,
        session: u64,
    },
    /// Hashes the next part of the session's view.
    Hash {
        session: u64,
    },
    /// Compares the items of a range whose versions are at or below `cutoff` with the sender's hash.
    Page {
        table: u64,
        start: Hex,
        end: Option<Hex>,
        cutoff: u64,
        hash: u64,
    },
    /// Asks the leader for the current digests of keys in one partition.
    Read {
        table: u64,
        keys: Vec<Hex>,
    },
    /// Asks the leader for an item as a repair.
    Fetch {
        table: u64,
        key: Hex,
    },
    /// Makes the receiver's comparisons of these tables, or of all, due now.
    Start {
        tables: Option<Vec<u64>>,
    },
    /// Like `Start`, but a repetition starts only the comparisons that the run still lacks.
    Run {
        run: u64,
        tables: Option<Vec<u64>>,
    },
    Summary {
        with_keys: bool,
    },
    /// Replaces the state of the receiver's replica with a snapshot from one of `sources`.
    Replace {
        partition: u64,
        sources: Vec<u64>,
    },
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum ComparisonResponse {
    Done,
    /// To `Open` without a marker: the log index of the view.
    Opened(u64),
    /// To `Hash`. The hash is present after the last step.
    Hashed {
        index: u64,
        hash: Option<u64>,
    },
    /// To `Page`: the exclusive end of the compared keys, and their digests unless the hashes are equal.
    Page {
        end: Option<Hex>,
        digests: Vec<ItemDigest>,
    },
    /// To `Read`, in the order of the keys.
    Digests(Vec<Option<ItemDigest>>),
    /// To `Fetch`: the encoded change, unless the item has been deleted.
    Repair(Option<Hex>),
    Summary(Summary),
    /// To `Run`: the comparisons that began after the receiver first heard of the run, and have completed.
    Compared(Vec<Subject>),
    /// To `Replace`: why the replica was left as it is.
    Refused(String),
}

/// Bytes that are sent as hexadecimal text.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Hex(pub Vec<u8>);

impl From<Hex> for String {
    fn from(bytes: Hex) -> String {
        hex::encode(&bytes.0)
    }
}

impl TryFrom<String> for Hex {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        hex::decode(&text).map(Hex).ok_or("the text is not hexadecimal")
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ItemDigest {
    pub key: Hex,
    /// The timestamp and the region, which are ordered as the version is.
    pub version: (u64, u32),
    /// `None` for a tombstone.
    pub hash: Option<u64>,
}

impl From<&Digest> for ItemDigest {
    fn from(Digest { key, version, hash }: &Digest) -> Self {
        ItemDigest {
            key: Hex(key.clone()),
            version: (version.hlc.0, version.region.to_u32()),
            hash: *hash,
        }
    }
}

/// What one comparison covers. It is also stored in `comparisons.json`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Subject {
    pub table: u64,
    pub partition: u64,
    /// The region with which the partition's items are compared; `None` compares its own replicas.
    pub region: Option<u16>,
}

/// What a comparison found. It is also stored in `comparisons.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Difference {
    /// The voters, grouped by equal hashes, with the largest group first.
    Replicas(Vec<Vec<u64>>),
    Items(ItemDifferences),
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ItemDifferences {
    /// Items that only the other region has.
    pub absent: u64,
    /// Items with the same version and other contents.
    pub diverged: u64,
    /// Outdated items that were replaced with the other region's.
    pub repaired: u64,
    /// Some of the keys that were not repaired.
    pub keys: Vec<Hex>,
}

impl Difference {
    pub fn is_repaired(&self) -> bool {
        matches!(self, Difference::Items(ItemDifferences { absent: 0, diverged: 0, .. }))
    }

    pub fn remove_keys(&mut self) {
        if let Difference::Items(items) = self {
            items.keys.clear();
        }
    }
}

/// The state of the comparisons that one node coordinates.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    pub scheduled: u64,
    /// The comparisons that have completed at least once.
    pub completed: u64,
    /// The comparisons that an operator has requested and that have not completed since.
    pub pending: u64,
    pub overdue: u64,
    /// The error of a comparison whose last attempt failed.
    pub failure: Option<(Subject, String)>,
    pub differences: Vec<(Subject, Difference)>,
    /// The results that the node knows for the whole region.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shared: Vec<(Subject, SharedResult)>,
}

/// The last result of a comparison that has had an unrepaired difference. It is also stored in `comparisons.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedResult {
    /// Increases whenever a coordinator changes the result.
    pub version: u64,
    /// The difference without its keys; `None` once it is gone.
    pub difference: Option<Difference>,
}
