//! Tests of the rules by which requests form interruptions. Times are in milliseconds.

use super::timeline::INTERRUPTIONS_MAX;
use super::*;
use proptest::prelude::*;
use std::net::{IpAddr, Ipv4Addr};

const HOME: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
const OK: Outcome = Outcome::Succeeded;
const DENIED: Outcome = Outcome::Rejected(Rejection::Denied, "AccessDeniedException");
const THROTTLED: Outcome = Outcome::Rejected(Rejection::Throttled, "ThrottlingException");
const UNANSWERED: Outcome = Outcome::Unavailable(Unavailability::Unanswered, "InternalServerError");
const SERVER_ERROR: Outcome =
    Outcome::Unavailable(Unavailability::ServerError, "InternalServerError");
const REFUSED: Outcome =
    Outcome::Unavailable(Unavailability::Refused, "ServiceUnavailableException");
const UNPROCESSED: Outcome = Outcome::Unavailable(Unavailability::Unprocessed, "UnprocessedItems");

const READ: Kind = Kind {
    operation: 0,
    is_write: false,
    needs_leader: false,
    has_several_tables: false,
    pinned: None,
};
const WRITE: Kind = Kind { operation: 1, is_write: true, ..READ };
const BATCH: Kind = Kind { operation: 2, has_several_tables: true, ..WRITE };

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// A router with the table `orders`, whose traffic starts in region 0.
#[derive(Default)]
struct Scene {
    ledger: Ledger,
    region: usize,
}

impl Scene {
    /// The key `shop` has been served with every kind of request at time 0.
    fn warm() -> Self {
        let mut scene = Scene::default();
        for kind in [READ, WRITE, BATCH] {
            scene.call(kind, 0, OK);
        }
        scene
    }

    fn request(&self, kind: Kind, arrived: u64, completed: u64) -> Request {
        Request {
            kind,
            arrived: ms(arrived),
            completed: ms(completed),
            region: Some(self.region),
            waited_for: None,
            was_held: false,
        }
    }

    fn record(&mut self, key: &str, request: &Request, outcome: Outcome) {
        let is_authenticated = outcome != UNANSWERED;
        let sender = Sender { key: key.as_bytes(), address: HOME, is_authenticated };
        let region = request.region.filter(|_| outcome != UNANSWERED);
        self.ledger.record("orders", &sender, &Request { region, ..*request }, outcome, |_| true);
    }

    fn call_as(&mut self, key: &str, kind: Kind, time: u64, outcome: Outcome) {
        self.record(key, &self.request(kind, time, time), outcome);
    }

    fn call(&mut self, kind: Kind, time: u64, outcome: Outcome) {
        self.call_as("shop", kind, time, outcome);
    }

    /// A request that waited for region 0.
    fn wait(&mut self, kind: Kind, arrived: u64, completed: u64, outcome: Outcome) {
        let request = Request { waited_for: Some(0), ..self.request(kind, arrived, completed) };
        self.record("shop", &request, outcome);
    }

    fn silence(&mut self, region: usize, since: u64, detected: u64) {
        self.ledger.record_health(region, Some(ms(since)), ms(detected));
    }

    fn move_traffic(&mut self, time: u64) {
        self.ledger.record_move(self.region, ms(time));
        self.region = 1 - self.region;
    }

    fn fail_over(&mut self, silent_since: u64, time: u64) {
        self.silence(0, silent_since, time);
        self.move_traffic(time);
    }

    fn report(&mut self, now: u64) -> TableTraffic {
        self.ledger.report(ms(now), 0, |region| region.to_string()).pop().unwrap_or_default()
    }

    /// The interruptions, as in `100..250 900..`.
    fn spans(&mut self, now: u64) -> String {
        let span = |it: &Interruption| {
            format!(
                "{}..{}",
                it.began_ms,
                it.ended_ms.map(|end| end.to_string()).unwrap_or_default()
            )
        };
        let all = self.report(now).interruptions;
        all.iter().filter(|it| !is_doubt(it)).map(span).collect::<Vec<_>>().join(" ")
    }

    /// When each doubt began.
    fn doubts(&mut self, now: u64) -> Vec<u64> {
        self.report(now).interruptions.into_iter().filter(is_doubt).map(|it| it.began_ms).collect()
    }
}

fn is_doubt(interruption: &Interruption) -> bool {
    interruption.failed == 0 && interruption.ended_ms.is_none()
}

