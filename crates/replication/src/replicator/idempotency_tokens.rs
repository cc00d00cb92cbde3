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
use meridian_control::feature_level::Feature;
use meridian_partition::transact::{TokenRecord, Transact, TransactAnswer};
use meridian_partition::{Consumer, ReadLimits, layout, read_token_log};
use meridian_replica::idempotency_tokens::recent_ancestors;
use meridian_replica::messages::items::{ItemAnswer, ItemRequest};
use meridian_replica::refused::ItemError;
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

/// Delivers the records of the partition's keys that remained in its ancestors, for a copy of its items.
pub async fn deliver_inherited(feed: &Replicator) -> Result<(), String> {
    if !feed.node.feature_level().allows(Feature::DurableTokens) {
        return Ok(());
    }
    let (catalog, spec) = (feed.node.catalog(), &feed.hosted.spec);
    let own = catalog.partition(spec.partition).ok_or("the partition is not in the catalog")?;
    for ancestor in recent_ancestors(catalog.state(), own, feed.node.options.clock.now_ms()) {
        let mut after = None;
        loop {
            let request = ItemRequest::Transact(Box::new(Transact::ListTokenRecords(after)));
            let page = match feed.node.items.at_partition(spec.table, ancestor, &request).await {
                Ok(ItemAnswer::Transact(TransactAnswer::Records(page))) => page,
                // A parent is removed only after its records have expired.
                Err(ItemError::Moved) => break,
                Ok(other) => return Err(other.unexpected().to_string()),
                Err(error) => {
                    return Err(format!(
                        "cannot read the token records of partition {ancestor}: {error}"
                    ));
                }
            };
            after = page.last().cloned();
            if after.is_none() {
                break;
            }
            let inherited = page.into_iter().filter(|record| spec.range.contains(&record.key));
            deliver(feed, wanted(feed, inherited)).await;
        }
    }
    Ok(())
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
    Ok((wanted(feed, page.entries.into_iter().map(|(_, record)| record)), page.rest))
}

fn wanted(feed: &Replicator, records: impl Iterator<Item = TokenRecord>) -> Vec<TokenRecord> {
    let now_ms = feed.node.options.clock.now_ms();
    // A replica that is being filled has lost the records of its predecessor in the same region.
    let is_new = feed.hosted.cursor(Consumer::Copy(feed.target.number)).is_some();
    let is_wanted = |record: &TokenRecord| {
        !record.is_expired(now_ms) && (is_new || record.version.region.number != feed.target.number)
    };
    records.filter(is_wanted).collect()
}
