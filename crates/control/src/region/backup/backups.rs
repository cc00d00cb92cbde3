//! Table backups: their contents and their progress.
//!
//! A backup holds its table as of one point in time. Each partition copies its items from one view
//! and reports that view's time, and the backup's point in time is the latest of these. Each
//! partition then copies the changes committed between its view and that point. If a leader dies,
//! its successor opens a new view, which moves the point in time.
//!
//! Outside its table's write region, no partition begins before that region's earlier writes have arrived.
//!
//! A backup of a table with point-in-time recovery copies nothing: see [`super::manifests`].
//!
//! When a table with point-in-time recovery is deleted, its archive becomes a backup, of the type
//! that DynamoDB calls SYSTEM. Nothing is copied, and the table disappears only once all of it is
//! archived.
//!
//! # Invariants
//!
//! - A backup is available only once every partition has everything that was committed at or before
//!   its point in time, which is then final.
//! - A table is not deleted while a backup of it is in progress.
//! - A backup is not deleted while a table is being restored from it, and only `Abort` deletes one
//!   that is in progress.
//!
//! Tested by `backup_tests.rs`.

use crate::collections::shared_map::SharedMap;
use crate::region::command::{CommandResult, Done, Refusal};
use crate::region::{
    LATE_UPLOADS_MS, ManifestRecord, ManifestStep, RegionState, ScheduledRun, ScrubFinding,
    ScrubPass, TableRecord, VaultCopy,
};
use crate::stored;
use crate::table::{IndexStatus, TableDefinition, TableStatus};
use meridian_base::{BackupId, PartitionId, TableId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// How long the backup of a deleted table is kept (AWS: 35 days).
pub const SYSTEM_BACKUP_KEPT_MS: u64 = 35 * 24 * 3600 * 1000;

/// `BackupType`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupKind {
    User,
    /// SYSTEM: the archive of a deleted table.
    System,
}

/// The progress of one partition in a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct BackupPart {
    /// The time of the view from which the items are copied, ms since the Unix epoch; `None` until copying begins.
    pub based_ms: Option<u64>,
    /// The backup has all changes committed at or before this time, ms since the Unix epoch.
    pub covered_ms: u64,
}

/// A backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupRecord {
    #[serde(with = "stored::id")]
    pub id: BackupId,
    /// `BackupName`, which need not be unique.
    pub name: String,
    /// `BackupType`.
    pub kind: BackupKind,
    /// When the backup was requested, ms since the Unix epoch.
    pub created_ms: u64,
    /// The backup's point in time, ms since the Unix epoch. It may advance until the backup is available.
    pub at_ms: u64,
    /// When the backup expires, ms since the Unix epoch. The record of an aborted backup stays until then.
    pub expires_ms: Option<u64>,
    #[serde(with = "stored::id")]
    pub table: TableId,
    pub table_name: String,
    /// When the table was created, ms since the Unix epoch.
    pub table_created_ms: u64,
    /// The table's definition at the time of the backup.
    pub definition: TableDefinition,
    /// The approximate number of items.
    pub items: u64,
    /// The approximate size of the items.
    pub bytes: u64,
    /// The progress of the table's partitions; empty once the backup is available.
    #[serde(with = "stored::id_map")]
    pub parts: BTreeMap<PartitionId, BackupPart>,
    /// The backup is being deleted, and is hidden from clients.
    #[serde(default)]
    pub deleting: bool,
    /// The run of a plan that created the backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<ScheduledRun>,
    /// The region missed the plan's preceding run.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub follows_gap: bool,
    /// By vault. Once the backup is being deleted, these are the copies to delete with it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub copies: BTreeMap<String, VaultCopy>,
    /// By vault, the aborted copies whose objects are still to be deleted, each with the time after which none of its
    /// uploads can arrive. Another copy to that vault waits for the deletion.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub aborted_copies: BTreeMap<String, u64>,
    /// If other regions write to the table, the time up to which the backup has their writes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub received_ms: Option<u64>,
    /// The write region whose earlier writes have not arrived. The backup waits for them until `received_ms` is set, and
    /// may lack them if this is still set then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub awaited_region: Option<String>,
    /// Set if the backup shares the objects of its table's archive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub manifest: Option<ManifestRecord>,
}

