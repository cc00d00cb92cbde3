//! Leaving a degraded region.

use super::*;

fn degrade(s: &mut Script, region: usize) -> &mut Script {
    s.report(region).degraded_ms = Some(3_000);
    s.report(region).is_target = false;
    s
}

#[test]
fn a_degraded_region_is_abandoned_with_a_notice_and_a_hold() {
    let mut s = Script::settled(true);
    degrade(&mut s, 0).run(6_000, "abc");
    assert_eq!((s.moved(), s.abandoned_regions()), (vec![(5_100, "b")], "a".to_owned()));
    assert_eq!(s.selector.notices()[0].reason, "degraded");
    assert_eq!([6_000, 6_100].map(|now| s.selector.hold_source_region(ms(now))), [Some(0), None]);
}

#[test]
fn without_the_setting_it_is_only_reported() {
    let mut s = Script::settled(false);
    assert_eq!(degrade(&mut s, 0).run(20_000, "abc").moved(), []);
    assert!(s.selector.summary(0, ms(s.now)).is_degraded);
}

#[test]
fn the_nodes_get_the_notice_even_if_the_router_follows_nobody() {
    let mut s = Script::settled(false);
    s.selector.policy.leave_degraded = true;
    degrade(&mut s, 0).run(6_000, "abc");
    assert!(!s.selector.notices()[0].withdrawn);
    s.selector.readmit("a");
    assert!(s.selector.notices()[0].withdrawn);
}

#[test]
fn traffic_stays_unless_another_region_qualifies() {
    let faults: [fn(&mut Script, usize); 5] = [
        |s, index| _ = degrade(s, index),
        |s, index| s.report(index).is_target = false,
        |s, index| s.report(index).lag_ms.clear(),
        |s, index| _ = s.report(index).lag_ms.insert("a".to_owned(), 60_000),
        |s, index| s.reports[index] = None,
    ];
    for fault in faults {
        let mut s = Script::settled(true);
        (1..3).for_each(|index| fault(&mut s, index));
        s.run(7_000, "abc");
        assert_eq!(degrade(&mut s, 0).run(20_000, "abc").moved(), []);
    }
}

#[test]
fn degradation_moves_traffic_once_until_a_failback_but_outages_still_do() {
    let mut s = Script::settled(true);
    degrade(&mut s, 0).run(6_000, "abc");
    let mut s = s.restarted();
    s.activate().run(2_000, "abc");
    assert_eq!(degrade(&mut s, 1).run(10_000, "abc").moved(), []);
    assert_eq!(s.run(12_000, "ac").moved(), [(11_000, "c")]);
    s.activate().restore("a", 2).restore("b", 2).run(14_000, "abc");
    assert_eq!(s.moved(), [(12_100, "a")]);
    assert_eq!(degrade(&mut s, 0).run(15_000, "abc").moved(), [(14_100, "b")]);
}

#[test]
fn the_group_passes_over_a_region_that_did_not_qualify() {
    let mut s = Script::settled(true);
    let mut other = Script::settled(true);
    s.report(1).is_target = false;
    assert_eq!(degrade(&mut s, 0).run(9_000, "abc").moved(), [(5_100, "c")]);
    assert_eq!(other.hear(&s).run(9_000, "abc").moved(), [(5_100, "c")]);
}

#[test]
fn traffic_does_not_return_to_a_degraded_region() {
    let mut s = Script::settled(true);
    s.record("a", Status::Evacuated, 2).run(6_000, "abc").moved();
    assert_eq!(degrade(&mut s, 0).restore("a", 4).run(9_000, "abc").moved(), []);
}

#[test]
fn a_recovered_abandoned_region_replaces_a_degraded_one() {
    let mut s = Script::settled(true);
    assert_eq!(s.run(7_000, "b").run(10_000, "ab").moved(), [(6_000, "b")]);
    assert_eq!(degrade(&mut s, 1).run(12_000, "ab").moved(), [(10_100, "a")]);
    assert_eq!(s.abandoned_regions(), "b");
}

#[test]
fn a_skipped_region_does_not_block_the_next_degraded_failover() {
    let mut s = Script::settled(true);
    s.report(1).is_target = false;
    degrade(&mut s, 0).run(6_000, "abc");
    s.activate().restore("a", 2).run(7_000, "abc").moved();
    assert_eq!((s.selector.current(), s.abandoned_regions()), (0, "b".to_owned()));
    assert_eq!(degrade(&mut s, 0).run(8_000, "abc").moved(), [(7_100, "c")]);
}
