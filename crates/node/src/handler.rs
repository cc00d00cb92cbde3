//! Handles requests from peers.

use crate::membership::global_group::Standing;
use crate::membership::{addresses, feature_level};
use crate::node::Node;
use async_trait::async_trait;
use bytes::Bytes;
use meridian_base::{GroupId, NodeId, PartitionId};
use meridian_control::region::Stage;
use meridian_control::table::TableStatus;
use meridian_raft::snapshot::Spool;
use meridian_raft::{Group, ProposeError};
use meridian_replica::control::control_machine::check_command;
use meridian_replica::health::observe::{self, Scope};
use meridian_replica::messages::control::{
    ControlAnswer, ControlRequest, GroupChange, GroupStep, decode, encode,
};
use meridian_replica::network::{HEARTBEATS, open_envelope};
use meridian_replica::options::DataDir;
use meridian_replication::receive::receive;
use meridian_runtime as rt;
use meridian_transport::{Chunks, Handler, Kind};
use std::sync::Arc;

/// Answers peers on behalf of a node.
pub struct PeerHandler(pub Arc<Node>);

#[async_trait]
impl Handler for PeerHandler {
    async fn handle(&self, from: NodeId, kind: Kind, payload: Bytes) -> Result<Bytes, String> {
        match kind {
            Kind::Raft => {
                let (group, message) = open_envelope(&payload)?;
                if group == HEARTBEATS {
                    return self.0.heartbeats.handle(from, &message).map_err(|e| e.to_string());
                }
                let Some(hosted) = self.0.group_of_message(group).await else {
                    let met = self.0.meet_global_group(from, group);
                    return Err(met.unwrap_or("no replica of the group on this node").into());
                };
                hosted.handle(&message).await
            }
            Kind::Item => self.0.items.serve(&payload).await,
            // Boxed: their futures are large, and each message of a group would copy them.
            Kind::Replicate => Box::pin(receive(&self.0.replication, &payload)).await,
            Kind::Control => {
                let request = decode(&payload).map_err(|e| e.to_string())?;
                let answer = Box::pin(self.0.control_request(from, request)).await?;
                Ok(Bytes::from(encode(&answer)))
            }
        }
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
        let Some(hosted) = self.0.hosting.wake_group(group).await else {
            if let Some(met) = self.0.meet_global_group(from, group) {
                return Err(met.into());
            }
            return self.0.rebuilds.deliver(group, head, chunks).await;
        };
        let path = match &self.0.options.data {
            DataDir::Path(dir) => Some(dir.join(format!("snapshot-{}.part", rt::random()))),
            DataDir::Memory | DataDir::Simulated(_) => None,
        };
        let cipher = self.0.options.cipher.as_ref().map(|all| all.of_group(group.to_u64()));
        let mut spool = Spool::open(path, cipher).map_err(|e| e.to_string())?;
        while let Some(chunk) = chunks.next().await {
            spool.push(chunk.map_err(|e| e.to_string())?).map_err(|e| e.to_string())?;
        }
        let chunks = spool.into_chunks().map_err(|e| e.to_string())?;
        hosted.handle_snapshot(&head, chunks).await
    }
}

fn step_answer(done: Result<(), ProposeError>) -> Result<ControlAnswer, String> {
    match done {
        Ok(()) => Ok(ControlAnswer::Done),
        Err(ProposeError::NotLeader { hint }) => {
            Ok(ControlAnswer::NotLeader { hint: hint.map(|n| n.0) })
        }
        Err(ProposeError::Unknown) => Ok(ControlAnswer::Unknown),
        Err(ProposeError::Members(why)) => Err(why),
    }
}

