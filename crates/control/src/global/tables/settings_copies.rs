//! The copies of regional settings from which a rebuilt replica inherits.
//!
//! # Invariants
//!
//! - A copy is replaced only by a later one of its region, so a delayed command changes nothing.
//! - Beyond [`COPIES_BYTES_MAX`], a copy omits its tags and then its policies, and records the omission.
//! - A replica that a client removed and added again starts without settings, as in DynamoDB.
//! - An offer stays until its replica is complete, so a delayed report on a former replica cannot replace it.
//!   It ends when its replica is removed, unless the region has lost that replica.
//! - New replicas inherit from a lost replica until one of them becomes Active, even after the rebuild has ended.
//!
//! Tested by `settings_copies/tests.rs`.

#[cfg(test)]
mod tests;

use crate::collections::shared::Shared;
use crate::collections::shared_map::SharedMap;
use crate::global::operations::Kind;
use crate::global::{CommandResult, Done, GlobalState, Refusal};
use crate::region::{RegionState, SYSTEM_BACKUP_KEPT_MS, TableRecord};
use crate::stored;
use crate::table::{ReplicaStatus, TableStatus};
use crate::table_settings::regional_settings::{MissingSetting, RegionalSettings};
use meridian_base::{RegionId, TableId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A quarter of the 64 MiB within which the global state is sent.
pub const COPIES_BYTES_MAX: usize = 16 << 20;
/// The most tables in one command.
const TABLES_MAX: usize = 16;
/// The settings of a removed replica serve restores for as long as its history can be restored.
const REMOVED_KEPT_MS: u64 = SYSTEM_BACKUP_KEPT_MS;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct SettingsCopies {
    /// By table and region.
    #[serde(with = "stored::id_map")]
    tables: SharedMap<TableId, BTreeMap<String, SettingsCopy>>,
    /// For each region, the first incarnation that has copied all its settings.
    complete_from: BTreeMap<String, u16>,
    /// For each region, the ids of the tables whose replicas it has lost and not yet replaced.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    lost: BTreeMap<String, BTreeSet<u64>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct SettingsCopy {
    settings: Shared<RegionalSettings>,
    bytes: usize,
    /// The region's incarnation and log index. `None` if the copy is an offer, or is from the table that this one was
    /// restored from.
    version: Option<(u16, u64)>,
    /// When the replica's region reported it as removed, or when the offer was withdrawn.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    removed_ms: Option<u64>,
    /// Whether [`SettingsCommand::Offer`] stored it.
    #[serde(default, skip_serializing_if = "stored::is_default")]
    is_offer: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SettingsCommand {
    Copy {
        #[serde(with = "stored::id")]
        region: RegionId,
        /// The log index of the region's state.
        applied: u64,
        /// `None` for a replica that was removed.
        #[serde(with = "stored::id_map")]
        tables: BTreeMap<TableId, Option<RegionalSettings>>,
        /// Whether no other table of the region differs from its copy.
        is_complete: bool,
        at_ms: u64,
    },
    /// Offers the settings of the replicas of `from` outside `home` to the future replicas of `table`, which was
    /// restored from it.
    Inherit {
        #[serde(with = "stored::id")]
        table: TableId,
        #[serde(with = "stored::id")]
        from: TableId,
        name: String,
        home: String,
    },
    /// Offers settings to the replica that the next command adds.
    Offer {
        #[serde(with = "stored::id")]
        table: TableId,
        region: String,
        settings: Box<RegionalSettings>,
    },
}

impl SettingsCopies {
    fn get(&self, table: TableId, region: &str) -> Option<&SettingsCopy> {
        self.tables.get(&table)?.get(region)
    }

    pub(in crate::global) fn tags(
        &self,
        table: TableId,
        region: &str,
    ) -> Option<&BTreeMap<String, String>> {
        self.get(table, region).filter(|it| it.removed_ms.is_none()).map(|it| &it.settings.tags)
    }

    fn bytes(&self) -> usize {
        self.tables.values().flat_map(BTreeMap::values).map(|copy| copy.bytes).sum()
    }

    fn store(
        &mut self,
        table: TableId,
        region: &str,
        settings: &RegionalSettings,
        version: Option<(u16, u64)>,
    ) {
        let replaced = self.get(table, region).map_or(0, |copy| copy.bytes);
        if self.bytes() - replaced + settings.bytes() > COPIES_BYTES_MAX {
            self.forget_removed(u64::MAX);
        }
        let replaced = self.get(table, region).map_or(0, |copy| copy.bytes);
        let settings =
            settings.reduced_to_fit(COPIES_BYTES_MAX.saturating_sub(self.bytes() - replaced));
        let copy = SettingsCopy {
            bytes: settings.bytes(),
            settings: Shared::new(settings),
            version,
            removed_ms: None,
            is_offer: false,
        };
        let mut copies = self.tables.get(&table).cloned().unwrap_or_default();
        copies.insert(region.to_owned(), copy);
        self.tables.insert(table, copies);
    }

    pub(in crate::global) fn record_replacement(&mut self, table: TableId, region: &str) {
        if self.lost.get_mut(region).is_some_and(|ids| ids.remove(&table.0) && ids.is_empty()) {
            self.lost.remove(region);
        }
    }

    /// Marks an offer as removed, because the region of a cancelled replica may never report it.
    pub(in crate::global) fn withdraw_offer(&mut self, table: TableId, region: &str, at_ms: u64) {
        if self.get(table, region).is_some_and(|copy| copy.is_offer)
            && let Some(copy) = self.tables.get_mut(&table).and_then(|it| it.get_mut(region))
        {
            copy.removed_ms.get_or_insert(at_ms);
        }
    }

    fn forget_removed(&mut self, before_ms: u64) {
        let is_due = |copy: &SettingsCopy| copy.removed_ms.is_some_and(|ms| ms < before_ms);
        let due = self.tables.iter().filter(|(_, copies)| copies.values().any(is_due));
        for table in Vec::from_iter(due.map(|(table, _)| *table)) {
            let mut copies = self.tables.remove(&table).unwrap_or_default();
            copies.retain(|_, copy| !is_due(copy));
            if !copies.is_empty() {
                self.tables.insert(table, copies);
            }
        }
    }
}

impl GlobalState {
    /// The command that brings a region's copies closer to its state; `None` once they are current. `may_differ` lets the
    /// caller skip the tables that it has seen before.
    pub fn settings_to_copy(
        &self,
        state: &RegionState,
        may_differ: impl Fn(&TableRecord) -> bool,
        at_ms: u64,
    ) -> Option<SettingsCommand> {
        let region = state
            .region()
            .filter(|id| self.regions.get(state.name()).is_some_and(|it| it.id == *id))?;
        let copies = &self.settings_copies;
        let region_name = state.name();
        let free_bytes = COPIES_BYTES_MAX.saturating_sub(copies.bytes());
        let is_kept =
            |table: &&TableRecord| table.status != TableStatus::Deleting && table.is_visible();
        let tables = state.tables().values().map(|table| &**table).filter(is_kept);
        let changed = tables.filter(|table| may_differ(table)).filter_map(|table| {
            let copy = copies.get(table.id, region_name);
            let settings = RegionalSettings::of(table, region_name);
            let is_current = match copy {
                // The removal of the last replica must be reported, so that all copies of the table expire.
                None => {
                    (table.global.is_none() || settings.is_empty())
                        && !copies.tables.contains_key(&table.id)
                }
                Some(copy) => {
                    copy.version.is_some_and(|(incarnation, _)| incarnation == region.incarnation)
                        && copy.removed_ms.is_none()
                        && *copy.settings == settings.reduced_to_fit(free_bytes + copy.bytes)
                }
            };
            (!is_current).then_some((table.id, Some(settings)))
        });
        let removed = copies.tables.iter().filter_map(|(table, copies)| {
            let copy = copies.get(region_name).filter(|copy| copy.removed_ms.is_none())?;
            let is_current_incarnation =
                copy.version.is_some_and(|(incarnation, _)| incarnation == region.incarnation);
            (is_current_incarnation && state.table_by_id(*table).filter(is_kept).is_none())
                .then_some((*table, None))
        });
        let is_later = |(table, _): &(TableId, _)| {
            copies
                .get(*table, region_name)
                .is_none_or(|copy| copy.version <= Some((region.incarnation, state.applied().0)))
                && !self.has_open_offer(*table, region_name)
        };
        let tables: BTreeMap<_, _> =
            changed.chain(removed).filter(is_later).take(TABLES_MAX).collect();
        let applied = state.applied().0;
        let is_complete = tables.len() < TABLES_MAX;
        if tables.is_empty() && copies.complete_from.contains_key(region_name) {
            return None;
        }
        Some(SettingsCommand::Copy { region, applied, tables, is_complete, at_ms })
    }

    /// Whether a region's replica was offered settings, and is still being created.
    fn has_open_offer(&self, table: TableId, region: &str) -> bool {
        let status = self.tables.by_id(table).and_then(|it| it.status_in(region));
        status == Some(ReplicaStatus::Creating)
            && self
                .settings_copies
                .get(table, region)
                .is_some_and(|copy| copy.is_offer && copy.removed_ms.is_none())
    }

    fn store_offer(&mut self, table: TableId, region: &str, offer: &RegionalSettings) {
        let settings = match self.inherited_settings(&offer.name, table, region) {
            Some(predecessor) => predecessor.strengthened_by(offer),
            None => offer.clone(),
        };
        let copies = &mut self.settings_copies;
        copies.store(table, region, &settings, None);
        if let Some(copy) = copies.tables.get_mut(&table).and_then(|it| it.get_mut(region)) {
            copy.is_offer = true;
        }
    }

    /// Whether a region has reported that its replica has point-in-time recovery.
    pub fn has_recovery(&self, table: TableId, region: &str) -> bool {
        let copy = self.settings_copies.get(table, region);
        copy.is_some_and(|it| it.removed_ms.is_none() && it.settings.recovery_days.is_some())
    }

    /// Whether a region's replica had deletion protection when its settings were last copied.
    pub fn has_deletion_protection(&self, table: TableId, region: &str) -> bool {
        let copy = self.settings_copies.get(table, region);
        copy.is_some_and(|it| it.removed_ms.is_none() && it.settings.deletion_protection)
    }

    /// The settings that the copy of a region's replica omits because of [`COPIES_BYTES_MAX`].
    pub fn uncopied_settings(&self, table: &TableRecord, region: &str) -> Vec<MissingSetting> {
        let copy = self.settings_copies.get(table.id, region);
        let omitted =
            copy.into_iter().flat_map(|copy| copy.settings.missing.difference(&table.own.missing));
        omitted
            .copied()
            .filter(|it| matches!(it, MissingSetting::Policy | MissingSetting::Tags))
            .collect()
    }

    /// The settings with which a region creates its replica of a table; `None` if the replica has no predecessor.
    pub fn inherited_settings(
        &self,
        name: &str,
        table: TableId,
        region: &str,
    ) -> Option<RegionalSettings> {
        let copies = &self.settings_copies;
        let incarnation = self.regions.get(region)?.id.incarnation;
        let is_lost = copies.lost.get(region).is_some_and(|ids| ids.contains(&table.0));
        if let Some(copy) = copies.get(table, region) {
            let is_predecessor = match copy.version {
                // The copy comes from a cancelled rebuild, which overwrote it with the settings that it had inherited.
                Some((copied, _)) if copied >= incarnation => is_lost,
                _ => copy.removed_ms.is_none() || copy.is_offer && is_lost,
            };
            return is_predecessor.then(|| RegionalSettings::clone(&copy.settings));
        }
        // A later table can have the same name.
        let is_rebuilding = self.running_operation(region, Kind::Add).is_some();
        let removed_ms = self.operation(region, Kind::Remove).map(|it| it.started_ms);
        let had_table = match self.tables.by_id(table).and_then(|it| it.strong.as_ref()) {
            Some(strong) => removed_ms > Some(strong.since_ms),
            None => {
                is_lost
                    || is_rebuilding
                        && self.last_removal(region).is_some_and(|it| it.tables.contains(name))
            }
        };
        let has_copied = copies.complete_from.get(region).is_some_and(|first| *first < incarnation);
        (self.rules().has_succession && had_table && !has_copied).then(|| {
            // If another replica has a policy, this one probably had one too.
            let mut others = copies.tables.get(&table).into_iter().flat_map(BTreeMap::values);
            let policy =
                others.any(|copy| copy.settings.has_policy()).then_some(MissingSetting::Policy);
            let missing = policy.into_iter().chain([MissingSetting::Unknown]).collect();
            RegionalSettings { name: name.to_owned(), missing, ..RegionalSettings::default() }
        })
    }

    /// Records the ids of the tables that the latest removal of a region names, if they provably existed before it.
    pub(in crate::global) fn record_lost_replicas(&mut self, region: &str) {
        if !self.rules().has_succession {
            return;
        }
        let removed = self.operation(region, Kind::Remove);
        let Some((removed, removal)) = removed.zip(self.last_removal(region)) else { return };
        let tables = removal.tables.iter().filter_map(|name| self.tables.get(name));
        let older = tables.filter(|table| {
            table.strong.is_none()
                && table.generations.values().min().is_none_or(|added| *added <= removed.id)
        });
        let ids = Vec::from_iter(older.map(|table| table.table.0));
        if !ids.is_empty() {
            self.settings_copies.lost.entry(region.to_owned()).or_default().extend(ids);
        }
    }

    /// What the replicas of a rebuilt region will lack, by table.
    pub fn missing_after_rebuild<'a>(
        &self,
        region: &str,
        tables: &'a [String],
    ) -> Vec<(&'a String, Vec<MissingSetting>)> {
        let missing = |name: &'a String| {
            let of_region = self.settings_copies.tables.iter().filter(|(_, copies)| {
                copies
                    .get(region)
                    .is_some_and(|copy| copy.settings.name == *name && copy.removed_ms.is_none())
            });
            // A table with one replica left has no global record.
            let id = self
                .tables
                .get(name)
                .map(|it| it.table)
                .or(of_region.map(|(id, _)| *id).next_back());
            let missing = self.inherited_settings(name, id.unwrap_or_default(), region)?.missing;
            (!missing.is_empty()).then(|| (name, Vec::from_iter(missing)))
        };
        tables.iter().filter_map(missing).collect()
    }

    /// Once a table has no replica left, the copies that no region can report as removed expire too.
    fn expire_orphans(&mut self, table: TableId, at_ms: u64) {
        let is_live = |(region, copy): (&String, &SettingsCopy)| {
            let current =
                self.regions.get(region).filter(|_| self.nodes_of(region).next().is_some());
            copy.removed_ms.is_none()
                && copy
                    .version
                    .zip(current)
                    .is_some_and(|((copied, _), it)| copied == it.id.incarnation)
        };
        if self.tables.by_id(table).is_none()
            && !self.settings_copies.tables.get(&table).into_iter().flatten().any(is_live)
        {
            for copy in self
                .settings_copies
                .tables
                .get_mut(&table)
                .into_iter()
                .flat_map(BTreeMap::values_mut)
            {
                copy.removed_ms.get_or_insert(at_ms);
            }
        }
    }

    pub(in crate::global) fn change_settings_copies(
        &mut self,
        command: &SettingsCommand,
    ) -> CommandResult {
        match command {
            SettingsCommand::Copy { region, applied, tables, is_complete, at_ms } => {
                let known = self.region_numbered(region.number).filter(|(_, it)| it.id == *region);
                let name = known.ok_or(Refusal::RegionNotFound)?.0.clone();
                let mut reported = Vec::from_iter(tables);
                reported.retain(|(table, _)| !self.has_open_offer(**table, &name));
                let copies = &mut self.settings_copies;
                let version = Some((region.incarnation, *applied));
                copies.forget_removed(at_ms.saturating_sub(REMOVED_KEPT_MS));
                for (table, settings) in reported {
                    if copies.get(*table, &name).is_some_and(|copy| copy.version > version) {
                        continue;
                    }
                    if let Some(settings) = settings {
                        copies.store(*table, &name, settings, version);
                    } else if let Some(copy) =
                        copies.tables.get_mut(table).and_then(|it| it.get_mut(&name))
                    {
                        copy.version = version;
                        copy.removed_ms = Some(*at_ms);
                    }
                }
                if *is_complete {
                    copies.complete_from.entry(name).or_insert(region.incarnation);
                }
                for (table, _) in tables.iter().filter(|(_, settings)| settings.is_none()) {
                    self.expire_orphans(*table, *at_ms);
                }
            }
            SettingsCommand::Offer { table, region, settings } => {
                self.store_offer(*table, region, settings);
            }
            SettingsCommand::Inherit { table, from, name, home } => {
                let copies = &mut self.settings_copies;
                for (region, copy) in copies.tables.get(from).cloned().unwrap_or_default() {
                    if region != *home && copies.get(*table, &region).is_none() {
                        let kinesis =
                            copy.settings.kinesis.clone().filter(|_| copy.settings.name == *name);
                        let settings =
                            RegionalSettings { kinesis, ..RegionalSettings::clone(&copy.settings) };
                        copies.store(*table, &region, &settings, None);
                    }
                }
            }
        }
        Ok(Done::Changed)
    }
}
