//! Adding and removing nodes.

use crate::membership::bootstrap::{self, Heard};
use crate::membership::members;
use crate::node::Node;
use bytes::Bytes;
use meridian_admin::backend::AdminError;
use meridian_admin::types::{self, NodeAdded, NodeChanged};
use meridian_base::{GroupId, NodeId};
use meridian_control::NodeState;
use meridian_control::feature_level::Feature;
use meridian_control::global::{Claim, Command as GlobalCommand, Refusal, RegionRecord};
use meridian_control::region::Command as RegionCommand;
use meridian_raft::{Group, rt};
use meridian_replica::errors::{refused, unavailable};
use meridian_replica::identity::{Bootstrap, BootstrapNode};
use meridian_replica::messages::control::{ControlAnswer, ControlRequest, decode, encode};
use meridian_transport::{IDENTITIES, Kind};
use std::time::Duration;

/// How long a new node may take to answer.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a node that is to be removed may take to give its replicas away.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(300);
/// Polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Node {
    /// Takes a node that has called into the cluster.
    pub(crate) async fn node_add(&self, id: u64) -> Result<NodeAdded, AdminError> {
        let called = self.callers.lock().expect("no holder panics").get(&id).cloned();
        // A node that joined by itself may never have called this one, or may have moved since.
        let record = self.control.global_state().nodes().get(&NodeId(id)).cloned();
        let joined = record.filter(|known| known.claim.is_some() && !known.state.is_removed());
        let Some(founder) = joined.as_ref().map(members::member).or(called) else {
            return Err(AdminError::NotFound(format!(
                "node {id} has not called this node: is it running, and is this node's peer \
                 address among its seeds? Its log shows whether it was refused, for example for its version"
            )));
        };
        let Some(founded) = self.identity_file.founding() else {
            return Err(AdminError::Refused("this node belongs to no cluster".into()));
        };
        if founder.region != self.options.region {
            return Err(AdminError::NotFound(format!(
                "node {id} is of region {}: ask a node of that region",
                founder.region
            )));
        }
        self.add(NodeId(id), &founder, &founded).await?;
        Ok(NodeAdded { node: id, region: founder.region, added: true })
    }

    /// Adds a node of this region to both control groups, and invites it.
    pub(crate) async fn add(
        &self,
        node: NodeId,
        founder: &BootstrapNode,
        founded: &Bootstrap,
    ) -> Result<(), AdminError> {
        self.register(node, founder, founded, false).await?;
        let (zone, addresses) = (founder.zone.clone(), founder.addresses.clone());
        refused(self.control.region(&RegionCommand::JoinNode { node, zone, addresses }).await)?;
        self.invite(founder, founded, None).await
    }

    /// Records a node in the global group. A process with an empty data directory never gets the id of a voter: it does
    /// not know the votes that the voter has cast.
    pub(super) async fn register(
        &self,
        node: NodeId,
        caller: &BootstrapNode,
        founded: &Bootstrap,
        founds_region: bool,
    ) -> Result<(), AdminError> {
        // Until a new cluster has reached its initial level, the node's claim would not be recorded.
        let deadline = rt::now() + CALL_TIMEOUT;
        while self.feature_level() < founded.feature_level {
            if rt::now() >= deadline {
                return Err(unavailable("the cluster is still starting: repeat the command"));
            }
            rt::sleep(POLL_INTERVAL).await;
        }
        let heard = self.check_joining(node, caller, founded.cluster).await?;
        let taken = |advice: String| {
            Err(AdminError::Refused(format!(
                "node {node} is a member already, and the process at {} has its id but an empty data directory: {advice}",
                caller.addresses.peer
            )))
        };
        // The first node of a region has no peer through which it could rejoin if it restarted before its invitation.
        let claims = !founds_region && self.feature_level().allows(Feature::AutoJoin);
        let command = match heard.claimant.filter(|_| claims) {
            Some(process) => {
                bootstrap::claim_command(node, caller, Claim { process, incarnation: 0 })
            }
            None if heard.founding.is_none() && self.needs_its_data(node) => {
                return taken(format!(
                    "give that process a new node_id, and run `meridian admin node remove {node}` if the member is gone"
                ));
            }
            None => bootstrap::upsert_command(node, caller),
        };
        match self.control.global(&command).await {
            Ok(Err(Refusal::NodeTaken)) => taken(
                "it has `auto_join` and rejoins by itself; its /health/ready shows what it waits for".to_owned(),
            ),
            done => refused(done).map(drop),
        }
    }

    /// Whether a node votes in a group, or has an incarnation that an empty data directory lacks.
    fn needs_its_data(&self, node: NodeId) -> bool {
        let state = self.control.region_state();
        state.partitions().values().any(|one| one.replicas.voters.contains(&node))
            || self.voted_group(node).is_some()
            || self.identity.latest_incarnation(node) > 0
    }

    /// Refuses a node that must not be registered. Its version and its data may have changed since it called.
    pub(crate) async fn check_joining(
        &self,
        node: NodeId,
        caller: &BootstrapNode,
        cluster: u64,
    ) -> Result<Heard, AdminError> {
        // The handshake itself refuses a version below the feature level.
        let (addr, own) = (&caller.addresses.peer, self.founder());
        let heard = bootstrap::hello(&self.peers, addr, self.id(), &own, Some(cluster)).await;
        let heard = heard.map_err(unavailable)?;
        if heard.node != node.0 {
            return Err(unavailable(format!(
                "node {} responds at {addr}, not node {node}",
                heard.node
            )));
        }
        let global = self.control.global_state();
        let is_rebuilt = |region: &RegionRecord| region.id.incarnation > 0;
        if global.regions().get(&caller.region).is_some_and(is_rebuilt) && !heard.rebuilds {
            return Err(AdminError::Refused(format!(
                "{} was rebuilt, and the node at {addr} runs a release that does not support \
                 rebuilt regions: upgrade it first",
                caller.region
            )));
        }
        if !global.identities().is_unused() && heard.protocol < IDENTITIES {
            return Err(AdminError::Refused(format!(
                "the cluster keeps identities, and the node at {addr} runs a release that does \
                 not support them: upgrade it first"
            )));
        }
        Ok(heard)
    }

    /// The bootstrap record for a node that joins. If it is to bootstrap its region's group, the record includes its id.
    pub(crate) fn invitation(
        &self,
        founder: &BootstrapNode,
        founded: &Bootstrap,
        founds_region: Option<u64>,
    ) -> Bootstrap {
        let global = self.control.global_state();
        let staying = global.nodes().iter().filter(|(_, known)| !known.state.is_removed());
        let nodes = staying.map(|(id, known)| (id.0, members::member(known)));
        let mut region_voters = founded.region_voters.clone();
        region_voters.extend(founds_region.map(|id| (founder.region.clone(), vec![id])));
        Bootstrap {
            nodes: nodes.collect(),
            region_voters,
            joined: true,
            founds_region: founds_region.is_some(),
            feature_level: global.feature_level(),
            ..founded.clone()
        }
    }

    /// Notifies a node that it belongs to the cluster.
    pub(super) async fn invite(
        &self,
        founder: &BootstrapNode,
        founded: &Bootstrap,
        founds_region: Option<u64>,
    ) -> Result<(), AdminError> {
        let invitation = self.invitation(founder, founded, founds_region);
        let message = Bytes::from(encode(&ControlRequest::Found(Box::new(invitation))));
        let addr = &founder.addresses.peer;
        let answer = self.peers.call_addr(addr, Kind::Control, message, CALL_TIMEOUT).await;
        match answer.map(|bytes| decode(&bytes)) {
            Ok(Ok(ControlAnswer::Done)) => Ok(()),
            Ok(_) => Err(unavailable("the new node gave an odd answer")),
            Err(error) => Err(unavailable(error)),
        }
    }

    /// Moves every replica off a node.
    pub(crate) async fn node_drain(&self, id: u64) -> Result<NodeChanged, AdminError> {
        let node = NodeId(id);
        self.must_be_here(node)?;
        refused(self.control.region(&RegionCommand::DrainNode { node }).await)?;
        refused(self.control.global(&GlobalCommand::DrainNode { node, drain: true }).await)?;
        Ok(NodeChanged { node: id, state: types::NodeState::Draining })
    }

    /// Forgets a node for good; one that lives gives its replicas away first, unless it is forced out.
    pub(crate) async fn node_remove(
        &self,
        id: u64,
        force: bool,
    ) -> Result<NodeChanged, AdminError> {
        let node = NodeId(id);
        self.must_be_here(node)?;
        if !force && self.answers(node) {
            self.empty(node).await?;
        }
        let command = RegionCommand::RemoveNode { node, replaced_by: None };
        refused(self.control.region(&command).await)?;
        let command = GlobalCommand::RemoveNode { node, replaced_by: None };
        refused(self.control.global(&command).await)?;
        Ok(NodeChanged { node: id, state: types::NodeState::Removed })
    }

    /// Drains a node and waits until it holds nothing; undoes that when it takes too long.
    async fn empty(&self, node: NodeId) -> Result<(), AdminError> {
        let state = self.control.region_state();
        let Some(known) = state.nodes().get(&node).map(|known| known.state) else { return Ok(()) };
        match known {
            NodeState::Active => {
                if let Err(error) = self.node_drain(node.0).await {
                    // Perhaps one group took it, and the other did not.
                    let _ = self.take_back(node).await;
                    return Err(error);
                }
            }
            // An interrupted drain may not have reached the global group.
            NodeState::Draining => {
                let command = GlobalCommand::DrainNode { node, drain: true };
                refused(self.control.global(&command).await)?;
            }
            NodeState::LostLog { .. } | NodeState::Removed { .. } => return Ok(()),
        }
        let deadline = rt::now() + DRAIN_TIMEOUT;
        while let Some(holds) = self.holds(node) {
            if rt::now() < deadline {
                rt::sleep(POLL_INTERVAL).await;
                continue;
            }
            let mut text = format!("node {node} still holds {holds}");
            if known == NodeState::Active {
                self.take_back(node).await?;
                text.push_str(", and takes part as before");
            }
            text.push_str(": drain it and wait, or remove it at once with --force");
            return Err(AdminError::Unavailable(text));
        }
        Ok(())
    }

    /// Has a node that was drained take part again.
    async fn take_back(&self, node: NodeId) -> Result<(), AdminError> {
        refused(self.control.region(&RegionCommand::ActivateNode { node }).await)?;
        refused(self.control.global(&GlobalCommand::DrainNode { node, drain: false }).await)?;
        Ok(())
    }

    /// What still needs a node, as far as this one knows.
    fn holds(&self, node: NodeId) -> Option<String> {
        let state = self.control.region_state();
        let held = state.partitions().values().filter(|p| p.replicas.holds(node)).count();
        if held > 0 {
            return Some(format!("replicas of {held} partitions"));
        }
        self.voted_group(node).map(|group| format!("a vote in the {group} group"))
    }

    /// A control group in which a node votes.
    fn voted_group(&self, node: NodeId) -> Option<GroupId> {
        let votes = |group: &Group| group.status().configs.iter().any(|c| c.contains(&node));
        let groups = [self.hosting.group(GroupId::Region), self.hosting.global()].into_iter();
        groups.flatten().find(votes).map(|group| group.id())
    }

    fn must_be_here(&self, node: NodeId) -> Result<(), AdminError> {
        if self.control.region_state().nodes().contains_key(&node) {
            return Ok(());
        }
        let global = self.control.global_state();
        Err(match global.nodes().get(&node) {
            Some(known) => AdminError::NotFound(format!(
                "node {node} is of region {}: ask a node of that region",
                known.region
            )),
            None => AdminError::NotFound(format!("there is no node {node}")),
        })
    }
}
