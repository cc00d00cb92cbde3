//! Failovers of a router that sends no writes.

use super::*;

/// A router whose last write was at 0 s, and that left the silent `a` at 71 s.
fn idle() -> Script {
    let mut s = Script::settled(true);
    s.handover(5, Some((4, true))).run(70_000, "abc");
    assert_eq!(s.run(72_000, "bc").moved(), [(71_000, "b")]);
    s
}

impl Script {
    fn write(&mut self) -> &mut Self {
        self.selector.record_write(self.selector.current(), ms(self.now));
        self
    }
}

#[test]
fn an_idle_router_moves_no_other_router_and_returns_through_a_handover() {
    let mut s = idle();
    assert_eq!((s.selector.notices(), s.abandoned_regions()), (vec![], String::new()));
    assert_eq!(s.run(75_000, "abc").moved(), []);
    assert_eq!(s.selector.wanted_handover(ms(s.now)), Some((0, 5)));
    assert_eq!(s.handover(6, Some((5, true))).run(76_000, "abc").moved(), [(75_100, "a")]);
    assert_eq!(s.write().run(77_000, "abc").selector.notices(), []);
}

#[test]
fn the_first_write_moves_the_group_even_if_the_region_responds_again() {
    for up in ["bc", "abc"] {
        let mut s = idle();
        assert_eq!(s.write().run(72_100, up).abandoned_regions(), "a");
        assert_eq!(Script::settled(true).hear(&s).run(6_000, "abc").moved(), [(5_100, "b")]);
    }
}

#[test]
fn the_first_write_abandons_every_region_that_was_left_provisionally() {
    let mut s = idle();
    assert_eq!(s.run(74_000, "c").moved(), [(73_000, "c")]);
    assert_eq!(s.write().run(74_100, "c").abandoned_regions(), "ab");
}

#[test]
fn a_write_after_the_return_abandons_no_region_that_the_router_passed_through() {
    let mut s = idle();
    assert_eq!(s.run(74_000, "c").run(77_000, "ac").moved(), [(73_000, "c")]);
    assert_eq!(s.handover(6, Some((5, true))).run(78_000, "ac").moved(), [(77_100, "a")]);
    assert_eq!(s.write().run(79_000, "abc").abandoned_regions(), "");
}

#[test]
fn a_restart_does_not_suppress_the_notice() {
    let mut s = idle().restarted();
    s.activate().run(3_000, "bc").write().run(3_100, "bc");
    assert_eq!((s.abandoned_regions(), s.selector.notices().len()), ("a".to_owned(), 1));
}

#[test]
fn a_failback_or_a_return_is_not_undone_by_a_later_write() {
    assert_eq!(idle().restore("a", 3).write().run(72_100, "abc").abandoned_regions(), "");

    let mut s = idle();
    s.selector.readmit("a");
    assert_eq!(s.write().run(72_100, "abc").abandoned_regions(), "");

    let mut other = Script::settled(true);
    other.run(7_000, "bc").selector.readmit("a");
    assert_eq!(idle().hear(&other).write().run(72_100, "abc").abandoned_regions(), "");
}

#[test]
fn a_link_that_breaks_again_during_the_return_moves_no_other_router() {
    let mut s = idle();
    s.handover(6, Some((5, true))).run(76_000, "bc");
    assert_eq!((s.selector.declined_returns(), s.selector.notices()), (1, vec![]));
}

#[test]
fn an_idle_router_abandons_a_crashed_region() {
    let mut s = Script::settled(true);
    s.run(70_000, "abc").selector.set_crashed(0, true);
    assert_eq!(s.run(70_100, "bc").abandoned_regions(), "a");
}

#[test]
fn an_idle_router_outside_a_group_abandons_a_silent_region() {
    assert_eq!(Script::settled(false).run(7_000, "bc").abandoned_regions(), "a");
}