impl Node {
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
        self: &Arc<Self>,
        from: NodeId,
        request: ControlRequest,
    ) -> Result<ControlAnswer, String> {
        match request {
            ControlRequest::Hello { node, founder, cluster } => {
                addresses::hear(self, cluster, [(node, founder.addresses.peer.clone())]);
                let founding = self.identity_file.founding();
                let mut callers = self.callers.lock().expect("no holder panics");
                let is_founder = founding.as_ref().is_some_and(|f| f.nodes.contains_key(&node));
                if cluster.is_none() && !is_founder {
                    callers.insert(node, founder);
                }
                let is_claimant = self.options.auto_join && founding.is_none();
                let claimant = is_claimant.then(|| self.starts.tag());
                Ok(ControlAnswer::Hello {
                    node: self.id().0,
                    founder: self.founder(),
                    founding: founding.map(Box::new),
                    callers: callers.clone(),
                    moved: addresses::moved(self),
                    rebuilds: true,
                    members: self.identity_file.members(),
                    directory: Some(self.starts.directory()),
                    claimant,
                    expected_by: self.expected_by(),
                })
            }
            ControlRequest::Found(founding) => {
                // `node add` and `auto_join` may both invite the node.
                let idle = if founding.joined {
                    Ok(self.is_init_unfinished.lock().await)
                } else {
                    self.is_init_unfinished.try_lock()
                };
                let _idle = idle.map_err(|_| "another `cluster init` is running on this node")?;
                let directory =
                    founding.directories.get(&self.id().0).filter(|_| founding.founds_region);
                if directory.is_some_and(|it| *it != self.starts.directory())
                    && self.identity_file.founding().is_none()
                {
                    return Err(
                        "another data directory was chosen to bootstrap the region".to_owned()
                    );
                }
                self.found(&founding).await?;
                Ok(ControlAnswer::Done)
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
                Ok(ControlAnswer::Deliveries(crate::delivery::progress::of_node(self)))
            }
            ControlRequest::DeliveryMarks => Ok(ControlAnswer::DeliveryMarks(
                crate::delivery::reporter::marks(&self.replication).await,
            )),
            ControlRequest::Split { partition } => self.split_here(PartitionId(partition)).await,
            ControlRequest::Step(step) => self.step_here(from, step).await,
            ControlRequest::Steward { partition, region, order } => {
                let hosted = self
                    .hosting
                    .partition(PartitionId(partition))
                    .ok_or("no such group on this node")?;
                Ok(hosted.serve_steward(from, region, order).await)
            }
            ControlRequest::Comparison(request) => {
                let response = crate::comparison::serve::handle(self, from, request).await;
                response.map(ControlAnswer::Comparison)
            }
            ControlRequest::Regions(request) => {
                self.replication.answer_regions(request).await.map(ControlAnswer::Regions)
            }
            ControlRequest::ConfirmLearner { partition } => {
                self.confirm_learner(PartitionId(partition), self.id()).await?;
                Ok(ControlAnswer::Done)
            }
            ControlRequest::LastApplied { group } => {
                Ok(ControlAnswer::LastApplied(self.last_applied(GroupId::from_u64(group))))
            }
            ControlRequest::SendSnapshot { group } => {
                self.send_snapshot(from, group).await?;
                Ok(ControlAnswer::Done)
            }
            ControlRequest::ConfirmVoters { group, voters } => {
                let is_confirmed = self.has_voters(from, GroupId::from_u64(group), &voters).await;
                Ok(if is_confirmed { ControlAnswer::Done } else { ControlAnswer::Unknown })
            }
            ControlRequest::Started { node, start, id, tag } => {
                let mark = meridian_transport::StartMark { counter: start, start: id };
                Ok(ControlAnswer::Started(self.remember(node, mark, tag).await))
            }
            ControlRequest::FindProcess { node } => {
                Ok(ControlAnswer::Process(self.find_process(NodeId(node)).await))
            }
            ControlRequest::Sleep { groups } => {
                Ok(ControlAnswer::Asleep { groups: self.sleep_here(from, groups).await })
            }
            ControlRequest::Wake { groups } => {
                groups.into_iter().for_each(|group| self.want(group));
                Ok(ControlAnswer::Done)
            }
            ControlRequest::GlobalGroup => {
                let Standing { group, revision, works } = self.global_standing().await;
                Ok(ControlAnswer::GlobalGroup { group, revision, works })
            }
            ControlRequest::EnterGlobalGroup(group) => {
                let node = Arc::clone(self);
                // It is done to the end, also when who asks for it is gone.
                let entered = rt::spawn(async move { node.enter_global_group(&group).await });
                entered.await.map_err(|error| error.to_string())??;
                Ok(ControlAnswer::Done)
            }
            ControlRequest::Health(report) => {
                self.performance.record_peer(from, *report);
                Ok(ControlAnswer::Done)
            }
            ControlRequest::RegionHealth => {
                Ok(ControlAnswer::RegionHealth(self.region_health().map(Box::new)))
            }
            ControlRequest::Version => Ok(ControlAnswer::Version(feature_level::own_version())),
            ControlRequest::StoreFeatureLevel(level) => {
                self.store_feature_level(level).map(|()| ControlAnswer::Done)
            }
            ControlRequest::Join { node, founder, claim } => {
                self.answer_join(NodeId(node), &founder, claim).await.map(ControlAnswer::Join)
            }
            ControlRequest::Return { node, loss } => {
                let waits_for = self.answer_return(node, loss).await?;
                Ok(ControlAnswer::Return { waits_for, floors: self.control_floors() })
            }
        }
    }

    /// Has a group that sleeps here opened, by its sent form.
    pub(crate) fn want(&self, group: u64) {
        if let GroupId::Partition(id) = GroupId::from_u64(group) {
            self.hosting.want(id, true);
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

    /// Carries out a change of a group that this node leads.
    pub(crate) async fn step_here(
        &self,
        from: NodeId,
        step: GroupStep,
    ) -> Result<ControlAnswer, String> {
        rt::intercept(rt::Point::Step(&step)).await;
        let group = self.hosting.wake_group(GroupId::from_u64(step.group)).await;
        let group = group.ok_or("no such group on this node")?;
        // A leader that has removed itself leads for another moment, in which openraft must get no further change.
        let status = group.status();
        let is_member = status.voters.contains(&self.id()) || status.learners.contains(&self.id());
        if !is_member && !matches!(step.change, GroupChange::Transfer(_)) {
            return Ok(ControlAnswer::NotLeader { hint: None });
        }
        if let GroupId::Partition(id) = group.id()
            && id.is_cluster_wide()
            && !matches!(step.change, GroupChange::Transfer(_))
        {
            return step_answer(self.change_region_members((id, &group), from, &step).await);
        }
        let done = match step.change.clone() {
            GroupChange::AddLearner(node) => group.add_learner(NodeId(node)).await,
            GroupChange::ChangeVoters(voters, retain) => {
                let voters = voters.into_iter().map(NodeId).collect();
                match group.id() {
                    GroupId::Partition(id) => {
                        let update = |before: &_| step.check_voters(before).map(|()| voters);
                        self.change_partition_voters((id, &group), update).await
                    }
                    GroupId::Region | GroupId::Global(_) => {
                        group
                            .change_voters_if(&|before| step.check_voters(before), &voters, retain)
                            .await
                    }
                }
            }
            GroupChange::RemoveLearner(node) => group.remove_learner(NodeId(node)).await,
            GroupChange::Transfer(to) => {
                if group.leading().is_none() {
                    return Ok(ControlAnswer::NotLeader { hint: group.leader().map(|n| n.0) });
                }
                return group.hand_over(NodeId(to)).await.map(|()| ControlAnswer::Done);
            }
        };
        step_answer(done)
    }
}
