//! Missed writes: whether a region can tell that its change log lacks an item's state at some time.

use super::*;
use crate::logs::changes::{CopyFrom, ReadLimits, copy_page, outgoing, read_changes};
use crate::logs::findings;
use crate::record::{ChangeRecord, MissedWrite};
use meridian_base::{Change, Position, Version};
use proptest::prelude::*;
use proptest::sample::Index;

const ALL: ReadLimits = ReadLimits { records: usize::MAX, bytes: usize::MAX };

fn archived(region: u16) -> Leader {
    let mut leader = Leader::new(region);
    for consumer in [Consumer::Archive, Consumer::Region(9)] {
        leader.evaluator.start_consumer(consumer).unwrap();
    }
    leader.flush();
    leader
}

fn log(leader: &Leader, after: Position) -> Vec<ChangeRecord> {
    let engine = leader.replica.engine();
    let spec = leader.replica.spec();
    read_changes(engine.as_ref(), spec.partition, after, ALL).unwrap().records
}

fn missed(leader: &Leader) -> Vec<MissedWrite> {
    let view = leader.replica.engine().view().unwrap();
    let found = findings::missed(view.as_ref(), leader.replica.spec(), 0, usize::MAX).unwrap();
    found.into_iter().map(|(_, record)| record).collect()
}

fn deliver(leader: &mut Leader, change: Change) {
    leader.evaluator.evaluate_replicated(change, false, leader.now_ms).unwrap();
    leader.flush();
}

/// The newest version up to a time in a change log.
fn state_at(log: &[ChangeRecord], at_ms: u64) -> Option<Version> {
    log.iter().map(|it| it.version).filter(|it| it.hlc.ms() <= at_ms).max()
}

/// A region that has written one item at 1, 3 and 5 s.
fn origin() -> Leader {
    let mut origin = archived(1);
    for now_ms in [1000, 3000, 5000] {
        origin.now_ms = now_ms;
        origin.done(&put(1, "v"));
    }
    origin
}

#[test]
fn only_an_archived_partition_records_and_only_what_is_out_of_order() {
    let changes = outgoing(log(&origin(), Position(0)), false);
    for (mut leader, order, expected) in
        [(archived(2), [0, 1, 2], 0), (archived(2), [0, 2, 1], 2), (Leader::new(2), [0, 2, 1], 0)]
    {
        leader.now_ms = 5000;
        order.into_iter().for_each(|at| deliver(&mut leader, changes[at].clone()));
        assert_eq!(missed(&leader).len(), expected);
    }
}

#[test]
fn a_copy_may_hide_the_state_at_any_earlier_time() {
    let origin = origin();
    let mut receiver = archived(2);
    let view = origin.replica.engine().view().unwrap();
    let page = copy_page(view.as_ref(), origin.replica.spec(), &CopyFrom::default(), ALL).unwrap();
    receiver.now_ms = 5000;
    deliver(&mut receiver, page.changes[0].clone());
    let hides = |at_ms| missed(&receiver).iter().any(|it| it.may_hide_state_at(at_ms));
    assert_eq!([2000, 4000, 5000].map(hides), [true, true, false]);
}

#[derive(Debug, Clone)]
enum Step {
    Write { region: usize, after_ms: u64, deletes: bool },
    Send { from: usize, to: usize, coalesces: bool },
    Deliver { which: Index, repeats: bool },
}

fn step() -> impl Strategy<Value = Step> {
    let region = || 0..3usize;
    let rarely = || prop::bool::weighted(0.2);
    prop_oneof![
        (region(), 1..7u64, rarely()).prop_map(|(region, tenths, deletes)| Step::Write {
            region,
            after_ms: tenths * 100,
            deletes
        }),
        (region(), 1..3usize, any::<bool>()).prop_map(|(from, by, coalesces)| Step::Send {
            from,
            to: (from + by) % 3,
            coalesces
        }),
        (any::<Index>(), rarely()).prop_map(|(which, repeats)| Step::Deliver { which, repeats }),
    ]
}

/// Runs the steps on one item in three regions, and then delivers the rest.
fn run(steps: Vec<Step>) -> [Leader; 3] {
    let mut regions = [1, 2, 3].map(archived);
    let mut sent = [[Position(0); 3]; 3];
    let mut in_flight = Vec::new();
    let links = [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)];
    let rest = links.map(|(from, to)| Step::Send { from, to, coalesces: true });
    for step in steps.into_iter().chain(rest) {
        match step {
            Step::Write { region, after_ms, deletes } => {
                regions.iter_mut().for_each(|leader| leader.now_ms += after_ms);
                regions[region].done(&if deletes { delete(1) } else { put(1, "v") });
            }
            Step::Send { from, to, coalesces } => {
                let changes = outgoing(log(&regions[from], sent[from][to]), coalesces);
                sent[from][to] = regions[from].replica.header().position;
                in_flight.extend(changes.into_iter().map(|change| (to, change)));
            }
            Step::Deliver { .. } if in_flight.is_empty() => {}
            Step::Deliver { which, repeats } => {
                let at = which.index(in_flight.len());
                let (to, change) =
                    if repeats { in_flight[at].clone() } else { in_flight.remove(at) };
                deliver(&mut regions[to], change);
            }
        }
    }
    in_flight.into_iter().for_each(|(to, change)| deliver(&mut regions[to], change));
    regions
}

proptest! {
    #[test]
    fn a_region_doubts_each_state_that_it_lacks_and_at_whole_seconds_no_other(
        steps in prop::collection::vec(step(), 1..40),
    ) {
        let regions = run(steps);
        let logs = regions.each_ref().map(|leader| log(leader, Position(0)));
        let all = logs.concat();
        for (leader, log) in regions.iter().zip(&logs) {
            let missed = missed(leader);
            for at_ms in (1000..=leader.now_ms).step_by(100) {
                let known = state_at(log, at_ms);
                let is_lacking = known != state_at(&all, at_ms);
                let doubts = missed.iter().any(|it| it.may_hide_state_at(at_ms) && Some(it.version) > known);
                let may_err = doubts && at_ms % 1000 != 0;
                prop_assert!(doubts == is_lacking || may_err, "at {at_ms}: {known:?}, {missed:?}");
            }
        }
    }
}
