//! Properties of the routing decisions, for arbitrary sequences of outcomes and states of the regions.

use crate::fencing::{Hold, Redirect, Tokens};
use crate::forwarding::{
    Access, Destination, Detour, Forwarding, Next, Outcome, RESEND_INTERVAL_MAX, Refusal, Resend,
    Route, resend_interval,
};
use crate::node_route::{self, LocalReplica, TransactionRoute, transaction_route};
use crate::region_selector::{Policy, Reason, Record, RegionSelector, Status};
use crate::region_view::RegionView;
use crate::resending::Resending;
use crate::table_routes::{self, Consistency, ReadShare, TableRoute};
use meridian_control::table_route::WriteRegion;
use proptest::collection::{btree_map, vec};
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;
use std::collections::BTreeSet;
use std::time::Duration;

const NAMES: [&str; 3] = ["a", "b", "c"];
const CURRENT: usize = 0;

fn region() -> impl Strategy<Value = usize> {
    0..NAMES.len()
}

fn name() -> impl Strategy<Value = &'static str> {
    select(NAMES.to_vec())
}

fn hold() -> impl Strategy<Value = Hold> {
    select(vec![Hold::Fence, Hold::Drain, Hold::Table])
}

fn detour() -> impl Strategy<Value = Option<Detour>> {
    option::of(region().prop_map(|region| Detour { region, tokens: None }))
}

fn outcome() -> impl Strategy<Value = Outcome> {
    let resend = prop_oneof![Just(Resend::ToOtherReplica), detour().prop_map(Resend::Redirect)];
    prop_oneof![
        3 => Just(Outcome::NotSent),
        1 => Just(Outcome::NoResponse),
        1 => Just(Outcome::Responded),
        3 => Just(Outcome::TableNotFound),
        6 => (option::of(resend), option::of(hold()))
            .prop_map(|(resend, hold)| Outcome::Refused(Refusal { resend, hold })),
    ]
}

fn views() -> impl Strategy<Value = Vec<RegionView>> {
    any::<[[bool; 5]; 3]>().prop_map(|regions| {
        let views = regions.iter().enumerate().map(|(region, flags)| RegionView {
            region,
            serves_own_tables: flags[0],
            is_usable: flags[1],
            is_behind: flags[2],
            can_share_reads: flags[3],
            lacks_writes: flags[4],
        });
        views.collect()
    })
}

fn table_route() -> impl Strategy<Value = TableRoute<'static>> {
    let share = (name(), 1..=100_u8).prop_map(|(region, percent)| ReadShare { region, percent });
    (option::of(name()), any::<bool>(), 0..9_u64, option::of(share)).prop_map(
        |(write_region, is_moving, epoch, read_share)| TableRoute {
            table: "t",
            write_region,
            is_moving,
            epoch,
            read_share,
        },
    )
}

fn write_region() -> impl Strategy<Value = WriteRegion> {
    (option::of(name()), any::<bool>(), 0..3_u64).prop_map(|(region, is_moving, epoch)| {
        WriteRegion { region: region.map(str::to_owned), is_moving, epoch }
    })
}

fn local_replica<'a>(
    region: &'a str,
    writer: &'a WriteRegion,
    is_incomplete: bool,
) -> LocalReplica<'a> {
    LocalReplica {
        table: "t",
        region,
        write_region: writer,
        is_incomplete,
        is_write_region_gone: false,
    }
}

#[derive(Debug, Clone)]
struct Attempt {
    destination: Destination,
    region: usize,
    outcome: Outcome,
    next: Next,
}

/// The attempts of one request, each with an arbitrary table detour and outcome.
fn attempts(
    requested: impl Strategy<Value = Route>,
    access: Access,
) -> impl Strategy<Value = Vec<Attempt>> {
    let script = vec((detour(), outcome()), 1..12);
    (requested, any::<bool>(), script).prop_map(move |(requested, can_learn_routes, script)| {
        let mut forwarding = Forwarding::new(requested, access, can_learn_routes);
        let mut attempts = Vec::new();
        for (detour, mut outcome) in script {
            let destination = forwarding.destination(|| detour);
            let region = match destination.route() {
                Route::Current => CURRENT,
                Route::Pinned(region) | Route::Owner(region) => region,
            };
            // A redirect adds to the request's fencing tokens, and only a request of the global listener has any.
            if let Outcome::Refused(Refusal { resend: Some(Resend::Redirect(to)), .. }) =
                &mut outcome
                && requested != Route::Current
            {
                *to = None;
            }
            let next = forwarding.after(&destination, region, outcome.clone());
            attempts.push(Attempt { destination, region, outcome, next });
            if !sends_again(next) || next == Next::ResendElsewhere {
                break;
            }
        }
        attempts
    })
}

