//! Tests of `merging`.

use super::*;
use meridian_base::PartitionId;

fn log(first: u64, last: u64) -> ObjectName {
    let partition = PartitionId(16);
    ObjectName::Log { partition, first: Position(first), last: Position(last) }
}

#[test]
fn what_a_longer_segment_holds_is_superseded() {
    let segments = [log(1, 5), log(1, 3), log(4, 5), log(4, 8), log(6, 6), log(9, 9)];
    let found = superseded_segments(&segments);
    let expected = [(log(1, 3), log(1, 5)), (log(4, 5), log(4, 8)), (log(6, 6), log(4, 8))];
    assert_eq!(found, expected.into());
    assert!(superseded_segments(&[log(1, 5), log(3, 8)]).is_empty());
}

#[test]
fn runs_are_of_small_segments_side_by_side() {
    let one_each = |from: u64, count: u64| (from..from + count).map(|at| (log(at, at), 100));
    let many = RUN_MIN as u64;
    // A hole after the first run, a large segment after the second; the third is too short.
    let mut segments: Vec<_> = one_each(1, many).collect();
    segments.extend(one_each(many + 2, many));
    segments.push((log(2 * many + 2, 2 * many + 2), SMALL_BYTES));
    segments.extend(one_each(2 * many + 3, many - 1));
    segments.reverse();
    let found = compactable_runs(&segments);
    let expected = |from: u64| one_each(from, many).map(|(name, _)| name).collect::<Vec<_>>();
    assert_eq!(found, [expected(1), expected(many + 2)]);
    // Two leaders cut these differently.
    let overlapping: Vec<_> = (1..40).map(|at| (log(at, at + 1), 100)).collect();
    assert!(compactable_runs(&overlapping).is_empty());
}
