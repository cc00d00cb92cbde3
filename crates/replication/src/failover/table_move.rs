//! Moves the write region of tables with the proof of a handover.
//!
//! # Invariants
//!
//! - A move completes only if no region accepts writes any more, and each region that will has merged them all.
//! - No request is blocked until a dry run of the proof has succeeded.
//! - A move that cannot be proven is cancelled in the global group. No region resumes on a timeout of its own.
//!
//! Tested by `cluster_tests/regions/table_moves.rs` of `meridian-node`, and by the simulation's `moves`.

use crate::context::Replication;
use crate::errors::ProofError;
use crate::executions::Execution;
use crate::failover::handover::outcome_counter;
use crate::failover::handover_proof::Proof;
use futures_util::future::try_join_all;
use meridian_admin::backend::AdminError;
use meridian_admin::types::TablesMoved;
use meridian_base::boxed;
use meridian_control::global::operations::{Kind, Operation, Outcome, TableMove, Work};
use meridian_control::global::{Command, Expected, GlobalState, GlobalTable, Refusal};
use meridian_control::table::ReplicaStatus;
use meridian_control::table_route::RouteRefusal;
use meridian_replica::errors::{admin_result, unavailable_error};
use meridian_replica::messages::regions::RegionsRequest;
use meridian_runtime as rt;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long the targets may take to catch up before requests are blocked.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the proof may block the tables' requests. It is shorter than their deadline.
const PROOF_TIMEOUT: Duration = Duration::from_secs(3);
/// The additional timeout for each partition, because sleeping partitions are woken a few at a time.
const TIMEOUT_PER_PARTITION: Duration = Duration::from_millis(50);
/// How often a move is planned again because another operation or a change of its tables intervened.
const ATTEMPTS_MAX: usize = 8;

/// The error for an operator who has named a table or a region that cannot be used.
pub fn route_error(refusal: RouteRefusal) -> AdminError {
    match refusal {
        RouteRefusal::NotGlobal { .. } => AdminError::TableNotFound(refusal.to_string()),
        _ => AdminError::Refused(refusal.to_string()),
    }
}

/// How a move has ended, as far as its executor knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MoveEnd {
    Completed,
    Cancelled,
    Unknown,
}

/// The reason why an executor did not complete a move.
#[derive(Debug, thiserror::Error)]
enum MoveError {
    #[error("the operation has ended")]
    Ended,
    #[error(transparent)]
    Unproven(#[from] ProofError),
    #[error(transparent)]
    Proposal(AdminError),
    #[error("other commands kept changing the tables or the regions")]
    Contended,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// An operator or a failback has chosen the new write region permanently.
    Choice,
    Evacuation,
}

impl Replication {
    /// The current global state, for a change of the routes of `tables`.
    pub async fn state_for_routes(
        &self,
        tables: &[String],
    ) -> Result<std::sync::Arc<GlobalState>, AdminError> {
        if tables.is_empty() {
            return Err(AdminError::Invalid("`tables` must name at least one table".to_owned()));
        }
        self.confirmed_state().await
    }

    /// The current global state, for a command that has changed nothing yet.
    pub async fn confirmed_state(&self) -> Result<std::sync::Arc<GlobalState>, AdminError> {
        self.await_global_quorum().await.map_err(|_| {
            unavailable_error(
                "nothing was changed, because this node cannot reach a majority of the global group; \
                 see `meridian admin status`",
            )
        })
    }

    /// Moves the tables, waits for a move that is in progress, or reports that they are already there. A move to their
    /// current write region clears the record of their former write regions.
    pub async fn move_tables(
        &self,
        tables: Vec<String>,
        to: Option<String>,
    ) -> Result<TablesMoved, AdminError> {
        self.move_for(Purpose::Choice, tables, to).await
    }

    /// Moves the tables out of a region that is being evacuated. They record it as a former write region, for its
    /// failback.
    pub(super) async fn displace_tables(
        &self,
        tables: Vec<String>,
        to: &str,
    ) -> Result<TablesMoved, AdminError> {
        self.move_for(Purpose::Evacuation, tables, Some(to.to_owned())).await
    }

    /// Moves the tables that a failover or an evacuation took from an Active region back to it, and returns their
    /// names. They move together or not at all.
    #[boxed]
    pub async fn return_write_regions(&self, region: &str) -> Result<Vec<String>, AdminError> {
        let global = self.confirmed_state().await?;
        let tables = global.tables_displaced_from(region);
        if tables.is_empty() {
            return Ok(tables);
        }
        Ok(self.move_tables(tables, Some(region.to_owned())).await?.tables)
    }

