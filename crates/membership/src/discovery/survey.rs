//! Discovers other nodes by address, without the control groups. It asks some nodes to identify
//! themselves, and then queries the nodes that they name.
//!
//! # Invariants
//!
//! - A region peer is a node that currently reports this node's cluster and region. Neither the
//!   seeds nor the member list prove that: a seed may be in any region, and the list may be as old
//!   as a restored disk.
//!
//! Tested by `cluster_tests/membership/replaced_founders.rs` and `cluster_tests/membership/init.rs`.

use crate::bootstrap::record;
use crate::bootstrap::record::NodeInfo;
use crate::discovery::seeds::Seeds;
use crate::recovery::duplicate::{self, Duplicate};
use futures_util::future::{Either, join_all, select, try_join_all};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use meridian_replica::context::NodeContext;
use meridian_replica::identity::{BootstrapNode, IdentityFile, Members};
use meridian_replica::options::Options;
use meridian_runtime as rt;
use meridian_transport::Peers;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Interval between announcements of a node without a cluster.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(2);

/// The responses to `Hello` of a growing set of addresses, each of which is asked once.
pub struct Survey<'a> {
    peers: &'a Peers,
    options: &'a Options,
    cluster: Option<u64>,
    timeout: Duration,
    asked: BTreeSet<String>,
    pub responses: BTreeMap<String, Result<NodeInfo, String>>,
}

impl<'a> Survey<'a> {
    /// Creates a survey for a node of `cluster`. It skips the node's `own` addresses.
    pub fn new(
        peers: &'a Peers,
        options: &'a Options,
        cluster: Option<u64>,
        own: &BTreeSet<String>,
        timeout: Duration,
    ) -> Self {
        Survey { peers, options, cluster, timeout, asked: own.clone(), responses: BTreeMap::new() }
    }

    /// Queries `addresses` concurrently, and also the addresses that `next` extracts from each response.
    pub async fn ask(
        &mut self,
        mut addresses: Vec<String>,
        next: impl Fn(&NodeInfo) -> Vec<String>,
    ) {
        let peers = self.peers;
        let options = self.options;
        let cluster = self.cluster;
        let timeout = self.timeout;
        let own = &BootstrapNode::of(options);
        let hello = |address: String| async move {
            let hello = record::hello(peers, &address, options.node, own, cluster);
            let response = rt::timeout(timeout, hello).await;
            let response = response.unwrap_or_else(|_| Err(format!("{address}: no response")));
            (address, response)
        };
        let mut pending = FuturesUnordered::new();
        loop {
            addresses.retain(|address| self.asked.insert(address.clone()));
            pending.extend(addresses.into_iter().map(hello));
            let Some((address, response)) = pending.next().await else { return };
            addresses = response.as_ref().map(&next).unwrap_or_default();
            self.responses.insert(address, response);
        }
    }

    /// The addresses that responded.
    pub fn responders(&self) -> impl Iterator<Item = (&String, &NodeInfo)> {
        self.responses.iter().filter_map(|(address, info)| Some((address, info.as_ref().ok()?)))
    }
}

#[derive(Clone, Copy)]
enum Scope {
    OwnRegion,
    OtherRegions,
}

/// Returns the addresses of the other nodes of this region that respond within `timeout`, and adds those nodes to the
/// member list. Other regions are asked for addresses only if no node of this region responds.
///
/// # Errors
///
/// A process other than the one with `tag` runs as this node.
pub async fn region_peers(
    peers: &Peers,
    options: &Options,
    identity: &IdentityFile,
    tag: u64,
    timeout: Duration,
) -> Result<Vec<String>, Duplicate> {
    let Some(cluster) = identity.cluster() else {
        return Ok(Vec::new());
    };
    let addresses = |members: &Members, scope: Scope| -> Vec<String> {
        let others = members.iter().filter(|(id, _)| **id != options.node.0);
        let chosen = others.filter(|(_, member)| match scope {
            Scope::OwnRegion => member.region == options.region,
            Scope::OtherRegions => member.region != options.region,
        });
        chosen.map(|(_, member)| member.addresses.peer.clone()).collect()
    };
    let next = |info: &NodeInfo| addresses(&info.members, Scope::OwnRegion);
    let is_region_peer =
        |info: &NodeInfo| info.cluster() == Some(cluster) && info.founder.region == options.region;
    let members = identity.members();
    let seeds = Seeds::resolve(options).await;
    let mut survey = Survey::new(peers, options, Some(cluster), &seeds.own, timeout);
    let known: Vec<String> =
        addresses(&members, Scope::OwnRegion).into_iter().chain(seeds.others()).collect();
    let discover = async {
        rt::planted!(OnlyInitialPeers, {
            let initial =
                identity.bootstrap_record().map(|founding| founding.nodes).unwrap_or_default();
            return survey.ask(addresses(&initial, Scope::OwnRegion), |_| Vec::new()).await;
        });
        survey.ask(known.clone(), next).await;
        if !survey.responders().any(|(_, info)| is_region_peer(info)) {
            survey.ask(addresses(&members, Scope::OtherRegions), next).await;
        }
    };
    // A handshake with another region takes several round trips, so the checks start during the survey. Only the checks
    // with nodes that respond to the survey are awaited.
    let check = |address: String| {
        async move { duplicate::check_at(peers, &address, options.node, tag).await }
            .boxed()
            .shared()
    };
    let mut started: BTreeMap<String, _> =
        known.iter().map(|it| (it.clone(), check(it.clone()))).collect();
    let progress = join_all(started.values().cloned().collect::<Vec<_>>());
    if let Either::Right((_, discover)) = select(discover.boxed(), progress).await {
        discover.await;
    }
    // One address for each node.
    let found: BTreeMap<u64, (&String, &NodeInfo)> =
        survey.responders().map(|(address, info)| (info.node, (address, info))).collect();
    let mut checks = Vec::new();
    let mut region_peers = Vec::new();
    for (address, info) in found.into_values() {
        checks.push(started.remove(address).unwrap_or_else(|| check(address.clone())));
        if is_region_peer(info) {
            region_peers.push((address.clone(), info));
        }
    }
    try_join_all(checks).await?;
    identity.update_members(|members| {
        for (_, info) in &region_peers {
            members.entry(info.node).or_insert_with(|| info.founder.clone());
        }
    });
    Ok(region_peers.into_iter().map(|(address, _)| address).collect())
}

/// Announces this node to all its seeds until it belongs to a cluster, so that `cluster init` and `node add` find it. A
/// node of its own region must learn of it, and any seed may be in that region.
pub async fn announce(node: Arc<NodeContext>) {
    let own = node.bootstrap_node();
    while node.identity_file.cluster().is_none() {
        let seeds = Seeds::resolve(&node.options).await.others();
        let hellos =
            seeds.iter().map(|seed| record::hello(&node.peers, seed, node.id(), &own, None));
        tokio::join!(join_all(hellos), rt::sleep(ANNOUNCE_INTERVAL));
    }
}