#[test]
fn an_interruption_begins_with_the_first_error_and_not_with_its_detection() {
    let mut scene = Scene::warm();
    scene.wait(WRITE, 1000, 1005, UNANSWERED);
    assert_eq!(scene.spans(1500), "");
    scene.fail_over(950, 2000);
    assert_eq!(scene.spans(2000), "1000..");
    scene.wait(WRITE, 1100, 2040, OK);
    let expected = Interruption {
        region: "0".into(),
        began_ms: 1000,
        ended_ms: Some(2040),
        last_failed_ms: Some(1005),
        failed: 1,
        error: Some("InternalServerError".into()),
    };
    assert_eq!(scene.report(3000).interruptions, [expected]);
}

#[test]
fn held_requests_are_an_interruption_until_the_writes_complete() {
    let mut scene = Scene::warm();
    scene.fail_over(950, 2000);
    scene.wait(READ, 1050, 2010, OK);
    scene.wait(WRITE, 1200, 3000, OK);
    scene.wait(WRITE, 1000, 3300, OK);
    assert_eq!(scene.spans(4000), "1000..3000");
    assert_eq!(scene.report(4000).failed, 0);
}

#[test]
fn a_stall_of_a_region_that_keeps_its_traffic_is_an_interruption() {
    let mut scene = Scene::warm();
    scene.record("shop", &scene.request(READ, 100, 900), OK);
    assert_eq!(scene.spans(900), "", "a slow request alone is none");
    scene.silence(0, 950, 2000);
    scene.record("shop", &scene.request(WRITE, 1000, 2500), OK);
    assert_eq!(scene.spans(3000), "1000..2500");
}

#[test]
fn a_hold_by_a_node_is_an_interruption_without_a_move_of_the_router() {
    let mut scene = Scene::warm();
    scene.wait(WRITE, 500, 600, OK);
    assert_eq!(scene.spans(900), "", "a retry at another node is none");
    let held = Request { waited_for: Some(0), was_held: true, ..scene.request(WRITE, 1000, 1400) };
    scene.record("shop", &held, OK);
    assert_eq!(scene.spans(2000), "1000..1400");
}

#[test]
fn other_successes_do_not_hide_a_failing_flow() {
    for failing in [WRITE, BATCH] {
        for outcome in [DENIED, THROTTLED, SERVER_ERROR, REFUSED, UNPROCESSED] {
            let mut scene = Scene::warm();
            scene.move_traffic(1000);
            for time in (2000..200_000).step_by(20_000) {
                scene.call(failing, time, outcome);
                scene.call(READ, time + 1, OK);
                scene.call_as("other", WRITE, time + 2, OK);
                assert_eq!(scene.spans(time + 3), "2000..", "{outcome:?}");
            }
            scene.call(failing, 200_000, OK);
            assert_eq!(scene.spans(200_000), "2000..200000", "{outcome:?}");
        }
    }
}

#[test]
fn an_unanswered_write_ends_with_any_write_and_reopens_if_its_flow_fails_again() {
    let mut scene = Scene::warm();
    scene.fail_over(950, 2000);
    scene.wait(BATCH, 1000, 2000, UNANSWERED);
    scene.call(READ, 2010, OK);
    assert_eq!(scene.spans(2010), "1000..");
    scene.call(WRITE, 2020, OK);
    assert_eq!(scene.spans(2020), "1000..2020");
    scene.call(BATCH, 60_000, REFUSED);
    assert_eq!(scene.spans(60_000), "1000..");
}

#[test]
fn usual_errors_are_no_interruption() {
    for outcome in [Outcome::Declined, Outcome::Invalid, DENIED, THROTTLED, UNPROCESSED] {
        let mut scene = Scene::warm();
        scene.call(WRITE, 100, outcome);
        scene.call(WRITE, 200, OK);
        scene.fail_over(5000, 6000);
        scene.call(WRITE, 6100, outcome);
        scene.call_as("never allowed", WRITE, 6200, DENIED);
        assert_eq!(scene.spans(7000), "", "{outcome:?}");
        assert_eq!(scene.report(7000).application_errors, 3);
    }
}

