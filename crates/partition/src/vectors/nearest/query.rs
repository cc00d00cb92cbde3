//! Exact costs and scores.

use super::kernels::{dot, norm, squared_distance};
use meridian_model::DistanceFunction;
use std::cmp::Ordering;

/// Lower is nearer.
#[derive(Debug, Clone, Copy)]
pub struct Cost(pub f64);

impl Cost {
    /// DynamoDB's `Score`, which saturates at the range of `f32`.
    pub fn score(self, distance: DistanceFunction) -> f32 {
        let score = match distance {
            DistanceFunction::Cosine => self.0,
            DistanceFunction::DotProduct => 0.0 - self.0,
            DistanceFunction::Euclidean => self.0.sqrt(),
        };
        (score as f32).clamp(f32::MIN, f32::MAX)
    }
}

impl Ord for Cost {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.total_cmp(&other.0)
    }
}

impl PartialOrd for Cost {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Cost {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Cost {}

/// A search vector with its distance function.
#[derive(Debug, Clone, PartialEq)]
pub struct Query {
    distance: DistanceFunction,
    vector: Vec<f32>,
    squared_norm: f64,
}

/// The components are finite.
impl Eq for Query {}

impl Query {
    /// None if the vector is empty or not finite.
    pub fn new(distance: DistanceFunction, vector: Vec<f32>) -> Option<Self> {
        let squared_norm = dot(&vector, &vector);
        let is_valid = !vector.is_empty() && squared_norm.is_finite();
        is_valid.then_some(Query { distance, vector, squared_norm })
    }

    pub fn distance(&self) -> DistanceFunction {
        self.distance
    }

    pub fn vector(&self) -> &[f32] {
        &self.vector
    }

    /// Whether all vectors have the same cost.
    pub fn has_constant_cost(&self) -> bool {
        self.squared_norm == 0.0 && self.distance != DistanceFunction::Euclidean
    }

    pub fn cost(&self, vector: &[f32]) -> Cost {
        Cost(match self.distance {
            DistanceFunction::Cosine => match (self.squared_norm * dot(vector, vector)).sqrt() {
                0.0 => 1.0,
                norms => (1.0 - dot(&self.vector, vector) / norms).clamp(0.0, 2.0),
            },
            DistanceFunction::DotProduct => 0.0 - dot(&self.vector, vector),
            DistanceFunction::Euclidean => squared_distance(&self.vector, vector),
        })
    }
}

/// Scales a vector to unit length for the cosine distance. Returns true if that is impossible, because it is zero.
pub(super) fn normalize(distance: DistanceFunction, vector: &mut [f32]) -> bool {
    if distance != DistanceFunction::Cosine {
        return false;
    }
    let factor = norm(vector).recip();
    if factor.is_finite() {
        vector.iter_mut().for_each(|it| *it = (f64::from(*it) * factor) as f32);
    }
    factor.is_infinite()
}
