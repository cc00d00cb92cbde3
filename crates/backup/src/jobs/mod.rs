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
mod import_window;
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
use meridian_control::region::{
    Command, Done, ExportCommand, ExportRecord, ExportRequest, Failure, ImportCommand,
    ImportRecord, ImportRequest, JobId, RegionState,
};
use meridian_replica::control::control_client::ProposalError;
use meridian_replica::tasks::backoff::Backoff;
use meridian_replica::tasks::leader_tasks::NextTick;
use meridian_replica::tasks::region_tasks::{RegionTask, TickTrigger};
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
/// The number of attempts after which a job fails.
const ATTEMPTS_MAX: u32 = 10;

/// An error that ends an attempt of a job.
#[derive(Debug, thiserror::Error)]
pub enum JobError {
    /// A permanent failure.
    #[error("{}: {}", .0.code, .0.message)]
    Failed(Failure),
    /// A transient error, after which the job may be retried.
    #[error("{0}")]
    Transient(String),
}

impl JobError {
    pub fn failed(code: &str, message: impl Into<String>) -> Self {
        JobError::Failed(Failure { code: code.to_owned(), message: message.into() })
    }

    pub fn transient(error: impl ToString) -> Self {
        JobError::Transient(error.to_string())
    }
}

pub struct Jobs {
    archive: Arc<Archive>,
    authorizer: Arc<dyn Authorizer>,
    steps: JobSteps,
    exports: Subtasks<JobId>,
    abandoned_exports: Subtasks<JobId>,
    imports: Subtasks<JobId>,
    aborted_imports: Subtasks<JobId>,
    bulk_puts: Subtasks<JobId>,
}

impl Jobs {
    pub fn new(archive: Arc<Archive>, authorizer: Arc<dyn Authorizer>, steps: JobSteps) -> Self {
        Jobs {
            archive,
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
    fn follows(&self) -> TickTrigger {
        TickTrigger::Region
    }

    async fn tick(&mut self, term: u64) -> Result<NextTick, String> {
        let archive = &self.archive;
        let state = self.archive.node.control.region_state();
        let exports = &state.jobs().exports;
        let imports = &state.jobs().imports;
        let abandoned = exports.values().filter(|job| job.files.are_abandoned).map(|job| job.id);
        self.abandoned_exports.reconcile(abandoned, |id| {
            // An exporter that was still running could upload a file after the deletion.
            let exporter_end = self.exports.remove(id).map(Task::cancel);
            let clean = abandoned::clean(Arc::clone(archive), term, exports[id].clone());
            Task::start_background(async move {
                if let Some(exporter_end) = exporter_end {
                    exporter_end.await;
                }
                clean.await;
            })
        });
        let unfinished = exports.values().filter(|job| job.ended.is_none()).map(|job| job.id);
        self.exports.reconcile(jobs_to_run(unfinished, &self.exports), |id| {
            let export = exports[id].clone();
            let steps = self.steps.begin(*id);
            Exporter { archive: Arc::clone(archive), term, export, steps }.start()
        });
        let start = |id: &JobId| {
            let archive = Arc::clone(archive);
            let import = imports[id].clone();
            let token = archive.job_token(term);
            let steps = self.steps.begin(*id);
            Importer { token, archive, term, import, steps, counts: Default::default() }.start()
        };
        let unfinished = |is_aborted: bool| {
            let unfinished = imports.values().filter(|job| job.ended.is_none());
            unfinished.filter(move |job| job.is_aborted == is_aborted).map(|job| job.id)
        };
        self.imports.reconcile(jobs_to_run(unfinished(false), &self.imports), start);
        // Aborted imports only wait for the deletion of their tables, so `RUNNING_MAX` does not apply to them.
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
            // An operation that is stopping runs regardless of `RUNNING_MAX`.
            if wanted.len() < RUNNING_MAX || record.is_stopping() {
                wanted.insert(record.id);
            }
        }
        self.bulk_puts.reconcile(wanted, |id| {
            let archive = Arc::clone(&self.archive);
            let authorizer = Arc::clone(&self.authorizer);
            let record = unfinished()
                .find(|it| it.id == *id)
                .expect("the id was selected from this state")
                .clone();
            Task::start_background(bulk_put::run(bulk_put::Operation {
                archive,
                authorizer,
                term,
                record,
                steps: self.steps.begin(*id),
            }))
        });
    }
}

/// Of the unfinished jobs, the oldest and those that are already running.
fn jobs_to_run(unfinished: impl Iterator<Item = JobId>, running: &Subtasks<JobId>) -> Vec<JobId> {
    let due =
        unfinished.enumerate().filter(|(index, id)| *index < RUNNING_MAX || running.contains(id));
    due.map(|(_, id)| id).collect()
}

/// The remaining attempts of a job, and its backoff.
pub struct Attempts {
    id: JobId,
    left: u32,
    backoff: Backoff,
}

impl Attempts {
    pub fn new(id: JobId) -> Self {
        Attempts { id, left: ATTEMPTS_MAX, backoff: Backoff::new(BACKOFF_MIN, BACKOFF_MAX) }
    }

