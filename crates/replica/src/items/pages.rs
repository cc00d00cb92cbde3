//! Assembles Query and Scan pages from as many partitions as their limits allow.
//!
//! Partitions are read in order, because each read reduces the limits of the next. A strong read of a sleeping
//! partition waits for an election, so a slow page probes the next partitions in growing windows, and eventually
//! ends early.
//!
//! # Invariants
//!
//! - A partition is skipped only if a strong read of the same request found it empty.
//!
//! Tested by `pages/tests.rs`.

#[cfg(test)]
mod tests;

use crate::items::{Items, Rerouting};
use crate::messages::items::{ItemRequest, ItemResponse};
use crate::refused::ItemError;
use futures_util::future::join_all;
use meridian_api::backend::Consistency;
use meridian_base::{TableId, boxed};
use meridian_control::region::PartitionRecord;
use meridian_model::KeyRange;
use meridian_partition::{Page, PageRequest};
use meridian_routing::fencing::Tokens;
use meridian_runtime as rt;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

/// A page that takes less time sends no probes.
const PROBE_DELAY: Duration = Duration::from_millis(100);
/// Long enough for an election without the last leader.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
const WINDOW_PARTITIONS_MIN: usize = 4;
const WINDOW_PARTITIONS_MAX: usize = 64;
/// After this time, a page ends at the next item. Routers and forwarding nodes wait only a little longer.
const TIME_BUDGET: Duration = Duration::from_secs(1);
/// A page over this many partitions has no time budget, because applications expect a small table in one page.
const FEW_PARTITIONS_MAX: usize = 16;

/// The keys that a request touches.
fn range_of(request: &PageRequest) -> KeyRange {
    KeyRange::of_bounds(&request.start, &request.end)
}

/// The part of a request that lies in a partition's range.
pub(super) fn restrict_to_range(request: &PageRequest, range: &KeyRange) -> PageRequest {
    let requested = range_of(request);
    let mut part = request.clone();
    if requested.start < range.start {
        part.start = Bound::Included(range.start.clone());
    }
    if let Some(end) = range
        .end
        .as_ref()
        .filter(|end| requested.end.as_ref().is_none_or(|requested| requested > *end))
    {
        part.end = Bound::Excluded(end.clone());
    }
    part
}

impl Items {
    /// Reads a page, and continues in the next partition until the page reaches a limit.
    #[boxed]
    pub async fn page(
        &self,
        table: TableId,
        request: PageRequest,
        consistency: Consistency,
        tokens: Option<&Tokens>,
    ) -> Result<Page, ItemError> {
        let may_probe = consistency == Consistency::Strong;
        assemble(&Routed { items: self, table, consistency, tokens }, request, may_probe).await
    }
}

/// The partitions of one table. Tests substitute slow ones.
trait Partitions {
    type Partition;

    fn range(partition: &Self::Partition) -> &KeyRange;

    /// The partitions that overlap a range, in key order.
    fn overlapping(&self, range: &KeyRange) -> Result<Vec<Self::Partition>, ItemError>;

    async fn read(
        &self,
        partition: &Self::Partition,
        request: &PageRequest,
    ) -> Result<Page, ItemError>;
}

