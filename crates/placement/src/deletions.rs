//! Ends the deletion of tables whose partitions may hold the decisions of transactions on other tables.
//!
//! # Invariants
//!
//! - A table is removed only after each partition refuses commits and has resolved its committed transactions
//!   everywhere, or after [`STALL_TIMEOUT`]. A participant therefore aborts a transaction whose home is deleted.
//!
//! Tested by `cluster_tests/tables/transact_deletion.rs` of `meridian-node`.

use meridian_base::{PartitionId, TableId};
use meridian_control::region::{Command, RegionState, Stage, TableRecord};
use meridian_partition::transact::{Place, Transact, TransactAnswer};
use meridian_replica::context::NodeContext;
use meridian_runtime as rt;
use meridian_transactions::transact_at;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// How long a deletion waits without progress. A table that has lost its majority must remain deletable.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Default)]
struct Progress {
    closed: BTreeSet<PartitionId>,
    /// The closed partitions whose children serve requests.
    sealed: BTreeSet<PartitionId>,
}

impl Progress {
    /// The partitions to close. The pending children of an unsealed parent do not exist.
    fn remaining(&self, state: &RegionState, table: &TableRecord) -> Vec<PartitionId> {
        let records = table.family().filter_map(|id| state.partitions().get(&id));
        let existing = records.filter(|it| {
            it.stage != Stage::Pending || it.parent.is_some_and(|id| self.sealed.contains(&id))
        });
        existing.map(|it| it.id).filter(|id| !self.closed.contains(id)).collect()
    }

    /// Returns true if any of the partitions is now closed.
    async fn close(
        &mut self,
        node: &Arc<NodeContext>,
        table: TableId,
        partitions: &[PartitionId],
    ) -> bool {
        let before = self.closed.len();
        let calls = Vec::from_iter(partitions.iter().map(|&partition| {
            let (node, place) = (Arc::clone(node), Place { table, partition });
            rt::spawn(async move {
                node.until_stopped(transact_at(&node, place, Transact::Close)).await
            })
        }));
        for (id, call) in partitions.iter().zip(calls) {
            if let Ok(Some(Ok(TransactAnswer::Closed { is_finished: true, is_sealed }))) =
                call.await
            {
                self.closed.insert(*id);
                self.sealed.extend(is_sealed.then_some(*id));
            }
        }
        self.closed.len() > before
    }
}

/// Runs until the table is removed. It is cancelled with the term, because the failures of an isolated leader prove no
/// stall.
pub(super) async fn run(node: &Arc<NodeContext>, id: TableId, term: u64) {
    let (mut progress, mut stalled) = (Progress::default(), Duration::ZERO);
    loop {
        let (state, began) = (node.control.region_state(), rt::now());
        // A replica that is added again has the same id.
        let Some(table) = state.table_by_id(id).filter(|it| it.is_closing) else { return };
        let remaining = progress.remaining(&state, table);
        if remaining.is_empty() || stalled >= STALL_TIMEOUT {
            let result = node.control.region_in_term(term, &Command::TableGone { table: id }).await;
            if matches!(result, Ok(Ok(_))) && !remaining.is_empty() {
                tracing::warn!(
                    table = table.name,
                    partitions = remaining.len(),
                    event = "deletion_timed_out",
                    "a table was deleted while partitions were unavailable; an unacknowledged transaction that \
                     began with it may be incomplete in other tables"
                );
            }
            return;
        }
        if progress.close(node, id, &remaining).await {
            stalled = Duration::ZERO;
        } else {
            rt::sleep(RETRY_INTERVAL).await;
            // A pause of this process must not exhaust the timeout in one attempt.
            stalled += began.elapsed().min(STALL_TIMEOUT / 4);
        }
    }
}
