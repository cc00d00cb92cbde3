//! Tables that are being restored from an archive: their source, their progress and their final
//! settings.
//!
//! # Invariants
//!
//! - Features that would react to the restored writes (stream, TTL, recovery) start only once the
//!   restore is complete.
//! - Progress is only reported, not verified: a partition is restored when it reports so.
//!
//! Tested by `restore_tests.rs`.

use super::jobs::{ExportRecord, ExportScope};
use crate::region::apply::tables::note_times;
use crate::region::command::{Command, CommandResult, Done, Refusal};
use crate::region::local_settings::{LocalChange, LocalSettings};
use crate::region::{PartitionRecord, RegionState, TableRecord};
use crate::stored;
use crate::table::{StreamView, TableDefinition, TableStatus};
use meridian_base::{BackupId, PartitionId, TableId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Whose archive it is.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ArchiveOwner {
    /// The id of the cluster.
    pub cluster: String,
    /// The name of its region.
    pub region: String,
    /// The vault with copies of its backups, if that is meant instead of the archive. Requires `Feature::BackupPlans`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vault: Option<String>,
}

impl ArchiveOwner {
    /// The name of a region without the incarnation that it has in a store.
    pub fn region_name(stored: &str) -> &str {
        stored.split_once('.').map_or(stored, |(name, _)| name)
    }
}

/// What a table is restored from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreSource {
    /// Whose archive holds it; none for this region's own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<ArchiveOwner>,
    /// The id of the source table.
    #[serde(with = "stored::id")]
    pub table: TableId,
    pub table_name: String,
    pub table_arn: String,
    /// The ARN of the backup; none where it is a moment that is restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup_arn: Option<String>,
    #[serde(with = "stored::id_option", default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupId>,
    /// The moment of the source's history, ms since the Unix epoch.
    pub at_ms: u64,
    /// What the table gets when it is filled.
    #[serde(default, skip_serializing_if = "LaterSettings::is_none")]
    pub later: LaterSettings,
    /// It is for a comparison only.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_scratch: bool,
    /// The number of the job that creates the table. Requires `Feature::Fencing`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<u64>,
    /// The restore test that it is for, which hides it from clients. Requires `Feature::BackupPlans`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub test: Option<crate::region::ScheduledRun>,
}

/// What makes a restored table all that its source was.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AllSettings {
    /// What it is while it is filled.
    pub definition: TableDefinition,
    /// What it has of its own from the beginning.
    pub own: Vec<LocalChange>,
    /// What it gets when it is filled.
    pub later: LaterSettings,
}

impl AllSettings {
    /// Every setting of a table, but its replicas in other regions and what these have of their own.
    pub fn of(table: &TableDefinition, own: &LocalSettings) -> Self {
        let mut definition = table.clone();
        definition.overrides.clear();
        definition.scaling.clear();
        let (stream, ttl) = (definition.stream.take(), definition.ttl.take());
        let recovery_days = own.recovery.map(|recovery| recovery.days);
        let later = LaterSettings { stream, ttl, recovery_days, ..LaterSettings::default() };
        AllSettings { definition, own: own.changes(), later }
    }
}

/// Settings that a restored table gets when it is filled.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct LaterSettings {
    /// The view type of its stream.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stream: Option<StreamView>,
    /// The attribute of its time to live.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl: Option<String>,
    /// How many days recovery keeps.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery_days: Option<u32>,
    /// Whether its future replicas get the settings of its source's. Requires `Feature::Succession`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub inherits_from_replicas: bool,
    /// The destination of the source, if the table takes its name. Requires `Feature::Succession`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kinesis: Option<(String, Option<crate::region::Precision>)>,
}

impl LaterSettings {
    /// True when there are none.
    pub fn is_none(&self) -> bool {
        *self == LaterSettings::default()
    }
}

/// How much of something is restored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Restored {
    /// Items that are written.
    pub items: u64,
    /// Bytes of their keys and images.
    pub bytes: u64,
    /// Bytes that there are to write, about.
    pub bytes_total: u64,
}

impl std::ops::Add for Restored {
    type Output = Restored;

    fn add(self, more: Restored) -> Restored {
        Restored {
            items: self.items.saturating_add(more.items),
            bytes: self.bytes.saturating_add(more.bytes),
            bytes_total: self.bytes_total.saturating_add(more.bytes_total),
        }
    }
}

