//! Derives a region's work for the backup plans from the control states and the current time.
//!
//! # Invariants
//!
//! - Only the latest scheduled time is ever due, so a single run replaces any number of missed runs.
//! - Only backups that an existing plan created or adopted expire, and never the newest available one of a table, the
//!   newest one with a copy in the plan's vault, or the newest one that passed a restore test. Later backups and
//!   copies of another region count too.
//! - A backup that follows a missed run expires nothing, because a forward clock step also looks like a missed run.
//!
//! Tested by `backup_plan/tests`.

mod due_backups;

use super::Plan;
use super::Retention;
use super::{BackupSummary, GlobalRuns};
use crate::global::{GlobalState, PlanCommand, RegionRecord, RegionStatus, TableReport};
use crate::region::{
    BackupKind, BackupRecord, Command, LocalChange, RegionState, RunCommand, ScheduledRun,
    TableRecord, TestResult,
};
use crate::table::{GlobalSnapshot, ReplicaStatus};
use crate::time::iso_label;
use meridian_base::TableId;
use std::collections::{BTreeMap, BTreeSet};

/// A recorded time that is further in the future than this came from a wrong clock, and is ignored.
const AHEAD_MS_MAX: u64 = 3_600_000;
/// Restore tests run one at a time, so a test is overdue only after this multiple of `overdue_after_ms`.
const TEST_OVERDUE_FACTOR: u64 = 24;
/// The interval at which the region that receives a table's writes reports this, and the lease that a report grants.
const WRITER_RENEWAL_MS: u64 = 60_000;
const WRITER_LEASE_MS: u64 = 150_000;

/// Derives one region's work for the backup plans at one point in time.
pub struct Planning<'a> {
    pub(super) global: &'a GlobalState,
    pub(super) region: &'a RegionState,
    now_ms: u64,
    /// The backups that are not being deleted, oldest first.
    backups: BTreeMap<TableId, Vec<&'a BackupRecord>>,
}

/// A restore test that should run.
pub struct DueTest<'a> {
    pub run: ScheduledRun,
    pub backup: &'a BackupRecord,
    /// The vault from which the backup is read.
    pub vault: Option<&'a str>,
}

/// The point-in-time recovery that a backup plan keeps for a table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequiredRecovery {
    pub plan: String,
    pub days: u32,
}

/// The kind of scheduled work that is overdue for a table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Overdue {
    Backup,
    Copy,
    RestoreTest,
}

/// How well a table is protected by this region's backups, whether or not a plan created them.
pub struct Protection<'a> {
    pub table: &'a TableRecord,
    /// The plans for which this region backs it up.
    pub plans: Vec<&'a str>,
    pub newest: Option<&'a BackupRecord>,
    pub newest_copied: Option<&'a BackupRecord>,
    /// The newest restore test that passed, and the last test of any of the table's plans if that test failed.
    pub passed: Option<&'a TestResult>,
    pub failed: Option<&'a TestResult>,
    pub overdue: BTreeSet<Overdue>,
}

fn backup_name(plan: &str, scheduled_ms: u64) -> String {
    let label: String = iso_label(scheduled_ms).chars().take(16).filter(|c| *c != ':').collect();
    format!("{plan}-{label}Z")
}

impl<'a> Planning<'a> {
    pub fn new(global: &'a GlobalState, region: &'a RegionState, now_ms: u64) -> Self {
        let mut backups: BTreeMap<TableId, Vec<&BackupRecord>> = BTreeMap::new();
        for backup in region.backups().filter(|backup| backup.kind == BackupKind::User) {
            backups.entry(backup.table).or_default().push(backup);
        }
        Planning { global, region, now_ms, backups }
    }

    fn backups_of(&self, table: TableId) -> &[&'a BackupRecord] {
        self.backups.get(&table).map_or(&[], Vec::as_slice)
    }

