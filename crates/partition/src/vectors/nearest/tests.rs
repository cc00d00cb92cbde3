//! Compares the inverted lists with a naive search.

use super::candidates::Candidate;
use super::*;
use crate::vectors::testing::Random;
use meridian_model::{DistanceFunction, KeyRange};
use std::collections::BTreeSet;

fn key(at: usize) -> [u8; 8] {
    (at as u64).to_be_bytes()
}

fn number(key: &[u8]) -> usize {
    u64::from_be_bytes(key.try_into().unwrap()) as usize
}

fn lists(distance: DistanceFunction, vectors: &[Vec<f32>]) -> InvertedLists {
    let dimensions = vectors[0].len();
    // Fewer lists than in production keep the training short without vectorization.
    let sample =
        vectors.iter().take(Training::sample_size(vectors.len(), dimensions, usize::MAX) / 4);
    let mut training = Training::new(distance, dimensions, sample.cloned().collect());
    while !training.step() {}
    let mut lists = InvertedLists::new(training, vectors.len());
    for (at, vector) in vectors.iter().enumerate() {
        lists.insert(&key(at), vector.clone(), &key(at));
    }
    lists
}

fn exact<'a>(query: &'a Query, range: &'a KeyRange) -> Probe<'a> {
    Probe { query, range, filter: None, top_k: 10, is_exact: true }
}

#[test]
fn scores_are_those_of_dynamodb() {
    use DistanceFunction::*;
    let score = |distance, a: [f32; 2], b: [f32; 2]| {
        Query::new(distance, a.to_vec()).unwrap().cost(&b).score(distance)
    };
    assert_eq!(score(Cosine, [1.0, 2.0], [2.0, 4.0]), 0.0);
    assert_eq!(score(Cosine, [1e-40, 0.0], [-3e38, 0.0]), 2.0);
    assert_eq!(score(Cosine, [1.0, 2.0], [0.0, 0.0]), 1.0);
    assert_eq!(score(Euclidean, [1.0, 1.0], [4.0, 5.0]), 5.0);
    assert_eq!(score(Euclidean, [3e38, 0.0], [-3e38, 0.0]), f32::MAX);
    assert_eq!(score(DotProduct, [1.0, 2.0], [3.0, 4.0]), 11.0);
    assert_eq!(score(DotProduct, [3e38, 0.0], [-3e38, 0.0]), f32::MIN);
    let ramp = Query::new(DotProduct, (1..=50).map(|it| it as f32).collect()).unwrap();
    assert_eq!(ramp.cost(&[2.0; 50]).score(DotProduct), 2550.0);
}

#[test]
fn exact_bounds_hold_at_every_magnitude_and_after_changes() {
    let mut random = Random(1);
    let range = KeyRange::full();
    let magnitudes: [&[f32]; 5] =
        [&[1.0], &[1e-30], &[3e38], &[0.0, 1.0], &[1e-20, 1.0, 1e20, 3e38]];
    for distance in DistanceFunction::ALL {
        for (dimensions, scales) in
            [1, 3, 77].into_iter().flat_map(|it| magnitudes.map(|of| (it, of)))
        {
            let mut next = |at: usize| random.vector(dimensions, scales[at % scales.len()]);
            let mut vectors: Vec<_> = (0..300).map(&mut next).collect();
            let mut lists = lists(distance, &vectors);
            for at in (0..300).step_by(3) {
                vectors[at] = next(at);
                lists.insert(&key(at), vectors[at].clone(), &[]);
                lists.remove(&key(at + 1));
            }
            for vector in &vectors[..12] {
                let query = Query::new(distance, vector.clone()).unwrap();
                let found: Vec<_> = lists.candidates(&exact(&query, &range)).collect();
                assert!(found.len() == 200 && found.is_sorted_by_key(|it| it.lower_bound));
                for Candidate { lower_bound, key } in found {
                    let cost = query.cost(&vectors[number(key)]);
                    assert_ne!(number(key) % 3, 1);
                    assert!(
                        lower_bound.0 <= cost.0,
                        "{distance:?} {scales:?} {lower_bound:?} {cost:?}"
                    );
                }
            }
        }
    }
}

