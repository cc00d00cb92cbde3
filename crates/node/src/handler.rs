//! Handles requests from peers.

use crate::admin::health::region_health;
use crate::node::Node;
use async_trait::async_trait;
use bytes::Bytes;
use meridian_base::{GroupId, NodeId, PartitionId};
use meridian_control::region::Stage;
use meridian_control::table::TableStatus;
use meridian_membership::control_groups::global_group::Standing;
use meridian_membership::recovery::lost_log::answer_return;
use meridian_membership::recovery::lost_log::control_floors;
use meridian_membership::upgrade;
use meridian_membership::upgrade::store_feature_level;
use meridian_placement::planner::confirm::has_voters;
use meridian_placement::planner::floor::last_applied;
use meridian_placement::planner::promotion::confirm_learner;
use meridian_placement::planner::steps::step_answer;
use meridian_placement::planner::steps::step_here;
use meridian_raft::Group;
use meridian_raft::snapshot::Spool;
use meridian_replica::control::control_machine::check_command;
use meridian_replica::health::observe::{self, Scope};
use meridian_replica::messages::control::{ControlAnswer, ControlRequest, decode, encode};
use meridian_replica::network::{HEARTBEATS, addressee, open_envelope};
use meridian_replica::options::DataDir;
use meridian_replica::rebuild::snapshots::send_snapshot;
use meridian_replication::receive::receive;
use meridian_runtime as rt;
use meridian_transport::{Chunks, Handler, Kind};
use std::ops::Deref;
use std::sync::Arc;

/// Answers peers on behalf of a node.
pub struct PeerHandler(pub Arc<Node>);

impl Deref for PeerHandler {
    type Target = Node;

    fn deref(&self) -> &Node {
        &self.0
    }
}

#[async_trait]
impl Handler for PeerHandler {
    async fn handle(&self, from: NodeId, kind: Kind, payload: Bytes) -> Result<Bytes, String> {
        match kind {
            Kind::Raft => {
                let (group, message) = open_envelope(&payload)?;
                if group == HEARTBEATS {
                    return self.heartbeats.handle(from, &message).map_err(|e| e.to_string());
                }
                let Some(hosted) = self.group_of_message(group).await else {
                    let met = self.membership.groups.meet_global_group(from, group);
                    return Err(met.unwrap_or("no replica of the group on this node").into());
                };
                hosted.handle(&message).await
            }
            Kind::Item => self.items.serve(&payload).await,
            // Boxed: their futures are large, and each message of a group would copy them.
            Kind::Replicate => Box::pin(receive(&self.replication, &payload)).await,
            Kind::Control => {
                let request = decode(&payload).map_err(|e| e.to_string())?;
                let answer = Box::pin(self.control_request(from, request)).await?;
                Ok(Bytes::from(encode(&answer)))
            }
        }
    }

    fn task_group(&self, kind: Kind, payload: &Bytes) -> Option<rt::TaskGroup> {
        let group = (kind == Kind::Raft).then(|| addressee(payload))?.ok()?;
        Some(self.hosting.group(group)?.tasks().clone())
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
        let (group, head) = open_envelope(&header)?;
        let Some(hosted) = self.hosting.wake_group(group).await else {
            if let Some(met) = self.membership.groups.meet_global_group(from, group) {
                return Err(met.into());
            }
            return self.hosting.rebuilds.deliver(group, head, chunks).await;
        };
        let path = match &self.options.data {
            DataDir::Path(dir) => Some(dir.join(format!("snapshot-{}.part", rt::random()))),
            DataDir::Memory | DataDir::Simulated(_) => None,
        };
        let cipher = self.options.cipher.as_ref().map(|all| all.of_group(group.to_u64()));
        let mut spool = Spool::open(path, cipher).map_err(|e| e.to_string())?;
        while let Some(chunk) = chunks.next().await {
            spool.push(chunk.map_err(|e| e.to_string())?).map_err(|e| e.to_string())?;
        }
        let chunks = spool.into_chunks().map_err(|e| e.to_string())?;
        hosted.handle_snapshot(&head, chunks).await
    }
}

impl PeerHandler {
    /// The replica here that another member speaks to. The first leader of a new group asks for votes as soon as it
    /// has opened its own; refused by the others, it would ask again only after an election timeout.
    async fn group_of_message(&self, id: GroupId) -> Option<Group> {
        let open = self.hosting.wake_group(id).await;
        match id {
            GroupId::Partition(id) if open.is_none() && self.is_being_made(id) => {
                Some(self.hosting.await_partition(id).await?.group.clone())
            }
            _ => open,
        }
    }

    fn is_being_made(&self, id: PartitionId) -> bool {
        let catalog = self.catalog();
        let table = catalog.partition(id).and_then(|record| catalog.table_by_id(record.table));
        table.is_some_and(|table| table.status == TableStatus::Creating)
            || catalog.partition(id).is_some_and(|record| record.stage == Stage::Pending)
            || self.control.region_state().is_to_come(id)
    }

