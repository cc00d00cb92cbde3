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

/// The status that the replica has when it is opened, except that who led still does: nobody has been elected
/// since, as far as this node knows.
///
/// # Errors
///
/// A stored vote or membership that cannot be read.
pub fn status(
    log: &NodeLog,
    node: NodeId,
    group: GroupId,
    applied: &Applied,
) -> io::Result<GroupStatus> {
    let found = log.recovered(group.to_u64());
    let vote = found.vote.map(|bytes| decode_vote(&bytes)).transpose();
    let vote = vote.map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e))?;
    let (_, membership) = applied.decode()?;
    let index = applied.at.map(|(_, index)| index);
    let last = found.entries.keys().next_back().map(|last| LogIndex(*last)).max(index);
    let term = vote.map_or(0, |vote| vote.leader_id.term);
    let leader = vote.filter(|vote| vote.committed).map(|vote| NodeId(vote.leader_id.voted_for));
    let leading = leader.filter(|leader| *leader == node).map(|_| term);
    let voters: Vec<NodeId> = membership.voter_ids().map(NodeId).collect();
    let learners = membership.membership().non_write_voter_ids().map(NodeId).collect();
    // True of a group that was put to sleep, but only presumed of one whose log was found empty at a start.
    let matched = voters.iter().filter_map(|voter| Some((*voter, leading.and(index)?)));
    Ok(GroupStatus {
        term,
        leader,
        leading,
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
        members_settled: true,
        running: true,
    })
}
