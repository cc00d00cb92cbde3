//! Learns the members of a cluster from its nodes, because a cluster file is out of date after `node add`.
//!
//! # Invariants
//!
//! - Information that the cluster does not have (the router's address, processes, folders) is kept
//!   from the file that was given.
//!
//! Tested below and by `tests/operations/cluster/test_status.py`.

use crate::admin::AdminClient;
use crate::cluster_file::{Cluster, Node, Region};
use anyhow::Context as _;
use futures_util::future::join_all;
use serde_json::Value;
use std::time::Duration;

/// Longest wait of [`refreshed`] for a node.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The cluster with its current members, asked for with its secret; see [`refreshed_by`].
pub async fn refreshed(known: Cluster) -> Cluster {
    let secret = known.secret.clone();
    refreshed_by(known, |url| AdminClient::new(url, secret.clone(), TIMEOUT)).await
}

/// The cluster with the nodes that have joined and without those that were removed, according to the most
/// up-to-date of its known nodes. It is unchanged if none responds. Known nodes keep their URLs, because the caller
/// may reach them at other addresses than they advertise.
pub async fn refreshed_by(known: Cluster, client: impl Fn(&str) -> AdminClient) -> Cluster {
    let clients: Vec<AdminClient> = known.nodes().map(|(_, node)| client(&node.admin)).collect();
    let responses = join_all(clients.iter().map(|client| client.get("/admin/regions"))).await;
    match responses.into_iter().flatten().max_by_key(|response| response["applied"].as_u64()) {
        Some(newest) => merged(known, &newest),
        None => known,
    }
}

fn merged(known: Cluster, response: &Value) -> Cluster {
    let mut cluster = known.clone();
    for listed in response["regions"].as_array().into_iter().flatten() {
        let current = region(Some(&known), listed, "");
        let at = cluster.regions.iter().position(|region| region.name == current.name);
        let is_removed =
            listed["state"] == "Lost" && listed["endpoints"] == Value::Array(Vec::new());
        match at {
            Some(at) if is_removed => drop(cluster.regions.remove(at)),
            // Its nodes have not registered yet, or their version does not list them.
            _ if current.nodes.is_empty() => {}
            Some(at) => update(&mut cluster.regions[at], current.nodes),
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

/// The cluster that `/admin/regions` describes; `known` is the one of the given file. Nodes that it does not name have
/// URLs like that of a node that was asked, `like`.
pub fn current(known: Option<&Cluster>, answer: &Value, like: &str) -> anyhow::Result<Cluster> {
    let listed = answer["regions"].as_array().context("no node says which regions there are")?;
    let place = |region: &Region| {
        let regions = known.map(|known| known.regions.as_slice()).unwrap_or_default();
        regions.iter().position(|one| one.name == region.name).unwrap_or(usize::MAX)
    };
    let mut regions: Vec<Region> = listed.iter().map(|one| region(known, one, like)).collect();
    regions.retain(|region| !region.nodes.is_empty());
    anyhow::ensure!(
        !regions.is_empty(),
        "the nodes do not say where they are reached: their release is too old to report it"
    );
    regions.sort_by_key(place);
    Ok(Cluster {
        router: known.map(|known| known.router.clone()).unwrap_or_default(),
        router_regional: known.and_then(|known| known.router_regional.clone()),
        router_admin: known.and_then(|known| known.router_admin.clone()),
        control: known.and_then(|known| known.control.clone()),
        regions,
        secret: None,
    })
}

fn region(known: Option<&Cluster>, listed: &Value, like: &str) -> Region {
    let name = listed["name"].as_str().unwrap_or_default().to_owned();
    let nodes = listed["endpoints"].as_array().into_iter().flatten();
    let nodes: Vec<Node> = nodes.filter_map(|one| node(known, one, like)).collect();
    Region { name, endpoints: nodes.iter().map(|node| node.endpoint.clone()).collect(), nodes }
}

fn node(known: Option<&Cluster>, listed: &Value, like: &str) -> Option<Node> {
    let id = listed["node"].as_u64()?;
    let nodes = known.into_iter().flat_map(|known| &known.regions).flat_map(|region| &region.nodes);
    let before = nodes.into_iter().find(|node| node.id == id);
    let any = known.and_then(|known| known.nodes().next()).map(|(_, node)| node);
    let url = |name: &str, like: &str| {
        let address = listed[name].as_str().filter(|address| !address.is_empty())?;
        let scheme = if like.starts_with("https://") { "https" } else { "http" };
        Some(format!("{scheme}://{address}"))
    };
    Some(Node {
        id,
        pid: before.and_then(|node| node.pid),
        endpoint: url("client", any.map_or(like, |any| &any.endpoint))?,
        admin: url("admin", any.map_or(like, |any| &any.admin))?,
        data_dir: before.map(|node| node.data_dir.clone()).unwrap_or_default(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_file_gains_and_loses_members_and_keeps_its_urls() {
        let node = |id: u64, host: &str| json!({"node": id, "client": format!("{host}:{id}"), "admin": format!("{host}:10{id}")});
        let file = json!({"regions": [
            {"name": "a", "endpoints": [node(1, "outside"), node(2, "outside")]},
            {"name": "removed", "endpoints": [node(3, "outside")]},
            {"name": "starting", "endpoints": [node(4, "outside")]},
        ]});
        let response = json!({"regions": [
            {"name": "a", "state": "Active", "endpoints": [node(2, "inside"), node(5, "inside")]},
            {"name": "new", "state": "Active", "endpoints": [node(6, "inside")]},
            {"name": "removed", "state": "Lost", "endpoints": []},
            {"name": "starting", "state": "Active", "endpoints": []},
        ]});
        let cluster = merged(current(None, &file, "https://").unwrap(), &response);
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
        let node = |id: u64, port: u64| json!({"node": id, "client": format!("h:{port}"), "admin": format!("h:{}", port + 100)});
        let regions = |list: &[(&str, Vec<Value>)]| {
            let regions =
                list.iter().map(|(name, nodes)| json!({"name": name, "endpoints": nodes}));
            json!({"regions": regions.collect::<Vec<_>>()})
        };
        let before_json = regions(&[("b", vec![node(1, 1)]), ("a", vec![node(2, 2)])]);
        let mut before = current(None, &before_json, "").unwrap();
        before.router = "http://router".to_owned();
        before.regions[0].nodes[0].data_dir = "data".to_owned();
        let now =
            regions(&[("a", vec![]), ("b", vec![node(1, 1), node(3, 3)]), ("c", vec![node(4, 4)])]);
        let now = current(Some(&before), &now, "").unwrap();
        let names: Vec<&str> = now.regions.iter().map(|region| region.name.as_str()).collect();
        assert_eq!(
            (names.as_slice(), now.router.as_str()),
            (["b", "c"].as_slice(), "http://router")
        );
        assert_eq!(now.regions[0].endpoints, ["http://h:1", "http://h:3"]);
        assert_eq!(now.regions[0].nodes[0].data_dir, "data");
        assert_eq!(now.regions[0].nodes[1].admin, "http://h:103");
        assert!(
            current(None, &json!({"regions": [{"name": "a"}]}), "").is_err(),
            "an older release"
        );
        let encrypted = regions(&[("b", vec![node(1, 1)])]);
        let encrypted = current(None, &encrypted, "https://h:101").unwrap();
        assert_eq!(encrypted.regions[0].nodes[0].admin, "https://h:101");
        assert_eq!(
            current(Some(&encrypted), &before_json, "").unwrap().regions[0].endpoints,
            ["https://h:1"]
        );
    }
}
