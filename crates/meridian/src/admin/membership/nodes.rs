//! `admin node`.

use crate::admin::ask::Cluster;
use crate::admin::operations;
use crate::cluster_extras::ClusterExtras;
use anyhow::bail;
use clap::Subcommand;
use meridian_admin::types::{ClusterStatus, NodeRequest, NodeState, RemoveNodeRequest};
use meridian_admin::{Body, calls};
use meridian_drill::GlobalOptions;
use serde_json::Value;

/// One node.
#[derive(Debug, Subcommand)]
pub enum NodeCommand {
    /// Restart a node of a running playground, or start a new one.
    Start {
        /// Id of the node.
        node: u64,
    },
    /// Allow a node that has joined to receive replicas.
    Add {
        /// Id of the node.
        node: u64,
    },
    /// Move every replica off a node that another node can take.
    Drain {
        /// Id of the node.
        node: u64,
        /// End the drain, so that the node takes replicas again.
        #[arg(long)]
        cancel: bool,
    },
    /// Remove a node permanently; a live node is drained first.
    Remove {
        /// Id of the node.
        node: u64,
        /// Remove it immediately; its replicas are rebuilt elsewhere.
        #[arg(long)]
        force: bool,
        /// In a Helm release, remove it although a node of its region has a lower id.
        #[arg(long)]
        any_order: bool,
    },
}

pub(in crate::admin) async fn run(
    cluster: &Cluster,
    command: &NodeCommand,
    globals: &GlobalOptions,
) -> anyhow::Result<Value> {
    let call = match *command {
        NodeCommand::Start { node } => return Ok(cluster.start_node(node).await?.to_json()),
        NodeCommand::Add { node } => calls::add_node(&NodeRequest { node }).verbatim(),
        NodeCommand::Drain { node, cancel: true } => {
            return operations::cancel(cluster, format!("drain/{node}")).await;
        }
        NodeCommand::Drain { node, cancel: false } => {
            calls::drain_node(&NodeRequest { node }).verbatim()
        }
        NodeCommand::Remove { node, force, any_order } => {
            let extras = globals.cluster.as_deref().map(ClusterExtras::read).transpose()?;
            if !any_order && extras.is_some_and(|it| it.consecutive_ids) {
                check_is_lowest(&cluster.read_any(&calls::status()).await?, node)?;
            }
            calls::remove_node(&RemoveNodeRequest { node, force }).verbatim()
        }
    };
    cluster.send_change_where_known(&call).await
}

/// Fails unless the node has the lowest id in its region. A StatefulSet keeps the pod of a removed node while a lower
/// id remains, and that pod blocks every rolling update.
fn check_is_lowest(status: &ClusterStatus, id: u64) -> anyhow::Result<()> {
    let Some(node) = status.nodes.iter().find(|it| it.id == id && it.is_member()) else {
        return Ok(());
    };
    // A node that has just been removed may never learn of it, and then reports itself as draining.
    let staying =
        status.members(&node.region).into_iter().filter(|it| it.state != NodeState::Draining);
    let lowest = staying.map(|it| it.id).fold(id, u64::min);
    if lowest < id {
        bail!(
            "node {id} was not removed, because its pod would never become ready again and would block upgrades. To \
             scale down, remove node {lowest} first. To replace a failed node, delete its volume claim and its pod \
             instead; see docs/operations/kubernetes.md. To remove it regardless, add --any-order"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_admin::types::NodeStatus;

    #[test]
    fn only_the_lowest_member_of_a_region_leaves_no_gap() {
        let node = |(id, region): (u64, &str)| NodeStatus {
            id,
            region: region.to_owned(),
            state: if [1, 4].contains(&id) { NodeState::Removed } else { NodeState::Active },
            ..Default::default()
        };
        let nodes = [(1, "us"), (2, "us"), (3, "us"), (4, "us"), (11, "eu")].map(node).into();
        let mut status = ClusterStatus { nodes, ..Default::default() };
        for id in [2, 4, 11, 99] {
            check_is_lowest(&status, id).unwrap();
        }
        let refusal = check_is_lowest(&status, 3).unwrap_err().to_string();
        assert!(refusal.contains("remove node 2 first"), "{refusal}");
        status.nodes[1].state = NodeState::Draining;
        check_is_lowest(&status, 3).unwrap();
    }
}
