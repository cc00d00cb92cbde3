//! Runs the restore tests of backup plans, one at a time, on the leader of the region group.
//!
//! The scratch table is the state of a test, so a new leader continues it.
//!
//! # Invariants
//!
//! - The outcome is recorded before the scratch table is dropped, and the table is dropped by its id.
//! - A table that was restored from a vault is compared with the backup in the archive, not with the copy.
//!
//! Tested by `cluster_tests/backup/plans.rs`.

use crate::plans::state::Plans;
use crate::restore::driver::{Driver, Procedure, Step};
use crate::restore::error::{RestoreError, unavailable_error};
use crate::restore::sources::ResolvedSource;
use crate::restore::tables::Requester;
use async_trait::async_trait;
use meridian_admin::backend::RestoreKind;
use meridian_admin::types::Comparison;
use meridian_archive::Subject;
use meridian_base::TableId;
use meridian_control::backup_plan::Planning;
use meridian_control::region::{
    ArchiveOwner, BackupRecord, Command, RegionState, RunCommand, ScheduledRun, TableRecord,
    TestResult,
};
use meridian_control::table::TableStatus;
use meridian_replica::health::observe::{Scope, observe_region};
use meridian_replica::tasks::leader_tasks::NextTick;
use meridian_replica::tasks::region_tasks::RegionTask;
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(1);
/// A test fails if it makes no progress for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// Clients cannot use this name, and so cannot take it.
const SCRATCH_TABLE: &str = "$restore-test";
/// The disk space needed per byte of a backup: three replicas, doubled to allow for compaction and indexes.
const DISK_BYTES_PER_BYTE: u64 = 6;

pub struct RestoreTests {
    plans: Arc<Plans>,
    driver: Option<Driver<Tester>>,
}

impl RestoreTests {
    pub fn new(plans: Arc<Plans>) -> Self {
        RestoreTests { plans, driver: None }
    }
}

#[async_trait]
impl RegionTask for RestoreTests {
    fn timeout(&self) -> Option<Duration> {
        None
    }

    async fn tick(&mut self, term: u64) -> Result<NextTick, String> {
        if !self.plans.archive.trusts_clock() {
            self.driver = None;
            return Ok(Some(INTERVAL));
        }
        let driver = self.driver.get_or_insert_with(|| {
            let tester =
                Tester { plans: Arc::clone(&self.plans), term, current_test: None, scratch: None };
            Driver::new(Arc::clone(&self.plans.restores), term, tester)
        });
        let is_due = driver.advance().await.map_err(|error| error.to_string())?;
        Ok(Some(if is_due { Duration::ZERO } else { INTERVAL }))
    }
}

struct Tester {
    plans: Arc<Plans>,
    term: u64,
    /// The test to which the last step belongs.
    current_test: Option<(BackupRecord, ScheduledRun)>,
    scratch: Option<Scratch>,
}

/// The progress of a scratch table. A new leader compares it from the beginning.
struct Scratch {
    table: TableId,
    restored_bytes: u64,
    advanced_at: rt::Instant,
    restore_ms: u64,
    compared: usize,
    is_compared: bool,
    wrong: u64,
}

impl Scratch {
    fn new(table: TableId) -> Self {
        Scratch {
            table,
            restored_bytes: 0,
            advanced_at: rt::now(),
            restore_ms: 0,
            compared: 0,
            is_compared: false,
            wrong: 0,
        }
    }
}

#[async_trait]
impl Procedure for Tester {
    const RETRY_TIMEOUT: Duration = STALL_TIMEOUT;

    async fn next_step(&mut self) -> Result<Step, RestoreError> {
        let region = self.plans.archive.node.control.region_state();
        self.current_test = None;
        match region.tables().get(SCRATCH_TABLE) {
            Some(scratch) => self.next_step_for_scratch(&region, scratch.arc()),
            None => self.begin(&region).await,
        }
    }

    async fn record_comparison(
        &mut self,
        result: Comparison,
        partitions: usize,
    ) -> Result<(), RestoreError> {
        if let Some(scratch) = &mut self.scratch {
            scratch.compared += 1;
            scratch.is_compared = scratch.compared >= partitions;
            scratch.wrong += result.wrong;
        }
        Ok(())
    }

    async fn finish(&mut self) -> Result<(), RestoreError> {
        self.record_result(self.scratch.as_ref().map_or(0, |it| it.restore_ms), None).await
    }

    async fn fail(&mut self, error: &RestoreError) -> Result<bool, RestoreError> {
        let Some((backup, _)) = &self.current_test else { return Ok(false) };
        // A previous leader, or an attempt with an unknown outcome, may have begun the test.
        if self.scratch.is_some()
            || !self.confirmed_state().await?.tables().contains_key(SCRATCH_TABLE)
        {
            self.record_result(0, Some(format!("backup {}: {error}", backup.id.0))).await?;
        }
        Ok(true)
    }
}

impl Tester {
    async fn confirmed_state(&self) -> Result<Arc<RegionState>, RestoreError> {
        let state = self.plans.archive.node.confirmed_region_state().await;
        state.ok_or_else(|| unavailable_error("the region group has no leader"))
    }

    fn source(
        &self,
        backup: &BackupRecord,
        vault: Option<&str>,
    ) -> Result<ResolvedSource, RestoreError> {
        let own = self.plans.archive.own_archive();
        let own = own.ok_or_else(|| unavailable_error("the region has no cluster"))?;
        let owner = ArchiveOwner { vault: vault.map(str::to_owned), ..own };
        self.plans.restores.resolve_source(owner, Subject::Backup(backup.id))
    }