fn sends_again(next: Next) -> bool {
    !matches!(next, Next::Respond | Next::ReturnRefusal | Next::GiveUp)
}

fn any_route() -> impl Strategy<Value = Route> {
    prop_oneof![
        Just(Route::Current),
        region().prop_map(Route::Pinned),
        region().prop_map(Route::Owner)
    ]
}

proptest! {
    #[test]
    fn a_write_that_may_have_had_an_effect_is_never_sent_again(
        attempts in attempts(any_route(), Access::Write),
    ) {
        for attempt in attempts {
            match attempt.outcome {
                Outcome::NoResponse => prop_assert_eq!(attempt.next, Next::GiveUp),
                Outcome::Responded => prop_assert_eq!(attempt.next, Next::Respond),
                _ => prop_assert_ne!(attempt.next, Next::GiveUp),
            }
        }
    }

    #[test]
    fn a_read_is_never_given_up(attempts in attempts(any_route(), Access::Read)) {
        prop_assert!(attempts.iter().all(|attempt| attempt.next != Next::GiveUp));
    }

    #[test]
    fn a_pinned_request_stays_in_its_region(attempts in attempts(Just(Route::Pinned(1)), Access::Write)) {
        for attempt in attempts {
            prop_assert_eq!(attempt.region, 1);
            prop_assert_ne!(attempt.next, Next::ResendElsewhere);
        }
    }

    #[test]
    fn detours_neither_chain_nor_return_to_a_region_without_the_table(
        attempts in attempts(Just(Route::Current), Access::Write),
    ) {
        let mut lacking = BTreeSet::new();
        for attempt in attempts {
            if attempt.destination.route() != Route::Current {
                prop_assert!(!lacking.contains(&attempt.region));
                prop_assert_ne!(attempt.next, Next::ResendElsewhere);
            }
            if let Destination::Redirect(_) = attempt.destination {
                prop_assert_ne!(attempt.next, Next::FollowRedirect);
            }
            if attempt.next == Next::Reroute {
                lacking.insert(attempt.region);
            }
        }
    }

    #[test]
    fn a_held_request_is_resent_at_a_bounded_interval(
        hold in hold(),
        is_catching_up: bool,
        age_ms in option::of(any::<u32>()),
    ) {
        let age = age_ms.map(|ms| Duration::from_millis(ms.into()));
        let interval = resend_interval(hold, is_catching_up, age);
        prop_assert!(!interval.is_zero() && interval <= RESEND_INTERVAL_MAX);
    }

    #[test]
    fn a_refused_request_visits_each_able_region_once(views in views(), first in region()) {
        let mut resending = Resending::after_refusal_by(first);
        let mut visited = Vec::new();
        while let Some(&next) = resending.candidates(views.iter().rev().copied()).first() {
            resending.record_response(next);
            visited.push(next);
        }
        let able = views.iter().filter(|it| it.is_usable && !it.is_behind && it.region != first);
        prop_assert_eq!(visited, Vec::from_iter(able.map(|it| it.region)));
    }

    #[test]
    fn a_write_detours_only_to_its_write_region_and_with_its_token(
        route in table_route(),
        views in views(),
    ) {
        let view = |name: &str| Some(views[NAMES.iter().position(|it| *it == name)?]);
        if let Some(detour) = table_routes::detour(&[route], Consistency::Strong, || 0, view) {
            prop_assert_eq!(Some(NAMES[detour.region]), route.write_region);
            prop_assert!(!route.is_moving && !views[detour.region].lacks_writes);
            prop_assert_eq!(detour.tokens.unwrap().table_token("t"), Some(route.epoch));
        }
    }

    #[test]
    fn a_share_moves_its_percentage_of_any_hundred_consecutive_reads(
        percent in 1..=100_u8,
        start in 0..1_000_000_u64,
    ) {
        let read_share = Some(ReadShare { region: "b", percent });
        let route = TableRoute { table: "t", write_region: None, is_moving: false, epoch: 0, read_share };
        let view = |_: &str| Some(RegionView { can_share_reads: true, ..RegionView::default() });
        let moved = (start..start + 100)
            .filter_map(|read| table_routes::detour(&[route], Consistency::Eventual, || read, view));
        prop_assert_eq!(moved.count(), usize::from(percent));
    }

    /// The two nodes may have catalogs of different ages.
    #[test]
    fn a_forwarded_request_is_not_forwarded_again(
        writers in [write_region(), write_region()],
        is_incomplete: [bool; 2],
    ) {
        let source = || Some("b".to_owned());
        let first = local_replica("a", &writers[0], is_incomplete[0]).route(None, || None, source);
        if let node_route::Route::WriteRegion(region, tokens) | node_route::Route::Source(region, tokens) = first {
            let receiver = local_replica(&region, &writers[1], is_incomplete[1]);
            match receiver.route(tokens.table_token("t"), || None, source) {
                node_route::Route::Here => prop_assert_eq!(writers[0].epoch, writers[1].epoch),
                other => prop_assert_eq!(other, node_route::Route::Held),
            }
        }
    }

    #[test]
    fn a_transaction_is_served_exactly_where_all_its_tables_are(
        tables in vec((write_region(), any::<bool>()), 0..4),
        is_catalog_behind: bool,
    ) {
        let routes = Vec::from_iter(tables.iter().map(|(writer, is_incomplete)| {
            local_replica("a", writer, *is_incomplete).route(None, || None, || Some("b".to_owned()))
        }));
        let are_all_here = routes.iter().all(|route| *route == node_route::Route::Here);
        let route = transaction_route(routes.into_iter().map(|it| ("t", it)), || is_catalog_behind);
        prop_assert_eq!(route == TransactionRoute::Here, are_all_here);
    }

    #[test]
    fn tokens_and_redirects_survive_their_text_form(
        epochs in btree_map(name(), any::<u64>(), 0..3),
        table_epoch: u64,
    ) {
        let tokens = Tokens::default().with_table("t", table_epoch);
        let tokens = epochs.into_iter().fold(tokens, |all, (name, epoch)| all.with(name, epoch));
        let redirect = Redirect { region: "a".to_owned(), tokens };
        prop_assert_eq!(Redirect::parse(&redirect.to_string()), Some(redirect));
    }

    /// Each period lasts for up to 2 s, in which some regions respond and the record of one region changes.
    #[test]
    fn traffic_moves_only_to_a_responding_region_in_service(
        periods in vec((any::<[bool; 3]>(), 1..20_u32, name(), any::<bool>()), 1..20),
    ) {
        let policy = Policy {
            leave_after: Duration::from_secs(1),
            leave_degraded: false,
            follow_routers: false,
            catch_up_grace: Duration::from_secs(4),
            protects_serving_region: true,
        };
        let mut selector = RegionSelector::new(NAMES.map(String::from).into_iter(), policy);
        let mut now = Duration::ZERO;
        for (epoch, (responds, probes, name, is_lost)) in (1..).zip(periods) {
            let status = if is_lost { Status::Lost } else { Status::Active };
            let record =
                Record { status, epoch, restored_ms: 0, incarnation: 0, target: None, is_automatic: false };
            selector.apply_record(name, record);
            for _ in 0..probes {
                now += Duration::from_millis(100);
                for region in (0..NAMES.len()).filter(|region| responds[*region]) {
                    selector.record_response(region, now);
                }
                let Some(step) = selector.decide(now) else { continue };
                let target = selector.summary(step.to, now);
                prop_assert!(target.is_healthy && !target.is_abandoned && !step.is_last_resort);
                prop_assert_eq!(selector.out_of_service_status(step.to), None);
                prop_assert!(step.reason != Reason::Silent || !selector.is_healthy(step.from, now));
            }
        }
    }
}
