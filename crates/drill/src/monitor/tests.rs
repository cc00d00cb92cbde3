//! The detector and the ledger on a simulated clock, and the whole monitor against scripted endpoints.

use std::collections::BTreeSet;
use std::sync::Arc;

use clap::Parser as _;
use serde_json::Value;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch as channel;

use super::detector::{Detector, Outage};
use super::failover::Failover;
use super::ledger::{KEYS_MAX, Ledger, MissingWrites, Query, Reader, Resolution};
use super::*;
use crate::cluster::scripted::{Script, serve};
use crate::measure::rpo_rto::{Contents, MS, RecoveryRule, SECOND};
use crate::workload::items;
use crate::workload::load::eventually;
use crate::workload::record::{
    CallStatus, ItemRequest, Key, Nanos, Record, ReportedContent, Write,
};
use meridian_client::aws_credentials::Credentials;
use meridian_client::dynamo::Operation;

fn record(intended: Nanos, ended: Nanos, status: CallStatus) -> Record {
    let key = Key::Pool(0);
    let request = ItemRequest::Get;
    let seen = ReportedContent::Unreported;
    Record {
        client: 0,
        key,
        request,
        status,
        seen,
        intended,
        started: intended,
        ended,
        region: Some(0),
    }
}

/// Runs 40 requests a second; `cluster` gives the outcome of the one due at a millisecond.
fn detect(seconds: u64, cluster: impl Fn(u64) -> Option<(u64, CallStatus)>) -> Vec<Outage> {
    let mut detector =
        Detector::new(RecoveryRule { window: 10 * SECOND, latency_max: 500 * MS, calls: 400 });
    let mut outages = Vec::new();
    let mut in_flight = Vec::new();
    for now in (0..seconds * 1000).step_by(5) {
        if let Some((ended, status)) = cluster(now).filter(|_| now % 25 == 0) {
            detector.record_sent(now * MS);
            in_flight.push(record(now * MS, ended * MS, status));
        }
        for record in in_flight.extract_if(.., |one| one.ended <= now * MS) {
            detector.record_completion(&record);
        }
        outages.extend((now % 250 == 0).then(|| detector.poll(now * MS, false)).flatten());
    }
    outages.extend(detector.poll(seconds * SECOND, true));
    outages
}

/// A router that holds the requests that are due in these milliseconds, for at most their timeout.
fn holding(from: u64, until: u64) -> impl Fn(u64) -> Option<(u64, CallStatus)> {
    move |at| match (from..until).contains(&at) {
        true if at + 1000 < until => Some((at + 1000, CallStatus::Unknown)),
        true => Some((until + 5, CallStatus::Ok)),
        false => Some((at + 5, CallStatus::Ok)),
    }
}

#[test]
fn an_outage_is_measured_from_the_last_response_even_if_no_request_fails() {
    let outages = detect(30, holding(5000, 5300));
    let [outage] = &outages[..] else { panic!("{}", outages.len()) };
    assert_eq!((outage.t0, outage.rto, outage.silence.0), (4980 * MS, Some(325 * MS), 325 * MS));
    let twice =
        |at| if at < 20_000 { holding(5000, 7000)(at) } else { holding(25_000, 25_300)(at) };
    let found: Vec<_> = detect(40, twice).iter().map(|one| (one.rto, one.unknown)).collect();
    assert_eq!(found, [(Some(2025 * MS), 40), (Some(325 * MS), 0)]);
}

#[test]
fn requests_that_a_crash_cuts_off_do_not_lengthen_the_outage() {
    let outages = detect(30, |at| match at {
        ..4900 => Some((at + 100, CallStatus::Ok)),
        4900..4950 => Some((5000, CallStatus::Unknown)),
        4950..5025 => Some((5005, CallStatus::Unknown)),
        _ => Some((at.max(5200) + 100, CallStatus::Ok)),
    });
    assert_eq!((outages[0].rto, outages[0].unknown), (Some(325 * MS), 5));
}

