//! What a node may report to clients before its replicas of the control groups have caught up.
//!
//! SDKs do not retry "no such table" or "unknown access key", so a node that cannot know returns 503 instead.
//!
//! # Invariants
//!
//! - A node that has no control state serves nothing.
//! - A node reports that a table or an access key does not exist only if the group's leader has confirmed, at least
//!   once since the process started, that the node's replica is current.
//! - A node that restarts with its state serves the tables and access keys that it knows without any quorum.
//! - After a lost log, a state is used only once it has reached the group's floor: the entries that the group had when
//!   the node rejoined. An earlier state may contain access keys that were deleted since.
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
enum ControlGroup {
    Region,
    Global,
}

/// Call when the control groups have replayed their logs. Confirms both replicas in the background.
pub fn start(node: &Arc<Authentication>, has_lost_log: bool) {
    for (name, control) in
        [("region catch-up", ControlGroup::Region), ("global catch-up", ControlGroup::Global)]
    {
        if control.includes_node(node) && control.has_reached_floor(node).unwrap_or(true) {
            control.raise(node, Freshness::Stored);
        }
        node.context
            .spawn_restartable(name, node, move |node, _| confirm(node, control, has_lost_log));
    }
}

async fn confirm(node: Arc<Authentication>, control: ControlGroup, has_lost_log: bool) {
    let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
    let mut region = node.context.control.watch_region();
    let mut global = node.context.control.watch_global();
    loop {
        if control.includes_node(&node) {
            if let Ok(true) = rt::timeout(CONFIRM_TIMEOUT, control.confirm(&node)).await {
                return control.raise(&node, Freshness::Confirmed);
            }
            // The group has no quorum, so the replica cannot advance further. However, a node that lost its log
            // replays old states that already include the node, and that contain access keys deleted since.
            let is_original = !has_lost_log && node.context.peers.identity().incarnation() == 0;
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

impl ControlGroup {
    /// Whether the replica's state includes the node.
    fn includes_node(self, node: &Authentication) -> bool {
        match self {
            ControlGroup::Region => {
                node.context.control.region_state().nodes().contains_key(&node.context.id())
            }
            ControlGroup::Global => {
                node.context.control.global_state().nodes().contains_key(&node.context.id())
            }
        }
    }

    /// Whether the replica has applied the entries that the group had when the node last rejoined. Returns `None` if no
    /// such floor is recorded.
    fn has_reached_floor(self, node: &Authentication) -> Option<bool> {
        let id = match self {
            ControlGroup::Region => GroupId::Region,
            ControlGroup::Global => node.context.identity_file.global_group().id(),
        };
        let floor =
            Some(node.context.identity_file.floor(id.to_u64())).filter(|floor| *floor != (0, 0))?;
        Some(node.context.hosting.group(id).and_then(|group| group.last_applied()) >= Some(floor))
    }

    /// Waits until the replica has everything that the group had committed before this call.
    async fn confirm(self, node: &Authentication) -> bool {
        if let ControlGroup::Global = self {
            return node.replication.confirm_global().await;
        }
        let leader = node.context.hosting.group(GroupId::Region).and_then(|group| group.leader());
        if !leader.is_some_and(|leader| node.context.is_alive(leader)) {
            return false;
        }
        let Some(state) = node.context.confirmed_region_state().await else { return false };
        let mut catalog = node.context.control.watch_catalog();
        catalog.wait_for(|catalog| catalog.applied() >= state.applied()).await.is_ok()
    }

    fn raise(self, node: &Authentication, freshness: Freshness) {
        let cell: &FreshnessCell = match self {
            ControlGroup::Region => &node.context.control.region_freshness,
            ControlGroup::Global => {
                node.keys.follow(|| node.context.control.global_state().identities().clone());
                &node.context.control.global_freshness
            }
        };
        cell.raise(freshness);
    }
}
