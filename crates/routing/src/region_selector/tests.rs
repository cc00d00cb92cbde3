//! Tests of `region_selector`.

mod currency;
mod degraded;
mod handover;
mod last_resort;
mod notices;
mod order;
mod pauses;
mod provisional;

use super::*;
use serde_json::json;

const LEAVE: Duration = Duration::from_millis(1000);

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// Three regions a, b, c; `up` answer probes every 100 ms.
#[derive(Clone)]
struct Script {
    selector: RegionSelector,
    restored_ms: u64,
    incarnation: u64,
    /// What the nodes of each region report in response to probes.
    reports: [Option<ProbeHealth>; 3],
    now: u64,
    moves: Vec<(u64, &'static str)>,
}

const NAMES: [&str; 3] = ["a", "b", "c"];

impl Script {
    fn new() -> Self {
        Script::with(false)
    }

    /// A router with both optional settings on or off. With them, it is not idle during its first minute.
    fn with(is_enabled: bool) -> Self {
        let policy = Policy {
            leave_after: LEAVE,
            leave_degraded: is_enabled,
            follow_routers: is_enabled,
            catch_up_grace: ms(4_000),
            protects_serving_region: true,
        };
        let mut selector = RegionSelector::new(NAMES.iter().map(|n| (*n).to_owned()), policy);
        if is_enabled {
            selector.record_write(0, ms(0));
        }
        let reports = Default::default();
        Script { selector, restored_ms: 0, incarnation: 0, reports, now: 0, moves: Vec::new() }
    }

    /// The same after 5 s in which all regions were Active, healthy and caught up.
    fn settled(is_enabled: bool) -> Self {
        let mut s = Script::with(is_enabled);
        s.activate().run(5_000, "abc");
        s
    }

    fn activate(&mut self) -> &mut Self {
        let lag_ms = NAMES.map(|name| (name.to_owned(), 100)).into();
        self.reports.fill(Some(ProbeHealth { is_target: true, lag_ms, ..ProbeHealth::default() }));
        NAMES.iter().fold(self, |s, name| s.record(name, Status::Active, 1))
    }

    /// A new process with the state that this one has saved.
    fn restarted(&self) -> Self {
        let mut s = Script::with(self.selector.policy.follow_routers);
        s.selector.restore(self.selector.abandoned_regions(), self.selector.notices());
        self.selector.pending_return().into_iter().for_each(|waiting| s.selector.resume(waiting));
        s
    }

    fn report(&mut self, region: usize) -> &mut ProbeHealth {
        self.reports[region].as_mut().unwrap()
    }

    fn hear(&mut self, other: &Script) -> &mut Self {
        other.selector.notices().into_iter().for_each(|notice| self.selector.apply_notice(notice));
        self
    }

    fn abandoned_regions(&self) -> String {
        self.selector.abandoned_regions().into_iter().map(|it| it.region).collect()
    }

    /// Lets time pass until `until`, ms.
    fn run(&mut self, until: u64, up: &str) -> &mut Self {
        while self.now < until {
            self.now += 100;
            for (index, name) in NAMES.iter().enumerate() {
                if up.contains(name) {
                    self.selector.record_response(index, ms(self.now));
                    if let Some(health) = &self.reports[index] {
                        self.selector.record_health(index, ms(self.now), health.clone());
                        self.selector.record_currency(
                            index,
                            ms(self.now),
                            health.currency.as_slice(),
                        );
                    }
                }
            }
            self.selector.confirm_failovers(ms(self.now));
            if let Some(step) = self.selector.decide(ms(self.now)) {
                assert_eq!(step.to, self.selector.current());
                self.moves.push((self.now, NAMES[step.to]));
            }
        }
        self
    }

    fn record(&mut self, name: &str, status: Status, epoch: u64) -> &mut Self {
        let restored_ms = self.restored_ms;
        let incarnation = self.incarnation;
        let record =
            Record { status, epoch, restored_ms, incarnation, target: None, is_automatic: false };
        self.selector.apply_record(name, record);
        self
    }

    /// A record that becomes Active by a restore.
    fn restore(&mut self, name: &str, epoch: u64) -> &mut Self {
        self.restored_ms += 1_000;
        self.record(name, Status::Active, epoch)
    }

