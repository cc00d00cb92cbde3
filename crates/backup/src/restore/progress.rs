//! Publishes restore progress as metrics on every node of the region, matching what `DescribeTable`
//! reports.
//!
//! Tested by `meridian-node`.

use crate::archive::Archive;
use meridian_control::region::RegionState;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Runs until the node stops.
pub async fn publish_metrics(archive: Arc<Archive>) {
    let mut state = archive.node.control.watch_region();
    let mut published_tables = BTreeSet::new();
    loop {
        let now = Arc::clone(&state.borrow_and_update());
        published_tables =
            publish_progress(&now, archive.node.options.clock.now_ms(), published_tables);
        if state.changed().await.is_err() {
            return;
        }
    }
}

/// Sets the gauges of the tables that are being restored, and returns their names. Resets the remaining bytes and time
/// of the other tables in `before`.
pub fn publish_progress(
    state: &RegionState,
    now_ms: u64,
    mut before: BTreeSet<String>,
) -> BTreeSet<String> {
    let mut published_tables = BTreeSet::new();
    for table in state.tables().values().filter(|table| table.is_being_restored()) {
        let restored = table.restore.as_ref().and_then(|restore| restore.total_progress());
        let Some(restored) = restored else { continue };
        let left = restored.seconds_left(now_ms.saturating_sub(table.created_ms));
        set("meridian_restore_items", &table.name, restored.items);
        set("meridian_restore_bytes", &table.name, restored.bytes);
        let bytes_left = restored.bytes_total.saturating_sub(restored.bytes);
        set("meridian_restore_bytes_left", &table.name, bytes_left);
        set("meridian_restore_seconds_left", &table.name, left.unwrap_or_default());
        before.remove(&table.name);
        published_tables.insert(table.name.clone());
    }
    for table in before {
        set("meridian_restore_bytes_left", &table, 0);
        set("meridian_restore_seconds_left", &table, 0);
    }
    published_tables
}

fn set(name: &'static str, table: &str, value: u64) {
    metrics::gauge!(name, "table" => table.to_owned()).set(value as f64);
}
