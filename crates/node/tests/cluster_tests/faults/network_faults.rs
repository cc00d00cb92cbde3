//! The faults `isolate`, `delay`, `cut` and `bandwidth`.

use crate::cluster_tests::harness::testing::{Cluster, eventually, region_fault};
use crate::cluster_tests::list;
use meridian_admin::backend::{AdminBackend, AdminCall};
use meridian_admin::fault::{Fault, FaultKind, Target, Traffic};
use meridian_base::{GroupId, NodeId};
use meridian_replica::messages::regions::RegionsRequest;
use std::time::Duration;

fn isolate(traffic: Traffic) -> FaultKind {
    FaultKind::Isolate { traffic }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_isolated_region_serves_its_clients_and_catches_up_afterwards() {
    let cluster = Cluster::global_table(2).await;
    let one = cluster.node(1);
    let two = cluster.node(2);
    two.faults.set_network_faults(&[region_fault(isolate(Traffic::Both), 2)]);
    cluster.put(1, "a", "from 1").await;
    cluster.put(2, "b", "from 2").await;
    eventually("both sides notice", async || {
        !one.context.is_alive(two.context.id()) && !two.context.is_alive(one.context.id())
    })
    .await;
    assert_eq!((cluster.get(2, "a").await, cluster.get(1, "b").await), (None, None));
    two.faults.set_network_faults(&[]);
    cluster.shows(2, "a", "from 1").await;
    cluster.shows(1, "b", "from 2").await;

    two.faults.set_network_faults(&[region_fault(isolate(Traffic::Control), 2)]);
    let is_confirmed = async || {
        let (first, second) =
            tokio::join!(one.replication.confirm_global(), two.replication.confirm_global());
        first && second
    };
    assert!(!is_confirmed().await, "the global group works");
    for (writer, reader) in [(1, 2), (2, 1)] {
        cluster.put(writer, &format!("c{writer}"), "replicated").await;
        cluster.shows(reader, &format!("c{writer}"), "replicated").await;
    }
    two.faults.set_network_faults(&[]);
    eventually("the global group works again", is_confirmed).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_isolated_zone_keeps_the_connections_between_its_nodes() {
    let cluster = Cluster::start_with(3, |options| {
        options.options.region = "region-1".into();
        options.options.zone = if options.options.node == NodeId(1) { "a" } else { "b" }.into();
    })
    .await;
    let target = Target::Zone { region: "region-1".into(), zone: "b".into() };
    let fault = [Fault { id: "f1".into(), kind: isolate(Traffic::Both), target }];
    cluster.nodes.iter().for_each(|node| node.faults.set_network_faults(&fault));
    let reaches = async |from, to| {
        cluster.node(from).context.call_regions(NodeId(to), &RegionsRequest::Clock).await.is_ok()
    };
    assert_eq!(tokio::join!(reaches(1, 2), reaches(3, 1)), (false, false));
    eventually("the zone's nodes reach each other", async || reaches(2, 3).await).await;
    cluster.nodes.iter().for_each(|node| node.faults.set_network_faults(&[]));
    eventually("the zone is reachable", async || reaches(1, 2).await).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_region_leader_without_control_traffic_is_replaced() {
    let cluster =
        Cluster::start_with(3, |options| options.options.region = "region-1".into()).await;
    let leaders = || {
        let leads = |id: &usize| {
            let group = cluster.node(*id).context.hosting.group(GroupId::Region);
            group.is_some_and(|group| group.leader_term().is_some())
        };
        Vec::from_iter((1..=3).filter(leads))
    };
    let mut node = 0;
    eventually("the region has a leader", async || {
        leaders().first().map(|leader| node = *leader).is_some()
    })
    .await;
    let target = Target::Node { node: cluster.node(node).context.id().0 };
    let fault = [Fault { id: "f1".into(), kind: isolate(Traffic::Control), target }];
    cluster.node(node).faults.set_network_faults(&fault);
    eventually("another node leads", async || leaders().iter().any(|id| *id != node)).await;
    cluster.node(node).faults.set_network_faults(&[]);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delays_add_up_and_round_trips_are_reported() {
    let cluster = Cluster::start(2).await;
    let one = cluster.node(1);
    let two = cluster.node(2);
    let ping =
        async || one.context.call_regions(two.context.id(), &RegionsRequest::Clock).await.is_ok();
    eventually("the round trip is reported", async || {
        ping().await;
        let regions = one.call(AdminCall::Regions { survivors: false }).await.unwrap();
        assert_eq!(regions["version"], env!("CARGO_PKG_VERSION"));
        let round_trip_ms = |at: usize| list(&regions, "regions")[at]["round_trip_ms"].as_f64();
        assert_eq!(round_trip_ms(0), None, "the region has no other node");
        round_trip_ms(1) > Some(0.0)
    })
    .await;
    let delay = |delay_ms| region_fault(FaultKind::Delay { delay_ms }, 2);
    two.faults.set_network_faults(&[delay(100), delay(200)]);
    eventually("a delayed call succeeds", async || {
        let began = meridian_runtime::now();
        let succeeded = ping().await;
        assert!(!succeeded || began.elapsed() >= Duration::from_millis(300));
        succeeded
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_fault_of_a_link_affects_only_its_two_regions() {
    let cluster = Cluster::global_table(3).await;
    let one = cluster.node(1);
    let two = cluster.node(2);
    let cut = |peer: &str| region_fault(FaultKind::Cut { peer_region: peer.into() }, 1);
    let refusal = one.faults.check_fault(&cut("mars")).await.unwrap_err();
    assert!(refusal.to_string().contains("no region mars"), "{refusal}");
    one.faults.check_fault(&cut("region-2")).await.unwrap();
    one.faults.set_network_faults(&[cut("region-2")]);
    cluster.put(1, "a", "from 1").await;
    cluster.put(2, "b", "from 2").await;
    cluster.shows(3, "a", "from 1").await;
    cluster.shows(3, "b", "from 2").await;
    eventually("both sides notice", async || {
        !one.context.is_alive(two.context.id()) && !two.context.is_alive(one.context.id())
    })
    .await;
    assert_eq!((cluster.get(2, "a").await, cluster.get(1, "b").await), (None, None));

    let limit = FaultKind::Bandwidth { peer_region: "region-2".into(), bytes_per_s: 20_000 };
    one.faults.set_network_faults(&[region_fault(limit, 1)]);
    cluster.shows(2, "a", "from 1").await;
    // About 30,000 characters, which hold 12,000 bytes that no compression removes.
    let mixed = |n: u64| n.wrapping_mul(0x9E37_79B9_7F4A_7C15).wrapping_pow(3).to_string();
    let value = (1..=1_500).map(mixed).collect::<String>();
    let began = meridian_runtime::now();
    cluster.put(1, "large", &value).await;
    cluster.shows(2, "large", &value).await;
    assert!(began.elapsed() >= Duration::from_millis(500), "{:?}", began.elapsed());
    one.faults.set_network_faults(&[]);
    cluster.stop().await;
}
