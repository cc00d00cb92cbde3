//! Completes, on the leader of the region group, the additions and removals of nodes, and copies their lifecycles to
//! the global group.
//!
//! # Invariants
//!
//! - Every change names the version of the lifecycle from which it was derived, so a cancelled removal stays cancelled.
//!
//! Tested by `cluster_tests/membership/lifecycle.rs` of `meridian-node`.

use crate::discovery::members;
use crate::nodes::membership::Membership;
use async_trait::async_trait;
use meridian_admin::backend::AdminError;
use meridian_base::{GroupId, NodeId};
use meridian_control::NodeState;
use meridian_control::node::{Intent, Lifecycle};
use meridian_control::region::Command;
use meridian_replica::errors::admin_result;
use meridian_replica::identity::BootstrapNode;
use meridian_replica::tasks::leader_tasks::NextTick;
use meridian_replica::tasks::region_tasks::RegionTask;
use std::sync::Arc;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(1);
/// How long the command that adds a node has to invite it, before the region's leader does so.
const INVITATION_GRACE_MS: u64 = 3_000;

pub struct Lifecycles {
    membership: Arc<Membership>,
}

impl Lifecycles {
    pub fn new(membership: Arc<Membership>) -> Self {
        Lifecycles { membership }
    }
}

#[async_trait]
impl RegionTask for Lifecycles {
    async fn tick(&mut self, _: u64) -> Result<NextTick, String> {
        let membership = &self.membership;
        if !membership.node.control.global_state().is_supported() {
            return Ok(Some(INTERVAL));
        }
        for (id, known) in membership.node.control.region_state().nodes() {
            let lifecycle = known.lifecycle();
            let is_overdue = membership.node.options.clock.now_ms().abs_diff(lifecycle.since_ms)
                > INVITATION_GRACE_MS;
            let result = match known.state {
                NodeState::Joining if is_overdue => membership.invite_again(*id).await,
                _ => membership.advance_lifecycle(*id, lifecycle).await.map(drop),
            };
            if let Err(error) = result {
                tracing::debug!(node = id.0, %error, "a node's membership change is not complete yet");
            }
        }
        Ok(Some(INTERVAL))
    }
}

impl Membership {
    /// The command that records a node in the region group. The initial members of a region are Active immediately, so
    /// that its first tables get all their replicas. A node with `auto_join` must first have accepted its invitation:
    /// if it restarts before that, it can rejoin only as a new incarnation, and only if no group depends on its vote.
    pub(crate) async fn admission_command(&self, node: NodeId, member: &BootstrapNode) -> Command {
        let global = self.node.control.global_state();
        let BootstrapNode { region, zone, addresses } = member.clone();
        let bootstrap = self.node.identity_file.bootstrap_record();
        let is_added =
            global.last_addition(&region).is_some_and(|it| it.nodes.contains_key(&node.0));
        let has_claim = global.nodes().get(&node).is_some_and(|known| known.claim.is_some());
        let is_invited = match bootstrap.as_ref().filter(|_| is_added && has_claim) {
            Some(bootstrap) => self.is_member_at(node, &addresses.peer, bootstrap.cluster).await,
            None => true,
        };
        let is_initial = bootstrap.is_some_and(|it| !it.joined && it.nodes.contains_key(&node.0))
            || is_added && is_invited
            || self.node.control_group_with_voter(node) == Some(GroupId::Region);
        if is_initial {
            return Command::JoinNode { node, zone, addresses };
        }
        Command::AddNode { node, zone, addresses, at_ms: self.node.options.clock.now_ms() }
    }

    /// A node with a claim requests its invitation by itself.
    async fn invite_again(&self, node: NodeId) -> Result<(), AdminError> {
        let global = self.node.control.global_state();
        let Some(known) = global.nodes().get(&node).filter(|it| it.claim.is_none()) else {
            return Ok(());
        };
        self.add(node, &members::member(known), &self.bootstrap_record()?).await
    }

    /// Returns the new lifecycle.
    pub async fn set_intent(
        &self,
        node: NodeId,
        seen: Lifecycle,
        intent: Intent,
    ) -> Result<Lifecycle, AdminError> {
        // A drain that began before the upgrade was finalized has no record yet.
        if seen.intent == intent && (seen.version > 0 || intent != Intent::Draining) {
            return Ok(seen);
        }
        let at_ms = self.node.options.clock.now_ms();
        admin_result(
            self.node
                .control
                .region(&Command::SetIntent { node, expected_version: seen.version, intent, at_ms })
                .await,
        )?;
        Ok(Lifecycle { intent, version: seen.version + 1, since_ms: at_ms })
    }

    /// Updates the global group's copy of a lifecycle, and completes the removal of a node that holds no replica or
    /// vote. Returns the new lifecycle.
    pub(crate) async fn advance_lifecycle(
        &self,
        node: NodeId,
        mut lifecycle: Lifecycle,
    ) -> Result<Lifecycle, AdminError> {
        loop {
            if let Some(copy) = self.node.control.global_state().lifecycle_step(node, lifecycle) {
                admin_result(self.node.control.global(&copy).await)?;
            }
            if lifecycle.intent != Intent::Removing
                || self.remaining_replicas_or_vote(node).is_some()
            {
                return Ok(lifecycle);
            }
            lifecycle = self.set_intent(node, lifecycle, Intent::Removed).await?;
        }
    }

    /// Describes the replicas or the vote that a node still holds, according to this node's state.
    pub fn remaining_replicas_or_vote(&self, node: NodeId) -> Option<String> {
        let state = self.node.control.region_state();
        let held = state.partitions().values().filter(|p| p.replicas.holds(node)).count();
        if held > 0 {
            return Some(format!("replicas of {held} partitions"));
        }
        self.node.control_group_with_voter(node).map(|group| format!("a vote in the {group} group"))
    }
}
