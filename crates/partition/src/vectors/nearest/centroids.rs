//! Chooses the centroids of inverted lists by k-means on a sample, in short steps.

use super::kernels::squared_distance_f32;
use super::query::normalize;
use meridian_model::DistanceFunction;

const SAMPLES_PER_LIST: usize = 24;
const ITERATIONS: usize = 4;
/// Bounds the time to insert a vector.
const LISTS_MAX: usize = 1024;
/// The sample vectors that one step assigns.
const STEP_VECTORS: usize = 512;

/// The position of the centroid that is nearest to a vector.
pub(super) fn nearest(centroids: &[f32], vector: &[f32]) -> usize {
    let distances = centroids.chunks_exact(vector.len()).map(|it| squared_distance_f32(it, vector));
    distances.enumerate().min_by(|a, b| a.1.total_cmp(&b.1)).map_or(0, |(at, _)| at)
}

pub struct Training {
    pub(super) distance: DistanceFunction,
    pub(super) dimensions: usize,
    /// One after the other; at least one.
    pub(super) centroids: Vec<f32>,
    sample: Vec<Vec<f32>>,
    /// The centroids of the first sample vectors in the current iteration.
    assigned: Vec<usize>,
    iterations: usize,
}

impl Training {
    /// The size of a sample for a partition of so many vectors, which determines the number of lists.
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
        Training { distance, dimensions, centroids, sample, assigned: Vec::new(), iterations: 0 }
    }

    /// Returns true when the training is complete.
    pub fn step(&mut self) -> bool {
        let next = self.sample.iter().skip(self.assigned.len()).take(STEP_VECTORS);
        self.assigned.extend(next.map(|vector| nearest(&self.centroids, vector)));
        if self.assigned.len() == self.sample.len() {
            self.move_to_means();
            self.iterations += 1;
        }
        self.iterations >= ITERATIONS
    }

    fn move_to_means(&mut self) {
        let mut counts = vec![0.0; self.centroids.len() / self.dimensions];
        for (at, vector) in self.assigned.drain(..).zip(&self.sample) {
            counts[at] += 1.0;
            let weight: f64 = 1.0 / counts[at];
            for (mean, value) in self.centroids[at * self.dimensions..].iter_mut().zip(vector) {
                *mean = (f64::from(*mean) * (1.0 - weight) + f64::from(*value) * weight) as f32;
            }
        }
    }
}
