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

use super::leading_term;
use crate::admin::{Found, Requester};
use crate::node::Node;
use meridian_admin::backend::{AdminError, RestoreKind};
use meridian_archive::Subject;
use meridian_control::backup_plan::{DueTest, Planning};
use meridian_control::region::{
    ArchiveOwner, BackupRecord, Command, RegionState, RunCommand, ScheduledRun, TableRecord,
    TestResult,
};
use meridian_control::table::TableStatus;
use meridian_replica::errors::{refused, unavailable};
use meridian_replica::health::observe::{Scope, observe_region};
use meridian_replica::tasks::task_board::Report;
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// A test fails if it makes no progress for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// Clients cannot use this name, and so cannot take it.
const SCRATCH_TABLE: &str = "$restore-test";
/// Three replicas, and as much again for compaction and indexes.
const DISK_BYTES_PER_BYTE: u64 = 6;

/// Runs until the node stops.
pub(crate) async fn run(node: Arc<Node>, report: Arc<Report>) {
    let mut progress = (0, rt::now());
    loop {
        rt::sleep(INTERVAL).await;
        let Some(term) = leading_term(&node) else {
            progress.1 = rt::now();
            report.works(false);
            continue;
        };
        let outcome = Tester { node: &node, term, progress: &mut progress }.step().await;
        let has_failed = outcome.is_err();
        report.outcome(outcome);
        if has_failed {
            rt::sleep(RETRY_INTERVAL).await;
        }
    }
}

struct Tester<'a> {
    node: &'a Node,
    term: u64,
    /// The bytes restored so far, and when the test last advanced.
    progress: &'a mut (u64, rt::Instant),
}

