//! Executes a recorded request to split a whole table: one partition at a time, so that writes pause in only one.
//!
//! Tested by `cluster_tests/splits/whole_table.rs` of `meridian-node`.

use super::errors::Obstacle;
use crate::splits::procedure::Splits;
use meridian_base::TableId;
use meridian_control::global::operations::Outcome;
use meridian_control::region::{Command, TableSplitChange};
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of attempts for one partition. Together they outlast a change of its leader.
const ATTEMPTS_MAX: u32 = 30;
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Runs until the request ends.
pub async fn run(splits: &Arc<Splits>, table: TableId, term: u64) {
    let node = &splits.node;
    let mut attempted = None;
    let mut failures = 0;
    loop {
        let state = node.control.region_state();
        let split = state.table_by_id(table).and_then(|it| it.requested_split.as_ref());
        let Some(split) = split.filter(|it| it.is_running()) else { return };
        let number = split.number;
        let next = split.pending.first().copied();
        if attempted.replace((number, next)) != Some((number, next)) {
            failures = 0;
        }
        let outcome = match next {
            None => Outcome::Completed,
            Some(partition) => {
                let Err(reason) = splits.split_partition(partition).await else { continue };
                failures += u32::from(!reason.obstacle().is_some_and(Obstacle::is_temporary));
                if failures < ATTEMPTS_MAX && reason.obstacle() != Some(&Obstacle::Indivisible) {
                    rt::sleep(RETRY_INTERVAL).await;
                    continue;
                }
                Outcome::Failed(format!("cannot split partition {partition}: {reason}"))
            }
        };
        let change = TableSplitChange::End { at_ms: node.options.clock.now_ms(), outcome };
        // If this fails, the task is started again.
        let _ = node
            .control
            .propose_region_in_term(term, &Command::TableSplit { table, number, change })
            .await;
        return;
    }
}