impl Restored {
    /// How long the rest takes, s, about: as fast as what took `since_ms`; none before there is any.
    pub fn seconds_left(&self, since_ms: u64) -> Option<u64> {
        let left = u128::from(self.bytes_total.saturating_sub(self.bytes));
        let left_ms = (left * u128::from(since_ms)).checked_div(u128::from(self.bytes))?;
        u64::try_from(left_ms.div_ceil(1000)).ok()
    }
}

/// How far a table is restored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    /// From what.
    pub source: RestoreSource,
    /// The partitions of this table that are not filled yet.
    #[serde(with = "stored::id_list")]
    pub pending: Vec<PartitionId>,
    /// How far its partitions said to be, as long as any is pending.
    #[serde(with = "stored::id_map", default, skip_serializing_if = "BTreeMap::is_empty")]
    pub progress: BTreeMap<PartitionId, Restored>,
    /// Why partitions cannot be filled for now, as far as that is for what the archive lacks.
    #[serde(with = "stored::id_map", default, skip_serializing_if = "BTreeMap::is_empty")]
    pub failures: BTreeMap<PartitionId, String>,
    /// The nodes that cannot load their replica of a partition. A minority of them is no failure.
    #[serde(with = "stored::id_map", default, skip_serializing_if = "BTreeMap::is_empty")]
    pub failed_voters: BTreeMap<PartitionId, BTreeSet<u64>>,
    /// When the last one was filled, ms since the Unix epoch.
    pub done_ms: Option<u64>,
    /// The replicas load their items before their groups start. Requires `Feature::BulkLoads`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_bulk: bool,
}

impl Restore {
    /// Nothing is filled yet.
    pub(crate) fn begin(source: RestoreSource, partitions: &[PartitionId]) -> Self {
        let (progress, failures) = (BTreeMap::new(), BTreeMap::new());
        let pending = partitions.to_vec();
        Restore {
            source,
            pending,
            progress,
            failures,
            failed_voters: BTreeMap::new(),
            done_ms: None,
            is_bulk: false,
        }
    }

    /// How far it is, all partitions together; none as long as one has not begun.
    pub fn restored(&self) -> Option<Restored> {
        let known = self.pending.iter().all(|partition| self.progress.contains_key(partition));
        known.then(|| self.progress.values().fold(Restored::default(), |sum, one| sum + *one))
    }
}

/// A restore or an export under way.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HistoryRead {
    /// The first moment that it needs, ms since the Unix epoch.
    pub from_ms: u64,
    /// As far as the restore has checked, the archive has what it needs.
    pub gets_on: bool,
}

/// The first moment that an export needs, ms since the Unix epoch.
fn exported_from_ms(export: &ExportRecord) -> u64 {
    match export.request.scope {
        ExportScope::Full { at_ms } => at_ms.unwrap_or(export.id.at_ms),
        ExportScope::Incremental { from_ms, .. } => from_ms,
    }
}

impl TableRecord {
    /// Whether the groups of its first partitions start from loaded items instead of an empty log.
    pub fn is_bulk_loaded(&self) -> bool {
        self.restore.as_ref().is_some_and(|restore| restore.is_bulk)
    }

    /// Whether a partition still has the voters that load its items. Its record changes only through a leader, which
    /// can then send a snapshot.
    pub fn has_loading_voters(&self, record: &PartitionRecord) -> bool {
        self.is_bulk_loaded() && record.epoch == 1 && record.parent.is_none()
    }

    /// Whether a partition may have no leader yet, because its replicas are loading their items.
    pub fn is_loading(&self, record: &PartitionRecord) -> bool {
        self.has_loading_voters(record)
            && self.restore.as_ref().is_some_and(|restore| restore.pending.contains(&record.id))
    }
}

