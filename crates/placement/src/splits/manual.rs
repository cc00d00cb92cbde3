//! Splits a partition at an operator's request.

use super::errors::{Obstacle, StepError};
use super::procedure::{Cause, Splitter, Unfinished};
use super::strong;
use crate::splits::procedure::Splits;
use bytes::Bytes;
use meridian_admin::backend::AdminError;
use meridian_base::NodeId;
use meridian_base::PartitionId;
use meridian_control::region::Stage;
use meridian_replica::messages::control::{ControlRequest, ControlResponse, decode, encode};
use meridian_runtime as rt;
use meridian_transport::{CallError, Kind};
use std::sync::Arc;
use std::time::Duration;

/// How long the leader may take, which includes a scan of half of the partition.
const SPLIT_TIMEOUT: Duration = Duration::from_secs(600);
/// How long the partition may be without a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the catalog may lag behind a finished split.
const FINISH_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, thiserror::Error)]
pub enum SplitError {
    #[error(transparent)]
    Step(#[from] StepError),
    /// The leader on another node refused, for a reason that no caller distinguishes.
    #[error("{0}")]
    Refused(String),
    #[error("the partition does not exist")]
    NoPartition,
    #[error("the partition has no leader")]
    NoLeader,
    #[error(
        "node {0} did not confirm the split, which may still finish; see `meridian admin partitions`"
    )]
    Unknown(NodeId),
}

impl SplitError {
    /// Decodes the refusal of a leader on another node.
    fn of_refusal(text: String) -> Self {
        match Obstacle::decode(&text) {
            Some(obstacle) => SplitError::Step(obstacle.into()),
            None => SplitError::Refused(text),
        }
    }

    pub(super) fn obstacle(&self) -> Option<&Obstacle> {
        match self {
            SplitError::Step(StepError::Obstacle(obstacle)) => Some(obstacle),
            _ => None,
        }
    }
}

impl From<SplitError> for AdminError {
    fn from(error: SplitError) -> Self {
        match error {
            SplitError::Step(_)
            | SplitError::Refused(_)
            | SplitError::NoPartition
            | SplitError::NoLeader => AdminError::Refused(error.to_string()),
            SplitError::Unknown(_) => AdminError::Unavailable(error.to_string()),
        }
    }
}

impl Splits {
    /// Halves a partition of this region by bytes, or by hash range if it has no items to divide. Returns its
    /// children.
    pub async fn split_partition(
        self: &Arc<Self>,
        id: PartitionId,
    ) -> Result<[PartitionId; 2], SplitError> {
        let message = Bytes::from(encode(&ControlRequest::Split { partition: id.0 }));
        let deadline = rt::now() + LEADER_TIMEOUT;
        while rt::now() < deadline {
            let record =
                self.node.catalog().partition(id).cloned().ok_or(SplitError::NoPartition)?;
            let candidates = if self.node.catalog().state().is_strong(id) {
                Vec::from_iter(strong::find_leader(&self.node, id).await)
            } else {
                record.replicas.voters.clone()
            };
            for voter in candidates.into_iter().filter(|voter| self.node.is_alive(*voter)) {
                let response = if voter == self.node.id() {
                    self.split_here(id).await?
                } else {
                    match self
                        .node
                        .peers
                        .call(voter, Kind::Control, message.clone(), SPLIT_TIMEOUT)
                        .await
                    {
                        Ok(bytes) => decode(&bytes).map_err(|_| SplitError::Unknown(voter))?,
                        Err(CallError::NotSent) => continue,
                        Err(CallError::Refused(error)) => {
                            return Err(SplitError::of_refusal(error));
                        }
                        Err(CallError::Unknown) => {
                            return Err(SplitError::Unknown(voter));
                        }
                    }
                };
                match response {
                    ControlResponse::Split { children } => {
                        self.await_finish(id).await;
                        return Ok(children.map(PartitionId));
                    }
                    ControlResponse::Unknown => return Err(SplitError::Unknown(voter)),
                    _ => {}
                }
            }
            rt::sleep(RETRY_INTERVAL).await;
        }
        Err(SplitError::NoLeader)
    }

    /// Gives this node's catalog time to show a split that a leader, perhaps in another region, has finished.
    async fn await_finish(&self, parent: PartitionId) {
        let mut catalogs = self.node.control.watch_catalog();
        let finished = catalogs.wait_for(|catalog| {
            catalog.partition(parent).is_none_or(|record| record.stage == Stage::Retired)
        });
        let _ = rt::timeout(FINISH_TIMEOUT, finished).await;
    }

    pub async fn split_here(
        self: &Arc<Self>,
        id: PartitionId,
    ) -> Result<ControlResponse, StepError> {
        let hosted =
            self.node.hosting.wake(id).await.filter(|hosted| hosted.group.leader_term().is_some());
        let Some(hosted) = hosted else { return Ok(ControlResponse::NotLeader { hint: None }) };
        if hosted.close().await.is_err() {
            return Ok(ControlResponse::NotLeader { hint: None });
        }
        let splitter = Splitter::claim(self, &hosted).ok_or(Obstacle::InProgress)?;
        // The task completes the split even if the caller is cancelled.
        let split = rt::spawn(async move { splitter.split(Cause::Manual).await });
        match split.await {
            Ok(Ok(Some(children))) => {
                Ok(ControlResponse::Split { children: children.map(|child| child.0) })
            }
            Ok(Ok(None)) => Err(Obstacle::Indivisible.into()),
            Ok(Err(Unfinished::NotSplit(error))) => Err(error),
            Ok(Err(Unfinished::Unknown(reason))) => {
                tracing::warn!(partition = %id, %reason, "a split was interrupted, and may still finish");
                Ok(ControlResponse::Unknown)
            }
            Err(_) => Ok(ControlResponse::Unknown),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_outcome_is_not_reported_as_a_refusal() {
        assert!(matches!(SplitError::Unknown(NodeId(2)).into(), AdminError::Unavailable(_)));
        // The text of every release, which must not be reworded.
        let busy = SplitError::of_refusal("the partition is being split already".to_owned());
        assert!(busy.obstacle().is_some_and(Obstacle::is_temporary));
        assert!(matches!(busy.into(), AdminError::Refused(_)));
    }
}
