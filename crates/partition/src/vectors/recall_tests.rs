//! Checks the recall and the work of approximate searches for vectors that arrive after the training.

use super::testing::{Index, Random, request};
use super::*;
use meridian_model::DistanceFunction;
use meridian_storage::{Control, Range, StorageError, View};
use std::cell::Cell;

const QUERIES: usize = 20;
const TOP_K: usize = 10;

/// Counts the entries that are read.
struct Counting {
    view: Box<dyn View>,
    reads: Cell<usize>,
}

impl View for Counting {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StorageError> {
        self.reads.update(|reads| reads + 1);
        self.view.get(key)
    }

    fn scan(
        &self,
        range: Range,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> Control,
    ) -> Result<(), StorageError> {
        self.view.scan(range, &mut |key, value| {
            self.reads.update(|reads| reads + 1);
            visit(key, value)
        })
    }
}

struct Drift {
    index: Index,
    distance: DistanceFunction,
    dimensions: usize,
    entries: i64,
}

impl Drift {
    /// Trains on `first`, and then adds `later`.
    fn new(distance: DistanceFunction, first: &[Vec<f32>], later: &[Vec<f32>]) -> Self {
        let dimensions = first[0].len();
        let mut drift =
            Drift { index: Index::new(distance, dimensions), distance, dimensions, entries: 0 };
        drift.add(first);
        drift.train();
        drift.add(later);
        drift
    }

    fn add(&mut self, vectors: &[Vec<f32>]) {
        for vector in vectors {
            self.index.put(self.entries, vector, true);
            self.entries += 1;
        }
        self.index.catch_up();
    }

    fn train(&mut self) {
        // About 100 lists keep the training short without vectorization.
        self.index.train(2400 * (4 * self.dimensions + 32));
        self.index.fill(usize::MAX);
    }

    /// Checks the recall, in which tied entries are interchangeable. Returns the mean number of entries read.
    fn check(&mut self, queries: &[Vec<f32>]) -> usize {
        let view = Counting { view: self.index.catch_up(), reads: Cell::new(0) };
        assert_eq!(self.index.cache.uncached(), None);
        let mut hits = 0;
        for query in queries {
            let request = SearchRequest { is_exact: false, ..request(self.distance, query, TOP_K) };
            let (last, _) = self.index.expected(&request)[TOP_K - 1];
            let page = search(&view, &self.index.cache, &request, usize::MAX).unwrap();
            hits += page.hits.iter().filter(|hit| hit.cost <= last).count();
        }
        let recall = hits as f64 / (TOP_K * queries.len()) as f64;
        assert!(recall >= 0.98, "{:?}: {recall}", self.distance);
        view.reads.get() / queries.len()
    }
}

/// The first of the later vectors are the queries.
fn keeps_recall(first: &[Vec<f32>], later: &[Vec<f32>]) {
    let (queries, later) = later.split_at(QUERIES);
    for distance in DistanceFunction::ALL {
        Drift::new(distance, first, later).check(queries);
    }
}

fn around(random: &mut Random, count: usize, center: &[f32], spread: f32) -> Vec<Vec<f32>> {
    (0..count).map(|_| random.near(center, spread)).collect()
}

#[test]
fn a_new_area_keeps_its_recall_and_causes_an_early_training() {
    let mut random = Random(1);
    let first = around(&mut random, 2500, &[51.0, 10.0], 3.0);
    let later = around(&mut random, QUERIES + 2000, &[40.7, -74.0], 0.05);
    let (queries, later) = later.split_at(QUERIES);
    for distance in DistanceFunction::ALL {
        let mut drift = Drift::new(distance, &first, later);
        drift.check(queries);
        assert!(drift.index.cache.needs_training(), "{distance:?}");
        drift.train();
        let reads = drift.check(queries);
        assert!(reads <= 300 && !drift.index.cache.needs_training(), "{distance:?}: {reads}");
    }
}

#[test]
fn near_duplicates_keep_their_recall() {
    let mut random = Random(2);
    let first = random.clustered(1500, 16, 50);
    let center = random.vector(16, 2.0);
    keeps_recall(&first, &around(&mut random, 1500, &center, 0.001));
}

