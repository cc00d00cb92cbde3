//! Priority, fairness and refusal, with clients on a paused clock.

use super::*;
use futures_util::FutureExt;
use futures_util::future::join_all;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

const BUSY: TableId = TableId(1);
const QUIET: TableId = TableId(2);
const MS: Duration = Duration::from_millis(1);

/// Two cores, on which ready tasks wait for `lag`.
fn node(lag: Duration) -> Arc<Admission> {
    let admission = Arc::new(Admission::new(2));
    let ticking = Arc::clone(&admission);
    rt::spawn(async move {
        loop {
            ticking.tick(lag);
            rt::sleep(ADJUST_INTERVAL).await;
        }
    });
    admission
}

fn saturated() -> Arc<Admission> {
    node(20 * MS)
}

#[derive(Default)]
struct Counts {
    done: AtomicU64,
    refused: AtomicU64,
    in_flight: AtomicU64,
    in_flight_max: AtomicU64,
}

/// Starts clients that each repeat work of this duration.
fn clients(
    node: &Arc<Admission>,
    count: usize,
    class: Class,
    table: TableId,
    takes: Duration,
) -> Arc<Counts> {
    let counts = Arc::new(Counts::default());
    for _ in 0..count {
        let node = Arc::clone(node);
        let counts = Arc::clone(&counts);
        rt::spawn(async move {
            loop {
                let Ok(_permit) = node.admit(class, table, 1).await else {
                    counts.refused.fetch_add(1, Relaxed);
                    rt::sleep(20 * MS).await;
                    continue;
                };
                counts.in_flight_max.fetch_max(counts.in_flight.fetch_add(1, Relaxed) + 1, Relaxed);
                rt::sleep(takes).await;
                counts.in_flight.fetch_sub(1, Relaxed);
                counts.done.fetch_add(1, Relaxed);
            }
        });
    }
    counts
}

#[tokio::test(start_paused = true)]
async fn a_saturated_node_refuses_the_excess_of_the_busy_table_only() {
    let node = saturated();
    let busy = clients(&node, 3_000, Class::Point, BUSY, 20 * MS);
    rt::sleep(1_000 * MS).await;
    assert_eq!(busy.in_flight_max.load(Relaxed), 128);
    assert!(busy.refused.load(Relaxed) > 500 && busy.done.load(Relaxed) > 6_000);
    assert!(node.admit(Class::Point, QUIET, 1).now_or_never().unwrap().is_ok());
    assert!(node.admit(Class::Forwarded, BUSY, 1).now_or_never().unwrap().is_ok());
}

