//! Restores through the DynamoDB API and through jobs, with the property `restore`. Every restorable time can be
//! restored. If objects are damaged, the restore may fail instead, but a table that becomes active is exact.

use super::{BackupOperator, milliseconds, seconds};
use crate::cluster::hosts::host::VAULT;
use crate::cluster::operator::session::decode;
use crate::cluster::operator::tables::{
    check_restored, delete_restored, history_at, was_restore_cancelled,
};
use crate::cluster::plan::REGIONS;
use crate::cluster::record::event::Event;
use crate::cluster::workload::accounts;
use meridian_admin::backend::{AdminCall, AdminError};
use meridian_admin::types::{
    OperationState, RestoreJob, RestoreJobRequest, RestoreProgress, RestorePurpose, TableState,
};
use meridian_control::region::BackupRecord;
use meridian_wire::Operation;
use serde_json::{Value, json};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// The maximum number of attempts of a request that damage may have made impossible.
const ATTEMPTS_MAX: u32 = 20;

pub enum Source {
    /// A backup and its ARN.
    Backup(BackupRecord, String),
    /// The copy of a backup in the vault.
    Copy(BackupRecord),
    /// The table at a time, in ms.
    History(u64),
}

impl Source {
    fn at_ms(&self) -> u64 {
        match self {
            Source::Backup(backup, _) | Source::Copy(backup) => backup.at_ms,
            Source::History(at_ms) => *at_ms,
        }
    }
}

impl BackupOperator {
    /// A random time that DescribeContinuousBackups reports as restorable. Returns `None` only after damage.
    pub(super) async fn restorable_time(&mut self) -> Option<u64> {
        let (earliest, latest) = self.window().await?;
        Some(self.operator.random.between(earliest, latest))
    }

    /// The restorable times, without the first second, of which only a part can be restored.
    pub(super) async fn window(&mut self) -> Option<(u64, u64)> {
        let body = json!({"TableName": self.table});
        for attempt in 0.. {
            let response = self.retry_until_ok(Operation::DescribeContinuousBackups, &body).await;
            let times = &response["ContinuousBackupsDescription"]["PointInTimeRecoveryDescription"];
            let earliest = milliseconds(&times["EarliestRestorableDateTime"]).map(|ms| ms + 1_000);
            match earliest.zip(milliseconds(&times["LatestRestorableDateTime"])) {
                Some((earliest, latest)) if earliest <= latest => return Some((earliest, latest)),
                _ if self.was_history_damaged && attempt >= ATTEMPTS_MAX => break,
                _ => self.operator.wait(format!("no time is restorable: {times}")).await,
            }
        }
        None
    }

    /// Restores or verifies a source, and checks the result. Returns the items of the table, if there was one.
    pub(super) async fn restore(&mut self, source: &Source) -> Option<Vec<Value>> {
        let name = format!("restored{}", self.world.next_number());
        let repair = self.damage(source);
        let may_fail = repair.is_some() || self.was_history_damaged;
        let can_request = !matches!(source, Source::Copy(_));
        let has_table = if can_request && self.operator.random.chance(500) {
            self.request_restore(source, &name).await
        } else if self.operator.random.chance(300) {
            self.verify(source, &name, may_fail).await;
            false
        } else {
            let job = self.run_job(RestorePurpose::Restore, source, &name, may_fail).await;
            job.is_some_and(|job| job.tables.iter().any(|table| table.status.is_some()))
        };
        let items = if has_table { self.check_table(&name, may_fail).await } else { None };
        if let Some(repair) = repair {
            let _ = repair.await;
        }
        items
    }

    /// Returns whether the table has been created.
    pub(super) async fn request_restore(&mut self, source: &Source, name: &str) -> bool {
        let mut body = json!({"TargetTableName": name});
        let is_latest = matches!(source, Source::History(_)) && self.operator.random.chance(300);
        let operation = if let Source::Backup(_, arn) = source {
            body["BackupArn"] = json!(arn);
            Operation::RestoreTableFromBackup
        } else {
            body["SourceTableName"] = json!(self.table);
            match is_latest {
                true => body["UseLatestRestorableTime"] = json!(true),
                false => body["RestoreDateTime"] = seconds(source.at_ms()),
            }
            Operation::RestoreTableToPointInTime
        };
        for attempt in 0.. {
            let result = self.client.attempt(operation, &body).await;
            let table = self.world.table(self.world.plan.home, name);
            if let Some(at_ms) = table.and_then(|it| Some(it.restore.as_ref()?.source.at_ms)) {
                // The API rounds a time to a restorable time within the same second.
                let is_right = match source {
                    Source::History(requested) => is_latest || at_ms / 1000 == requested / 1000,
                    _ => at_ms == source.at_ms(),
                };
                if !is_right {
                    self.world.journal.violation("restore", format!("{body} restores {at_ms}"));
                }
                return true;
            }
            if self.may_lack_history() && attempt >= ATTEMPTS_MAX {
                break;
            }
            self.operator.wait(format!("{body}: {result:?}")).await;
        }
        self.world.journal.count(Event::DamageReported);
        false
    }

