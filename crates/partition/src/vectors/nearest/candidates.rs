//! Finds the candidates of a search in inverted lists, in ascending order of a lower bound of their cost. The caller
//! reranks them with their exact vectors until the bound exceeds the cost of its last result.
//!
//! An exact search visits every list, and its bounds always hold. An approximate search visits the nearest lists until
//! its results have stopped improving, and its bounds usually hold. It therefore adapts to the data and to the filter,
//! and has no parameter to tune.
//!
//! # Invariants
//!
//! - A search skips lists only after it has found enough vectors that pass its filter.
//!
//! Tested by `tests.rs`.

use super::kernels::{difference, dot, dot_with_code, norm, squared_distance_f32};
use super::lists::{InvertedLists, Row, Slot};
use super::query::{Cost, Query, normalize};
use meridian_model::{DistanceFunction, KeyRange};
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::Bound;

/// A search among at most this many vectors is exact, and any other visits at least as many.
const EXACT_VECTORS_MAX: usize = 2048;
/// A search ends when it has visited this many times the vectors that it had visited at its last improvement.
const PATIENCE: usize = 3;
/// Improvements are observed among at least this many results, because fewer change too rarely.
const OBSERVED_RESULTS_MIN: usize = 10;
/// The vectors of a key range up to this size are looked up. A larger range acts as a filter.
const LOOKED_UP_VECTORS_MAX: usize = 16_384;
/// The standard deviations of the quantization error for which an approximate search allows.
const DEVIATIONS: f64 = 3.0;
/// Exceeds the relative rounding error of a sum of 4,096 terms in 32 lanes of `f32`.
const ROUNDING: f64 = 2e-5;

pub struct Probe<'a> {
    pub query: &'a Query,
    pub range: &'a KeyRange,
    pub top_k: usize,
    pub is_exact: bool,
}

pub struct Candidate<'l> {
    pub lower_bound: Cost,
    pub key: &'l [u8],
    /// The caller must still apply its filter.
    pub attributes: &'l [u8],
}

pub struct Candidates<'l> {
    lists: &'l InvertedLists,
    range: &'l KeyRange,
    heap: BinaryHeap<Reverse<(Cost, Slot)>>,
    pub is_exact: bool,
}

impl<'l> Iterator for Candidates<'l> {
    type Item = Candidate<'l>;

    fn next(&mut self) -> Option<Candidate<'l>> {
        loop {
            let Reverse((lower_bound, slot)) = self.heap.pop()?;
            let label = &self.lists.lists[slot.list as usize].labels[slot.row as usize];
            if self.range.contains(&label.key) {
                return Some(Candidate {
                    lower_bound,
                    key: &label.key,
                    attributes: &label.attributes,
                });
            }
        }
    }
}

impl InvertedLists {
    pub fn candidates<'l>(
        &'l self,
        probe: &Probe<'l>,
        filter: &mut dyn FnMut(&'l [u8]) -> bool,
    ) -> Candidates<'l> {
        let selected = self.rows_within(probe.range);
        let vectors = selected.as_ref().map_or(self.vectors(), |it| it.iter().map(Vec::len).sum());
        let is_exact = probe.is_exact || vectors <= EXACT_VECTORS_MAX;
        let mut point = probe.query.vector().to_vec();
        let is_zero = normalize(self.distance, &mut point);
        let mut progress = Progress::new(probe.top_k);
        let mut found = Vec::with_capacity(if is_exact { vectors } else { 2 * EXACT_VECTORS_MAX });
        for at in self.nearest_first(&point) {
            let (list, selected) = (&self.lists[at], selected.as_ref().map(|it| &it[at]));
            let count = selected.map_or(list.rows.len(), Vec::len);
            if count == 0 {
                continue;
            }
            let estimator = Estimator::new(self, at, (&point, is_zero), is_exact);
            for row in (0..count).map(|n| selected.map_or(n, |rows| rows[n])) {
                let code = &list.codes[row * self.dimensions..][..self.dimensions];
                let bound = estimator.lower_bound(list.rows[row], code);
                progress.visited += 1;
                if !is_exact && progress.is_improved_by(bound) {
                    let label = &list.labels[row];
                    if !probe.range.contains(&label.key) || !filter(&label.attributes) {
                        continue;
                    }
                    progress.improve(bound);
                }
                found.push(Reverse((bound, Slot { list: at as u32, row: row as u32 })));
            }
            if progress.has_converged() {
                break;
            }
        }
        Candidates { lists: self, range: probe.range, heap: found.into(), is_exact }
    }

    /// The rows of each list whose keys are in a range; none if those are all, or too many.
    fn rows_within(&self, range: &KeyRange) -> Option<Vec<Vec<usize>>> {
        let ends = [self.slots.first_key_value()?, self.slots.last_key_value()?];
        if ends.iter().all(|(key, _)| range.contains(key)) {
            return None;
        }
        let from =
            self.slots.range::<[u8], _>((Bound::Included(&range.start[..]), Bound::Unbounded));
        let mut within = from.take_while(|(key, _)| range.contains(key));
        let mut rows = vec![Vec::new(); self.lists.len()];
        for (_, slot) in within.by_ref().take(LOOKED_UP_VECTORS_MAX) {
            rows[slot.list as usize].push(slot.row as usize);
        }
        within.next().is_none().then_some(rows)
    }

    fn nearest_first(&self, point: &[f32]) -> impl Iterator<Item = usize> {
        // A list with long residuals can have large dot products, although its centroid has not.
        let reach = norm(point) * self.likely_cosine();
        let cost = |at: usize| match self.distance {
            DistanceFunction::DotProduct => {
                -dot(point, self.centroid(at)) - reach * f64::from(self.lists[at].radius)
            }
            _ => squared_distance_f32(point, self.centroid(at)).into(),
        };
        let mut order: Vec<_> = (0..self.lists.len()).map(|at| (Cost(cost(at)), at)).collect();
        order.sort_unstable();
        order.into_iter().map(|(_, at)| at)
    }

    /// A value that the cosine of two independent vectors rarely exceeds.
    fn likely_cosine(&self) -> f64 {
        (DEVIATIONS / (self.dimensions as f64).sqrt()).min(1.0)
    }
}

