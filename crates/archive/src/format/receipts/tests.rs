//! What a receipt log says after outages, partitions and changes of the write region.

use super::Completeness::{Complete, Lagging, Unobserved};
use super::*;
use std::ops::RangeInclusive;

const TABLE: TableId = TableId(7);
const RECEIPT: Receipt =
    Receipt { table: TABLE, archived_since_ms: 0, received_ms: None, write_epoch: None };

/// Adds one observation for each second.
fn observe(log: &mut ReceiptLog, seconds: RangeInclusive<u64>, receipt: Receipt) {
    for second in seconds {
        log.observe(second * 1_000, 2_000, &[receipt]);
    }
}

fn current_until(second: u64) -> ReceiptLog {
    let mut log = ReceiptLog::default();
    observe(&mut log, 1..=second, RECEIPT);
    log
}

fn at(log: &ReceiptLog, second: u64) -> Option<Completeness> {
    log.completeness(TABLE, second * 1_000)
}

#[test]
fn an_outage_is_unobserved_even_if_the_region_has_caught_up_before_the_next_observation() {
    let mut log = current_until(10);
    let outage = Some(Unobserved { complete_ms: 10_000 });
    assert_eq!([at(&log, 13), at(&log, 30)], [Some(Complete), outage]);
    observe(&mut log, 60..=70, RECEIPT);
    assert_eq!([at(&log, 13), at(&log, 60)], [outage; 2]);
    assert_eq!([at(&log, 9), at(&log, 61)], [Some(Complete); 2]);
}

#[test]
fn a_region_lags_until_the_writes_arrive_or_their_origin_is_lost() {
    let mut log = current_until(10);
    observe(&mut log, 11..=30, Receipt { received_ms: Some(10_000), ..RECEIPT });
    let lagging = Some(Lagging { complete_ms: 10_000 });
    assert_eq!([at(&log, 11), at(&log, 13), at(&log, 32)], [Some(Complete), lagging, lagging]);
    observe(&mut log, 31..=50, RECEIPT);
    // The lost region returns, and its old timestamp does not cast doubt on the time of its absence.
    observe(&mut log, 51..=52, Receipt { received_ms: Some(10_000), ..RECEIPT });
    assert_eq!([at(&log, 30), at(&log, 40)], [lagging, Some(Complete)]);
}

#[test]
fn a_write_region_misses_nothing_unless_its_epoch_has_ended() {
    let after_outage = |epoch| {
        let mut log = ReceiptLog::default();
        observe(&mut log, 1..=10, Receipt { write_epoch: Some(4), ..RECEIPT });
        observe(&mut log, 60..=61, Receipt { received_ms: Some(10_000), ..RECEIPT });
        observe(&mut log, 62..=70, Receipt { write_epoch: Some(epoch), ..RECEIPT });
        at(&log, 30)
    };
    assert_eq!(after_outage(4), Some(Complete));
    assert_eq!(after_outage(9), Some(Unobserved { complete_ms: 10_000 }));
}

#[test]
fn a_history_that_precedes_the_log_is_unobserved() {
    let mut log = ReceiptLog::default();
    observe(&mut log, 60..=70, Receipt { archived_since_ms: 20_000, ..RECEIPT });
    assert_eq!([at(&log, 19), at(&log, 30)], [None, Some(Unobserved { complete_ms: 20_000 })]);
}

#[test]
fn a_table_that_is_no_longer_replicated_is_stored_once_more_and_then_expires() {
    let mut log = current_until(10);
    assert!(log.observe(11_000, 2_000, &[]));
    assert!(!log.observe(12_000, 2_000, &[]));
    assert_eq!([at(&log, 9), at(&log, 99)], [Some(Complete), None]);
    log.expire(11_000);
    assert_eq!(at(&log, 9), None);
}

#[test]
fn the_limit_on_gaps_forgets_none() {
    let mut log = current_until(10);
    for outage in 1..=100 {
        observe(&mut log, outage * 100..=outage * 100 + 10, RECEIPT);
    }
    assert_eq!(log.tables[&TABLE].gaps.len(), GAPS_MAX);
    assert!((0..100).all(|outage| at(&log, outage * 100 + 50) != Some(Complete)));
    assert_eq!(at(&log, 9_905), Some(Complete));
}

#[test]
fn format_1_is_read_and_written() {
    let sample = [12, 1, 9, 10, 1, 7, 1, 2, 8, 4, 3, 1, 5, 6, 4, 0];
    let log = ReceiptLog::decode("receipts", &sample).unwrap();
    let gap = Gap { from_ms: 5, until_ms: 6, complete_ms: 4, is_observed: false };
    assert_eq!(log.tables[&TABLE].gaps, [gap]);
    assert_eq!(log.encode(), sample);
    assert!((0..sample.len()).all(|end| ReceiptLog::decode("receipts", &sample[..end]).is_err()));
}
