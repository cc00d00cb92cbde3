//! Executes restore jobs on the leader of the region group. Each step is derived from the record, so that the next
//! leader can continue.

use super::{leftover_scratch, record_of, source_of, totals_of};
use crate::admin::restores::Requester;
use crate::node::Node;
use meridian_admin::backend::{AdminError, RestoreKind};
use meridian_control::global::operations::Outcome;
use meridian_control::region::{
    Command, RegionState, RestoreJob, RestoreJobChange, RestoreStep, TableRecord,
};
use meridian_control::table::TableStatus;
use meridian_replica::errors::refused;
use meridian_replica::tasks::task::Task;
use meridian_runtime as rt;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Transient errors become failures when no step has succeeded for this long.
const RETRY_TIMEOUT: Duration = Duration::from_secs(120);

/// The tasks, by term and job.
#[derive(Default)]
pub(crate) struct RestoreExecutors(BTreeMap<(u64, u64), Task>);

impl RestoreExecutors {
    /// Runs one task for each running job while this node leads, and stops all others.
    pub(crate) fn update(&mut self, node: &Arc<Node>, state: &RegionState) {
        let mut previous = std::mem::take(&mut self.0);
        let Some(term) = node.region_term() else { return };
        for number in state.restore_jobs().filter(|it| it.is_running()).map(|it| it.number) {
            let start = || Task::start(Executor { node: Arc::clone(node), term, number }.run());
            self.0.insert((term, number), previous.remove(&(term, number)).unwrap_or_else(start));
        }
    }
}

struct Executor {
    node: Arc<Node>,
    term: u64,
    number: u64,
}

impl Executor {
    async fn run(self) {
        let mut failing_since = None;
        loop {
            let state = self.node.control.region_state();
            let Some(job) = state.restore_job(self.number).filter(|it| it.is_running()) else {
                return;
            };
            let step = job.next_step(&state);
            let Err(error) = self.execute(&state, job, &step).await else {
                failing_since = None;
                continue;
            };
            tracing::warn!(job = self.number, %error, "a step of a restore job failed");
            let is_retried = matches!(error, AdminError::Unavailable(_))
                && failing_since.get_or_insert_with(rt::now).elapsed() < RETRY_TIMEOUT;
            if is_retried || !self.record_failure(&step, error.to_string()).await {
                rt::sleep(RETRY_INTERVAL).await;
            }
        }
    }

    async fn execute(
        &self,
        state: &RegionState,
        job: &RestoreJob,
        step: &RestoreStep<'_>,
    ) -> Result<(), AdminError> {
        match step {
            RestoreStep::Create(name) => match leftover_scratch(state, &job.plan, name)? {
                None => self.create(job, name).await?,
                Some(old) if old.status == TableStatus::Deleting => rt::sleep(POLL_INTERVAL).await,
                Some(old) => self.propose(&self.node.drop_command(old)).await?,
            },
            RestoreStep::Wait => rt::sleep(POLL_INTERVAL).await,
            RestoreStep::Compare(scratch) => self.compare(job, scratch).await?,
            RestoreStep::Finish => {
                self.change(RestoreJobChange::Finish { now_ms: self.node.options.clock.now_ms() })
                    .await?;
            }
        }
        Ok(())
    }

    async fn create(&self, job: &RestoreJob, name: &str) -> Result<(), AdminError> {
        let kind = match (job.is_verification(), job.plan.all_settings) {
            (true, _) => RestoreKind::Scratch,
            (false, true) => RestoreKind::AllSettings,
            (false, false) => RestoreKind::Usual,
        };
        let found = self.node.archived_source(&source_of(&job.plan, name)).await?;
        self.node
            .restore_found(found, name, job.at_ms, kind, Requester::Job(self.number))
            .await
            .map(drop)
    }

    async fn compare(&self, job: &RestoreJob, scratch: &TableRecord) -> Result<(), AdminError> {
        let (comparison, partitions) =
            self.node.compare_with_source(scratch, job.compared()).await?;
        let mut totals = job.verification.as_ref().map(totals_of).unwrap_or_default();
        totals.add(comparison);
        self.change(RestoreJobChange::Compared(Box::new(record_of(totals, partitions)))).await
    }

    /// Returns false if nothing was recorded.
    async fn record_failure(&self, step: &RestoreStep<'_>, reason: String) -> bool {
        let now_ms = self.node.options.clock.now_ms();
        let change = match step {
            RestoreStep::Create(name) => {
                RestoreJobChange::Refuse { table: (*name).to_owned(), reason }
            }
            RestoreStep::Compare(_) => {
                RestoreJobChange::Abort { now_ms, outcome: Outcome::Failed(reason) }
            }
            RestoreStep::Wait | RestoreStep::Finish => return false,
        };
        self.change(change).await.is_ok()
    }

    /// A refusal is transient: it shows that the step was derived from an outdated record.
    async fn change(&self, change: RestoreJobChange) -> Result<(), AdminError> {
        let proposed = self.propose(&Command::RestoreJob { number: self.number, change }).await;
        proposed.map_err(|error| AdminError::Unavailable(error.to_string()))
    }

    async fn propose(&self, command: &Command) -> Result<(), AdminError> {
        refused(self.node.control.region_in_term(self.term, command).await).map(drop)
    }
}
