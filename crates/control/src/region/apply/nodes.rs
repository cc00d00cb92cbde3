//! Applies committed commands to the region's state: nodes, and the placement of partitions on them.
//!
//! # Invariants
//!
//! - New replicas are placed only on nodes that accept them. A partition's existing replicas may
//!   stay.
//! - A removed node stays in the state, so that its id is never mistaken for that of a new node.
//!
//! Tested by `region/tests.rs`.

use crate::node::{Intent, Lifecycle, NodeAddresses, NodeState};
use crate::region::command::{CommandResult, Done, Refusal};
use crate::region::{RegionNode, RegionState, Replicas};
use meridian_base::{NodeId, PartitionId};
use std::collections::BTreeSet;

impl RegionState {
    pub(crate) fn raise_floor(
        &mut self,
        id: PartitionId,
        term: u64,
        log_index: u64,
    ) -> CommandResult {
        let partition = self.partitions.get_mut(&id).ok_or(Refusal::PartitionNotFound)?;
        partition.floor = partition.floor.max(Some((term, log_index)));
        Ok(Done::Changed)
    }

    pub(crate) fn set_partition_replicas(
        &mut self,
        id: PartitionId,
        expected_epoch: u64,
        replicas: &Replicas,
    ) -> CommandResult {
        let partition = self.partitions.get(&id).ok_or(Refusal::PartitionNotFound)?;
        if partition.epoch != expected_epoch {
            return Err(Refusal::StaleEpoch { current: partition.epoch });
        }
        if partition.stage.is_in_split() {
            return Err(Refusal::SplitBusy);
        }
        let has_voters = !replicas.voters.is_empty() || self.is_strong(id);
        if !has_voters || !self.is_valid_replica_change(&partition.replicas, replicas) {
            return Err(Refusal::StalePlacement);
        }
        let partition = self.partitions.get_mut(&id).ok_or(Refusal::PartitionNotFound)?;
        partition.epoch += 1;
        let mut replicas = replicas.clone();
        replicas.voters.sort_unstable();
        partition.replicas = replicas;
        Ok(Done::Epoch(partition.epoch))
    }

    fn is_valid_replica_change(&self, before: &Replicas, after: &Replicas) -> bool {
        let all: Vec<NodeId> = after.nodes().collect();
        let distinct: BTreeSet<NodeId> = all.iter().copied().collect();
        let replaced = |node: NodeId| after.voters.contains(&node);
        let allowed = |node: &NodeId| {
            before.holds(*node)
                || self.nodes.get(node).is_some_and(|known| known.state.takes_replicas())
        };
        distinct.len() == all.len()
            && after.learners.iter().all(|l| l.replaces.is_none_or(replaced))
            && distinct.iter().all(allowed)
    }

    pub(crate) fn join_node(
        &mut self,
        id: NodeId,
        zone: &str,
        addresses: &NodeAddresses,
    ) -> CommandResult {
        let known = self.nodes.get(&id).map(|node| (node.state, node.returned, node.lifecycle));
        let (state, returned, lifecycle) = known.unwrap_or((NodeState::Active, None, None));
        if state.is_removed() {
            return Err(Refusal::NodeRemoved);
        }
        let zone = zone.to_owned();
        let addresses = addresses.clone();
        let node = RegionNode { zone, addresses, state, returned, lifecycle };
        self.nodes.insert(id, node);
        Ok(Done::Changed)
    }

    pub(crate) fn add_node(
        &mut self,
        id: NodeId,
        zone: &str,
        addresses: &NodeAddresses,
        at_ms: u64,
    ) -> CommandResult {
        let node = self.nodes.entry(id).or_insert_with(|| RegionNode {
            zone: zone.to_owned(),
            addresses: addresses.clone(),
            state: NodeState::Joining,
            returned: None,
            lifecycle: Some(Lifecycle { intent: Intent::Joining, version: 1, since_ms: at_ms }),
        });
        if node.state.is_removed() { Err(Refusal::NodeRemoved) } else { Ok(Done::Changed) }
    }