#[tokio::test(start_paused = true)]
async fn tables_share_a_class_equally_however_many_clients_they_have() {
    for (class, few) in [(Class::Point, 100), (Class::Scan, 3), (Class::Background, 5)] {
        let node = saturated();
        let one = clients(&node, 10 * few, class, BUSY, 10 * MS);
        let other = clients(&node, few, class, QUIET, 10 * MS);
        rt::sleep(1_000 * MS).await;
        let [one, other] = [one, other].map(|it| it.done.load(Relaxed));
        assert!(one.abs_diff(other) * 10 < one, "{class:?}: {one} and {other}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_lower_classes_yield_in_order_and_do_not_starve() {
    let mut done = Vec::new();
    for point_clients in [0, 1, 500] {
        let node = saturated();
        clients(&node, point_clients, Class::Point, BUSY, 20 * MS);
        let scans = clients(&node, 8, Class::Scan, BUSY, 10 * MS);
        let background = clients(&node, 8, Class::Background, BUSY, 10 * MS);
        rt::sleep(2_005 * MS).await;
        done.push([scans, background].map(|it| it.done.load(Relaxed)));
    }
    let [[alone, _], [beside_clients, _], [scans, background]] = done[..] else { unreachable!() };
    assert!(alone == 400 && (200..205).contains(&beside_clients), "{done:?}");
    assert!((40..60).contains(&scans) && (15..30).contains(&background), "{done:?}");
}

#[tokio::test(start_paused = true)]
async fn slow_requests_on_an_idle_processor_raise_the_limit_until_they_end() {
    let node = Arc::new(Admission::new(2));
    let running = Arc::clone(&node);
    rt::spawn(async move { running.run().await });
    let request = async || {
        let _permit = node.admit(Class::Point, BUSY, 1).await?;
        rt::sleep(100 * MS).await;
        Ok::<_, Overloaded>(())
    };
    let began = rt::now();
    assert!(join_all((0..2_000).map(|_| request())).await.iter().all(Result::is_ok));
    assert!(began.elapsed() < 200 * MS, "{:?}", began.elapsed());
    rt::sleep(2_000 * MS).await;
    assert_eq!(node.tick(Duration::ZERO), None, "an idle node needs no timer");
}

#[tokio::test(start_paused = true)]
async fn stuck_work_stops_counting_and_cancelled_work_frees_its_turn() {
    let node = saturated();
    let stuck = node.admit(Class::Point, BUSY, 128).await.unwrap();
    let began = rt::now();
    let next = node.admit(Class::Point, BUSY, 128).await.unwrap();
    assert!((125 * MS..=260 * MS).contains(&began.elapsed()));
    drop(stuck);
    let mut cancelled = Box::pin(node.admit(Class::Point, BUSY, 128));
    assert!(cancelled.as_mut().now_or_never().is_none());
    drop(next);
    drop(cancelled);
    assert!(node.admit(Class::Point, BUSY, 128).now_or_never().is_some());
}

#[tokio::test(start_paused = true)]
async fn a_link_carries_what_it_can_commit_in_time() {
    for (bytes_per_ms, is_slow) in [(5_000, true), (500_000, false)] {
        let node = node(Duration::ZERO);
        let link = Arc::new(crate::pacer::Pacer::new(bytes_per_ms * 1_000));
        let counts = Arc::new(Counts::default());
        let slowest = Arc::new(AtomicU64::new(0));
        for _ in 0..32 {
            let node = Arc::clone(&node);
            let link = Arc::clone(&link);
            let counts = Arc::clone(&counts);
            let slowest = Arc::clone(&slowest);
            rt::spawn(async move {
                loop {
                    let Ok(permit) = node.admit(Class::StrongCommit, BUSY, 400_000).await else {
                        continue;
                    };
                    let began = rt::now();
                    let _permit = permit.with_round_trip(60 * MS);
                    rt::sleep_until(link.reserve(400_000) + 60 * MS).await;
                    slowest.fetch_max(u64::try_from(began.elapsed().as_millis()).unwrap(), Relaxed);
                    counts.done.fetch_add(1, Relaxed);
                }
            });
        }
        rt::sleep(10_000 * MS).await;
        let done = counts.done.load(Relaxed);
        let slowest = slowest.load(Relaxed);
        assert!(
            slowest < 700 && done > if is_slow { 115 } else { 4_000 },
            "{done} writes, {slowest} ms"
        );
        assert!(node.admit(Class::StrongCommit, QUIET, 100).now_or_never().is_some());
    }
}

#[tokio::test(start_paused = true)]
async fn a_table_with_stuck_work_keeps_its_turn() {
    let node = saturated();
    let _stuck = node.admit(Class::Point, QUIET, 500).await.unwrap();
    clients(&node, 500, Class::Point, BUSY, 10 * MS);
    rt::sleep(500 * MS).await;
    assert!(node.admit(Class::Point, QUIET, 1).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_flood_is_refused_at_a_bounded_rate() {
    let node = saturated();
    assert!(!node.is_throttling());
    let flood = clients(&node, 3_000, Class::Point, BUSY, 50 * MS);
    rt::sleep(10_000 * MS).await;
    assert!((30_000..=42_000).contains(&flood.refused.load(Relaxed)), "{:?}", flood.refused);
    assert!(flood.done.load(Relaxed) > 20_000 && node.is_throttling());
}

#[tokio::test(start_paused = true)]
async fn under_overload_requests_are_served_or_refused_promptly() {
    let node = saturated();
    let request = async |number: u32| {
        // Three times the capacity of 128 requests in 100 ms.
        rt::sleep(number * MS / 4).await;
        let began = rt::now();
        let permit = node.admit(Class::Point, BUSY, 1).await;
        let waited = began.elapsed();
        rt::sleep(100 * MS).await;
        (permit.is_ok(), waited)
    };
    let results = join_all((0..12_000).map(request)).await;
    let count = |is_served, wait_max| {
        results.iter().filter(|(served, waited)| *served == is_served && *waited < wait_max).count()
    };
    assert!(count(true, 110 * MS) > 3_400, "{}", count(true, 110 * MS));
    let ended_within = |wait_max| count(true, wait_max) + count(false, wait_max);
    // At its beginning and its end, the overload looks like a burst, which is not shed.
    assert!(ended_within(300 * MS) > 11_700);
    assert_eq!(ended_within(900 * MS), results.len());
}

#[tokio::test(start_paused = true)]
async fn a_request_counts_as_queued_only_until_a_part_of_it_is_admitted() {
    let node = saturated();
    let stuck = node.admit(Class::Point, BUSY, 128).await.unwrap();
    let request = async {
        let mut first = Box::pin(node.admit(Class::Point, BUSY, 128));
        assert!(first.as_mut().now_or_never().is_none());
        assert_eq!(timing::current_stage(), Stage::Queued);
        drop(stuck);
        let _permit = first.await.unwrap();
        assert!(node.admit(Class::Point, BUSY, 128).now_or_never().is_none());
    };
    assert_eq!(timing::request(None, request).await.1.stage, Stage::Admitted);
}
