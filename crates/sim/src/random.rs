//! Random choices of the simulated world, separate from those of the code under test.
//!
//! Each part of the simulation has its own random stream, so that a change in one part affects the
//! others as little as possible.

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use std::ops::RangeInclusive;
use std::time::Duration;
use xxhash_rust::xxh64::xxh64;

/// A seeded random number generator.
#[derive(Clone)]
pub struct Random(SmallRng);

impl Random {
    /// Creates the random stream that a seed has for one numbered component of the simulation.
    pub fn new(seed: u64, part: u64) -> Random {
        Random(SmallRng::seed_from_u64(seed ^ part.wrapping_mul(0x9e37_79b9_7f4a_7c15)))
    }

    /// Creates the random stream that a seed has for the component with this name.
    pub fn of(seed: u64, name: &str) -> Random {
        Random::new(seed, xxh64(name.as_bytes(), 0))
    }

    /// Derives the stream of one of several instances, without advancing this stream.
    pub fn fork(&self, instance: u64) -> Random {
        Random::new(self.clone().any(), instance)
    }

    pub fn within(&mut self, range: RangeInclusive<u64>) -> u64 {
        self.between(*range.start(), *range.end())
    }

    pub fn any(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// A number in `0..bound`; 0 where `bound` is 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        if bound == 0 { 0 } else { self.any() % bound }
    }

    /// A number in `low..=high`.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.below(high.saturating_sub(low).saturating_add(1))
    }

    /// A number in `-bound..=bound`.
    pub fn around_zero(&mut self, bound: u64) -> i64 {
        self.below(2 * bound + 1).cast_signed() - bound.cast_signed()
    }

    /// A duration of `low..=high` ms.
    pub fn millis(&mut self, low: u64, high: u64) -> Duration {
        Duration::from_millis(self.between(low, high))
    }

    /// Returns true with a probability of `permille` / 1000.
    pub fn chance(&mut self, permille: u64) -> bool {
        self.below(1000) < permille
    }

    /// A random index into a list of length `len`; 0 for an empty list.
    pub fn index(&mut self, len: usize) -> usize {
        usize::try_from(self.below(len as u64)).unwrap_or(0)
    }

    pub fn pick<T: Clone>(&mut self, of: &[T]) -> Option<T> {
        of.get(self.index(of.len())).cloned()
    }
}