    #[boxed]
    async fn move_for(
        &self,
        purpose: Purpose,
        tables: Vec<String>,
        to: Option<String>,
    ) -> Result<TablesMoved, AdminError> {
        let mut took_ms = None;
        for _ in 0..ATTEMPTS_MAX {
            let global = self.state_for_routes(&tables).await?;
            let is_temporary = purpose == Purpose::Evacuation;
            let mut work = TableMove { tables: BTreeSet::new(), to: to.clone(), is_temporary };
            for name in &tables {
                let table = global.routable_table(name, to.as_deref()).map_err(route_error)?;
                let clears_former_regions =
                    purpose == Purpose::Choice && !table.former_write_regions.is_empty();
                if table.write_region.is_moving
                    || table.write_region.region != to
                    || clears_former_regions
                {
                    work.tables.insert(name.clone());
                }
            }
            if work.tables.is_empty() {
                return Ok(TablesMoved { tables, write_region: to, took_ms });
            }
            let ended = match global.running_operation(work.subject(), Kind::Move) {
                Some(running @ Operation { work: Work::Move(other_move), .. })
                    if !other_move.tables.is_disjoint(&work.tables) =>
                {
                    Some(self.await_completion(running).await?)
                }
                Some(unrelated) => self.await_completion(unrelated).await.ok().and(None),
                None => self.attempt_move(&global, &work).await?,
            };
            took_ms = ended.as_ref().map(Operation::total_duration_ms).or(took_ms);
            let is_done = |it: &Operation| matches!(&it.work, Work::Move(done) if *done == work);
            if ended.as_ref().is_some_and(is_done) {
                return Ok(TablesMoved { tables, write_region: to, took_ms });
            }
        }
        Err(unavailable_error("other commands keep changing these tables; repeat the command"))
    }

    /// Returns the completed operation, or `None` if nothing began because `global` is no longer current.
    async fn attempt_move(
        &self,
        global: &GlobalState,
        work: &TableMove,
    ) -> Result<Option<Operation>, AdminError> {
        let execution = self.start_execution();
        let begin = self.begin_command(&execution, work.subject(), Work::Move(work.clone()));
        admin_result(Ok(global.dry_run(std::slice::from_ref(&begin))))?;
        let is_moved = |table| {
            work.tables
                .iter()
                .any(|name| global.tables().get(name).is_some_and(|it| it.table == table))
        };
        let awaited = self.await_parked(|it| {
            is_moved(it.table)
                && !it.involves_lost_region
                && work.to.as_ref().is_none_or(|to| *to == it.target)
        });
        if let Err(parked) = awaited.await {
            return Err(AdminError::Refused(format!("nothing was moved: {parked}")));
        }
        if let Err(reason) = self.prove_move(global, work, None, CATCH_UP_TIMEOUT).await {
            return Err(AdminError::Refused(format!("nothing was moved: {reason}")));
        }
        let expected =
            work.tables.iter().map(|name| global.table_version_precondition(name)).collect();
        match self.node.control.global(&Command::If { expected, commands: vec![begin] }).await {
            Ok(Err(Refusal::StaleVersion { .. } | Refusal::StaleOperation)) => return Ok(None),
            begun => admin_result(begun)?,
        };
        let Some(begun) = self.operation_of(&execution) else { return Ok(None) };
        self.finish_move(work, &execution).await;
        // If its outcome could not be recorded, the leader of the global group continues the operation.
        drop(execution);
        self.await_completion(&begun).await.map(Some)
    }

    /// Cancels a move, even if another executor takes it over meanwhile.
    pub async fn cancel_move(&self, id: u64) -> Result<(), AdminError> {
        for _ in 0..ATTEMPTS_MAX {
            let global = self.confirmed_state().await?;
            let Some(record) = global.operations().iter().find(|it| it.id == id) else { break };
            match record.ended {
                None => {}
                Some((_, Outcome::Completed)) => {
                    return Err(AdminError::Refused(
                        "the move is past its point of no return: `meridian admin table move` moves the tables back"
                            .to_owned(),
                    ));
                }
                Some(_) => return Ok(()),
            }
            match self
                .node
                .control
                .global(&self.end_command(record.executor, Outcome::Cancelled))
                .await
            {
                Ok(Err(Refusal::StaleOperation)) => {}
                done => return admin_result(done).map(drop),
            }
        }
        Err(unavailable_error(
            "the move changed during the command; see `meridian admin operations`",
        ))
    }

