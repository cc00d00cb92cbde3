//! Handles requests from peers.

use crate::admin::health::region_health;
use crate::node::Node;
use async_trait::async_trait;
use bytes::Bytes;
use meridian_base::{GroupId, NodeId, PartitionId, TableId};
use meridian_control::region::Stage;
use meridian_control::table::TableStatus;
use meridian_delivery::kinesis_drain;
use meridian_membership::control_groups::global_group::GlobalGroupReport;
use meridian_membership::recovery::lost_log::control_floors;
use meridian_membership::recovery::lost_log::handle_rejoin;
use meridian_membership::upgrade;
use meridian_membership::upgrade::store_feature_level;
use meridian_placement::planner::confirm::has_voters;
use meridian_placement::planner::floor::last_applied;
use meridian_placement::planner::promotion::confirm_learner;
use meridian_placement::planner::steps::step_here;
use meridian_placement::planner::steps::step_response;
use meridian_raft::Group;
use meridian_raft::snapshot::Spool;
use meridian_replica::control::control_machine::check_command;
use meridian_replica::health::observe::{self, Scope};
use meridian_replica::messages::control::{ControlRequest, ControlResponse, decode, encode};
use meridian_replica::network::{HEARTBEATS, addressee, open_envelope};
use meridian_replica::options::DataDir;
use meridian_replica::rebuild::snapshots::send_snapshot;
use meridian_replication::receive::receive;
use meridian_runtime as rt;
use meridian_transport::{Chunks, Handler, Kind};
use std::sync::Arc;

/// Dispatches peer requests to the components of a node.
pub struct PeerHandler {
    pub node: Arc<Node>,
}

#[async_trait]
impl Handler for PeerHandler {
    async fn handle(&self, from: NodeId, kind: Kind, payload: Bytes) -> Result<Bytes, String> {
        match kind {
            Kind::Raft => {
                let (group, message) =
                    open_envelope(&payload).map_err(|error| error.to_string())?;
                if group == HEARTBEATS {
                    return self
                        .node
                        .context
                        .heartbeats
                        .handle(from, &message)
                        .map_err(|e| e.to_string());
                }
                let Some(hosted) = self.group_of_message(group).await else {
                    let error =
                        self.node.membership.groups.handle_foreign_global_group(from, group);
                    return Err(error.unwrap_or("no replica of the group on this node").into());
                };
                hosted.handle(&message).await.map_err(|e| e.to_string())
            }
            Kind::Item => self.node.context.items.serve(&payload).await.map_err(|e| e.to_string()),
            // These futures are boxed because they are large, and would otherwise be copied for every Raft message.
            Kind::Replicate => Box::pin(receive(&self.node.replication, &payload))
                .await
                .map_err(|error| error.to_string()),
            Kind::Control => {
                let request = decode(&payload).map_err(|e| e.to_string())?;
                let response = Box::pin(self.control_request(from, request)).await?;
                Ok(Bytes::from(encode(&response)))
            }
        }
    }

    fn task_group(&self, kind: Kind, payload: &Bytes) -> Option<rt::TaskGroup> {
        let group = (kind == Kind::Raft).then(|| addressee(payload))?.ok()?;
        Some(self.node.context.hosting.group(group)?.tasks().clone())
    }

    async fn receive(
        &self,
        from: NodeId,
        kind: Kind,
        header: Bytes,
        mut chunks: Chunks,
    ) -> Result<Bytes, String> {
        if kind != Kind::Raft {
            return Err(format!("this node does not accept transfers of {kind:?}"));
        }
        let (group, head) = open_envelope(&header).map_err(|error| error.to_string())?;
        let Some(hosted) = self.node.context.hosting.wake_group(group).await else {
            if let Some(error) =
                self.node.membership.groups.handle_foreign_global_group(from, group)
            {
                return Err(error.into());
            }
            return self.node.context.hosting.rebuilds.deliver(group, head, chunks).await;
        };
        let path = match &self.node.context.options.data {
            DataDir::Path(dir) => Some(dir.join(format!("snapshot-{}.part", rt::random()))),
            DataDir::Memory | DataDir::Simulated(_) => None,
        };
        let cipher =
            self.node.context.options.cipher.as_ref().map(|cipher| cipher.of_group(group.to_u64()));
        let mut spool = Spool::open(path, cipher).map_err(|e| e.to_string())?;
        while let Some(chunk) = chunks.next().await {
            spool.push(chunk.map_err(|e| e.to_string())?).map_err(|e| e.to_string())?;
        }
        let chunks = spool.into_chunks().map_err(|e| e.to_string())?;
        hosted.handle_snapshot(&head, chunks).await.map_err(|e| e.to_string())
    }
}