/// Decides when an approximate search ends.
struct Progress {
    best: BinaryHeap<Cost>,
    observed: usize,
    visited: usize,
    improved_at: usize,
}

impl Progress {
    fn new(top_k: usize) -> Self {
        let observed = top_k.max(OBSERVED_RESULTS_MIN);
        Progress { best: BinaryHeap::new(), observed, visited: 0, improved_at: 0 }
    }

    fn is_improved_by(&self, cost: Cost) -> bool {
        self.best.len() < self.observed || self.best.peek() > Some(&cost)
    }

    fn improve(&mut self, cost: Cost) {
        if self.best.len() == self.observed {
            self.best.pop();
        }
        self.best.push(cost);
        self.improved_at = self.visited;
    }

    fn has_converged(&self) -> bool {
        self.best.len() == self.observed
            && self.visited >= EXACT_VECTORS_MAX.max(PATIENCE * self.improved_at)
    }
}

/// Bounds the costs in one list. For a query `q`, the centroid `c` and a residual `r`, the dot product is `q·c + q·r`,
/// and the squared distance is `|q-c|² + |r|² - 2(q-c)·r`. The Cauchy-Schwarz inequality bounds the error of the code.
struct Estimator {
    distance: DistanceFunction,
    /// What the residual is multiplied with: `q` or `q-c`.
    factor: Vec<f32>,
    factor_norm: f64,
    /// The part of the cost that does not depend on the residual.
    base: f64,
    /// The largest assumed cosine between the factor and the error of a code.
    error_cosine: f64,
}

impl Estimator {
    fn new(
        lists: &InvertedLists,
        at: usize,
        (point, is_zero): (&[f32], bool),
        is_exact: bool,
    ) -> Self {
        let (distance, centroid) = (lists.distance, lists.centroid(at));
        let (base, factor) = if distance == DistanceFunction::DotProduct {
            (-dot(point, centroid), point.to_vec())
        } else {
            let factor = difference(point, centroid);
            (dot(&factor, &factor) * (1.0 - ROUNDING) + f64::from(is_zero), factor)
        };
        let error_cosine = if is_exact { 1.0 } else { lists.likely_cosine() };
        Estimator { distance, factor_norm: norm(&factor), factor, base, error_cosine }
    }

    fn lower_bound(&self, row: Row, code: &[i8]) -> Cost {
        let norm = f64::from(row.norm);
        let error = f64::from(row.error) * self.error_cosine + norm * ROUNDING;
        let product = f64::from(dot_with_code(&self.factor, code)) * f64::from(row.scale)
            + self.factor_norm * error;
        let squared = self.base + norm * norm * (1.0 - ROUNDING) - 2.0 * product;
        let bound = match self.distance {
            DistanceFunction::DotProduct => self.base - product,
            DistanceFunction::Euclidean => squared,
            // Between unit vectors it is half of the squared distance. The last term covers their normalization.
            DistanceFunction::Cosine => {
                (squared + f64::from(row.is_zero)) / 2.0 - ROUNDING * (self.factor_norm + norm)
            }
        };
        // After an overflow, only reranking can tell.
        Cost(if bound.is_finite() { bound } else { f64::NEG_INFINITY })
    }
}
