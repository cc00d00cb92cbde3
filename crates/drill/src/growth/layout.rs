//! A region's partitions and the bytes on its nodes, as its status shows them.
//!
//! Tested below.

use std::collections::BTreeMap;

use meridian_admin::calls;
use meridian_admin::health::replicas::total;
use meridian_admin::types::{ClusterStatus, NodeState, PartitionState, PartitionStatus};
use meridian_client::cluster_file::Cluster;

use crate::cluster::admin;

pub struct Layout {
    status: ClusterStatus,
    region: String,
}

impl Layout {
    /// Reads the status from the first of the region's nodes that responds.
    pub async fn of(cluster: &Cluster, region: &str) -> anyhow::Result<Layout> {
        let mut last = anyhow::anyhow!("region {region} has no node");
        for admin in admin::region_admins(cluster, region)? {
            match admin.send(&calls::status()).await {
                Ok(status) => return Ok(Layout { status, region: region.to_owned() }),
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    fn all(&self) -> impl Iterator<Item = &PartitionStatus> {
        self.status.partitions.iter()
    }

    /// The partitions that serve a table, or an index named `TABLE/INDEX`.
    pub fn partitions(&self, table: &str) -> Vec<&PartitionStatus> {
        self.all().filter(|partition| partition.table_name() == table).collect()
    }

    /// Whether no replica is being copied, no partition is splitting, and every partition has reported its size.
    pub fn is_settled(&self) -> bool {
        let is_known =
            |partition: &PartitionStatus| partition.info.bytes.is_some() || partition.asleep;
        self.all().all(|partition| {
            partition.info.learners.is_empty()
                && partition.info.state != PartitionState::Splitting
                && is_known(partition)
        })
    }

    /// The size of the replicas on each active node.
    pub fn node_bytes(&self) -> BTreeMap<u64, u64> {
        let active = self
            .status
            .members(&self.region)
            .into_iter()
            .filter(|node| node.state == NodeState::Active);
        let bytes = active.map(|node| {
            let held = self.all().filter(|partition| partition.info.replicas.contains(&node.id));
            (node.id, total(held.map(|partition| partition.info.bytes)).unwrap_or(0))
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
    use meridian_admin::types::{NodeStatus, Partition};

    #[test]
    fn an_empty_node_counts() {
        let nodes = (1..=3).map(|id| NodeStatus { id, region: "r".into(), ..Default::default() });
        let info = Partition { replicas: vec![1, 2], bytes: Some(30), ..Default::default() };
        let partitions =
            vec![PartitionStatus { info, table: Some("t".into()), ..Default::default() }];
        let status = ClusterStatus { nodes: nodes.collect(), partitions, ..Default::default() };
        let layout = Layout { status, region: "r".to_owned() };
        assert_eq!(layout.partitions("t").len(), 1);
        assert_eq!(layout.deviations(), BTreeMap::from([(1, 50.0), (2, 50.0), (3, -100.0)]));
        assert_eq!(layout.deviation_max(), 100.0);
    }
}