#[test]
fn errors_without_a_disturbance_or_long_before_it_are_no_interruption() {
    let mut scene = Scene::warm();
    scene.call(WRITE, 100, DENIED);
    for time in (1000..100_000).step_by(1000) {
        scene.call(BATCH, time, REFUSED);
    }
    scene.move_traffic(100_000);
    scene.call(BATCH, 100_100, REFUSED);
    scene.call(READ, 100_200, OK);
    scene.call(READ, 120_000, DENIED);
    scene.call(READ, 120_000, SERVER_ERROR);
    assert_eq!(scene.spans(130_000), "");
}

#[test]
fn occasional_denials_do_not_hide_a_lockout() {
    let mut scene = Scene::warm();
    scene.call(WRITE, 100, DENIED);
    scene.call(WRITE, 200, OK);
    scene.move_traffic(1000);
    for time in 1100..1130 {
        scene.call(WRITE, time, DENIED);
    }
    assert_eq!(scene.spans(1200), "1100..");
    assert_eq!(scene.report(1200).failed, 30);
}

#[test]
fn a_table_of_another_region_is_interrupted_while_that_is_silent() {
    let mut scene = Scene::warm();
    scene.silence(2, 950, 2000);
    scene.call(WRITE, 900_000, REFUSED);
    scene.ledger.record_health(2, None, ms(901_000));
    scene.call(WRITE, 902_000, OK);
    assert_eq!(scene.spans(902_000), "900000..902000");
    assert_eq!(scene.report(902_000).interruptions[0].region, "2");
}

#[test]
fn a_relapse_extends_an_interruption_and_an_isolated_error_does_not() {
    let mut scene = Scene::warm();
    scene.fail_over(950, 2000);
    scene.wait(WRITE, 1000, 2010, OK);
    scene.call(WRITE, 3000, SERVER_ERROR);
    for time in 3100..3300 {
        scene.call(WRITE, time, OK);
    }
    scene.call(WRITE, 4000, SERVER_ERROR);
    scene.call(WRITE, 4010, OK);
    assert_eq!(scene.spans(5000), "1000..3100");
}

#[test]
fn a_late_timeout_does_not_extend_an_interruption() {
    let mut scene = Scene::warm();
    scene.fail_over(950, 2000);
    scene.wait(WRITE, 1500, 2010, OK);
    scene.wait(WRITE, 1000, 11_000, UNANSWERED);
    assert_eq!(scene.spans(11_000), "1000..2010");
}

#[test]
fn a_flow_that_stops_sending_ends_only_if_the_table_serves_another() {
    let mut scene = Scene::warm();
    scene.move_traffic(1000);
    scene.call(BATCH, 1100, REFUSED);
    scene.call(BATCH, 1500, REFUSED);
    assert_eq!(scene.spans(100_000), "1100..");
    scene.call(WRITE, 100_000, OK);
    assert_eq!(scene.spans(100_000), "1100..1500");
}

#[test]
fn a_writer_that_gives_up_leaves_a_doubt_unless_the_table_is_shown_to_be_back() {
    for outcome in [DENIED, THROTTLED, REFUSED, SERVER_ERROR] {
        for other in [READ, WRITE] {
            let mut scene = Scene::warm();
            scene.move_traffic(1000);
            scene.call(WRITE, 1100, outcome);
            scene.call(WRITE, 1300, outcome);
            scene.call_as("other", other, 1400, OK);
            scene.call_as("other", other, 9000, OK);
            let is_back = other == WRITE && matches!(outcome, Outcome::Unavailable(..));
            assert_eq!(scene.spans(40_000), if is_back { "1100..1400" } else { "1100..1300" });
            assert_eq!(scene.doubts(40_000), if is_back { vec![] } else { vec![1100] });
        }
    }
}

#[test]
fn a_rejected_flow_that_arrives_with_a_silence_leaves_one_doubt_for_each() {
    let mut scene = Scene::default();
    scene.call(WRITE, 5500, DENIED);
    scene.silence(2, 5000, 6000);
    assert_eq!(scene.doubts(6000), [5500], "it preceded the detection");
    scene.call(READ, 6100, OK);
    scene.call(BATCH, 6200, DENIED);
    scene.ledger.record_health(2, None, ms(7000));
    scene.silence(2, 50_000, 51_000);
    scene.call(BATCH, 52_000, DENIED);
    assert_eq!(scene.doubts(52_000), [5500, 52_000]);
    assert_eq!(scene.report(52_000).failed, 0);
    assert_eq!(scene.ledger.interrupted_tables(ms(52_000)), 0);
}

