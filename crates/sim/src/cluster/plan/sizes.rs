//! The sizes of items, and the reduced limit in bytes that such items reach.

use super::Plan;
use crate::cluster::workload::tables;
use crate::random::Random;
use meridian_replica::options::SplitLimits;
use serde_json::{Value, json};

/// Steps are below 16 KiB.
const STEP_BITS_MAX: u64 = 14;
/// Fillers are below 8 KiB.
const FILLER_BITS_MAX: u64 = 13;
const FILLED_ITEMS_PERMILLE: u64 = 250;

/// A positive number of at most `bits_max` bits. Every length in bits is equally likely.
fn log_uniform(random: &mut Random, bits_max: u64) -> usize {
    let lowest = 1_usize << random.below(bits_max);
    lowest + random.index(lowest)
}

pub(super) fn draw_step_bytes(seed: u64) -> Option<usize> {
    let mut random = Random::of(seed, "step bytes");
    random.chance(500).then(|| log_uniform(&mut random, STEP_BITS_MAX))
}

impl Plan {
    /// As [`tables::item`], with a size that depends on the seed and the value. All items stay small if partitions
    /// split at a few hundred bytes, because each large one would cause a series of splits.
    pub fn sized_item(&self, key: &str, value: u64) -> Value {
        let mut item = tables::item(key, value);
        let mut random = Random::of(self.seed, "item sizes").fork(value);
        if self.splits.bytes == SplitLimits::default().bytes && random.chance(FILLED_ITEMS_PERMILLE)
        {
            let filler = "x".repeat(log_uniform(&mut random, FILLER_BITS_MAX));
            item["filler"] = json!({"S": filler});
        }
        item
    }
}
