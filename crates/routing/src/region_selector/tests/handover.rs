//! Returns to a preferred region with a handover.

use super::*;
use meridian_control::global::{Completed, Handover};

impl Script {
    pub(super) fn handover(&mut self, epoch: u64, completed: Option<(u64, bool)>) -> &mut Self {
        let completed = completed.map(|(epoch, is_proven)| Completed { epoch, is_proven });
        self.selector.apply_handover("a", Handover { epoch, completed, ..Handover::default() });
        self
    }

    fn tokens(&self) -> String {
        self.selector.tokens().to_string()
    }

    fn last_reason(&self) -> Reason {
        self.selector.moves.back().unwrap().0.reason
    }
}

/// A router that has left `a` at 6 s, when its handover epoch was 5, and that reaches it again at 9 s.
fn away() -> Script {
    let mut s = Script::settled(true);
    assert_eq!(s.handover(5, Some((4, true))).tokens(), "");
    assert_eq!(s.run(7_000, "bc").run(9_000, "abc").moved(), [(6_000, "b")]);
    assert_eq!(s.tokens(), "a=5");
    s
}

#[test]
fn a_readmitted_region_gets_traffic_only_after_a_completed_handover() {
    let mut s = away();
    assert_eq!(s.selector.wanted_handover(ms(s.now)), None, "it is abandoned");
    s.selector.readmit("a");
    assert_eq!(s.run(12_000, "abc").moved(), []);
    assert_eq!(s.selector.wanted_handover(ms(s.now)), Some((0, 5)));
    assert_eq!(s.handover(6, Some((4, true))).run(13_000, "abc").moved(), [], "it was cancelled");
    assert_eq!(s.handover(5, Some((4, true))).tokens(), "a=6", "an older record changes nothing");
    assert_eq!(s.handover(7, Some((6, true))).tokens(), "a=6", "the token is not renewed");
    assert_eq!(s.run(14_000, "abc").moved(), [(13_100, "a")]);
    assert_eq!((s.last_reason(), s.tokens().as_str()), (Reason::Preference, ""));
}

#[test]
fn a_fence_without_an_outcome_is_overridden_and_the_return_is_unproven() {
    let mut s = away();
    assert!(!s.selector.record_fence_refusal(ms(1_000)), "an earlier refusal does not count");
    let overridden =
        (9_000..13_000).step_by(500).find(|now| s.selector.record_fence_refusal(ms(*now)));
    assert_eq!((overridden, s.tokens().as_str()), (Some(12_000), ""));
    assert_eq!(s.restore("a", 2).handover(6, Some((5, true))).run(10_000, "abc").moved().len(), 1);
    assert_eq!(s.last_reason(), Reason::Unproven);

    let mut s = away();
    s.restore("a", 2).handover(6, Some((5, false))).run(10_000, "abc");
    assert_eq!(s.last_reason(), Reason::Unproven, "the operator has forced it");
}

#[test]
fn a_router_that_cannot_reach_the_restored_region_fails_over_again() {
    let mut s = away();
    s.run(11_000, "bc").restore("a", 2).handover(6, Some((5, true)));
    assert_eq!((s.run(11_900, "bc").moved(), s.tokens()), (vec![], "a=5".to_owned()));
    assert_eq!((s.run(13_000, "bc").moved(), s.tokens()), (vec![(12_100, "b")], "a=6".to_owned()));
    assert_eq!((s.last_reason(), s.selector.declined_returns()), (Reason::Silent, 1));
    assert_eq!(s.selector.notices().len(), 1, "the group follows");
}

#[test]
fn a_return_is_declined_only_for_a_degradation_that_outlasts_the_handover() {
    for (recovers_ms, region, declined) in [(9_500, 0, 0), (11_000, 1, 1)] {
        let mut s = away();
        s.report(0).degraded_ms = Some(3_000);
        s.run(9_200, "abc").restore("a", 2).handover(6, Some((5, true)));
        assert_eq!(s.run(recovers_ms, "abc").moved(), []);
        s.report(0).degraded_ms = None;
        s.run(12_000, "abc");
        assert_eq!((s.selector.current(), s.selector.declined_returns()), (region, declined));
    }
}

#[test]
fn a_restart_does_not_bypass_a_handover() {
    let mut s = away();
    s.selector.readmit("a");
    let mut s = s.restarted();
    assert_eq!((s.selector.current(), s.tokens().as_str()), (1, "a=5"));
    assert_eq!(s.activate().handover(5, Some((4, true))).run(5_000, "abc").moved(), []);
    assert_eq!(s.selector.wanted_handover(ms(s.now)), Some((0, 5)));
}

#[test]
fn an_override_ends_for_every_region_once_an_outcome_is_read() {
    let mut s = away();
    s.selector.apply_handover("b", Handover::default());
    assert_eq!((s.run(11_000, "c").moved().len(), s.tokens()), (1, "a=5,b=0".to_owned()));
    assert!((0..4).any(|seconds| s.selector.record_fence_refusal(ms(11_000 + 1_000 * seconds))));
    s.selector.apply_handover("b", Handover { epoch: 1, ..Handover::default() });
    assert_eq!(s.tokens(), "a=5,b=1");
}

#[test]
fn a_restarted_router_that_never_reached_the_restored_region_fails_over_again() {
    for restarts_before_the_handover in [false, true] {
        let mut s = away().restarted();
        s.activate();
        if restarts_before_the_handover {
            s.handover(5, Some((4, true))).run(2_000, "bc");
        }
        s.restore("a", 2).handover(6, Some((5, true))).run(5_000, "bc");
        assert_eq!((s.selector.declined_returns(), s.tokens().as_str()), (1, "a=6"));
        assert_eq!((s.last_reason(), s.selector.notices().len()), (Reason::Silent, 1));
    }
}

#[test]
fn a_slow_first_probe_or_a_stall_does_not_abandon_the_restored_region() {
    let mut s = away().restarted();
    s.activate().restore("a", 2).handover(6, Some((5, true))).run(1_500, "bc");
    s.now += 5_000;
    s.selector.discount_stall(ms(5_000), ms(s.now));
    assert_eq!(s.run(6_700, "bc").run(7_000, "abc").moved(), [(6_800, "a")]);
    assert_eq!(s.selector.declined_returns(), 0);
}