#[test]
fn earlier_rejections_and_brief_throttling_leave_no_doubt() {
    let mut scene = Scene::default();
    scene.call(WRITE, 100, DENIED);
    scene.call(WRITE, 4900, DENIED);
    scene.fail_over(5000, 6000);
    scene.call(WRITE, 6100, DENIED);
    scene.call(READ, 6200, THROTTLED);
    scene.call(READ, 6300, OK);
    assert_eq!(scene.report(7000).interruptions, []);
    (7000..7020).for_each(|time| scene.call(BATCH, time, THROTTLED));
    assert_eq!(scene.doubts(8000), [7010]);
}

#[test]
fn each_move_has_its_own_interruption_and_the_oldest_are_dropped() {
    let mut scene = Scene::warm();
    for time in (1..=INTERRUPTIONS_MAX as u64 + 2).map(|second| 1000 * second) {
        scene.move_traffic(time);
        scene.call(WRITE, time + 10, SERVER_ERROR);
        scene.call(WRITE, time + 20, OK);
    }
    let report = scene.report(100_000);
    assert_eq!(report.interruptions.len(), INTERRUPTIONS_MAX);
    assert_eq!(report.interruptions[0].began_ms, 3010);
    assert_eq!(report.interruptions_dropped_until_ms, Some(2020));
}

#[test]
fn an_unauthenticated_request_counts_only_with_a_recent_key_from_its_address() {
    let mut scene = Scene::warm();
    scene.move_traffic(1000);
    let request = scene.request(WRITE, 1100, 1100);
    let known = Sender { key: b"shop", address: HOME, is_authenticated: false };
    let elsewhere = Sender { address: IpAddr::from([10, 0, 0, 1]), ..known };
    for forged in [elsewhere, Sender { key: b"guess", ..known }] {
        for outcome in [DENIED, UNANSWERED, REFUSED] {
            scene.ledger.record("orders", &forged, &request, outcome, |_| true);
        }
    }
    assert_eq!(scene.report(1100).interruptions, []);
    assert_eq!(scene.report(1100).application_errors, 0);
    scene.ledger.record("orders", &known, &request, DENIED, |_| true);
    assert_eq!(scene.spans(1100), "1100..");

    scene.ledger.sweep(2 * IDLE_TIME_MAX, |_| true);
    scene.ledger.record("orders", &known, &request, DENIED, |_| true);
    assert_eq!(scene.report(1100).failed, 1, "the key is no longer recent");
}

fn entries(ledger: &Ledger) -> usize {
    let flows: usize = ledger.tables.values().map(|table| table.flows.len()).sum();
    ledger.tables.len() + flows + ledger.callers.entries()
}

#[test]
fn a_million_missing_tables_or_unknown_keys_store_nothing() {
    let mut scene = Scene::warm();
    let before = entries(&scene.ledger);
    let request = scene.request(WRITE, 1, 1);
    let known = Sender { key: b"shop", address: HOME, is_authenticated: true };
    for number in 0..1_000_000 {
        let name = number.to_string();
        scene.ledger.record(&name, &known, &request, OK, |_| false);
        let unknown = Sender { key: name.as_bytes(), address: HOME, is_authenticated: false };
        scene.ledger.record("orders", &unknown, &request, DENIED, |_| true);
    }
    scene.ledger.record("meridian-monitor", &known, &request, OK, |_| true);
    assert_eq!(entries(&scene.ledger), before);
    assert_eq!(scene.ledger.exceeded_limit(), None);
}

#[test]
fn a_million_accepted_keys_are_counted_within_the_limit() {
    let mut scene = Scene::default();
    for number in 0..1_000_000 {
        scene.call_as(&number.to_string(), WRITE, 1, OK);
    }
    assert!(entries(&scene.ledger) <= 3 * KEYS_MAX + 2);
    assert_eq!(scene.report(1).succeeded, 1_000_000);
    assert!(scene.ledger.exceeded_limit().is_some());
    scene.ledger.sweep(2 * IDLE_TIME_MAX, |_| false);
    assert_eq!(entries(&scene.ledger), 0);
    assert_eq!(scene.ledger.exceeded_limit(), None);
}

#[test]
fn the_limit_on_tables_is_reported() {
    let mut scene = Scene::default();
    let request = scene.request(WRITE, 1, 1);
    let sender = Sender { key: b"shop", address: HOME, is_authenticated: true };
    for number in 0..=TABLES_MAX {
        assert_eq!(scene.ledger.exceeded_limit(), None);
        scene.ledger.record(&number.to_string(), &sender, &request, OK, |_| true);
    }
    assert_eq!(scene.ledger.tables.len(), TABLES_MAX);
    assert!(scene.ledger.exceeded_limit().is_some());
}

