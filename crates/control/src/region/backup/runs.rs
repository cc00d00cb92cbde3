//! A region's runs of backup plans: scheduled backups, their copies in vaults, and restore tests.
//!
//! # Invariants
//!
//! - A run begins only if the table's previous run is the one that the proposer saw, so it begins at most once.
//!
//! Tested by `backup_plan/tests`.

use super::backups::NewBackup;
use super::test_history::RecordedTest;
use crate::region::{
    BackupKind, BackupRecord, CommandResult, Done, LATE_UPLOADS_MS, Refusal, RegionState,
    TableRecord,
};
use crate::stored;
use meridian_base::{BackupId, TableId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// One time in the schedule of a plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduledRun {
    pub plan: u64,
    pub scheduled_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct VaultCopy {
    pub is_complete: bool,
    /// Whether the copy is deleted when its backup expires.
    pub expires: bool,
    /// Why the last attempt failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TestResult {
    #[serde(with = "stored::id")]
    pub backup: BackupId,
    pub ended_ms: u64,
    /// The time from the creation of the scratch table until it was filled.
    pub restore_ms: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Whether the result enters the region's history, and a pass is remembered after the table is deleted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub outlasts_table: bool,
}

impl TestResult {
    fn recorded(&self, table: &str) -> RecordedTest {
        let TestResult { ended_ms, restore_ms, .. } = *self;
        RecordedTest { table: table.to_owned(), ended_ms, restore_ms, error: self.error.clone() }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct TableRuns {
    /// By plan, the scheduled time of the last backup that began.
    pub backed_up_ms: BTreeMap<u64, u64>,
    /// By plan, the scheduled time of the last restore test that ended.
    pub tested_ms: BTreeMap<u64, u64>,
    /// By plan, the last test that passed.
    pub passed: BTreeMap<u64, TestResult>,
    /// By plan, the last test if it failed.
    pub failed: BTreeMap<u64, TestResult>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewRun {
    #[serde(with = "stored::id")]
    pub table: TableId,
    /// `BackupName`.
    pub name: String,
    pub run: ScheduledRun,
    /// The entry of [`TableRuns::backed_up_ms`] that the proposer saw.
    pub previous_ms: Option<u64>,
    pub follows_gap: bool,
    pub vault: Option<String>,
    pub expires_copy: bool,
    pub items: u64,
    pub bytes: u64,
    pub at_ms: u64,
    /// See [`BackupRecord::received_ms`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub received_ms: Option<u64>,
    /// The backup is a manifest if the table has point-in-time recovery.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_share: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RunCommand {
    Begin(NewRun),
    /// Deletes a scheduled backup, and the copies that expire with it.
    Expire {
        #[serde(with = "stored::id")]
        backup: BackupId,
        /// Whether the plan, as it is now, lets copies expire.
        expires_copies: bool,
    },
    /// Requests a copy that does not expire, or keeps an existing one from expiring.
    Copy {
        #[serde(with = "stored::id")]
        backup: BackupId,
        vault: String,
    },
    /// The outcome of an attempt to copy.
    Copied {
        #[serde(with = "stored::id")]
        backup: BackupId,
        vault: String,
        error: Option<String>,
    },
    /// The vault lacks a copy that was complete.
    CopyLost {
        #[serde(with = "stored::id")]
        backup: BackupId,
        vault: String,
    },
    /// Withdraws the request for an incomplete copy.
    AbortCopy {
        #[serde(with = "stored::id")]
        backup: BackupId,
        vault: String,
        at_ms: u64,
    },
    /// The objects of an aborted copy are deleted.
    CopyCleaned {
        #[serde(with = "stored::id")]
        backup: BackupId,
        vault: String,
        /// The entry of [`BackupRecord::aborted_copies`] that the proposer saw.
        quiet_ms: u64,
    },
    Tested {
        #[serde(with = "stored::id")]
        table: TableId,
        run: ScheduledRun,
        result: TestResult,
    },
}

impl BackupRecord {
    /// Whether a vault has a complete copy.
    pub fn is_in(&self, vault: &str) -> bool {
        self.copies.get(vault).is_some_and(|copy| copy.is_complete)
    }
}

impl TableRecord {
    /// Whether the table was restored only to be verified.
    pub fn is_scratch(&self) -> bool {
        self.restore.as_ref().is_some_and(|restore| restore.source.is_scratch)
    }

    /// The restore test whose scratch table this is.
    pub fn restore_test(&self) -> Option<ScheduledRun> {
        self.restore.as_ref()?.source.test
    }
}

impl RegionState {
    pub fn runs_of(&self, table: TableId) -> Option<&TableRuns> {
        self.runs.get(&table)
    }

    /// The history of restore tests, plus each table's last results if the history lacks them; oldest first.
    pub fn restore_tests(&self) -> Vec<RecordedTest> {
        let mut tests = self.test_history.tests.clone();
        for table in self.tables.values() {
            let Some(runs) = self.runs_of(table.id) else { continue };
            let last = runs.passed.values().chain(runs.failed.values());
            tests.extend(last.map(|result| result.recorded(&table.name)));
        }
        // The sort is stable, so the history's entry, which has the table's name from before any swap, survives the
        // deduplication. The key is unique because tests run one at a time.
        tests.sort_by_key(|test| (test.ended_ms, test.restore_ms));
        tests.dedup_by_key(|test| (test.ended_ms, test.restore_ms));
        tests
    }

    pub fn tests_dropped_until_ms(&self) -> Option<u64> {
        self.test_history.dropped_until_ms
    }

    /// Whether a restore, a restore test or a requested copy still reads a backup.
    pub fn is_backup_in_use(&self, backup: &BackupRecord) -> bool {
        let reads = |table: &TableRecord| {
            (table.is_being_restored() || table.restore_test().is_some())
                && table.restore.as_ref().is_some_and(|it| it.source.backup == Some(backup.id))
        };
        backup.copies.values().any(|copy| !copy.is_complete && !copy.expires)
            || self.tables.values().any(|table| reads(table))
    }

    fn runs_mut(&mut self, table: TableId) -> &mut TableRuns {
        if !self.runs.contains_key(&table) {
            self.runs.insert(table, TableRuns::default());
        }
        self.runs.get_mut(&table).expect("it was just inserted")
    }

    /// Forgets the runs of a deleted table, except for the passed tests that keep a backup from expiring.
    pub(crate) fn prune_runs(&mut self, table: TableId) {
        let Some(runs) = self.runs_of(table).filter(|_| self.table_by_id(table).is_none()) else {
            return;
        };
        let mut passed = runs.passed.clone();
        passed.retain(|_, test| test.outlasts_table && self.backups.contains_key(&test.backup));
        if passed.is_empty() {
            self.runs.remove(&table);
        } else {
            self.runs.insert(table, TableRuns { passed, ..TableRuns::default() });
        }
    }

    pub(crate) fn change_runs(&mut self, command: &RunCommand) -> CommandResult {
        match command {
            RunCommand::Begin(new) => return self.begin_run(new),
            RunCommand::Expire { backup, expires_copies } => {
                let record = self.backups.get(backup).ok_or(Refusal::BackupNotFound)?;
                if record.run.is_none() || !record.is_available() || self.is_backup_in_use(record) {
                    return Err(Refusal::BackupInUse);
                }
                let record = self.visible_backup_mut(*backup)?;
                record.copies.retain(|_, copy| copy.expires && *expires_copies);
                record.deleting = true;
            }
            RunCommand::Copy { backup, vault } => {
                let record = self.visible_backup_mut(*backup)?;
                if record.kind != BackupKind::User {
                    return Err(Refusal::BackupNotFound);
                }
                let copy = record.copies.entry(vault.clone()).or_default();
                copy.expires = false;
                copy.error = None;
            }
            RunCommand::Copied { backup, vault, error } => {
                let record = self.visible_backup_mut(*backup)?;
                if record.aborted_copies.contains_key(vault) {
                    return Err(Refusal::Stale);
                }
                let copy = record.copies.get_mut(vault);
                let copy = copy.filter(|copy| !copy.is_complete).ok_or(Refusal::Stale)?;
                copy.is_complete = error.is_none();
                copy.error = error.clone();
            }
            RunCommand::CopyLost { backup, vault } => self.lose_copy(*backup, vault)?,
            RunCommand::AbortCopy { backup, vault, at_ms } => {
                let record = self.visible_backup_mut(*backup)?;
                if record.copies.get(vault).is_none_or(|copy| copy.is_complete) {
                    return Err(Refusal::Stale);
                }
                record.copies.remove(vault);
                record.aborted_copies.insert(vault.clone(), at_ms.saturating_add(LATE_UPLOADS_MS));
            }
            RunCommand::CopyCleaned { backup, vault, quiet_ms } => {
                let aborted = &mut self.backup_mut(*backup)?.aborted_copies;
                aborted.retain(|name, ms| name != vault || *ms != *quiet_ms);
            }
            RunCommand::Tested { table, run, result } => {
                let name = &self.table_by_id(*table).ok_or(Refusal::TableNotFound)?.name;
                let recorded = result.recorded(name);
                if result.outlasts_table {
                    self.test_history.add(recorded);
                }
                let runs = self.runs_mut(*table);
                runs.tested_ms.insert(run.plan, run.scheduled_ms);
                runs.failed.remove(&run.plan);
                let results =
                    if result.error.is_some() { &mut runs.failed } else { &mut runs.passed };
                results.insert(run.plan, result.clone());
            }
        }
        Ok(Done::Changed)
    }

    /// A lost copy is recreated if its plan decides when it expires, or if it is a plan's newest copy of its table. Any
    /// other copy is forgotten, because a lifecycle rule or an operator may have deleted it on purpose.
    fn lose_copy(&mut self, id: BackupId, vault: &str) -> Result<(), Refusal> {
        let lost = self.backups.get(&id).ok_or(Refusal::BackupNotFound)?;
        let is_later = |it: &BackupRecord| {
            it.id > id && it.table == lost.table && it.copies.contains_key(vault)
        };
        let is_newest = lost.run.is_some() && !self.backups().any(is_later);
        let copies = &mut self.visible_backup_mut(id)?.copies;
        let copy = copies.get_mut(vault).filter(|copy| copy.is_complete).ok_or(Refusal::Stale)?;
        if copy.expires || is_newest {
            copy.is_complete = false;
        } else {
            copies.remove(vault);
        }
        Ok(())
    }

    fn visible_backup_mut(&mut self, id: BackupId) -> Result<&mut BackupRecord, Refusal> {
        self.backups.get_mut(&id).filter(|backup| !backup.deleting).ok_or(Refusal::BackupNotFound)
    }

    fn begin_run(&mut self, new: &NewRun) -> CommandResult {
        let last_ms = self.runs_of(new.table).and_then(|runs| runs.backed_up_ms.get(&new.run.plan));
        if last_ms.copied() != new.previous_ms {
            return Err(Refusal::Stale);
        }
        let table = &self.table_by_id(new.table).ok_or(Refusal::TableNotFound)?.name;
        let NewRun { items, bytes, at_ms, may_share, .. } = *new;
        let mut backup =
            self.new_backup(&NewBackup { table, name: &new.name, items, bytes, at_ms, may_share })?;
        backup.run = Some(new.run);
        backup.follows_gap = new.follows_gap;
        backup.received_ms = new.received_ms;
        let copy = VaultCopy { expires: new.expires_copy, ..VaultCopy::default() };
        backup.copies.extend(new.vault.clone().map(|vault| (vault, copy)));
        self.runs_mut(new.table).backed_up_ms.insert(new.run.plan, new.run.scheduled_ms);
        Ok(self.add_backup(backup))
    }
}
