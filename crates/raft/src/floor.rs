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

use crate::types::{Config, Vote};
use openraft::raft::VoteRequest;
use std::sync::{Mutex, PoisonError};

/// The term and the log index of a committed entry.
#[derive(Default)]
pub(crate) struct Floor(Mutex<(u64, u64)>);

impl Floor {
    pub(crate) fn get(&self) -> (u64, u64) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn raise(&self, to: (u64, u64)) {
        let mut floor = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        *floor = to.max(*floor);
    }

    pub(crate) fn check_leader(&self, vote: &Vote) -> Result<(), String> {
        if vote.leader_id.term < self.get().0 {
            return Err("a later leader has committed entries".to_owned());
        }
        Ok(())
    }

    pub(crate) fn check_candidate(&self, request: &VoteRequest<Config>) -> Result<(), String> {
        let last = request.last_log_id.map(|id| (id.committed_leader_id().term, id.index));
        if last.unwrap_or_default() < self.get() {
            return Err("the candidate lacks committed entries".to_owned());
        }
        Ok(())
    }
}