impl BackupRecord {
    /// The longest wait for the writes of the write region, during which no plan backs up the table.
    pub const WAIT_MS_MAX: u64 = 15 * 60 * 1000;

    /// Whether the backup can be restored.
    pub fn is_available(&self) -> bool {
        self.parts.is_empty()
    }

    /// The region whose writes must arrive before the partitions may begin.
    pub fn waits_for(&self) -> Option<&str> {
        let is_waiting = self.received_ms.is_none() && !self.is_available();
        self.awaited_region.as_deref().filter(|_| is_waiting)
    }

    /// Whether the backup was aborted so recently that uploads of its writers may still arrive.
    pub fn awaits_late_uploads(&self, now_ms: u64) -> bool {
        let is_aborted = self.deleting && self.kind == BackupKind::User;
        is_aborted && self.expires_ms.is_some_and(|ms| now_ms < ms)
    }

    /// The time up to which the backup has every write that a region in service acknowledged.
    pub fn complete_ms(&self) -> u64 {
        self.received_ms.map_or(self.at_ms, |ms| ms.min(self.at_ms))
    }

    /// The point in time that every partition must reach; `None` while it can still advance because some partition has
    /// not begun.
    pub fn point_in_time_ms(&self) -> Option<u64> {
        let begun = self.parts.values().all(|part| part.based_ms.is_some());
        begun.then_some(self.at_ms)
    }

    /// The last part of the backup's ARN: its creation time, and a suffix that is derived from its id.
    pub fn label(&self) -> String {
        // Multiplying by an odd factor maps distinct ids to distinct suffixes.
        let suffix = (self.id.0 as u32).wrapping_mul(0x9e37_79b1);
        format!("{:014}-{suffix:08x}", self.created_ms)
    }
}

/// The system backup that is created when a table with point-in-time recovery is deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastBackup {
    /// The backup's point in time, ms since the Unix epoch. It follows all earlier commits on any node's clock.
    #[serde(rename = "backup_ms")]
    pub at_ms: u64,
    /// The approximate number of items.
    #[serde(default)]
    pub items: u64,
    /// The approximate size of the items.
    #[serde(default)]
    pub bytes: u64,
}

/// A change of the backups.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupCommand {
    /// Begins a backup of a table.
    Create {
        table: String,
        backup: String,
        /// The approximate number of items.
        items: u64,
        /// The approximate size of the items.
        bytes: u64,
        at_ms: u64,
        /// See [`BackupRecord::received_ms`].
        #[serde(default, skip_serializing_if = "Option::is_none")]
        received_ms: Option<u64>,
        /// The backup is a manifest if the table has point-in-time recovery.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        may_share: bool,
        /// See [`BackupRecord::awaited_region`].
        #[serde(default, skip_serializing_if = "Option::is_none")]
        awaited_region: Option<String>,
    },
    /// Ends the wait for a write region, whose writes have arrived up to `received_ms`.
    Received {
        #[serde(with = "stored::id")]
        backup: BackupId,
        received_ms: u64,
    },
    Manifest {
        #[serde(with = "stored::id")]
        backup: BackupId,
        step: ManifestStep,
    },
    Scrubbed {
        #[serde(with = "stored::id")]
        table: TableId,
        #[serde(with = "stored::id")]
        partition: PartitionId,
        finding: ScrubFinding,
    },
    ScrubProgress(ScrubPass),
    /// A partition has begun to copy its items into a backup.
    Based {
        #[serde(with = "stored::id")]
        backup: BackupId,
        #[serde(with = "stored::id")]
        partition: PartitionId,
        /// The time of the view from which it copies them, ms since the Unix epoch.
        based_ms: u64,
    },
    /// The backup has all changes that a partition committed up to `covered_ms`.
    Covered {
        #[serde(with = "stored::id")]
        backup: BackupId,
        #[serde(with = "stored::id")]
        partition: PartitionId,
        covered_ms: u64,
    },
    /// Begins to remove a backup.
    Delete {
        #[serde(with = "stored::id")]
        backup: BackupId,
    },
    /// Begins to remove a user's backup that is in progress.
    Abort {
        #[serde(with = "stored::id")]
        backup: BackupId,
        at_ms: u64,
    },
    /// The objects of a backup have been deleted.
    Gone {
        #[serde(with = "stored::id")]
        backup: BackupId,
    },
}

