//! The state of a group whose local replica is closed, derived from its part of the log and its
//! applied position.
//!
//! Tested by `group/tests.rs`.

use crate::codec::decode_vote;
use crate::group::GroupStatus;
use crate::log::NodeLog;
use crate::machine::Applied;
use meridian_base::{GroupId, LogIndex, NodeId};
use std::io;

/// Returns the status that the replica would have if it were opened. The last known leader is reported as the
/// current one, because this node knows of no later election.
///
/// # Errors
///
/// Fails if the stored vote or membership cannot be decoded.
pub fn status(
    log: &NodeLog,
    node: NodeId,
    group: GroupId,
    applied: &Applied,
) -> io::Result<GroupStatus> {
    let recovered = log.recovered_state(group.to_u64());
    let vote = recovered.vote.map(|bytes| decode_vote(&bytes)).transpose();
    let vote = vote.map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e))?;
    let (_, membership) = applied.decode()?;
    let index = applied.at.map(|(_, index)| index);
    let last = recovered.entries.keys().next_back().map(|last| LogIndex(*last)).max(index);
    let term = vote.map_or(0, |vote| vote.leader_id.term);
    let leader = vote.filter(|vote| vote.committed).map(|vote| NodeId(vote.leader_id.voted_for));
    let leader_term = leader.filter(|leader| *leader == node).map(|_| term);
    let voters: Vec<NodeId> = membership.voter_ids().map(NodeId).collect();
    let learners = membership.membership().non_write_voter_ids().map(NodeId).collect();
    // Every voter has the applied entry if the group was put to sleep. If the log was found empty at startup instead,
    // this code only assumes so.
    let matched = voters.iter().filter_map(|voter| Some((*voter, leader_term.and(index)?)));
    Ok(GroupStatus {
        term,
        leader,
        leader_term,
        applied: index,
        last,
        matched: matched.collect(),
        configs: membership
            .get_joint_config()
            .iter()
            .map(|config| config.iter().copied().map(NodeId).collect())
            .collect(),
        voters,
        learners,
        receiving_snapshot: Default::default(),
        is_membership_applied: true,
        running: true,
    })
}