    /// Waits until the job may be retried, or returns its failure if it must end.
    pub async fn back_off_or_fail(&mut self, job_error: JobError) -> Option<Failure> {
        let id = self.id;
        match job_error {
            JobError::Failed(failure) => {
                tracing::warn!(%id, code = failure.code, why = failure.message, "a job failed");
                return Some(failure);
            }
            JobError::Transient(error) => {
                tracing::warn!(%id, why = %error, "a job was interrupted; retrying")
            }
        }
        self.left = self.left.saturating_sub(1);
        if self.left == 0 {
            let code = "InternalServerError";
            let message = "Internal server error";
            return Some(Failure { code: code.to_owned(), message: message.to_owned() });
        }
        self.backoff.wait().await;
        None
    }
}

impl Archive {
    /// Proposes a job's command until the region group accepts or refuses it. The proposal is valid only in `term`,
    /// because a later leader may be running the same job.
    pub async fn commit_job_command(&self, term: u64, command: &Command) {
        let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
        loop {
            match self.node.propose_in_term(term, command).await {
                Ok(()) => return,
                Err(ProposalError::Refused(refusal)) => {
                    tracing::warn!(%refusal, "the region group refused to record the end of a job");
                    return;
                }
                Err(error @ (ProposalError::NotApplied | ProposalError::Unknown)) => {
                    tracing::debug!(why = %error, "cannot report the end of a job to the region group; retrying")
                }
            }
            backoff.wait().await;
        }
    }

    /// Drops `work` as soon as `check` fails for a state of the region.
    async fn interruptible<T, R>(
        &self,
        check: impl Fn(&RegionState) -> Result<R, JobError>,
        work: impl Future<Output = Result<T, JobError>>,
    ) -> Result<T, JobError> {
        let mut states = self.node.control.watch_region();
        let interrupted = async move {
            loop {
                check(&states.borrow_and_update())?;
                states.changed().await.map_err(JobError::transient)?;
            }
        };
        tokio::select! {
            biased;
            job_error = interrupted => job_error,
            result = work => result,
        }
    }

    fn new_job_id(&self) -> JobId {
        let random = u32::try_from(rt::random() >> 32).unwrap_or_default();
        JobId { at_ms: self.node.options.clock.now_ms(), random }
    }

    /// Begins an export, or finds the one that its token began.
    #[boxed]
    pub async fn begin_export(
        &self,
        table: TableId,
        request: ExportRequest,
    ) -> Result<ExportRecord, ChangeError> {
        let new = self.new_job_id();
        let begin = ExportCommand::Start { id: new, table, request };
        let id = self.begin_job(&Command::Export(begin)).await?;
        let export = self.node.control.region_state().jobs().exports.get(&id).cloned();
        let export = export.ok_or(ChangeError::Backend(BackendError::Internal))?;
        // A new export is described in its initial state, although it may have ended already.
        Ok(if id == new { ExportRecord { ended: None, ..export } } else { export })
    }

    /// Begins an import, or finds the one that its token began.
    #[boxed]
    pub async fn begin_import(&self, request: ImportRequest) -> Result<ImportRecord, ChangeError> {
        let new = self.new_job_id();
        let begin = ImportCommand::Begin { id: new, request };
        let id = self.begin_job(&Command::Import(begin)).await?;
        let import = self.node.control.region_state().jobs().imports.get(&id).cloned();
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
        match self.node.change(command).await? {
            Done::Job(id) => Ok(id),
            Done::Changed | Done::Table(_) | Done::Epoch(_) | Done::Backup(_) => {
                Err(ChangeError::Backend(BackendError::Internal))
            }
        }
    }
}
