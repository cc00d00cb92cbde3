//! Runs exports, imports and bulk puts on the leader of the region group.
//!
//! # Invariants
//!
//! - Only the leader runs jobs. A new leader restarts a job under the same id and writes the same
//!   output. A bulk put resumes from its checkpoint.
//! - At most [`RUNNING_MAX`] of a kind run at a time, the oldest first.
//!
//! Tested by `cluster_tests/backup/jobs.rs`.

mod abandoned;
mod bulk_put;
mod data_files;
mod exporter;
mod fence;
mod files;
mod importer;
pub mod rewind;
mod steps;

pub use bulk_put::Authorizer;
pub use steps::JobSteps;

use crate::archive::Archive;
use async_trait::async_trait;
use exporter::Exporter;
use importer::Importer;
use meridian_api::backend::{BackendError, ChangeError};
use meridian_base::{TableId, boxed};
use meridian_control::feature_level::Feature;
use meridian_control::region::{
    Command, Done, ExportCommand, ExportRecord, ExportRequest, Failure, ImportCommand,
    ImportRecord, ImportRequest, JobId, RegionState,
};
use meridian_replica::control::control_client::ProposalError;
use meridian_replica::tasks::backoff::Backoff;
use meridian_replica::tasks::leader_tasks::Next;
use meridian_replica::tasks::region_tasks::{Follows, RegionTask};
use meridian_replica::tasks::subtasks::Subtasks;
use meridian_replica::tasks::task::Task;
use meridian_runtime as rt;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Jobs of a kind that run at a time.
pub const RUNNING_MAX: usize = 4;
/// The maximum number of input objects of a job, as in DynamoDB.
const OBJECTS_MAX: usize = 50_000;
/// Interval between checks for jobs whose tasks have returned without ending them.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Initial and maximum backoff after a failure.
const BACKOFF_MIN: Duration = Duration::from_millis(200);
const BACKOFF_MAX: Duration = Duration::from_secs(10);
/// How often a job is tried again before it fails.
const ATTEMPTS_MAX: u32 = 10;

/// Why a job stopped.
#[derive(Debug, thiserror::Error)]
pub enum Stop {
    /// It fails, and is not tried again.
    #[error("{}: {}", .0.code, .0.message)]
    Failed(Failure),
    /// It may be tried again.
    #[error("{0}")]
    Again(String),
}

impl Stop {
    pub fn failed(code: &str, message: impl Into<String>) -> Self {
        Stop::Failed(Failure { code: code.to_owned(), message: message.into() })
    }

    pub fn again(why: impl ToString) -> Self {
        Stop::Again(why.to_string())
    }
}

pub struct Jobs {
    node: Arc<Archive>,
    authorizer: Arc<dyn Authorizer>,
    steps: JobSteps,
    exports: Subtasks<JobId>,
    abandoned_exports: Subtasks<JobId>,
    imports: Subtasks<JobId>,
    aborted_imports: Subtasks<JobId>,
    bulk_puts: Subtasks<JobId>,
}

impl Jobs {
    pub fn new(node: Arc<Archive>, authorizer: Arc<dyn Authorizer>, steps: JobSteps) -> Self {
        Jobs {
            node,
            authorizer,
            steps,
            exports: Subtasks::default(),
            abandoned_exports: Subtasks::default(),
            imports: Subtasks::default(),
            aborted_imports: Subtasks::default(),
            bulk_puts: Subtasks::default(),
        }
    }
}

#[async_trait]
impl RegionTask for Jobs {
    fn follows(&self) -> Follows {
        Follows::Region
    }

    async fn tick(&mut self, term: u64) -> Result<Next, String> {
        let (node, state) = (&self.node, self.node.control.region_state());
        let (exports, imports) = (&state.jobs().exports, &state.jobs().imports);
        let unfinished = exports.values().filter(|job| job.ended.is_none()).map(|job| job.id);
        self.exports.reconcile(due(unfinished, &self.exports), |id| {
            let (export, steps) = (exports[id].clone(), self.steps.begin(*id));
            Exporter { node: Arc::clone(node), term, export, steps }.start()
        });
        let abandoned = exports.values().filter(|job| job.files.are_abandoned).map(|job| job.id);
        self.abandoned_exports.reconcile(abandoned, |id| {
            Task::start_background(abandoned::clean(Arc::clone(node), term, exports[id].clone()))
        });
        let start = |id: &JobId| {
            let (node, import) = (Arc::clone(node), imports[id].clone());
            let (token, steps) = (node.job_token(term), self.steps.begin(*id));
            Importer { token, node, term, import, steps, counts: Default::default() }.start()
        };
        let unfinished = |is_aborted: bool| {
            let unfinished = imports.values().filter(|job| job.ended.is_none());
            unfinished.filter(move |job| job.is_aborted == is_aborted).map(|job| job.id)
        };
        self.imports.reconcile(due(unfinished(false), &self.imports), start);
        // These only wait for the deletion of their tables, and need no turn.
        self.aborted_imports.reconcile(unfinished(true), start);
        self.reconcile_bulk_puts(term, &state);
        Ok(Some(POLL_INTERVAL))
    }
}