    fn moved(&mut self) -> Vec<(u64, &'static str)> {
        std::mem::take(&mut self.moves)
    }
}

fn saved_in_format_1(restored_ms: Option<u64>) -> Vec<Abandoned> {
    serde_json::from_value(json!([{"region": "a", "restored_ms": restored_ms}])).unwrap()
}

#[test]
fn a_silent_region_is_left_after_the_set_time_and_not_entered_again() {
    let mut s = Script::new();
    s.run(5_000, "abc").run(8_000, "bc");
    assert_eq!(s.moved(), [(6_000, "b")]);
    s.run(20_000, "abc");
    assert_eq!(s.moved(), []);
    assert!(s.selector.readmit("a"));
    s.run(20_200, "abc");
    assert_eq!(s.moved(), [(20_100, "a")]);
    assert!(!s.selector.readmit("mars"));
}

#[test]
fn a_restore_in_the_clusters_records_brings_it_back() {
    let mut s = Script::new();
    s.record("a", Status::Active, 1).run(5_000, "abc").run(7_000, "bc");
    s.record("a", Status::Lost, 2).run(9_000, "abc").record("a", Status::Recovering, 3);
    s.run(11_000, "abc");
    assert_eq!(s.moved(), [(6_000, "b")]);
    s.restore("a", 4).run(11_200, "abc");
    assert_eq!(s.moved(), [(11_100, "a")]);
}

#[test]
fn an_old_record_brings_nothing_back() {
    let mut s = Script::new();
    s.record("a", Status::Active, 3).run(5_000, "abc").run(7_000, "bc");
    s.record("a", Status::Active, 3).record("a", Status::Active, 2).run(9_000, "abc");
    assert_eq!(s.selector.current(), 1);
}

#[test]
fn a_drain_that_was_aborted_is_no_restore() {
    let mut s = Script::new();
    s.record("a", Status::Active, 1).run(5_000, "abc").run(7_000, "bc");
    s.record("a", Status::Draining, 2).record("a", Status::Active, 3).run(9_000, "abc");
    assert_eq!(s.selector.current(), 1);
}

#[test]
fn a_record_first_seen_after_leaving_brings_nothing_back() {
    let mut s = Script::new();
    s.run(5_000, "abc").run(7_000, "bc").record("a", Status::Active, 7).run(9_000, "abc");
    assert_eq!(s.selector.current(), 1);
    s.record("a", Status::Lost, 8).restore("a", 10).run(9_200, "abc");
    assert_eq!(s.selector.current(), 0);
}

#[test]
fn a_draining_region_keeps_its_traffic_until_it_is_evacuated() {
    let mut s = Script::new();
    s.record("a", Status::Active, 1).run(3_000, "abc");
    let toward_c = |status, epoch| Record {
        is_automatic: false,
        status,
        epoch,
        restored_ms: 0,
        incarnation: 0,
        target: Some("c".to_owned()),
    };
    s.selector.apply_record("a", toward_c(Status::Draining, 2));
    s.run(6_000, "abc");
    assert_eq!(s.moved(), []);
    s.selector.apply_record("a", toward_c(Status::Evacuated, 3));
    s.run(6_200, "abc");
    assert_eq!(s.moved(), [(6_100, "c")]);
    s.selector.apply_record("a", toward_c(Status::Recovering, 4));
    s.run(7_000, "abc").record("a", Status::Active, 5);
    s.run(7_200, "abc");
    assert_eq!(s.moved(), [(7_100, "a")]);
}

#[test]
fn nothing_moves_where_nobody_can_take_over() {
    let mut s = Script::new();
    s.run(5_000, "abc").run(9_000, "");
    assert_eq!(s.moved(), []);
    // All come back, b first: a has the time in which it would be left.
    s.run(9_300, "bc").run(20_000, "abc");
    assert_eq!(s.moved(), []);
}

#[test]
fn a_region_that_never_answered_is_passed_over_without_being_abandoned() {
    let mut s = Script::new();
    s.run(3_000, "bc");
    assert_eq!(s.moved(), [(1_100, "b")]);
    s.run(6_000, "abc");
    assert_eq!(s.moved(), [(4_100, "a")]);
}

#[test]
fn the_second_region_is_left_too() {
    let mut s = Script::new();
    s.run(5_000, "abc").run(7_000, "bc").run(9_000, "c");
    assert_eq!(s.moved(), [(6_000, "b"), (8_000, "c")]);
    assert_eq!(s.selector.abandoned_regions().len(), 2);
}

#[test]
fn the_routers_own_pause_is_no_silence() {
    let mut s = Script::new();
    s.run(5_000, "abc");
    s.now = 9_000;
    s.selector.discount_stall(ms(4_000), ms(9_000));
    assert_eq!(s.selector.decide(ms(9_000)), None);
}

#[test]
fn a_region_that_was_saved_as_abandoned_stays_so() {
    let mut s = Script::new();
    s.selector.restore(saved_in_format_1(Some(0)), Vec::new());
    assert_eq!(s.selector.current(), 1);
    s.record("a", Status::Active, 4).run(9_000, "abc");
    assert_eq!(s.moved(), []);
    s.restore("a", 6).run(9_200, "abc");
    assert_eq!(s.moved(), [(9_100, "a")]);
}

#[test]
fn a_rebuilt_region_is_entered_only_when_it_is_returned() {
    let mut s = Script::new();
    s.record("a", Status::Active, 1).run(2_000, "abc").run(5_000, "bc");
    assert_eq!(s.moved().len(), 1);
    s.record("a", Status::Lost, 2);
    s.incarnation = 1;
    s.record("a", Status::Lost, 3).restore("a", 4).run(20_000, "abc");
    assert_eq!(s.moved(), [], "it may still be empty");
    assert_eq!(s.abandoned_regions(), "a");
    assert!(s.selector.readmit("a"));
    s.run(22_000, "abc");
    assert_eq!(s.moved(), [(20_100, "a")]);
}

#[test]
fn a_completed_rebuild_returns_its_incarnation_but_ends_no_later_abandonment() {
    for restarts in [false, true] {
        let mut s = Script::new();
        s.record("a", Status::Active, 1).run(2_000, "abc").run(5_000, "bc");
        s.incarnation = 2;
        s.restore("a", 4);
        if restarts {
            s = s.restarted();
            s.incarnation = 2;
            s.restore("a", 4);
        }
        s.selector.record_completed_rebuild("a", 1);
        assert_eq!(s.run(20_000, "abc").selector.current(), 1);
        s.selector.record_completed_rebuild("a", 2);
        assert_eq!(s.run(22_000, "abc").selector.current(), 0);
        s.run(25_000, "bc").selector.record_completed_rebuild("a", 2);
        assert_eq!(s.run(40_000, "abc").selector.current(), 1);
    }
}

#[test]
fn a_pause_of_the_router_does_not_delay_a_later_failover() {
    let mut s = Script::new();
    s.run(5_000, "abc");
    s.now = 65_000;
    s.run(65_100, "abc").selector.discount_stall(ms(60_000), ms(65_100));
    s.run(67_000, "abc").run(69_000, "bc");
    assert_eq!(s.moved(), [(68_000, "b")]);
}

#[test]
fn a_crashed_region_is_abandoned_at_once_but_not_for_another_crashed_one() {
    let mut s = Script::new();
    s.run(5_000, "abc");
    assert_eq!(s.selector.next(ms(5_000)), Some(1));
    s.selector.set_crashed(0, true);
    s.selector.set_crashed(1, true);
    s.run(5_500, "c");
    assert_eq!(s.moved(), [(5_100, "c")]);
    assert_eq!(s.abandoned_regions(), "a");
    let step = Move { from: 0, to: 2, reason: Reason::Refused, is_last_resort: false };
    assert_eq!(Vec::from_iter(s.selector.moves()), [(step, ms(5_100))]);
}

#[test]
fn the_status_lists_only_the_latest_moves() {
    let mut s = Script::new();
    s.run(2_000, "abc");
    for round in 1..=MOVES_MAX as u64 {
        s.record("a", Status::Evacuated, 2 * round).run(2_000 + 200 * round - 100, "abc");
        s.record("a", Status::Active, 2 * round + 1).run(2_000 + 200 * round, "abc");
    }
    let moves = Vec::from_iter(s.selector.moves());
    assert_eq!(moves.len(), MOVES_MAX);
    assert_eq!(moves[0].0.reason.name(), "evacuated");
    let last = Move { from: 1, to: 0, reason: Reason::Preference, is_last_resort: false };
    assert_eq!(moves.last(), Some(&(last, ms(s.now))));
}

#[test]
fn a_region_is_unavailable_until_the_traffic_has_returned_to_it() {
    let mut s = Script::new();
    let unavailable = |s: &Script, serving| s.selector.unavailable_regions(serving, ms(s.now));
    assert_eq!(unavailable(s.run(3_000, "abc"), 0), [0; 0]);
    assert_eq!(unavailable(s.run(5_000, "ab"), 0), [2]);
    s.record("a", Status::Evacuated, 2).run(7_000, "abc");
    assert_eq!(unavailable(&s, 1), [0]);
    assert_eq!(unavailable(s.record("a", Status::Active, 4), 1), [0]);
    assert_eq!(unavailable(s.run(7_100, "abc"), 0), [0; 0]);
    assert_eq!(unavailable(&s, 1), [0], "a response that was in flight");
}
