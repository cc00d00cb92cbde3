//! Finds the candidates of a search in inverted lists, in ascending order of a lower bound of their cost. The caller
//! reranks them with their exact vectors until the bound exceeds the cost of its last result.
//!
//! An exact search visits every list, and its bounds always hold. An approximate search skips the lists that `route`
//! rules out, and its bounds usually hold. It therefore adapts to the data and to the filter, and has no parameter to
//! tune.
//!
//! # Invariants
//!
//! - A search skips lists only after it has found enough vectors that pass its filter.
//! - No distance is computed for a vector outside the range or the filter.
//!
//! Tested by `tests.rs`.

use super::estimator::Estimator;
use super::lists::{InvertedLists, Label, Slot};
use super::query::{Cost, Query, normalize};
use super::route::{EXACT_VECTORS_MAX, Progress, Route};
use meridian_model::KeyRange;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::Bound;

/// The vectors of a key range up to this size are looked up. A larger range acts as a filter.
const LOOKED_UP_VECTORS_MAX: usize = 16_384;
/// An approximate search keeps this many copies of a vector more than it has results, in case some have been deleted.
const SPARE_DUPLICATES: usize = 64;

/// Tests the attributes with which a vector was inserted.
pub type AttributeTest<'a> = &'a dyn Fn(&[u8]) -> bool;

pub struct Probe<'a> {
    pub query: &'a Query,
    pub range: &'a KeyRange,
    pub filter: Option<AttributeTest<'a>>,
    pub top_k: usize,
    pub is_exact: bool,
}

pub struct Candidate<'l> {
    pub lower_bound: Cost,
    pub key: &'l [u8],
}

pub struct Candidates<'l> {
    lists: &'l InvertedLists,
    heap: BinaryHeap<Reverse<(Cost, Slot)>>,
    pub is_exact: bool,
}

impl<'l> Iterator for Candidates<'l> {
    type Item = Candidate<'l>;

    fn next(&mut self) -> Option<Candidate<'l>> {
        let Reverse((lower_bound, slot)) = self.heap.pop()?;
        let key = &self.lists.lists[slot.list as usize].labels[slot.row as usize].key;
        Some(Candidate { lower_bound, key })
    }
}

impl InvertedLists {
    pub fn candidates(&self, probe: &Probe<'_>) -> Candidates<'_> {
        let range = Some(probe.range).filter(|range| !self.is_within(range));
        let selected = range.and_then(|range| self.rows_within(range));
        let range = range.filter(|_| selected.is_none());
        let is_wanted = |label: &Label| {
            probe.filter.is_none_or(|filter| filter(&label.attributes))
                && range.is_none_or(|range| range.contains(&label.key))
        };
        let vectors = selected.as_ref().map_or(self.vectors(), |it| it.iter().map(Vec::len).sum());
        let is_exact = probe.is_exact || vectors <= EXACT_VECTORS_MAX;
        let mut point = probe.query.vector().to_vec();
        let is_zero = normalize(self.distance, &mut point);
        let route = Route::new(self, &point);
        let mut progress = Progress::new(probe.top_k);
        let mut found = Vec::with_capacity(if is_exact { vectors } else { 2 * EXACT_VECTORS_MAX });
        for &(rank, list_index) in &route.ranked_lists {
            let list = &self.lists[list_index];
            let selected = selected.as_ref().map(|it| &it[list_index]);
            let count = selected.map_or(list.rows.len(), Vec::len);
            if count == 0
                || progress
                    .converged_cost()
                    .is_some_and(|threshold| route.is_beyond(list_index, rank, threshold))
            {
                continue;
            }
            let mut estimator = None;
            let mut duplicates = DuplicateLimiter::default();
            for row in (0..count).map(|n| selected.map_or(n, |rows| rows[n])) {
                progress.visited += 1;
                if !is_wanted(&list.labels[row])
                    || !is_exact && !duplicates.admit(list.rows[row].fingerprint, probe.top_k)
                {
                    continue;
                }
                let code = &list.codes[row * self.dimensions..][..self.dimensions];
                let (lower, upper) = estimator
                    .get_or_insert_with(|| {
                        Estimator::new(self, list_index, &point, is_zero, is_exact)
                    })
                    .bounds(list.rows[row], code);
                if !is_exact {
                    progress.observe(upper);
                }
                found.push(Reverse((lower, Slot { list: list_index as u32, row: row as u32 })));
            }
        }
        Candidates { lists: self, heap: found.into(), is_exact }
    }

    fn is_within(&self, range: &KeyRange) -> bool {
        let ends = [self.slots.first_key_value(), self.slots.last_key_value()];
        ends.into_iter().flatten().all(|(key, _)| range.contains(key))
    }

    /// The rows of each list whose keys are in a range; none if those are too many.
    fn rows_within(&self, range: &KeyRange) -> Option<Vec<Vec<usize>>> {
        let from =
            self.slots.range::<[u8], _>((Bound::Included(&range.start[..]), Bound::Unbounded));
        let mut within = from.take_while(|(key, _)| range.contains(key));
        let mut rows = vec![Vec::new(); self.lists.len()];
        for (_, slot) in within.by_ref().take(LOOKED_UP_VECTORS_MAX) {
            rows[slot.list as usize].push(slot.row as usize);
        }
        within.next().is_none().then_some(rows)
    }
}

/// Limits the duplicates of a list's most frequent vector, which it finds by majority vote. Duplicates have equal
/// costs, so the caller would otherwise have to rerank all of them.
#[derive(Default)]
struct DuplicateLimiter {
    fingerprint: u32,
    /// At most the number of its copies that have been admitted.
    vote_margin: usize,
}

impl DuplicateLimiter {
    #[inline]
    fn admit(&mut self, fingerprint: u32, top_k: usize) -> bool {
        if self.vote_margin == 0 {
            self.fingerprint = fingerprint;
        }
        if fingerprint != self.fingerprint {
            self.vote_margin -= 1;
        } else if self.vote_margin < top_k + SPARE_DUPLICATES {
            self.vote_margin += 1;
        } else {
            return false;
        }
        true
    }
}
