//! Compares searches with a model, in every state of the cache.

use super::*;
use crate::request::{Action, Write};
use crate::testing::{Leader, condition, delete, item, key, put, text};
use meridian_base::Position;
use meridian_model::vector_index::{PACKED_VECTOR, pack};
use meridian_model::{AttributeValue, DistanceFunction, KeyRange};
use meridian_storage::View;
use proptest::prelude::*;
use std::collections::BTreeMap;

fn request(vector: [f32; 2], top_k: usize) -> SearchRequest {
    SearchRequest {
        range: KeyRange::full(),
        query: Query::new(DistanceFunction::Euclidean, vector.to_vec()).unwrap(),
        top_k,
        is_exact: true,
        is_resumed: false,
        inline_filters: vec!["v".to_owned()],
        condition: Some(condition("v = :v", &[(":v", text("true"))])),
        attributes: Vec::new(),
    }
}

struct Index {
    leader: Leader,
    cache: VectorCache,
    /// The entries that satisfy the condition.
    model: BTreeMap<i64, [f32; 2]>,
}

impl Index {
    fn new() -> Self {
        let leader = Leader::new(1);
        let cache = VectorCache::new(leader.replica.spec(), &request([0.0; 2], 1));
        Index { leader, cache, model: BTreeMap::new() }
    }

    fn put(&mut self, n: i64, vector: [f32; 2], matches: bool) {
        let mut entry = item(n, &matches.to_string());
        entry.insert(PACKED_VECTOR.to_owned(), AttributeValue::B(pack(&vector)));
        self.leader.done(&Write { action: Action::Put(entry), ..put(n, "") });
        self.model.remove(&n);
        self.model.extend(matches.then_some((n, vector)));
    }

    fn delete(&mut self, n: i64) {
        self.leader.done(&delete(n));
        self.model.remove(&n);
    }

    fn catch_up(&mut self) -> Box<dyn View> {
        let replica = &mut self.leader.replica;
        let view = replica.engine().view().unwrap();
        let changed = replica.take_changed_keys(self.cache.position());
        self.cache.catch_up(view.as_ref(), replica.header().position, changed).unwrap();
        view
    }

    fn train(&mut self) {
        let (view, entries) = (self.catch_up(), self.leader.replica.header().items);
        let mut sample = self.cache.begin_sample(entries, 4000);
        let scan = || self.cache.continue_sample(view.as_ref(), &mut sample, 500).unwrap();
        let mut training = std::iter::repeat_with(scan).flatten().next().unwrap();
        while !training.step() {}
        self.cache.install(training, entries);
    }

    fn fill(&mut self, bytes: usize) {
        let view = self.catch_up();
        self.cache.fill(view.as_ref(), bytes).unwrap();
    }

    /// Returns the number of pages.
    fn check(&self, mut request: SearchRequest, scan_bytes: usize) -> usize {
        let cost =
            |(n, vector): (&i64, &[f32; 2])| (request.query.cost(vector), key(*n).encode().0);
        let mut expected: Vec<_> = self.model.iter().map(cost).collect();
        expected.sort();
        expected.truncate(request.top_k);
        let view = self.leader.replica.engine().view().unwrap();
        let (mut merged, mut pages) = (SearchPage::default(), 1);
        loop {
            let page = search(view.as_ref(), &self.cache, &request, scan_bytes).unwrap();
            merged.merge(page.hits, request.top_k);
            let Some(resume) = page.resume else { break };
            (request.range.start, request.is_resumed, pages) = (resume, true, pages + 1);
        }
        assert_eq!(Vec::from_iter(merged.hits.into_iter().map(|it| (it.cost, it.key))), expected);
        pages
    }
}

fn cached(entries: i64, vector: fn(i64) -> [f32; 2]) -> Index {
    let mut index = Index::new();
    (0..entries).for_each(|n| index.put(n, vector(n), true));
    index.train();
    index.fill(usize::MAX);
    index
}

proptest! {
    #[test]
    fn a_search_is_exact_while_the_cache_is_filled_retrained_and_shrunk(
        steps in prop::collection::vec((0..20, 0..60i64, any::<[i8; 2]>(), 0..8000usize), 100),
    ) {
        let mut index = cached(40, |n| [n as f32, 0.0]);
        for (step, n, vector, bytes) in steps {
            let vector = vector.map(|it| f32::from(it / 8));
            match step {
                0 => index.train(),
                1 => {
                    index.cache.shrink_to(bytes);
                    prop_assert!(index.cache.bytes() <= bytes);
                }
                2..6 => index.fill(bytes / 8),
                6..9 => index.delete(n),
                9..15 => index.put(n, vector, bytes % 3 > 0),
                _ => {
                    index.catch_up();
                    index.check(request(vector, 1 + n as usize / 3), bytes / 8);
                }
            }
        }
    }
}

#[test]
fn a_stale_cache_returns_no_deleted_entry_and_no_fewer_results() {
    let mut index = cached(30, |n| [n as f32, 0.0]);
    index.delete(0);
    index.put(1, [1.0, 0.0], false);
    index.put(2, [99.0, 0.0], true);
    assert_eq!(index.check(request([0.0; 2], 5), 0), 1);
}

#[test]
fn a_cache_is_retrained_after_many_changes_and_cleared_after_a_gap() {
    let mut index = cached(30, |n| [n as f32, 0.0]);
    assert!(!index.cache.needs_training());
    (0..1024).for_each(|n| index.put(n, [0.5, n as f32], true));
    index.catch_up();
    assert!(index.cache.needs_training() && index.cache.vectors() == 1024);
    index.delete(1);
    assert_eq!(index.leader.replica.take_changed_keys(Position(0)), None);
    index.catch_up();
    assert_eq!(index.cache.bytes(), 0);
}

#[test]
fn many_ties_are_scanned_in_pages() {
    assert!(cached(9000, |_| [1.0; 2]).check(request([0.0; 2], 3), 20_000) > 1);
}

#[test]
fn items_beyond_the_size_of_a_response_are_dropped() {
    let hit = |n: u8| Hit { cost: Cost(n.into()), key: vec![n], item: Some(vec![0; 400_000]) };
    let mut page = SearchPage::default();
    page.merge((0..50).rev().map(hit).collect(), 45);
    assert_eq!(
        (page.hits.len(), page.hits.iter().position(|it| it.item.is_none())),
        (45, Some(41))
    );
}
