//! Releases the oldest segments of the node's Raft log. A group that writes rarely would otherwise
//! pin them indefinitely, together with everything that other groups have written since.
//!
//! # Invariants
//!
//! - Only entries that are durable in the engine are released, and for each group only those in the
//!   oldest segment.
//!
//! Tested by `cluster_tests/recovery/old_log.rs` of `meridian-node`.

use crate::splits::procedure as splits;
use futures_util::future::join_all;
use meridian_base::{GroupId, LogIndex};
use meridian_raft::log::Held;
use meridian_replica::context::NodeContext;
use meridian_runtime as rt;
use meridian_storage::Pin;
use std::sync::Arc;
use std::time::Duration;

/// Above this the oldest segments go, bytes.
const BYTES_MAX: u64 = 512 * 1024 * 1024;
/// So much is left, bytes: several segments go at once, as the engine has to be made durable each time.
/// What is left, a member that was away need not be sent as a snapshot.
const BYTES_KEPT: u64 = 448 * 1024 * 1024;
/// Polling interval.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often, and how long after each other, it is seen whether a segment is gone that nobody holds.
const REMOVAL_POLLS_MAX: u32 = 20;
const REMOVAL_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Runs until the node stops.
pub async fn watch(node: Arc<NodeContext>) {
    loop {
        let mut held_bytes = node.log.held().bytes;
        if held_bytes > BYTES_MAX {
            held_bytes = trim_log(&node, BYTES_KEPT).await;
        }
        metrics::gauge!("meridian_log_bytes").set(held_bytes as f64);
        rt::tick(POLL_INTERVAL).await;
    }
}

/// Has segments go until no more than `bytes` are held, or nothing more can go for now. Gives what is held.
pub async fn trim_log(node: &NodeContext, bytes: u64) -> u64 {
    trim_while(node, |held| held.bytes > bytes).await
}

/// Has segments go as long as `is_more`.
pub async fn trim_while(node: &NodeContext, is_more: impl Fn(&Held) -> bool) -> u64 {
    let mut held = node.log.held();
    while is_more(&held) {
        let released = held.pins.iter().map(|pin| async {
            let id = GroupId::from_u64(pin.group);
            // A group that is not open yet, or already removed, is handled in the next check.
            let Some(group) = node.hosting.wake_group(id).await else { return };
            // Nor is one waited for that has not come so far.
            if group.status().applied < Some(LogIndex(pin.upto)) {
                return;
            }
            if splits::retains_log(node, id) {
                return;
            }
            if let Err(why) = group.release(LogIndex(pin.upto)).await {
                tracing::debug!(group = %id, why, "cannot purge a group's Raft log");
            }
        });
        join_all(released).await;
        let pins = held.pins;
        held = after(node, &pins).await;
        if held.pins == pins {
            break;
        }
    }
    held.bytes
}

/// What is held once other groups, or the same ones elsewhere, hold the oldest segment: what is released
/// goes with one of the writer's next rounds.
async fn after(node: &NodeContext, pins: &[Pin]) -> Held {
    for _ in 0..REMOVAL_POLLS_MAX {
        let held = node.log.held();
        if held.pins != pins {
            return held;
        }
        rt::sleep(REMOVAL_POLL_INTERVAL).await;
    }
    node.log.held()
}
