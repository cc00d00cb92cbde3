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
    let (first, mut s) = (publisher(), Script::settled(true));
    assert_eq!(first.choice.held_for(ms(6_000)), None, "it observed the outage itself");
    assert_eq!(s.hear(&first).run(6_000, "abc").moved(), [(5_100, "b")]);
    assert_eq!([6_000, 6_100].map(|now| s.choice.held_for(ms(now))), [Some(0), None]);
    assert_eq!(s.choice.notices(), first.choice.notices());
    assert_eq!(s.restore("a", 2).run(7_000, "abc").moved(), [(6_100, "a")]);
    assert_eq!(s.hear(&first).run(9_000, "abc").moved(), [], "the notice is void");
    assert_eq!(s.choice.notices(), []);
}

#[test]
fn the_hold_ends_when_the_follower_observes_the_outage() {
    let mut s = Script::settled(true);
    s.run(5_800, "bc").hear(&publisher()).run(5_900, "bc");
    assert_eq!([5_900, 6_000].map(|now| s.choice.held_for(ms(now))), [Some(0), None]);
    s.choice.set_crashed(0, true);
    assert_eq!(s.choice.held_for(ms(5_900)), None);
}

#[test]
fn only_followers_of_the_same_group_follow_or_publish() {
    let mut s = Script::settled(false);
    assert_eq!(s.hear(&publisher()).run(9_000, "abc").moved(), []);
    assert!(s.choice.status(ms(s.now)).regions[0].notice);
    assert_eq!(s.run(11_000, "bc").choice.notices(), []);

    let (mut s, mut notice) = (Script::settled(true), publisher().choice.notices().remove(0));
    notice.group.swap(1, 2);
    s.choice.noticed(notice);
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
    let (stale, mut first, mut s) = (publisher(), publisher(), Script::settled(true));
    s.hear(&first).run(9_000, "abc").choice.readmit("a");
    s.hear(&stale).run(10_000, "abc");
    assert_eq!(first.hear(&s).run(10_000, "abc").moved(), [(9_100, "a")]);
    assert_eq!((s.choice.current(), s.abandoned()), (0, String::new()));
    assert_eq!(s.restarted().activate().hear(&stale).run(3_000, "abc").moved(), []);
    first.run(12_000, "bc");
    assert_eq!(s.hear(&first).run(11_000, "abc").choice.current(), 1, "a new notice counts");
}

#[test]
fn an_entry_of_an_earlier_release_is_not_published() {
    for restored_ms in [None, Some(0)] {
        let mut s = Script::with(true);
        s.choice.restore(saved_by_earlier_release(restored_ms), Vec::new());
        let mut s = s.activate().run(3_000, "abc").restarted();
        s.activate().run(3_000, "abc");
        assert_eq!((s.choice.current(), s.choice.notices()), (1, vec![]));
    }
}

#[test]
fn a_region_that_was_left_before_its_record_was_known_gets_its_notice_then() {
    let mut s = Script::with(true);
    assert_eq!(s.run(5_000, "abc").run(7_000, "bc").choice.notices(), []);
    assert_eq!(s.activate().choice.notices(), publisher().choice.notices());
}

#[test]
fn routers_meet_in_the_first_region_if_every_region_has_a_notice() {
    let (mut first, mut second) = (publisher(), Script::settled(true));
    for region in ["b", "c"] {
        let notice = Notice { region: region.to_owned(), ..first.choice.notices().remove(0) };
        first.choice.noticed(notice);
    }
    assert_eq!(second.hear(&first).run(9_000, "abc").moved(), []);
    assert_eq!(first.run(12_000, "abc").moved(), [(9_100, "a")]);
    assert_eq!(second.hear(&first).abandoned(), "bc");
}

#[test]
fn a_failback_that_the_global_group_forgets_revives_no_notice() {
    let (mut stale, mut s) = (publisher(), Script::settled(true));
    let before = s.choice.regions[0].record.clone().unwrap();
    s.hear(&stale).run(6_000, "abc").restore("a", 2).run(7_000, "abc");
    s.choice.recorded("a", Record { epoch: 1_000_001, ..before });
    assert_eq!(s.hear(&stale).run(9_000, "abc").choice.current(), 0);
    assert_eq!(stale.hear(&s).run(10_000, "abc").choice.current(), 0);
    s.run(12_000, "bc");
    assert_eq!(stale.hear(&s).run(11_000, "abc").choice.current(), 1, "a new notice counts");
}

#[test]
fn a_paused_router_withdraws_no_notice_from_after_the_replacement() {
    let (mut paused, mut running) = (Script::settled(true), Script::settled(true));
    let replaced = Record { epoch: 1_000_001, ..paused.choice.regions[0].record.clone().unwrap() };
    paused.restore("a", 2).run(6_000, "abc");
    running.choice.recorded("a", replaced.clone());
    assert_eq!(running.run(7_000, "bc").choice.current(), 1);

    paused.choice.recorded("a", replaced);
    assert_eq!(running.hear(&paused).run(12_000, "abc").choice.current(), 1);
    assert_eq!(paused.hear(&running).run(9_000, "abc").choice.current(), 1);
    assert_eq!(paused.choice.notices(), running.choice.notices());
}
