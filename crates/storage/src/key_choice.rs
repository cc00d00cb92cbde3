//! Selects the rows and log entries that are encrypted with a data key other than the cipher's
//! default.

use std::collections::BTreeMap;

/// The length of the prefix that all engine keys of one table or partition share.
pub(crate) const PREFIX_BYTES: usize = 9;

pub(crate) fn prefix_of(key: &[u8]) -> &[u8] {
    key.get(..PREFIX_BYTES).unwrap_or(key)
}

/// The numbers of the chosen data keys. Data that is not listed here uses the cipher's default key.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeyChoice {
    /// For rows of the engine, by the first nine bytes of their keys.
    pub by_prefix: BTreeMap<Vec<u8>, u32>,
    /// For log entries and snapshots, by their group.
    pub groups: BTreeMap<u64, u32>,
    /// Whether the node has chosen the keys, after which data with another key is rewritten.
    /// Until then the maps hold the keys that the log and the engine found in their files, so that
    /// compaction keeps each row's key.
    pub is_decided: bool,
}
