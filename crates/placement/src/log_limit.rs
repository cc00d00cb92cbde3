//! Frees the oldest segments of the node's Raft log. A group that writes rarely would otherwise pin them indefinitely,
//! together with everything that other groups have written since.
//!
//! # Invariants
//!
//! - Only entries that are durable in the engine are purged, and for each group only those in the oldest segment.
//!
//! Tested by `cluster_tests/recovery/old_log.rs` of `meridian-node`.

use crate::splits::procedure as splits;
use futures_util::future::join_all;
use meridian_base::{GroupId, LogIndex};
use meridian_raft::log::LogUsage;
use meridian_replica::context::NodeContext;
use meridian_runtime as rt;
use meridian_storage::Pin;
use std::sync::Arc;
use std::time::Duration;

/// The size of the log above which its oldest segments are removed.
const BYTES_MAX: u64 = 512 * 1024 * 1024;
/// The size to which the log is trimmed. Several segments are removed together, because each round flushes the engine.
/// A member that was down can catch up from the remaining entries without a snapshot.
const BYTES_KEPT: u64 = 448 * 1024 * 1024;
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The number and the interval of the checks for the removal of a purged segment.
const REMOVAL_POLLS_MAX: u32 = 20;
const REMOVAL_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Runs until the node stops.
pub async fn watch(node: Arc<NodeContext>) {
    loop {
        let mut held_bytes = node.log.usage().bytes;
        if held_bytes > BYTES_MAX {
            held_bytes = trim_log(&node, BYTES_KEPT).await;
        }
        metrics::gauge!("meridian_log_bytes").set(held_bytes as f64);
        rt::tick(POLL_INTERVAL).await;
    }
}

/// Removes segments until the log has at most `bytes`, or no more can be removed now. Returns its size.
pub async fn trim_log(node: &NodeContext, bytes: u64) -> u64 {
    trim_while(node, |held| held.bytes > bytes).await
}

/// Removes segments while `is_too_large` holds. Returns the size of the log.
pub async fn trim_while(node: &NodeContext, is_too_large: impl Fn(&LogUsage) -> bool) -> u64 {
    let mut held = node.log.usage();
    while is_too_large(&held) {
        let released = held.pins.iter().map(|pin| async {
            let id = GroupId::from_u64(pin.group);
            // A group that is not open yet, or already removed, is handled in the next check.
            let Some(group) = node.hosting.wake_group(id).await else { return };
            // The same applies to a group that has not applied its entries in the segment yet.
            if group.status().applied < Some(LogIndex(pin.upto)) {
                return;
            }
            if splits::retains_log(node, id) {
                return;
            }
            if let Err(error) = group.purge_log(LogIndex(pin.upto)).await {
                tracing::debug!(group = %id, why = %error, "cannot purge a group's Raft log");
            }
        });
        join_all(released).await;
        let pins = held.pins;
        held = await_removal(node, &pins).await;
        if held.pins == pins {
            break;
        }
    }
    held.bytes
}

/// Waits briefly until the pins of the oldest segment change, and returns the log's usage. The log writer removes an
/// unpinned segment in one of its next rounds.
async fn await_removal(node: &NodeContext, pins: &[Pin]) -> LogUsage {
    for _ in 0..REMOVAL_POLLS_MAX {
        let held = node.log.usage();
        if held.pins != pins {
            return held;
        }
        rt::sleep(REMOVAL_POLL_INTERVAL).await;
    }
    node.log.usage()
}