impl PeerHandler {
    /// Returns the local replica to which a Raft message is addressed, and waits for it if it is being created. A new
    /// group's first candidate requests votes as soon as its own replica is open. If the others refused, it would
    /// retry only after an election timeout.
    async fn group_of_message(&self, id: GroupId) -> Option<Group> {
        let open = self.node.context.hosting.wake_group(id).await;
        match id {
            GroupId::Partition(id) if open.is_none() && self.is_being_created(id) => {
                Some(self.node.context.hosting.await_partition(id).await?.group.clone())
            }
            _ => open,
        }
    }

    fn is_being_created(&self, id: PartitionId) -> bool {
        let catalog = self.node.context.catalog();
        let table = catalog.partition(id).and_then(|record| catalog.table_by_id(record.table));
        table.is_some_and(|table| table.status == TableStatus::Creating)
            || catalog.partition(id).is_some_and(|record| record.stage == Stage::Pending)
            || self.node.context.control.region_state().is_not_yet_created(id)
    }

    async fn control_request(
        &self,
        from: NodeId,
        request: ControlRequest,
    ) -> Result<ControlResponse, String> {
        match request {
            ControlRequest::Hello { node, founder, cluster } => {
                Ok(self.node.membership.handle_hello(node, founder, cluster))
            }
            ControlRequest::Found(founding) => self
                .node
                .membership
                .accept_bootstrap(&founding)
                .await
                .map(|()| ControlResponse::Done),
            ControlRequest::Propose { group, command } => self.propose_here(group, command).await,
            ControlRequest::Observe => Ok(observe::local_report(&self.node.context, &Scope::All)),
            ControlRequest::ObserveSome { groups } => {
                let groups = groups.into_iter().map(GroupId::from_u64).collect();
                Ok(observe::local_report(&self.node.context, &Scope::Some(groups)))
            }
            ControlRequest::ObserveAwake => {
                Ok(observe::local_report(&self.node.context, &Scope::Awake))
            }
            ControlRequest::ObserveShared => {
                Ok(observe::local_report(&self.node.context, &Scope::SharedWith(from)))
            }
            ControlRequest::Deliveries => Ok(ControlResponse::Deliveries(
                meridian_delivery::progress::node_progress(&self.node.context),
            )),
            ControlRequest::DeliveryMarks => Ok(ControlResponse::DeliveryMarks(
                meridian_delivery::reporter::local_delivery_marks(&self.node.replication).await,
            )),
            ControlRequest::KinesisProgress { table, destination } => {
                let node = &self.node.context;
                let rows = kinesis_drain::current_progress(node, TableId(table), destination);
                Ok(ControlResponse::Deliveries(rows.await))
            }
            ControlRequest::Split { partition } => self
                .node
                .splits
                .split_here(PartitionId(partition))
                .await
                .map_err(|error| error.to_string()),
            ControlRequest::SplitOutcome { partition } => {
                let outcome = self.node.splits.outcome_here(PartitionId(partition)).await;
                outcome.map(ControlResponse::SplitOutcome).map_err(|error| error.to_string())
            }
            ControlRequest::Step(step) => step_here(&self.node.context, from, step).await,
            ControlRequest::Steward { partition, region, order } => {
                let hosted = self
                    .node
                    .context
                    .hosting
                    .partition(PartitionId(partition))
                    .ok_or("no such group on this node")?;
                Ok(hosted.serve_steward(from, region, order).await)
            }
            ControlRequest::Comparison(request) => {
                let response =
                    meridian_comparison::serve::handle(&self.node.comparator, from, request).await;
                response.map(ControlResponse::Comparison)
            }
            ControlRequest::Regions(request) => self
                .node
                .replication
                .handle_regions_request(request)
                .await
                .map(ControlResponse::Regions)
                .map_err(|error| error.to_string()),
            ControlRequest::ConfirmLearner { partition } => {
                confirm_learner(&self.node.context, PartitionId(partition), self.node.context.id())
                    .await
                    .map_err(|error| error.to_string())?;
                Ok(ControlResponse::Done)
            }
            ControlRequest::LastApplied { group } => Ok(ControlResponse::LastApplied(
                last_applied(&self.node.context, GroupId::from_u64(group)),
            )),
            ControlRequest::SendSnapshot { group } => {
                send_snapshot(&self.node.context, from, group).await?;
                Ok(ControlResponse::Done)
            }
            ControlRequest::ConfirmVoters { group, voters } => {
                let is_confirmed =
                    has_voters(&self.node.context, from, GroupId::from_u64(group), &voters).await;
                Ok(if is_confirmed { ControlResponse::Done } else { ControlResponse::Unknown })
            }
            ControlRequest::Started { node, start, id, tag } => {
                let mark = meridian_transport::StartMark { counter: start, start: id };
                Ok(ControlResponse::Started(
                    self.node.membership.guard.record_peer_start(node, mark, tag).await,
                ))
            }
            ControlRequest::FindProcess { node } => Ok(ControlResponse::Process(
                self.node.membership.guard.find_process(NodeId(node)).await,
            )),
            ControlRequest::Sleep { groups } => Ok(ControlResponse::Asleep {
                groups: self.node.replicas.sleep_here(from, groups).await,
            }),
            ControlRequest::Wake { groups } => {
                groups.into_iter().for_each(|group| self.node.context.request_wake(group));
                Ok(ControlResponse::Done)
            }
            ControlRequest::GlobalGroup => {
                let GlobalGroupReport { group, revision, works, regions } =
                    self.node.membership.groups.global_group_report().await;
                Ok(ControlResponse::GlobalGroup { group, revision, works, regions })
            }
            ControlRequest::EnterGlobalGroup(group) => {
                let groups = Arc::clone(&self.node.membership.groups);
                // A separate task completes the change even if the caller disconnects.
                let entered = rt::spawn(async move { groups.enter_global_group(&group).await });
                entered.await.map_err(|error| error.to_string())??;
                Ok(ControlResponse::Done)
            }
            ControlRequest::Health(report) => {
                self.node.context.performance.record_peer(from, *report);
                Ok(ControlResponse::Done)
            }
            ControlRequest::RegionHealth => {
                Ok(ControlResponse::RegionHealth(region_health(&self.node).map(Box::new)))
            }
            ControlRequest::HasIdentityKey => {
                Ok(ControlResponse::HasIdentityKey(self.node.identities.has_identity_key()))
            }
            ControlRequest::Version => Ok(ControlResponse::Version(upgrade::own_version())),
            ControlRequest::StoreFeatureLevel(level) => {
                store_feature_level(&self.node.context, level).map(|()| ControlResponse::Done)
            }
            ControlRequest::Join { node, founder, claim } => self
                .node
                .membership
                .handle_join(NodeId(node), &founder, claim)
                .await
                .map(ControlResponse::Join),
            ControlRequest::Return { node, loss } => {
                if let Some(reason) = self.node.membership.out_of_service_reason() {
                    return Err(reason);
                }
                let waits_for = handle_rejoin(&self.node.context, node, loss).await?;
                Ok(ControlResponse::Return {
                    waits_for,
                    floors: control_floors(&self.node.context),
                })
            }
        }
    }

    async fn propose_here(&self, group: u64, command: Vec<u8>) -> Result<ControlResponse, String> {
        let group = self
            .node
            .context
            .hosting
            .group(GroupId::from_u64(group))
            .ok_or("no such group on this node")?;
        check_command(group.id(), &command).map_err(|error| error.to_string())?;
        match group.propose(Bytes::from(command)).await {
            Ok(done) => {
                Ok(ControlResponse::Proposed { index: done.index.0, answer: done.response })
            }
            Err(error) => step_response(Err(error)),
        }
    }
}