/// The parameters of CreateBackup.
pub(crate) struct NewBackup<'a> {
    pub table: &'a str,
    pub name: &'a str,
    pub items: u64,
    pub bytes: u64,
    pub at_ms: u64,
    pub may_share: bool,
}

impl RegionState {
    /// The backups that are not being deleted, oldest first.
    pub fn backups(&self) -> impl Iterator<Item = &BackupRecord> {
        self.backups.values().filter(|backup| !backup.deleting)
    }

    /// All backups by id, including those that are being deleted.
    pub fn all_backups(&self) -> &SharedMap<BackupId, BackupRecord> {
        &self.backups
    }

    pub fn backups_in_progress(&self, table: TableId) -> impl Iterator<Item = &BackupRecord> {
        self.backups.values().filter(move |one| one.table == table && !one.is_available())
    }

    /// Whether a table has no change in progress that needs the leaders of its partitions.
    pub fn may_sleep(&self, table: &TableRecord) -> bool {
        table.status == TableStatus::Active
            && table.streamless.is_empty()
            && table.indexes.iter().all(|index| index.status == IndexStatus::Active)
            && !table.is_being_filled()
            && !self.has_backup_in_progress(table.id)
            && !table.awaits_archive_repair()
    }

    /// The highest id that a backup has had.
    pub fn last_backup(&self) -> BackupId {
        BackupId(self.last_backup)
    }

    /// Whether a backup of the table is in progress, for which a deletion of the table must wait.
    pub fn has_backup_in_progress(&self, table: TableId) -> bool {
        self.backups_in_progress(table).next().is_some()
    }

    /// Whether a table is being deleted, and neither a backup nor a transaction needs its replicas.
    pub fn is_disposable(&self, table: &TableRecord) -> bool {
        table.status == TableStatus::Deleting
            && !table.is_closing
            && !self.has_backup_in_progress(table.id)
    }

    pub(crate) fn change_backups(&mut self, command: &BackupCommand) -> CommandResult {
        match command {
            BackupCommand::Create {
                table,
                backup,
                items,
                bytes,
                at_ms,
                received_ms,
                may_share,
                awaited_region,
            } => {
                let new = NewBackup {
                    table,
                    name: backup,
                    items: *items,
                    bytes: *bytes,
                    at_ms: *at_ms,
                    may_share: *may_share,
                };
                let backup = self.new_backup(&new)?;
                Ok(self.add_backup(BackupRecord {
                    received_ms: *received_ms,
                    awaited_region: awaited_region.clone(),
                    ..backup
                }))
            }
            BackupCommand::Received { backup, received_ms } => {
                self.end_backup_wait(*backup, *received_ms)
            }
            BackupCommand::Manifest { backup, step } => self.advance_manifest(*backup, step),
            BackupCommand::Scrubbed { table, partition, finding } => {
                self.record_finding(*table, *partition, finding)
            }
            BackupCommand::ScrubProgress(pass) => {
                self.scrub.pass = Some(*pass);
                Ok(Done::Changed)
            }
            BackupCommand::Based { backup, partition, based_ms } => {
                self.record_backup_base(*backup, *partition, *based_ms)
            }
            BackupCommand::Covered { backup, partition, covered_ms } => {
                self.record_backup_progress(*backup, *partition, *covered_ms)
            }
            BackupCommand::Delete { backup } => self.delete_backup(*backup),
            BackupCommand::Abort { backup, at_ms } => self.abort_backup(*backup, *at_ms),
            BackupCommand::Gone { backup } => self.remove_deleted_backup(*backup),
        }
    }

