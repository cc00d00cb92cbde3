//! Histories written by hand, with the answers that a person would give.

use super::*;
use crate::faults::timeline::{Event, EventKind, TrialLog};
use crate::scenario::Operation;
use crate::workload::record::{ItemRequest, Key, ReportedContent, Write};
use std::collections::BTreeSet;

const RULE: RecoveryRule = RecoveryRule { window: 10 * SECOND, latency_max: 500 * MS, calls: 100 };

fn write(client: u16, sequence: u32) -> Write {
    Write { client, sequence }
}

fn record(at_ms: u64, took_ms: u64, status: CallStatus) -> Record {
    Record {
        client: 0,
        key: Key::Cold(write(0, at_ms as u32)),
        request: ItemRequest::Put(write(0, at_ms as u32)),
        status,
        seen: ReportedContent::Unreported,
        intended: at_ms * MS,
        started: at_ms * MS,
        ended: (at_ms + took_ms) * MS,
        region: None,
    }
}

/// Ten calls a second; those intended within a bad span take a second and end as unknown.
fn load(until_ms: u64, bad: &[(u64, u64)]) -> Vec<Record> {
    (0..until_ms)
        .step_by(100)
        .map(|at| {
            if bad.iter().any(|(from, to)| (*from..*to).contains(&at)) {
                record(at, 1000, CallStatus::Unknown)
            } else {
                record(at, 5, CallStatus::Ok)
            }
        })
        .collect()
}

fn rto_ms(records: &[Record], began_ms: u64, until_ms: u64) -> Option<u64> {
    recovery(records, began_ms * MS, until_ms * MS, &RULE).map(|rto| rto / MS)
}

#[test]
fn an_outage_counts_from_the_fault_to_the_first_good_call() {
    assert_eq!(rto_ms(&load(30_000, &[(5_000, 7_300)]), 5_000, 30_000), Some(2_305));
}

#[test]
fn without_an_outage_the_rto_is_the_interval_between_calls() {
    assert_eq!(rto_ms(&load(30_000, &[]), 5_000, 30_000), Some(100));
}

#[test]
fn the_catch_up_of_a_failback_is_no_outage() {
    let rto_ms = |kind, bad: &[(u64, u64)]| {
        let event = Event {
            region: "a".to_owned(),
            began: 5 * SECOND,
            done: Some(9 * SECOND),
            ended: None,
            kind,
            is_outage: false,
            cuts_replication: false,
        };
        let log = TrialLog { events: vec![event], ..TrialLog::default() };
        log.rto(&load(30_000, bad), 30 * SECOND, &RULE).unwrap() / MS
    };
    let failback = EventKind::Operation(Operation::Failback);
    let handover = (8_000, 8_700);
    assert_eq!(rto_ms(failback, &[handover]), 705);
    assert_eq!(rto_ms(failback, &[(6_000, 6_100), handover]), 2_705);
    assert_eq!(rto_ms(EventKind::Fault, &[handover]), 3_705);
}

#[test]
fn a_relapse_restarts_the_window() {
    let records = load(40_000, &[(5_000, 7_000), (12_000, 12_500)]);
    assert_eq!(rto_ms(&records, 5_000, 40_000), Some(7_505));
}

#[test]
fn one_bad_call_in_a_hundred_is_allowed() {
    let records = load(40_000, &[(5_000, 7_000), (12_000, 12_100)]);
    assert_eq!(rto_ms(&records, 5_000, 40_000), Some(2_005));
}

#[test]
fn slow_is_not_recovered() {
    let mut records = load(40_000, &[]);
    for slow in records.iter_mut().filter(|one| (5_000 * MS..8_000 * MS).contains(&one.intended)) {
        slow.ended = slow.intended + 600 * MS;
    }
    assert_eq!(rto_ms(&records, 5_000, 40_000), Some(3_005));
}

#[test]
fn a_window_that_is_not_over_proves_nothing() {
    assert_eq!(rto_ms(&load(16_000, &[(5_000, 7_000)]), 5_000, 16_000), None);
}

