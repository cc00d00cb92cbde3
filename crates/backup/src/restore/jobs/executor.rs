//! Executes restore jobs on the leader of the region group.

use super::{leftover_scratch, record_of, source_of, totals_of};
use crate::restore::driver::{Driver, Procedure, Step};
use crate::restore::error::{RestoreError, unavailable_error};
use crate::restore::restores::Restores;
use crate::restore::tables::Requester;
use async_trait::async_trait;
use meridian_admin::backend::RestoreKind;
use meridian_admin::types::Comparison;
use meridian_control::global::operations::Outcome;
use meridian_control::region::{Command, RegionState, RestoreJob, RestoreJobChange, RestoreStep};
use meridian_control::table::TableStatus;
use meridian_replica::tasks::backoff::Backoff;
use meridian_replica::tasks::leader_tasks::NextTick;
use meridian_replica::tasks::region_tasks::{RegionTask, TickTrigger};
use meridian_replica::tasks::subtasks::Subtasks;
use meridian_replica::tasks::task::Task;
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(10);

pub struct RestoreJobs {
    restores: Arc<Restores>,
    jobs: Subtasks<u64>,
}

impl RestoreJobs {
    pub fn new(restores: Arc<Restores>) -> Self {
        RestoreJobs { restores, jobs: Subtasks::default() }
    }
}

#[async_trait]
impl RegionTask for RestoreJobs {
    fn follows(&self) -> TickTrigger {
        TickTrigger::Region
    }

    async fn tick(&mut self, term: u64) -> Result<NextTick, String> {
        let state = self.restores.archive.node.control.region_state();
        let running = state.restore_jobs().filter(|it| it.is_running()).map(|it| it.number);
        self.jobs.reconcile(running, |number| {
            Task::start(run(Arc::clone(&self.restores), term, *number))
        });
        Ok(None)
    }
}

/// Runs until it is cancelled.
async fn run(restores: Arc<Restores>, term: u64, number: u64) {
    let job = Job {
        state: restores.archive.node.control.region_state(),
        restores: Arc::clone(&restores),
        term,
        number,
    };
    let mut driver = Driver::new(restores, term, job);
    let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
    loop {
        match driver.advance().await {
            Ok(is_due) => {
                backoff.reset();
                if !is_due {
                    rt::sleep(POLL_INTERVAL).await;
                }
            }
            Err(error) => {
                tracing::warn!(job = number, %error, "a step of a restore job failed");
                backoff.wait().await;
            }
        }
    }
}

struct Job {
    restores: Arc<Restores>,
    term: u64,
    number: u64,
    /// The state from which the last step was derived.
    state: Arc<RegionState>,
}

impl Job {
    fn record(&self) -> Option<&RestoreJob> {
        self.state.restore_job(self.number).filter(|it| it.is_running())
    }

    async fn create(&self, job: &RestoreJob, name: &str) -> Result<Step, RestoreError> {
        if let Some(old) = leftover_scratch(&self.state, &job.plan, name)? {
            let is_deleting = old.status == TableStatus::Deleting;
            return Ok(if is_deleting { Step::Wait } else { Step::Drop(Arc::new(old.clone())) });
        }
        let kind = match (job.is_verification(), job.plan.all_settings) {
            (true, _) => RestoreKind::Scratch,
            (false, true) => RestoreKind::AllSettings,
            (false, false) => RestoreKind::DefaultSettings,
        };
        let source = self.restores.archived_source(&source_of(&job.plan, name), job.at_ms).await?;
        let name = name.to_owned();
        let requester = Requester::Job(self.number);
        Ok(Step::Create { source, name, at_ms: job.at_ms, kind, requester })
    }

    /// A refusal is transient: it shows that the step was derived from an outdated record.
    async fn change(&self, change: RestoreJobChange) -> Result<(), RestoreError> {
        let command = Command::RestoreJob { number: self.number, change };
        self.restores
            .archive
            .node
            .propose_in_term(self.term, &command)
            .await
            .map_err(unavailable_error)
    }
}

#[async_trait]
impl Procedure for Job {
    const RETRY_TIMEOUT: Duration = Duration::from_secs(120);

    fn has_deadline(&self) -> bool {
        true
    }

    async fn next_step(&mut self) -> Result<Step, RestoreError> {
        self.state = self.restores.archive.node.control.region_state();
        let Some(job) = self.record() else { return Ok(Step::Wait) };
        Ok(match job.next_step(&self.state) {
            RestoreStep::Create(name) => self.create(job, name).await?,
            RestoreStep::Wait => Step::Wait,
            RestoreStep::Compare(scratch) => Step::Compare {
                reference: self.restores.source_of(scratch)?,
                table: Arc::new(scratch.clone()),
                with_live: true,
                part_index: job.compared_partitions(),
            },
            RestoreStep::Finish => Step::Finish,
        })
    }

    async fn record_comparison(
        &mut self,
        result: Comparison,
        partitions: usize,
    ) -> Result<(), RestoreError> {
        let verification = self.record().and_then(|job| job.verification.as_ref());
        let mut totals = verification.map(totals_of).unwrap_or_default();
        totals.add(result);
        self.change(RestoreJobChange::Compared(Box::new(record_of(totals, partitions)))).await
    }

    async fn finish(&mut self) -> Result<(), RestoreError> {
        self.change(RestoreJobChange::Finish {
            now_ms: self.restores.archive.node.options.clock.now_ms(),
        })
        .await
    }

    async fn fail(&mut self, error: &RestoreError) -> Result<bool, RestoreError> {
        let reason = error.to_string();
        let now_ms = self.restores.archive.node.options.clock.now_ms();
        let change = match self.record().map(|job| job.next_step(&self.state)) {
            Some(RestoreStep::Create(name)) => {
                RestoreJobChange::Refuse { table: name.to_owned(), reason }
            }
            Some(RestoreStep::Compare(_)) => {
                RestoreJobChange::Abort { now_ms, outcome: Outcome::Failed(reason) }
            }
            Some(RestoreStep::Wait | RestoreStep::Finish) | None => return Ok(false),
        };
        tracing::warn!(job = self.number, %error, "a step of a restore job failed permanently");
        self.change(change).await.map(|()| true)
    }
}
