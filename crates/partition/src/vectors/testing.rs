//! A vector index on one replica with a model of its entries, and random vectors, for the tests of this module.

use super::*;
use crate::request::{Action, Write};
use crate::testing::{Leader, condition, delete, item, key, put, text};
use meridian_model::vector_index::{PACKED_VECTOR, pack};
use meridian_model::{AttributeValue, DistanceFunction, KeyRange};
use meridian_storage::View;
use std::collections::BTreeMap;

pub struct Random(pub u64);

impl Random {
    pub fn vector(&mut self, dimensions: usize, scale: f32) -> Vec<f32> {
        let component = |_| {
            self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            ((self.0 >> 40) as f32 / (1 << 23) as f32 - 1.0) * scale
        };
        (0..dimensions).map(component).collect()
    }

    /// A vector whose components differ by at most `spread` from those of the center.
    pub fn near(&mut self, center: &[f32], spread: f32) -> Vec<f32> {
        center.iter().zip(self.vector(center.len(), spread)).map(|(a, b)| a - b).collect()
    }

    pub fn clustered(&mut self, count: usize, dimensions: usize, clusters: usize) -> Vec<Vec<f32>> {
        let centers: Vec<_> = (0..clusters).map(|_| self.vector(dimensions, 1.0)).collect();
        (0..count).map(|at| self.near(&centers[at % clusters], 0.5)).collect()
    }
}

/// An exact search for the entries that match.
pub fn request(distance: DistanceFunction, vector: &[f32], top_k: usize) -> SearchRequest {
    SearchRequest {
        range: KeyRange::full(),
        query: Query::new(distance, vector.to_vec()).unwrap(),
        top_k,
        is_exact: true,
        is_resumed: false,
        inline_filters: vec!["v".to_owned()],
        condition: Some(condition("v = :v", &[(":v", text("true"))])),
        attributes: Vec::new(),
    }
}

pub struct Index {
    pub leader: Leader,
    pub cache: VectorCache,
    /// The entries that satisfy the condition.
    model: BTreeMap<i64, Vec<f32>>,
}

impl Index {
    pub fn new(distance: DistanceFunction, dimensions: usize) -> Self {
        let leader = Leader::new(1);
        let request = request(distance, &vec![0.0; dimensions], 1);
        let cache = VectorCache::new(leader.replica.spec(), &request);
        Index { leader, cache, model: BTreeMap::new() }
    }

    pub fn put(&mut self, n: i64, vector: &[f32], matches: bool) {
        let mut entry = item(n, &matches.to_string());
        entry.insert(PACKED_VECTOR.to_owned(), AttributeValue::B(pack(vector)));
        self.leader.done(&Write { action: Action::Put(entry.into()), ..put(n, "") });
        self.model.remove(&n);
        self.model.extend(matches.then(|| (n, vector.to_vec())));
    }

    pub fn delete(&mut self, n: i64) {
        self.leader.done(&delete(n));
        self.model.remove(&n);
    }

    pub fn catch_up(&mut self) -> Box<dyn View> {
        let replica = &mut self.leader.replica;
        let view = replica.engine().view().unwrap();
        let changed = replica.take_changed_keys(self.cache.position());
        self.cache.catch_up(view.as_ref(), replica.header().position, changed).unwrap();
        view
    }

    pub fn train(&mut self, sample_bytes: usize) {
        let view = self.catch_up();
        let entries = self.leader.replica.header().items;
        let mut sample = self.cache.begin_sample(entries, sample_bytes);
        let scan = || self.cache.continue_sample(view.as_ref(), &mut sample, 500).unwrap();
        let mut training = std::iter::repeat_with(scan).flatten().next().unwrap();
        while !training.step() {}
        self.cache.install(training, &sample);
    }

    pub fn fill(&mut self, bytes: usize) {
        let view = self.catch_up();
        self.cache.fill(view.as_ref(), bytes).unwrap();
    }

    /// The costs and keys that an exact search returns.
    pub fn expected(&self, request: &SearchRequest) -> Vec<(Cost, Vec<u8>)> {
        let mut all: Vec<_> =
            self.model.iter().map(|(n, it)| (request.query.cost(it), *n)).collect();
        all.sort_unstable();
        all.into_iter().take(request.top_k).map(|(cost, n)| (cost, key(n).encode().0)).collect()
    }

    /// Returns the number of pages.
    pub fn check(&self, mut request: SearchRequest, scan_bytes: usize) -> usize {
        let expected = self.expected(&request);
        let view = self.leader.replica.engine().view().unwrap();
        let mut merged = SearchPage::default();
        let mut pages = 1;
        loop {
            let page = search(view.as_ref(), &self.cache, &request, scan_bytes).unwrap();
            merged.merge(page.hits, request.top_k);
            let Some(resume) = page.resume else { break };
            request.range.start = resume;
            request.is_resumed = true;
            pages += 1;
        }
        assert_eq!(Vec::from_iter(merged.hits.into_iter().map(|it| (it.cost, it.key))), expected);
        pages
    }
}
