//! Keeps a replica that was created empty from completing a quorum of a former membership.
//!
//! A node that was removed from a group and is added again has forgotten its votes and entries. A member that missed
//! the removal still counts it as a voter, and together they could overwrite committed entries. The *floor* is a
//! committed entry after the removal, which is passed to the replica when it is opened.
//!
//! # Invariants
//!
//! - The replica takes part in no election whose candidate's log ends below the floor, and follows no leader of an
//!   earlier term. Neither could reach a quorum of the current members, so this never delays a group.
//!
//! Tested by `group/tests.rs`.

use crate::error::ReplicaError;
use crate::types::{Config, LogId, Vote};
use openraft::raft::VoteRequest;
use std::sync::{Mutex, PoisonError};

/// Identifies a log entry. Ids are ordered by term, and then by log index.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct EntryId {
    pub term: u64,
    pub index: u64,
}

impl EntryId {
    pub(crate) fn of(id: LogId) -> EntryId {
        EntryId { term: id.committed_leader_id().term, index: id.index }
    }
}

#[derive(Default)]
pub(crate) struct Floor(Mutex<EntryId>);

impl Floor {
    pub(crate) fn get(&self) -> EntryId {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn raise(&self, to: EntryId) {
        let mut floor = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        *floor = to.max(*floor);
    }

    pub(crate) fn check_leader(&self, vote: &Vote) -> Result<(), ReplicaError> {
        if vote.leader_id.term < self.get().term {
            return Err(ReplicaError::StaleLeader);
        }
        Ok(())
    }

    pub(crate) fn check_candidate(
        &self,
        request: &VoteRequest<Config>,
    ) -> Result<(), ReplicaError> {
        let last = request.last_log_id.map(EntryId::of);
        if last.unwrap_or_default() < self.get() {
            return Err(ReplicaError::StaleCandidate);
        }
        Ok(())
    }
}