impl Jobs {
    fn reconcile_bulk_puts(&mut self, term: u64, state: &RegionState) {
        let unfinished = || state.unfinished_bulk_puts();
        let mut wanted: BTreeSet<JobId> =
            unfinished().map(|it| it.id).filter(|id| self.bulk_puts.contains(id)).collect();
        for record in unfinished() {
            // A cancellation does not wait for the operation's turn.
            if wanted.len() < RUNNING_MAX || record.is_stopping() {
                wanted.insert(record.id);
            }
        }
        self.bulk_puts.reconcile(wanted, |id| {
            let (node, authorizer) = (Arc::clone(&self.node), Arc::clone(&self.authorizer));
            let record = unfinished().find(|it| it.id == *id).expect("it is wanted").clone();
            Task::start_background(bulk_put::run(bulk_put::Operation {
                node,
                authorizer,
                term,
                record,
                steps: self.steps.begin(*id),
            }))
        });
    }
}

/// Of the unfinished jobs, the oldest and those that are already running.
fn due(unfinished: impl Iterator<Item = JobId>, running: &Subtasks<JobId>) -> Vec<JobId> {
    let due = unfinished.enumerate().filter(|(at, id)| *at < RUNNING_MAX || running.contains(id));
    due.map(|(_, id)| id).collect()
}

/// How often a job was tried, and how long it waits before it is tried again.
pub struct Attempts {
    id: JobId,
    left: u32,
    backoff: Backoff,
}

impl Attempts {
    pub fn of(id: JobId) -> Self {
        Attempts { id, left: ATTEMPTS_MAX, backoff: Backoff::new(BACKOFF_MIN, BACKOFF_MAX) }
    }

    /// Waits until the job may be tried again; gives the failure of one that is not.
    pub async fn after(&mut self, stop: Stop) -> Option<Failure> {
        let id = self.id;
        match stop {
            Stop::Failed(failure) => {
                tracing::warn!(%id, code = failure.code, why = failure.message, "a job failed");
                return Some(failure);
            }
            Stop::Again(why) => tracing::warn!(%id, %why, "a job was interrupted; retrying"),
        }
        self.left = self.left.saturating_sub(1);
        if self.left == 0 {
            let (code, message) = ("InternalServerError", "Internal server error");
            return Some(Failure { code: code.to_owned(), message: message.to_owned() });
        }
        self.backoff.wait().await;
        None
    }
}

impl Archive {
    /// Tells the region group of a job until it is heard, as its leader in a term: another one may be doing
    /// the same job.
    pub async fn report_job(&self, term: u64, command: &Command) {
        let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
        loop {
            match self.propose_in_term(term, command).await {
                Ok(()) => return,
                Err(ProposalError::Refused(refusal)) => {
                    tracing::warn!(%refusal, "the region group refused to record the end of a job");
                    return;
                }
                Err(why @ (ProposalError::NotApplied | ProposalError::Unknown)) => {
                    tracing::debug!(%why, "cannot report the end of a job to the region group; retrying")
                }
            }
            backoff.wait().await;
        }
    }

    /// Drops `work` as soon as `check` fails for a state of the region.
    async fn interruptible<T, R>(
        &self,
        check: impl Fn(&RegionState) -> Result<R, Stop>,
        work: impl Future<Output = Result<T, Stop>>,
    ) -> Result<T, Stop> {
        let mut states = self.control.watch_region();
        let interrupted = async move {
            loop {
                check(&states.borrow_and_update())?;
                states.changed().await.map_err(Stop::again)?;
            }
        };
        tokio::select! {
            biased;
            stop = interrupted => stop,
            result = work => result,
        }
    }

    fn next_job(&self) -> JobId {
        let random = u32::try_from(rt::random() >> 32).unwrap_or_default();
        JobId { at_ms: self.options.clock.now_ms(), random }
    }

    /// Begins an export, or finds the one that its token began.
    #[boxed]
    pub async fn begin_export(
        &self,
        table: TableId,
        request: ExportRequest,
    ) -> Result<ExportRecord, ChangeError> {
        let new = self.next_job();
        let begin = match self.feature_level().allows(Feature::Cancellation) {
            true => ExportCommand::Start { id: new, table, request },
            false => ExportCommand::Begin { id: new, table, request },
        };
        let id = self.begin_job(&Command::Export(begin)).await?;
        let export = self.control.region_state().jobs().exports.get(&id).cloned();
        let export = export.ok_or(ChangeError::Backend(BackendError::Internal))?;
        // What began now may have ended already.
        Ok(if id == new { ExportRecord { ended: None, ..export } } else { export })
    }

    /// Begins an import, or finds the one that its token began.
    #[boxed]
    pub async fn begin_import(&self, request: ImportRequest) -> Result<ImportRecord, ChangeError> {
        let new = self.next_job();
        let begin = ImportCommand::Begin { id: new, request };
        let id = self.begin_job(&Command::Import(begin)).await?;
        let import = self.control.region_state().jobs().imports.get(&id).cloned();
        let import = import.ok_or(ChangeError::Backend(BackendError::Internal))?;
        let begun = |import| ImportRecord {
            counts: None,
            progress: None,
            failure: None,
            ended: None,
            ..import
        };
        Ok(if id == new { begun(import) } else { import })
    }

    async fn begin_job(&self, command: &Command) -> Result<JobId, ChangeError> {
        match self.change(command).await? {
            Done::Job(id) => Ok(id),
            Done::Changed | Done::Table(_) | Done::Epoch(_) | Done::Backup(_) => {
                Err(ChangeError::Backend(BackendError::Internal))
            }
        }
    }
}
