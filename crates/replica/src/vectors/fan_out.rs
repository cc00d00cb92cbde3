//! Searches the partitions of a vector index in parallel, and merges their results.
//!
//! # Invariants
//!
//! - The searched ranges are disjoint and cover the request, also across splits. An item has at most one entry within
//!   that range, so it is never returned twice.
//! - A search fails if any partition fails. It never returns a partial result.

use crate::context::NodeContext;
use crate::items::Rerouting;
use crate::messages::items::{ItemRequest, ItemResponse};
use crate::refused::ItemError;
use crate::tasks::task::Task;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use meridian_api::timing;
use meridian_base::{TableId, boxed};
use meridian_control::region::PartitionRecord;
use meridian_model::KeyRange;
use meridian_partition::vectors::{SearchPage, SearchRequest};
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;

const PARALLEL_PARTITIONS_MAX: usize = 16;
/// No page of a search begins after this time. Only the scan of an index that is not cached takes this long.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(20);

#[boxed]
pub async fn search(
    node: &Arc<NodeContext>,
    index: TableId,
    request: SearchRequest,
) -> Result<SearchPage, ItemError> {
    let deadline = rt::now() + SEARCH_TIMEOUT;
    let mut rerouting = Rerouting::default();
    let mut merged = SearchPage::default();
    let mut running = FuturesUnordered::new();
    let mut waiting = parts(node, index, &request.range, false)?;
    let mut parallelism = PARALLEL_PARTITIONS_MAX;
    loop {
        while running.len() < parallelism
            && let Some(part) = waiting.pop()
        {
            if rt::now() >= deadline {
                return Err(ItemError::Overloaded);
            }
            let request = SearchRequest {
                range: part.range.clone(),
                is_resumed: part.is_resumed,
                ..request.clone()
            };
            running.push(
                page(Arc::clone(node), Arc::clone(&part.partition), request)
                    .map(|page| (part, page)),
            );
        }
        let _held = node
            .options
            .request_memory
            .reserve_result(merged.bytes())
            .map_err(|_| ItemError::Overloaded)?;
        let Some((part, result)) = running.next().await else { return Ok(merged) };
        match result {
            Ok(SearchPage { hits, resume }) => {
                rerouting = Rerouting::default();
                merged.merge(hits, request.top_k);
                if let Some(start) = resume {
                    waiting.extend(parts(node, index, &KeyRange { start, ..part.range }, true)?);
                }
            }
            Err(ItemError::Moved) => {
                rerouting.wait().await?;
                waiting.extend(parts(node, index, &part.range, false)?);
            }
            // The other pages of this search may have filled the queue.
            Err(ItemError::Overloaded) if parallelism > 1 && !running.is_empty() => {
                parallelism /= 2;
                waiting.push(part);
            }
            Err(error) => return Err(error),
        }
    }
}

/// Keys of one partition that remain to be searched.
struct Part {
    partition: Arc<PartitionRecord>,
    range: KeyRange,
    is_resumed: bool,
}

fn parts(
    node: &NodeContext,
    index: TableId,
    range: &KeyRange,
    is_resumed: bool,
) -> Result<Vec<Part>, ItemError> {
    let partitions = node.items.route_range(index, range);
    if partitions.is_empty() {
        return Err(ItemError::NoTable);
    }
    Ok(partitions
        .into_iter()
        .map(|it| Part { range: range.intersection(&it.range), partition: it, is_resumed })
        .collect())
}

/// Uses a task of its own, because the search of a local replica blocks the other futures of its task.
async fn page(
    node: Arc<NodeContext>,
    partition: Arc<PartitionRecord>,
    request: SearchRequest,
) -> Result<SearchPage, ItemError> {
    let request = ItemRequest::Search(Box::new(request));
    let read = Box::pin(async move { node.items.send_to_any_replica(partition, &request).await });
    let (sender, receiver) = tokio::sync::oneshot::channel();
    let timed = timing::request(timing::current_trace(), read);
    let _task = Task::start(timed.map(|outcome| drop(sender.send(outcome))));
    let (response, timed) = receiver.await.map_err(|_| ItemError::Unavailable)?;
    timed.slowest.into_iter().for_each(timing::record_part);
    match response? {
        ItemResponse::Search(page) => Ok(page),
        other => Err(other.unexpected_response_error()),
    }
}