#[test]
fn a_load_below_its_intended_rate_proves_nothing() {
    let thin: Vec<Record> = load(40_000, &[]).into_iter().step_by(2).collect();
    assert_eq!(rto_ms(&thin, 5_000, 40_000), None);
}

#[test]
fn a_refused_condition_is_service() {
    let mut records = load(30_000, &[]);
    records.iter_mut().for_each(|one| one.status = CallStatus::Refused);
    assert_eq!(rto_ms(&records, 5_000, 30_000), Some(100));
}

#[test]
fn the_longest_gap_is_between_served_calls() {
    let records = load(20_000, &[(5_000, 7_000)]);
    let gap = longest_gap(&records, 5_000 * MS..=20_000 * MS, |one| Some(one.client));
    // From the end of the call of 4,900 to that of 7,000.
    assert_eq!(gap / MS, 2_100);
}

#[test]
fn a_gap_at_the_end_and_a_group_without_any_answer_count() {
    let mut records = load(20_000, &[(15_000, 20_000)]);
    assert_eq!(longest_gap(&records, 0..=20_000 * MS, |one| Some(one.client)) / MS, 5_095);
    let mut silent = record(1_000, 1_000, CallStatus::Unknown);
    silent.client = 9;
    records.push(silent);
    assert_eq!(longest_gap(&records, 0..=20_000 * MS, |one| Some(one.client)) / MS, 20_000);
}

#[test]
fn gaps_outside_the_span_do_not_count() {
    let records = load(20_000, &[(1_000, 4_000)]);
    assert_eq!(longest_gap(&records, 5_000 * MS..=20_000 * MS, |one| Some(one.client)) / MS, 100);
}

#[test]
fn requests_that_a_router_holds_do_not_shorten_the_outage() {
    let mut records = load(30_000, &[]);
    for held in records.iter_mut().filter(|one| (5_000 * MS..6_100 * MS).contains(&one.intended)) {
        held.ended = 6_100 * MS;
    }
    assert_eq!(rto_ms(&records, 5_000, 30_000), Some(1_100));
}

#[test]
fn a_stall_within_the_latency_limit_counts_even_after_a_served_call() {
    let mut records = load(30_000, &[]);
    for held in records.iter_mut().filter(|one| (5_100 * MS..5_500 * MS).contains(&one.intended)) {
        held.ended = 5_500 * MS;
    }
    assert_eq!(rto_ms(&records, 5_000, 30_000), Some(495));
}

#[test]
fn an_outage_is_charged_to_the_event_that_caused_it() {
    let worst = |bad: &[(u64, u64)]| {
        let events = [5_000 * MS, 9_000 * MS];
        worst_recovery(&load(40_000, bad), &events, 40_000 * MS, &RULE).map(|rto| rto / MS)
    };
    assert_eq!(worst(&[(9_000, 10_000)]), Some(1_100));
    assert_eq!(worst(&[(7_500, 9_300)]), Some(1_900), "a silence across an event counts in full");
    assert_eq!(worst(&[(5_000, 6_500), (9_000, 10_000)]), Some(1_505));
    assert_eq!(worst(&[(5_000, 10_000)]), Some(5_005), "no recovery between the events");
}

/// A fault at 10 s; the clients have left at 10.1 s.
fn failover(visible: Contents) -> ReplicationCheck {
    let acknowledged = (0, 10_100 * MS);
    ReplicationCheck { region: 0, began: 10 * SECOND, acknowledged, visible, failed_over: true }
}

#[test]
fn a_region_that_is_isolated_for_a_minute_has_an_rpo_of_a_minute() {
    let of = |region, record| Record { region: Some(region), ..record };
    let records = [
        of(0, cold(1, 9_000, CallStatus::Ok)),
        of(0, hot(2, 10_000, None)),
        of(0, hot(3, 70_000, Some(2))),
        of(1, cold(4, 70_050, CallStatus::Ok)),
    ];
    let visible = contents(&[(key(1), Some(1)), (HOT, None), (key(4), None)]);
    for failed_over in [true, false] {
        let acknowledged = (0, 70_100 * MS);
        let losses = losses(&Evidence {
            records: &records,
            past: &PastTrials::default(),
            exposures: &[ReplicationCheck {
                acknowledged,
                failed_over,
                ..failover(visible.clone())
            }],
            finals: &[contents(&[(key(1), Some(1)), (HOT, Some(3)), (key(4), Some(4))])],
            listed: &BTreeSet::new(),
        });
        assert_eq!((losses.rpo / MS, losses.missing, losses.merged), (60_000, 2, 2));
        assert_eq!(losses.unlisted.len(), if failed_over { 2 } else { 0 });
    }
}

