//! Plans segment compaction: which segments of a partition to combine, and which are superseded.
//!
//! A continuously written partition uploads one segment per second, so without compaction a restore
//! long after the last base would read hundreds of thousands of them.
//!
//! # Invariants
//!
//! - A run covers its positions without gaps or overlaps.
//! - A segment is superseded only by one that contains all of it.
//!
//! Tested by `compaction/tests.rs`.

#[cfg(test)]
mod tests;

use crate::format::names::ObjectName;
use meridian_base::Position;
use std::collections::BTreeMap;

/// The minimum number of consecutive small segments that are compacted.
const RUN_MIN: usize = 16;
/// Only segments whose stored size is below this are compacted.
const SMALL_BYTES: u64 = 1024 * 1024;

/// Maps each segment of one partition that another segment contains to the containing segment that extends farthest.
pub fn superseded_segments(segments: &[ObjectName]) -> BTreeMap<ObjectName, ObjectName> {
    let mut sorted: Vec<_> =
        segments.iter().filter_map(|name| Some((name.range()?, *name))).collect();
    // Among segments with the same first position, the longest sorts first.
    sorted.sort_unstable_by_key(|((first, last), _)| (*first, std::cmp::Reverse(*last)));
    let mut found = BTreeMap::new();
    let mut farthest: Option<(Position, ObjectName)> = None;
    for ((_, last), name) in sorted {
        match farthest {
            Some((reached, container)) if last <= reached => drop(found.insert(name, container)),
            _ => farthest = Some((last, name)),
        }
    }
    found
}

/// Finds the runs of consecutive small segments to compact. `segments` are those of one partition, with their sizes,
/// and none may be superseded.
pub fn compactable_runs(segments: &[(ObjectName, u64)]) -> Vec<Vec<ObjectName>> {
    let mut small: Vec<_> = segments
        .iter()
        .filter(|(_, bytes)| *bytes < SMALL_BYTES)
        .filter_map(|(name, _)| Some((name.range()?, *name)))
        .collect();
    small.sort_unstable();
    let mut runs: Vec<Vec<ObjectName>> = Vec::new();
    let mut next = None;
    for ((first, last), name) in small {
        match runs.last_mut().filter(|_| next == Some(first)) {
            Some(run) => run.push(name),
            None => runs.push(vec![name]),
        }
        next = Some(last.next());
    }
    runs.retain(|run| run.len() >= RUN_MIN);
    runs
}
