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
use crate::region::apply::tables::record_change_times;
use crate::region::command::{Command, CommandResult, Done, Refusal};
use crate::region::local_settings::{LocalChange, LocalSettings};
use crate::region::{PartitionRecord, RegionState, TableRecord};
use crate::stored;
use crate::table::{StreamView, TableDefinition, TableStatus};
use meridian_base::{BackupId, PartitionId, TableId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The cluster and region to which an archive belongs.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ArchiveOwner {
    /// The id of the cluster.
    pub cluster: String,
    /// The name of its region, and after a dot the incarnation of a rebuilt one.
    pub region: String,
    /// Set if the source is a copy in this vault instead of the archive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vault: Option<String>,
}

impl ArchiveOwner {
    /// The name of a region without the incarnation that it has in a store.
    pub fn region_name(stored: &str) -> &str {
        stored.split_once('.').map_or(stored, |(name, _)| name)
    }

    /// The incarnation after the dot. A store omits it for the first one, and an operator to mean all.
    pub fn stated_incarnation(&self) -> Option<u16> {
        self.region.split_once('.')?.1.parse().ok()
    }

    pub fn incarnation(&self) -> u16 {
        self.stated_incarnation().unwrap_or(0)
    }

    /// The owner that is a given incarnation of the same region, as a store names it.
    pub fn in_incarnation(&self, incarnation: u16) -> ArchiveOwner {
        let name = Self::region_name(&self.region);
        let region = match incarnation {
            0 => name.to_owned(),
            rebuilt => format!("{name}.{rebuilt}"),
        };
        ArchiveOwner { region, ..self.clone() }
    }

    /// The name by which an operator selects only this incarnation.
    pub fn qualified_region(&self) -> String {
        format!("{}.{}", Self::region_name(&self.region), self.incarnation())
    }
}

/// Identifies a backup. Its number alone does not, because each incarnation of each region counts from 1.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct BackupAddress {
    pub owner: ArchiveOwner,
    pub id: BackupId,
}

impl std::fmt::Display for BackupAddress {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "backup {} of region {}", self.id.0, self.owner.qualified_region())
    }
}

/// What a table is restored from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreSource {
    /// The owner of the archive; `None` for this region's own archive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<ArchiveOwner>,
    /// The id of the source table.
    #[serde(with = "stored::id")]
    pub table: TableId,
    pub table_name: String,
    pub table_arn: String,
    /// The ARN of the backup; `None` for a point-in-time restore.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup_arn: Option<String>,
    #[serde(with = "stored::id_option", default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupId>,
    /// The point in time to restore, ms since the Unix epoch.
    pub at_ms: u64,
    /// The settings that are applied once the restore is complete.
    #[serde(default, skip_serializing_if = "DeferredSettings::is_none")]
    pub later: DeferredSettings,
    /// The table is restored only to be verified.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_scratch: bool,
    /// The number of the job that creates the table.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<u64>,
    /// The restore test that created the table, which is then hidden from clients.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub test: Option<crate::region::ScheduledRun>,
    /// Set if the source may lack the writes that other regions acknowledged after this time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub complete_ms: Option<u64>,
}

/// The settings with which a restored table matches its source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AllSettings {
    /// The table's definition during the restore.
    pub definition: TableDefinition,
    /// The regional settings that are applied when the table is created.
    pub own: Vec<LocalChange>,
    /// The settings that are applied once the restore is complete.
    pub later: DeferredSettings,
}

impl AllSettings {
    /// Collects every setting of a table except its replicas in other regions and their overrides.
    pub fn of(table: &TableDefinition, own: &LocalSettings) -> Self {
        let mut definition = table.clone();
        definition.overrides.clear();
        definition.scaling.clear();
        let stream = definition.stream.take();
        let ttl = definition.ttl.take();
        let recovery_days = own.recovery.map(|recovery| recovery.days);
        let later = DeferredSettings { stream, ttl, recovery_days, ..DeferredSettings::default() };
        AllSettings { definition, own: own.changes(), later }
    }
}

/// The settings that are applied to a restored table once the restore is complete.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct DeferredSettings {
    /// The view type of its stream.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stream: Option<StreamView>,
    /// The attribute of its time to live.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl: Option<String>,
    /// The window of point-in-time recovery.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery_days: Option<u32>,
    /// Whether the table's future replicas inherit the settings of the source's replicas.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub inherits_from_replicas: bool,
    /// The source's Kinesis destination, if the table has the source's name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kinesis: Option<(String, Option<crate::region::Precision>)>,
    /// What the restore reports about settings that it changed or omitted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}

impl DeferredSettings {
    /// Whether no setting is deferred.
    pub fn is_none(&self) -> bool {
        *self == DeferredSettings::default()
    }
}

/// The progress of restoring a partition or a table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Restored {
    /// The items written so far.
    pub items: u64,
    /// Bytes of their keys and images.
    pub bytes: u64,
    /// The estimated total of `bytes`.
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
    /// Estimates the remaining time from the progress during the elapsed `since_ms`; `None` before any progress.
    pub fn seconds_left(&self, since_ms: u64) -> Option<u64> {
        let left = u128::from(self.bytes_total.saturating_sub(self.bytes));
        let left_ms = (left * u128::from(since_ms)).checked_div(u128::from(self.bytes))?;
        u64::try_from(left_ms.div_ceil(1000)).ok()
    }
}

