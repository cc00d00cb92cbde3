//! Drains and removes nodes. A command records the intent and waits, while `nodes::lifecycle` completes it.
//!
//! Tested by `cluster_tests/membership/lifecycle.rs` of `meridian-node`.

use crate::nodes::membership::Membership;
use meridian_admin::backend::AdminError;
use meridian_admin::types::{self, NodeChanged};
use meridian_base::NodeId;
use meridian_control::NodeState;
use meridian_control::node::Intent;
use meridian_control::region::{Refusal, RegionNode};
use meridian_replica::errors::unavailable_error;
use meridian_replica::health::observe::planner_limits;
use meridian_runtime as rt;
use std::time::Duration;

/// How long a command waits for a node's replicas to move.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a command waits for a removed node to lose its votes.
const VOTE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a command waits for the region group to elect a leader.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

fn cancelled_error(node: NodeId) -> AdminError {
    AdminError::Refused(format!("the removal of node {node} was cancelled"))
}

impl Membership {
    /// Starts moving the replicas off a node.
    pub async fn node_drain(&self, id: u64) -> Result<NodeChanged, AdminError> {
        let node = NodeId(id);
        let known = self.confirmed_node(node).await?;
        match known.state {
            _ if known.lifecycle().intent == Intent::Removing => {
                return Err(AdminError::Refused(format!(
                    "node {id} is being removed: see `meridian admin operations`"
                )));
            }
            NodeState::LostLog { .. } => {
                return Err(AdminError::Refused(Refusal::NodeLostLog.to_string()));
            }
            NodeState::Joining => {
                return Err(AdminError::Refused(format!(
                    "node {id} has not joined yet: it can only be removed"
                )));
            }
            NodeState::Active | NodeState::Draining | NodeState::Removed { .. } => {
                self.change_intent(node, &known, Intent::Draining).await?
            }
        }
        Ok(NodeChanged {
            node: id,
            state: types::NodeState::Draining,
            warnings: Vec::from_iter(self.missing_spare_warning(node)),
        })
    }

    /// A warning about the effect of a drain, if too few other nodes can take the replicas.
    pub fn missing_spare_warning(&self, node: NodeId) -> Option<String> {
        let state = self.node.control.region_state();
        let others = state
            .nodes()
            .iter()
            .filter(|(id, it)| **id != node && it.state.takes_replicas())
            .count();
        (others < planner_limits(&self.node).replicas).then(|| {
            format!(
                "no other node can take the replicas of node {node}: it keeps them until a node is added, or until \
                 `node remove {node}`. `node drain {node} --cancel` ends the drain"
            )
        })
    }

    /// Cancels the drain or the removal of a node, so that it accepts replicas again.
    pub async fn cancel_drain(&self, node: NodeId) -> Result<(), AdminError> {
        self.change_intent(node, &self.confirmed_node(node).await?, Intent::Active).await
    }

    async fn change_intent(
        &self,
        node: NodeId,
        known: &RegionNode,
        intent: Intent,
    ) -> Result<(), AdminError> {
        let lifecycle = self.set_intent(node, known.lifecycle(), intent).await?;
        // If the global group has no quorum, its copy of the lifecycle is updated later.
        let _ = self.advance_lifecycle(node, lifecycle).await;
        Ok(())
    }

    /// Removes a node permanently. The replicas of a running node are moved first, unless `force` is set.
    pub async fn node_remove(&self, id: u64, force: bool) -> Result<NodeChanged, AdminError> {
        let node = NodeId(id);
        let known = self.confirmed_node(node).await?;
        let is_graceful = !force && matches!(known.state, NodeState::Active | NodeState::Draining);
        let drains = is_graceful && self.node.is_alive(node);
        if is_graceful && !drains {
            self.check_majorities_without(node)?;
        }
        let intent = if drains { Intent::Removing } else { Intent::Removed };
        self.await_removal(node, &known, intent).await?;
        let deadline = rt::now() + VOTE_TIMEOUT;
        while let Some(group) = self.node.group_where_removed_node_may_vote(node).await {
            if rt::now() >= deadline {
                return Err(unavailable_error(format!(
                    "node {node} is removed, but may still have a vote in the {group} group, which can lose its \
                     majority without it: keep the node running, see `meridian admin status`, and repeat the \
                     command to wait again"
                )));
            }
            rt::sleep(POLL_INTERVAL).await;
        }
        Ok(NodeChanged { node: id, state: types::NodeState::Removed, warnings: Vec::new() })
    }

