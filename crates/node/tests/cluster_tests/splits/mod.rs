//! Partition splits on whole nodes.

mod consumers;
mod removed_parent;
mod replicas;
mod scatter;
mod whole_table;

use crate::cluster_tests::harness::testing::{answered, eventually, put, strong_get};
use meridian_api::backend::Backend;
use meridian_base::PartitionId;
use meridian_node::Node;
use std::sync::Arc;

/// Waits until the node's catalog shows the splits that other nodes have completed.
async fn confirm_catalog(node: &Node) {
    eventually("the catalog is current", async || node.context.control.confirm_catalog().await)
        .await;
}

/// Splits a partition, and waits until the node routes to its children.
pub(crate) async fn split(node: &Arc<Node>, id: PartitionId) {
    confirm_catalog(node).await;
    let is_routed = || {
        node.context.catalog().state().tables().values().any(|table| table.partitions.contains(&id))
    };
    answered(
        async || if is_routed() { node.splits.split_partition(id).await.map(drop) } else { Ok(()) },
    )
    .await;
    eventually("the children are routed to", async || !is_routed()).await;
}

/// Splits each partition of a table once.
pub(crate) async fn split_all(node: &Arc<Node>, table: &str) {
    confirm_catalog(node).await;
    let partitions = node.context.catalog().state().tables().get(table).unwrap().partitions.clone();
    for id in partitions {
        split(node, id).await;
    }
}

async fn fill(node: &Node, items: usize, value: &str) {
    for n in 0..items {
        put(node, &format!("k{n}"), value).await;
    }
}

async fn holds(node: &Node, items: usize, value: &str) {
    for n in 0..items {
        assert_eq!(strong_get(node, "t", &format!("k{n}")).await.as_deref(), Some(value), "k{n}");
    }
}

async fn parents_are_removed(node: &Node) {
    eventually("the parents are removed", async || node.table("t").unwrap().splits.is_empty())
        .await;
}
