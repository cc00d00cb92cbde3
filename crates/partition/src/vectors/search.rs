//! Finds the nearest entries of a partition: among the candidates of its cache, and by a scan where that ends.
//!
//! # Invariants
//!
//! - Every hit is read from the view and checked against the condition there. A cache that is stale can therefore omit
//!   an entry, but cannot produce a deleted one or a wrong score.
//! - Quantization error causes extra reads but loses no results: reranking continues until the lower bound exceeds the
//!   last result, or falls back to a scan.
//! - One call reads a bounded number of entries.
//!
//! Tested by `tests.rs` and `recall_tests.rs`.

use super::cache::VectorCache;
use super::entries::{self, Entry};
use super::filter::Filter;
use super::nearest::{AttributeTest, Cost, InvertedLists, Probe};
use super::request::{Hit, SearchPage, SearchRequest};
use crate::PartitionError;
use meridian_model::vector_index::PACKED_VECTOR;
use meridian_model::{KeyRange, encode_item};
use meridian_storage::View;
use std::collections::BTreeMap;

/// The maximum number of candidates to rerank. More occur only if costs are nearly tied, and the search then scans.
const RERANKS_MAX: usize = 8192;

/// Scans at most about `scan_bytes_max`, and then returns a page that says where to resume.
pub fn search(
    view: &dyn View,
    cache: &VectorCache,
    request: &SearchRequest,
    scan_bytes_max: usize,
) -> Result<SearchPage, PartitionError> {
    let range = request.range.intersection(&cache.range);
    let mut search = Search { view, cache, request, nearest: BTreeMap::new() };
    let mut unsearched = cache.uncached().map(|uncached| uncached.intersection(&range));
    for lists in cache.lists() {
        if request.is_resumed || !search.rerank(lists, &range)? {
            unsearched = Some(range.clone());
        }
    }
    let mut page = SearchPage::default();
    if let Some(range) = unsearched {
        let mut offer = |key: &[u8], entry| search.offer(key, entry);
        page.resume = entries::scan(view, cache.table, &range, scan_bytes_max, &mut offer)?;
    }
    // Drop the hits at or after the resume key, because the next page returns them.
    search.nearest.retain(|(_, key), _| page.resume.as_ref().is_none_or(|resume| key < resume));
    page.merge(search.hits()?, request.top_k);
    Ok(page)
}

struct Search<'a> {
    view: &'a dyn View,
    cache: &'a VectorCache,
    request: &'a SearchRequest,
    nearest: BTreeMap<(Cost, Vec<u8>), Entry>,
}

impl Search<'_> {
    /// The cost of the last result, once there are enough.
    fn threshold(&self) -> Option<Cost> {
        let ((cost, _), _) = self.nearest.last_key_value()?;
        (self.nearest.len() >= self.request.top_k).then_some(*cost)
    }

    fn offer(&mut self, key: &[u8], entry: Entry) -> Result<(), PartitionError> {
        let query = &self.request.query;
        let cost = query.cost(&entry.vector(query.vector().len())?);
        if self.threshold().is_some_and(|threshold| cost > threshold) {
            return Ok(());
        }
        if let Some(condition) = &self.request.condition
            && !condition.matches(&entry.item()?)
        {
            return Ok(());
        }
        self.nearest.insert((cost, key.to_vec()), entry);
        if self.nearest.len() > self.request.top_k {
            self.nearest.pop_last();
        }
        Ok(())
    }

    /// Returns false if there are too many candidates, or if the lists cannot apply the condition.
    fn rerank(&mut self, lists: &InvertedLists, range: &KeyRange) -> Result<bool, PartitionError> {
        let SearchRequest { query, top_k, is_exact, condition, .. } = self.request;
        let names = &self.cache.inline_filters;
        let filter = condition.as_ref().and_then(|it| Filter::new(it.predicate(), names));
        if condition.is_some() && filter.is_none() {
            return Ok(false);
        }
        let filter = filter.map(|filter| move |attributes: &[u8]| filter.matches(attributes));
        let filter = filter.as_ref().map(|filter| filter as AttributeTest<'_>);
        let probe = Probe { query, range, filter, top_k: *top_k, is_exact: *is_exact };
        let candidates = lists.candidates(&probe);
        // Only an exact search breaks ties by key.
        let accepts_any = !candidates.is_exact && query.has_constant_cost();
        for (reranked, candidate) in candidates.enumerate() {
            if self.threshold().is_some_and(|cost| accepts_any || candidate.lower_bound > cost) {
                break;
            }
            if reranked == RERANKS_MAX {
                return Ok(false);
            }
            let entry = entries::get(self.view, self.cache.table, candidate.key)?;
            entry.map_or(Ok(()), |entry| self.offer(candidate.key, entry))?;
        }
        Ok(true)
    }

    fn hits(self) -> Result<Vec<Hit>, PartitionError> {
        let wanted = &self.request.attributes;
        let hit = |((cost, key), entry): (_, Entry)| {
            let mut item = entry.item()?;
            item.retain(|name, _| {
                wanted.contains(name) || wanted.is_empty() && name != PACKED_VECTOR
            });
            let mut image = Vec::new();
            encode_item(&item, &mut image);
            Ok(Hit { cost, key, item: Some(image) })
        };
        self.nearest.into_iter().map(hit).collect()
    }
}