#[test]
fn failures_of_some_requests_are_an_outage_but_one_failure_or_a_paused_monitor_is_not() {
    let failing = |until| {
        move |at| {
            let fails = (5000..until).contains(&at) && at % 100 == 0;
            Some((at + 5, if fails { CallStatus::Failed } else { CallStatus::Ok }))
        }
    };
    let outages = detect(30, failing(8000));
    assert_eq!((outages.len(), outages[0].failed), (1, 30));
    assert!(outages[0].rto.unwrap() > 2500 * MS && outages[0].silence.0 == 50 * MS);
    assert!(detect(30, failing(5100)).is_empty());
    assert!(
        detect(30, |at| (!(5000..9000).contains(&at)).then_some((at + 5, CallStatus::Ok)))
            .is_empty()
    );
}

#[test]
fn stopping_reports_the_open_outage_and_a_long_one_needs_bounded_memory() {
    let recent = detect(8, holding(5000, 5300));
    assert_eq!((recent[0].rto, recent[0].window), (Some(325 * MS), 2500 * MS));
    let long = detect(900, holding(5000, u64::from(u32::MAX)));
    assert_eq!((long.len(), long[0].rto), (1, None));
    assert!(long[0].silence.0 > 895 * SECOND && long[0].unknown > 35_000);
    assert!(long[0].records.len() < 21_000);
}

/// The outages of a minute in which every request is served, and a standby of three nodes responds at these times.
fn detect_standby(responds: impl Fn(u64) -> bool) -> Vec<Outage> {
    let mut detector =
        Detector::new(RecoveryRule { window: SECOND, latency_max: 500 * MS, calls: 40 });
    let mut outages = Vec::new();
    for now in (25..60_000).step_by(25) {
        detector.record_completion(&record((now - 5) * MS, now * MS, CallStatus::Ok));
        if now % 500 == 0 && responds(now) {
            detector.record_region_response(1, now * MS);
        } else if now % 500 == 0 {
            detector.record_region_failure(1, 3, now * MS);
        }
        outages.extend(detector.poll(now * MS, false));
    }
    outages
}

#[test]
fn the_loss_of_a_standby_is_one_outage_even_if_it_fails_again_while_it_recovers() {
    let outages =
        detect_standby(|at| !(5_000..20_000).contains(&at) && !(22_000..25_000).contains(&at));
    let [outage] = &outages[..] else { panic!("{}", outages.len()) };
    assert_eq!(outage.t0, 4_500 * MS);
    assert_eq!(outage.silent_regions, BTreeSet::from([1]));
    assert_eq!(detect_standby(|at| at % 20_000 < 15_000).len(), 3);
    assert!(
        detect_standby(|at| !(5_000..6_000).contains(&at)).is_empty(),
        "the third node responded"
    );
    assert!(detect_standby(|_| false).is_empty(), "the monitor cannot reach the region");
}

#[test]
fn a_short_loss_of_the_serving_region_is_an_outage_although_no_request_fails() {
    let mut detector =
        Detector::new(RecoveryRule { window: SECOND, latency_max: 500 * MS, calls: 40 });
    let mut outages = Vec::new();
    for now in (25..30_000).step_by(25) {
        let region = Some(u8::from(now >= 5_000));
        let served = record((now - 5) * MS, now * MS, CallStatus::Ok);
        detector.record_completion(&Record { region, ..served });
        if now % 500 == 0 && (5_000..12_000).contains(&now) {
            detector.record_region_failure(0, 1, now * MS);
        } else if now % 500 == 0 {
            detector.record_region_response(0, now * MS);
        }
        outages.extend(detector.poll(now * MS, false));
    }
    let [outage] = &outages[..] else { panic!("{}", outages.len()) };
    assert_eq!(outage.silent_regions, BTreeSet::from([0]));
}

#[test]
fn a_region_that_fails_for_good_soon_after_its_return_is_another_outage() {
    let outages = detect_standby(|at| at < 5_000 || (20_000..22_000).contains(&at));
    let [_, second] = &outages[..] else { panic!("{}", outages.len()) };
    assert_eq!(second.t0, 21_500 * MS);
    assert_eq!(second.lost_regions(), BTreeSet::from([1]));
    assert_eq!(second.rto, Some(25 * MS), "every request was served");
}

