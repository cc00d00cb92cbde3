//! `cluster init` that is interrupted and repeated, and seeds that are names.

use crate::cluster_tests::harness::fleet::Fleet;
use crate::cluster_tests::harness::testing::new_cluster_id;
use crate::cluster_tests::harness::testing::{answered, eventually};
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::join_all;
use meridian_admin::backend::AdminError;
use meridian_base::NodeId;
use meridian_control::feature_level::FeatureLevel;
use meridian_membership::bootstrap::record;
use meridian_node::Node;
use meridian_node::NodeOptions;
use meridian_node::handler::PeerHandler;
use meridian_replica::identity::Bootstrap;
use meridian_replica::messages::control::{ControlRequest, decode};
use meridian_transport::{Handler, Kind, PeerConfig, PeerServer, serve};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use tokio::net::TcpListener;

/// Where an attempt of node 1 fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    /// The response of this node to `Hello`.
    Hello(u64),
    /// The record on its way to this node.
    Request(u64),
    /// The response of this node, which has stored the record.
    Response(u64),
    /// Node 1 writes its own record.
    OwnRecord,
}

/// Answers at a node's advertised address, and fails one step once.
struct Relay {
    node: Arc<Node>,
    step: Step,
    has_failed: AtomicBool,
}

#[async_trait]
impl Handler for Relay {
    async fn handle(&self, from: NodeId, kind: Kind, payload: Bytes) -> Result<Bytes, String> {
        let id = self.node.context.id().0;
        let request = decode(&payload).ok().filter(|_| kind == Kind::Control);
        let fails = match request {
            Some(ControlRequest::Hello { .. }) => self.step == Step::Hello(id),
            Some(ControlRequest::Found(_)) => {
                [Step::Request(id), Step::Response(id)].contains(&self.step)
            }
            _ => false,
        } && !self.has_failed.swap(true, Ordering::Relaxed);
        if fails && self.step == Step::Request(id) {
            return Err("lost".into());
        }
        let response =
            PeerHandler { node: Arc::clone(&self.node) }.handle(from, kind, payload).await;
        if fails { Err("lost".into()) } else { response }
    }
}

/// Three nodes after an attempt of node 1 that failed at `step`.
async fn interrupted(step: Step) -> (Fleet, Vec<PeerServer>) {
    let mut fleet = Fleet::new();
    let mut relays = Vec::new();
    fleet.start(1, &[]).await;
    for id in [2, 3] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let seed = fleet.addresses[&1].clone();
        let relayed = |options: &mut NodeOptions| {
            options.options.addresses.peer = address.to_string();
            options.options.seeds = vec![seed];
        };
        fleet.try_start(id, relayed).await.unwrap();
        let node = Arc::clone(fleet.node(id));
        let config = PeerConfig::new(node.context.peers.identity().clone());
        let relay = Relay { node, step, has_failed: AtomicBool::new(false) };
        relays.push(serve(listener, Arc::new(relay), config).unwrap());
    }
    eventually("both have called", async || {
        fleet.node(1).membership.callers.lock().unwrap().len() == 2
    })
    .await;
    let obstacle = fleet.data(1).join("node.json.new");
    if step == Step::OwnRecord {
        std::fs::create_dir(&obstacle).unwrap();
    }
    let failed = fleet.node(1).membership.cluster_init(Some(3)).await;
    assert!(matches!(failed, Err(AdminError::Unavailable(_))), "{step:?}: {failed:?}");
    let _ = std::fs::remove_dir(&obstacle);
    (fleet, relays)
}

fn records(fleet: &Fleet) -> Vec<Bootstrap> {
    fleet.nodes.values().filter_map(|node| node.context.identity_file.bootstrap_record()).collect()
}

