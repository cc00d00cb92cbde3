//! Removes expired token records, on the leader of their partition.

use meridian_base::Position;
use meridian_partition::transact::Transact;
use meridian_partition::{ReadLimits, layout, read_token_log};
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_runtime as rt;
use std::sync::Arc;

/// How many records one step removes.
const STEP: ReadLimits = ReadLimits { records: 1_000, bytes: 256 * 1024 };

/// What a step left in the token log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Remaining {
    Nothing,
    Unexpired,
    /// There may be more expired records.
    Backlog,
}

#[derive(Default)]
pub struct TokenExpiry {
    /// The log is empty up to here. Starting after it avoids scanning the engine's deletion markers.
    after: Position,
}

impl TokenExpiry {
    /// Removes the expired records at the beginning of the token log.
    pub async fn step(
        &mut self,
        hosted: &HostedPartition,
        now_ms: u64,
    ) -> Result<Remaining, String> {
        let engine = Arc::clone(&hosted.engine);
        let range = layout::token_log(hosted.spec.partition, self.after, Position(u64::MAX));
        let page = rt::blocking(move || read_token_log(engine.as_ref(), range, STEP)).await;
        let page = page.map_err(|e| e.to_string())?;
        let read = page.entries.len();
        let expired = page.entries.into_iter().take_while(|(_, record)| record.is_expired(now_ms));
        let expired: Vec<_> = expired.collect();
        if let Some((first, _)) = expired.first() {
            // Only this read has shown that the earlier steps removed everything before it.
            self.after = Position(first.0.saturating_sub(1));
        }
        let remaining = match expired.len() {
            _ if read == 0 => Remaining::Nothing,
            count if count == read && page.rest.is_some() => Remaining::Backlog,
            _ => Remaining::Unexpired,
        };
        if !expired.is_empty() {
            let dropped = hosted.transact(Transact::DropTokenRecords(expired)).await;
            dropped.map_err(|e| e.to_string())?;
        }
        Ok(remaining)
    }
}