impl Tester<'_> {
    async fn step(&mut self) -> Result<(), AdminError> {
        let node = self.node;
        if let Some(scratch) = node.catalog().table(SCRATCH_TABLE).cloned() {
            return self.follow(scratch).await;
        }
        let (global, region) = (node.control.global_state(), node.control.region_state());
        let has_tests = global.backup_plans().values().any(|it| it.settings.restore_test.is_some());
        let planning =
            has_tests.then(|| Planning::new(&global, &region, node.options.clock.now_ms()));
        if let Some(test) = planning.as_ref().and_then(Planning::due_test)
            && let Err(error) = self.begin(&test).await
            // A previous leader, or an attempt with an unknown outcome, may have begun the test.
            && !self.confirmed_state().await?.tables().contains_key(SCRATCH_TABLE)
        {
            self.fail(test.backup, test.run, error).await?;
        }
        *self.progress = (0, rt::now());
        Ok(())
    }

    async fn confirmed_state(&self) -> Result<Arc<RegionState>, AdminError> {
        self.node
            .region_as_of_now()
            .await
            .ok_or_else(|| unavailable("the region group has no leader"))
    }

    fn source(&self, backup: &BackupRecord, vault: Option<&str>) -> Result<Found, AdminError> {
        let own = self
            .node
            .archive
            .own_archive()
            .ok_or_else(|| unavailable("the region has no cluster"))?;
        let (owner, subject) =
            (ArchiveOwner { vault: vault.map(str::to_owned), ..own }, Subject::Backup(backup.id));
        self.node.found_in(owner, subject)
    }

    async fn begin(&self, test: &DueTest<'_>) -> Result<(), AdminError> {
        let rooms = observe_region(self.node, &Scope::Some(Vec::new())).await.room_bytes;
        let room = rooms.values().try_fold(0u64, |sum, room| Some(sum.saturating_add((*room)?)));
        let needed = test.backup.bytes.saturating_mul(DISK_BYTES_PER_BYTE);
        if let Some(room) = room.filter(|room| *room < needed) {
            // The sum omits the nodes that did not respond, and space may be freed.
            return Err(unavailable(format!(
                "the scratch table needs {needed} bytes of disk space, and the region has {room}"
            )));
        }
        if test.vault.is_none() && self.node.control.region_state().is_backup_read(test.backup) {
            return Err(unavailable("the backup is being restored or copied"));
        }
        let (source, kind) = (self.source(test.backup, test.vault)?, RestoreKind::Scratch);
        self.node
            .restore_found(source, SCRATCH_TABLE, None, kind, Requester::Test(test.run))
            .await
            .map(drop)
    }

    async fn follow(&mut self, scratch: Arc<TableRecord>) -> Result<(), AdminError> {
        let (global, region) = (self.node.control.global_state(), self.node.control.region_state());
        let Some((restore, run)) = scratch.restore.as_ref().zip(scratch.restore_test()) else {
            return Ok(());
        };
        if scratch.status == TableStatus::Deleting {
            *self.progress = (0, rt::now());
            return Ok(());
        }
        let backup = restore.source.backup.and_then(|id| region.all_backups().get(&id));
        let has_plan = global.backup_plans().values().any(|plan| plan.id == run.plan);
        let Some(backup) = backup.filter(|it| has_plan && awaits_result(&region, it, run)) else {
            return refused(self.node.control.region(&self.node.drop_command(&scratch)).await)
                .map(drop);
        };
        let bytes = restore.progress.values().map(|part| part.bytes).sum();
        if bytes != self.progress.0 {
            *self.progress = (bytes, rt::now());
        }
        let checked = match (restore.failures.values().next(), restore.done_ms) {
            (Some(why), _) => Err(AdminError::Refused(why.clone())),
            (None, Some(done_ms)) if scratch.serves() => {
                let restore_ms = done_ms.saturating_sub(scratch.created_ms);
                self.check(backup, Arc::clone(&scratch), restore.source.at_ms)
                    .await
                    .map(|()| restore_ms)
            }
            (None, _) if self.progress.1.elapsed() < STALL_TIMEOUT => return Ok(()),
            (None, _) => {
                Err(unavailable("the restore makes no progress; see `meridian admin tasks`"))
            }
        };
        match checked {
            Ok(restore_ms) => self.record(backup, run, restore_ms, None).await,
            Err(error) => self.fail(backup, run, error).await,
        }
    }

    async fn check(
        &self,
        backup: &BackupRecord,
        scratch: Arc<TableRecord>,
        at_ms: u64,
    ) -> Result<(), AdminError> {
        match self.node.count_differences(&self.source(backup, None)?, scratch, at_ms).await? {
            0 => Ok(()),
            wrong => {
                Err(AdminError::Refused(format!("{wrong} restored items differ from the backup")))
            }
        }
    }

    /// Records a failure, unless the error is transient and the test has not stalled yet.
    async fn fail(
        &self,
        backup: &BackupRecord,
        run: ScheduledRun,
        error: AdminError,
    ) -> Result<(), AdminError> {
        if matches!(error, AdminError::Unavailable(_)) && self.progress.1.elapsed() < STALL_TIMEOUT
        {
            return Err(error);
        }
        self.record(backup, run, 0, Some(format!("backup {}: {error}", backup.id.0))).await
    }

    async fn record(
        &self,
        backup: &BackupRecord,
        run: ScheduledRun,
        restore_ms: u64,
        error: Option<String>,
    ) -> Result<(), AdminError> {
        // The user may have deleted the backup during the comparison, or another leader may have ended the test.
        if !awaits_result(&*self.confirmed_state().await?, backup, run) {
            return Ok(());
        }
        let table = &backup.table_name;
        match &error {
            None => {
                tracing::info!(table, backup = backup.id.0, restore_ms, "a restore test passed")
            }
            Some(why) => tracing::error!(table, why, "a restore test failed"),
        }
        let ended_ms = self.node.options.clock.now_ms();
        let result = TestResult { backup: backup.id, ended_ms, restore_ms, error };
        let command = Command::Run(RunCommand::Tested { table: backup.table, run, result });
        refused(self.node.control.region_in_term(self.term, &command).await).map(drop)
    }
}

fn awaits_result(region: &RegionState, backup: &BackupRecord, run: ScheduledRun) -> bool {
    let tested = region.runs_of(backup.table).and_then(|runs| runs.tested_ms.get(&run.plan));
    region.all_backups().get(&backup.id).is_some_and(|it| !it.deleting)
        && region.table_by_id(backup.table).is_some()
        && tested != Some(&run.scheduled_ms)
}