#[test]
fn a_region_is_in_doubt_before_its_first_read_has_timed_out() {
    let mut detector =
        Detector::new(RecoveryRule { window: SECOND, latency_max: 500 * MS, calls: 40 });
    detector.record_region_response(1, SECOND);
    assert_eq!(detector.in_doubt_since(1_600 * MS), None);
    assert_eq!(detector.in_doubt_since(2_100 * MS), Some(SECOND));
    detector.record_region_response(1, 2_200 * MS);
    assert_eq!(detector.in_doubt_since(2_300 * MS), None);
}

/// An outage in which the clients move from the first region to `after`.
fn moving_to(after: u8, silent: &[usize], still_silent: &[usize]) -> Outage {
    let mut outage = detect(30, holding(5000, 5300)).remove(0);
    outage.records.last_mut().unwrap().region = Some(after);
    outage.silent_regions.extend(silent);
    outage.still_silent_regions.extend(still_silent);
    outage
}

#[test]
fn a_region_that_only_stalls_does_not_hide_the_loss_of_another() {
    let regions = ["a", "b", "c"].map(|name| json!({"name": name, "endpoints": [], "nodes": []}));
    let cluster: Cluster =
        serde_json::from_value(json!({"router": "", "regions": regions})).unwrap();
    let failover = |outage: Outage| Failover::of(&outage, &cluster.regions);
    let from = |name: &str| Failover::From(name.to_owned());
    assert_eq!(failover(moving_to(1, &[0, 1], &[0])), from("a"));
    assert_eq!(failover(moving_to(1, &[2], &[])), from("a"));
    assert_eq!(failover(moving_to(0, &[1, 2], &[2])), from("c"));
    assert_eq!(failover(moving_to(0, &[1], &[])), from("b"));
    assert_eq!(failover(moving_to(2, &[0, 1], &[0, 1])), Failover::Unknown);
    assert_eq!(failover(moving_to(0, &[], &[])), Failover::None);
    let mut stranding = moving_to(0, &[1], &[]);
    stranding.missing.push(record(0, 0, CallStatus::Ok));
    assert_eq!(failover(stranding), from("a"));
}

#[tokio::test]
async fn a_request_that_one_router_refuses_goes_to_the_next() {
    // Nothing listens on the port of a client, and no other test can take it.
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let closed = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let dead = format!("http://{}", closed.local_addr().unwrap());
    let cluster: Cluster =
        serde_json::from_value(json!({"router": dead, "router_admin": dead, "regions": []}))
            .unwrap();
    let mut routers = Routers::first_of(&cluster);
    routers.add(serve(Script::InMemoryStore).await, dead);
    let client = routers.client(Duration::from_secs(30)).unwrap();
    client.call_checked(Operation::ListTables, &json!({})).await.unwrap();
}

/// Acknowledges the ledger's next write and stores it in these regions.
fn write(ledger: &mut Ledger, regions: &mut [Contents], now: Nanos) -> (Key, Write) {
    let (key, write) = ledger.next_write();
    ledger.record_completion(&Record {
        key,
        request: ItemRequest::Put(write),
        ..record(now, now, CallStatus::Ok)
    });
    for region in regions {
        region.insert(key, Some(write));
    }
    (key, write)
}

fn select(all: &Contents, query: &Query) -> Contents {
    query.keys.iter().map(|key| (*key, all.get(key).copied().flatten())).collect()
}

/// One round of each reader; returns the number of writes newly found missing.
fn read(
    ledger: &mut Ledger,
    router: &Contents,
    regions: [Option<&Contents>; 2],
    now: Nanos,
) -> usize {
    let readers = [
        (Reader::Router, Some(router)),
        (Reader::Region(0), regions[0]),
        (Reader::Region(1), regions[1]),
    ];
    let round = |(reader, stored): (Reader, Option<&Contents>)| {
        let query = ledger.query(reader);
        let found = stored.map(|all| select(all, &query));
        ledger.record_read(&query, found.as_ref(), now, true).writes.len()
    };
    readers.into_iter().map(round).sum()
}

