//! Responds to a process that asks to join the cluster. The other side is in `auto_join.rs`.
//!
//! # Invariants
//!
//! - A new id is added by the code of `node add`.
//! - A known id gets a new incarnation only while no other process responds under it, and only if every group keeps a
//!   majority without it. Otherwise the old data directory may be the only way to recover, and must stay usable.
//! - This node refuses the earlier incarnations before the new one learns that it was granted.
//!
//! Tested by `cluster_tests/membership/auto_join.rs` and `cluster_tests/membership/rejoin.rs`.

use crate::bootstrap::record;
use crate::control_groups::global_group::RECOVER;
use crate::nodes::membership::Membership;
use futures_util::future::join_all;
use meridian_base::{GroupId, NodeId};
use meridian_control::global::{Claim, GlobalState};
use meridian_control::region::PartitionRecord;
use meridian_placement::planner::confirm::confirms_voters;
use meridian_replica::errors::admin_result;
use meridian_replica::health::observe::{Scope, observe_region};
use meridian_replica::identity::incarnations;
use meridian_replica::identity::{Bootstrap, BootstrapNode};
use meridian_replica::messages::control::Admission;
use std::collections::BTreeSet;

impl Membership {
    /// Responds to `Join`. The error describes what the process must wait for.
    pub async fn handle_join(
        &self,
        node: NodeId,
        caller: &BootstrapNode,
        claim: Claim,
    ) -> Result<Admission, String> {
        let bootstrap = self
            .node
            .identity_file
            .bootstrap_record()
            .filter(|_| self.out_of_service_reason().is_none());
        let bootstrap =
            bootstrap.ok_or_else(|| format!("node {} is not in service", self.node.id()))?;
        let global = self.groups.confirmed_global().await?;
        self.check_region(&global, node, &caller.region)?;
        let Some(record) = global.nodes().get(&node) else {
            if self.node.identity_file.members().contains_key(&node.0) {
                return Err(format!("node {node} is an initial member that is not registered yet"));
            }
            return self.add_new(node, caller, &bootstrap).await;
        };
        let claim = match record.claim.filter(|granted| granted.process == claim.process) {
            // An earlier request of this process was interrupted.
            Some(Claim { incarnation: 0, .. }) => {
                return self.add_new(node, caller, &bootstrap).await;
            }
            Some(granted) => granted,
            None => {
                // A global group that replaced another may lack the last incarnation.
                let incarnation =
                    record.incarnation().max(self.node.peers.identity().latest_incarnation(node))
                        + 1;
                self.check_replaceable(node, caller, claim.process, bootstrap.cluster).await?;
                if claim.incarnation != incarnation {
                    return Ok(Admission::Vacant { incarnation });
                }
                let done =
                    self.node.control.global(&record::claim_command(node, caller, claim)).await;
                admin_result(done).map_err(|error| error.to_string())?;
                tracing::warn!(%node, incarnation, "a node is rejoining with an empty data directory");
                claim
            }
        };
        incarnations::follow(self.node.peers.identity(), &global)?;
        self.node.peers.identity().learn_incarnations([(node, claim.incarnation)])?;
        let invitation = Box::new(self.invitation(caller, &bootstrap, None));
        Ok(Admission::Granted { claim, invitation })
    }

    async fn add_new(
        &self,
        node: NodeId,
        caller: &BootstrapNode,
        bootstrap: &Bootstrap,
    ) -> Result<Admission, String> {
        self.add(node, caller, bootstrap).await.map_err(|error| error.to_string())?;
        tracing::info!(%node, "a node has joined");
        Ok(Admission::Added)
    }

    /// Fails unless this node can admit `node` to `region`.
    fn check_region(&self, global: &GlobalState, node: NodeId, region: &str) -> Result<(), String> {
        match global.nodes().get(&node) {
            Some(known) if known.state.is_removed() => Err(format!(
                "node {node} was removed, and its id cannot be used again: give this process a new node_id and an \
                 empty data directory"
            )),
            Some(known) if known.region != region => Err(format!(
                "node {node} belongs to region {}: correct `region` or `node_id`",
                known.region
            )),
            _ if region == self.node.options.region => Ok(()),
            _ if global.nodes_of(region).next().is_none() => Err(format!(
                "the cluster has no nodes in region {region}: run `meridian admin region add {region}`, or correct \
                 `region`"
            )),
            _ => Err(format!("no member of region {region} responds: {RECOVER}")),
        }
    }

    /// Fails unless `process`, which has an empty data directory, may replace the member `node`.
    async fn check_replaceable(
        &self,
        node: NodeId,
        caller: &BootstrapNode,
        process: u64,
        cluster: u64,
    ) -> Result<(), String> {
        if let Some(address) = self.guard.find_other_process(node, process).await {
            return Err(format!(
                "node {node} is already running at {address}: give this process a new node_id, or stop the other one"
            ));
        }
        let info = self.check_joining(node, caller, cluster).await.map_err(|e| e.to_string())?;
        if info.claimant != Some(process) {
            return Err(format!("another process responds at {}", caller.addresses.peer));
        }
        let Some(region) = self.node.confirmed_region_state().await else {
            return Err(format!("the group of region {} has no quorum: {RECOVER}", caller.region));
        };
        let peers =
            region.nodes().iter().filter(|(id, peer)| **id != node && peer.state.is_member());
        let responses = join_all(peers.map(|(id, _)| self.confirm_member(*id, cluster))).await;
        // Read after the responses, so that it shows any peer that has just rejoined as having lost its log.
        let global = self.groups.confirmed_global().await?;
        let has_log = |id: &NodeId| global.nodes().get(id).is_some_and(|one| one.state.is_member());
        let intact: BTreeSet<NodeId> = responses.into_iter().flatten().filter(has_log).collect();
        for partition in region.partitions().values() {
            let voters = &partition.replicas.voters;
            let has_majority = match voters.contains(&node) {
                false => true,
                true if region.is_strong(partition.id) => {
                    self.has_quorum_across_regions(partition).await
                }
                true => voters.iter().filter(|id| intact.contains(id)).count() * 2 > voters.len(),
            };
            if !has_majority {
                let group = self.node.describe_group(GroupId::Partition(partition.id));
                return Err(format!("{group} has no majority without node {node}: {RECOVER}"));
            }
        }
        Ok(())
    }

    /// Whether a strong partition has a quorum. Its record lists only this region's voters, so its leader is asked. A
    /// process with an empty data directory is part of no quorum.
    async fn has_quorum_across_regions(&self, partition: &PartitionRecord) -> bool {
        let group = GroupId::Partition(partition.id);
        let seen = observe_region(&self.node, &Scope::Some(vec![group])).await;
        let Some((_, observed)) = seen.groups.get(&group) else { return false };
        confirms_voters(&self.node, observed.leader, partition.id, &partition.replicas).await
    }

    /// Returns `peer` if it responds as a member of `cluster`. An open link does not prove that, because a process with
    /// an empty data directory also accepts links.
    async fn confirm_member(&self, peer: NodeId, cluster: u64) -> Option<NodeId> {
        if peer == self.node.id() {
            return Some(peer);
        }
        let address = self.node.peers.address(peer).filter(|_| self.node.is_alive(peer))?.addr;
        self.is_member_at(peer, &address, cluster).await.then_some(peer)
    }

    pub(super) async fn is_member_at(&self, peer: NodeId, address: &str, cluster: u64) -> bool {
        let own = self.node.bootstrap_node();
        let info =
            record::hello(&self.node.peers, address, self.node.id(), &own, Some(cluster)).await;
        info.is_ok_and(|info| info.node == peer.0 && info.founding.is_some())
    }
}
