//! How many partitions a table or global index starts with, for its throughput and for its data.
//!
//! Tested below.

use crate::table::{TableDefinition, Throughput};
use meridian_model::KeyRange;
use std::ops::RangeInclusive;

/// The most partitions that a table or index is created with for its throughput.
pub const INITIAL_PARTITIONS_MAX: u32 = 1024;
/// The most partitions that a table is created with for its data, so that the command fits into one log entry.
pub const FILLED_PARTITIONS_MAX: u32 = 65_536;
/// The capacity of one partition in DynamoDB, in units per second.
const PARTITION_CAPACITY: Throughput = Throughput { read_units: 3_000, write_units: 1_000 };
/// Throughput alone gives a table at most this many partitions for each node: more would not add capacity.
const PARTITIONS_PER_NODE_MAX: u64 = 16;

fn bounded(count: u64) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX).clamp(1, INITIAL_PARTITIONS_MAX)
}

/// The partitions for the provisioned and warm throughput of a table, or of one of its global indexes, in a region
/// of `nodes` nodes. The overrides of a replica count only after [`TableDefinition::in_region`].
pub fn for_throughput(table: &TableDefinition, index: Option<&str>, nodes: usize) -> u32 {
    let stated = match index {
        Some(name) => table.global_index(name).map_or([None; 2], |one| [one.throughput, one.warm]),
        None => [table.throughput, table.warm],
    };
    let needed = stated.into_iter().flatten().map(|Throughput { read_units, write_units }| {
        let for_reads = read_units.div_ceil(PARTITION_CAPACITY.read_units);
        for_reads.max(write_units.div_ceil(PARTITION_CAPACITY.write_units))
    });
    bounded(needed.max().unwrap_or(1).min(PARTITIONS_PER_NODE_MAX.saturating_mul(nodes as u64)))
}

/// The partitions of a new global index: as many as its table has, or as its own throughput needs.
pub fn for_index(
    table: &TableDefinition,
    index: &str,
    table_partitions: usize,
    nodes: usize,
) -> u32 {
    bounded(table_partitions as u64).max(for_throughput(table, Some(index), nodes))
}

/// Returns ranges of about `partition_bytes` each, whose number is within `count`. `sources` lists the ranges and sizes
/// of the data in order. The boundaries follow those of the sources, which reflect any skew and are then read only once.
pub fn ranges_for_data(
    sources: &[(KeyRange, u64)],
    mut partition_bytes: u64,
    count: RangeInclusive<u32>,
) -> Vec<KeyRange> {
    let (minimum, maximum) = count.into_inner();
    let total_bytes = sources.iter().fold(0, |sum, (_, bytes)| bytes.saturating_add(sum));
    partition_bytes = partition_bytes.max(total_bytes.div_ceil(maximum.into())).max(1);
    while total_bytes / partition_bytes >= u64::from(minimum) {
        let ranges = divide(sources, partition_bytes);
        if ranges.len() < minimum as usize {
            break;
        }
        if ranges.len() <= maximum as usize {
            return ranges;
        }
        partition_bytes = partition_bytes.saturating_add(partition_bytes.div_ceil(8));
    }
    KeyRange::full().split_evenly(minimum)
}

/// Divides the large sources, and joins adjacent small ones.
fn divide(sources: &[(KeyRange, u64)], partition_bytes: u64) -> Vec<KeyRange> {
    let mut ranges = Vec::<KeyRange>::new();
    let mut last_bytes = 0u64;
    for (range, bytes) in sources {
        last_bytes = last_bytes.saturating_add(*bytes);
        match ranges.last_mut().filter(|_| last_bytes <= partition_bytes) {
            Some(last) => last.end.clone_from(&range.end),
            None => {
                let pieces = bytes.saturating_add(partition_bytes / 2) / partition_bytes;
                ranges.extend(range.split_evenly(u32::try_from(pieces).unwrap_or(u32::MAX).max(1)));
                last_bytes = *bytes;
            }
        }
    }
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::{BillingMode, GlobalIndexDefinition, OnDemandMaximum};
    use meridian_model::{GlobalIndex, IndexProjection, KeyAttributes};
    use proptest::prelude::*;

    fn units(read_units: u64, write_units: u64) -> Option<Throughput> {
        Some(Throughput { read_units, write_units })
    }

    #[test]
    fn throughput_decides_within_the_limit_for_the_nodes() {
        let mut table = crate::region::tests::definition();
        assert_eq!(for_throughput(&table, None, 3), 1);
        table.billing = BillingMode::Provisioned;
        table.throughput = units(18_001, 2_000);
        assert_eq!(for_throughput(&table, None, 3), 7);
        table.warm = units(12_000, 40_000);
        assert_eq!([1, 3].map(|nodes| for_throughput(&table, None, nodes)), [16, 40]);
        table.warm = units(u64::MAX, 1);
        assert_eq!(for_throughput(&table, None, 100), INITIAL_PARTITIONS_MAX);

        let keys = KeyAttributes { partition: vec![table.key.partition.clone()], sort: Vec::new() };
        table.global_indexes.push(GlobalIndexDefinition {
            index: GlobalIndex {
                name: "i".to_owned(),
                keys,
                projection: IndexProjection::All,
                vector: None,
            },
            throughput: units(1, 9_000),
            on_demand: OnDemandMaximum::default(),
            warm: None,
        });
        let counts = [4, 20, 5_000].map(|partitions| for_index(&table, "i", partitions, 3));
        assert_eq!(counts, [9, 20, INITIAL_PARTITIONS_MAX]);
    }

    fn sources(sizes: &[u64]) -> Vec<(KeyRange, u64)> {
        let ranges = KeyRange::full().split_evenly(u32::try_from(sizes.len()).unwrap());
        ranges.into_iter().zip(sizes.iter().copied()).collect()
    }

    #[test]
    fn large_sources_are_divided_and_small_ones_joined() {
        let even = |parts| KeyRange::full().split_evenly(parts);
        assert_eq!(ranges_for_data(&sources(&[10; 8]), 100, 4..=1024), even(4));
        assert_eq!(ranges_for_data(&sources(&[120; 8]), 100, 4..=1024), even(8));
        assert_eq!(ranges_for_data(&sources(&[50; 16]), 100, 4..=1024), even(8));
        assert_eq!(ranges_for_data(&sources(&[400; 4]), 100, 4..=1024), even(16));
        assert_eq!(ranges_for_data(&sources(&[1 << 40; 4]), 100, 4..=1024), even(1024));
        let unbounded = 4..=FILLED_PARTITIONS_MAX;
        assert_eq!(ranges_for_data(&sources(&[204_800; 4]), 100, unbounded), even(8_192));
        assert_eq!(ranges_for_data(&sources(&[500, 0, 0, 0]), 100, 4..=1024).len(), 6);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn the_ranges_tile_the_keys(sizes in prop::collection::vec(0u64..900, 1..3_000), minimum in 1u32..300) {
            let ranges = ranges_for_data(&sources(&sizes), 100, minimum..=1024);
            prop_assert!((minimum as usize..=1024).contains(&ranges.len()));
            let starts = ranges.iter().map(|range| Some(range.start.clone())).chain([None]);
            let ends = ranges.iter().map(|range| range.end.clone());
            prop_assert!(starts.eq([Some(Vec::new())].into_iter().chain(ends)));
        }
    }
}
