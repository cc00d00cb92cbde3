//! Rebuilds a replica from a peer when the engine was lost and the log no longer reaches back far
//! enough.
//!
//! The replica keeps its log and its vote. It asks the other nodes in turn for a snapshot of their
//! applied state, until it receives one that connects to its log.
//!
//! # Invariants
//!
//! - A replica's Raft starts only when its state machine is at or above the log's purge point.
//! - An unsolicited snapshot is rejected.
//!
//! Tested by `cluster_tests/recovery/damage.rs`, with damaged directories.

use crate::context::NodeContext;
use crate::messages::control::{ControlRequest, encode};
use crate::rebuild::arrivals::IncomingSnapshot;
use bytes::Bytes;
use meridian_base::boxed;
use meridian_base::{GroupId, LogIndex, NodeId};
use meridian_raft::machine::StateMachine;
use meridian_raft::network::Network;
use meridian_raft::rebuild;
use meridian_runtime as rt;
use meridian_transport::Kind;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// How long a peer may take to send a whole snapshot.
const SEND_TIMEOUT: Duration = Duration::from_secs(600);
/// Backoff after all peers have been tried without success.
const BACKOFF: Duration = Duration::from_millis(500);

/// Why the rebuild of a replica was abandoned.
#[derive(Debug, thiserror::Error)]
pub enum RebuildError {
    #[error("the group was replaced by another")]
    GroupReplaced,
    #[error("the replicas of the partition have changed")]
    ReplicasChanged,
    #[error("the node is stopping")]
    Stopping,
    /// A complete snapshot could not be installed.
    #[error(transparent)]
    Install(rebuild::RebuildError),
}

/// Rebuilds a state machine that lacks the entries up to `upto` from a snapshot of one of `peers`, and waits until one
/// of them can provide it. The peers are listed again for each round, because the control state may be incomplete at
/// first.
///
/// # Errors
///
/// The engine cannot be written, or the node stops.
#[boxed]
pub async fn from_peers(
    node: &NodeContext,
    group: GroupId,
    peers: &(dyn Fn() -> Vec<NodeId> + Sync),
    upto: LogIndex,
    mut machine: Box<dyn StateMachine>,
) -> Result<Box<dyn StateMachine>, RebuildError> {
    tracing::warn!(%group, upto = upto.0, peers = ?peers(),
        "the engine lacks entries that were purged from the Raft log; rebuilding the replica from \
         its peers");
    let assigned: Vec<NodeId> = match group {
        GroupId::Partition(id) => {
            node.catalog().partition(id).iter().flat_map(|one| one.replicas.nodes()).collect()
        }
        GroupId::Global(_) | GroupId::Region => Vec::new(),
    };
    loop {
        if node.is_replaced_global_group(group) {
            return Err(RebuildError::GroupReplaced);
        }
        if let GroupId::Partition(id) = group
            && node
                .catalog()
                .partition(id)
                .is_none_or(|record| !record.replicas.nodes().eq(assigned.iter().copied()))
        {
            return Err(RebuildError::ReplicasChanged);
        }
        for peer in peers() {
            let (returned, done) = from_peer(node, group, peer, upto, machine).await?;
            machine = returned;
            if done {
                return Ok(machine);
            }
        }
        node.until_stopped(rt::sleep(BACKOFF)).await.ok_or(RebuildError::Stopping)?;
    }
}

/// Asks one peer once. Returns the machine, and whether it now has that peer's state.
#[boxed]
pub async fn from_peer(
    node: &NodeContext,
    group: GroupId,
    peer: NodeId,
    upto: LogIndex,
    machine: Box<dyn StateMachine>,
) -> Result<(Box<dyn StateMachine>, bool), RebuildError> {
    let arrival = node.hosting.rebuilds.await_one(group);
    let request = ControlRequest::SendSnapshot { group: group.to_u64() };
    let message = Bytes::from(encode(&request));
    let sent = node.peers.call(peer, Kind::Control, message, SEND_TIMEOUT);
    let mut sent = std::pin::pin!(sent);
    let arriving = tokio::select! {
        biased;
        arriving = arrival => arriving.map_err(|_| "it did not arrive".to_owned()),
        response = &mut sent => Err(format!("it was not sent: {response:?}")),
    };
    let IncomingSnapshot { head, chunks, is_complete } = match arriving {
        Ok(arriving) => arriving,
        Err(error) => {
            tracing::debug!(%group, peer = peer.0, why = %error, "a peer did not send a snapshot");
            return Ok((machine, false));
        }
    };
    // The call is awaited too. It ends when all chunks have been consumed, or when the installation has stopped.
    let ((machine, done), _) =
        futures_util::join!(rebuild::install(machine, upto, &head, chunks), sent);
    match done {
        Ok(at) => {
            tracing::info!(%group, peer = peer.0, at = at.0, event = "replica_rebuilt",
                "a replica was rebuilt from a peer");
            Ok((machine, true))
        }
        Err(error @ rebuild::RebuildError::Install(_)) if is_complete.load(Ordering::Acquire) => {
            Err(RebuildError::Install(error))
        }
        Err(error) => {
            tracing::debug!(%group, peer = peer.0, why = %error, "cannot use a peer's snapshot");
            Ok((machine, false))
        }
    }
}

/// Sends a snapshot of a group to a node that rebuilds its replica.
#[boxed]
pub async fn send_snapshot(node: &NodeContext, to: NodeId, group: u64) -> Result<(), String> {
    let group = GroupId::from_u64(group);
    let hosted = node.hosting.wake_group(group).await;
    let hosted = hosted.ok_or("no replica of the group on this node")?;
    let (head, chunks) = hosted.snapshot().await.map_err(|e| e.to_string())?;
    node.network.transfer(to, group, head, chunks).await.map_err(|e| e.to_string())?;
    Ok(())
}
