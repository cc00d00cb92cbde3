//! Replaces the state of a replica with a snapshot from a chosen peer.
//!
//! The replica keeps its log and its vote, as in `recovery::rebuild`, so the membership does not change and no spare
//! node is needed. It is closed meanwhile, and therefore neither leads nor serves reads.

use meridian_base::{NodeId, PartitionId};
use meridian_placement::errors::ReplicaError;
use meridian_placement::replicas::assigned::is_assigned_here;
use meridian_placement::replicas::local::LocalReplicas;
use meridian_placement::replicas::local::ReplicaGuard;
use meridian_placement::replicas::partitions::{StartState, open};
use meridian_raft::machine::StateMachine;
use meridian_replica::context::NodeContext;
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_replica::partitions::partition_machine::PartitionMachine;
use meridian_replica::rebuild::snapshots::from_peer;
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;

const STEP_DOWN_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the sources may take to apply what this replica has applied.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
const BACKOFF: Duration = Duration::from_millis(200);

#[derive(Debug, thiserror::Error)]
pub enum ReplaceError {
    /// The state of the partition forbids the replacement.
    #[error("{0}")]
    Refused(&'static str),
    #[error("{0}")]
    CloseGroup(String),
    #[error("{0}")]
    InstallSnapshot(String),
    #[error("none of the nodes {0:?} sent a snapshot; check `meridian admin status` and retry")]
    NoSnapshot(Vec<u64>),
    #[error("the node is stopping")]
    Stopping,
    #[error(transparent)]
    Reopen(#[from] ReplicaError),
}

pub async fn run(
    replicas: Arc<LocalReplicas>,
    id: PartitionId,
    sources: Vec<u64>,
) -> Result<(), ReplaceError> {
    let node = &replicas.node;
    let (guard, hosted) = acquire(&replicas, id).await?;
    // A group of two voters has no majority while one of them is closed.
    let keeps_quorum = hosted.group.is_quorum(|voter| voter != node.id() && node.is_alive(voter));
    if !keeps_quorum && hosted.group.status().voters.len() > 2 {
        return Err(ReplaceError::Refused(
            "the partition would lose its majority; start its other nodes first",
        ));
    }
    hosted.group.step_down(STEP_DOWN_TIMEOUT).await;
    node.hosting.take_partition(id);
    hosted
        .group
        .close_for_sleep()
        .await
        .map_err(|error| ReplaceError::CloseGroup(error.to_string()))?;
    let installed = install(node, hosted, &sources).await;
    let catalog = node.catalog();
    if let Some(record) =
        catalog.partition(id).filter(|record| is_assigned_here(&replicas, &catalog, record))
        && let Some(table) = catalog.table_by_id(record.table)
    {
        open(guard, record, table, StartState::Open).await?;
    }
    // The snapshot may contain a seal.
    node.hosting.seals.send_replace(());
    installed
}

/// Wakes the replica and acquires exclusive access to it. This retries, because the task that wakes the replica holds
/// its guard briefly.
async fn acquire(
    replicas: &Arc<LocalReplicas>,
    id: PartitionId,
) -> Result<(ReplicaGuard, Arc<HostedPartition>), ReplaceError> {
    let deadline = rt::now() + RETRY_TIMEOUT;
    while rt::now() < deadline && replicas.node.hosting.wake(id).await.is_some() {
        if let Some(acquired) =
            ReplicaGuard::begin(replicas, id).zip(replicas.node.hosting.partition(id))
        {
            return Ok(acquired);
        }
        rt::sleep(BACKOFF).await;
    }
    Err(ReplaceError::Refused("the replica has been removed, or is already being replaced"))
}

async fn install(
    node: &NodeContext,
    closed: Arc<HostedPartition>,
    sources: &[u64],
) -> Result<(), ReplaceError> {
    let applied = closed.replica.header().applied.filter(|_| closed.replica.owns_items());
    let upto = applied
        .ok_or(ReplaceError::Refused("the partition has been split; compare its children"))?
        .index;
    let mut machine: Box<dyn StateMachine> =
        Box::new(PartitionMachine::new(closed.replica.clone()));
    let deadline = rt::now() + RETRY_TIMEOUT;
    while rt::now() < deadline {
        for source in sources {
            let is_done;
            (machine, is_done) = from_peer(node, closed.group.id(), NodeId(*source), upto, machine)
                .await
                .map_err(|error| ReplaceError::InstallSnapshot(error.to_string()))?;
            if is_done {
                return Ok(());
            }
        }
        node.until_stopped(rt::sleep(BACKOFF)).await.ok_or(ReplaceError::Stopping)?;
    }
    Err(ReplaceError::NoSnapshot(sources.to_vec()))
}
