//! Removes expired token records, on the leader of their partition.

use crate::recovery_error::RecoveryError;
use meridian_base::Position;
use meridian_partition::transact::Transact;
use meridian_partition::{ReadLimits, layout, read_token_log};
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_runtime as rt;
use std::sync::Arc;

/// How many records one step removes.
const STEP: ReadLimits = ReadLimits { records: 1_000, bytes: 256 * 1024 };

/// What remains in the token log after a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Remaining {
    Nothing,
    Unexpired,
    /// There may be more expired records.
    Backlog,
}

#[derive(Default)]
pub struct TokenExpiry {
    /// The token log has no records up to this position. Starting after it avoids scanning the
    /// engine's tombstones.
    after: Position,
}

impl TokenExpiry {
    /// Removes the expired records at the beginning of the token log.
    pub async fn step(
        &mut self,
        hosted: &HostedPartition,
        now_ms: u64,
    ) -> Result<Remaining, RecoveryError> {
        let engine = Arc::clone(&hosted.engine);
        let range = layout::token_log(hosted.spec.partition, self.after, Position(u64::MAX));
        let page = rt::blocking(move || read_token_log(engine.as_ref(), range, STEP)).await?;
        let read = page.entries.len();
        let expired = page.entries.into_iter().take_while(|(_, record)| record.is_expired(now_ms));
        let expired: Vec<_> = expired.collect();
        if let Some((first, _)) = expired.first() {
            // The scan start advances only here, because this read proves that all earlier records
            // were removed.
            self.after = Position(first.0.saturating_sub(1));
        }
        let remaining = match expired.len() {
            _ if read == 0 => Remaining::Nothing,
            count if count == read && page.rest.is_some() => Remaining::Backlog,
            _ => Remaining::Unexpired,
        };
        if !expired.is_empty() {
            hosted.transact(Transact::DropTokenRecords(expired)).await?;
        }
        Ok(remaining)
    }
}
