//! A node whose wall clock jumps.

use crate::cluster_tests::harness::region::Region;
use crate::cluster_tests::harness::testing::{eventually, get, put};
use meridian_admin::fault::{Fault, FaultKind, Target};
use meridian_base::Clock;
use meridian_storage::EngineKind;
use std::sync::atomic::Ordering;

const MINUTES: u64 = 600_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_wrong_clock_stamps_nothing_and_leads_nothing_until_it_is_right() {
    let region = Region::start(EngineKind::Memory).await;
    let one = region.node(1);
    let before_ms = one.context.clock.now_ms();
    region.own_ahead_ms[&1].store(MINUTES, Ordering::Relaxed);
    eventually("the node knows", async || one.context.clock.is_wrong()).await;
    eventually("it leads nothing", async || {
        one.context.hosting.groups().iter().all(|group| group.leader_term().is_none())
    })
    .await;
    put(one, "k", "meanwhile").await;
    for node in region.nodes.values() {
        let now_ms = node.context.clock.now_ms();
        assert!((before_ms..before_ms + MINUTES).contains(&now_ms), "{now_ms}");
        for hosted in node.context.hosting.partitions() {
            let last_ms = hosted.replica.header().last.ms();
            assert!(last_ms < before_ms + MINUTES, "stamped {last_ms}");
        }
    }
    region.own_ahead_ms[&1].store(0, Ordering::Relaxed);
    eventually("its clock is right", async || !one.context.clock.is_wrong()).await;
    assert_eq!(get(one, "k").await.as_deref(), Some("meanwhile"));
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clocks_that_are_set_right_together_are_followed() {
    let region = Region::start(EngineKind::Memory).await;
    region.pass(MINUTES).await;
    eventually("no clock is wrong", async || {
        region.nodes.values().all(|node| !node.context.clock.is_wrong())
    })
    .await;
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn injected_clock_faults_do_not_move_the_agreed_time() {
    let region = Region::start(EngineKind::Memory).await;
    let fault =
        |target| Fault { id: "f".into(), kind: FaultKind::Clock { offset_ms: 600_000 }, target };
    let [first, second] = [1, 2].map(|node| fault(Target::Node { node }));
    let whole = fault(Target::Region { region: region.node(1).context.options.region.clone() });
    eventually("one node is accepted", async || {
        region.node(1).faults.check_fault(&first).await.is_ok()
    })
    .await;
    region.node(1).faults.check_fault(&whole).await.unwrap_err();
    region.node(1).faults.set_faults(&[first]);
    eventually("a second is refused", async || {
        let checked = region.node(2).faults.check_fault(&second).await;
        checked.is_err_and(|error| error.to_string().contains("node 1 is already wrong"))
    })
    .await;
    eventually("the node knows", async || region.node(1).context.clock.is_wrong()).await;
    // Like a faulty region that is cut off from the others: all clocks that it hears agree.
    let before_ms = region.node(1).context.clock.now_ms();
    region.nodes.values().for_each(|node| node.faults.set_faults(std::slice::from_ref(&whole)));
    eventually("it has compared again", async || !region.node(1).context.clock.is_wrong()).await;
    assert!(
        region.nodes.values().all(|node| node.context.clock.now_ms() < before_ms + MINUTES / 2)
    );
    region.stop().await;
}
