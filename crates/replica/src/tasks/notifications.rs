//! Notifies a partition's tasks when a change to the region or cluster state affects that
//! partition. With thousands of partitions, a change to one table must not wake the tasks of all
//! the others.
//!
//! Tested by `meridian-node`, whose tasks are woken by nothing else.

use crate::context::NodeContext;
use meridian_control::changes::Changed;
use std::sync::Arc;

/// Runs until the node stops.
pub async fn follow(node: Arc<NodeContext>) {
    let mut region = node.control.watch_region();
    let mut global = node.control.watch_global();
    let mut known_region = region.borrow_and_update().clone();
    let mut known_global = global.borrow_and_update().clone();
    let mut catalog = node.control.watch_catalog();
    loop {
        let changed = async {
            tokio::select! {
                biased;
                changed = region.changed() => changed,
                changed = global.changed() => changed,
            }
        };
        let Some(Ok(())) = node.until_stopped(changed).await else { return };
        let new_region = region.borrow_and_update().clone();
        let new_global = global.borrow_and_update().clone();
        // The tasks read the catalog, which is updated after the region's state.
        if catalog.wait_for(|catalog| catalog.applied() >= new_region.applied()).await.is_err() {
            return;
        }
        let region_changes = new_region.changed_since(&known_region);
        let global_changes = new_global.changed_since(&known_global);
        known_region = new_region;
        known_global = new_global;
        let is_nothing =
            |changed: &Changed| matches!(changed, Changed::Tables(none) if none.is_empty());
        if is_nothing(&region_changes) && is_nothing(&global_changes) {
            continue;
        }
        for hosted in node.hosting.partitions() {
            let table = hosted.spec.table;
            if region_changes.concerns(table) || global_changes.concerns(table) {
                hosted.replica.notify_tasks();
            }
        }
    }
}
