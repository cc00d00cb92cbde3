//! Splits a partition at an operator's request.

use super::procedure::{Cause, IN_PROGRESS, INDIVISIBLE, Splitter};
use crate::node::Node;
use bytes::Bytes;
use meridian_base::PartitionId;
use meridian_control::feature_level::Feature;
use meridian_replica::messages::control::{ControlAnswer, ControlRequest, decode, encode};
use meridian_runtime as rt;
use meridian_transport::{CallError, Kind};
use std::sync::Arc;
use std::time::Duration;

/// How long the leader may take, which includes a scan of half of the partition.
const SPLIT_TIMEOUT: Duration = Duration::from_secs(600);
/// How long the partition may be without a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

impl Node {
    /// Halves a partition of this region by bytes, or by hash range if it has no items to divide. Returns its
    /// children, or a message for the operator.
    pub async fn split_partition(
        self: &Arc<Self>,
        id: PartitionId,
    ) -> Result<[PartitionId; 2], String> {
        self.feature_level().require(Feature::Splits).map_err(|error| error.to_string())?;
        let message = Bytes::from(encode(&ControlRequest::Split { partition: id.0 }));
        let deadline = rt::now() + LEADER_TIMEOUT;
        while rt::now() < deadline {
            let record =
                self.catalog().partition(id).cloned().ok_or("the partition does not exist")?;
            for voter in record.replicas.voters.iter().copied().filter(|voter| self.answers(*voter))
            {
                let answer = if voter == self.id() {
                    self.split_here(id).await?
                } else {
                    match self
                        .peers
                        .call(voter, Kind::Control, message.clone(), SPLIT_TIMEOUT)
                        .await
                    {
                        Ok(bytes) => decode(&bytes).map_err(|error| error.to_string())?,
                        Err(CallError::NotSent) => continue,
                        Err(CallError::Refused(why)) => return Err(why),
                        Err(CallError::Unknown) => {
                            return Err(format!(
                                "node {voter} did not respond, and may have split the partition"
                            ));
                        }
                    }
                };
                if let ControlAnswer::Split { children } = answer {
                    return Ok(children.map(PartitionId));
                }
            }
            rt::sleep(RETRY_INTERVAL).await;
        }
        Err("the partition has no leader".to_owned())
    }

    pub(crate) async fn split_here(
        self: &Arc<Self>,
        id: PartitionId,
    ) -> Result<ControlAnswer, String> {
        let hosted = self.hosting.wake(id).await.filter(|hosted| hosted.group.leading().is_some());
        let Some(hosted) = hosted else { return Ok(ControlAnswer::NotLeader { hint: None }) };
        if hosted.close().await.is_err() {
            return Ok(ControlAnswer::NotLeader { hint: None });
        }
        let splitter = Splitter::claim(self, &hosted).ok_or(IN_PROGRESS)?;
        // It runs to its end even if the caller is gone.
        let split = rt::spawn(async move { splitter.split(Cause::Manual).await });
        let children = split.await.map_err(|error| error.to_string())??;
        let children = children.ok_or(INDIVISIBLE)?;
        Ok(ControlAnswer::Split { children: children.map(|child| child.0) })
    }
}
