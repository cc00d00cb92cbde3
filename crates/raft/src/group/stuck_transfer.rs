//! Ends a leadership transfer whose target never takes over.
//!
//! Once openraft has begun a transfer, the leader refuses every proposal and sends no heartbeats for
//! the rest of its term. It ends that term only if its election timer runs, which it does not in a group that
//! spans regions, and if it wins a pre-vote.
//!
//! Tested by `group/tests.rs`.

use crate::machine::Machine;
use crate::types::{Config, Vote, log_id};
use meridian_base::NodeId;
use meridian_runtime as rt;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::VoteRequest;
use std::time::Duration;

/// Makes the leader of `term` step down if that term has not ended within `timeout`.
pub(super) async fn end_after(
    raft: openraft::Raft<Config, Machine>,
    term: u64,
    target: NodeId,
    timeout: Duration,
) {
    let mut metrics = raft.server_metrics();
    let ended = async {
        while metrics.borrow_watched().vote.leader_id.term == term {
            if WatchReceiver::changed(&mut metrics).await.is_err() {
                return;
            }
        }
    };
    if rt::timeout(timeout, ended).await.is_ok() {
        return;
    }
    // openraft has no call for stepping down, so the leader grants the vote that the target would
    // have requested. The response is discarded: a real request of the target still has to pass the
    // comparison of logs.
    let vote = Vote::new(term + 1, target.0);
    let last_log_id = Some(log_id(term + 1, 0));
    let leadership_transfer_from = Some(Vote::new_committed(term, *raft.node_id()));
    let _ = raft.vote(VoteRequest { vote, last_log_id, leadership_transfer_from }).await;
}
