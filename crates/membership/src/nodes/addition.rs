//! Adds nodes to the cluster.

use crate::bootstrap::record;
use crate::bootstrap::record::NodeInfo;
use crate::discovery::members;
use crate::nodes::membership::Membership;
use bytes::Bytes;
use meridian_admin::backend::AdminError;
use meridian_admin::types::NodeAdded;
use meridian_base::NodeId;
use meridian_control::NodeState;
use meridian_control::feature_level::FeatureLevel;
use meridian_control::global::operations::Founder;
use meridian_control::global::{Claim, Refusal};
use meridian_replica::errors::{admin_result, unavailable_error};
use meridian_replica::identity::{Bootstrap, BootstrapNode};
use meridian_replica::messages::control::{ControlRequest, ControlResponse, decode, encode};
use meridian_runtime as rt;
use meridian_transport::Kind;
use std::time::Duration;

/// How long a new node may take to respond.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Membership {
    /// Adds a node that has contacted this node to the cluster.
    pub async fn node_add(&self, id: u64) -> Result<NodeAdded, AdminError> {
        let called = self.callers.lock().expect("the lock is not poisoned").get(&id).cloned();
        // A node that joined by itself may never have called this one, or may have moved since.
        let record = self.node.control.global_state().nodes().get(&NodeId(id)).cloned();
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
        let bootstrap = self.bootstrap_record()?;
        if founder.region != self.node.options.region {
            return Err(AdminError::NotFound(format!(
                "node {id} belongs to region {}: send the request to a node of that region",
                founder.region
            )));
        }
        self.add(NodeId(id), &founder, &bootstrap).await?;
        let mut states = self.node.control.watch_region();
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
        bootstrap: &Bootstrap,
    ) -> Result<(), AdminError> {
        self.register(node, founder, bootstrap, false).await?;
        admin_result(self.node.control.region(&self.admission_command(node, founder).await).await)?;
        self.invite(founder, bootstrap, None).await
    }

    /// Records a node in the global group. A process with an empty data directory never gets the id of a voter: it does
    /// not know the votes that the voter has cast.
    pub(crate) async fn register(
        &self,
        node: NodeId,
        caller: &BootstrapNode,
        bootstrap: &Bootstrap,
        founds_region: bool,
    ) -> Result<(), AdminError> {
        // The invitation carries the level of the global state, which begins below the cluster's level.
        let level = bootstrap.feature_level.max(FeatureLevel::FLOOR);
        let deadline = rt::now() + CALL_TIMEOUT;
        while self.node.control.global_state().feature_level() < level {
            if rt::now() >= deadline {
                return Err(unavailable_error("the cluster is still starting: repeat the command"));
            }
            rt::sleep(POLL_INTERVAL).await;
        }
        let info = self.check_joining(node, caller, bootstrap.cluster).await?;
        let id_in_use = |advice: String| {
            Err(AdminError::Refused(format!(
                "node {node} is already a member, and the process at {} has its id but an empty \
                 data directory: {advice}",
                caller.addresses.peer
            )))
        };
        // The first node of a region has no peer through which it could rejoin if it restarted before its invitation.
        let command = match info.claimant.filter(|_| !founds_region) {
            Some(process) => record::claim_command(node, caller, Claim { process, incarnation: 0 }),
            None if info.founding.is_none() && self.needs_its_data(node) => {
                return id_in_use(format!(
                    "give that process a new node_id, and run `meridian admin node remove {node}` if the member is gone"
                ));
            }
            None => record::upsert_command(node, caller),
        };
        match self.node.control.global(&command).await {
            Ok(Err(Refusal::NodeTaken)) => id_in_use(
                "it has `auto_join` and rejoins by itself; its /health/ready shows what it waits for".to_owned(),
            ),
            done => admin_result(done).map(drop),
        }
    }

    /// Whether a node votes in a group, or has an incarnation that an empty data directory lacks.
    fn needs_its_data(&self, node: NodeId) -> bool {
        self.node.has_vote(node) || self.node.peers.identity().latest_incarnation(node) > 0
    }

    /// Refuses a node that must not be registered. Its version and its data may have changed since it called.
    pub(crate) async fn check_joining(
        &self,
        node: NodeId,
        caller: &BootstrapNode,
        cluster: u64,
    ) -> Result<NodeInfo, AdminError> {
        // The handshake itself refuses a version below the feature level.
        let addr = &caller.addresses.peer;
        let own = self.node.bootstrap_node();
        let info = record::hello(&self.node.peers, addr, self.node.id(), &own, Some(cluster)).await;
        let info = info.map_err(unavailable_error)?;
        if info.node != node.0 {
            return Err(unavailable_error(format!(
                "node {} responds at {addr}, not node {node}",
                info.node
            )));
        }
        Ok(info)
    }

    /// The bootstrap record for a node that joins. If it is to bootstrap its region's group, the record includes its id.
    pub(crate) fn invitation(
        &self,
        founder: &BootstrapNode,
        bootstrap: &Bootstrap,
        founds_region: Option<Founder>,
    ) -> Bootstrap {
        let global = self.node.control.global_state();
        let current = global.nodes().iter().filter(|(_, known)| !known.state.is_removed());
        let nodes = current.map(|(id, known)| (id.0, members::member(known)));
        let mut region_voters = bootstrap.region_voters.clone();
        region_voters.extend(founds_region.map(|it| (founder.region.clone(), vec![it.node])));
        let mut directories = bootstrap.directories.clone();
        directories.extend(founds_region.and_then(|it| Some((it.node, it.directory?))));
        Bootstrap {
            nodes: nodes.collect(),
            region_voters,
            directories,
            joined: true,
            founds_region: founds_region.is_some(),
            feature_level: global.feature_level(),
            ..bootstrap.clone()
        }
    }

    /// Notifies a node that it belongs to the cluster.
    pub(crate) async fn invite(
        &self,
        founder: &BootstrapNode,
        bootstrap: &Bootstrap,
        founds_region: Option<Founder>,
    ) -> Result<(), AdminError> {
        let invitation = self.invitation(founder, bootstrap, founds_region);
        let message = Bytes::from(encode(&ControlRequest::Found(Box::new(invitation))));
        let addr = &founder.addresses.peer;
        let response = self.node.peers.call_addr(addr, Kind::Control, message, CALL_TIMEOUT).await;
        match response.map(|bytes| decode(&bytes)) {
            Ok(Ok(ControlResponse::Done)) => Ok(()),
            Ok(_) => Err(unavailable_error("the new node sent an unexpected response")),
            Err(error) => Err(unavailable_error(error)),
        }
    }

    pub(crate) fn bootstrap_record(&self) -> Result<Bootstrap, AdminError> {
        self.node
            .identity_file
            .bootstrap_record()
            .ok_or_else(|| AdminError::Refused("this node belongs to no cluster".into()))
    }
}
