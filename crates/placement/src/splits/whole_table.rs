//! Executes a recorded request to split a whole table: one partition at a time, so that writes pause in only one.
//!
//! Tested by `cluster_tests/splits/whole_table.rs` of `meridian-node`.

use super::manual::SplitError;
use crate::splits::procedure::Splits;
use meridian_base::TableId;
use meridian_control::global::operations::Outcome;
use meridian_control::region::{Command, TableSplitChange};
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;

/// The attempts for one partition. Together they outlast a change of its leader.
const ATTEMPTS_MAX: u32 = 30;
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Runs until the request ends.
pub async fn run(node: &Arc<Splits>, table: TableId, term: u64) {
    let (mut attempted, mut failures) = (None, 0);
    loop {
        let state = node.control.region_state();
        let split = state.table_by_id(table).and_then(|it| it.requested_split.as_ref());
        let Some(split) = split.filter(|it| it.is_running()) else { return };
        let (number, next) = (split.number, split.pending.first().copied());
        if attempted.replace((number, next)) != Some((number, next)) {
            failures = 0;
        }
        let outcome = match next {
            None => Outcome::Completed,
            Some(partition) => {
                let Err(reason) = node.split_partition(partition).await else { continue };
                failures += u32::from(!matches!(reason, SplitError::Busy(_)));
                if failures < ATTEMPTS_MAX && !matches!(reason, SplitError::Indivisible(_)) {
                    rt::sleep(RETRY_INTERVAL).await;
                    continue;
                }
                Outcome::Failed(format!("cannot split partition {partition}: {reason}"))
            }
        };
        let change = TableSplitChange::End { at_ms: node.options.clock.now_ms(), outcome };
        // If this fails, the task is started again.
        let _ =
            node.control.region_in_term(term, &Command::TableSplit { table, number, change }).await;
        return;
    }
}
