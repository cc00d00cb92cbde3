//! Read-your-writes on one node: local replicas reflect the writes made through this node, even for
//! eventually consistent reads.
//!
//! Tested by `cluster_tests/tables/reads.rs`.

use crate::items::Items;
use meridian_base::{PartitionId, Position};
use meridian_runtime as rt;
use std::time::Duration;

/// How long an eventually consistent read waits for the local replica to apply the writes made through this node.
pub const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(50);
/// The maximum number of partitions whose written position is remembered.
const WRITTEN_MAX: usize = 4096;

impl Items {
    /// Records the end of a leader's change log after a write through this node.
    pub fn note_written(&self, partition: PartitionId, position: Position) {
        let mut written = self.written.lock().expect("the lock is not poisoned");
        if written.len() >= WRITTEN_MAX {
            written.clear();
        }
        let known = written.entry(partition).or_default();
        *known = position.max(*known);
    }

    /// Waits until the local replica has applied the writes made through this node. After a timeout, reads do not wait
    /// again until the next write.
    pub async fn catch_up(&self, partition: PartitionId) {
        let wanted =
            self.written.lock().expect("the lock is not poisoned").get(&partition).copied();
        let Some(wanted) = wanted else { return };
        let sleeping = self.hosting.sleeping_partition(partition);
        if sleeping.is_some_and(|sleeping| sleeping.position >= wanted) {
            return;
        }
        let Some(hosted) = self.hosting.wake(partition).await else { return };
        let mut position = hosted.position();
        if *position.borrow() >= wanted {
            return;
        }
        let began = rt::now();
        hosted.group.subscribe_to_commits().await;
        let caught_up = position.wait_for(|shown| *shown >= wanted);
        let timeout = CATCH_UP_TIMEOUT.saturating_sub(began.elapsed());
        if Box::pin(rt::timeout(timeout, caught_up)).await.is_err() {
            self.written.lock().expect("the lock is not poisoned").remove(&partition);
        }
    }
}