#[test]
fn a_resent_write_is_missing_only_if_the_region_that_accepted_it_fails() {
    let mut ledger = Ledger::new(7, 2);
    let mut regions = [Contents::new(), Contents::new()];
    let (key, _) = write(&mut ledger, &mut regions[1..], 0);
    ledger.record_resend(&Record { key, region: Some(1), ..record(0, 0, CallStatus::Ok) });
    for accepting in [Some(&regions[1]), Some(&regions[1]), None] {
        ledger.begin_epoch();
        assert_eq!(read(&mut ledger, &regions[0], [Some(&regions[0]), accepting], SECOND), 0);
    }
    ledger.begin_epoch();
    assert_eq!(read(&mut ledger, &regions[0], [Some(&regions[0]), None], SECOND), 1);
}

#[test]
fn a_stranded_write_keeps_its_key_until_its_region_returns_with_or_without_it() {
    let mut ledger = Ledger::new(7, 2);
    let mut regions = [Contents::new(), Contents::new()];
    let kept = write(&mut ledger, &mut regions[..1], 0);
    let forgotten = write(&mut ledger, &mut regions[..1], 0);
    assert_eq!(read(&mut ledger, &regions[0], [Some(&regions[0]), Some(&regions[1])], 0), 0);
    ledger.begin_epoch();
    assert_eq!(read(&mut ledger, &regions[1], [None, Some(&regions[1])], 0), 2);
    for second in 1..100 {
        let (key, _) = write(&mut ledger, &mut regions[1..], second * SECOND);
        assert!(key != kept.0 && key != forgotten.0);
        assert_eq!(read(&mut ledger, &regions[1], [None, Some(&regions[1])], second * SECOND), 0);
    }
    assert!(ledger.resolved.is_empty() && regions[1].len() < 15);
    regions[0].remove(&forgotten.0);
    read(&mut ledger, &regions[1], [Some(&regions[0]), Some(&regions[1])], 100 * SECOND);
    assert_eq!(ledger.resolved, [(forgotten.1, Resolution::Lost)]);
    regions[1].insert(kept.0, Some(kept.1));
    read(&mut ledger, &regions[1], [Some(&regions[0]), Some(&regions[1])], 101 * SECOND);
    assert_eq!((ledger.resolved[1], ledger.missing_count()), ((kept.1, Resolution::Merged), 0));
}

#[test]
fn a_write_that_timed_out_and_was_applied_late_causes_no_loss() {
    let mut ledger = Ledger::new(7, 2);
    let (key, late) = ledger.next_write();
    ledger.record_completion(&Record {
        key,
        request: ItemRequest::Put(late),
        ..record(0, 0, CallStatus::Unknown)
    });
    let mut others = [Contents::new()];
    assert_ne!(write(&mut ledger, &mut others, 60 * SECOND).0, key);
    read(&mut ledger, &others[0], [Some(&others[0]), Some(&others[0])], 0);
    let (reused, replaced) = write(&mut ledger, &mut [], 60 * SECOND);
    assert_eq!(reused, key);
    let stored = Contents::from([(key, Some(late))]);
    read(&mut ledger, &stored, [Some(&stored), Some(&stored)], 0);
    assert_eq!(ledger.resolved, [(replaced, Resolution::Overwritten)]);
}

#[test]
fn the_table_is_bounded_when_nothing_replicates() {
    let mut ledger = Ledger::new(7, 2);
    let keys: BTreeSet<Key> = (0..2100).map(|now| write(&mut ledger, &mut [], now).0).collect();
    assert!(keys.len() == 2049 && keys.len() < usize::from(KEYS_MAX));
    assert_eq!(
        ledger.untracked,
        super::ledger::UntrackedWrites { count: 52, last_acknowledged: 2099 }
    );
}

/// Acknowledges the ledger's next write with a response that names no region, and stores it in these regions.
fn write_unnamed(ledger: &mut Ledger, regions: &mut [Contents], now: Nanos) {
    let (key, write) = ledger.next_write();
    let request = ItemRequest::Put(write);
    ledger.record_completion(&Record {
        key,
        request,
        region: None,
        ..record(now, now, CallStatus::Ok)
    });
    for region in regions {
        region.insert(key, Some(write));
    }
}