impl RegionState {
    /// The restores, exports, rewinds and backups under way that read a table's history.
    pub fn history_reads(&self, table: TableId) -> impl Iterator<Item = HistoryRead> {
        let restores = self.tables.values().filter_map(|table| table.restore.as_ref());
        let restores = restores
            .filter(move |one| one.source.table == table && !one.pending.is_empty())
            .map(|one| HistoryRead { from_ms: one.source.at_ms, gets_on: one.failures.is_empty() });
        let exports = self.jobs.exports.values();
        let exports = exports
            .filter(move |one| one.table == table && one.ended.is_none())
            .map(|one| HistoryRead { from_ms: exported_from_ms(one), gets_on: true });
        let rewinds = self
            .unfinished_rewinds()
            .filter(move |one| one.plan.table == table)
            .map(|one| HistoryRead { from_ms: one.plan.to_ms, gets_on: true });
        let backups = self
            .manifests_of(table)
            .filter(|one| !one.is_available())
            .map(|one| HistoryRead { from_ms: one.created_ms, gets_on: false });
        restores.chain(exports).chain(rewinds).chain(backups)
    }

    pub(crate) fn load_in_bulk(&mut self, command: &Command) -> CommandResult {
        let done = self.execute(command)?;
        if let Done::Table(id) = done
            && let Some(restore) = &mut self.table_mut(id)?.restore
        {
            restore.is_bulk = true;
        }
        Ok(done)
    }

    pub(crate) fn partition_restored(
        &mut self,
        id: TableId,
        partition: PartitionId,
        at_ms: u64,
    ) -> CommandResult {
        let (shard_interval_ms, applied) = (self.shard_interval_ms, self.applied.0);
        let table = self.table_mut(id)?;
        let Some(restore) = &mut table.restore else { return Ok(Done::Table(id)) };
        restore.pending.retain(|one| *one != partition);
        restore.failures.remove(&partition);
        restore.failed_voters.remove(&partition);
        if !restore.pending.is_empty() || restore.done_ms.is_some() {
            return Ok(Done::Table(id));
        }
        restore.done_ms = Some(at_ms);
        restore.progress.clear();
        let later = restore.source.later.clone();
        let mut definition = table.definition.clone();
        definition.stream = definition.stream.or(later.stream);
        definition.ttl = definition.ttl.or(later.ttl);
        note_times(table, &definition, at_ms);
        table.definition = definition;
        table.follow_stream(at_ms, shard_interval_ms);
        later.kinesis.into_iter().for_each(|kinesis| table.resume_kinesis(kinesis, applied, at_ms));
        if later.recovery_days.is_some() {
            table.own.change(&LocalChange::Recovery(later.recovery_days), at_ms)?;
        }
        Ok(Done::Table(id))
    }

    /// Deletes a table that is still being restored, whatever its name is now.
    pub(crate) fn drop_restoring(&mut self, id: TableId) -> CommandResult {
        let table = self.table_mut(id)?;
        match table.status {
            TableStatus::Creating if table.restore.is_some() => {}
            status => return Err(Refusal::InUse { status }),
        }
        table.status = TableStatus::Deleting;
        self.delete_indexes(id);
        Ok(Done::Table(id))
    }

    pub(crate) fn restore_progress(
        &mut self,
        id: TableId,
        partition: PartitionId,
        restored: Restored,
    ) -> CommandResult {
        let table = self.table_mut(id)?;
        let restore = table.restore.as_mut().filter(|restore| restore.pending.contains(&partition));
        if let Some(restore) = restore {
            // Every replica of a bulk load reports, and the furthest counts.
            let known = restore.progress.get(&partition).filter(|_| restore.is_bulk);
            if known.is_none_or(|known| known.bytes <= restored.bytes) {
                restore.progress.insert(partition, restored);
            }
            restore.failures.remove(&partition);
            restore.failed_voters.remove(&partition);
        }
        Ok(Done::Table(id))
    }

    pub(crate) fn restore_failed(
        &mut self,
        id: TableId,
        partition: PartitionId,
        why: &str,
        voter: Option<u64>,
    ) -> CommandResult {
        let voters = self.partitions().get(&partition).map_or(0, |it| it.replicas.voters.len());
        let table = self.table_mut(id)?;
        let restore = table.restore.as_mut().filter(|restore| restore.pending.contains(&partition));
        if let Some(restore) = restore {
            let lacks_majority = voter.is_none_or(|voter| {
                let failed = restore.failed_voters.entry(partition).or_default();
                failed.insert(voter);
                2 * failed.len() >= voters
            });
            if lacks_majority {
                restore.failures.insert(partition, why.to_owned());
            }
        }
        Ok(Done::Table(id))
    }
}
