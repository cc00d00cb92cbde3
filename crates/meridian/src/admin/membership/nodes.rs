//! `admin node`.

use crate::admin::ask::Cluster;
use crate::admin::operations;
use clap::Subcommand;
use meridian_admin::types::{NodeRequest, RemoveNodeRequest};
use meridian_admin::{Body, calls};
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
    },
}

pub(in crate::admin) async fn run(
    cluster: &Cluster,
    command: &NodeCommand,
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
        NodeCommand::Remove { node, force } => {
            calls::remove_node(&RemoveNodeRequest { node, force }).verbatim()
        }
    };
    cluster.change_where_known(&call).await
}