    pub(crate) fn new_backup(&self, new: &NewBackup<'_>) -> Result<BackupRecord, Refusal> {
        let table = self.tables.get(new.table).ok_or(Refusal::TableNotFound)?;
        match table.status {
            TableStatus::Active | TableStatus::Updating => {}
            // The replicas of a table that is being deleted may no longer exist.
            TableStatus::Creating | TableStatus::Deleting => {
                return Err(Refusal::InUse { status: table.status });
            }
        }
        let is_manifest =
            new.may_share && table.own.recovery.is_some() && !table.awaits_archive_repair();
        Ok(BackupRecord {
            id: BackupId(self.last_backup + 1),
            name: new.name.to_owned(),
            kind: BackupKind::User,
            created_ms: new.at_ms,
            at_ms: new.at_ms,
            expires_ms: None,
            table: table.id,
            table_name: table.name.clone(),
            table_created_ms: table.created_ms,
            definition: table.definition.clone(),
            items: new.items,
            bytes: new.bytes,
            parts: table.partitions.iter().map(|id| (*id, BackupPart::default())).collect(),
            deleting: false,
            run: None,
            follows_gap: false,
            copies: BTreeMap::new(),
            aborted_copies: BTreeMap::new(),
            received_ms: None,
            awaited_region: None,
            manifest: is_manifest.then(ManifestRecord::default),
        })
    }

    /// Creates a system backup from the archive of a table that is being deleted.
    pub(crate) fn back_up_deleted(&mut self, name: &str, last: LastBackup) {
        let LastBackup { at_ms, items, bytes } = last;
        let Some(table) = self.tables.get(name).filter(|table| table.own.recovery.is_some()) else {
            return;
        };
        let begun = BackupPart { based_ms: Some(0), covered_ms: 0 };
        let backup = BackupRecord {
            id: BackupId(self.last_backup + 1),
            name: format!("{name}$DeletedTableBackup"),
            kind: BackupKind::System,
            created_ms: at_ms,
            at_ms,
            expires_ms: Some(at_ms.saturating_add(SYSTEM_BACKUP_KEPT_MS)),
            table: table.id,
            table_name: table.name.clone(),
            table_created_ms: table.created_ms,
            definition: table.definition.clone(),
            items,
            bytes,
            parts: table.partitions.iter().map(|id| (*id, begun)).collect(),
            deleting: false,
            run: None,
            follows_gap: false,
            copies: BTreeMap::new(),
            aborted_copies: BTreeMap::new(),
            received_ms: None,
            awaited_region: None,
            manifest: None,
        };
        self.add_backup(backup);
    }

    /// Discards the unfinished system backup of a table whose recovery was disabled during its deletion.
    pub(crate) fn drop_deleted_backup(&mut self, table: TableId) {
        self.abandon_backups(table, |one| one.kind == BackupKind::System);
    }

    /// Removes the records of a table's unfinished backups that match a predicate.
    pub(crate) fn abandon_backups(
        &mut self,
        table: TableId,
        is_target: fn(&&BackupRecord) -> bool,
    ) {
        let unfinished = self.backups_in_progress(table).filter(is_target);
        for id in Vec::from_iter(unfinished.map(|one| one.id)) {
            self.backups.remove(&id);
        }
    }

    pub(crate) fn add_backup(&mut self, backup: BackupRecord) -> Done {
        let id = backup.id;
        self.last_backup = id.0;
        self.backups.insert(id, backup);
        Done::Backup(id)
    }

    pub(crate) fn backup_mut(&mut self, id: BackupId) -> Result<&mut BackupRecord, Refusal> {
        self.backups.get_mut(&id).ok_or(Refusal::BackupNotFound)
    }

