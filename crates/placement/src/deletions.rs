//! Ends the deletion of tables whose partitions may hold the decisions of transactions on other tables.
//!
//! # Invariants
//!
//! - A table is removed only after each partition refuses commits and has resolved its committed transactions
//!   everywhere, unless an operator [forces](force_deletion) it. A participant therefore aborts a transaction whose home
//!   partition is deleted.
//!
//! Tested by `cluster_tests/tables/transact_deletion.rs` of `meridian-node`.

use meridian_admin::backend::AdminError;
use meridian_admin::types::{Dropped, TableFinding, TableFindingKind, TableState};
use meridian_base::{PartitionId, TableId, boxed};
use meridian_control::region::{Command, RegionState, Stage, TableRecord};
use meridian_partition::transact::{Participant, Transact, TransactResponse};
use meridian_replica::context::NodeContext;
use meridian_replica::errors::{admin_result, unavailable_error};
use meridian_replica::tasks::backoff::Backoff;
use meridian_replica::tasks::task_board::TaskState;
use meridian_runtime as rt;
use meridian_transactions::transact_at;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The name under which a stalled deletion reports to the task board.
const TASK: &str = "delete table";
/// How long a deletion makes no progress before it is reported.
const REPORT_AFTER: Duration = Duration::from_secs(10);
/// How long a forced deletion waits without progress, so that available partitions finish their transactions.
const FORCE_AFTER: Duration = Duration::from_secs(2);
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// The maximum number of partitions that a report names.
const NAMED_MAX: usize = 8;

struct Progress {
    closed: BTreeSet<PartitionId>,
    /// The closed partitions whose children serve requests.
    sealed: BTreeSet<PartitionId>,
    /// The partitions that responded to the last attempt, but have unresolved transactions.
    unresolved: BTreeSet<PartitionId>,
    backoff: Backoff,
}

enum Outcome {
    Closed,
    /// Describes what the deletion waits for.
    Stalled(String),
    /// The table has been removed.
    Gone,
}

impl Progress {
    fn new() -> Self {
        Progress {
            closed: BTreeSet::new(),
            sealed: BTreeSet::new(),
            unresolved: BTreeSet::new(),
            backoff: Backoff::new(BACKOFF_MIN, BACKOFF_MAX),
        }
    }

    /// The partitions to close. The pending children of an unsealed parent do not exist.
    fn remaining(&self, state: &RegionState, table: &TableRecord) -> Vec<PartitionId> {
        let records = table.all_partitions().filter_map(|id| state.partitions().get(&id));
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
            let node = Arc::clone(node);
            let place = Participant { table, partition };
            rt::spawn(async move {
                node.until_stopped(transact_at(&node, place, Transact::Close)).await
            })
        }));
        self.unresolved.clear();
        for (id, call) in partitions.iter().zip(calls) {
            match call.await {
                Ok(Some(Ok(TransactResponse::Closed { is_finished: true, is_sealed }))) => {
                    self.closed.insert(*id);
                    self.sealed.extend(is_sealed.then_some(*id));
                }
                Ok(Some(Ok(_))) => _ = self.unresolved.insert(*id),
                _ => {}
            }
        }
        self.closed.len() > before
    }

    /// Closes partitions until none remains, or none has closed for `timeout`.
    async fn close_all(
        &mut self,
        node: &Arc<NodeContext>,
        id: TableId,
        timeout: Duration,
    ) -> Outcome {
        let mut deadline = rt::now() + timeout;
        loop {
            let state = node.control.region_state();
            // A replica that is added again has the same id.
            let Some(table) = state.table_by_id(id).filter(|it| it.is_closing) else {
                return Outcome::Gone;
            };
            let remaining = self.remaining(&state, table);
            if remaining.is_empty() {
                return Outcome::Closed;
            }
            if self.close(node, id, &remaining).await {
                deadline = rt::now() + timeout;
                self.backoff.reset();
            } else if rt::now() >= deadline {
                return Outcome::Stalled(self.describe(&remaining));
            } else {
                self.backoff.wait().await;
            }
        }
    }

    fn describe(&self, remaining: &[PartitionId]) -> String {
        let named = remaining.iter().take(NAMED_MAX).map(|id| match self.unresolved.contains(id) {
            true => format!(
                "partition {id} has committed a transaction that another partition has not applied"
            ),
            false => format!("partition {id} is unavailable"),
        });
        let rest = remaining.len().saturating_sub(NAMED_MAX);
        let rest = (rest > 0).then(|| format!("{rest} more partitions have not finished"));
        Vec::from_iter(named.chain(rest)).join("; ")
    }
}

/// Runs until the table is removed. The task is cancelled when the term ends.
pub(super) async fn run(node: &Arc<NodeContext>, id: TableId, term: u64) {
    let mut progress = Progress::new();
    let mut report = None;
    loop {
        match progress.close_all(node, id, REPORT_AFTER).await {
            Outcome::Closed => break,
            Outcome::Gone => return,
            Outcome::Stalled(reason) => {
                let report = report.get_or_insert_with(|| {
                    let table = node.table_name(id);
                    tracing::warn!(table, reason, event = "deletion_stalled",
                        "a table stays DELETING until its transactions are complete; see `meridian admin status`");
                    node.tasks.begin(TASK, table)
                });
                report.record_failure(reason);
            }
        }
    }
    // If this fails, the task is started again, because the table still exists.
    let _ = node.control.propose_region_in_term(term, &Command::TableGone { table: id }).await;
}

/// The deletions that make no progress, if this node leads the region group.
pub fn stalled_deletions(node: &NodeContext) -> Vec<TableFinding> {
    let tasks = node.tasks.all().into_iter().filter(|task| task.name == TASK);
    let findings = tasks.filter_map(|task| {
        let TaskState::Failing { error, .. } = task.state else { return None };
        Some(TableFinding {
            region: node.options.region.clone(),
            table: task.about,
            kind: TableFindingKind::StalledDeletion,
            settings: vec![error],
        })
    });
    findings.collect()
}

/// Removes a table whose deletion waits for its transactions, even if some of them then remain partial.
#[boxed]
pub async fn force_deletion(node: &Arc<NodeContext>, name: &str) -> Result<Dropped, AdminError> {
    let state = node.confirmed_region_state().await;
    let state = state.ok_or_else(|| unavailable_error("the region group has no quorum"))?;
    let table = state.tables().get(name).ok_or_else(|| AdminError::table_not_found(name))?;
    if !table.is_closing {
        return Err(AdminError::Refused(format!(
            "table {name} has no deletion that waits for transactions; delete it with DeleteTable"
        )));
    }
    if state.has_backup_in_progress(table.id) {
        return Err(AdminError::Refused(format!(
            "the deletion of table {name} waits for a backup; see `meridian admin operations`"
        )));
    }
    let outcome = Progress::new().close_all(node, table.id, FORCE_AFTER).await;
    if let Outcome::Stalled(reason) = outcome {
        admin_result(node.control.region(&Command::TableGone { table: table.id }).await)?;
        tracing::warn!(
            table = name,
            reason,
            event = "deletion_forced",
            "a deletion was forced; an unacknowledged transaction that began with this table may be incomplete \
             in other tables"
        );
    }
    Ok(Dropped { table: name.to_owned(), status: TableState::Deleting })
}
