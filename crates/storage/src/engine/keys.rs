//! How the caller's keys and internal keys share a library's single tree.
//!
//! The caller's keys are prefixed with the byte 1, and internal keys with 0.

use super::{Batch, Op, Range};
use crate::StorageError;
use std::ops::Bound;

/// The maximum length of a key, which the tree stores in 16 bits.
pub const KEY_BYTES_MAX: usize = 60_000;

/// The internal key that holds the number of the last persist.
pub(super) const PERSISTED: &[u8] = &[0, b'p'];

const CALLER_PREFIX: u8 = 1;

/// The stored form of a caller's key.
pub(super) fn stored_key(key: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(key.len() + 1);
    out.push(CALLER_PREFIX);
    out.extend_from_slice(key);
    out
}

/// Extracts the caller's key from a stored key. Returns `None` for an internal key.
pub(super) fn caller_key(stored: &[u8]) -> Option<&[u8]> {
    stored.split_first().filter(|(first, _)| **first == CALLER_PREFIX).map(|(_, key)| key)
}

/// The stored form of a caller's range, which excludes all internal keys.
pub(super) fn stored_range(range: &Range) -> Range {
    let start = match &range.start {
        Bound::Included(key) => Bound::Included(stored_key(key)),
        Bound::Excluded(key) => Bound::Excluded(stored_key(key)),
        Bound::Unbounded => Bound::Included(vec![CALLER_PREFIX]),
    };
    let end = match &range.end {
        Bound::Included(key) => Bound::Included(stored_key(key)),
        Bound::Excluded(key) => Bound::Excluded(stored_key(key)),
        Bound::Unbounded => Bound::Excluded(vec![CALLER_PREFIX + 1]),
    };
    Range { start, end, reverse: range.reverse }
}

/// Refuses a batch with a key that is too long.
pub(super) fn check(batch: &Batch) -> Result<(), StorageError> {
    let key = |op: &Op| match op {
        Op::Put(key, _) | Op::Delete(key) => key.len(),
    };
    match batch.ops.iter().map(key).max() {
        Some(bytes) if bytes > KEY_BYTES_MAX => {
            Err(StorageError::TooLarge { bytes, limit: KEY_BYTES_MAX })
        }
        Some(_) | None => Ok(()),
    }
}
