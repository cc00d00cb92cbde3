//! Adding nodes.

use crate::bootstrap::record;
use crate::bootstrap::record::Heard;
use crate::discovery::members;
use crate::nodes::membership::Membership;
use bytes::Bytes;
use meridian_admin::backend::AdminError;
use meridian_admin::types::NodeAdded;
use meridian_base::NodeId;
use meridian_control::NodeState;
use meridian_control::feature_level::Feature;
use meridian_control::global::operations::Founder;
use meridian_control::global::{Claim, Refusal, RegionRecord};
use meridian_replica::errors::{refused, unavailable};
use meridian_replica::identity::{Bootstrap, BootstrapNode};
use meridian_replica::messages::control::{ControlAnswer, ControlRequest, decode, encode};
use meridian_runtime as rt;
use meridian_transport::{IDENTITIES, Kind};
use std::time::Duration;

/// How long a new node may take to answer.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Membership {
    /// Takes a node that has called into the cluster.
    pub async fn node_add(&self, id: u64) -> Result<NodeAdded, AdminError> {
        let called = self.callers.lock().expect("no holder panics").get(&id).cloned();
        // A node that joined by itself may never have called this one, or may have moved since.
        let record = self.control.global_state().nodes().get(&NodeId(id)).cloned();
        let record = record.filter(|known| !known.state.is_removed());
        let joined = record.as_ref().filter(|known| known.claim.is_some()).map(members::member);
        // A node stops calling once it is invited, so a repeated command may find only its record.
        let Some(founder) = joined.or(called).or(record.as_ref().map(members::member)) else {
            return Err(AdminError::NotFound(format!(
                "node {id} has not contacted this node: check that it is running, and that its \
                 seeds include this node's peer address. Its log shows whether it was refused, \
                 for example because of its version"
            )));
        };
        let founded = self.own_founding()?;
        if founder.region != self.options.region {
            return Err(AdminError::NotFound(format!(
                "node {id} belongs to region {}: send the request to a node of that region",
                founder.region
            )));
        }
        self.add(NodeId(id), &founder, &founded).await?;
        let mut states = self.control.watch_region();
        let has_joined = states.wait_for(|it| {
            it.nodes().get(&NodeId(id)).is_some_and(|it| it.state != NodeState::Joining)
        });
        // The node has accepted its invitation, and becomes Active by itself.
        drop(rt::timeout(CALL_TIMEOUT, has_joined).await);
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
        refused(self.control.region(&self.admission_command(node, founder).await).await)?;
        self.invite(founder, founded, None).await
    }

    /// Records a node in the global group. A process with an empty data directory never gets the id of a voter: it does
    /// not know the votes that the voter has cast.
    pub(crate) async fn register(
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
                "node {node} is already a member, and the process at {} has its id but an empty \
                 data directory: {advice}",
                caller.addresses.peer
            )))
        };
        // The first node of a region has no peer through which it could rejoin if it restarted before its invitation.
        let claims = !founds_region && self.feature_level().allows(Feature::AutoJoin);
        let command = match heard.claimant.filter(|_| claims) {
            Some(process) => record::claim_command(node, caller, Claim { process, incarnation: 0 }),
            None if heard.founding.is_none() && self.needs_its_data(node) => {
                return taken(format!(
                    "give that process a new node_id, and run `meridian admin node remove {node}` if the member is gone"
                ));
            }
            None => record::upsert_command(node, caller),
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
        self.has_vote(node) || self.peers.identity().latest_incarnation(node) > 0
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
        let heard = record::hello(&self.peers, addr, self.id(), &own, Some(cluster)).await;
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
                "the cluster stores identities, and the node at {addr} runs a release that does \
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
        founds_region: Option<Founder>,
    ) -> Bootstrap {
        let global = self.control.global_state();
        let staying = global.nodes().iter().filter(|(_, known)| !known.state.is_removed());
        let nodes = staying.map(|(id, known)| (id.0, members::member(known)));
        let mut region_voters = founded.region_voters.clone();
        region_voters.extend(founds_region.map(|it| (founder.region.clone(), vec![it.node])));
        let mut directories = founded.directories.clone();
        directories.extend(founds_region.and_then(|it| Some((it.node, it.directory?))));
        Bootstrap {
            nodes: nodes.collect(),
            region_voters,
            directories,
            joined: true,
            founds_region: founds_region.is_some(),
            feature_level: global.feature_level(),
            ..founded.clone()
        }
    }

    /// Notifies a node that it belongs to the cluster.
    pub(crate) async fn invite(
        &self,
        founder: &BootstrapNode,
        founded: &Bootstrap,
        founds_region: Option<Founder>,
    ) -> Result<(), AdminError> {
        let invitation = self.invitation(founder, founded, founds_region);
        let message = Bytes::from(encode(&ControlRequest::Found(Box::new(invitation))));
        let addr = &founder.addresses.peer;
        let answer = self.peers.call_addr(addr, Kind::Control, message, CALL_TIMEOUT).await;
        match answer.map(|bytes| decode(&bytes)) {
            Ok(Ok(ControlAnswer::Done)) => Ok(()),
            Ok(_) => Err(unavailable("the new node sent an unexpected response")),
            Err(error) => Err(unavailable(error)),
        }
    }

    pub(crate) fn own_founding(&self) -> Result<Bootstrap, AdminError> {
        self.identity_file
            .founding()
            .ok_or_else(|| AdminError::Refused("this node belongs to no cluster".into()))
    }
}