/// A read outside an outage. `stored` is absent if the endpoint does not respond.
fn check(
    ledger: &mut Ledger,
    query: &Query,
    stored: Option<&Contents>,
    now: Nanos,
) -> MissingWrites {
    let found = stored.map(|all| select(all, query));
    ledger.record_read(query, found.as_ref(), now, false)
}

fn round(
    ledger: &mut Ledger,
    reader: Reader,
    stored: Option<&Contents>,
    now: Nanos,
) -> MissingWrites {
    let query = ledger.query(reader);
    check(ledger, &query, stored, now)
}

#[test]
fn a_read_of_the_load_notices_a_silent_move_at_once() {
    let mut ledger = Ledger::new(7, 2);
    let mut regions = [Contents::new(), Contents::new()];
    write_unnamed(&mut ledger, &mut regions[..1], 0);
    assert!(ledger.spot_check().is_none());
    write_unnamed(&mut ledger, &mut regions[1..], 50 * MS);
    let query = ledger.spot_check().unwrap();
    let missing = check(&mut ledger, &query, Some(&regions[1]), 75 * MS);
    assert_eq!(Vec::from_iter(missing.writes.iter().map(|write| write.ended)), [0]);
}

/// Writes to the first two of three regions for some seconds, and then moves the clients to the third.
fn move_to_lagging_region(seconds: u64, does_respond: bool) -> MissingWrites {
    let mut ledger = Ledger::new(7, 3);
    let mut regions = [Contents::new(), Contents::new(), Contents::new()];
    for now in (0..seconds * SECOND).step_by(SECOND as usize) {
        for _ in 0..20 {
            write_unnamed(&mut ledger, &mut regions[..2], now);
        }
        assert!(round(&mut ledger, Reader::Router, Some(&regions[0]), now).writes.is_empty());
        for (index, region) in regions.iter().enumerate() {
            let stored = Some(region).filter(|_| index < 2 || does_respond);
            round(&mut ledger, Reader::Region(index), stored, now);
        }
    }
    round(&mut ledger, Reader::Router, Some(&regions[2]), seconds * SECOND)
}

#[test]
fn a_silent_move_finds_every_missing_write_or_admits_that_there_may_be_more() {
    let missing = move_to_lagging_region(30, true);
    assert_eq!((missing.writes.len(), missing.is_partial), (600, false));
    assert_eq!(missing.writes[0].region, None, "two regions have it");
    assert!(move_to_lagging_region(30, false).is_partial);
    assert!(move_to_lagging_region(70, true).is_partial);
}

/// Only the first of two regions responds. It acknowledges a write in each of these seconds, and the clients find the
/// second region empty at `moved_s`.
fn move_to_silent_region(written_s: &[u64], moved_s: u64) -> MissingWrites {
    let mut ledger = Ledger::new(7, 2);
    let mut regions = [Contents::new(), Contents::new()];
    for second in 0..moved_s {
        let now = second * SECOND;
        let is_up = written_s.contains(&second);
        if is_up {
            write_unnamed(&mut ledger, &mut regions[..1], now);
        }
        let stored = Some(&regions[0]).filter(|_| is_up);
        round(&mut ledger, Reader::Router, stored, now);
        round(&mut ledger, Reader::Region(0), stored, now);
        round(&mut ledger, Reader::Region(1), None, now);
    }
    round(&mut ledger, Reader::Router, Some(&regions[1]), moved_s * SECOND)
}

#[test]
fn a_long_outage_of_every_region_does_not_hide_missing_writes() {
    let missing = move_to_silent_region(&[0, 1, 2], 60);
    assert_eq!((missing.writes.len(), missing.is_partial), (3, false));
}

#[test]
fn an_earlier_outage_does_not_hide_that_older_writes_may_be_missing() {
    let missing = move_to_silent_region(&[0, 1, 30, 31], 32);
    assert_eq!((missing.writes.len(), missing.is_partial), (2, true));
}

