//! Returning to an abandoned region because no other is usable.

use super::*;

/// The router has left `a` for `b`, and `a` has recovered. `c` is down.
fn after_a_blip(is_enabled: bool) -> Script {
    let mut s = Script::settled(is_enabled);
    assert_eq!(s.run(7_000, "b").run(10_000, "ab").moved(), [(6_000, "b")]);
    s
}

#[test]
fn an_abandoned_region_takes_over_and_keeps_the_traffic() {
    let mut s = after_a_blip(false);
    assert_eq!(s.run(12_000, "a").run(20_000, "abc").moved(), [(11_000, "a")]);
    assert_eq!((s.abandoned_regions(), s.selector.notices()), ("b".to_owned(), vec![]));
    assert!(s.selector.moves().nth(1).unwrap().0.is_last_resort);
}

#[test]
fn the_status_says_where_a_failover_would_go() {
    let order = |s: &Script| {
        String::from_iter(
            s.selector.failover_order(ms(s.now)).into_iter().map(|region| NAMES[region]),
        )
    };
    assert_eq!(order(Script::new().run(200, "abc")), "bc", "not proven yet");
    assert_eq!(order(Script::settled(false).record("b", Status::Evacuated, 2)), "c");
    let mut s = after_a_blip(false);
    assert_eq!(order(&s), "a");
    assert_eq!(order(s.run(12_000, "abc")), "ca");
}

#[test]
fn any_usable_region_comes_first() {
    assert_eq!(after_a_blip(false).run(12_000, "abc").run(14_000, "ac").moved(), [(13_000, "c")]);
}

#[test]
fn the_lag_counts_as_of_the_current_regions_last_response() {
    let lagging = |lag_ms| {
        let mut s = after_a_blip(false);
        s.report(0).lag_ms.insert("b".to_owned(), lag_ms);
        s.run(11_000, "a");
        s
    };
    assert_eq!(lagging(5_900).moved(), [(11_000, "a")]);
    let mut s = lagging(6_100);
    assert_eq!(s.moved(), []);
    assert_eq!(s.record("b", Status::Lost, 2).run(11_100, "a").moved(), [(11_100, "a")]);
}

#[test]
fn a_region_that_is_backfilling_or_out_of_service_is_never_taken() {
    let mut s = after_a_blip(false);
    s.report(0).lag_ms.clear();
    assert_eq!(s.record("b", Status::Lost, 2).run(20_000, "a").moved(), []);
    let mut s = after_a_blip(false);
    assert_eq!(s.record("a", Status::Recovering, 3).run(20_000, "a").moved(), []);
}

#[test]
fn a_rebuilt_region_is_never_taken_even_after_a_restart() {
    let after = |mut s: Script, incarnation| {
        s.incarnation = incarnation;
        s.activate().run(3_000, "ab").run(9_000, "a").moved()
    };
    let mut s = after_a_blip(false);
    assert_eq!(after(s.restarted(), 0), [(4_000, "a")]);
    assert_eq!(after(s.restarted(), 1), [], "rebuilt while the router was down");
    s.incarnation = 1;
    s.record("a", Status::Lost, 2).restore("a", 3);
    assert_eq!(after(s.restarted().restarted(), 1), []);
    assert_eq!(s.run(20_000, "a").moved(), []);

    let earlier = || {
        let mut s = Script::new();
        s.selector.restore(saved_in_format_1(None), Vec::new());
        s
    };
    assert_eq!(after(earlier(), 0), [(4_000, "a")]);
    assert_eq!(after(earlier(), 1), [], "the entry may stand for a rebuild");
}

#[test]
fn the_group_follows_to_the_last_resort() {
    let mut s = after_a_blip(true);
    let mut other = after_a_blip(true);
    s.run(12_000, "a");
    assert_eq!(other.hear(&s).run(20_000, "ab").moved(), [(10_100, "a")]);
    assert_eq!(other.abandoned_regions(), "b");
}
