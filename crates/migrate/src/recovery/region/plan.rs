//! Decides from which entry of the store, and to which time, each table of a lost region is restored.
//!
//! # Invariants
//!
//! - A table that may have existed in the end is either planned, or skipped as needed.
//! - The end of a history never decides that its table was deleted.
//! - The histories of one region are restored to one time, unless the operator separates a table, or names one
//!   whose history ends much earlier.
//!
//! Tested by `tests.rs`.

use crate::recovery::report::time;
use crate::recovery::request::{RegionScope, Request};
use crate::recovery::selection::{LostCluster, Selection, Table, later_entry};
use crate::recovery::source::{Source, includes_time};
use meridian_admin::types::{Archived, ArchivedKind, DescribedGlobalTable};
use meridian_control::region::ArchiveOwner;
use std::collections::{BTreeMap, BTreeSet};

/// A history is current if it ends at most this much, and two upload intervals, before the newest one.
const ARCHIVE_LAG_MS_MAX: u64 = 10_000;
/// The history of the requested region is preferred if it ends at most this much, and two upload intervals, before that
/// of another replica.
const REPLICA_LAG_MS_MAX: u64 = 3_000;

/// A table to restore.
#[derive(Debug)]
pub(crate) struct Planned<'a> {
    pub name: &'a str,
    pub entry: &'a Archived,
    pub at_ms: u64,
    pub is_separate: bool,
    /// Whether it had replicas, so that the recovery of another region may restore it too.
    pub is_global: bool,
    /// Whether a description shows that it was strong.
    pub is_strong: bool,
}

/// A global table that another region of this cluster has restored.
#[derive(Debug)]
pub(crate) struct Replica<'a> {
    pub table: Planned<'a>,
    pub restored_in: String,
}

/// A table, or an unreadable entry, that is not restored.
#[derive(Debug)]
pub(crate) struct Skipped {
    pub table: String,
    pub reason: String,
    /// Whether the recovery is incomplete without it.
    pub is_needed: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Plan<'a> {
    pub tables: Vec<Planned<'a>>,
    pub replicas: Vec<Replica<'a>>,
    pub skipped: Vec<Skipped>,
}

impl<'a> Plan<'a> {
    /// The tables that are restored or replicated.
    pub fn all_tables(&self) -> impl Iterator<Item = &Planned<'a>> {
        self.tables.iter().chain(self.replicas.iter().map(|it| &it.table))
    }

    pub fn skip(&mut self, table: impl ToString, reason: impl ToString) {
        let table = table.to_string();
        self.skipped.push(Skipped { table, reason: reason.to_string(), is_needed: false });
    }

    pub fn skip_needed(&mut self, table: impl ToString, reason: impl ToString) {
        let table = table.to_string();
        self.skipped.push(Skipped { table, reason: reason.to_string(), is_needed: true });
    }

    fn has(&self, name: &str) -> bool {
        self.tables.iter().any(|it| it.name == name)
    }

    fn mentions(&self, name: &str) -> bool {
        self.has(name) || self.skipped.iter().any(|it| it.table == name)
    }

    /// Describes the first skipped table, as a suffix for an error message.
    fn first_skipped_suffix(&self) -> String {
        let first = self.skipped.first();
        first.map(|it| format!("; table {}: {}", it.table, it.reason)).unwrap_or_default()
    }
}

struct Planner<'r, 'a> {
    request: &'r Request,
    scope: &'r RegionScope,
    source: &'r Source,
    lost: &'r LostCluster<'a>,
    selection: &'r Selection<'a>,
    plan: Plan<'a>,
}