    /// Returns the final report of a job, unless it was refused or cancelled.
    async fn run_job(
        &mut self,
        purpose: RestorePurpose,
        source: &Source,
        name: &str,
        may_fail: bool,
    ) -> Option<RestoreJob> {
        let (from, at_ms) = match source {
            Source::Backup(backup, _) | Source::Copy(backup) => (backup.id.0.to_string(), None),
            Source::History(at_ms) => (self.table.to_owned(), Some(*at_ms)),
        };
        let start = AdminCall::StartRestoreJob(Box::new(RestoreJobRequest {
            purpose,
            sources: [(name.to_owned(), from)].into(),
            backup: at_ms.is_none(),
            vault: matches!(source, Source::Copy(_)).then(|| VAULT.to_owned()),
            at_ms,
            ..RestoreJobRequest::default()
        }));
        let mut attempts = 0;
        let id = loop {
            attempts += 1;
            match self.call(start.clone()).await {
                Ok(started) => break decode::<RestoreJob>(&started).id,
                Err(_) if self.may_lack_history() && attempts > ATTEMPTS_MAX => return None,
                Err(reason) => self.operator.wait(reason).await,
            }
        };
        let job = loop {
            self.operator.wait(format!("restore job {} has not ended", id.number)).await;
            if self.was_history_damaged {
                self.allow_logged_errors(Duration::ZERO);
            }
            let state = self.world.region_state(self.world.plan.home);
            if state.is_none_or(|it| it.restore_job(id.number).is_some_and(|it| it.is_running())) {
                continue;
            }
            let follow = AdminCall::RestoreJob { id: id.clone(), acknowledge: true };
            match self.call(follow).await.map(|job| decode::<RestoreJob>(&job)) {
                Ok(job) if job.state != OperationState::Running => break job,
                // A delayed duplicate of the request has replaced the job.
                Err(reason) if matches!(reason.error, Some(AdminError::NotFound(_))) => {
                    return None;
                }
                _ => {}
            }
        };
        let is_active = job.tables.iter().all(|table| table.status == Some(TableState::Active));
        let journal = &self.world.journal;
        let restore = format!("restore/{}/{name}", REGIONS[self.world.plan.home]);
        // Cancelling the restore of a table that exists deletes the table, and the job fails for that reason.
        let is_deleted = job.tables.iter().all(|table| {
            table.at.is_some() && matches!(table.status, None | Some(TableState::Deleting))
        });
        let was_cancelled = is_deleted && self.world.was_cancellation_requested(&restore);
        // The verification of a backup reads the later writes from the table's history.
        let may_fail = may_fail
            || purpose == RestorePurpose::Verify && self.world.has_damaged_history.load(Relaxed);
        match job.state {
            OperationState::Completed if is_active || purpose == RestorePurpose::Verify => {
                journal.count(Event::RestoreJobCompleted);
            }
            OperationState::Failed if may_fail => journal.count(Event::DamageReported),
            OperationState::Cancelled => return None,
            OperationState::Failed if was_cancelled => return None,
            _ => journal.violation("restore", format!("{start:?} ends as {job:?}")),
        }
        Some(job)
    }

    async fn verify(&mut self, source: &Source, name: &str, may_fail: bool) {
        let job = self.run_job(RestorePurpose::Verify, source, name, may_fail).await;
        let Some(job) = job.filter(|job| job.state == OperationState::Completed) else { return };
        let count = history_at(&self.world, self.id, source.at_ms()).len() as u64;
        let is_right = job.verification.as_ref().is_some_and(|it| {
            (it.items_archived == count || !self.has_history)
                && (it.items_restored, it.wrong) == (it.items_archived, 0)
        });
        if !is_right {
            let detail = format!("the verification of {count} items ends as {job:?}");
            self.world.journal.violation("restore", detail);
        }
    }

    /// Waits for a table, checks it and deletes it. After a repair, a restore from a backup must continue.
    pub(super) async fn check_table(&mut self, name: &str, may_fail: bool) -> Option<Vec<Value>> {
        let home = self.world.plan.home;
        let (at_ms, items) = loop {
            if was_restore_cancelled(&self.world, home, name) {
                return None;
            }
            let table = self.world.table(home, name);
            let restore = table.as_ref().and_then(|table| table.restore.as_ref());
            let failure = restore.and_then(|restore| restore.failures.values().next());
            if let Some(restore) = restore.filter(|_| table.as_ref().is_some_and(|it| it.serves()))
            {
                if let Ok(items) = self.client.scan(name, None).await {
                    break (restore.source.at_ms, items);
                }
            } else if let Some(failure) = failure.filter(|_| !may_fail) {
                self.world.journal.violation("restore", format!("{name} fails: {failure}"));
            } else if failure.is_some() && self.was_history_damaged {
                self.drop_table(name).await;
                return None;
            }
            if self.was_history_damaged {
                self.allow_logged_errors(Duration::ZERO);
            }
            self.operator.wait(format!("{name} is not restored")).await;
        };
        accounts::check_snapshot(&self.world, name, &items);
        let is_done = |response: &Value| {
            let progress = decode::<RestoreProgress>(response);
            progress.status == TableState::Active && progress.partitions_pending == 0
        };
        self.await_report(AdminCall::Restoring { table: name.to_owned() }, is_done).await;
        if self.has_history {
            check_restored(&self.operator, &mut self.client, self.id, home, name, at_ms).await;
        } else {
            delete_restored(&self.operator, &mut self.client, home, name).await;
        }
        Some(items)
    }

    /// Abandons a restore by dropping its table. The restore may complete meanwhile.
    async fn drop_table(&mut self, name: &str) {
        self.world.journal.count(Event::DamageReported);
        let home = self.world.plan.home;
        while self
            .world
            .region_state(home)
            .is_none_or(|state| state.tables().get(name).is_some_and(|table| !table.serves()))
        {
            self.allow_logged_errors(Duration::ZERO);
            let _ = self.call(AdminCall::TableDrop { table: name.to_owned() }).await;
            self.operator.wait(format!("{name} is not dropped")).await;
        }
    }
}