#[test]
fn reads_of_the_load_notice_a_silent_move_while_no_key_is_free() {
    let mut ledger = Ledger::new(7, 2);
    let mut regions = [Contents::new(), Contents::new()];
    for now in 0..2100 {
        write_unnamed(&mut ledger, &mut regions[..1], now);
        ledger.spot_check();
    }
    let query = ledger.spot_check().unwrap();
    assert_eq!(check(&mut ledger, &query, Some(&regions[1]), SECOND).writes.len(), 1);
}

#[test]
fn a_gradual_move_settles_only_when_the_old_region_is_quiet() {
    let mut detector =
        Detector::new(RecoveryRule { window: SECOND, latency_max: 500 * MS, calls: 40 });
    let mut settled = Vec::new();
    for now in (100..8000).step_by(100) {
        let has_moved = now > 5000 || (now > 2000 && now % 500 != 0);
        let region = Some(u8::from(has_moved));
        detector
            .record_completion(&Record { region, ..record(now * MS, now * MS, CallStatus::Ok) });
        if detector.has_settled(now * MS, SECOND) {
            settled.push((now, region));
        }
    }
    settled.dedup_by_key(|sample| sample.1);
    assert_eq!(settled, [(100, Some(0)), (6000, Some(1))]);
}

#[test]
fn a_write_is_stranded_in_the_only_region_that_has_it() {
    let mut ledger = Ledger::new(7, 2);
    let mut regions = [Contents::new(), Contents::new()];
    write_unnamed(&mut ledger, &mut regions[1..], 0);
    round(&mut ledger, Reader::Region(0), Some(&regions[0]), 0);
    assert_eq!(round(&mut ledger, Reader::Router, Some(&regions[0]), 0).writes[0].region, Some(1));
}

#[test]
fn the_rpo_is_known_only_from_a_read_after_the_recovery() {
    let gap = |verified: Nanos| {
        let mut detector =
            Detector::new(RecoveryRule { window: SECOND, latency_max: 500 * MS, calls: 40 });
        detector.record_missing(MissingWrites::default(), Default::default(), SECOND);
        for now in (25..5000).step_by(25) {
            detector.record_completion(&record((now - 5) * MS, now * MS, CallStatus::Ok));
        }
        detector.record_verification(verified);
        detector.poll(20 * SECOND, false).unwrap().rpo_gap()
    };
    assert!(gap(SECOND).is_some());
    assert_eq!(gap(2 * SECOND), None);
}

#[derive(clap::Parser)]
struct Program {
    #[command(flatten)]
    monitor: MonitorArgs,
}

/// Forwards connections to the URL in the channel, and drops them when it changes or is empty.
async fn proxy(target: channel::Receiver<String>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        loop {
            let mut client = listener.accept().await.unwrap().0;
            let mut target = target.clone();
            let url = target.borrow_and_update().clone();
            let Some(address) = url.strip_prefix("http://") else { continue };
            let mut server = TcpStream::connect(address).await.unwrap();
            tokio::spawn(async move {
                tokio::select! {
                    _ = tokio::io::copy_bidirectional(&mut client, &mut server) => {}
                    _ = target.changed() => {}
                }
            });
        }
    });
    url
}

