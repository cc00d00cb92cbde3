//! `cluster.json`, which lists the addresses of a cluster's router, regions and nodes.
//!
//! # Invariants
//!
//! - Unknown fields are ignored, so that the file may grow.
//!
//! Tested below with the format that `playground` writes.

use std::path::Path;

use anyhow::Context as _;
use serde::{Deserialize, Serialize};

use crate::Secret;

/// A cluster as `playground` describes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cluster {
    /// URL of the router.
    pub router: String,
    /// Whether `router` is the URL of a load balancer in front of the routers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub router_is_balancer: bool,
    /// URL of the router's listener that routes by the signed region.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub router_regional: Option<String>,
    /// Admin URL of the router.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub router_admin: Option<String>,
    /// Admin URLs of further routers; see [`Cluster::all_router_admins`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub router_admins: Vec<String>,
    /// URL of the playground's control listener, which restarts nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub control: Option<String>,
    /// The regions, starting with the one that the router prefers.
    pub regions: Vec<Region>,
    /// The cluster secret for the admin listeners. The file never contains it.
    #[serde(skip)]
    pub secret: Option<Secret>,
}

/// A region of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Region {
    pub name: String,
    /// Client URLs of its nodes.
    pub endpoints: Vec<String>,
    pub nodes: Vec<Node>,
}

/// A node of a region.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// Unique in the cluster.
    pub id: u64,
    /// The process id, if the node runs on this machine.
    pub pid: Option<u32>,
    pub endpoint: String,
    pub admin: String,
    #[serde(default)]
    pub data_dir: String,
}

impl Cluster {
    /// The URL of the load balancer, if the file declares one.
    pub fn balancer(&self) -> Option<&str> {
        if self.router_is_balancer { Some(&self.router) } else { None }
    }

    /// The admin URL of each router, once.
    pub fn all_router_admins(&self) -> Vec<String> {
        let first = self.router_admin.iter().filter(|url| !self.router_admins.contains(url));
        first.chain(&self.router_admins).cloned().collect()
    }

    pub fn read(file: &Path) -> anyhow::Result<Cluster> {
        Cluster::read_as(file, |text| Ok(serde_json::from_str(text)?))
    }

    /// Reads and validates the file of a cluster that can be drilled, and reads the cluster secret if `secret` is
    /// given.
    pub fn read_validated(file: &Path, secret: Option<&Path>) -> anyhow::Result<Cluster> {
        let mut cluster = Cluster::read_as(file, Cluster::parse_validated)?;
        cluster.secret = secret.map(Secret::read_first_line).transpose()?;
        Ok(cluster)
    }

    fn read_as(
        file: &Path,
        parse: impl FnOnce(&str) -> anyhow::Result<Cluster>,
    ) -> anyhow::Result<Cluster> {
        let text = crate::operator_file::read(file)
            .with_context(|| format!("cannot read the cluster file {}", file.display()))?;
        parse(&text)
            .map_err(|error| anyhow::anyhow!(crate::readable::excerpt(format!("{error:#}"))))
            .with_context(|| format!("{} is not a valid cluster file", file.display()))
    }

    /// Parses the file's text; there must be a region, and a node in each.
    pub fn parse_validated(text: &str) -> anyhow::Result<Cluster> {
        let cluster: Cluster = serde_json::from_str(text)?;
        anyhow::ensure!(!cluster.regions.is_empty(), "the cluster has no region");
        for region in &cluster.regions {
            anyhow::ensure!(!region.nodes.is_empty(), "region {} has no node", region.name);
        }
        Ok(cluster)
    }

    pub fn region(&self, name: &str) -> anyhow::Result<&Region> {
        self.regions.iter().find(|region| region.name == name).with_context(|| {
            let names: Vec<&str> = self.regions.iter().map(|region| region.name.as_str()).collect();
            format!("there is no region {name}; the cluster has {}", names.join(", "))
        })
    }

    /// The regions other than the one named.
    pub fn others(&self, name: &str) -> Vec<&Region> {
        self.regions.iter().filter(|region| region.name != name).collect()
    }

    /// Every node with the name of its region.
    pub fn nodes(&self) -> impl Iterator<Item = (&str, &Node)> {
        self.regions
            .iter()
            .flat_map(|region| region.nodes.iter().map(|node| (region.name.as_str(), node)))
    }

    pub fn node(&self, id: u64) -> anyhow::Result<&Node> {
        self.nodes()
            .map(|(_, node)| node)
            .find(|node| node.id == id)
            .with_context(|| format!("there is no node {id} in the cluster file"))
    }

    pub fn node_mut(&mut self, id: u64) -> Option<&mut Node> {
        self.regions.iter_mut().flat_map(|region| &mut region.nodes).find(|node| node.id == id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TWO_REGIONS: &str = r#"{"router":"http://127.0.0.1:8090","regions":[
        {"name":"us-east-1","endpoints":["http://127.0.0.1:8000"],"nodes":[
          {"id":1,"pid":11,"endpoint":"http://127.0.0.1:8000","admin":"http://127.0.0.1:8100","data_dir":"/d/1"}]},
        {"name":"eu-west-1","endpoints":["http://127.0.0.1:8010"],"nodes":[
          {"id":4,"pid":null,"endpoint":"http://127.0.0.1:8010","admin":"http://127.0.0.1:8110","new":1}]}]}"#;

    #[test]
    fn the_playgrounds_file_is_read() {
        let cluster = Cluster::parse_validated(TWO_REGIONS).unwrap();
        assert_eq!(cluster.region("us-east-1").unwrap().nodes[0].pid, Some(11));
        assert_eq!(cluster.node(4).unwrap().pid, None);
        assert_eq!(cluster.others("us-east-1")[0].name, "eu-west-1");
    }

    #[test]
    fn what_is_missing_is_named() {
        let cluster = Cluster::parse_validated(TWO_REGIONS).unwrap();
        let error = cluster.region("mars").unwrap_err().to_string();
        assert_eq!(error, "there is no region mars; the cluster has us-east-1, eu-west-1");
        assert!(cluster.node(9).is_err());
        assert!(Cluster::parse_validated(r#"{"router":"http://x","regions":[]}"#).is_err());
    }

    #[test]
    fn only_a_drill_needs_a_node_in_every_region() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("cluster.json");
        let secret = folder.path().join("secret");
        let empty = r#"{"router":"http://x","regions":[{"name":"r","endpoints":[],"nodes":[]}]}"#;
        std::fs::write(&file, empty).unwrap();
        assert_eq!(Cluster::read(&file).unwrap().regions.len(), 1);
        let error = format!("{:#}", Cluster::read_validated(&file, None).unwrap_err());
        assert!(error.ends_with("is not a valid cluster file: region r has no node"), "{error}");
        std::fs::write(&file, TWO_REGIONS).unwrap();
        std::fs::write(&secret, "correct-horse-battery\n").unwrap();
        let cluster = Cluster::read_validated(&file, Some(&secret)).unwrap();
        assert!(!serde_json::to_string(&cluster).unwrap().contains("correct-horse"));
        assert_eq!(cluster.secret.unwrap().reveal(), "correct-horse-battery");
    }
}