#[test]
fn outliers_keep_their_recall() {
    let mut random = Random(3);
    let first = random.clustered(12_000, 16, 50);
    keeps_recall(&first, &around(&mut random, 150, &[0.0; 16], 30.0));
}

#[test]
fn small_new_clusters_keep_their_recall() {
    let mut random = Random(4);
    let centers: Vec<_> = (0..QUERIES).map(|_| random.vector(64, 1.0)).collect();
    let later: Vec<_> =
        (0..13 * QUERIES).map(|at| random.near(&centers[at % QUERIES], 1.0)).collect();
    let centers: Vec<_> = (0..50).map(|_| random.vector(64, 1.0)).collect();
    let first: Vec<_> = (0..12_000).map(|at| random.near(&centers[at % 50], 1.0)).collect();
    keeps_recall(&first, &later);
}

#[test]
fn small_groups_that_are_spread_over_all_centroids_keep_their_recall() {
    // Only the first components vary in the sample, and choose the list. A later group agrees in the others.
    let mut random = Random(9);
    let groups: Vec<_> = (0..QUERIES).map(|_| random.vector(120, 0.8)).collect();
    let mut member = |group: &[f32]| [&random.vector(8, 1.7)[..], group].concat();
    let first: Vec<_> = (0..12_000).map(|_| member(&[0.0; 120])).collect();
    let later: Vec<_> = (0..13 * QUERIES).map(|at| member(&groups[at % QUERIES])).collect();
    keeps_recall(&first, &later);
}

#[test]
fn a_gradual_drift_keeps_its_recall() {
    let mut random = Random(5);
    let first = random.clustered(4000, 16, 50);
    let mut center = vec![0.0; 16];
    let mut later = Vec::new();
    for _ in 0..4000 {
        center = random.near(&center, 0.3);
        later.push(random.near(&center, 0.5));
    }
    // The queries are spread over the whole way.
    (0..QUERIES).for_each(|at| later.swap(at, at * 200));
    keeps_recall(&first, &later);
}

#[test]
fn a_long_vector_is_found_in_the_list_of_a_distant_centroid() {
    // The centroids agree in the first two components, which therefore have no influence on the choice of a list.
    let mut vectors = Random(8).clustered(5300 + QUERIES, 128, 25);
    vectors.iter_mut().for_each(|vector| vector[..2].fill(0.0));
    let mut queries = vectors.split_off(5300);
    let mut later = vectors.split_off(5000);
    queries.iter_mut().for_each(|vector| vector[0] = 7.5);
    later[0][0] = 10.0;
    // Most other lists get even longer residuals, which do not help any query.
    later[1..].iter_mut().for_each(|vector| vector[1] = 12.0);
    Drift::new(DistanceFunction::DotProduct, &vectors, &later).check(&queries);
}

#[test]
fn too_many_near_ties_are_scanned() {
    let mut random = Random(6);
    let first = around(&mut random, 100, &[0.0; 2], 1.0);
    let later = around(&mut random, 9000, &[1000.0, 333.0], 0.01);
    let mut drift = Drift::new(DistanceFunction::Euclidean, &first, &later);
    assert!(drift.check(&later[..2]) > 9100);
}

#[test]
fn ties_and_vectors_like_the_sample_cost_few_reads_and_no_training() {
    let mut random = Random(7);
    let mut vectors = random.clustered(QUERIES + 5000, 16, 49);
    let queries = vectors.split_off(5000);
    let copy = random.vector(16, 2.0);
    vectors.iter_mut().step_by(2).for_each(|vector| vector.clone_from(&copy));
    for distance in DistanceFunction::ALL {
        let mut drift = Drift::new(distance, &vectors[..3000], &vectors[3000..]);
        assert!(!drift.index.cache.needs_training(), "{distance:?}");
        for queries in [&queries[..], std::slice::from_ref(&copy), &[vec![0.0; 16]]] {
            let reads = drift.check(queries);
            assert!(reads <= 10 * TOP_K, "{distance:?}: {reads}");
        }
    }
}