    fn running_plans(&self) -> impl Iterator<Item = (&'a String, &'a Plan)> + use<'a> {
        let global = self.global;
        global.backup_plans().iter().filter(|(_, plan)| !plan.settings.is_paused)
    }

    fn plausible_time(&self, ms: u64) -> Option<u64> {
        (ms <= self.now_ms.saturating_add(AHEAD_MS_MAX)).then_some(ms)
    }

    /// A plan's restorable backups of a table, by scheduled time. Damaged backups are omitted, so they displace no others.
    pub(super) fn backups_of_plan(
        &self,
        plan: &Plan,
        table: TableId,
    ) -> BTreeMap<u64, &'a BackupRecord> {
        let scheduled = self.backups_of(table).iter().filter_map(|backup| {
            let run = backup.run.filter(|run| run.plan == plan.id && is_restorable(backup))?;
            Some((self.plausible_time(run.scheduled_ms)?, *backup))
        });
        scheduled.collect()
    }

    /// The plan's own and adopted backups of a table, by scheduled time. If several have the same time, only one is
    /// returned, and the next appears once that one has expired.
    fn retained_backups(&self, plan: &Plan, table: TableId) -> BTreeMap<u64, &'a BackupRecord> {
        let adopted = self.backups_of(table).iter().filter_map(|backup| {
            let run = backup.run.filter(|_| is_restorable(backup))?;
            let mut names = plan.settings.adopted.iter();
            let is_adopted = names.any(|name| backup.name == backup_name(name, run.scheduled_ms))
                && self.global.backup_plans().values().all(|other| other.id != run.plan);
            Some((self.plausible_time(run.scheduled_ms).filter(|_| is_adopted)?, *backup))
        });
        adopted.chain(self.backups_of_plan(plan, table)).collect()
    }

    pub(super) fn tables(&self) -> impl Iterator<Item = &'a TableRecord> + use<'a> {
        let region = self.region;
        let tables = region.tables().values().map(|table| &**table);
        tables.filter(|table| {
            table.is_visible()
                && table.serves()
                && !table.is_scratch()
                && !region.is_incomplete(table)
        })
    }

    pub(super) fn is_selected(plan: &Plan, table: &TableRecord) -> bool {
        let elsewhere = plan.global_tables.get(&table.id).filter(|_| table.global.is_some());
        let is_tagged = plan.settings.selector().selects_tags(&table.own.tags)
            || elsewhere.is_some_and(|runs| !runs.tagged_in.is_empty());
        plan.settings.selector().selects(&table.name, is_tagged)
    }

    /// Whether this region backs a table up.
    fn is_responsible(&self, plan: &Plan, table: &TableRecord) -> bool {
        let Some(snapshot) = &table.global else { return true };
        self.responsible_region(plan, table.id, snapshot) == Some(self.region.name())
    }

    /// The global tables that `region` backs up under a plan. Its regional tables are known only to that region.
    pub fn global_tables_backed_up_in(&self, plan: &Plan, region: &str) -> Vec<String> {
        let mut names = Vec::new();
        for (name, table) in self.global.tables().iter() {
            let runs = plan.global_tables.get(&table.table);
            if plan
                .settings
                .selector()
                .selects(name, runs.is_some_and(|runs| !runs.tagged_in.is_empty()))
                && self.responsible_region(plan, table.table, &table.snapshot()) == Some(region)
            {
                names.push(name.clone());
            }
        }
        names
    }

    /// The region that backs a global table up. Among the complete replicas, those of Active regions come first, and
    /// then the plan's region, the write region, the region that receives the writes, and the oldest region.
    fn responsible_region<'s>(
        &self,
        plan: &Plan,
        table: TableId,
        snapshot: &'s GlobalSnapshot,
    ) -> Option<&'s str> {
        let writer = plan.global_tables.get(&table).and_then(|runs| runs.writer.as_ref());
        let complete =
            snapshot.replicas.iter().filter(|(_, status)| **status == ReplicaStatus::Active);
        let ranked = complete.filter_map(|(name, _)| {
            let RegionRecord { status, id, .. } = self.global.regions().get(name)?;
            let is_preferred = plan.settings.region.as_ref() == Some(name);
            let by_writes = (
                !snapshot.write_region.is(name),
                writer.is_none_or(|(writer, _)| writer != name),
                id.number,
            );
            Some((
                *status == RegionStatus::Lost,
                !status.is_active(),
                !is_preferred,
                by_writes,
                name,
            ))
        });
        ranked.min().map(|(.., name)| name.as_str())
    }

    /// The global tables for which the responsible region depends on where they are written.
    pub fn tables_without_write_region(&self) -> BTreeSet<TableId> {
        let plans =
            self.global.backup_plans().values().filter(|plan| plan.settings.region.is_none());
        let tables = plans.flat_map(|plan| self.selected_tables(plan));
        let lacks_write_region = |table: &&TableRecord| {
            table.strong().is_none() && table.write_region().is_some_and(|it| it.region.is_none())
        };
        tables.filter(lacks_write_region).map(|table| table.id).collect()
    }

    /// Whether this region should report itself as the table's writer, because no report exists, its own report is due
    /// for renewal, or another region's lease has expired.
    fn may_claim_writes(&self, runs: Option<&GlobalRuns>) -> bool {
        runs.and_then(|runs| runs.writer.as_ref()).is_none_or(|(writer, since_ms)| {
            let wait_ms =
                if writer == self.region.name() { WRITER_RENEWAL_MS } else { WRITER_LEASE_MS };
            self.plausible_time(*since_ms).is_none_or(|ms| ms + wait_ms < self.now_ms)
        })
    }

    /// A summary of this region's backups of a table, if they include the newest backup of any region.
    fn backup_summary(&self, plan: &Plan, table: TableId) -> Option<BackupSummary> {
        let by_time = self.backups_of_plan(plan, table);
        by_time.keys().next_back().filter(|ms| **ms >= self.completed_ms(plan, table))?;
        let since_ms =
            by_time.iter().rfind(|(_, backup)| backup.follows_gap).map_or(0, |(ms, _)| *ms);
        let mut own = by_time.range(since_ms..).map(|(_, backup)| backup);
        let tested = self.region.runs_of(table).and_then(|runs| runs.passed.get(&plan.id));
        Some(BackupSummary {
            has_tested: tested.is_some_and(|tested| own.clone().any(|it| it.id == tested.backup)),
            backups: u32::try_from(own.clone().count()).unwrap_or(u32::MAX),
            periods: plan
                .settings
                .retention
                .period_counts(by_time.range(since_ms..).map(|(ms, _)| *ms)),
            has_copy: plan
                .settings
                .vault
                .as_ref()
                .is_some_and(|vault| own.any(|it| it.is_in(vault))),
        })
    }

    /// The later backups of another region that is not Lost, which supersede this region's.
    fn superseding_backups(&self, plan: &Plan, table: TableId) -> Option<BackupSummary> {
        let (holder, holding) = plan.global_tables.get(&table)?.holder.as_ref()?;
        let is_available = self.global.regions().get(holder)?.status != RegionStatus::Lost
            && self.global.tables.by_id(table)?.status_in(holder) == Some(ReplicaStatus::Active);
        let is_later =
            self.backups_of_plan(plan, table).keys().all(|ms| *ms < self.completed_ms(plan, table));
        (holder != self.region.name() && is_available && is_later).then_some(*holding)
    }

    pub fn selected_tables(&self, plan: &Plan) -> impl Iterator<Item = &'a TableRecord> {
        self.tables().filter(move |table| Self::is_selected(plan, table))
    }

    pub(super) fn responsible_tables(&self, plan: &Plan) -> impl Iterator<Item = &'a TableRecord> {
        self.selected_tables(plan).filter(move |table| self.is_responsible(plan, table))
    }

    /// The scheduled time of a table's last complete backup in any region.
    fn completed_ms(&self, plan: &Plan, table: TableId) -> u64 {
        let runs = plan.global_tables.get(&table);
        runs.and_then(|runs| self.plausible_time(runs.completed_ms)).unwrap_or(0)
    }

    /// The time up to which a plan requires no backup of a table, regardless of this region's runs.
    fn no_backup_due_until_ms(&self, plan: &Plan, table: &TableRecord) -> u64 {
        let times =
            [plan.since_ms, table.created_ms].map(|ms| self.plausible_time(ms).unwrap_or(0));
        times.into_iter().fold(self.completed_ms(plan, table.id), u64::max)
    }

    /// The longest recovery period of the running plans that select a table.
    pub fn required_recovery(&self, table: &TableRecord) -> Option<RequiredRecovery> {
        let plans = self.running_plans().filter(|(_, plan)| Self::is_selected(plan, table));
        let required = plans.filter_map(|(name, plan)| {
            Some(RequiredRecovery { days: plan.settings.recovery_days?, plan: name.clone() })
        });
        required.max_by_key(|it| it.days)
    }

    /// The commands that enable point-in-time recovery, or lengthen its window.
    pub fn recovery_commands(&self) -> Vec<Command> {
        let command = |table: &TableRecord| {
            let days = self.required_recovery(table)?.days;
            let name = table.name.clone();
            let change = LocalChange::Recovery(Some(days));
            let command = Command::ChangeOwn { name, change, at_ms: self.now_ms }.only_for(table);
            table.own.recovery.is_none_or(|it| it.days < days).then_some(command)
        };
        self.tables().filter_map(command).collect()
    }

    /// The pending reports on this region's global tables. `written` lists the tables that it has recently written.
    pub fn reports(&self, written: &BTreeSet<TableId>) -> Vec<PlanCommand> {
        let report = |(name, plan): (&String, &Plan)| {
            let tables = self.tables().filter(|it| self.global.tables().contains_key(&it.name));
            let tables = tables.filter(|table| table.global.is_some()).filter_map(|table| {
                let runs = plan.global_tables.get(&table.id);
                let is_tagged = plan.settings.selector().selects_tags(&table.own.tags);
                let was_tagged =
                    runs.is_some_and(|runs| runs.tagged_in.contains(self.region.name()));
                let newest = self.backups_of_plan(plan, table.id).into_keys().next_back();
                let completed_ms = newest.filter(|ms| *ms > self.completed_ms(plan, table.id));
                let claims = written.contains(&table.id)
                    && Self::is_selected(plan, table)
                    && self.may_claim_writes(runs);
                let known = runs
                    .and_then(|runs| runs.holder.as_ref())
                    .filter(|(holder, _)| holder == self.region.name());
                // Two regions may have completed the same scheduled run, and must not keep replacing each other as the
                // holder.
                let may_hold = completed_ms.is_some()
                    || known.is_some()
                    || runs.is_none_or(|it| it.holder.is_none());
                let holding = self
                    .backup_summary(plan, table.id)
                    .filter(|it| may_hold && known.is_none_or(|(_, known)| known != it));
                let written_ms = claims.then_some(self.now_ms);
                let report =
                    TableReport { table: table.id, is_tagged, completed_ms, written_ms, holding };
                (is_tagged != was_tagged || completed_ms.is_some() || claims || holding.is_some())
                    .then_some(report)
            });
            let tables: Vec<_> = tables.collect();
            let region = self.region.name().to_owned();
            (!tables.is_empty()).then(|| PlanCommand::Report {
                name: name.clone(),
                id: plan.id,
                region,
                tables,
            })
        };
        self.global.backup_plans().iter().filter_map(report).collect()
    }

    /// The backups of a plan that its retention does not keep.
    pub fn expired(&self, plan: &Plan) -> Vec<&'a BackupRecord> {
        let counted = |table: TableId| {
            let mut by_time = self.retained_backups(plan, table);
            let newest = by_time.last_key_value().map(|(_, backup)| *backup);
            if newest.is_some_and(|backup| backup.follows_gap) {
                by_time.pop_last();
            }
            let newest = newest.map(|backup| backup.id);
            (by_time, newest)
        };
        let all: Vec<_> = self.backups.keys().map(|table| (*table, counted(*table))).collect();
        let runs_ms =
            BTreeSet::from_iter(all.iter().flat_map(|(_, (by_time, _))| by_time.keys().copied()));
        let mut expired = Vec::new();
        for (id, (by_time, newest)) in all {
            let table = self.region.table_by_id(id);
            // The tags of a deleted table are unknown.
            let was_selected = |backup: &&BackupRecord| {
                plan.settings.selector().selects(&backup.table_name, !plan.settings.tags.is_empty())
            };
            if !table.map_or_else(
                || by_time.values().all(was_selected),
                |it| Self::is_selected(plan, it),
            ) {
                continue;
            }
            let is_own = table.is_some_and(|table| self.is_responsible(plan, table));
            let later = self.superseding_backups(plan, id).filter(|_| !is_own);
            // The hold covers the backups that another region's have superseded, and the last ones of a deleted table.
            let is_held = later.is_some() || table.is_none() && plan.settings.retention.last > 0;
            if is_held && self.global.keeps_old_backups() {
                continue;
            }
            let by_time = if later.is_some() { self.retained_backups(plan, id) } else { by_time };
            let Some(last_ms) = by_time.keys().next_back().copied() else { continue };
            let mut times_ms = BTreeSet::from_iter(by_time.keys().copied());
            let mut retention = plan.settings.retention;
            if table.is_none() && later.is_none() {
                // The backups of a deleted table age as if it had taken part in the later runs.
                times_ms.extend(runs_ms.range(last_ms..));
            } else if !is_own {
                retention = retention.remaining_after(last_ms, self.completed_ms(plan, id), later);
            }
            let kept = retention.kept_times(&times_ms);
            let is_copied =
                |it: &&BackupRecord| plan.settings.vault.as_ref().is_some_and(|v| it.is_in(v));
            let all = self.retained_backups(plan, id);
            let copied = all.values().copied().rfind(is_copied).map(|it| it.id);
            // The copy in progress is exempt. Otherwise a copy that takes longer than the retention would never
            // complete.
            let is_next_copy = |it: &&BackupRecord| {
                Some(it.id) > copied
                    && plan.settings.vault.as_ref().is_some_and(|v| it.copies.contains_key(v))
            };
            let copying = all.values().copied().find(is_next_copy).map(|it| it.id);
            let runs = self.region.runs_of(id);
            // An adopted backup was tested under the id of its removed plan.
            let passed = runs.into_iter().flat_map(|runs| runs.passed.values()).map(|it| it.backup);
            let tested = passed.filter(|backup| all.values().any(|it| it.id == *backup)).max();
            let exempt = [
                newest.filter(|_| later.is_none()),
                copied.filter(|_| later.is_none_or(|it| !it.has_copy)),
                copying.filter(|_| later.is_none_or(|it| !it.has_copy)),
                tested.filter(|_| later.is_none_or(|it| !it.has_tested)),
            ];
            let is_expired = |(ms, backup): &(u64, &BackupRecord)| {
                !kept.contains(ms)
                    && !exempt.contains(&Some(backup.id))
                    && !self.region.is_backup_in_use(backup)
            };
            expired.extend(by_time.into_iter().filter(is_expired).map(|(_, backup)| backup));
            expired.extend(self.expired_damaged(plan, id, retention, times_ms));
        }
        expired
    }

    /// The damaged backups of a table that would have expired if intact. `times_ms` are the times of the intact ones.
    fn expired_damaged(
        &self,
        plan: &Plan,
        table: TableId,
        retention: Retention,
        mut times_ms: BTreeSet<u64>,
    ) -> Vec<&'a BackupRecord> {
        let damaged = Vec::from_iter(self.backups_of(table).iter().filter_map(|backup| {
            let run = backup.run.filter(|run| run.plan == plan.id && backup.damage().is_some())?;
            Some((self.plausible_time(run.scheduled_ms)?, *backup))
        }));
        if damaged.is_empty() {
            return Vec::new();
        }
        times_ms.extend(damaged.iter().map(|(ms, _)| *ms));
        let kept = retention.kept_times(&times_ms);
        let expired = damaged.into_iter().filter(|(ms, _)| !kept.contains(ms));
        expired.map(|(_, backup)| backup).filter(|it| !self.region.is_backup_in_use(it)).collect()
    }

    pub fn expiry_commands(&self) -> Vec<Command> {
        let of_plan = |plan: &Plan| {
            let expires_copies = plan.settings.expires_copies;
            let expire =
                move |it: &BackupRecord| RunCommand::Expire { backup: it.id, expires_copies };
            self.expired(plan).into_iter().map(expire)
        };
        self.running_plans().flat_map(|(_, plan)| of_plan(plan)).map(Command::Run).collect()
    }

    /// The scheduled time of a table's last test, and its test for `scheduled_ms`; `None` if that test is not due.
    fn due_test_of(
        &self,
        plan: &'a Plan,
        table: &TableRecord,
        scheduled_ms: u64,
    ) -> Option<(u64, DueTest<'a>)> {
        let runs = self.region.runs_of(table.id);
        let last_ms =
            runs.and_then(|runs| self.plausible_time(*runs.tested_ms.get(&plan.id)?)).unwrap_or(0);
        if scheduled_ms <= last_ms.max(self.plausible_time(plan.since_ms).unwrap_or(0)) {
            return None;
        }
        let vault = plan.settings.vault.as_deref();
        let is_readable = |backup: &&BackupRecord| vault.is_none_or(|vault| backup.is_in(vault));
        let backup = self.backups_of_plan(plan, table.id).into_values().rfind(is_readable)?;
        Some((
            last_ms,
            DueTest { run: ScheduledRun { plan: plan.id, scheduled_ms }, backup, vault },
        ))
    }

    /// The due restore test that has waited longest.
    pub fn due_test(&self) -> Option<DueTest<'a>> {
        let of_plan = |plan: &'a Plan| {
            let scheduled_ms = plan.settings.restore_test.as_ref()?.latest(self.now_ms)?;
            let due = self
                .responsible_tables(plan)
                .filter_map(|table| self.due_test_of(plan, table, scheduled_ms));
            due.min_by_key(|(last_ms, _)| *last_ms)
        };
        let due = self.running_plans().filter_map(|(_, plan)| of_plan(plan));
        due.min_by_key(|(last_ms, _)| *last_ms).map(|(_, test)| test)
    }

    /// The tables that have a backup, or that this region backs up.
    pub fn table_protections(&self) -> Vec<Protection<'a>> {
        let mut planned: BTreeMap<TableId, (Vec<&str>, BTreeSet<Overdue>)> = BTreeMap::new();
        for (name, plan) in self.global.backup_plans() {
            let settings = &plan.settings;
            let late_ms = plan.settings.overdue_after_ms;
            let due_ms = settings.latest(self.now_ms.saturating_sub(late_ms)).unwrap_or(0);
            let tests_until_ms =
                self.now_ms.saturating_sub(late_ms.saturating_mul(TEST_OVERDUE_FACTOR));
            let test_ms = settings.restore_test.as_ref().and_then(|it| it.latest(tests_until_ms));
            for table in self.responsible_tables(plan) {
                let (plans, overdue) = planned.entry(table.id).or_default();
                plans.push(name);
                let by_time = self.backups_of_plan(plan, table.id);
                let mut current = by_time.range(due_ms..).map(|(_, backup)| *backup).peekable();
                let is_missing =
                    current.peek().is_none() && due_ms > self.no_backup_due_until_ms(plan, table);
                let is_uncopied = settings.vault.as_ref().is_some_and(|vault| {
                    by_time.range(..=due_ms).any(|(_, it)| it.copies.contains_key(vault))
                        && !current.any(|backup| backup.is_in(vault))
                });
                let is_untested =
                    test_ms.is_some_and(|ms| self.due_test_of(plan, table, ms).is_some());
                overdue.extend(is_missing.then_some(Overdue::Backup));
                overdue.extend(is_uncopied.then_some(Overdue::Copy));
                overdue.extend(is_untested.then_some(Overdue::RestoreTest));
            }
        }
        let of_table = |table: &'a TableRecord| {
            let (plans, overdue) = planned.remove(&table.id).unwrap_or_default();
            let available =
                || self.backups_of(table.id).iter().copied().filter(|it| it.is_available());
            let newest = available().rfind(|it| is_restorable(it));
            let newest_copied =
                available().rfind(|it| it.copies.values().any(|copy| copy.is_complete));
            let runs = self.region.runs_of(table.id);
            let passed = runs.and_then(|runs| runs.passed.values().max_by_key(|it| it.ended_ms));
            let failure =
                |name: &&str| runs?.failed.get(&self.global.backup_plans().get(*name)?.id);
            let failed = plans.iter().find_map(failure);
            (newest.is_some() || !plans.is_empty()).then_some(Protection {
                table,
                plans,
                newest,
                newest_copied,
                passed,
                failed,
                overdue,
            })
        };
        self.tables().filter_map(of_table).collect()
    }
}

fn is_restorable(backup: &BackupRecord) -> bool {
    backup.is_available() && backup.damage().is_none()
}
