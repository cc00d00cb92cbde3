//! The requests, called orders, that a region's consumers of a strong partition send to its leader.
//!
//! The leader appoints one voter in each region as its *steward*, which runs the region's indexes, stream and archive
//! from its own replica.
//!
//! # Invariants
//!
//! - A leader accepts a region's orders from one node at a time, so a replaced steward fails as a deposed leader does.
//! - When an order returns, the local replica has applied it.
//!
//! Tested by `cluster_tests/strong` of `meridian-node`.

use crate::messages::control::{
    ControlRequest, ControlResponse, StewardOrder, StewardResponse, decode, encode,
};
use crate::partitions::hosting::HostedPartition;
use crate::partitions::pipeline::{InternalRequest, Work};
use crate::partitions::strong::TIMEOUT;
use crate::refused::Refused;
use bytes::Bytes;
use meridian_base::codec::Reader;
use meridian_base::{LogIndex, NodeId, Position, boxed};
use meridian_partition::{CheckpointEntry, ClosedCommitTime, Consumer};
use meridian_transport::Kind;

impl StewardOrder {
    /// The form in which an internal request about a consumer is sent to the leader; `None` for requests that only the
    /// leader makes.
    pub(crate) fn of(order: &InternalRequest) -> Option<StewardOrder> {
        match order {
            InternalRequest::StartConsumer(consumer) => {
                Some(StewardOrder::Start(consumer.encode()))
            }
            InternalRequest::Cursor(consumer, at) => {
                Some(StewardOrder::Cursor(consumer.encode(), at.0))
            }
            InternalRequest::DropConsumer(consumer) => Some(StewardOrder::Drop(consumer.encode())),
            InternalRequest::Checkpoint(entry) => {
                let mut bytes = Vec::new();
                entry.encode(&mut bytes);
                Some(StewardOrder::Checkpoint(bytes))
            }
            InternalRequest::LogCommitTime => Some(StewardOrder::LogCommitTime),
            _ => None,
        }
    }
}

impl StewardResponse {
    pub(crate) fn closed(&self) -> Result<ClosedCommitTime, Refused> {
        let (commit_ms, position) = self.closed.ok_or(Refused::Retry)?;
        Ok(ClosedCommitTime { commit_ms, position: Position(position) })
    }
}

impl HostedPartition {
    /// Sends an order as this region's steward. `Refused::WrongPartition` means that another node is the steward.
    pub async fn send_as_steward(&self, order: StewardOrder) -> Result<StewardResponse, Refused> {
        let strong = self.strong.as_ref().ok_or(Refused::Retry)?;
        let leader = strong.live_leader().ok_or(Refused::NotLeader { hint: None })?;
        let partition = self.spec.partition.0;
        let region = self.spec.region.number;
        let sent = async {
            let response = if leader == strong.node {
                self.serve_steward(leader, region, order).await
            } else {
                let message =
                    Bytes::from(encode(&ControlRequest::Steward { partition, region, order }));
                let timeout = TIMEOUT + 2 * strong.round_trip;
                decode(&strong.peers.call(leader, Kind::Control, message, timeout).await.ok()?)
                    .ok()?
            };
            match response {
                ControlResponse::Steward(Some(response)) => self
                    .group
                    .await_applied(LogIndex(response.applied))
                    .await
                    .then_some(Ok(response)),
                ControlResponse::Steward(None) => Some(Err(Refused::WrongPartition)),
                _ => None,
            }
        };
        strong
            .run_unless(|| !strong.is_responsive(leader), sent)
            .await
            .flatten()
            .unwrap_or(Err(Refused::Unknown))
    }

    /// Carries out the order of a region's steward, if this replica leads.
    #[boxed]
    pub async fn serve_steward(
        &self,
        from: NodeId,
        region: u16,
        order: StewardOrder,
    ) -> ControlResponse {
        let Some(strong) = self.strong.as_ref().filter(|_| self.group.leader_term().is_some())
        else {
            return ControlResponse::NotLeader { hint: None };
        };
        let appoints = || strong.caught_up_voters().contains(&from) && strong.appoint(region, from);
        if order != StewardOrder::LogCommitTime && !appoints() {
            return ControlResponse::Steward(None);
        }
        let mut response = StewardResponse { applied: 0, is_changed: false, closed: None };
        let order = match order {
            StewardOrder::Claim => Ok(None),
            StewardOrder::Start(name) => {
                Consumer::decode(&name).map(|it| Some(InternalRequest::StartConsumer(it)))
            }
            StewardOrder::Cursor(name, at) => {
                Consumer::decode(&name).map(|it| Some(InternalRequest::Cursor(it, Position(at))))
            }
            StewardOrder::Drop(name) => {
                Consumer::decode(&name).map(|it| Some(InternalRequest::DropConsumer(it)))
            }
            StewardOrder::Checkpoint(bytes) => CheckpointEntry::decode(&mut Reader::new(&bytes))
                .map(|it| Some(InternalRequest::Checkpoint(it))),
            StewardOrder::LogCommitTime => Ok(Some(InternalRequest::LogCommitTime)),
            StewardOrder::CloseCommitTime => {
                let Ok(closed) = self.ask(Work::CloseCommits).await else {
                    return ControlResponse::Unknown;
                };
                response.closed = Some((closed.commit_ms, closed.position.0));
                Ok(None)
            }
        };
        let Ok(order) = order else { return ControlResponse::Unknown };
        if let Some(order) = order {
            let Ok(is_changed) = self.execute_internal_as_leader(order).await else {
                return ControlResponse::Unknown;
            };
            response.is_changed = is_changed;
        }
        response.applied = self.replica.header().applied.map_or(0, |at| at.index.0);
        ControlResponse::Steward(Some(response))
    }
}