    fn end_backup_wait(&mut self, id: BackupId, received_ms: u64) -> CommandResult {
        let backup = self.backup_mut(id)?;
        if backup.waits_for().is_none() {
            return Err(Refusal::Stale);
        }
        backup.received_ms = Some(received_ms);
        if received_ms > backup.created_ms {
            backup.awaited_region = None;
        }
        Ok(Done::Backup(id))
    }

    fn record_backup_base(
        &mut self,
        id: BackupId,
        partition: PartitionId,
        based_ms: u64,
    ) -> CommandResult {
        let backup = self.backup_mut(id)?;
        if let Some(part) = backup.parts.get_mut(&partition) {
            // The progress of an earlier attempt may have been discarded.
            *part = BackupPart { based_ms: Some(based_ms), covered_ms: 0 };
            backup.at_ms = backup.at_ms.max(based_ms);
        }
        Ok(Done::Backup(id))
    }

    fn record_backup_progress(
        &mut self,
        id: BackupId,
        partition: PartitionId,
        covered_ms: u64,
    ) -> CommandResult {
        let backup = self.backup_mut(id)?;
        if let Some(part) = backup.parts.get_mut(&partition) {
            part.covered_ms = part.covered_ms.max(covered_ms);
        }
        let at_ms = backup.point_in_time_ms();
        if at_ms.is_some_and(|at| backup.parts.values().all(|part| part.covered_ms >= at)) {
            backup.parts.clear();
        }
        Ok(Done::Backup(id))
    }

    fn delete_backup(&mut self, id: BackupId) -> CommandResult {
        let restored = self.restores_from(id);
        let backup = self.backup_mut(id)?;
        if !backup.is_available() || restored {
            return Err(Refusal::BackupInUse);
        }
        if !std::mem::replace(&mut backup.deleting, true) {
            // A vault protects against deletions, so only unfinished copies are deleted with the backup.
            backup.copies.retain(|_, copy| !copy.is_complete);
        }
        Ok(Done::Backup(id))
    }

    fn abort_backup(&mut self, id: BackupId, at_ms: u64) -> CommandResult {
        let backup = self.backup_mut(id)?;
        if backup.is_available() || backup.kind != BackupKind::User {
            return Err(Refusal::Stale);
        }
        backup.parts.clear();
        // Copying begins only once a backup is available.
        backup.copies.clear();
        backup.deleting = true;
        backup.expires_ms = Some(at_ms.saturating_add(LATE_UPLOADS_MS));
        Ok(Done::Backup(id))
    }

    fn remove_deleted_backup(&mut self, id: BackupId) -> CommandResult {
        let backup = self.backup_mut(id)?;
        if !backup.deleting || !backup.aborted_copies.is_empty() {
            return Err(Refusal::BackupInUse);
        }
        let table = backup.table;
        self.backups.remove(&id);
        self.prune_runs(table);
        Ok(Done::Changed)
    }

    /// Whether a table is being restored from a backup. Restore tests do not count, so that they never block users.
    fn restores_from(&self, id: BackupId) -> bool {
        // A restore can also name the archive of a deleted table by the table's id.
        let of_table = self.backups.get(&id).filter(|one| one.kind == BackupKind::System);
        let of_table = of_table.map(|backup| backup.table);
        let pending = |restore: &&crate::region::Restore| !restore.pending.is_empty();
        let mut restores = self.tables.values().filter_map(|table| table.restore.as_ref());
        restores.any(|restore| {
            let source = &restore.source;
            let from_it = match source.backup {
                Some(backup) => backup == id,
                None => Some(source.table) == of_table,
            };
            source.owner.is_none() && source.test.is_none() && from_it && pending(&restore)
        })
    }

    /// Whether a table can be restored from a backup now.
    pub(crate) fn check_restorable(&self, id: BackupId) -> Result<(), Refusal> {
        let backup = self.backups.get(&id).filter(|backup| !backup.deleting);
        let backup = backup.ok_or(Refusal::BackupNotFound)?;
        if !backup.is_available() || self.restores_from(id) {
            return Err(Refusal::BackupInUse);
        }
        Ok(())
    }
}