/// The state of a table's restore.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    pub source: RestoreSource,
    /// The partitions of this table that are not filled yet.
    #[serde(with = "stored::id_list")]
    pub pending: Vec<PartitionId>,
    /// The progress that each partition has reported; cleared once no partition is pending.
    #[serde(with = "stored::id_map", default, skip_serializing_if = "BTreeMap::is_empty")]
    pub progress: BTreeMap<PartitionId, Restored>,
    /// The errors of the partitions that cannot be restored at present, because the archive lacks objects.
    #[serde(with = "stored::id_map", default, skip_serializing_if = "BTreeMap::is_empty")]
    pub failures: BTreeMap<PartitionId, String>,
    /// The nodes that cannot load their replica of a partition. The partition does not fail if they are a minority.
    #[serde(with = "stored::id_map", default, skip_serializing_if = "BTreeMap::is_empty")]
    pub failed_voters: BTreeMap<PartitionId, BTreeSet<u64>>,
    /// When the last partition was filled, ms since the Unix epoch.
    pub done_ms: Option<u64>,
    /// The replicas load their items before their groups start.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_bulk: bool,
}

impl Restore {
    /// Creates a restore in which all partitions are pending.
    pub(crate) fn begin(source: RestoreSource, partitions: &[PartitionId]) -> Self {
        Restore {
            source,
            pending: partitions.to_vec(),
            progress: BTreeMap::new(),
            failures: BTreeMap::new(),
            failed_voters: BTreeMap::new(),
            done_ms: None,
            is_bulk: false,
        }
    }

    /// The total progress of all partitions; `None` until every partition has reported.
    pub fn total_progress(&self) -> Option<Restored> {
        let known = self.pending.iter().all(|partition| self.progress.contains_key(partition));
        known.then(|| self.progress.values().fold(Restored::default(), |sum, one| sum + *one))
    }
}

/// An operation in progress that reads a table's archived history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HistoryRead {
    /// The earliest time that the operation needs, ms since the Unix epoch.
    pub from_ms: u64,
    /// False for a restore that has found objects missing from the archive, and for a backup.
    pub is_progressing: bool,
}

/// The earliest time that an export needs, ms since the Unix epoch.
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
    /// The restores, exports, rewinds and backups in progress that read a table's history.
    pub fn history_reads(&self, table: TableId) -> impl Iterator<Item = HistoryRead> {
        let restores = self.tables.values().filter_map(|table| table.restore.as_ref());
        let restores = restores
            .filter(move |one| one.source.table == table && !one.pending.is_empty())
            .map(|one| HistoryRead {
                from_ms: one.source.at_ms,
                is_progressing: one.failures.is_empty(),
            });
        let exports = self.jobs.exports.values();
        let exports = exports
            .filter(move |one| one.table == table && one.ended.is_none())
            .map(|one| HistoryRead { from_ms: exported_from_ms(one), is_progressing: true });
        let rewinds = self
            .unfinished_rewinds()
            .filter(move |one| one.plan.table == table)
            .map(|one| HistoryRead { from_ms: one.plan.to_ms, is_progressing: true });
        let backups = self
            .manifests_of(table)
            .filter(|one| !one.is_available())
            .map(|one| HistoryRead { from_ms: one.created_ms, is_progressing: false });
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

    pub(crate) fn record_partition_restored(
        &mut self,
        id: TableId,
        partition: PartitionId,
        at_ms: u64,
    ) -> CommandResult {
        let shard_interval_ms = self.shard_interval_ms;
        let applied = self.applied.0;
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
        record_change_times(table, &definition, at_ms);
        table.definition = definition;
        table.reconcile_stream(at_ms, shard_interval_ms);
        if let Some((stream_arn, precision)) = later.kinesis {
            table.resume_kinesis(stream_arn, precision, applied, at_ms);
        }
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

    pub(crate) fn record_restore_progress(
        &mut self,
        id: TableId,
        partition: PartitionId,
        restored: Restored,
    ) -> CommandResult {
        let table = self.table_mut(id)?;
        let restore = table.restore.as_mut().filter(|restore| restore.pending.contains(&partition));
        if let Some(restore) = restore {
            // Every replica of a bulk load reports its progress, and the greatest progress is kept.
            let known = restore.progress.get(&partition).filter(|_| restore.is_bulk);
            if known.is_none_or(|known| known.bytes <= restored.bytes) {
                restore.progress.insert(partition, restored);
            }
            restore.failures.remove(&partition);
            restore.failed_voters.remove(&partition);
        }
        Ok(Done::Table(id))
    }

    pub(crate) fn record_restore_failure(
        &mut self,
        id: TableId,
        partition: PartitionId,
        error: &str,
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
                restore.failures.insert(partition, error.to_owned());
            }
        }
        Ok(Done::Table(id))
    }
}