    /// Refuses to remove a node that a partition needs for its majority. A group changes its voters only with a
    /// majority of the old ones, so it could never replace such a node.
    fn check_majorities_without(&self, node: NodeId) -> Result<(), AdminError> {
        let global = self.node.control.global_state();
        let state = self.node.control.region_state();
        let remains = |voter: &&NodeId| {
            **voter != node && state.nodes().get(*voter).is_some_and(|it| !it.state.is_removed())
        };
        for record in state.partitions().values() {
            let Some(table) = state.table_by_id(record.table) else { continue };
            // A strong partition has voters in other regions too, until it shrinks into this one.
            let is_local =
                table.strong_of(record.id).is_none_or(|it| it.phase.keeper() == Some(state.name()));
            let voters = &record.replicas.voters;
            let is_needed =
                voters.contains(&node) && voters.iter().filter(remains).count() * 2 <= voters.len();
            // One that has only two regions needs a voter in each.
            let is_last = voters.iter().filter(remains).count() == 0
                && global.needs_voters_of(table.id, state.name());
            if (is_local || is_last) && is_needed && !state.is_disposable(table) {
                return Err(AdminError::Refused(format!(
                    "node {node} does not respond, and partition {} of table {} has no majority in this region \
                     without it: start the node and repeat the command. If its data is lost, see \
                     docs/operations/damaged-data.md, or remove it regardless with --force",
                    record.id, table.name
                )));
            }
        }
        Ok(())
    }

    async fn await_removal(
        &self,
        node: NodeId,
        known: &RegionNode,
        intent: Intent,
    ) -> Result<(), AdminError> {
        let mut lifecycle = self.set_intent(node, known.lifecycle(), intent).await?;
        let deadline = rt::now() + DRAIN_TIMEOUT;
        let continues = |reason: String| {
            unavailable_error(format!(
                "{reason}; the removal continues, and `meridian admin operations` shows or cancels it"
            ))
        };
        loop {
            let obstacle = match self.advance_lifecycle(node, lifecycle).await {
                Ok(next) if next.intent == Intent::Removed => return Ok(()),
                Ok(next) if next.intent != Intent::Removing => return Err(cancelled_error(node)),
                Ok(_) => {
                    format!(
                        "node {node} still holds {}",
                        self.remaining_replicas_or_vote(node).unwrap_or_default()
                    )
                }
                Err(AdminError::Unavailable(reason)) => return Err(continues(reason)),
                // Usually the region's leader has just completed the removal.
                Err(refusal) => refusal.to_string(),
            };
            if rt::now() >= deadline {
                return Err(continues(obstacle));
            }
            rt::sleep(POLL_INTERVAL).await;
            let state = self.node.control.region_state();
            let current = state.nodes().get(&node).map(RegionNode::lifecycle);
            lifecycle = current.filter(|it| it.version > lifecycle.version).unwrap_or(lifecycle);
        }
    }

    /// The current record of a node of this region.
    async fn confirmed_node(&self, node: NodeId) -> Result<RegionNode, AdminError> {
        let global = self.node.control.global_state();
        if let Some(known) =
            global.nodes().get(&node).filter(|it| it.region != self.node.options.region)
        {
            let region = &known.region;
            return Err(AdminError::NotFound(format!(
                "node {node} belongs to region {region}: send the request to a node of that region"
            )));
        }
        let known = || {
            let record = self.node.control.region_state().nodes().get(&node).cloned();
            record.ok_or_else(|| AdminError::NotFound(format!("there is no node {node}")))
        };
        let deadline = rt::now() + ELECTION_TIMEOUT;
        while !known()?.state.is_removed() && self.node.confirmed_region_state().await.is_none() {
            if rt::now() >= deadline {
                return Err(unavailable_error("the region group has no reachable leader"));
            }
            rt::sleep(POLL_INTERVAL).await;
        }
        known()
    }
}