    /// Completes or cancels the move that an execution is responsible for.
    #[boxed]
    pub async fn finish_move(&self, work: &TableMove, execution: &Execution) -> MoveEnd {
        execution.report("waiting for the last writes to arrive");
        let failure = self.complete_move(work, execution).await.err();
        if let Some(reason) = &failure {
            let outcome = Outcome::Failed(format!("the tables were not moved: {reason}"));
            self.end_operation(execution, outcome).await;
        }
        // A completion that timed out may have been applied, so only the record tells the outcome.
        let global = self.node.control.global_state();
        let record = global.operations().iter().find(|it| it.executor == execution.executor);
        let end = match record.filter(|it| !it.is_running()) {
            _ if failure.is_none() => MoveEnd::Completed,
            Some(ended) if ended.is_completed() => MoveEnd::Completed,
            Some(_) => MoveEnd::Cancelled,
            None => MoveEnd::Unknown,
        };
        let tables = &work.tables;
        let reason = failure.map(|error| error.to_string());
        match end {
            MoveEnd::Completed => {
                outcome_counter("proven").increment(1);
                tracing::info!(?tables, to = work.subject(), "tables were moved");
            }
            MoveEnd::Cancelled => {
                outcome_counter("cancelled").increment(1);
                tracing::warn!(?tables, reason, "a move of tables was cancelled");
            }
            MoveEnd::Unknown => {
                tracing::warn!(
                    ?tables,
                    reason,
                    "a move of tables is left to the leader of the global group"
                );
            }
        }
        end
    }

    async fn complete_move(
        &self,
        work: &TableMove,
        execution: &Execution,
    ) -> Result<(), MoveError> {
        for _ in 0..ATTEMPTS_MAX {
            let operation = self.operation_of(execution).ok_or(MoveError::Ended)?;
            let global = self.node.control.global_state();
            let proven = async {
                rt::planted!(MoveWithoutProof, return Ok(()));
                self.prove_move(&global, work, Some(operation.id), self.proof_timeout(work)).await
            };
            proven.await?;
            let regions = global.regions().iter();
            let regions =
                regions.map(|(name, it)| Expected::Region { name: name.clone(), epoch: it.epoch });
            let tables = work.tables.iter().map(|name| global.table_version_precondition(name));
            let executor = execution.executor;
            let at_ms = self.node.options.clock.now_ms();
            let commands = vec![Command::CompleteMove { executor, at_ms }];
            let complete = Command::If { expected: regions.chain(tables).collect(), commands };
            match self.node.control.global(&complete).await {
                Ok(Err(Refusal::StaleVersion { .. } | Refusal::StaleEpoch { .. })) => {}
                done => return admin_result(done).map(drop).map_err(MoveError::Proposal),
            }
        }
        Err(MoveError::Contended)
    }

    fn proof_timeout(&self, work: &TableMove) -> Duration {
        let catalog = self.node.catalog();
        let partitions = |name: &String| catalog.table(name).map_or(4, |it| it.partitions.len());
        let partitions: usize = work.tables.iter().map(partitions).sum();
        PROOF_TIMEOUT + TIMEOUT_PER_PARTITION * u32::try_from(partitions).unwrap_or(u32::MAX)
    }

    /// Proves the move that began at `epoch`. Without an epoch, it is a dry run that fences nothing.
    async fn prove_move(
        &self,
        global: &GlobalState,
        work: &TableMove,
        epoch: Option<u64>,
        timeout: Duration,
    ) -> Result<(), ProofError> {
        let mut by_target: BTreeMap<&str, Vec<&GlobalTable>> = BTreeMap::new();
        for name in &work.tables {
            let table = global.routable_table(name, work.to.as_deref())?;
            let targets = global.regions().iter().filter(|(region, record)| {
                work.to.as_ref().is_none_or(|to| to == *region)
                    && record.takes_traffic()
                    && table.status_in(region) == Some(ReplicaStatus::Active)
            });
            targets.for_each(|(target, _)| by_target.entry(target).or_default().push(table));
        }
        let proofs = by_target.into_iter().map(async |(target, tables)| {
            let mut by_source: BTreeMap<String, BTreeSet<_>> = BTreeMap::new();
            for table in &tables {
                for source in global.move_sources(table, target) {
                    by_source.entry(source).or_default().insert(table.table);
                }
            }
            let proof = Proof::new(self, global, target, timeout)?;
            let delivered = by_source.iter().map(async |(source, tables)| {
                let proof = proof.for_tables(tables);
                let ids = tables.iter().map(|id| id.0).collect();
                let request = match epoch {
                    Some(epoch) => RegionsRequest::FenceTables {
                        tables: ids,
                        epoch,
                        target: target.to_owned(),
                    },
                    None => RegionsRequest::ReplicationStatus,
                };
                match source == target {
                    true => proof.prove_fenced(&request).await,
                    false => proof.prove_delivered_from(source, &request).await,
                }
            });
            try_join_all(delivered.collect::<Vec<_>>()).await?;
            proof.for_tables(&tables.iter().map(|table| table.table).collect()).prove_merged().await
        });
        try_join_all(proofs.collect::<Vec<_>>()).await.map(drop)
    }
}
