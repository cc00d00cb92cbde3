//! Reads the token log: the token records of a partition, in the order in which it stored them.
//!
//! # Invariants
//!
//! - A record is logged at or before the position of every change that depends on the write it describes.
//!
//! Tested by `transact/tests/token_records.rs`.

use crate::transact::TokenRecord;
use crate::{PartitionError, ReadLimits, layout};
use meridian_base::Position;
use meridian_base::codec::DecodeError;
use meridian_storage::{Control, Engine, Range};
use std::ops::Bound;

/// Consecutive entries of the token log.
pub struct TokenPage {
    pub entries: Vec<(Position, TokenRecord)>,
    /// What remains to be read, if a limit was reached.
    pub rest: Option<Range>,
}

/// Reads the beginning of a range of [`layout::token_log`].
pub fn read_token_log(
    engine: &dyn Engine,
    range: Range,
    limits: ReadLimits,
) -> Result<TokenPage, PartitionError> {
    let mut entries = Vec::new();
    let mut bytes = 0usize;
    let mut last = None;
    let mut scan_error = None;
    engine.scan(range.clone(), &mut |key, value| {
        let position = layout::token_log_position(key).ok_or(DecodeError::Short);
        match position.and_then(|position| Ok((position, TokenRecord::decode(value)?))) {
            Ok(entry) => entries.push(entry),
            Err(source) => {
                scan_error = Some(source);
                return Control::Break(());
            }
        }
        bytes = bytes.saturating_add(value.len());
        if entries.len() < limits.records && bytes < limits.bytes {
            return Control::Continue(());
        }
        last = Some(key.to_vec());
        Control::Break(())
    })?;
    if let Some(source) = scan_error {
        return Err(PartitionError::Corrupt { what: "token record", source });
    }
    let rest = last.map(|key| Range { start: Bound::Excluded(key), ..range });
    Ok(TokenPage { entries, rest })
}
