//! Random choices of the simulated world, separate from those of the code under test.
//!
//! Each part of the simulation has its own random stream, so that a change in one part affects the
//! others as little as possible.

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use std::ops::RangeInclusive;
use std::time::Duration;
use xxhash_rust::xxh64::xxh64;

/// Seeded dice.
#[derive(Clone)]
pub struct Dice(SmallRng);

impl Dice {
    /// Dice of a seed for one part of the world.
    pub fn new(seed: u64, part: u64) -> Dice {
        Dice(SmallRng::seed_from_u64(seed ^ part.wrapping_mul(0x9e37_79b9_7f4a_7c15)))
    }

    /// Dice of a seed for the part of the world that has this name.
    pub fn of(seed: u64, name: &str) -> Dice {
        Dice::new(seed, xxh64(name.as_bytes(), 0))
    }

    /// Dice for one of several instances. It draws nothing from these.
    pub fn fork(&self, instance: u64) -> Dice {
        Dice::new(self.clone().any(), instance)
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

    /// True so many times of a thousand.
    pub fn chance(&mut self, permille: u64) -> bool {
        self.below(1000) < permille
    }

    /// A position in a list of `len`; 0 for an empty one.
    pub fn place(&mut self, len: usize) -> usize {
        usize::try_from(self.below(len as u64)).unwrap_or(0)
    }

    pub fn pick<T: Clone>(&mut self, of: &[T]) -> Option<T> {
        of.get(self.place(of.len())).cloned()
    }
}
