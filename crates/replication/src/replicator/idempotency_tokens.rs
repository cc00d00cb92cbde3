//! Selects the token records that must reach another region no later than a partition's changes.
//!
//! # Invariants
//!
//! - A change at some position is committed in the target region only after every unexpired record that is logged
//!   up to that position, except the records of the target region's own transactions.
//!
//! Tested by `cluster_tests/regions/idempotency_tokens.rs` of `meridian-node`.

use crate::replicator::Replicator;
use crate::replicator::copy::send_with_retries;
use meridian_base::Position;
use meridian_partition::transact::TokenRecord;
use meridian_partition::{Consumer, ReadLimits, layout, read_token_log};
use meridian_storage::Range;

/// How many records one message carries.
const PAGE: ReadLimits = ReadLimits { records: 4096, bytes: 512 * 1024 };

/// The records for the batch of the changes in `(after, upto]`. If there are more than one message carries, the
/// oldest are delivered first.
pub async fn for_batch(
    feed: &Replicator,
    after: Position,
    upto: Position,
) -> Result<Vec<TokenRecord>, String> {
    let mut range = layout::token_log(feed.hosted.spec.partition, after, upto);
    loop {
        let (records, rest) = read(feed, range)?;
        let Some(rest) = rest else { return Ok(records) };
        deliver(feed, records).await;
        range = rest;
    }
}

/// Delivers the records up to a position, for changes that are sent outside of the ordered stream. Skips those
/// that the stream has delivered.
pub async fn deliver_upto(feed: &Replicator, upto: Position) -> Result<(), String> {
    let (marks, target) = (feed.hosted.replica.marks(), feed.target.number);
    let is_copied = !marks.cursors.contains_key(&Consumer::Copy(target));
    let cursor = marks.cursors.get(&Consumer::Region(target)).copied().filter(|_| is_copied);
    deliver_between(feed, cursor.unwrap_or_default(), upto).await
}

/// Delivers the records with positions in `(after, upto]`.
pub async fn deliver_between(
    feed: &Replicator,
    after: Position,
    upto: Position,
) -> Result<(), String> {
    if after < upto {
        deliver(feed, for_batch(feed, after, upto).await?).await;
    }
    Ok(())
}

async fn deliver(feed: &Replicator, records: Vec<TokenRecord>) {
    if records.is_empty() {
        // Nothing else yields while a long run of unwanted records is skipped.
        return meridian_runtime::yield_now().await;
    }
    send_with_retries(feed, Vec::new(), records).await;
}

/// The records of one page that the target region may lack, and the rest of the range.
fn read(feed: &Replicator, range: Range) -> Result<(Vec<TokenRecord>, Option<Range>), String> {
    let page = read_token_log(feed.hosted.engine.as_ref(), range, PAGE);
    let page = page.map_err(|e| e.to_string())?;
    let now_ms = feed.node.options.clock.now_ms();
    // A replica that is being filled has lost the records of its predecessor in the same region.
    let is_new = feed.hosted.cursor(Consumer::Copy(feed.target.number)).is_some();
    let is_wanted = |record: &TokenRecord| {
        !record.is_expired(now_ms) && (is_new || record.version.region.number != feed.target.number)
    };
    let records = page.entries.into_iter().map(|(_, record)| record).filter(is_wanted);
    Ok((records.collect(), page.rest))
}
