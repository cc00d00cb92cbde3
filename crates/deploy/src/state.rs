//! `state.json`: what one run must know about the earlier ones.
//!
//! # Invariants
//!
//! - A node id belongs to one region permanently, and a removed id is never assigned again.
//! - A seed stays a seed as long as a node has its address, so adding a node does not change the
//!   configuration of the others.
//!
//! Tested by `tests.rs`.

use crate::address::{Address, Ssh};
use crate::report::Report;
use crate::topology::{Node, Topology};
use anyhow::{Context, ensure};
use meridian_client::tls::TlsMode;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

pub const FILE: &str = "state.json";
const FORMAT: u32 = 1;
/// With two seeds, a node that replaces a seed still finds a live node of its own region.
const SEEDS_PER_REGION: usize = 2;
const UNDO_REMOVAL: &str = "If that node is still a member and its entry was changed by mistake, delete it from \
                            `removed_nodes` in state.json and set its `id`";

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct State {
    format: u32,
    pub cluster: String,
    tls: String,
    /// Whether an `optional` listener is addressed with `https`. This follows the last mode that was not `optional`,
    /// because the hosts that a rolling change has not reached yet accept only that scheme.
    pub prefers_https: bool,
    /// In the order of [`Topology::nodes`].
    pub nodes: Vec<NodeRecord>,
    pub removed_nodes: Vec<NodeRecord>,
    routers: Vec<RouterRecord>,
    pub removed_routers: Vec<RouterRecord>,
    /// Always written as true, and never consulted. Without it, release 0.6.0 would render the directory without
    /// `follow_routers`, `leave_degraded` and `read_leases` after a rollback.
    #[serde(default)]
    routers_follow: bool,
    pub seeds: Vec<String>,
    /// The files in `secrets/` that hosts may have received.
    pub secrets: BTreeSet<String>,
    /// Set while a run writes the CA's two files. If that run is interrupted, the next run creates the CA again.
    pub is_creating_authority: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct NodeRecord {
    pub id: u64,
    pub address: Address,
    pub region: String,
    pub ssh: Ssh,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RouterRecord {
    pub address: Address,
    pub ssh: Ssh,
}

impl State {
    pub fn parse(bytes: &[u8]) -> anyhow::Result<State> {
        let text = meridian_client::operator_file::decode(bytes)?;
        let value: serde_json::Value = serde_json::from_str(&text)?;
        let format = value["format"].as_u64().context("the `format` field is missing")?;
        ensure!(format == u64::from(FORMAT), "format version {format} requires a newer release");
        Ok(serde_json::from_value(value)?)
    }

    pub fn to_json(&self) -> anyhow::Result<String> {
        Ok(serde_json::to_string_pretty(self)? + "\n")
    }

    pub fn has_node(&self, id: u64) -> bool {
        self.nodes.iter().any(|node| node.id == id)
    }

    /// Whether `other` lacks one of these routers.
    pub fn has_routers_beyond(&self, other: &State) -> bool {
        self.routers.iter().any(|own| other.routers.iter().all(|it| it.address != own.address))
    }

    /// The state after rendering `topology`.
    pub fn next(&self, topology: &Topology, report: &mut Report) -> State {
        let mut next = State {
            format: FORMAT,
            cluster: topology.name.as_ref().map_or(self.cluster.clone(), ToString::to_string),
            tls: topology.tls.name().to_owned(),
            prefers_https: match topology.tls {
                TlsMode::Required => true,
                TlsMode::Optional => self.prefers_https,
                TlsMode::Off => false,
            },
            nodes: self.assign_ids(topology, report),
            routers_follow: true,
            seeds: self.choose_seeds(topology),
            is_creating_authority: false,
            ..self.clone()
        };
        for node in &self.nodes {
            if !next.has_node(node.id) {
                report.warn(format!(
                    "node {} at {} is no longer in the topology and is now listed for removal",
                    node.id, node.address
                ));
                next.removed_nodes.push(node.clone());
            }
        }
        let addresses = topology.routers.iter().map(|router| &router.host.address);
        let record = |a: &Address| RouterRecord { address: a.clone(), ssh: topology.ssh(a) };
        next.routers = addresses.map(record).collect();
        next.removed_routers.extend(self.routers.iter().cloned());
        next.removed_routers.retain(|old| next.routers.iter().all(|r| r.address != old.address));
        self.check_change(&next, report);
        next
    }

    fn check_change(&self, next: &State, report: &mut Report) {
        if !self.cluster.is_empty() && self.cluster != next.cluster {
            let text = format!(
                "the output directory belongs to the cluster \"{}\"; restore that name, or use \
                 another directory for a new cluster",
                self.cluster
            );
            report.error("name", text);
        }
        if !self.nodes.is_empty() && !self.nodes.iter().any(|node| next.has_node(node.id)) {
            report.warn(
                "the topology contains none of the previous nodes, so the new nodes cannot join a running cluster; to move a cluster, \
                 add the new hosts first and remove the old ones in a second step",
            );
        }
        if matches!((&*self.tls, &*next.tls), ("off", "required") | ("required", "off")) {
            report.warn(
                "nodes with TLS \"off\" and \"required\" cannot communicate; if the cluster is \
                 running, deploy `tls = \"optional\"` first",
            );
        }
    }

    fn assign_ids(&self, topology: &Topology, report: &mut Report) -> Vec<NodeRecord> {
        let explicit: BTreeSet<u64> = topology.nodes().filter_map(|(_, node)| node.id).collect();
        let used = self.nodes.iter().chain(&self.removed_nodes).map(|node| node.id);
        let mut last = used.chain(explicit.iter().copied()).max().unwrap_or(0);
        let mut records = Vec::new();
        for (region, node) in topology.nodes() {
            let address = node.host.address.clone();
            let known =
                self.nodes.iter().find(|n| n.address == address && !explicit.contains(&n.id));
            let id = node.id.or(known.map(|known| known.id)).unwrap_or_else(|| {
                if let Some(removed) = self.removed_nodes.iter().rfind(|n| n.address == address) {
                    report.warn(format!(
                        "{address} will be a new, empty node that replaces node {}. {UNDO_REMOVAL}",
                        removed.id
                    ));
                }
                last += 1;
                last
            });
            let ssh = topology.ssh(&address);
            records.push(NodeRecord { id, address, region: region.name.clone(), ssh });
        }
        for NodeRecord { id, address, region, .. } in &records {
            let text = if self.removed_nodes.iter().any(|removed| removed.id == *id) {
                format!("id {id} belongs to a removed node and cannot be reused. {UNDO_REMOVAL}")
            } else if let Some(old) = self.nodes.iter().find(|n| n.id == *id && n.region != *region)
            {
                format!(
                    "node {id} belongs to region {} and cannot move to {region}; either move it \
                     back or replace it",
                    old.region
                )
            } else {
                continue;
            };
            last += 1;
            let advice = format!("To make this host a new, empty node, set `id = {last}`");
            report.error(format_args!("node {address}"), format_args!("{text}. {advice}"));
        }
        records
    }

    /// Keeps the current seeds, and adds missing ones. It prefers existing nodes, through which new ones can join.
    fn choose_seeds(&self, topology: &Topology) -> Vec<String> {
        let mut seeds = self.seeds.clone();
        seeds.retain(|seed| topology.nodes().any(|(_, node)| node.peer_address() == *seed));
        for region in &topology.regions {
            let mut nodes: Vec<&Node> = region.nodes.iter().collect();
            nodes.sort_by_key(|node| self.nodes.iter().all(|old| old.address != node.host.address));
            let addresses = nodes.into_iter().map(Node::peer_address);
            let (current, others): (Vec<_>, Vec<_>) = addresses.partition(|a| seeds.contains(a));
            seeds.extend(others.into_iter().take(SEEDS_PER_REGION.saturating_sub(current.len())));
        }
        seeds
    }
}