/// The recall@10 among the vectors that `is_wanted` selects, and the share of the vectors whose distance is estimated.
fn recall(distance: DistanceFunction, clusters: usize, is_wanted: fn(usize) -> bool) -> (f64, f64) {
    let mut vectors = Random(2).clustered(20_040, 40, clusters);
    let queries = vectors.split_off(20_000);
    let lists = lists(distance, &vectors);
    let range = KeyRange::full();
    let mut hits = 0;
    let mut visited = 0;
    for query in queries {
        let query = Query::new(distance, query).unwrap();
        let mut all: Vec<_> = (0..20_000).filter(|at| is_wanted(*at)).collect();
        all.sort_by_cached_key(|at| query.cost(&vectors[*at]));
        let filter = |attributes: &[u8]| is_wanted(number(attributes));
        let probe = Probe { filter: Some(&filter), is_exact: false, ..exact(&query, &range) };
        let found: Vec<_> = lists.candidates(&probe).collect();
        visited += found.len();
        let found: BTreeSet<_> = found.iter().map(|it| number(it.key)).take(20).collect();
        hits += all[..10].iter().filter(|at| found.contains(at)).count();
    }
    (hits as f64 / 400.0, visited as f64 / 800_000.0)
}

#[test]
fn an_approximate_search_adapts_to_the_data_and_the_filter() {
    for distance in DistanceFunction::ALL {
        let (clustered, visited) = recall(distance, 101, |_| true);
        assert!(clustered >= 0.98 && visited < 0.15, "{distance:?} {clustered} {visited}");
        assert!(recall(distance, 1, |_| true).0 >= 0.95, "{distance:?}");
        let (selective, visited) = recall(distance, 101, |at| at % 100 == 0);
        assert!(selective >= 0.95 && visited <= 0.01, "{distance:?} {selective} {visited}");
        assert_eq!(recall(distance, 101, |at| at < 10).0, 1.0, "{distance:?}");
    }
}

#[test]
fn a_few_outliers_do_not_prolong_an_ordinary_search() {
    let mut random = Random(5);
    let range = KeyRange::full();
    let mut vectors = random.clustered(20_020, 40, 101);
    let queries = vectors.split_off(20_000);
    vectors.iter_mut().skip(1).step_by(200).for_each(|vector| *vector = random.vector(40, 1.5));
    for distance in DistanceFunction::ALL {
        let lists = lists(distance, &vectors);
        let estimated = |vector: &Vec<f32>| {
            let query = Query::new(distance, vector.clone()).unwrap();
            lists.candidates(&Probe { is_exact: false, ..exact(&query, &range) }).count()
        };
        let mean = queries.iter().map(estimated).sum::<usize>() / queries.len();
        assert!(mean < 3000, "{distance:?}: {mean}");
    }
}

#[test]
fn candidates_stay_within_small_and_large_ranges() {
    let vectors = Random(3).clustered(20_000, 40, 7);
    let lists = lists(DistanceFunction::Euclidean, &vectors);
    let query = Query::new(DistanceFunction::Euclidean, vectors[0].clone()).unwrap();
    for end in [100, 150, 19_000] {
        let range = KeyRange { start: key(100).to_vec(), end: Some(key(end).to_vec()) };
        let found = lists.candidates(&exact(&query, &range));
        assert_eq!(found.map(|it| number(it.key)).collect::<BTreeSet<_>>(), (100..end).collect());
    }
}

#[test]
fn removed_vectors_release_their_memory() {
    let mut lists = lists(DistanceFunction::Cosine, &Random(4).clustered(10_000, 40, 7));
    assert!((1_900_000..2_100_000).contains(&lists.bytes()), "{}", lists.bytes());
    (0..10_000).for_each(|at| lists.remove(&key(at)));
    assert!(lists.bytes() < 70_000, "{}", lists.bytes());
}