/// Repeats the command at a node; node 1 is restarted first, and so remembers nothing of its attempt.
async fn repeat(step: Step, at: u64) {
    let (mut fleet, _relays) = interrupted(step).await;
    let first = records(&fleet).pop();
    fleet.stop_node(1).await;
    fleet.start(1, &[]).await;
    // As configured seeds would, for a node that forgot who has called it.
    let others = [2, 3].map(|id| (id, fleet.node(id).context.bootstrap_node()));
    fleet.node(1).membership.callers.lock().unwrap().extend(others);

    let result = answered(async || fleet.node(at).membership.cluster_init(Some(3)).await).await;
    assert_eq!(result.nodes, [1, 2, 3]);
    let all = records(&fleet);
    assert_eq!(all, vec![first.unwrap_or(all[0].clone()); 3], "{step:?} at {at}");
    fleet.is_ready().await;
    let again = fleet.node(at).membership.cluster_init(Some(3)).await;
    assert!(
        matches!(again, Err(AdminError::AlreadyBootstrapped { .. })),
        "{step:?} at {at}: {again:?}"
    );
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn init_that_is_interrupted_at_any_step_succeeds_when_repeated_at_any_node() {
    let of_node = |id| [Step::Hello(id), Step::Request(id), Step::Response(id)];
    for step in [2, 3].into_iter().flat_map(of_node).chain([Step::OwnRecord]) {
        join_all([1, 2, 3].map(|at| repeat(step, at))).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_init_keeps_the_feature_level_of_the_first_attempt() {
    let mut fleet = Fleet::new();
    fleet.start(1, &[]).await;
    fleet.start(2, &[1]).await;
    let nodes = fleet.nodes.iter().map(|(id, node)| (*id, node.context.bootstrap_node())).collect();
    let first = Bootstrap {
        feature_level: FeatureLevel::FLOOR,
        directories: [(2, fleet.node(2).membership.guard.starts.directory())].into(),
        ..record::plan(nodes, new_cluster_id(), 1)
    };
    fleet.node(1).membership.groups.store_bootstrap_and_open(&first).await.unwrap();
    answered(async || fleet.node(2).membership.cluster_init(None).await).await;
    fleet.is_ready().await;
    for node in fleet.nodes.values() {
        assert_eq!(node.context.control.global_state().feature_level(), FeatureLevel::FLOOR);
    }
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn init_does_not_make_a_founder_that_lost_its_directory_a_voter_again() {
    let mut fleet = Fleet::bootstrap(&[1, 2, 3]).await;
    fleet.wipe(3).await;
    fleet.start(3, &[1]).await;
    for at in [1, 3] {
        eventually("it is refused", async || {
            let refusal = fleet.node(at).membership.cluster_init(Some(3)).await.unwrap_err();
            matches!(refusal, AdminError::Refused(_) | AdminError::AlreadyBootstrapped { .. })
                && refusal.to_string().contains("node remove 3")
        })
        .await;
    }
    assert_eq!(fleet.node(3).context.identity_file.bootstrap_record(), None);
    fleet.stop().await;
}

/// Starts nodes whose only seed is a name with `addresses`, to which each adds its own.
async fn start_with_name(fleet: &mut Fleet, ids: &[u64], addresses: &Arc<Mutex<Vec<SocketAddr>>>) {
    for id in ids {
        let addresses = Arc::clone(addresses);
        let by_name = |options: &mut NodeOptions| {
            addresses.lock().unwrap().push(options.options.addresses.peer.parse().unwrap());
            options.options.seeds = vec!["all.test:8200".to_owned()];
            options.options.resolver = Arc::new(move |_| Ok(addresses.lock().unwrap().clone()));
        };
        fleet.try_start(*id, by_name).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_name_of_all_nodes_is_enough_as_a_seed() {
    // Nothing listens on the port of a client, and no other test can take it.
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let socket = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let dead = socket.local_addr().unwrap();
    let mut fleet = Fleet::new();
    let addresses = Arc::new(Mutex::new(vec![dead]));
    start_with_name(&mut fleet, &[1, 2, 3], &addresses).await;
    // Without a count, the dead address may be a node that would be left out.
    for count in [None, Some(4)] {
        let refusal = fleet.node(1).membership.cluster_init(count).await.unwrap_err();
        assert!(refusal.to_string().contains(&dead.to_string()), "{refusal}");
    }
    answered(async || fleet.node(1).membership.cluster_init(Some(3)).await).await;
    start_with_name(&mut fleet, &[4], &addresses).await;
    answered(async || fleet.node(3).membership.node_add(4).await).await;
    fleet.is_ready().await;
    fleet.stop().await;
}
