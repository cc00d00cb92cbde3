//! Runs a plan that reads pages.
//!
//! # Invariants
//!
//! - `Limit` and the 1 MB limit apply before the filter and across all ranges, so an empty page may
//!   have a continuation.
//! - A token is returned exactly when a limit ended the page and another item follows.

use meridian_base::limits::PAGE_BYTES_MAX;
use meridian_model::{Item, LazyItem};
use meridian_partition::PageRequest;

use super::plan::Pages;
use super::token::Cursor;
use crate::backend::{Backend, Consistency};
use crate::errors::RequestError;
use crate::indexes::index_source::Source;
use crate::items::capacity::{Consumed, ReturnCapacity};
use crate::items::reads;
use meridian_routing::fencing::Tokens;

/// The maximum number of items in a page that spans several partition key values (AWS developer guide, "PartiQL
/// operators").
const SEVERAL_VALUES_ITEMS_MAX: u32 = 10;

/// Where a page begins and how much it may hold.
#[derive(Debug)]
pub struct Start {
    /// The position decoded from `NextToken`.
    pub cursor: Option<Cursor>,
    /// `Limit`
    pub limit: Option<u32>,
    pub consistency: Consistency,
    pub return_capacity: ReturnCapacity,
}

/// A page of results.
#[derive(Debug)]
pub struct Found {
    /// The items before their projection.
    pub items: Vec<LazyItem>,
    /// The size of all items that were read.
    pub bytes: usize,
    pub consumed: Consumed,
    /// The position at which the next page resumes, and the key at that position.
    pub next: Option<(Cursor, Item)>,
}

pub async fn run_pages(
    backend: &dyn Backend,
    pages: &Pages,
    start: Start,
    fencing_tokens: Option<&Tokens>,
) -> Result<Found, RequestError> {
    let source = Source::of(&pages.table, pages.index.as_deref(), start.consistency)?;
    let whole = source.needs_items(reads::Select::Projected, pages.columns.attributes());
    let items_max = (pages.ranges.len() > 1).then_some(SEVERAL_VALUES_ITEMS_MAX);
    let mut limit = start.limit.into_iter().chain(items_max).min();
    let mut bytes_max = backend.request_memory().page_bytes_max();
    let (first, mut after) =
        start.cursor.map_or((0, None), |cursor| (cursor.range, Some(cursor.key)));
    let mut found =
        Found { items: Vec::new(), bytes: 0, consumed: Consumed::default(), next: None };
    for (number, bounds) in pages.ranges.iter().enumerate().skip(first) {
        let (low, high) = match after.take() {
            None => bounds.clone(),
            Some(key) => reads::start_after(bounds.clone(), key, pages.reverse),
        };
        let request = PageRequest {
            start: low,
            end: high,
            reverse: pages.reverse,
            limit,
            bytes_max,
            filter: pages.filter.clone(),
            count_only: false,
            index: source.local_read(whole),
            vectors: start.return_capacity.vectors(&pages.table),
        };
        let page = backend
            .page(&pages.table, source.global_name(), request, start.consistency, fencing_tokens)
            .await?;
        found.consumed.add(reads::consumed_capacity(source, &page, start.consistency));
        let last = reads::last_key(source, &page)?;
        limit = limit.map(|limit| limit.saturating_sub(page.scanned));
        bytes_max = bytes_max.saturating_sub(page.read_bytes()).max(1);
        found.bytes += page.read_bytes();
        found.items.extend(page.items);
        if let (Some(key), Some(last)) = (page.resume, last) {
            let cursor = Cursor { range: number, key };
            if has_next_item(backend, pages, source, &cursor, start.consistency, fencing_tokens)
                .await
            {
                found.next = Some((cursor, last));
            }
            break;
        }
    }
    Ok(found)
}

/// Whether any item follows a position, ignoring the filter. Returns true if the read fails.
async fn has_next_item(
    backend: &dyn Backend,
    pages: &Pages,
    source: Source<'_>,
    cursor: &Cursor,
    consistency: Consistency,
    fencing_tokens: Option<&Tokens>,
) -> bool {
    for (number, bounds) in pages.ranges.iter().enumerate().skip(cursor.range) {
        let (start, end) = match number == cursor.range {
            true => reads::start_after(bounds.clone(), cursor.key.clone(), pages.reverse),
            false => bounds.clone(),
        };
        let request = PageRequest {
            start,
            end,
            reverse: pages.reverse,
            limit: Some(1),
            bytes_max: PAGE_BYTES_MAX,
            filter: None,
            count_only: true,
            index: source.local_read(false),
            vectors: Default::default(),
        };
        let page = backend
            .page(&pages.table, source.global_name(), request, consistency, fencing_tokens)
            .await;
        if page.map_or(true, |page| page.scanned > 0) {
            return true;
        }
    }
    false
}