    async fn begin(&mut self, region: &RegionState) -> Result<Step, RestoreError> {
        self.scratch = None;
        let global = self.plans.archive.node.control.global_state();
        let now_ms = self.plans.archive.node.options.clock.now_ms();
        let has_tests = global.backup_plans().values().any(|it| it.settings.restore_test.is_some());
        let planning = has_tests.then(|| Planning::new(&global, region, now_ms));
        let Some(test) = planning.as_ref().and_then(Planning::due_test) else {
            return Ok(Step::Wait);
        };
        self.current_test = Some((test.backup.clone(), test.run));
        let rooms =
            observe_region(&self.plans.archive.node, &Scope::Some(Vec::new())).await.spare_bytes;
        let room = rooms.values().try_fold(0u64, |sum, room| Some(sum.saturating_add((*room)?)));
        let needed = test.backup.bytes.saturating_mul(DISK_BYTES_PER_BYTE);
        if let Some(room) = room.filter(|room| *room < needed) {
            // The sum omits the nodes that did not respond, and space may be freed.
            return Err(unavailable_error(format!(
                "the scratch table needs {needed} bytes of disk space, and the region has {room}"
            )));
        }
        if test.vault.is_none()
            && self.plans.archive.node.control.region_state().is_backup_in_use(test.backup)
        {
            return Err(unavailable_error("the backup is being restored or copied"));
        }
        Ok(Step::Create {
            source: self.source(test.backup, test.vault)?,
            name: SCRATCH_TABLE.to_owned(),
            at_ms: None,
            kind: RestoreKind::Scratch,
            requester: Requester::Test(test.run),
        })
    }

    fn next_step_for_scratch(
        &mut self,
        region: &RegionState,
        table: Arc<TableRecord>,
    ) -> Result<Step, RestoreError> {
        let test = table.restore.as_ref().zip(table.restore_test());
        let Some((restore, run)) = test.filter(|_| table.status != TableStatus::Deleting) else {
            return Ok(Step::Wait);
        };
        let backup = restore.source.backup.and_then(|id| region.all_backups().get(&id));
        let global = self.plans.archive.node.control.global_state();
        let has_plan = global.backup_plans().values().any(|plan| plan.id == run.plan);
        let Some(backup) = backup.filter(|it| has_plan && awaits_result(region, it, run)) else {
            return Ok(Step::Drop(table));
        };
        self.current_test = Some((backup.clone(), run));
        self.scratch.take_if(|it| it.table != table.id);
        let scratch = self.scratch.get_or_insert_with(|| Scratch::new(table.id));
        let bytes = restore.progress.values().map(|part| part.bytes).sum();
        if bytes != scratch.restored_bytes {
            (scratch.restored_bytes, scratch.advanced_at) = (bytes, rt::now());
        }
        if let Some(error) = restore.failures.values().next() {
            return Err(RestoreError::Refused(error.clone()));
        }
        let Some(done_ms) = restore.done_ms.filter(|_| table.serves()) else {
            if scratch.advanced_at.elapsed() < STALL_TIMEOUT {
                return Ok(Step::Wait);
            }
            return Err(RestoreError::Refused(
                "the restore makes no progress; see `meridian admin tasks`".into(),
            ));
        };
        scratch.restore_ms = done_ms.saturating_sub(table.created_ms);
        match (scratch.is_compared, scratch.wrong, scratch.compared) {
            (false, _, part_index) => Ok(Step::Compare {
                table,
                reference: self.source(backup, None)?,
                with_live: false,
                part_index,
            }),
            (true, 0, _) => Ok(Step::Finish),
            (true, wrong, _) => {
                Err(RestoreError::Refused(format!("{wrong} restored items differ from the backup")))
            }
        }
    }

    async fn record_result(
        &self,
        restore_ms: u64,
        error: Option<String>,
    ) -> Result<(), RestoreError> {
        let Some((backup, run)) = &self.current_test else { return Ok(()) };
        // The user may have deleted the backup during the comparison, or another leader may have ended the test.
        if !awaits_result(&*self.confirmed_state().await?, backup, *run) {
            return Ok(());
        }
        let table = &backup.table_name;
        match &error {
            None => {
                tracing::info!(table, backup = backup.id.0, restore_ms, "a restore test passed")
            }
            Some(reason) => tracing::error!(table, why = reason, "a restore test failed"),
        }
        let ended_ms = self.plans.archive.node.options.clock.now_ms();
        let result =
            TestResult { backup: backup.id, ended_ms, restore_ms, error, outlasts_table: true };
        let command = Command::Run(RunCommand::Tested { table: backup.table, run: *run, result });
        // A refusal is no failure of the test: the next step shows whether its result is still awaited.
        self.plans
            .archive
            .node
            .propose_in_term(self.term, &command)
            .await
            .map_err(unavailable_error)
    }
}

fn awaits_result(region: &RegionState, backup: &BackupRecord, run: ScheduledRun) -> bool {
    let tested = region.runs_of(backup.table).and_then(|runs| runs.tested_ms.get(&run.plan));
    region.all_backups().get(&backup.id).is_some_and(|it| !it.deleting)
        && region.table_by_id(backup.table).is_some()
        && tested != Some(&run.scheduled_ms)
}