#[test]
fn of_two_overlapping_writes_either_may_be_the_last() {
    let slow = put(HOT, write(1, 1), 9_000, 9_500, CallStatus::Ok, ReportedContent::Unreported);
    let losses = check(&[slow, hot(2, 9_200, None)], &[(HOT, Some(1))], &[(HOT, Some(1))], &[]);
    assert_eq!(losses, Losses::default());
}

fn put(
    key: Key,
    new: Write,
    from_ms: u64,
    to_ms: u64,
    status: CallStatus,
    seen: ReportedContent,
) -> Record {
    Record {
        client: new.client,
        key,
        request: ItemRequest::Put(new),
        status,
        seen,
        intended: from_ms * MS,
        started: from_ms * MS,
        ended: to_ms * MS,
        region: None,
    }
}

fn cold(sequence: u32, at_ms: u64, status: CallStatus) -> Record {
    let new = write(1, sequence);
    put(Key::Cold(new), new, at_ms, at_ms + 5, status, ReportedContent::Unreported)
}

const HOT: Key = Key::Hot { client: 1, slot: 0 };

fn hot(sequence: u32, at_ms: u64, before: Option<u32>) -> Record {
    let content = before.map(|sequence| write(1, sequence));
    put(
        HOT,
        write(1, sequence),
        at_ms,
        at_ms + 5,
        CallStatus::Ok,
        ReportedContent::Content(content),
    )
}

fn contents(entries: &[(Key, Option<u32>)]) -> Contents {
    entries.iter().map(|(key, sequence)| (*key, sequence.map(|one| write(1, one)))).collect()
}

fn check(
    records: &[Record],
    takeover: &[(Key, Option<u32>)],
    finals: &[(Key, Option<u32>)],
    listed: &[Key],
) -> Losses {
    check_after(&PastTrials::default(), records, takeover, finals, listed)
}

type Shown<'a> = &'a [(Key, Option<u32>)];

fn check_after(
    past: &PastTrials,
    records: &[Record],
    takeover: Shown<'_>,
    finals: Shown<'_>,
    listed: &[Key],
) -> Losses {
    losses(&Evidence {
        records,
        past,
        exposures: &[failover(contents(takeover))],
        finals: &[contents(finals)],
        listed: &listed.iter().copied().collect(),
    })
}

fn key(sequence: u32) -> Key {
    Key::Cold(write(1, sequence))
}

#[test]
fn a_write_that_returns_with_its_region_was_stranded() {
    let records = [
        cold(1, 5_000, CallStatus::Ok),
        cold(2, 9_900, CallStatus::Ok),
        cold(3, 9_950, CallStatus::Ok),
    ];
    let losses = check(
        &records,
        &[(key(1), Some(1)), (key(2), None), (key(3), None)],
        &[(key(1), Some(1)), (key(2), Some(2)), (key(3), Some(3))],
        &[key(2), key(3)],
    );
    assert_eq!((losses.missing, losses.stranded), (2, 2));
    assert_eq!((losses.merged, losses.overwritten), (2, 0));
    assert_eq!(losses.rpo / MS, 95);
    assert!(losses.lost.is_empty() && losses.unlisted.is_empty() && losses.foreign.is_empty());
}

#[test]
fn a_write_that_never_returns_is_lost() {
    let records = [cold(1, 9_900, CallStatus::Ok)];
    let losses = check(&records, &[(key(1), None)], &[(key(1), None)], &[]);
    assert_eq!(losses.lost, vec![(key(1), write(1, 1))]);
    assert_eq!((losses.stranded, losses.merged, losses.overwritten), (0, 0, 0));
    assert!(losses.unlisted.is_empty(), "lost is worse than unlisted and counted once");
}

