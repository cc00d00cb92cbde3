//! The records of `admin restore`, `admin archive rebuild` and `admin backup verify`, which outlive these commands.
//!
//! # Invariants
//!
//! - Each change names its job by number, so a delayed or repeated change has no effect.
//! - One log entry creates a table and records it in its job, and only while the job runs.
//! - The log entry that ends a job also deletes the tables that it must not leave behind.
//!
//! Tested by `tests/restore_jobs.rs`.

use crate::collections::shared::Shared;
use crate::global::operations::{Outcome, REPEATABLE_MS};
use crate::region::command::{CommandResult, Done, Refusal};
use crate::region::{RegionState, TableRecord};
use crate::stored;
use crate::table::TableStatus;
use meridian_base::TableId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// How long a repeated command reports a verification, ms. A daily one must not reuse the previous day's result.
const VERIFICATION_REPEATABLE_MS: u64 = 3_600_000;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestorePurpose {
    #[default]
    Restore,
    Rebuild,
    /// The only table is a scratch table.
    Verify,
}

/// What an operator has requested.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestorePlan {
    pub purpose: RestorePurpose,
    /// The name or number of each source, by the name of its new table.
    pub sources: BTreeMap<String, String>,
    /// The sources are all tables that the archive had, and were not named by the operator.
    pub is_whole_region: bool,
    /// Whether the sources are backups instead of points in time of the archive.
    pub is_backup: bool,
    pub cluster: Option<String>,
    pub region: Option<String>,
    pub vault: Option<String>,
    pub at_ms: Option<u64>,
    pub all_settings: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreJob {
    pub number: u64,
    pub plan: Shared<RestorePlan>,
    /// The time to restore; `None` for the latest of each source.
    pub at_ms: Option<u64>,
    pub started_ms: u64,
    pub created: BTreeMap<String, CreatedTable>,
    /// Why tables were not created, or were not restored when the job ended.
    pub failures: BTreeMap<String, String>,
    pub verification: Option<Verification>,
    pub ended: Option<(u64, Outcome)>,
    /// An operator's command has received the outcome.
    pub is_acknowledged: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreatedTable {
    #[serde(with = "stored::id")]
    pub id: TableId,
    /// The point in time to which the table is restored.
    pub at_ms: u64,
}

/// The totals of the first `compared` partitions of the source.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verification {
    pub compared: usize,
    pub partitions: usize,
    pub archived: u64,
    pub restored: u64,
    pub live: Option<u64>,
    pub written_since: usize,
    pub wrong: u64,
    /// The keys and descriptions of the first wrong items.
    pub wrong_items: Vec<(String, String)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestoreJobChange {
    /// Replaces the previous job of this plan. `default_at_ms` applies if the plan names no time.
    Start {
        plan: Box<RestorePlan>,
        default_at_ms: Option<u64>,
        now_ms: u64,
    },
    /// A table cannot be created.
    Refuse {
        table: String,
        reason: String,
    },
    Compared(Box<Verification>),
    /// Derives the outcome from the catalog. Refused while work remains.
    Finish {
        now_ms: u64,
    },
    /// Ends the job early, and deletes its incomplete tables.
    Abort {
        now_ms: u64,
        outcome: Outcome,
    },
    Acknowledge,
}

/// What a running job needs next.
#[derive(Debug, PartialEq, Eq)]
pub enum RestoreStep<'a> {
    Create(&'a str),
    Wait,
    Compare(&'a TableRecord),
    Finish,
}

impl RestorePlan {
    /// Whether both plans come from the same command. A rebuild selects its sources from an archive that can change.
    fn repeats(&self, other: &RestorePlan) -> bool {
        let have_same_tables = match self.purpose {
            RestorePurpose::Rebuild => {
                self.is_whole_region || self.sources.keys().eq(other.sources.keys())
            }
            RestorePurpose::Restore | RestorePurpose::Verify => self.sources == other.sources,
        };
        have_same_tables && *self == RestorePlan { sources: self.sources.clone(), ..other.clone() }
    }
}

impl RestoreJob {
    pub fn is_running(&self) -> bool {
        self.ended.is_none()
    }

    pub fn is_verification(&self) -> bool {
        self.plan.purpose == RestorePurpose::Verify
    }

    pub fn compared_partitions(&self) -> usize {
        self.verification.as_ref().map_or(0, |it| it.compared)
    }

    pub fn is_comparison_complete(&self) -> bool {
        self.verification.as_ref().is_some_and(|it| it.compared >= it.partitions)
    }

    fn is_recent(&self, now_ms: u64, age_ms_max: u64) -> bool {
        self.ended.as_ref().is_none_or(|(at_ms, _)| now_ms.saturating_sub(*at_ms) < age_ms_max)
    }

    /// Whether a repeated admin command waits for this job or reports it, instead of starting another.
    pub fn is_current(&self, now_ms: u64) -> bool {
        let has_result =
            self.is_comparison_complete() && self.is_recent(now_ms, VERIFICATION_REPEATABLE_MS);
        self.is_running() || has_result && !self.is_acknowledged
    }

    pub(crate) fn is_pending(&self, name: &str) -> bool {
        self.is_running() && !self.created.contains_key(name) && !self.failures.contains_key(name)
    }

    /// The tables that the job has created, unless they have been deleted or renamed since.
    pub fn tables<'a>(&'a self, state: &'a RegionState) -> impl Iterator<Item = &'a TableRecord> {
        let tables = self.created.iter().filter_map(|(name, created)| {
            state.table_by_id(created.id).filter(|table| table.name == *name)
        });
        tables.filter(|table| table.status != TableStatus::Deleting)
    }

    /// The tables that a repeated job adopts: the incomplete ones, and those that no command has reported.
    pub fn adoptable_tables(
        &self,
        state: &RegionState,
        now_ms: u64,
    ) -> BTreeMap<String, CreatedTable> {
        let is_unreported = !self.is_acknowledged && self.is_recent(now_ms, REPEATABLE_MS);
        self.tables(state)
            .filter(|table| !self.is_verification() && (is_unreported || !table.serves()))
            .filter_map(|table| Some((table.name.clone(), *self.created.get(&table.name)?)))
            .collect()
    }

    pub fn next_step<'a>(&'a self, state: &'a RegionState) -> RestoreStep<'a> {
        if let Some(name) = self.plan.sources.keys().find(|name| self.is_pending(name)) {
            return RestoreStep::Create(name);
        }
        let tables = self.created.values().filter_map(|it| state.table_by_id(it.id));
        let mut healthy = tables.filter(|table| failure_of(&table.name, Some(table)).is_none());
        match healthy
            .find(|it| !it.serves() || self.is_verification() && !self.is_comparison_complete())
        {
            Some(table) if table.serves() => RestoreStep::Compare(table),
            Some(_) => RestoreStep::Wait,
            None => RestoreStep::Finish,
        }
    }

    fn outcome(&self) -> Outcome {
        let wrong = self.verification.as_ref().map_or(0, |it| it.wrong);
        match (self.failures.first_key_value(), self.plan.sources.len()) {
            (None, _) if wrong == 0 => Outcome::Completed,
            (None, _) => Outcome::Failed(format!("{wrong} items are wrong")),
            (Some((_, reason)), 1) => Outcome::Failed(reason.clone()),
            (Some((name, reason)), total) => Outcome::Failed(format!(
                "{} of {total} tables were not restored, among them {name}: {reason}",
                self.failures.len()
            )),
        }
    }
}

fn failure_of(name: &str, table: Option<&TableRecord>) -> Option<String> {
    let Some(table) = table.filter(|it| it.status != TableStatus::Deleting) else {
        return Some(format!("table {name} was deleted meanwhile"));
    };
    let reason = table.restore.as_ref()?.failures.values().next()?;
    let retried = ". The restore is retried until the table is dropped (`admin table drop`)";
    let advice = if table.is_scratch() { "" } else { retried };
    Some(format!("table {name} cannot be restored now: {reason}{advice}"))
}

impl RegionState {
    pub fn restore_jobs(&self) -> impl Iterator<Item = &RestoreJob> {
        self.restore_jobs.values().map(|job| &**job)
    }

    pub fn restore_job(&self, number: u64) -> Option<&RestoreJob> {
        self.restore_jobs.get(&number).map(|job| &**job)
    }

    pub fn restore_job_of(&self, plan: &RestorePlan) -> Option<&RestoreJob> {
        self.restore_jobs().find(|job| plan.repeats(&job.plan))
    }

    /// Only the start of a later job removes a record, so no number is reused.
    pub fn next_restore_job(&self) -> u64 {
        self.restore_jobs.last_key_value().map_or(1, |(number, _)| number + 1)
    }

    pub(crate) fn change_restore_job(
        &mut self,
        number: u64,
        change: &RestoreJobChange,
    ) -> CommandResult {
        use RestoreJobChange::{Abort, Acknowledge, Compared, Finish, Refuse, Start};
        if let Start { plan, default_at_ms, now_ms } = change {
            return self.start_restore_job(number, plan, *default_at_ms, *now_ms);
        }
        let mut job = self.restore_job(number).ok_or(Refusal::Stale)?.clone();
        match change {
            Acknowledge if !job.is_running() => job.is_acknowledged = true,
            _ if !job.is_running() => return Err(Refusal::Stale),
            Refuse { table, reason } if job.is_pending(table) => {
                job.failures.insert(table.clone(), reason.clone());
            }
            Compared(totals) if totals.compared == job.compared_partitions() + 1 => {
                job.verification = Some((**totals).clone());
            }
            Finish { now_ms } if job.next_step(self) == RestoreStep::Finish => {
                for (name, created) in &job.created {
                    let failure = failure_of(name, self.table_by_id(created.id));
                    job.failures.extend(failure.map(|reason| (name.clone(), reason)));
                }
                job.ended = Some((*now_ms, job.outcome()));
                if job.is_verification() {
                    self.delete_leftovers(&job);
                }
            }
            Abort { now_ms, outcome } => {
                job.ended = Some((*now_ms, outcome.clone()));
                job.verification = None;
                self.delete_leftovers(&job);
            }
            _ => return Err(Refusal::Stale),
        }
        self.restore_jobs.insert(number, Shared::new(job));
        Ok(Done::Changed)
    }

    fn start_restore_job(
        &mut self,
        number: u64,
        plan: &RestorePlan,
        default_at_ms: Option<u64>,
        now_ms: u64,
    ) -> CommandResult {
        let previous = self.restore_job_of(plan);
        if number != self.next_restore_job() || previous.is_some_and(|it| it.is_current(now_ms)) {
            return Err(Refusal::Stale);
        }
        let created = previous.map(|it| it.adoptable_tables(self, now_ms)).unwrap_or_default();
        // In a rebuild from backups, the time only selects the backups, each of which has its own point in time.
        let has_one_time = plan.purpose != RestorePurpose::Rebuild || !plan.is_backup;
        let at_ms = plan.at_ms.or(default_at_ms).filter(|_| has_one_time);
        // Transactions stay atomic only if the remaining tables are restored to the same time.
        let continued = previous.filter(|_| !created.is_empty());
        let mut extended = plan.clone();
        let earlier = continued.into_iter().flat_map(|it| it.plan.sources.clone());
        extended.sources.extend(earlier.filter(|(name, _)| created.contains_key(name)));
        let job = RestoreJob {
            number,
            plan: Shared::new(extended),
            at_ms: continued.map_or(at_ms, |it| it.at_ms),
            started_ms: now_ms,
            created,
            ..RestoreJob::default()
        };
        let has_same_scratch = |other: &&RestoreJob| {
            let are_verifications = job.is_verification() && other.is_verification();
            are_verifications
                && other.is_running()
                && other.plan.sources.keys().eq(plan.sources.keys())
        };
        let superseded = self.restore_jobs().find(has_same_scratch).map(|it| it.number);
        if let Some(other) = superseded {
            let abort = RestoreJobChange::Abort { now_ms, outcome: Outcome::Cancelled };
            self.change_restore_job(other, &abort)?;
        }
        self.restore_jobs
            .retain(|_, it| !plan.repeats(&it.plan) && it.is_recent(now_ms, REPEATABLE_MS));
        self.restore_jobs.insert(number, Shared::new(job));
        Ok(Done::Changed)
    }

    fn delete_leftovers(&mut self, job: &RestoreJob) {
        let leftovers = job.tables(self).filter(|it| it.is_scratch() || !it.serves());
        for (id, name) in leftovers.map(|it| (it.id, it.name.clone())).collect::<Vec<_>>() {
            // A scratch table stays if a client has protected or replicated it, or is updating it.
            let _ = self.drop_restoring(id).or_else(|_| self.delete_table(&name, false, None));
        }
    }
}
