//! Routers that follow each other.

use super::*;

/// A router that could not reach `a`, and left it at 6 s.
fn publisher() -> Script {
    let mut s = Script::settled(true);
    assert_eq!(s.run(7_000, "bc").run(9_000, "abc").moved(), [(6_000, "b")]);
    s
}

#[test]
fn a_router_follows_after_a_hold_and_returns_with_the_failback() {
    let first = publisher();
    let mut s = Script::settled(true);
    assert_eq!(first.selector.hold_source_region(ms(6_000)), None, "it observed the outage itself");
    assert_eq!(s.hear(&first).run(6_000, "abc").moved(), [(5_100, "b")]);
    assert_eq!([6_000, 6_100].map(|now| s.selector.hold_source_region(ms(now))), [Some(0), None]);
    assert_eq!(s.selector.notices(), first.selector.notices());
    assert_eq!(s.restore("a", 2).run(7_000, "abc").moved(), [(6_100, "a")]);
    assert_eq!(s.hear(&first).run(9_000, "abc").moved(), [], "the notice is void");
    assert_eq!(s.selector.notices(), []);
}

#[test]
fn the_hold_ends_when_the_follower_observes_the_outage() {
    let mut s = Script::settled(true);
    s.run(5_800, "bc").hear(&publisher()).run(5_900, "bc");
    assert_eq!([5_900, 6_000].map(|now| s.selector.hold_source_region(ms(now))), [Some(0), None]);
    s.selector.set_crashed(0, true);
    assert_eq!(s.selector.hold_source_region(ms(5_900)), None);
}

#[test]
fn only_followers_of_the_same_group_follow_or_publish() {
    let mut s = Script::settled(false);
    assert_eq!(s.hear(&publisher()).run(9_000, "abc").moved(), []);
    assert!(s.selector.summary(0, ms(s.now)).is_under_notice);
    assert_eq!(s.run(11_000, "bc").selector.notices(), []);

    let mut s = Script::settled(true);
    let mut notice = publisher().selector.notices().remove(0);
    notice.group.swap(1, 2);
    s.selector.apply_notice(notice);
    assert_eq!(s.run(9_000, "abc").moved(), []);
}

#[test]
fn a_router_that_reaches_no_other_region_stays_until_it_does() {
    let mut s = Script::settled(true);
    assert_eq!(s.run(7_000, "a").hear(&publisher()).run(9_000, "a").moved(), []);
    assert_eq!(s.run(11_000, "abc").moved(), [(10_100, "b")]);
}

#[test]
fn a_new_router_joins_its_group_at_once() {
    let mut s = Script::with(true);
    assert_eq!(s.activate().hear(&publisher()).run(3_000, "abc").moved(), [(100, "b")]);
}

#[test]
fn a_return_moves_the_group_and_republication_does_not_undo_it() {
    let stale = publisher();
    let mut first = publisher();
    let mut s = Script::settled(true);
    s.hear(&first).run(9_000, "abc").selector.readmit("a");
    s.hear(&stale).run(10_000, "abc");
    assert_eq!(first.hear(&s).run(10_000, "abc").moved(), [(9_100, "a")]);
    assert_eq!((s.selector.current(), s.abandoned_regions()), (0, String::new()));
    assert_eq!(s.restarted().activate().hear(&stale).run(3_000, "abc").moved(), []);
    first.run(12_000, "bc");
    assert_eq!(s.hear(&first).run(11_000, "abc").selector.current(), 1, "a new notice counts");
}

#[test]
fn an_entry_of_an_earlier_release_is_not_published() {
    for restored_ms in [None, Some(0)] {
        let mut s = Script::with(true);
        s.selector.restore(saved_in_format_1(restored_ms), Vec::new());
        let mut s = s.activate().run(3_000, "abc").restarted();
        s.activate().run(3_000, "abc");
        assert_eq!((s.selector.current(), s.selector.notices()), (1, vec![]));
    }
}

#[test]
fn a_region_that_was_left_before_its_record_was_known_gets_its_notice_then() {
    let mut s = Script::with(true);
    assert_eq!(s.run(5_000, "abc").run(7_000, "bc").selector.notices(), []);
    assert_eq!(s.activate().selector.notices(), publisher().selector.notices());
}

#[test]
fn routers_meet_in_the_first_region_if_every_region_has_a_notice() {
    let mut first = publisher();
    let mut second = Script::settled(true);
    for region in ["b", "c"] {
        let notice = Notice { region: region.to_owned(), ..first.selector.notices().remove(0) };
        first.selector.apply_notice(notice);
    }
    assert_eq!(second.hear(&first).run(9_000, "abc").moved(), []);
    assert_eq!(first.run(12_000, "abc").moved(), [(9_100, "a")]);
    assert_eq!(second.hear(&first).abandoned_regions(), "bc");
}

#[test]
fn a_failback_that_the_global_group_forgets_revives_no_notice() {
    let mut stale = publisher();
    let mut s = Script::settled(true);
    let before = s.selector.regions[0].record.clone().unwrap();
    s.hear(&stale).run(6_000, "abc").restore("a", 2).run(7_000, "abc");
    s.selector.apply_record("a", Record { epoch: 1_000_001, ..before });
    assert_eq!(s.hear(&stale).run(9_000, "abc").selector.current(), 0);
    assert_eq!(stale.hear(&s).run(10_000, "abc").selector.current(), 0);
    s.run(12_000, "bc");
    assert_eq!(stale.hear(&s).run(11_000, "abc").selector.current(), 1, "a new notice counts");
}

#[test]
fn a_paused_router_withdraws_no_notice_from_after_the_replacement() {
    let mut paused = Script::settled(true);
    let mut running = Script::settled(true);
    let replaced =
        Record { epoch: 1_000_001, ..paused.selector.regions[0].record.clone().unwrap() };
    paused.restore("a", 2).run(6_000, "abc");
    running.selector.apply_record("a", replaced.clone());
    assert_eq!(running.run(7_000, "bc").selector.current(), 1);

    paused.selector.apply_record("a", replaced);
    assert_eq!(running.hear(&paused).run(12_000, "abc").selector.current(), 1);
    assert_eq!(paused.hear(&running).run(9_000, "abc").selector.current(), 1);
    assert_eq!(paused.selector.notices(), running.selector.notices());
}
