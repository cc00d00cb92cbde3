//! Read-your-writes for global indexes. A read that follows a write waits briefly for the index to
//! apply it, as if indexes were updated together with the item.
//!
//! # Invariants
//!
//! - A read never waits longer than the configured time, so it may still be stale, as in DynamoDB.
//!
//! Tested by `api_tests/index_reads.rs`.

use meridian_base::{Position, TableId};
use meridian_control::region::{IndexRecord, TableRecord};
use meridian_replica::context::NodeContext;
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_runtime as rt;
use std::sync::Arc;

/// Waits until an index has applied the acknowledged writes of the partitions that this node leads.
pub async fn await_writes(node: &NodeContext, table: &TableRecord, index: &IndexRecord) {
    let limit = node.options.index_read_wait;
    if limit.is_zero() {
        return;
    }
    let behind = table.partitions.iter().filter_map(|id| {
        let hosted = node
            .hosting
            .partition(*id)
            .filter(|hosted| hosted.group.leader_term().is_some() && hosted.strong.is_none())?;
        let written = *hosted.position().borrow();
        (!has_applied(&hosted, index.id, written)).then_some((hosted, written))
    });
    let behind: Vec<(Arc<HostedPartition>, Position)> = behind.collect();
    if behind.is_empty() {
        return;
    }
    for (hosted, written) in &behind {
        hosted.pacing.indexes.hurry(*written);
    }
    let began = rt::now();
    let applied = async {
        for (hosted, written) in &behind {
            let mut indexed = hosted.indexed.subscribe();
            let applied = indexed.wait_for(|positions| {
                positions.get(&index.id).is_some_and(|position| position >= written)
            });
            if applied.await.is_err() {
                return;
            }
        }
    };
    // After the timeout, the read proceeds without the missing writes.
    let _ = rt::timeout(limit, applied).await;
    let labels = [("table", table.name.clone()), ("index", index.name().to_owned())];
    metrics::histogram!("meridian_index_read_wait_seconds", &labels)
        .record(began.elapsed().as_secs_f64());
}

fn has_applied(hosted: &HostedPartition, index: TableId, written: Position) -> bool {
    hosted.indexed.borrow().get(&index).is_some_and(|position| *position >= written)
}
