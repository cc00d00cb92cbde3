//! Regions that lack the writes of the router's traffic.

use super::*;
use meridian_control::health::{Currency, ProbeCurrency};

impl Script {
    fn currency(&mut self, region: usize, currency: Currency, gaps: &str) -> &mut Self {
        let gaps = gaps.chars().map(String::from).collect();
        self.report(region).currency =
            Some(ProbeCurrency { currency, gaps, has_kept_serving: false });
        self
    }

    fn keeps_serving(&mut self, region: usize) -> &mut Self {
        self.report(region).currency.get_or_insert_default().has_kept_serving = true;
        self
    }

    fn lose_automatically(&mut self, region: usize) -> &mut Self {
        let known = self.selector.regions[region].record.clone().unwrap();
        let lost = Record { status: Status::Lost, epoch: 2, is_automatic: true, ..known };
        self.selector.apply_record(NAMES[region], lost);
        self
    }
}

#[test]
fn a_starting_router_leaves_a_lost_region_at_its_first_decision() {
    let mut s = Script::with(true);
    s.activate().record("a", Status::Lost, 2).run(100, "abc");
    assert_eq!(s.moves, [(100, "b")]);
}

#[test]
fn a_starting_router_waits_for_its_region_and_then_goes_elsewhere_without_abandoning_it() {
    let mut s = Script::with(true);
    s.activate().currency(0, Currency::CatchingUp, "bc").run(4_000, "abc");
    assert!(s.selector.is_starting(ms(s.now)) && s.moves.is_empty());
    s.run(6_000, "abc");
    assert_eq!((s.selector.current(), s.abandoned_regions().as_str()), (1, ""));
    assert!(!s.selector.is_starting(ms(s.now)));
    s.currency(0, Currency::Current, "").run(6_100, "abc");
    assert_eq!(s.selector.current(), 0);
}

#[test]
fn a_brief_catch_up_moves_no_traffic_and_a_long_one_is_a_failover() {
    let mut s = Script::settled(true);
    s.currency(0, Currency::CatchingUp, "b").run(8_000, "abc");
    s.currency(0, Currency::Current, "").run(9_000, "abc");
    assert_eq!(s.moves, []);
    s.currency(0, Currency::CatchingUp, "b").run(14_000, "abc");
    assert_eq!((s.selector.current(), s.abandoned_regions().as_str()), (1, "a"));
}

#[test]
fn traffic_stays_if_every_region_is_catching_up() {
    let mut s = Script::settled(true);
    (0..3).for_each(|index| _ = s.currency(index, Currency::CatchingUp, ""));
    assert_eq!(s.run(30_000, "abc").moves, []);
}

#[test]
fn a_failover_prefers_a_current_survivor_and_the_group_follows() {
    for (currency, gaps) in
        [(Currency::CatchingUp, ""), (Currency::MayBeStale, ""), (Currency::Current, "a")]
    {
        let mut s = Script::settled(true);
        let mut other = s.clone();
        s.currency(1, currency, gaps).run(6_000, "abc").run(7_000, "bc");
        assert_eq!(
            (s.selector.current(), s.abandoned_regions().as_str()),
            (2, "ab"),
            "{currency:?}"
        );
        other.hear(&s).run(5_100, "abc");
        assert_eq!(other.selector.current(), 2);
    }
}

#[test]
fn a_gap_that_follows_the_failure_makes_no_survivor_stale() {
    let mut s = Script::settled(true);
    s.run(5_500, "bc").currency(1, Currency::Current, "a").run(7_000, "bc");
    assert_eq!((s.selector.current(), s.abandoned_regions().as_str()), (1, "a"));
}

#[test]
fn an_isolated_primary_does_not_take_the_traffic_back() {
    let mut s = Script::settled(true);
    s.run(7_000, "b");
    s.currency(0, Currency::Current, "b").currency(1, Currency::Current, "a").keeps_serving(1);
    s.run(25_000, "b").lose_automatically(1).run(40_000, "ab");
    assert_eq!(s.moves, [(6_000, "b")]);
    s.record("b", Status::Lost, 3).run(40_100, "ab");
    assert_eq!(s.selector.current(), 0, "an operator has confirmed the loss");
}

#[test]
fn an_automatic_loss_moves_the_traffic_once_the_target_has_its_writes() {
    let mut s = Script::settled(true);
    s.selector.record_write(0, ms(5_000));
    s.currency(1, Currency::Current, "a").currency(2, Currency::Current, "a").run(7_000, "abc");
    assert_eq!(s.lose_automatically(0).run(20_000, "abc").moves, []);
    s.currency(1, Currency::Current, "").run(20_100, "abc");
    assert_eq!((s.selector.current(), s.abandoned_regions().as_str()), (1, "a"));
}

#[test]
fn a_region_that_kept_serving_is_left_when_it_fails_or_the_group_leaves_it() {
    let mut s = Script::settled(true);
    s.keeps_serving(0).run(6_000, "abc").lose_automatically(0).run(7_000, "abc");
    let mut other = s.clone();
    assert_eq!(s.run(8_000, "bc").moves, [(8_000, "b")]);
    assert_eq!(other.hear(&s).run(7_100, "abc").moves, [(7_100, "b")]);
}

#[test]
fn a_moved_write_region_is_used_once_it_has_the_writes_of_a_region_that_kept_serving() {
    let mut s = Script::settled(true);
    s.currency(1, Currency::Current, "a").keeps_serving(0).run(6_000, "abc");
    s.lose_automatically(0).run(7_000, "abc");
    assert!(s.selector.view(1, ms(s.now)).lacks_writes);
    s.currency(1, Currency::Current, "").run(7_100, "abc");
    assert!(!s.selector.view(1, ms(s.now)).lacks_writes);
    assert_eq!(s.moves, []);
}

#[test]
fn a_router_that_is_writing_follows_a_notice_only_once_the_target_has_its_writes() {
    let mut busy = Script::settled(true);
    busy.currency(1, Currency::Current, "a").currency(2, Currency::Current, "a").run(6_000, "abc");
    let mut idle = busy.clone();
    let mut cut_off = busy.clone();
    cut_off.run(8_000, "bc");
    (2..=7).for_each(|second| busy.selector.record_write(0, ms(1_000 * second)));
    assert_eq!(idle.hear(&cut_off).run(8_000, "abc").selector.current(), 1);
    assert_eq!(busy.hear(&cut_off).run(8_000, "abc").selector.current(), 0);
    assert_eq!(busy.currency(1, Currency::Current, "").run(8_100, "abc").selector.current(), 1);
}

#[test]
fn traffic_waits_for_its_region_if_the_alternative_lacks_its_writes() {
    let mut s = Script::settled(true);
    s.currency(1, Currency::Current, "a").currency(2, Currency::Current, "a").run(9_000, "abc");
    s.selector.record_write(0, ms(9_000));
    s.currency(0, Currency::CatchingUp, "bc").run(30_000, "abc");
    assert_eq!(s.moves, []);
    s.currency(1, Currency::Current, "").run(31_000, "abc");
    assert_eq!(s.selector.current(), 1);
}
