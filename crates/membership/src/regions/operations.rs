//! Resumes, on the leader of the global group, the operations on regions that have lost their executor.
//!
//! # Invariants
//!
//! - Taking over from an executor that is still running is safe: each step of either carries its precondition.
//! - A resumed operation computes its proofs again.
//!
//! Tested by `cluster_tests/regions/operations.rs` of `meridian-node`.

use crate::regions::state::RegionOperations;
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use meridian_admin::backend::AdminError;
use meridian_admin::fill_progress::FillProgress;
use meridian_admin::types::{Fill, ReplicaState};
use meridian_base::NodeId;
use meridian_control::global::RegionStatus;
use meridian_control::global::operations::{Add, Operation, Outcome, Selection, Work};
use meridian_replica::messages::regions::{RegionsRequest, RegionsResponse};
use meridian_replication::executions::Execution;
use meridian_replication::operations::{operation_executed_by, take_over};
use meridian_replication::regions::record;
use meridian_runtime as rt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// Interval between checks of the executors, and between the rounds of an addition.
const INTERVAL: Duration = Duration::from_millis(500);
/// How long an addition may make no progress before it fails.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);

/// The id by which `admin operations` lists an operation on a region.
pub fn operation_id(region: &str, work: &Work) -> String {
    let verb = match work {
        Work::Evacuate(_) => "evacuate",
        Work::Failback(_) => "failback",
        Work::Add(work) if work.is_rebuild => "rebuild",
        Work::Add(_) => "add-region",
        Work::Remove(_) => "remove-region",
        Work::Move(work) => {
            return format!("move-tables/{}", work.to.as_deref().unwrap_or("anywhere"));
        }
    };
    format!("{verb}/{region}")
}

/// Runs until the node stops.
pub async fn run(operations: Arc<RegionOperations>) {
    let mut resumed = FuturesUnordered::new();
    loop {
        let mut next = pin!(claim_next(&operations));
        let execution = loop {
            tokio::select! {
                biased;
                execution = &mut next => break execution,
                Some(()) = resumed.next() => {}
            }
        };
        resumed.push(resume(&operations, execution));
    }
}

/// Waits until this node leads the global group and has taken over an operation.
async fn claim_next(operations: &RegionOperations) -> Execution {
    let node = &operations.node;
    let mut states = node.control.watch_global();
    loop {
        drop(states.wait_for(|state| state.operations().iter().any(Operation::is_running)).await);
        rt::sleep(INTERVAL).await;
        if node.hosting.global().and_then(|group| group.leader_term()).is_none() {
            continue;
        }
        let global = node.control.global_state();
        for operation in global.operations().iter().filter(|it| it.is_running()) {
            if operations.progress_of(operation).await.is_some() {
                continue;
            }
            let execution = operations.replication.start_execution();
            if let Ok(Ok(_)) = node.control.global(&take_over(operation, &execution, None)).await {
                return execution;
            }
        }
    }
}

async fn resume(operations: &RegionOperations, execution: Execution) {
    let global = operations.node.control.global_state();
    let Some(Operation { region, work, .. }) = operation_executed_by(&global, execution.executor)
    else {
        return;
    };
    tracing::info!(region, kind = ?work.kind(), event = "operation_resumed", "resuming an operation on this node");
    let result = match (work, record(&global, region).map(|known| known.epoch)) {
        (Work::Move(work), _) => {
            operations.replication.finish_move(work, &execution).await;
            return;
        }
        (Work::Remove(_), _) | (_, Err(_)) => return,
        (Work::Evacuate(work), Ok(epoch)) => operations
            .replication
            .finish_evacuation(region, epoch, work, &execution)
            .await
            .map(drop),
        (Work::Failback(work), Ok(epoch)) => {
            operations.replication.finish_failback(region, epoch, *work, &execution).await.map(drop)
        }
        (Work::Add(work), Ok(_)) => {
            let result = operations.finish_addition(region, work, &execution).await;
            let outcome = result
                .as_ref()
                .map_or_else(|error| Outcome::Failed(error.to_string()), |()| Outcome::Completed);
            operations.replication.end_operation(&execution, outcome).await;
            result
        }
    };
    if let Err(error) = result {
        tracing::warn!(region, kind = ?work.kind(), %error, "an operation did not complete");
    }
}