/// The value of the series whose line begins so.
async fn metric(page: &crate::cluster::admin::Admin, series: &str) -> f64 {
    let text = page.text("/metrics").await.unwrap();
    let line = text.lines().find(|line| line.starts_with(series));
    line.map_or(f64::NAN, |line| line.rsplit(' ').next().unwrap().parse().unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_is_reported_and_the_report_is_updated_when_the_writes_arrive() {
    // Two regions that do not replicate: everything that the first acknowledges is stranded.
    let home = serve(Script::InMemoryStore).await;
    let away = serve(Script::InMemoryStore).await;
    let (route, target) = channel::channel(home.clone());
    let region = |id: u64, name: &str, url: &str| json!({"name": name, "endpoints": [url], "nodes": [{"id": id, "endpoint": url, "admin": ""}]});
    let file = json!({"router": proxy(target).await, "regions": [region(1, "home", &home), region(2, "away", &away)]});
    let cluster = Cluster::parse_validated(&file.to_string()).unwrap();
    let folder = tempfile::tempdir().unwrap();
    let line = "monitor --rate 10 --window 1s --rpo-max 0 --report".split(' ');
    let args = Program::parse_from(line.chain(folder.path().to_str())).monitor;
    let metrics = Metrics::new();
    let address = metrics.serve(([127, 0, 0, 1], 0).into()).await.unwrap();
    let page = crate::cluster::admin::Admin::new(&format!("http://{address}"), None).unwrap();
    let clients = Clients::new(&cluster, Routers::first_of(&cluster), Credentials::placeholder());
    let ingress = clients.of_ingress(CALL_TIMEOUT).unwrap();
    let canary = Canary::start(&cluster, &clients, ingress, &args, metrics).unwrap();
    let id = canary.id;
    let table = args.table.clone();
    let stranded = || {
        let folders = std::fs::read_dir(folder.path()).unwrap();
        let texts =
            folders.filter_map(|one| std::fs::read(one.unwrap().path().join("report.json")).ok());
        let mut reports = texts.map(|text| serde_json::from_slice::<Value>(&text).unwrap());
        reports
            .find(|report| report["trials"][0]["rpo_writes"].as_u64() > Some(0))
            .unwrap_or_default()
    };
    let says = async |text: &str| {
        let found = async || stranded()["statement"].as_str().is_some_and(|all| all.contains(text));
        assert!(eventually(Duration::from_secs(60), found).await, "{text}: {}", stranded());
    };
    let reaches = async |series: &str, check: fn(f64) -> bool| {
        let found = async || check(metric(&page, series).await);
        assert!(eventually(Duration::from_secs(60), found).await, "{series}");
    };
    let script = async {
        reaches("meridian_monitor_request_seconds_count{operation=\"write\"}", |count| count > 2.0)
            .await;
        reaches("meridian_monitor_replication_lag_ms{region=\"away\"}", |lag| lag > 200.0).await;
        route.send_replace(String::new());
        reaches("meridian_monitor_available", |value| value == 0.0).await;
        route.send_replace(away.clone());
        says("not yet recovered").await;
        let keys = (0..1000).map(|slot| Key::Hot { client: id, slot }).collect();
        let home = Arc::new(Client::new(&home).unwrap());
        let away = Arc::new(Client::new(&away).unwrap());
        let present = items::read(&away, &table, &keys).await.unwrap();
        for (key, write) in items::read(&home, &table, &keys).await.unwrap() {
            if let Some(write) = write.filter(|_| present[&key].is_none()) {
                let put = json!({"TableName": table, "Item": items::item(key, write, 0)});
                away.call_checked(Operation::PutItem, &put).await.unwrap();
            }
        }
        says("all were recovered").await;
    };
    let reports = watch(canary, Reports::new(cluster, clients, args), script).await;
    let report = stranded();
    assert_eq!(report["verdict"], "objective_missed");
    let orders = &report["tables"][0];
    assert_eq!((&orders["table"], &orders["outcome"]), (&json!("orders"), &json!("recovered")));
    assert!(orders["rto_ms"].as_u64() >= Some(200) && orders["rpo_ms"].is_null(), "{orders}");
    let series = "meridian_monitor_table_rto_seconds{table=\"orders\"}";
    assert!(page.text("/metrics").await.unwrap().contains(series) || reports.outages > 1);
    assert_ne!(reports.verdict, Verdict::Passed);
    assert!(report["trials"][0]["rto_ms"].as_f64().unwrap() >= 200.0, "{report}");
}

#[test]
fn bad_arguments_are_refused() {
    for line in [
        "--rate 0",
        "--rate 201",
        "--window 0",
        "--window 1h",
        "--for 5",
        "--listen 80",
        "--via db:80",
        "--endpoint a=http://a",
        "--via http://db --endpoint http://a",
        "--via http://db --endpoint a=http://a --cluster-secret-file f",
    ] {
        assert!(
            Program::try_parse_from(["monitor"].into_iter().chain(line.split(' '))).is_err(),
            "{line}"
        );
    }
}