    async fn control_request(
        &self,
        from: NodeId,
        request: ControlRequest,
    ) -> Result<ControlAnswer, String> {
        match request {
            ControlRequest::Hello { node, founder, cluster } => {
                Ok(self.membership.answer_hello(node, founder, cluster))
            }
            ControlRequest::Found(founding) => {
                self.membership.accept_bootstrap(&founding).await.map(|()| ControlAnswer::Done)
            }
            ControlRequest::Propose { group, command } => self.propose_here(group, command).await,
            ControlRequest::Observe => Ok(observe::observed_here(self, &Scope::All)),
            ControlRequest::ObserveSome { groups } => {
                let groups = groups.into_iter().map(GroupId::from_u64).collect();
                Ok(observe::observed_here(self, &Scope::Some(groups)))
            }
            ControlRequest::ObserveAwake => Ok(observe::observed_here(self, &Scope::Awake)),
            ControlRequest::ObserveShared => {
                Ok(observe::observed_here(self, &Scope::SharedWith(from)))
            }
            ControlRequest::Deliveries => {
                Ok(ControlAnswer::Deliveries(meridian_delivery::progress::of_node(self)))
            }
            ControlRequest::DeliveryMarks => Ok(ControlAnswer::DeliveryMarks(
                meridian_delivery::reporter::marks(&self.replication).await,
            )),
            ControlRequest::Split { partition } => {
                self.splits.split_here(PartitionId(partition)).await
            }
            ControlRequest::Step(step) => step_here(self, from, step).await,
            ControlRequest::Steward { partition, region, order } => {
                let hosted = self
                    .hosting
                    .partition(PartitionId(partition))
                    .ok_or("no such group on this node")?;
                Ok(hosted.serve_steward(from, region, order).await)
            }
            ControlRequest::Comparison(request) => {
                let response =
                    meridian_comparison::serve::handle(&self.comparator, from, request).await;
                response.map(ControlAnswer::Comparison)
            }
            ControlRequest::Regions(request) => {
                self.replication.answer_regions(request).await.map(ControlAnswer::Regions)
            }
            ControlRequest::ConfirmLearner { partition } => {
                confirm_learner(self, PartitionId(partition), self.id()).await?;
                Ok(ControlAnswer::Done)
            }
            ControlRequest::LastApplied { group } => {
                Ok(ControlAnswer::LastApplied(last_applied(self, GroupId::from_u64(group))))
            }
            ControlRequest::SendSnapshot { group } => {
                send_snapshot(self, from, group).await?;
                Ok(ControlAnswer::Done)
            }
            ControlRequest::ConfirmVoters { group, voters } => {
                let is_confirmed = has_voters(self, from, GroupId::from_u64(group), &voters).await;
                Ok(if is_confirmed { ControlAnswer::Done } else { ControlAnswer::Unknown })
            }
            ControlRequest::Started { node, start, id, tag } => {
                let mark = meridian_transport::StartMark { counter: start, start: id };
                Ok(ControlAnswer::Started(self.membership.guard.remember(node, mark, tag).await))
            }
            ControlRequest::FindProcess { node } => {
                Ok(ControlAnswer::Process(self.membership.guard.find_process(NodeId(node)).await))
            }
            ControlRequest::Sleep { groups } => {
                Ok(ControlAnswer::Asleep { groups: self.replicas.sleep_here(from, groups).await })
            }
            ControlRequest::Wake { groups } => {
                groups.into_iter().for_each(|group| self.want(group));
                Ok(ControlAnswer::Done)
            }
            ControlRequest::GlobalGroup => {
                let Standing { group, revision, works } =
                    self.membership.groups.global_standing().await;
                Ok(ControlAnswer::GlobalGroup { group, revision, works })
            }
            ControlRequest::EnterGlobalGroup(group) => {
                let groups = Arc::clone(&self.membership.groups);
                // It is done to the end, also when who asks for it is gone.
                let entered = rt::spawn(async move { groups.enter_global_group(&group).await });
                entered.await.map_err(|error| error.to_string())??;
                Ok(ControlAnswer::Done)
            }
            ControlRequest::Health(report) => {
                self.performance.record_peer(from, *report);
                Ok(ControlAnswer::Done)
            }
            ControlRequest::RegionHealth => {
                Ok(ControlAnswer::RegionHealth(region_health(self).map(Box::new)))
            }
            ControlRequest::HasIdentityKey => {
                Ok(ControlAnswer::HasIdentityKey(self.identities.has_identity_key()))
            }
            ControlRequest::Version => Ok(ControlAnswer::Version(upgrade::own_version())),
            ControlRequest::StoreFeatureLevel(level) => {
                store_feature_level(self, level).map(|()| ControlAnswer::Done)
            }
            ControlRequest::Join { node, founder, claim } => self
                .membership
                .answer_join(NodeId(node), &founder, claim)
                .await
                .map(ControlAnswer::Join),
            ControlRequest::Return { node, loss } => {
                if let Some(why) = self.membership.out_of_service() {
                    return Err(why);
                }
                let waits_for = answer_return(self, node, loss).await?;
                Ok(ControlAnswer::Return { waits_for, floors: control_floors(self) })
            }
        }
    }

    async fn propose_here(&self, group: u64, command: Vec<u8>) -> Result<ControlAnswer, String> {
        let group =
            self.hosting.group(GroupId::from_u64(group)).ok_or("no such group on this node")?;
        check_command(group.id(), &command).map_err(|error| error.to_string())?;
        match group.propose(Bytes::from(command)).await {
            Ok(done) => Ok(ControlAnswer::Proposed { index: done.index.0, answer: done.answer }),
            Err(error) => step_answer(Err(error)),
        }
    }
}
