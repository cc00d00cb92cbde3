//! Selects the token records that must reach another region no later than a partition's changes.
//!
//! # Invariants
//!
//! - A change at some position is committed in the target region only after every unexpired record that is logged
//!   up to that position, except the records of the target region's own transactions.
//!
//! Tested by `cluster_tests/regions/idempotency_tokens.rs` of `meridian-node`.

use crate::errors::ReplicatorError;
use crate::replicator::Replicator;
use crate::replicator::copy::send_with_retries;
use meridian_base::Position;
use meridian_partition::transact::{TokenRecord, Transact, TransactResponse};
use meridian_partition::{Consumer, ReadLimits, layout, read_token_log};
use meridian_replica::idempotency_tokens::recent_ancestors;
use meridian_replica::messages::items::{ItemRequest, ItemResponse};
use meridian_replica::refused::ItemError;
use meridian_storage::Range;

/// The maximum size of one message.
const PAGE: ReadLimits = ReadLimits { records: 4096, bytes: 512 * 1024 };

/// Returns the records for the batch of the changes in `(after, upto]`. If they do not fit into one message, the oldest
/// are delivered first, in messages of their own.
pub async fn for_batch(
    replicator: &Replicator,
    after: Position,
    upto: Position,
) -> Result<Vec<TokenRecord>, ReplicatorError> {
    let mut range = layout::token_log(replicator.hosted.spec.partition, after, upto);
    loop {
        let (records, rest) = read(replicator, range)?;
        let Some(rest) = rest else { return Ok(records) };
        deliver(replicator, records).await;
        range = rest;
    }
}

/// Delivers the records up to a position, for changes that are sent outside of the ordered stream. Skips those
/// that the stream has delivered.
pub async fn deliver_upto(replicator: &Replicator, upto: Position) -> Result<(), ReplicatorError> {
    let marks = replicator.hosted.replica.marks();
    let target = replicator.target.number;
    let is_copied = !marks.cursors.contains_key(&Consumer::Copy(target));
    let cursor = marks.cursors.get(&Consumer::Region(target)).copied().filter(|_| is_copied);
    deliver_between(replicator, cursor.unwrap_or_default(), upto).await
}

/// Delivers the records of the partition's keys that remained in its ancestors, for a copy of its items.
pub async fn deliver_inherited(replicator: &Replicator) -> Result<(), ReplicatorError> {
    let catalog = replicator.replication.node.catalog();
    let spec = &replicator.hosted.spec;
    let own = catalog.partition(spec.partition).ok_or(ReplicatorError::NotInCatalog)?;
    for ancestor in
        recent_ancestors(catalog.state(), own, replicator.replication.node.options.clock.now_ms())
    {
        let mut after = None;
        loop {
            let request = ItemRequest::Transact(Box::new(Transact::ListTokenRecords(after)));
            let page = match replicator
                .replication
                .node
                .items
                .send_to_partition(spec.table, ancestor, &request)
                .await
            {
                Ok(ItemResponse::Transact(TransactResponse::Records(page))) => page,
                // A parent is removed only after its records have expired.
                Err(ItemError::Moved) => break,
                Ok(other) => {
                    return Err(ReplicatorError::UnexpectedResponse(
                        other.unexpected_response_error().to_string(),
                    ));
                }
                Err(error) => {
                    return Err(ReplicatorError::InheritedTokens {
                        ancestor,
                        reason: error.to_string(),
                    });
                }
            };
            after = page.last().cloned();
            if after.is_none() {
                break;
            }
            let inherited = page.into_iter().filter(|record| spec.range.contains(&record.key));
            deliver(replicator, records_to_send(replicator, inherited)).await;
        }
    }
    Ok(())
}

/// Delivers the records with positions in `(after, upto]`.
pub async fn deliver_between(
    replicator: &Replicator,
    after: Position,
    upto: Position,
) -> Result<(), ReplicatorError> {
    if after < upto {
        deliver(replicator, for_batch(replicator, after, upto).await?).await;
    }
    Ok(())
}

async fn deliver(replicator: &Replicator, records: Vec<TokenRecord>) {
    if records.is_empty() {
        // Nothing else yields while a long run of unwanted records is skipped.
        return meridian_runtime::yield_now().await;
    }
    send_with_retries(replicator, Vec::new(), records).await;
}

/// The records of one page that the target region may lack, and the rest of the range.
fn read(
    replicator: &Replicator,
    range: Range,
) -> Result<(Vec<TokenRecord>, Option<Range>), ReplicatorError> {
    let page = read_token_log(replicator.hosted.engine.as_ref(), range, PAGE)?;
    Ok((records_to_send(replicator, page.entries.into_iter().map(|(_, record)| record)), page.rest))
}

fn records_to_send(
    replicator: &Replicator,
    records: impl Iterator<Item = TokenRecord>,
) -> Vec<TokenRecord> {
    let now_ms = replicator.replication.node.options.clock.now_ms();
    // A replica that is being filled has lost the records of its predecessor in the same region.
    let is_new = replicator.hosted.cursor(Consumer::Copy(replicator.target.number)).is_some();
    let is_wanted = |record: &TokenRecord| {
        !record.is_expired(now_ms)
            && (is_new || record.version.region.number != replicator.target.number)
    };
    records.filter(is_wanted).collect()
}
