//! Learns the members of a cluster from its nodes, because a cluster file is out of date after `node add`.
//!
//! # Invariants
//!
//! - Information that the cluster does not have (the router's address, processes, folders) is kept
//!   from the file that was given.
//!
//! Tested below and by `tests/operations/cluster/test_status.py`.

use crate::calls;
use crate::client::AdminClient;
use crate::types::{self, NodeEndpoints, RegionState, Regions};
use futures_util::future::join_all;
use meridian_client::cluster_file::{Cluster, Node, Region};
use std::time::Duration;

/// How long [`refresh_members`] waits for a node.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Like [`refresh_members_with`], with clients that send the cluster's secret.
pub async fn refresh_members(known: Cluster) -> Cluster {
    let secret = known.secret.clone();
    refresh_members_with(known, |url| AdminClient::new(url, secret.clone(), TIMEOUT)).await
}

/// The cluster with the nodes that have joined and without those that were removed, according to the most
/// up-to-date of its known nodes. It is unchanged if none responds. Known nodes keep their URLs, because the caller
/// may reach them at other addresses than they advertise.
pub async fn refresh_members_with(known: Cluster, client: impl Fn(&str) -> AdminClient) -> Cluster {
    let clients: Vec<AdminClient> = known.nodes().map(|(_, node)| client(&node.admin)).collect();
    let call = calls::regions();
    let responses = join_all(clients.iter().map(|client| client.send(&call))).await;
    match responses.into_iter().flatten().max_by_key(|response| response.applied) {
        Some(newest) => merge_members(known, &newest),
        None => known,
    }
}

/// A client that signs with the access key of the process, or else sends the cluster's secret.
pub fn signed_client(cluster: &Cluster, url: &str, timeout: Duration) -> AdminClient {
    let client = AdminClient::new(url, cluster.secret.clone(), timeout);
    match meridian_client::operator_key::get() {
        Some(key) => client.with_access_key(key.clone()),
        None => client,
    }
}

fn merge_members(known: Cluster, response: &Regions) -> Cluster {
    let mut cluster = known.clone();
    for listed in &response.regions {
        let current = region(Some(&known), listed, "");
        let index = cluster.regions.iter().position(|region| region.name == current.name);
        let is_removed = listed.state == RegionState::Lost && listed.endpoints.is_empty();
        match index {
            Some(index) if is_removed => drop(cluster.regions.remove(index)),
            // The region's nodes have not registered yet.
            _ if current.nodes.is_empty() => {}
            Some(index) => update(&mut cluster.regions[index], current.nodes),
            None => cluster.regions.push(current),
        }
    }
    cluster
}

fn update(region: &mut Region, members: Vec<Node>) {
    let is_member = |node: &Node| members.iter().any(|member| member.id == node.id);
    for removed in region.nodes.extract_if(.., |node| !is_member(node)) {
        region.endpoints.retain(|url| *url != removed.endpoint);
    }
    for member in members {
        if region.nodes.iter().all(|node| node.id != member.id) {
            region.endpoints.push(member.endpoint.clone());
            region.nodes.push(member);
        }
    }
}

/// The cluster that `/admin/regions` describes. `known` is the cluster of the given file. New URLs use the scheme of a
/// node in `known`, or else that of `example_url`.
pub fn cluster_from_response(
    known: Option<&Cluster>,
    response: &Regions,
    example_url: &str,
) -> anyhow::Result<Cluster> {
    let file_order = |region: &Region| {
        let regions = known.map(|known| known.regions.as_slice()).unwrap_or_default();
        regions.iter().position(|other| other.name == region.name).unwrap_or(usize::MAX)
    };
    let mut regions: Vec<Region> =
        response.regions.iter().map(|listed| region(known, listed, example_url)).collect();
    regions.retain(|region| !region.nodes.is_empty());
    anyhow::ensure!(
        !regions.is_empty(),
        "the responding node lists no members, because it has not joined a cluster yet; see `meridian status`"
    );
    regions.sort_by_key(file_order);
    Ok(Cluster {
        router: known.map(|known| known.router.clone()).unwrap_or_default(),
        router_is_balancer: known.is_some_and(|known| known.router_is_balancer),
        router_admins: known.map(|known| known.router_admins.clone()).unwrap_or_default(),
        router_regional: known.and_then(|known| known.router_regional.clone()),
        router_admin: known.and_then(|known| known.router_admin.clone()),
        control: known.and_then(|known| known.control.clone()),
        regions,
        secret: None,
    })
}

fn region(known: Option<&Cluster>, listed: &types::Region, example_url: &str) -> Region {
    let name = listed.name.clone();
    let nodes = listed.endpoints.iter();
    let nodes: Vec<Node> = nodes.filter_map(|listed| node(known, listed, example_url)).collect();
    Region { name, endpoints: nodes.iter().map(|node| node.endpoint.clone()).collect(), nodes }
}