    pub(crate) fn set_intent(
        &mut self,
        id: NodeId,
        expected_version: u64,
        intent: Intent,
        at_ms: u64,
    ) -> CommandResult {
        if self.node_state(id)?.is_removed() {
            return Err(Refusal::NodeRemoved);
        }
        if intent != Intent::Active {
            self.check_another_takes_replicas(id)?;
        }
        let node = self.nodes.get_mut(&id).ok_or(Refusal::NodeNotFound)?;
        if node.lifecycle().version != expected_version {
            return Err(Refusal::Stale);
        }
        let lifecycle = Lifecycle { intent, version: expected_version + 1, since_ms: at_ms };
        node.state = lifecycle.applied_to(node.state);
        node.lifecycle = Some(lifecycle);
        Ok(Done::Changed)
    }

    pub(crate) fn drain_node(&mut self, id: NodeId) -> CommandResult {
        self.check_member(id)?;
        self.check_another_takes_replicas(id)?;
        self.set_node_state(id, NodeState::Draining)
    }

    pub(crate) fn activate_node(&mut self, id: NodeId) -> CommandResult {
        self.check_member(id)?;
        self.set_node_state(id, NodeState::Active)
    }

    pub(crate) fn lose_node_log(&mut self, id: NodeId, loss: u64) -> CommandResult {
        if self.node_state(id)?.is_removed() {
            return Err(Refusal::NodeRemoved);
        }
        // A duplicate report that arrives after the node has rejoined changes nothing.
        if self.nodes.get(&id).is_some_and(|node| node.returned == Some(loss)) {
            return Ok(Done::Changed);
        }
        self.check_another_takes_replicas(id)?;
        self.set_node_state(id, NodeState::LostLog { loss })
    }

    pub(crate) fn return_node(&mut self, id: NodeId, loss: u64) -> CommandResult {
        if self.node_state(id)?.is_removed() {
            return Err(Refusal::NodeRemoved);
        }
        let node = self.nodes.get_mut(&id).ok_or(Refusal::NodeNotFound)?;
        if node.state.log_loss_id() == Some(loss) {
            node.state = node.lifecycle().intent.state();
            node.returned = Some(loss);
        }
        Ok(Done::Changed)
    }

    pub(crate) fn remove_node(&mut self, id: NodeId, replaced_by: Option<NodeId>) -> CommandResult {
        if self.node_state(id)?.is_removed() {
            return Ok(Done::Changed);
        }
        if let Some(replacement) = replaced_by
            && (replacement == id || self.node_state(replacement)?.is_removed())
        {
            return Err(Refusal::NodeNotFound);
        }
        self.check_another_takes_replicas(id)?;
        self.set_node_state(id, NodeState::Removed { replaced_by })
    }

    fn node_state(&self, id: NodeId) -> Result<NodeState, Refusal> {
        self.nodes.get(&id).map(|node| node.state).ok_or(Refusal::NodeNotFound)
    }

    fn check_member(&self, id: NodeId) -> Result<(), Refusal> {
        match self.node_state(id)? {
            NodeState::Joining | NodeState::Active | NodeState::Draining => Ok(()),
            NodeState::LostLog { .. } => Err(Refusal::NodeLostLog),
            NodeState::Removed { .. } => Err(Refusal::NodeRemoved),
        }
    }

    fn check_another_takes_replicas(&self, id: NodeId) -> Result<(), Refusal> {
        let mut others = self.nodes.iter().filter(|(other, _)| **other != id);
        let found = others.any(|(_, node)| node.state.takes_replicas());
        if found { Ok(()) } else { Err(Refusal::LastNode) }
    }

    fn set_node_state(&mut self, id: NodeId, state: NodeState) -> CommandResult {
        let node = self.nodes.get_mut(&id).ok_or(Refusal::NodeNotFound)?;
        node.state = state;
        Ok(Done::Changed)
    }
}
