//! Reports the changes of a replica's vote, role and membership.
//!
//! openraft's server metrics also change with every message from the leader. One task filters those changes out, so
//! that a write does not wake every task of the partition's followers.
//!
//! Tested by `heartbeats/tests.rs`.

use crate::machine::Machine;
use crate::ticks::Ticks;
use crate::types::Config;
use meridian_runtime as rt;
use openraft::async_runtime::WatchReceiver;
use std::sync::Arc;
use tokio::sync::watch;

/// Adjusts the timer and then notifies the channel, which closes when the replica stops.
pub(crate) fn follow(
    raft: &openraft::Raft<Config, Machine>,
    tasks: &rt::TaskGroup,
    ticks: Arc<Ticks>,
) -> watch::Receiver<()> {
    let (mut metrics, (changes, receiver)) = (raft.server_metrics(), watch::channel(()));
    tasks.spawn(Box::pin(async move {
        let mut known = None;
        loop {
            let current = {
                let it = metrics.borrow_and_update();
                let memberships =
                    [&it.membership_config, &it.committed_membership_config].map(|it| *it.log_id());
                (it.vote, it.state, it.current_leader, memberships)
            };
            if known.replace(current) != Some(current) {
                ticks.refresh();
                changes.send_replace(());
            }
            if WatchReceiver::changed(&mut metrics).await.is_err() {
                return;
            }
        }
    }));
    receiver
}