#[test]
fn a_write_that_was_there_at_the_takeover_and_then_vanished_is_lost_too() {
    let records = [cold(1, 5_000, CallStatus::Ok)];
    let losses = check(&records, &[(key(1), Some(1))], &[(key(1), None)], &[]);
    assert_eq!((losses.missing, losses.lost.len()), (0, 1));
}

#[test]
fn a_returned_write_that_nobody_listed_is_named() {
    let records = [cold(1, 9_900, CallStatus::Ok)];
    let losses = check(&records, &[(key(1), None)], &[(key(1), Some(1))], &[]);
    assert_eq!(losses.unlisted, vec![(key(1), write(1, 1))]);
}

#[test]
fn unknown_and_failed_writes_are_never_missing() {
    let records = [cold(1, 9_900, CallStatus::Unknown), cold(2, 9_900, CallStatus::Failed)];
    let losses = check(&records, &[(key(1), None), (key(2), None)], &[(key(1), Some(1))], &[]);
    assert_eq!(losses, Losses::default());
}

#[test]
fn a_failed_write_that_is_visible_is_foreign() {
    let losses = check(&[cold(2, 9_900, CallStatus::Failed)], &[], &[(key(2), Some(2))], &[]);
    assert_eq!(losses.foreign, vec![key(2)]);
}

#[test]
fn a_write_after_the_fault_is_no_recovery_point_matter() {
    // Acknowledged by the survivor, but the survey of another moment may not show it.
    let losses =
        check(&[cold(1, 12_000, CallStatus::Ok)], &[(key(1), None)], &[(key(1), Some(1))], &[]);
    assert_eq!(losses.missing, 0);
}

#[test]
fn a_hot_key_written_again_elsewhere_overwrites_the_stranded_write() {
    let records = [hot(1, 8_000, None), hot(2, 9_900, Some(1)), hot(3, 13_000, Some(1))];
    // When the survey came by, the key had been written again already.
    let losses = check(&records, &[(HOT, Some(3))], &[(HOT, Some(3))], &[HOT]);
    assert_eq!((losses.missing, losses.merged, losses.overwritten), (1, 0, 1));
    assert_eq!(losses.rpo / MS, 95);
    assert!(losses.lost.is_empty() && losses.unlisted.is_empty());
}

#[test]
fn an_overwritten_write_that_nobody_listed_is_named() {
    let records = [hot(2, 9_900, Some(1)), hot(3, 13_000, Some(1))];
    let losses = check(&records, &[(HOT, Some(3))], &[(HOT, Some(3))], &[]);
    assert_eq!(losses.unlisted, vec![(HOT, write(1, 2))]);
}

#[test]
fn a_stranded_write_may_win_over_a_later_one_by_its_clock() {
    let records = [hot(2, 9_900, Some(1)), hot(3, 13_000, Some(1))];
    let losses = check(&records, &[(HOT, Some(3))], &[(HOT, Some(2))], &[HOT]);
    assert_eq!((losses.missing, losses.merged, losses.overwritten), (1, 1, 1));
    assert!(losses.lost.is_empty() && losses.unlisted.is_empty());
}

#[test]
fn an_old_value_that_was_never_stranded_may_not_win() {
    let records = [hot(2, 5_000, Some(1)), hot(3, 13_000, Some(2))];
    let losses = check(&records, &[(HOT, Some(3))], &[(HOT, Some(2))], &[HOT]);
    assert_eq!(losses.lost, vec![(HOT, write(1, 3))]);
}

/// A write of the hot key that times out after a second.
fn timed_out(sequence: u32, at_ms: u64) -> Record {
    let new = write(1, sequence);
    put(HOT, new, at_ms, at_ms + 1_000, CallStatus::Unknown, ReportedContent::Unreported)
}

#[test]
fn a_write_that_a_delayed_one_may_have_replaced_counts_but_need_not_be_listed() {
    let records = [hot(1, 6_000, None), timed_out(2, 7_000), hot(3, 9_000, Some(1))];
    let losses = check(&records, &[(HOT, Some(2))], &[(HOT, Some(2))], &[]);
    assert_eq!((losses.missing, losses.rpo / MS), (1, 995));
    assert!(losses.lost.is_empty() && losses.unlisted.is_empty(), "{losses:?}");
}