impl RegionOperations {
    /// The progress that the executor of an operation reports, or `None` if it has stopped or cannot be reached.
    pub async fn progress_of(&self, operation: &Operation) -> Option<String> {
        let executor = NodeId(operation.executor.node);
        let request = RegionsRequest::Execution { tag: operation.executor.tag };
        match self.replication.ask_regions(executor, &request).await {
            Ok(RegionsResponse::Progress(progress)) => Some(progress),
            Ok(_) | Err(_) => None,
        }
    }

    /// Invites the region's nodes and backfills its tables. Also succeeds if another execution takes the operation
    /// over.
    async fn finish_addition(
        &self,
        region: &str,
        work: &Add,
        execution: &Execution,
    ) -> Result<(), AdminError> {
        let is_own = || {
            operation_executed_by(&self.node.control.global_state(), execution.executor).is_some()
        };
        let began = rt::now();
        while is_own() && !work.has_joined {
            match self.join_region(region, work, execution).await {
                Ok(()) => break,
                Err(AdminError::Unavailable(reason)) if began.elapsed() < STALL_TIMEOUT => {
                    execution.report(reason)
                }
                Err(error) => return Err(error),
            }
            rt::sleep(INTERVAL).await;
        }
        let wanted = match &work.tables {
            Selection::None => return Ok(()),
            Selection::All => None,
            Selection::Named(names) => Some(names.clone()),
            Selection::Former => {
                let global = self.node.control.global_state();
                Some(
                    global
                        .last_removal(region)
                        .into_iter()
                        .flat_map(|it| it.tables.clone())
                        .collect(),
                )
            }
        };
        let mut advanced = rt::now();
        let mut finished = 0;
        while is_own() {
            let responses = self.fill_from_all(region, wanted.clone()).await;
            let mut progress = FillProgress::of(&responses, wanted.as_deref());
            // A former table may have been deleted since.
            let global = self.node.control.global_state();
            let former = global.last_removal(region).filter(|_| work.is_rebuild);
            progress.missing.retain(|name| {
                work.tables != Selection::Former
                    && former.is_none_or(|it| !it.tables.contains(*name))
            });
            if progress.is_complete() {
                return progress
                    .failure()
                    .map_or(Ok(()), |failure| Err(AdminError::Refused(failure)));
            }
            let problem =
                progress.problem().map(|problem| format!(" ({problem})")).unwrap_or_default();
            let text = format!(
                "{} of {} tables are filled in {region}{problem}",
                progress.finished(),
                progress.tables.len()
            );
            // A backfill can take hours, and a region that is out of service needs its failback first.
            let is_waiting = !progress.with(&ReplicaState::Creating).is_empty()
                || !record(&self.node.control.global_state(), region)?.status.is_active();
            if is_waiting || progress.finished() > finished {
                advanced = rt::now();
                finished = progress.finished();
            } else if advanced.elapsed() >= STALL_TIMEOUT {
                return Err(AdminError::Refused(text));
            }
            execution.report(text);
            rt::sleep(INTERVAL).await;
        }
        Ok(())
    }

    /// Asks every other region to add its replicas in `region`. A Lost region is skipped, unless it may be the only one
    /// with a named table.
    async fn fill_from_all(&self, region: &str, tables: Option<Vec<String>>) -> Vec<Fill> {
        let global = self.node.control.global_state();
        let are_named = tables.is_some();
        let request = RegionsRequest::Fill { region: region.to_owned(), tables };
        let mut asked = Vec::new();
        for (name, source) in global.regions().iter().filter(|(name, _)| *name != region) {
            let nodes: Vec<NodeId> = global.nodes_of(name).map(|(id, _)| id).collect();
            if !nodes.is_empty() && (are_named || source.status != RegionStatus::Lost) {
                asked.push(self.fill_from(name, nodes, &request));
            }
        }
        join_all(asked).await
    }

    async fn fill_from(&self, source: &str, nodes: Vec<NodeId>, request: &RegionsRequest) -> Fill {
        for node in nodes {
            if self.node.is_alive(node)
                && let Ok(RegionsResponse::Fill(fill @ Fill { problem: None, .. })) =
                    self.replication.ask_regions(node, request).await
            {
                return fill;
            }
        }
        Fill {
            problem: Some(format!("{source} does not respond, or has no quorum")),
            ..Fill::default()
        }
    }
}
