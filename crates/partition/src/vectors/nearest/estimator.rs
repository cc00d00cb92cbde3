//! Bounds the cost of a vector from its code.

use super::kernels::{ROUNDING, difference, dot, dot_with_code, norm};
use super::lists::{InvertedLists, Row};
use super::query::Cost;
use meridian_model::DistanceFunction;

/// The standard deviations of the quantization error for which an approximate search allows.
const DEVIATIONS: f64 = 3.0;

/// Bounds the costs in one list. For a query `q`, the centroid `c` and a residual `r`, the dot product is `q·c + q·r`,
/// and the squared distance is `|q-c|² + |r|² - 2(q-c)·r`. The Cauchy-Schwarz inequality bounds the error of the code.
pub(super) struct Estimator {
    distance: DistanceFunction,
    /// The vector with which the residual is multiplied: `q` or `q-c`.
    factor: Vec<f32>,
    factor_norm: f64,
    /// The part of the cost that does not depend on the residual.
    base: f64,
    /// The largest assumed cosine between the factor and the error of a code.
    error_cosine: f64,
}

impl Estimator {
    pub fn new(
        lists: &InvertedLists,
        list_index: usize,
        point: &[f32],
        is_zero: bool,
        is_exact: bool,
    ) -> Self {
        let distance = lists.distance;
        let centroid = lists.centroid(list_index);
        let (base, factor) = if distance == DistanceFunction::DotProduct {
            (-dot(point, centroid), point.to_vec())
        } else {
            let factor = difference(point, centroid);
            (dot(&factor, &factor) * (1.0 - ROUNDING) + f64::from(is_zero), factor)
        };
        let error_cosine = if is_exact { 1.0 } else { lists.likely_cosine(DEVIATIONS) };
        Estimator { distance, factor_norm: norm(&factor), factor, base, error_cosine }
    }

    /// The lower and the upper bound. Only the lower one allows for all rounding.
    #[inline]
    pub fn bounds(&self, row: Row, code: &[i8]) -> (Cost, Cost) {
        let norm = f64::from(row.norm);
        let error = self.factor_norm * (f64::from(row.error) * self.error_cosine + norm * ROUNDING);
        let product = f64::from(dot_with_code(&self.factor, code)) * f64::from(row.scale) + error;
        let squared = self.base + norm * norm * (1.0 - ROUNDING) - 2.0 * product;
        let (lower, width) = match self.distance {
            DistanceFunction::DotProduct => (self.base - product, 2.0 * error),
            DistanceFunction::Euclidean => (squared, 4.0 * error),
            // Between unit vectors it is half of the squared distance. The margin covers their normalization.
            DistanceFunction::Cosine => {
                let margin = ROUNDING * (self.factor_norm + norm);
                ((squared + f64::from(row.is_zero)) / 2.0 - margin, 2.0 * (error + margin))
            }
        };
        if lower.is_finite() {
            (Cost(lower), Cost(lower + width))
        } else {
            // After an overflow the cost is unknown until the vector is reranked.
            (Cost(f64::NEG_INFINITY), Cost(f64::INFINITY))
        }
    }
}
