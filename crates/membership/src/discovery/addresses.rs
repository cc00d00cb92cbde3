//! Keeps this node's address book up to date.
//!
//! The cluster's member list gives each node's address. If all nodes changed their addresses while
//! they were down, no quorum can update that list. The nodes then find each other through their
//! seeds and use the address that each node reports for itself.
//!
//! # Invariants
//!
//! - A self-reported address is used only for a member of this cluster that is unreachable at its
//!   listed address, and only until the list changes.
//!
//! Tested by `cluster_tests/membership/addresses.rs` of `meridian-node`.

use crate::bootstrap::record;
use crate::discovery::seeds::Seeds;
use futures_util::future::join_all;
use meridian_base::NodeId;
use meridian_replica::context::NodeContext;
use meridian_replica::tasks::backoff::Backoff;
use meridian_transport::PeerAddress;
use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::Mutex;
use std::time::Duration;

/// Initial and maximum backoff between searches for unreachable nodes.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(30);

pub struct AddressBook {
    node: Arc<NodeContext>,
    /// The listed and the actual address of each node for which they differ.
    moved: Mutex<BTreeMap<NodeId, (String, String)>>,
}

impl AddressBook {
    pub fn new(node: Arc<NodeContext>) -> Self {
        AddressBook { node, moved: Mutex::default() }
    }
}

impl Deref for AddressBook {
    type Target = NodeContext;

    fn deref(&self) -> &NodeContext {
        &self.node
    }
}

/// Notes where the stored member list says that the nodes are.
pub fn follow_member_list(node: &NodeContext) {
    for (id, member) in node.identity_file.members() {
        let address = PeerAddress { addr: member.addresses.peer, region: member.region };
        node.peers.set_address(NodeId(id), address);
    }
}

/// Notes where the cluster's list, or they themselves, say that the nodes are.
pub fn follow(node: &AddressBook) {
    let mut moved = moved(node);
    for (id, known) in node.control.global_state().nodes() {
        if known.state.is_removed() {
            node.peers.remove_address(*id);
            continue;
        }
        let addr = moved.remove(&id.0).unwrap_or_else(|| known.addresses.peer.clone());
        node.peers.set_address(*id, PeerAddress { addr, region: known.region.clone() });
    }
}

/// Asks the seeds who they are, and tells them where this node is, as long as some node is not reached;
/// runs until the node stops.
pub async fn discover_moved_nodes(node: Arc<AddressBook>) {
    let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
    loop {
        backoff.wait().await;
        if node.peers.links().values().all(|link| link.connected) {
            backoff.reset();
            continue;
        }
        let mut addresses = Seeds::resolve(&node.options).await.others();
        addresses.extend(listed_and_unreached(&node));
        join_all(addresses.iter().map(|address| meet(&node, address))).await;
    }
}

/// The listed addresses of nodes that do not answer at the address that they reported, which may have been a copy's.
fn listed_and_unreached(node: &AddressBook) -> Vec<String> {
    let moved = node.moved.lock().expect("no holder panics");
    let unreached = moved.iter().filter(|(id, _)| !node.peers.link(**id).connected);
    unreached.map(|(_, (listed, _))| listed.clone()).collect()
}

async fn meet(node: &AddressBook, addr: &str) {
    let Some(own) = node.identity_file.founding() else { return };
    let (id, founder, cluster) = (node.id(), node.founder(), Some(own.cluster));
    if let Ok(heard) = record::hello(&node.peers, addr, id, &founder, cluster).await {
        let cluster = heard.cluster();
        let itself = (heard.node, heard.founder.addresses.peer);
        hear(node, cluster, heard.moved.into_iter().chain([itself]));
    }
}

/// Notes where somebody of a cluster says that nodes are: those of this cluster that are not reached.
pub fn hear(
    node: &AddressBook,
    cluster: Option<u64>,
    said: impl IntoIterator<Item = (u64, String)>,
) {
    let own = node.identity_file.cluster();
    if own.is_none() || cluster != own {
        return;
    }
    let state = node.control.global_state();
    for (id, is) in said {
        let id = NodeId(id);
        let listed = state.nodes().get(&id).map(|known| known.addresses.peer.clone());
        let Some(was) = listed.filter(|_| !node.peers.link(id).connected) else { continue };
        if was == is {
            // It is back, or the other address was that of a copy.
            node.moved.lock().expect("no holder panics").remove(&id);
        } else {
            tracing::info!(
                node = id.0,
                was,
                is,
                "a node's address differs from its registered address"
            );
            node.moved.lock().expect("no holder panics").insert(id, (was, is));
        }
    }
    follow(node);
}

/// The peer addresses of nodes that are not where the cluster's list says.
pub fn moved(node: &AddressBook) -> BTreeMap<u64, String> {
    let state = node.control.global_state();
    let mut moved = node.moved.lock().expect("no holder panics");
    moved.retain(|id, (was, _)| {
        state.nodes().get(id).is_some_and(|known| known.addresses.peer == *was)
    });
    moved.iter().map(|(id, (_, is))| (id.0, is.clone())).collect()
}