#[derive(Debug, Clone, Copy)]
struct Call {
    key: &'static str,
    kind: Kind,
    outcome: Outcome,
    pause: u64,
    /// Whether the property's event applies to this call.
    is_marked: bool,
}

fn calls() -> impl Strategy<Value = Vec<Call>> {
    let outcomes = vec![
        OK,
        OK,
        OK,
        Outcome::Declined,
        Outcome::Invalid,
        DENIED,
        THROTTLED,
        UNANSWERED,
        REFUSED,
        UNPROCESSED,
    ];
    let parts = (
        prop::sample::select(vec!["shop", "other"]),
        prop::sample::select(vec![READ, WRITE, BATCH]),
        prop::sample::select(outcomes),
        1..3000_u64,
        prop::bool::weighted(0.2),
    );
    let call = parts.prop_map(|it| Call {
        key: it.0,
        kind: it.1,
        outcome: it.2,
        pause: it.3,
        is_marked: it.4,
    });
    prop::collection::vec(call, 0..80)
}

proptest! {
    #[test]
    fn no_interruption_begins_without_a_disturbance(calls in calls()) {
        let mut scene = Scene::warm();
        let mut time = 0;
        for call in calls {
            time += call.pause;
            scene.call_as(call.key, call.kind, time, call.outcome);
        }
        prop_assert!(scene.report(time).interruptions.is_empty());
    }

    #[test]
    fn interruptions_are_ordered_and_account_for_every_failure(calls in calls()) {
        let mut scene = Scene::warm();
        let mut time = 0;
        for call in calls {
            time += call.pause;
            if call.is_marked {
                scene.move_traffic(time);
            }
            scene.call_as(call.key, call.kind, time, call.outcome);
        }
        let mut report = scene.report(time);
        report.interruptions.retain(|it| !is_doubt(it));
        for pair in report.interruptions.windows(2) {
            prop_assert!(pair[0].ended_ms.is_some_and(|end| end <= pair[1].began_ms), "{:?}", pair);
        }
        for it in &report.interruptions {
            prop_assert!(it.ended_ms.is_none_or(|end| it.began_ms <= end && end <= time));
        }
        if report.interruptions_dropped_until_ms.is_none() {
            prop_assert_eq!(report.failed, report.interruptions.iter().map(|it| it.failed).sum::<u64>());
        }
    }

    /// Whichever of the other requests are dropped, only the locked-out flow's own success ends its interruption.
    #[test]
    fn dropping_other_requests_never_ends_a_lockout(calls in calls()) {
        let mut scene = Scene::warm();
        scene.call_as("locked", WRITE, 0, OK);
        scene.move_traffic(1);
        let mut time = 1;
        for call in calls {
            scene.call_as("locked", WRITE, time, DENIED);
            time += call.pause;
            if !call.is_marked {
                scene.call_as(call.key, call.kind, time, call.outcome);
            }
            prop_assert_eq!(scene.spans(time), "1..");
        }
    }

    /// An application that writes at a constant rate, through a router that holds its requests or lets them fail.
    #[test]
    fn the_duration_is_the_applications_rto(
        interval in 1..200_u64,
        detection in 200..3000_u64,
        recovery in 0..5000_u64,
        is_held in any::<bool>(),
    ) {
        let fault = 1000;
        let served = fault + detection + recovery;
        let mut scene = Scene::warm();
        let mut held = Vec::new();
        let mut first_success = None;
        for time in fault..served + 1000 {
            if time == fault + detection {
                scene.fail_over(fault - 50, time);
            }
            if time == served {
                for arrived in held.drain(..) {
                    scene.wait(WRITE, arrived, time, OK);
                    first_success.get_or_insert(time);
                }
            }
            if time % interval != 0 {
                continue;
            }
            if time >= served {
                scene.call(WRITE, time, OK);
                first_success.get_or_insert(time);
            } else if is_held {
                held.push(time);
            } else {
                scene.call(WRITE, time, SERVER_ERROR);
            }
        }
        let first_affected = fault.next_multiple_of(interval);
        prop_assert_eq!(scene.spans(served + 1000), format!("{first_affected}..{}", first_success.unwrap()));
    }
}
