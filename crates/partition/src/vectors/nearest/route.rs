//! Decides in which order a search visits the lists, and which of them an approximate search skips.
//!
//! A list is skipped only if two independent tests agree. [`Progress`] observes that the results have stopped improving,
//! which suffices where the centroids represent the vectors. [`Route::is_beyond`] concludes from the geometry that the
//! list is unlikely to contain a better vector, which also holds where they do not.
//!
//! The second test assumes that residuals point in random directions. Outliers that resemble the query do not, and can be
//! spread over all centroids, so their lists are judged by the worst case.
//!
//! Tested by `tests.rs` and `vectors/recall_tests.rs`.

use super::kernels::{ROUNDING, dot, norm, squared_distance_f32};
use super::lists::InvertedLists;
use super::query::Cost;
use meridian_model::DistanceFunction;
use std::collections::BinaryHeap;

/// A search among at most this many vectors is exact, and any other visits at least as many.
pub(super) const EXACT_VECTORS_MAX: usize = 2048;
/// A search has converged when it has visited this many times the vectors that it had visited at its last improvement.
const CONVERGENCE_RATIO: usize = 3;
/// Improvements are observed among at least this many results, because fewer change too rarely.
const OBSERVED_RESULTS_MIN: usize = 10;
/// The standard deviations by which a neighbor is assumed to lie toward another list.
const BOUNDARY_DEVIATIONS: f64 = 2.0;
/// The standard deviations by which a residual is assumed to increase a dot product.
const RESIDUAL_DEVIATIONS: f64 = 3.0;

pub(super) struct Route<'l> {
    lists: &'l InvertedLists,
    point: &'l [f32],
    length: f64,
    /// The occupied lists in ascending order of the squared distance of their centroids or, for the dot product, of the
    /// lowest cost that they are likely to contain with usual residuals.
    pub ranked_lists: Vec<(Cost, usize)>,
    boundary_cosine: f64,
}

impl<'l> Route<'l> {
    pub fn new(lists: &'l InvertedLists, point: &'l [f32]) -> Self {
        let length = norm(point);
        let reach = length * lists.likely_cosine(RESIDUAL_DEVIATIONS);
        let mut ranked_lists = Vec::with_capacity(lists.lists.len());
        for first in (0..lists.lists.len()).step_by(2) {
            let centroid = lists.centroid(first);
            let (rank, reach) = match lists.distance {
                // A list with long residuals can have large dot products, although its centroid has not.
                DistanceFunction::DotProduct => (-dot(point, centroid), Some(reach)),
                _ => (squared_distance_f32(point, centroid).into(), None),
            };
            for list_index in [first, first + 1]
                .into_iter()
                .filter(|list_index| !lists.lists[*list_index].rows.is_empty())
            {
                let radius =
                    f64::from(lists.lists[list_index].radius.min(lists.usual_residual_max));
                ranked_lists
                    .push((Cost(reach.map_or(rank, |reach| rank - reach * radius)), list_index));
            }
        }
        ranked_lists.sort_unstable();
        let boundary_cosine = lists.likely_cosine(BOUNDARY_DEVIATIONS);
        Route { lists, point, length, ranked_lists, boundary_cosine }
    }

    /// Whether a list with this rank is unlikely to contain a cost below the threshold.
    pub fn is_beyond(&self, list_index: usize, Cost(rank): Cost, Cost(threshold): Cost) -> bool {
        let squared_threshold = match self.lists.distance {
            DistanceFunction::DotProduct if self.lists.has_outliers(list_index) => {
                let gain = self.length * f64::from(self.lists.lists[list_index].radius);
                return -dot(self.point, self.lists.centroid(list_index)) - gain >= threshold;
            }
            DistanceFunction::DotProduct => return rank >= threshold,
            DistanceFunction::Euclidean => threshold,
            DistanceFunction::Cosine => 2.0 * threshold,
        };
        // Every vector of the list is beyond the plane halfway between its centroid and the nearest one. The distance
        // of the query from that plane is `rank_difference / (2 * separation)`.
        let (Cost(nearest_rank), nearest) = self.ranked_lists[0];
        let rank_difference = rank * (1.0 - ROUNDING) - nearest_rank;
        let is_outlier = nearest_rank.sqrt() > f64::from(self.lists.usual_residual_max);
        let cosine = if is_outlier && self.lists.has_outliers(list_index) {
            1.0
        } else {
            self.boundary_cosine
        };
        let reach = squared_threshold.max(0.0).sqrt() * cosine;
        let is_beyond = |separation: f64| rank_difference > 2.0 * separation * reach;
        let centroid = self.lists.centroid(list_index);
        let nearest_centroid = self.lists.centroid(nearest);
        // The triangle inequality decides most lists without reading their centroids again.
        is_beyond(rank.sqrt() + nearest_rank.sqrt())
            || is_beyond(squared_distance_f32(centroid, nearest_centroid).sqrt().into())
    }
}

/// Observes the upper bounds of the best vectors. Lower bounds would let imprecise codes hide real improvements.
pub(super) struct Progress {
    best: BinaryHeap<Cost>,
    observed: usize,
    /// Includes the vectors that the filter has rejected.
    pub visited: usize,
    improved_at: usize,
}

impl Progress {
    pub fn new(top_k: usize) -> Self {
        let observed = top_k.max(OBSERVED_RESULTS_MIN);
        Progress { best: BinaryHeap::new(), observed, visited: 0, improved_at: 0 }
    }

    #[inline]
    pub fn observe(&mut self, cost: Cost) {
        if self.best.len() == self.observed {
            if self.best.peek() <= Some(&cost) {
                return;
            }
            self.best.pop();
        }
        self.best.push(cost);
        self.improved_at = self.visited;
    }

    /// The cost of the last result, once the results have stopped improving.
    pub fn converged_cost(&self) -> Option<Cost> {
        let has_converged = self.best.len() == self.observed
            && self.visited >= EXACT_VECTORS_MAX.max(CONVERGENCE_RATIO * self.improved_at);
        self.best.peek().copied().filter(|_| has_converged)
    }
}
