//! Copies the regional settings of this region's replicas to the global group. It runs on the region's leader.
//!
//! No change of a setting waits for its copy, so one that is made just before the region is lost can be missing.
//!
//! Tested by `cluster_tests/regions/succession.rs` of `meridian-node`.

use crate::context::Replication;
use meridian_control::global::Command;
use meridian_control::region::{RegionState, TableRecord};
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;

/// How often the leadership is checked, and a failed copy is retried.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often all tables are compared. A new global group may lack a copy, and room for a larger one may have become free.
const FULL_PASS_INTERVAL: Duration = Duration::from_secs(30);

pub(crate) async fn run(node: Arc<Replication>) {
    let mut states = node.control.watch_region();
    // A state whose settings were all copied, and when its full pass began.
    let mut copied: Option<(Arc<RegionState>, rt::Instant)> = None;
    loop {
        let (state, global) =
            (Arc::clone(&states.borrow_and_update()), node.control.global_state());
        let leads = node.region_term().is_some() && global.has_succession();
        copied = copied.filter(|(_, since)| leads && since.elapsed() < FULL_PASS_INTERVAL);
        let known = copied.as_ref().map(|(known, _)| known);
        if leads && known.is_none_or(|known| !Arc::ptr_eq(known, &state)) {
            let may_differ = |table: &TableRecord| {
                known
                    .and_then(|known| known.table_by_id(table.id))
                    .is_none_or(|it| !std::ptr::eq(it, table))
            };
            match global.settings_to_copy(&state, may_differ, node.options.clock.now_ms()) {
                None => copied = Some((state, copied.map_or_else(rt::now, |(_, since)| since))),
                Some(command) => match node.change_globally(&Command::Settings(command)).await {
                    Ok(()) => continue,
                    Err(error) => {
                        tracing::debug!(%error, "cannot copy the settings of replicas; retrying");
                        rt::sleep(POLL_INTERVAL).await;
                    }
                },
            }
        }
        tokio::select! {
            biased;
            changed = states.changed() => if changed.is_err() { return },
            () = rt::sleep(POLL_INTERVAL) => {}
        }
    }
}