fn node(known: Option<&Cluster>, listed: &NodeEndpoints, example_url: &str) -> Option<Node> {
    let id = listed.node;
    let nodes = known.into_iter().flat_map(|known| &known.regions).flat_map(|region| &region.nodes);
    let known_node = nodes.into_iter().find(|node| node.id == id);
    let example = known.and_then(|known| known.nodes().next()).map(|(_, node)| node);
    let url = |address: &str, example_url: &str| {
        let scheme = if example_url.starts_with("https://") { "https" } else { "http" };
        (!address.is_empty()).then(|| format!("{scheme}://{address}"))
    };
    Some(Node {
        id,
        pid: known_node.and_then(|node| node.pid),
        endpoint: url(&listed.client, example.map_or(example_url, |node| &node.endpoint))?,
        admin: url(&listed.admin, example.map_or(example_url, |node| &node.admin))?,
        data_dir: known_node.map(|node| node.data_dir.clone()).unwrap_or_default(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn regions(list: &[(&str, Vec<NodeEndpoints>)]) -> Regions {
        let regions = list.iter().map(|(name, nodes)| types::Region {
            name: (*name).to_owned(),
            endpoints: nodes.clone(),
            ..types::Region::default()
        });
        Regions { regions: regions.collect(), ..Regions::default() }
    }

    #[test]
    fn a_file_gains_and_loses_members_and_keeps_its_urls() {
        let node = |id: u64, host: &str| NodeEndpoints {
            node: id,
            client: format!("{host}:{id}"),
            admin: format!("{host}:10{id}"),
        };
        let file = regions(&[
            ("a", vec![node(1, "outside"), node(2, "outside")]),
            ("removed", vec![node(3, "outside")]),
            ("starting", vec![node(4, "outside")]),
        ]);
        let mut response = regions(&[
            ("a", vec![node(2, "inside"), node(5, "inside")]),
            ("new", vec![node(6, "inside")]),
            ("removed", vec![]),
            ("starting", vec![]),
        ]);
        response.regions[2].state = RegionState::Lost;
        let cluster =
            merge_members(cluster_from_response(None, &file, "https://").unwrap(), &response);
        let nodes: Vec<_> = cluster.nodes().map(|(region, node)| (region, &*node.admin)).collect();
        let expected = [
            ("a", "https://outside:102"),
            ("a", "https://inside:105"),
            ("starting", "https://outside:104"),
            ("new", "https://inside:106"),
        ];
        assert_eq!(nodes, expected);
        assert_eq!(cluster.regions[0].endpoints, ["https://outside:2", "https://inside:5"]);
    }

    #[test]
    fn nodes_are_those_of_the_cluster_and_the_rest_is_kept() {
        let node = |id: u64, port: u64| NodeEndpoints {
            node: id,
            client: format!("h:{port}"),
            admin: format!("h:{}", port + 100),
        };
        let earlier = regions(&[("b", vec![node(1, 1)]), ("a", vec![node(2, 2)])]);
        let mut known_node = cluster_from_response(None, &earlier, "").unwrap();
        known_node.router = "http://router".to_owned();
        known_node.regions[0].nodes[0].data_dir = "data".to_owned();
        let now =
            regions(&[("a", vec![]), ("b", vec![node(1, 1), node(3, 3)]), ("c", vec![node(4, 4)])]);
        let now = cluster_from_response(Some(&known_node), &now, "").unwrap();
        let names: Vec<&str> = now.regions.iter().map(|region| region.name.as_str()).collect();
        assert_eq!(
            (names.as_slice(), now.router.as_str()),
            (["b", "c"].as_slice(), "http://router")
        );
        assert_eq!(now.regions[0].endpoints, ["http://h:1", "http://h:3"]);
        assert_eq!(now.regions[0].nodes[0].data_dir, "data");
        assert_eq!(now.regions[0].nodes[1].admin, "http://h:103");
        assert!(
            cluster_from_response(
                None,
                &Regions { regions: vec![types::Region::default()], ..Regions::default() },
                ""
            )
            .is_err(),
            "a region without endpoints"
        );
        let encrypted = regions(&[("b", vec![node(1, 1)])]);
        let encrypted = cluster_from_response(None, &encrypted, "https://h:101").unwrap();
        assert_eq!(encrypted.regions[0].nodes[0].admin, "https://h:101");
        assert_eq!(
            cluster_from_response(Some(&encrypted), &earlier, "").unwrap().regions[0].endpoints,
            ["https://h:1"]
        );
    }
}
