//! A region's partitions and the bytes on its nodes, as its status shows them.
//!
//! Tested below.

use std::collections::BTreeMap;

use meridian_client::cluster_file::Cluster;
use serde_json::Value;

use crate::cluster::admin;
use crate::health::replicas::total;
use crate::health::{list, members};

pub struct Layout {
    status: Value,
    region: String,
}

impl Layout {
    /// Asks the region's nodes in turn.
    pub async fn of(cluster: &Cluster, region: &str) -> anyhow::Result<Layout> {
        let mut last = anyhow::anyhow!("region {region} has no node");
        for admin in admin::of_region(cluster, region)? {
            match admin.get("/admin/status").await {
                Ok(status) => return Ok(Layout { status, region: region.to_owned() }),
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    fn all(&self) -> impl Iterator<Item = &Value> {
        list(&self.status, "partitions").iter()
    }

    /// The partitions that serve a table, or an index named `TABLE/INDEX`.
    pub fn partitions(&self, table: &str) -> Vec<&Value> {
        self.all().filter(|one| one["table"] == table).collect()
    }

    /// No replica is being copied, and every partition has reported its size.
    pub fn is_settled(&self) -> bool {
        let is_known = |one: &Value| one["bytes"].is_u64() || one["asleep"] == true;
        self.all().all(|one| {
            list(one, "learners").is_empty() && one["state"] != "Splitting" && is_known(one)
        })
    }

    /// The size of the replicas on each active node.
    pub fn node_bytes(&self) -> BTreeMap<u64, u64> {
        let active = members(&self.status, &self.region)
            .into_iter()
            .filter(|node| node["state"] == "Active");
        let bytes = active.filter_map(|node| {
            let held = self.all().filter(|one| list(one, "replicas").contains(&node["id"]));
            Some((node["id"].as_u64()?, total(held, "bytes").unwrap_or(0)))
        });
        bytes.collect()
    }

    /// Each node's distance from the mean, in percent.
    pub fn deviations(&self) -> BTreeMap<u64, f64> {
        let bytes = self.node_bytes();
        let mean = (bytes.values().sum::<u64>() as f64 / bytes.len() as f64).max(1.0);
        bytes.into_iter().map(|(node, bytes)| (node, (bytes as f64 / mean - 1.0) * 100.0)).collect()
    }

    pub fn deviation_max(&self) -> f64 {
        self.deviations().into_values().map(f64::abs).fold(0.0, f64::max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn an_empty_node_counts() {
        let node = |id: u64| json!({"id": id, "region": "r", "state": "Active"});
        let partitions = [json!({"table": "t", "replicas": [1, 2], "bytes": 30})];
        let status = json!({"nodes": [node(1), node(2), node(3)], "partitions": partitions});
        let layout = Layout { status, region: "r".to_owned() };
        assert_eq!(layout.partitions("t").len(), 1);
        assert_eq!(layout.deviations(), BTreeMap::from([(1, 50.0), (2, 50.0), (3, -100.0)]));
        assert_eq!(layout.deviation_max(), 100.0);
    }
}
