//! `meridian recover`: repairs the data directory of a stopped node.

use crate::node::kind::Kind;
use crate::node::launch;
use crate::output::{self, Output};
use crate::serve;
use anyhow::{Error, ensure};
use clap::Args;
use meridian_base::NodeId;
use meridian_config::logging;
use meridian_config::{NODE_FIELDS, NodeConfig};
use meridian_node::{StoppedNode, Takeover};
use meridian_stores::Stores;
use meridian_transport::Switch;
use serde_json::json;
use std::path::PathBuf;
use std::time::Duration;
use tokio::net::TcpStream;

/// How long `--lost-peer` waits for the lost node to accept a connection.
const PEER_TIMEOUT: Duration = Duration::from_secs(5);

/// Arguments of `recover`.
#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("declaration").required(true))]
pub struct RecoverArgs {
    /// The configuration file of the node.
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// Override a setting of the file and of `MERIDIAN_<SETTING>`; may be repeated.
    #[arg(long = "set", value_name = "SETTING=VALUE")]
    pub set: Vec<String>,
    /// Declare this node's Raft log lost or rolled back; the node then copies all data from its peers.
    #[arg(long, group = "declaration")]
    pub lost_log: bool,
    /// Let this node vote despite a detected rollback. This can lose acknowledged writes.
    #[arg(long, group = "declaration")]
    pub accept_rollback: bool,
    /// Give up another node's disk permanently, and make this node the only voter where those two were the voters.
    #[arg(long, group = "declaration", value_name = "NODE")]
    pub lost_peer: Option<u64>,
    /// With --lost-peer: proceed although the node's address accepts connections, as that of a proxy does.
    #[arg(long, conflicts_with_all = ["lost_log", "accept_rollback"])]
    pub peer_is_stopped: bool,
    /// With --lost-peer, after it was run on both nodes: keep this one, and lose the other's writes since then.
    #[arg(long, conflicts_with_all = ["lost_log", "accept_rollback"])]
    pub discard_peer_writes: bool,
}

/// Fails if the peer accepts connections, because a running peer may already be the only voter of the same groups.
async fn ensure_stopped(node: &StoppedNode, peer: u64) -> anyhow::Result<()> {
    let Some(address) = node.address_of(NodeId(peer)) else { return Ok(()) };
    let connection = tokio::time::timeout(PEER_TIMEOUT, TcpStream::connect(&address)).await;
    ensure!(
        !matches!(connection, Ok(Ok(_))),
        "node {peer} accepts connections at {address}, so nothing was changed. If it has its data, it is the \
         survivor: do not run this command here. Otherwise stop it and repeat the command. If another program \
         has that address, add --peer-is-stopped"
    );
    Ok(())
}

pub async fn run(args: &RecoverArgs, output: Output) -> anyhow::Result<()> {
    let overrides = serve::overrides(&args.set, NODE_FIELDS)?;
    let config = NodeConfig::load(&args.config, &overrides, &Stores)?;
    logging::start(config.log_format, "warn");
    let options = launch::options(&config, Kind::Cluster, Switch::new()).await?;
    let node = StoppedNode::open(options).map_err(Error::msg)?;
    let id = config.node_id;
    if let Some(peer) = args.lost_peer {
        if !args.peer_is_stopped {
            ensure_stopped(&node, peer).await?;
        }
        let takeover = if args.discard_peer_writes {
            node.discard_peer_writes(NodeId(peer))
        } else {
            node.declare_lost_peer(NodeId(peer))
        };
        let Takeover { recovered, blocked, is_reinstated } = takeover.map_err(Error::msg)?;
        let result =
            json!({ "node": id, "recovered_groups": recovered, "blocked_groups": blocked });
        output::print_result(output, &result, |_| match recovered {
            _ if is_reinstated => format!(
                "Node {id} may run again, without the writes that only node {peer} has. Start node {id}, run \
                 `meridian verify`, and then replace node {peer}."
            ),
            0 => format!("Nothing was changed: node {id} can take over no group from node {peer}."),
            _ => format!(
                "Node {id} is now the only voter of {recovered} groups, and the data directory of node {peer} is \
                 refused permanently. Start node {id}, and then replace node {peer}."
            ),
        });
        ensure!(
            blocked.is_empty(),
            "these groups were not recovered; see docs/operations/damaged-data.md:\n{}",
            blocked.join("\n")
        );
    } else if args.lost_log {
        node.declare_lost_log().map_err(Error::msg)?;
        output::print_result(output, &json!({ "node": id, "lost_log": true }), |_| {
            format!(
                "The log of node {id} is recorded as lost. Start the node: it rejoins and copies its data."
            )
        });
    } else {
        let evidence = node.accept_rollback().map_err(Error::msg)?;
        output::print_result(output, &json!({ "node": id, "accepted_rollback": evidence }), |_| {
            format!(
                "Node {id} may vote again, although {evidence}. Acknowledged writes may be lost. Start the node, \
                 and then run `meridian verify`."
            )
        });
    }
    Ok(())
}
