//! Paths on which the responses of a region pause, as they do if packets are lost.

use super::*;

/// The regions other than `up` respond `count` times after a pause of `pause_ms`.
fn pause(s: &mut Script, up: &str, count: usize, pause_ms: u64) {
    for _ in 0..count {
        s.run(s.now + pause_ms - 100, up);
        s.run(s.now + 100, "abc");
    }
}

/// How long the router waits, in ms, if `a` never responds again.
fn wait_ms(s: &mut Script) -> u64 {
    assert_eq!(s.moved(), []);
    let since = s.now;
    s.run(since + 20_000, "bc").moved()[0].0 - since
}

#[test]
fn lossy_paths_to_all_regions_do_not_send_the_traffic_round_in_circles() {
    let mut s = Script::settled(true);
    for up in ["bc", "ac", "ab"].repeat(10) {
        pause(&mut s, up, 4, 700);
        pause(&mut s, up, 1, 2_500);
        s.run(s.now + 2_000, "abc");
    }
    assert_eq!(s.moved(), []);
}

#[test]
fn each_further_pause_extends_the_wait_up_to_a_limit() {
    for (count, expected_ms) in [(1, 1_000), (2, 2_000), (5, 5_000), (30, 10_000)] {
        let mut s = Script::settled(true);
        pause(&mut s, "bc", count, 700);
        assert_eq!(s.selector.summary(0, ms(s.now)).tolerated_silence, ms(expected_ms));
        assert_eq!(wait_ms(&mut s), expected_ms);
    }
}

#[test]
fn short_and_old_pauses_and_those_of_other_regions_extend_nothing() {
    let mut s = Script::settled(true);
    pause(&mut s, "bc", 10, 700);
    s.run(s.now + 120_000, "abc");
    pause(&mut s, "bc", 10, 400);
    pause(&mut s, "a", 10, 700);
    assert_eq!(wait_ms(&mut s), 1_000);
}

#[test]
fn a_long_round_trip_extends_nothing() {
    let mut s = Script::settled(true);
    s.selector.set_usual_pause(0, ms(600));
    pause(&mut s, "bc", 10, 600);
    assert_eq!(wait_ms(&mut s), 1_000);
}

#[test]
fn earlier_outages_extend_nothing() {
    let mut s = Script::settled(true);
    for epoch in 2..6 {
        pause(&mut s, "bc", 1, 1_500);
        s.restore("a", epoch);
        s.run(s.now + 2_000, "abc");
        assert_eq!(s.moved().len(), 2, "a failover and a failback");
    }
    assert_eq!(wait_ms(&mut s), 1_000);
}

#[test]
fn a_crash_or_a_notice_moves_the_traffic_at_once() {
    let mut lossy = Script::settled(true);
    pause(&mut lossy, "bc", 10, 700);

    let mut s = lossy.clone();
    s.selector.set_crashed(0, true);
    assert_eq!(wait_ms(&mut s), 100);

    let mut other = Script::settled(true);
    other.run(7_000, "bc");
    assert_eq!(wait_ms(lossy.hear(&other)), 100);
}
