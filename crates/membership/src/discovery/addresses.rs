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

/// Sets the peers' addresses from the stored member list.
pub fn follow_member_list(node: &NodeContext) {
    for (id, member) in node.identity_file.members() {
        let address = PeerAddress { addr: member.addresses.peer, region: member.region };
        node.peers.set_address(NodeId(id), address);
    }
}

/// Sets the peers' addresses from the global state, or from the nodes' own reports if they have moved.
pub fn follow(book: &AddressBook) {
    let mut moved = changed_addresses(book);
    for (id, known) in book.node.control.global_state().nodes() {
        if known.state.is_removed() {
            book.node.peers.remove_address(*id);
            continue;
        }
        let addr = moved.remove(&id.0).unwrap_or_else(|| known.addresses.peer.clone());
        book.node.peers.set_address(*id, PeerAddress { addr, region: known.region.clone() });
    }
}

/// Exchanges addresses with the seeds while any node is unreachable. Runs until the node stops.
pub async fn discover_moved_nodes(book: Arc<AddressBook>) {
    let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
    loop {
        backoff.wait().await;
        if book.node.peers.links().values().all(|link| link.connected) {
            backoff.reset();
            continue;
        }
        let mut addresses = Seeds::resolve(&book.node.options).await.others();
        addresses.extend(listed_addresses_of_unreachable(&book));
        join_all(addresses.iter().map(|address| exchange_addresses(&book, address))).await;
    }
}

/// The listed addresses of the nodes that do not respond at their self-reported address, which may have belonged to a
/// clone of the node.
fn listed_addresses_of_unreachable(book: &AddressBook) -> Vec<String> {
    let moved = book.moved.lock().expect("the lock is not poisoned");
    let unreached = moved.iter().filter(|(id, _)| !book.node.peers.link(**id).connected);
    unreached.map(|(_, (listed, _))| listed.clone()).collect()
}

async fn exchange_addresses(book: &AddressBook, addr: &str) {
    let Some(own) = book.node.identity_file.bootstrap_record() else { return };
    let id = book.node.id();
    let founder = book.node.bootstrap_node();
    let cluster = Some(own.cluster);
    if let Ok(info) = record::hello(&book.node.peers, addr, id, &founder, cluster).await {
        let cluster = info.cluster();
        let itself = (info.node, info.founder.addresses.peer);
        record_reported_addresses(book, cluster, info.moved.into_iter().chain([itself]));
    }
}

/// Records the addresses that a node of `cluster` has reported, for the unreachable members of this node's cluster.
pub fn record_reported_addresses(
    book: &AddressBook,
    cluster: Option<u64>,
    reported: impl IntoIterator<Item = (u64, String)>,
) {
    let own = book.node.identity_file.cluster();
    if own.is_none() || cluster != own {
        return;
    }
    let state = book.node.control.global_state();
    for (id, actual_address) in reported {
        let id = NodeId(id);
        let listed = state.nodes().get(&id).map(|known| known.addresses.peer.clone());
        let Some(listed_address) = listed.filter(|_| !book.node.peers.link(id).connected) else {
            continue;
        };
        if listed_address == actual_address {
            // The node has returned to its listed address, or the other address belonged to a clone of the node.
            book.moved.lock().expect("the lock is not poisoned").remove(&id);
        } else {
            tracing::info!(
                node = id.0,
                was = listed_address,
                is = actual_address,
                "a node's address differs from its registered address"
            );
            book.moved
                .lock()
                .expect("the lock is not poisoned")
                .insert(id, (listed_address, actual_address));
        }
    }
    follow(book);
}

/// The peer addresses of the nodes whose addresses differ from the member list.
pub fn changed_addresses(book: &AddressBook) -> BTreeMap<u64, String> {
    let state = book.node.control.global_state();
    let mut moved = book.moved.lock().expect("the lock is not poisoned");
    moved.retain(|id, (listed_address, _)| {
        state.nodes().get(id).is_some_and(|known| known.addresses.peer == *listed_address)
    });
    moved.iter().map(|(id, (_, actual_address))| (id.0, actual_address.clone())).collect()
}