/// `may_probe` is false for eventually consistent reads, which wake no partition.
async fn assemble<P: Partitions>(
    table: &P,
    mut request: PageRequest,
    may_probe: bool,
) -> Result<Page, ItemError> {
    let mut page = Page::default();
    let mut rerouting = Rerouting::default();
    let began = rt::now();
    let mut unread = range_of(&request);
    let mut partitions = reading_order(table, &unread, request.reverse)?;
    let may_end_early = partitions.len() > FEW_PARTITIONS_MAX;
    let mut window = WINDOW_PARTITIONS_MIN;
    // Partitions are read from the end, so those that have not been probed are a prefix.
    let mut unprobed = usize::MAX;
    while let Some(partition) = partitions.pop() {
        let part = match table.read(&partition, &request).await {
            Err(ItemError::Moved) => {
                rerouting.wait().await?;
                partitions = reading_order(table, &unread, request.reverse)?;
                unprobed = usize::MAX;
                continue;
            }
            part => part?,
        };
        match (request.reverse, P::range(&partition)) {
            (true, read) => unread.end = Some(read.start.clone()),
            (false, read) => unread.start = read.end.clone().unwrap_or_default(),
        }
        let read_bytes = part.read_bytes();
        page.scanned += part.scanned;
        page.count += part.count;
        page.bytes += part.bytes;
        page.vector_adjustment += part.vector_adjustment;
        page.fetched += part.fetched;
        page.items.extend(part.items);
        page.resume = part.resume;
        if page.resume.is_some() || partitions.is_empty() {
            break;
        }
        request.limit = request.limit.map(|limit| limit.saturating_sub(part.scanned));
        request.bytes_max = request.bytes_max.saturating_sub(read_bytes).max(1);
        debug_assert!(request.limit != Some(0), "else it had a resume");
        while may_probe
            && (2..=unprobed).contains(&partitions.len())
            && began.elapsed() >= PROBE_DELAY
        {
            unprobed = partitions.len().saturating_sub(window);
            let next = partitions.split_off(unprobed);
            partitions.extend(remove_empty_partitions(table, next, &request).await);
            window = (2 * window).min(WINDOW_PARTITIONS_MAX);
        }
        if may_end_early && began.elapsed() >= TIME_BUDGET {
            // A client can continue only after the key of an item.
            request.limit = Some(1);
        }
    }
    Ok(page)
}

/// The partitions of a range, with the one to be read first at the end.
fn reading_order<P: Partitions>(
    table: &P,
    range: &KeyRange,
    reverse: bool,
) -> Result<Vec<P::Partition>, ItemError> {
    let mut found = table.overlapping(range)?;
    if !reverse {
        found.reverse();
    }
    Ok(found)
}

/// Probes partitions concurrently, which wakes them, and removes those without items in the request's range.
/// A failure is left to the actual read, because the page may end before that partition.
async fn remove_empty_partitions<P: Partitions>(
    table: &P,
    mut partitions: Vec<P::Partition>,
    request: &PageRequest,
) -> Vec<P::Partition> {
    let probe = PageRequest { limit: Some(1), filter: None, count_only: true, ..request.clone() };
    let mut probes = Vec::with_capacity(partitions.len());
    for partition in &partitions {
        probes.push(rt::timeout(PROBE_TIMEOUT, table.read(partition, &probe)));
    }
    let mut results = join_all(probes).await.into_iter();
    partitions
        .retain(|_| !matches!(results.next(), Some(Ok(Ok(Page { scanned: 0, resume: None, .. })))));
    partitions
}

/// A table of this region.
struct Routed<'a> {
    items: &'a Items,
    table: TableId,
    consistency: Consistency,
    tokens: Option<&'a Tokens>,
}

impl Partitions for Routed<'_> {
    type Partition = Arc<PartitionRecord>;

    fn range(partition: &Self::Partition) -> &KeyRange {
        &partition.range
    }

    fn overlapping(&self, range: &KeyRange) -> Result<Vec<Self::Partition>, ItemError> {
        let found = self.items.route_range(self.table, range);
        if found.is_empty() && self.items.catalog().table_by_id(self.table).is_none() {
            return Err(ItemError::NoTable);
        }
        Ok(found)
    }

    async fn read(
        &self,
        partition: &Self::Partition,
        request: &PageRequest,
    ) -> Result<Page, ItemError> {
        let wanted = ItemRequest::Page(Box::new(request.clone()), self.consistency);
        let response = if self.consistency == Consistency::Strong {
            self.items
                .send_to_partition_with_tokens(partition.table, partition.id, &wanted, self.tokens)
                .await?
        } else {
            self.items.send_to_any_replica(Arc::clone(partition), &wanted).await?
        };
        match response {
            ItemResponse::Page(page) => Ok(page),
            other => Err(other.unexpected_response_error()),
        }
    }
}