/// Fails if a table that the operator has named, or every table, cannot be restored.
pub(crate) fn plan<'a>(
    request: &Request,
    scope: &RegionScope,
    source: &Source,
    lost: &LostCluster<'a>,
    selection: &Selection<'a>,
) -> Result<Plan<'a>, String> {
    let mut planner = Planner { request, scope, source, lost, selection, plan: Plan::default() };
    planner.skip_unreadable();
    for table in &selection.tables {
        planner.add_existing(table);
    }
    planner.skip_ambiguous();
    planner.add_deleted();
    planner.skip_uncopied();
    planner.skip_undescribed();
    planner.check()?;
    planner.separate_early_histories();
    let mut plan = planner.plan;
    plan.tables.sort_by_key(|it| (it.is_separate, it.name));
    if request.vault.is_none() {
        set_common_times(&mut plan.tables, scope.at_ms);
    }
    Ok(plan)
}

/// Gives the histories of each region the requested time, or else the latest that they have in common.
fn set_common_times(tables: &mut [Planned<'_>], requested_ms: Option<u64>) {
    let mut common: BTreeMap<String, u64> = BTreeMap::new();
    for table in tables.iter().filter(|it| !it.is_separate) {
        let at_ms = common.entry(table.entry.region.clone()).or_insert(u64::MAX);
        *at_ms = table.at_ms.min(*at_ms);
    }
    for table in tables.iter_mut().filter(|it| !it.is_separate) {
        table.at_ms = requested_ms.unwrap_or(common[&table.entry.region]);
    }
}

impl<'a> Planner<'_, 'a> {
    fn add(&mut self, name: &'a str, entry: &'a Archived, global: Option<&DescribedGlobalTable>) {
        let is_replica = |other: &Archived| {
            other.table_id.is_some()
                && other.table_id == entry.table_id
                && ArchiveOwner::region_name(&other.region)
                    != ArchiveOwner::region_name(&entry.region)
        };
        let is_global = global.is_some() || self.source.entries.iter().any(is_replica);
        let is_strong = global.is_some_and(|it| it.is_strong);
        let at_ms = entry.latest_ms.unwrap_or_default();
        let is_separate = self.scope.separately.iter().any(|it| it == name);
        self.plan.tables.push(Planned { name, entry, at_ms, is_separate, is_global, is_strong });
    }

    /// A named table is planned however early its history ends, and must not take the other tables back to that time.
    fn separate_early_histories(&mut self) {
        if self.request.vault.is_some() || self.scope.at_ms.is_some() {
            return;
        }
        let mut tables = std::mem::take(&mut self.plan.tables);
        let mut newest: BTreeMap<String, u64> = BTreeMap::new();
        for table in tables.iter().filter(|it| !it.is_separate) {
            let at_ms = newest.entry(table.entry.region.clone()).or_default();
            *at_ms = table.at_ms.max(*at_ms);
        }
        for table in tables.iter_mut().filter(|it| !it.is_separate) {
            let newest_ms = newest[&table.entry.region];
            table.is_separate = !self.ends_within(table.entry, newest_ms, ARCHIVE_LAG_MS_MAX);
        }
        self.plan.tables = tables;
    }

    fn skip_unreadable(&mut self) {
        for entry in &self.source.entries {
            let Some(error) = &entry.error else { continue };
            let label = if self.request.vault.is_some() {
                format!("backup {} of region {}", entry.number, entry.region)
            } else if self.request.includes_region(&entry.region) {
                format!("number {}", entry.number)
            } else {
                continue;
            };
            let is_needed = self.selection.unreadable.contains(&entry);
            self.plan.skipped.push(Skipped { table: label, reason: error.clone(), is_needed });
        }
        for it in &self.source.stored.unreadable {
            self.plan.skipped.push(Skipped {
                table: format!("the newest description of {}", it.region),
                reason: format!("it cannot be read, so a table may be missing: {}", it.error),
                is_needed: self.request.tables.is_empty(),
            });
        }
    }

    fn add_existing(&mut self, table: &Table<'a>) {
        let found = match self.request.vault {
            Some(_) => self.copy_of(table),
            None => self.history_of(table),
        };
        let has_requested_time = found.as_ref().is_ok_and(|it| self.has_requested_time(it));
        if !has_requested_time && let Some(predecessor) = self.deleted_at_requested_time(table.name)
        {
            self.add(table.name, predecessor, None);
            return;
        }
        match found {
            Ok(entry) => self.add(table.name, entry, table.global),
            Err(reason) if self.request.requires(table.name) => {
                self.plan.skip_needed(table.name, reason)
            }
            Err(reason) => self.plan.skip(table.name, reason),
        }
        let vault = self.request.vault.as_deref();
        if let Some(reason) = vault.and_then(|vault| table.divergence_message(vault)) {
            self.plan.skip_needed(format!("another copy of {}", table.name), reason);
        }
    }

    fn copy_of(&self, table: &Table<'a>) -> Result<&'a Archived, String> {
        let name = table.name;
        let copy = table.newest_copy().ok_or_else(|| {
            format!("the vault has no copy of it; if it needs none, give --exclude {name}")
        })?;
        // Without an id or a description, another region's copy may be of the same global table, or of an unrelated one.
        let namesakes = self.selection.elsewhere.iter().filter(|it| it.name == name);
        let namesakes = namesakes.filter(|it| !it.is_described).filter_map(|it| it.newest_copy());
        let mut doubtful = namesakes.filter(|it| it.table_id.is_none() || copy.table_id.is_none());
        match doubtful.find(|it| it.latest_ms > copy.latest_ms) {
            None => Ok(copy),
            Some(newer) => Err(format!(
                "the newest copy of this name is {}; an older one is {}; restore it with `admin restore`, or use \
                 `admin archive recover`",
                entry_label(newer),
                entry_label(copy)
            )),
        }
    }

    fn history_of(&self, table: &Table<'a>) -> Result<&'a Archived, String> {
        let name = table.name;
        let history = self.best_history(table).ok_or_else(|| {
            let reason = self.backups_hint(name);
            let reason = reason.unwrap_or_else(|| "it has no restorable data".to_owned());
            format!("{reason}; to do without it, give --exclude {name}")
        })?;
        if self.request.names(name) || self.has_requested_time(history) {
            return Ok(history);
        }
        let cause = if self.lost.had_recovery_disabled(history) {
            "point-in-time recovery was disabled"
        } else if !self.lags(history) {
            return Ok(history);
        } else if table.is_described {
            "archiving had stalled"
        } else {
            "no description shows whether it was deleted"
        };
        Err(format!(
            "its archive ends earlier, at {}, and {cause}{}; give --table {name} to restore it to that time, or \
             --exclude {name}",
            history.latest.as_deref().unwrap_or_default(),
            self.later_backup_suffix(name, history)
        ))
    }

    /// Among the histories of a table's replicas that have the requested data, prefers that of the requested region,
    /// unless it lacks writes that another has. At a requested time, the restore itself takes the items from that other.
    fn best_history(&self, table: &Table<'a>) -> Option<&'a Archived> {
        let mut usable = table.copies.clone();
        let newest_ms = usable.iter().filter_map(|it| it.latest_ms).max()?;
        if usable.iter().any(|it| self.has_requested_time(it)) {
            usable.retain(|it| self.has_requested_time(it));
        } else {
            usable.retain(|it| {
                it.latest_ms.is_some() && self.ends_within(it, newest_ms, ARCHIVE_LAG_MS_MAX)
            });
        }
        usable.iter().copied().max_by_key(|it| {
            let is_complete = self.has_requested_time(it) || !self.lost.had_recovery_disabled(it);
            // If the regions were lost one after another, the last one has served the traffic of the others.
            let is_recent =
                self.has_requested_time(it) || self.ends_within(it, newest_ms, REPLICA_LAG_MS_MAX);
            let has_all_writes = self.has_requested_time(it) || !is_cut_off(it, &usable);
            let is_preferred = is_recent && self.request.includes_region(&it.region);
            (is_complete, has_all_writes, is_preferred, it.latest_ms)
        })
    }

    /// Whether a history ends at most `lag_ms_max`, and two upload intervals, before `at_ms`.
    fn ends_within(&self, history: &Archived, at_ms: u64, lag_ms_max: u64) -> bool {
        let archiving = self.lost.region(&history.region).and_then(|it| it.archiving.as_ref());
        let interval_ms = archiving.map_or(0, |it| it.interval_ms);
        let lag_ms = at_ms.saturating_sub(history.latest_ms.unwrap_or_default());
        lag_ms <= lag_ms_max.saturating_add(interval_ms.saturating_mul(2))
    }

    /// Whether its own region, or the requested one, has archived other tables for much longer, or its region has
    /// described itself much later.
    fn lags(&self, history: &Archived) -> bool {
        let entries = self.source.entries.iter();
        let others =
            entries.filter(|it| it.region == history.region || it.region == self.source.region);
        let described_ms = self.lost.region(&history.region).map(|it| it.at_ms);
        let newest_ms =
            others.filter_map(|it| it.latest_ms).chain(described_ms).max().unwrap_or_default();
        !self.ends_within(history, newest_ms, ARCHIVE_LAG_MS_MAX)
    }

    /// Whether the operator has requested a time, and the entry is a history that includes it.
    fn has_requested_time(&self, entry: &Archived) -> bool {
        let at_ms = self.scope.at_ms.filter(|_| self.request.vault.is_none());
        at_ms.is_some_and(|at_ms| includes_time(entry, at_ms))
    }

    fn deleted_named(&self, name: &str) -> Vec<&'a Archived> {
        let mut deleted = self.selection.deleted.clone();
        deleted.retain(|it| it.name.as_deref() == Some(name) && it.latest_ms.is_some());
        deleted.sort_by_key(|it| it.latest_ms);
        deleted
    }

    fn deleted_at_requested_time(&self, name: &str) -> Option<&'a Archived> {
        self.deleted_named(name).into_iter().rfind(|it| self.has_requested_time(it))
    }

    fn skip_ambiguous(&mut self) {
        for tables in &self.selection.ambiguous {
            let Some(first) = tables.first() else { continue };
            let entries = tables.iter().filter_map(|it| it.newest_copy());
            let reason = format!(
                "several tables had this name; restore the right one with `admin restore`: {}",
                Vec::from_iter(entries.map(entry_label)).join("; ")
            );
            self.plan.skip_needed(first.name, reason);
        }
    }

    /// A deleted table is restored if it existed at the requested time, or if the operator has named it.
    fn add_deleted(&mut self) {
        let deleted = self.selection.deleted.clone();
        let names =
            BTreeSet::from_iter(deleted.iter().copied().filter_map(|it| it.name.as_deref()));
        for name in names {
            let has_successor = self.plan.mentions(name);
            let newest = self.deleted_named(name).pop().filter(|_| self.request.names(name));
            if !has_successor && let Some(entry) = self.deleted_at_requested_time(name).or(newest) {
                self.add(name, entry, None);
            }
            for entry in self.deleted_named(name) {
                if self.plan.tables.iter().any(|it| it.entry == entry) {
                    continue;
                }
                let reason = if self.plan.has(name) || has_successor {
                    format!("number {} has the name of a newer one", entry.number)
                } else {
                    format!("the region no longer had it; --table {name} restores it")
                };
                self.plan.skip(name, reason);
            }
        }
    }

    fn skip_uncopied(&mut self) {
        for name in &self.source.uncopied {
            if self.request.requires(name) && !self.plan.mentions(name) {
                let reason = format!(
                    "it existed at that time, but the vault has no copy that early; choose a later time, or give \
                     --exclude {name}"
                );
                self.plan.skip_needed(name, reason);
            }
        }
    }

    /// Lists the tables that only a backup, or only another region's copy, shows to have existed.
    fn skip_undescribed(&mut self) {
        let is_described = self.lost.region(&self.source.region).is_some();
        for name in self.source.backups.iter().filter_map(|it| it.name.as_deref()) {
            if self.request.selects(name)
                && !self.plan.mentions(name)
                && let Some(reason) = self.backups_hint(name)
            {
                let table = name.to_owned();
                let is_needed = !is_described && self.request.requires(name);
                self.plan.skipped.push(Skipped { table, reason, is_needed });
            }
        }
        for table in &self.selection.elsewhere {
            if self.request.vault.is_some()
                && !is_described
                && !self.plan.mentions(table.name)
                && let Some(copy) = table.newest_copy()
            {
                let reason = format!(
                    "its newest copy is {}, and no description shows whether {} had a replica then; if it had, rebuild \
                     {} too, and add the replica with UpdateTable",
                    entry_label(copy),
                    ArchiveOwner::region_name(&self.source.region),
                    ArchiveOwner::region_name(&copy.region)
                );
                self.plan.skip(table.name, reason);
            }
        }
    }

    fn backups_of(&self, name: &str) -> Vec<&Archived> {
        let mut backups = Vec::from_iter(&self.source.backups);
        backups.retain(|it| it.name.as_deref() == Some(name) && it.latest_ms.is_some());
        backups.sort_by_key(|it| it.latest_ms);
        backups
    }

    /// Names the on-demand backups of a table, with the command that restores the newest.
    fn backups_hint(&self, name: &str) -> Option<String> {
        let backups = self.backups_of(name);
        let newest = backups.last()?;
        Some(format!(
            "only backup {} of it: `admin restore {} {name} --backup --all-settings --from-cluster {} --from-region {} \
             --in REGION`",
            Vec::from_iter(backups.iter().map(|it| it.number.to_string())).join(", "),
            newest.number,
            newest.cluster,
            newest.region
        ))
    }

    /// Names the table's newest backup, as a suffix for a message, if that backup is later than its history.
    fn later_backup_suffix(&self, name: &str, history: &Archived) -> String {
        let later = self.backups_of(name).pop().filter(|it| it.latest_ms > history.latest_ms);
        later.map_or_else(String::new, |it| {
            format!("; backup {} is of {}", it.number, it.latest.as_deref().unwrap_or_default())
        })
    }

    fn check(&self) -> Result<(), String> {
        let plan = &self.plan;
        let store = if self.request.vault.is_some() { "vault" } else { "archive" };
        let mut named = self.request.tables.iter().chain(&self.scope.separately);
        if let Some(name) = named.find(|name| !plan.has(name)) {
            let reason = match plan.skipped.iter().find(|it| it.table == *name) {
                Some(skipped) => skipped.reason.clone(),
                None => format!(
                    "the {store} has no restorable data of it{}",
                    plan.first_skipped_suffix()
                ),
            };
            let option = if self.request.tables.contains(name) { "table" } else { "separately" };
            return Err(format!("--{option} {name}: {reason}"));
        }
        if plan.tables.is_empty() {
            return Err(format!(
                "the {store} has no table of region {} of cluster {} that can be restored{}; see `admin archive list`",
                self.source.region,
                self.source.cluster,
                plan.first_skipped_suffix()
            ));
        }
        Ok(())
    }
}

/// Whether a history lacks writes that the history of another replica has, which itself lacks none.
fn is_cut_off(history: &Archived, replicas: &[&Archived]) -> bool {
    let complete = replicas.iter().copied().filter(|it| it.complete_ms.is_none());
    let Some(complete_ms) = history.complete_ms else { return false };
    later_entry(complete, &history.region, &time(complete_ms)).is_some()
}

fn entry_label(entry: &Archived) -> String {
    let kind = if entry.kind == ArchivedKind::Table { "table" } else { "backup" };
    let at = entry.latest.as_deref().unwrap_or_default();
    format!("{kind} {} of region {}, of {at}", entry.number, entry.region)
}
