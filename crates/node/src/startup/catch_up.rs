//! What a node may report to clients before its replicas of the control groups have caught up.
//!
//! SDKs do not retry "no such table" or "unknown access key", so a node that cannot know returns 503 instead.
//!
//! # Invariants
//!
//! - A node that has no control state serves nothing.
//! - A node reports that a table or an access key does not exist only after the group's leader has confirmed its
//!   replica, once since the process started.
//! - A node that restarts with its state serves the tables and access keys that it knows without any quorum.
//! - After a lost log, a state counts only from the group's floor on. An earlier one may have deleted access keys.
//!
//! Tested by `cluster_tests/membership/joining.rs`, and over HTTP by `run/identity_tests.rs` of the crate `meridian`.

use crate::auth::identities::Authentication;
use meridian_base::GroupId;
use meridian_replica::control::freshness::{Freshness, FreshnessCell};
use meridian_replica::tasks::backoff::Backoff;
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;

const BACKOFF_MIN: Duration = Duration::from_millis(10);
const BACKOFF_MAX: Duration = Duration::from_millis(250);
/// Timeout for one attempt to confirm a replica.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy)]
enum Control {
    Region,
    Global,
}

/// Call when the control groups have replayed their logs. Confirms both replicas in the background.
pub fn start(node: &Arc<Authentication>, has_lost_log: bool) {
    for (name, control) in
        [("region catch-up", Control::Region), ("global catch-up", Control::Global)]
    {
        if control.names(node) && control.has_reached_floor(node).unwrap_or(true) {
            control.raise(node, Freshness::Stored);
        }
        node.spawn_restartable(name, node, move |node, _| confirm(node, control, has_lost_log));
    }
}

async fn confirm(node: Arc<Authentication>, control: Control, has_lost_log: bool) {
    let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
    let (mut region, mut global) = (node.control.watch_region(), node.control.watch_global());
    loop {
        if control.names(&node) {
            if let Ok(true) = rt::timeout(CONFIRM_TIMEOUT, control.confirm(&node)).await {
                return control.raise(&node, Freshness::Confirmed);
            }
            // The group has no quorum, so the replica has all that it can get. But a node that lost its log replays
            // a history that names it from the beginning, with access keys that were deleted since.
            let is_original = !has_lost_log && node.peers.identity().incarnation() == 0;
            if control.has_reached_floor(&node).unwrap_or(is_original) {
                control.raise(&node, Freshness::Stored);
            }
        }
        tokio::select! {
            biased;
            () = backoff.wait() => {}
            Ok(()) = region.changed() => backoff.reset(),
            Ok(()) = global.changed() => backoff.reset(),
        }
    }
}

impl Control {
    /// Whether the replica's state includes the node.
    fn names(self, node: &Authentication) -> bool {
        match self {
            Control::Region => node.control.region_state().nodes().contains_key(&node.id()),
            Control::Global => node.control.global_state().nodes().contains_key(&node.id()),
        }
    }

    /// Whether the replica has applied what the group had when the node last rejoined; none if that is not recorded.
    fn has_reached_floor(self, node: &Authentication) -> Option<bool> {
        let id = match self {
            Control::Region => GroupId::Region,
            Control::Global => node.identity_file.global_group().id(),
        };
        let floor = Some(node.identity_file.floor(id.to_u64())).filter(|floor| *floor != (0, 0))?;
        Some(node.hosting.group(id).and_then(|group| group.last_applied()) >= Some(floor))
    }

    /// Waits until the replica has everything that the group had committed before this call.
    async fn confirm(self, node: &Authentication) -> bool {
        if let Control::Global = self {
            return node.replication.confirm_global().await;
        }
        let leader = node.hosting.group(GroupId::Region).and_then(|group| group.leader());
        if !leader.is_some_and(|leader| node.answers(leader)) {
            return false;
        }
        let Some(state) = node.region_as_of_now().await else { return false };
        let mut catalog = node.control.watch_catalog();
        catalog.wait_for(|catalog| catalog.applied() >= state.applied()).await.is_ok()
    }

    fn raise(self, node: &Authentication, freshness: Freshness) {
        let cell: &FreshnessCell = match self {
            Control::Region => &node.control.region_freshness,
            Control::Global => {
                node.keys.follow(|| node.control.global_state().identities().clone());
                &node.control.global_freshness
            }
        };
        cell.raise(freshness);
    }
}
