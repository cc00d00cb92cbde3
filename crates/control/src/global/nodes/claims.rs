//! Decides which process runs under a node id, for nodes that join by themselves.
//!
//! # Invariants
//!
//! - Each incarnation of a node is granted to at most one process, and a node's incarnation only increases.
//! - The command that increases a node's incarnation also records the loss of its log.
//!
//! Tested below.

use crate::global::{CommandResult, Done, GlobalState, Refusal};
use crate::node::{NodeAddresses, NodeState};
use meridian_base::NodeId;
use serde::{Deserialize, Serialize};

/// A process's claim to a node id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// The random id of the process, which had an empty data directory. It also identifies the loss of the log.
    pub process: u64,
    /// 0 for a new node.
    pub incarnation: u64,
}

impl GlobalState {
    pub(in crate::global) fn claim_node(
        &mut self,
        id: NodeId,
        claim: Claim,
        region: &str,
        zone: &str,
        addresses: &NodeAddresses,
    ) -> CommandResult {
        match self.nodes.get(&id) {
            None if claim.incarnation > 0 => return Err(Refusal::NodeNotFound),
            None => {}
            Some(known) if known.state.is_removed() => return Err(Refusal::NodeRemoved),
            Some(known) if known.claim == Some(claim) => return Ok(Done::Changed),
            Some(known) if claim.incarnation <= known.incarnation() => {
                return Err(Refusal::NodeTaken);
            }
            Some(_) => {}
        }
        self.upsert_node(id, region, zone, addresses)?;
        let node = self.nodes.get_mut(&id).ok_or(Refusal::NodeNotFound)?;
        node.claim = Some(claim);
        if claim.incarnation > 0 {
            node.state = NodeState::LostLog { loss: claim.process };
        }
        Ok(Done::Changed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::feature_level::FeatureLevel;
    use crate::global::Command;
    use crate::global::tests::{Cluster, upsert};
    use crate::region::tests::addresses;

    fn claim(node: u64, process: u64, incarnation: u64) -> Command {
        Command::ClaimNode {
            node: NodeId(node),
            claim: Claim { process, incarnation },
            region: "a".to_owned(),
            zone: "z".to_owned(),
            addresses: addresses(process),
        }
    }

    /// Nodes 1 to 3 in region a, and 4 to 6 in region b.
    fn finalized() -> Cluster {
        let mut cluster = Cluster::of(&["a", "b"], 3);
        let confirmed = cluster.state.members().collect();
        cluster.done(Command::RaiseFeatureLevel { level: FeatureLevel::FLOOR, confirmed });
        cluster
    }

    #[test]
    fn a_new_id_goes_to_the_first_process() {
        let mut cluster = finalized();
        assert_eq!(cluster.refused(claim(7, 10, 1)), Refusal::NodeNotFound);
        cluster.done(claim(7, 10, 0));
        cluster.done(claim(7, 10, 0));
        assert_eq!(cluster.state.nodes()[&NodeId(7)].state, NodeState::Active);
        assert_eq!(cluster.refused(claim(7, 11, 0)), Refusal::NodeTaken);
        assert_eq!(cluster.refused(claim(1, 11, 0)), Refusal::NodeTaken);
    }

    #[test]
    fn each_incarnation_goes_to_one_process_which_has_lost_its_log() {
        let mut cluster = finalized();
        let node = NodeId(3);
        cluster.done(claim(3, 10, 1));
        let record = cluster.state.nodes()[&node].clone();
        assert_eq!((record.state.log_loss_id(), record.addresses), (Some(10), addresses(10)));
        assert_eq!(cluster.refused(claim(3, 11, 1)), Refusal::NodeTaken);

        cluster.done(Command::ReturnNode { node, loss: 10 });
        cluster.done(claim(3, 10, 1));
        cluster.done(upsert(node, "a"));
        let record = &cluster.state.nodes()[&node];
        assert_eq!((record.state, record.incarnation()), (NodeState::Active, 1));

        cluster.done(claim(3, 11, 2));
        assert_eq!(cluster.refused(claim(3, 10, 1)), Refusal::NodeTaken);
    }

    #[test]
    fn a_removed_id_and_one_of_another_region_are_refused() {
        let mut cluster = finalized();
        cluster.done(claim(3, 10, 1));
        let remove = Command::RemoveNode { node: NodeId(3), replaced_by: None };
        cluster.done(Command::If { expected: Vec::new(), commands: vec![remove] });
        assert_eq!(cluster.refused(claim(3, 10, 1)), Refusal::NodeRemoved);
        assert_eq!(cluster.refused(claim(3, 11, 2)), Refusal::NodeRemoved);
        let elsewhere = Refusal::NodeElsewhere { region: "b".to_owned() };
        assert_eq!(cluster.refused(claim(4, 10, 1)), elsewhere);
    }
}
