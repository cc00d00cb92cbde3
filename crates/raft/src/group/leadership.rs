//! Reports the changes of a replica's vote, role and membership, and deposes a leader that its group has removed.
//!
//! openraft's server metrics also change with every message from the leader. One task filters those changes out, so
//! that a write does not wake every task of the partition's followers.
//!
//! Tested by `heartbeats/tests.rs`.

use crate::lazy_wakeups::LazyWakeups;
use crate::machine::Machine;
use crate::ticks::RaftTimer;
use crate::timing::Timing;
use crate::types::{Config, LogId, Vote};
use meridian_runtime as rt;
use openraft::async_runtime::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use std::sync::Arc;
use tokio::sync::watch;

type Raft = openraft::Raft<Config, Machine>;

/// Adjusts the timer and then notifies the channel, which closes when the replica stops.
pub(super) fn spawn_watcher(
    raft: &Raft,
    tasks: &rt::TaskGroup,
    ticks: Arc<RaftTimer>,
    wakeups: Arc<LazyWakeups>,
    timing: Timing,
) -> watch::Receiver<()> {
    let mut metrics = raft.server_metrics();
    let (changes, receiver) = watch::channel(());
    let raft = raft.clone();
    tasks.spawn(Box::pin(async move {
        let mut previous = None;
        loop {
            let current = {
                let it = metrics.borrow_and_update();
                let memberships =
                    [&it.membership_config, &it.committed_membership_config].map(|it| *it.log_id());
                (it.vote, it.state, it.current_leader, memberships)
            };
            if previous.replace(current) != Some(current) {
                ticks.refresh();
                changes.send_replace(());
                if let Some(removal) = removal(&metrics.borrow_watched()) {
                    rt::spawn(step_down(raft.clone(), removal, timing));
                }
            }
            if WatchReceiver::changed(&mut metrics).await.is_err() {
                return wakeups.stop();
            }
        }
    }));
    receiver
}

/// The removal of a leader from its group.
#[derive(Clone, Copy, PartialEq)]
struct Removal {
    vote: Vote,
    /// The log id of the committed membership that lacks the leader.
    membership: Option<LogId>,
}

fn removal(metrics: &RaftServerMetrics<Config>) -> Option<Removal> {
    let membership = &metrics.membership_config;
    let is_removed = metrics.state.is_leader()
        && membership.get_node(&metrics.id).is_none()
        && membership.log_id() == metrics.committed_membership_config.log_id();
    is_removed.then(|| Removal { vote: metrics.vote, membership: *membership.log_id() })
}

/// Waits for the members to learn of the commit, asks the most advanced voter to take over, and ends the leadership even
/// if that voter does not. Returns `None` if the removal no longer holds, or the replica has stopped.
async fn step_down(raft: Raft, observed: Removal, timing: Timing) -> Option<()> {
    rt::sleep(Timing::REGIONAL.heartbeat()).await;
    removal(&raft.server_metrics().borrow_watched()).filter(|current| *current == observed)?;
    let metrics = raft.metrics().borrow_watched().clone();
    let matched = metrics.replication.unwrap_or_default();
    let voters = metrics.membership_config.voter_ids();
    if let Some(successor) = voters.max_by_key(|voter| matched.get(voter).copied().flatten()) {
        raft.trigger().transfer_leader(successor).await.ok()?;
    }
    rt::sleep(timing.heartbeat()).await;
    raft.trigger().refresh_server_state(Some(observed.vote), observed.membership).await.ok()
}
