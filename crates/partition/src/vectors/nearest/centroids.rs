//! Chooses the centroids of inverted lists by k-means on a sample, in short steps.
//!
//! A part of the sample is held out. It predicts how the other vectors will fit the centroids, which makes it possible
//! to recognize vectors that are unlike the sample.
//!
//! Tested by `tests.rs` and `vectors/recall_tests.rs`.

use super::kernels::squared_distance_f32;
use super::query::normalize;
use meridian_model::DistanceFunction;

const SAMPLES_PER_LIST: usize = 24;
/// One vector of the sample in this many is held out.
const HELD_OUT_INTERVAL: usize = 6;
const ITERATIONS: usize = 4;
/// The residual of an outlier exceeds this percentile of the held-out vectors by [`OUTLIER_RATIO`].
const USUAL_PERCENTILE: usize = 95;
const OUTLIER_RATIO: f32 = 1.25;
/// Bounds the time to insert a vector.
const LISTS_MAX: usize = 1024;
/// The sample vectors that one step assigns.
const STEP_VECTORS: usize = 512;

/// The position of the centroid that is nearest to a vector.
pub(super) fn nearest(centroids: &[f32], vector: &[f32]) -> usize {
    let distances = centroids.chunks_exact(vector.len()).map(|it| squared_distance_f32(it, vector));
    distances.enumerate().min_by(|a, b| a.1.total_cmp(&b.1)).map_or(0, |(index, _)| index)
}

pub struct Training {
    pub(super) distance: DistanceFunction,
    pub(super) dimensions: usize,
    /// The concatenated centroids; at least one.
    pub(super) centroids: Vec<f32>,
    sample: Vec<Vec<f32>>,
    held_out: Vec<Vec<f32>>,
    /// The centroids of the first vectors in the current pass. The last pass assigns the held-out vectors.
    assigned: Vec<usize>,
    iterations: usize,
}

impl Training {
    /// The sample size for a partition with this many vectors. It determines the number of lists.
    pub fn sample_size(vectors: usize, dimensions: usize, bytes_max: usize) -> usize {
        let vector_bytes = 4 * dimensions + size_of::<Vec<f32>>() + size_of::<usize>();
        let lists = (4 * vectors.isqrt()).min(LISTS_MAX);
        (lists * SAMPLES_PER_LIST).min(bytes_max / vector_bytes).max(1)
    }

    pub fn new(distance: DistanceFunction, dimensions: usize, mut sample: Vec<Vec<f32>>) -> Self {
        for vector in &mut sample {
            normalize(distance, vector);
        }
        let mut centroids: Vec<f32> =
            sample.iter().step_by(SAMPLES_PER_LIST).flatten().copied().collect();
        centroids.resize(centroids.len().max(dimensions), 0.0);
        centroids.shrink_to_fit();
        let mut is_held_out = (1..).map(|n: usize| n.is_multiple_of(HELD_OUT_INTERVAL));
        let (held_out, sample) = sample.into_iter().partition(|_| is_held_out.next() == Some(true));
        let assigned = Vec::new();
        Training { distance, dimensions, centroids, sample, held_out, assigned, iterations: 0 }
    }

    /// Returns true when the training is complete.
    pub fn step(&mut self) -> bool {
        let is_last_pass = self.iterations == ITERATIONS;
        let vectors = if is_last_pass { &self.held_out } else { &self.sample };
        let next = vectors.iter().skip(self.assigned.len()).take(STEP_VECTORS);
        self.assigned.extend(next.map(|vector| nearest(&self.centroids, vector)));
        let has_ended = self.assigned.len() == vectors.len();
        if has_ended && !is_last_pass {
            self.move_to_means();
            self.iterations += 1;
        }
        has_ended && is_last_pass
    }

    /// Predicts for each list a number of rows that it is unlikely to exceed, if the partition has `vectors` vectors
    /// that resemble the sample.
    pub(super) fn predicted_rows(&self, vectors: usize) -> Vec<usize> {
        let mut counts = vec![SAMPLES_PER_LIST / HELD_OUT_INTERVAL; self.lists()];
        self.assigned.iter().for_each(|index| counts[*index] += 1);
        let weight = vectors.div_ceil(self.held_out.len().max(1));
        counts.into_iter().map(|count| count.saturating_mul(weight)).collect()
    }

    /// The distance from its centroid beyond which a vector is an outlier.
    pub(super) fn usual_residual_max(&self) -> f32 {
        let residual = |(index, vector): (&usize, &Vec<f32>)| {
            squared_distance_f32(
                &self.centroids[index * self.dimensions..][..self.dimensions],
                vector,
            )
        };
        let mut squares: Vec<_> = self.assigned.iter().zip(&self.held_out).map(residual).collect();
        squares.sort_unstable_by(f32::total_cmp);
        let usual = squares.get(squares.len() * USUAL_PERCENTILE / 100);
        usual.map_or(0.0, |it| it.sqrt() * OUTLIER_RATIO)
    }

    fn lists(&self) -> usize {
        self.centroids.len() / self.dimensions
    }

    fn move_to_means(&mut self) {
        let mut counts = vec![0.0; self.lists()];
        for (index, vector) in self.assigned.drain(..).zip(&self.sample) {
            counts[index] += 1.0;
            let weight: f64 = 1.0 / counts[index];
            for (mean, value) in self.centroids[index * self.dimensions..].iter_mut().zip(vector) {
                *mean = (f64::from(*mean) * (1.0 - weight) + f64::from(*value) * weight) as f32;
            }
        }
    }
}