#[test]
fn a_write_that_may_have_followed_an_unknown_one_must_be_listed() {
    let unlisted =
        |records: &[Record]| check(records, &[(HOT, Some(1))], &[(HOT, Some(1))], &[]).unlisted;
    let direct = [timed_out(1, 5_000), hot(2, 7_000, Some(1)), hot(3, 9_000, Some(2))];
    assert_eq!(unlisted(&direct), vec![(HOT, write(1, 2)), (HOT, write(1, 3))]);
    let undecided = [timed_out(1, 5_000), timed_out(2, 7_000), hot(3, 9_000, Some(2))];
    assert_eq!(unlisted(&undecided), vec![(HOT, write(1, 3))]);
}

#[test]
fn a_key_with_an_older_write_is_looked_up_in_the_other_survivors() {
    let records = [
        hot(1, 8_000, None),
        hot(2, 9_000, Some(1)),
        cold(3, 9_100, CallStatus::Ok),
        cold(4, 9_200, CallStatus::Ok),
    ];
    let exposure = failover(contents(&[(HOT, Some(1)), (key(3), Some(3)), (key(4), None)]));
    assert_eq!(exposure.outdated_keys(&records), BTreeSet::from([HOT, key(4)]));
    let ahead = contents(&[(HOT, Some(2)), (key(4), Some(4))]);
    assert_eq!(exposure.keys_newer_in(&ahead), BTreeSet::from([HOT, key(4)]));
    assert!(exposure.keys_newer_in(&exposure.visible).is_empty());
}

/// A trial in which the hot key was written with 1, and 2 was never answered.
fn past() -> PastTrials {
    let unknown =
        put(HOT, write(1, 2), 2_000, 3_000, CallStatus::Unknown, ReportedContent::Unreported);
    let mut past = PastTrials::default();
    past.add(&[hot(1, 1_000, None), unknown], &contents(&[(HOT, Some(1))]));
    past
}

#[test]
fn what_an_earlier_trial_left_behind_is_not_foreign() {
    let unknown =
        put(HOT, write(1, 3), 9_900, 10_900, CallStatus::Unknown, ReportedContent::Unreported);
    for visible in [1, 2, 3] {
        let losses = check_after(&past(), &[unknown], &[], &[(HOT, Some(visible))], &[]);
        assert_eq!(losses, Losses::default(), "{visible}");
    }
    let nobodys = check_after(&past(), &[unknown], &[], &[(HOT, Some(4))], &[]);
    assert_eq!(nobodys.foreign, vec![HOT]);
}

#[test]
fn what_an_earlier_trial_left_behind_may_not_outlive_a_new_write() {
    let losses = check_after(&past(), &[hot(3, 5_000, Some(1))], &[], &[(HOT, Some(1))], &[]);
    assert_eq!(losses.lost, vec![(HOT, write(1, 3))]);
    assert!(losses.foreign.is_empty());
}

#[test]
fn every_region_is_held_to_it() {
    let records = [cold(1, 5_000, CallStatus::Ok)];
    let losses = losses(&Evidence {
        records: &records,
        past: &PastTrials::default(),
        exposures: &[],
        finals: &[contents(&[(key(1), Some(1))]), contents(&[(key(1), None)])],
        listed: &BTreeSet::new(),
    });
    assert_eq!(losses.lost.len(), 1);
}

#[test]
fn calls_are_counted_by_intended_start() {
    let records = load(10_000, &[(5_000, 6_000)]);
    assert_eq!(count(&records, CallStatus::Unknown, 0..10_000 * MS), 10);
    assert_eq!(count(&records, CallStatus::Unknown, 0..5_500 * MS), 5);
}

#[test]
fn percentiles_are_by_nearest_rank() {
    let values: Vec<f64> = (1..=10).rev().map(f64::from).collect();
    assert_eq!(percentile(&values, 50.0), Some(5.0));
    assert_eq!(percentile(&values, 99.0), Some(10.0));
    assert_eq!(percentile(&[3.0], 50.0), Some(3.0));
    assert_eq!(percentile(&[], 50.0), None);
}
