//! Expires the histories that no archiver maintains, once a day, on the leader of the region group. Nothing
//! expires while the cluster keeps its old backups after an upgrade.
//!
//! Tested by `cluster_tests/backup/manifests.rs` and the simulation's property `retention`.

use super::collection::{HistoryUsers, Scope, Unneeded, collect, find_unneeded};
use crate::archive::Archive;
use crate::archiving::maintenance::DAY_MS;
use crate::objects::{ObjectError, Objects};
use async_trait::async_trait;
use meridian_archive::{ObjectName, Subject};
use meridian_base::{BackupId, TableId};
use meridian_control::region::RegionState;
use meridian_replica::tasks::leader_tasks::NextTick;
use meridian_replica::tasks::region_tasks::RegionTask;
use std::sync::Arc;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// The delay of a leader's first pass, and of the pass after one that failed.
const RETRY_MS: u64 = 3600 * 1000;

pub struct Expirer {
    archive: Arc<Archive>,
    due_ms: u64,
}

impl Expirer {
    pub fn new(archive: Arc<Archive>) -> Self {
        Expirer { due_ms: archive.node.options.clock.now_ms() + RETRY_MS, archive }
    }

    /// Returns the last error; one table that fails does not delay the others.
    async fn expire_all(&self) -> Result<(), String> {
        let Some(owner) = self.archive.own_archive() else { return Ok(()) };
        let mut outcome = Ok(());
        let subjects =
            self.archive.archived_subjects(&owner).await.map_err(|error| error.to_string())?;
        // Delete orphaned manifests first, because a manifest prevents the deletion of its pins.
        for subject in &subjects {
            if let Subject::Backup(backup) = *subject {
                let deleted = self.delete_late_manifest(backup).await;
                outcome = deleted.map_err(|error| error.to_string()).and(outcome);
            }
        }
        for subject in subjects {
            if let Subject::Table(table) = subject
                && subject != Subject::REGION
            {
                outcome = collect_table(&self.archive, table, Scope::Unarchived).await.and(outcome);
            }
        }
        outcome
    }

    /// Deletes a manifest that a deposed leader has stored after its backup was removed. An outdated state suffices,
    /// because a removed backup never returns.
    async fn delete_late_manifest(&self, backup: BackupId) -> Result<(), ObjectError> {
        let state = self.archive.node.control.region_state();
        if backup <= state.last_backup()
            && !state.all_backups().contains_key(&backup)
            && let Some(objects) = self.archive.objects_of(Subject::Backup(backup))
            && objects.stored_bytes(&ObjectName::Manifest).await?.is_some()
        {
            objects.delete_backup().await?;
        }
        Ok(())
    }
}

/// Describes what a pass would expire, one line for each table. Deletes nothing.
pub(crate) async fn preview(
    archive: &Archive,
    state: &RegionState,
) -> Result<Vec<String>, ObjectError> {
    let Some(owner) = archive.own_archive() else { return Ok(Vec::new()) };
    let now_ms = archive.node.options.clock.now_ms();
    let mut lines = Vec::new();
    for subject in archive.archived_subjects(&owner).await? {
        let Subject::Table(table) = subject else { continue };
        if subject == Subject::REGION {
            continue;
        }
        let Some(objects) = archive.objects_of(subject) else { continue };
        let users = HistoryUsers::of(state, table, now_ms);
        let extent = match find_unneeded(&objects, &users).await? {
            Unneeded::Nothing => continue,
            Unneeded::WholeHistory => "the whole history",
            Unneeded::BeforeRecoveryPeriod => {
                "anything older than the recovery period in the history"
            }
        };
        let name = archived_table_name(&objects, table).await;
        lines.push(format!("{extent} of table {name} that is no longer being archived"));
    }
    Ok(lines)
}

/// The last name of a table in its archive, or its number if the archive has no readable description.
pub(crate) async fn archived_table_name(objects: &Objects, table: TableId) -> String {
    match objects.meta(u64::MAX).await {
        Ok(Some(meta)) => meta.name,
        Ok(None) | Err(_) => format!("number {}", table.0),
    }
}

/// Deletes the unneeded archive objects of a table of this region.
pub(super) async fn collect_table(
    archive: &Archive,
    table: TableId,
    scope: Scope,
) -> Result<(), String> {
    let node = &archive.node;
    let Some(objects) = archive.objects_of(Subject::Table(table)) else { return Ok(()) };
    let state = node.confirmed_region_state().await.ok_or("cannot confirm the region's state")?;
    if !archive.trusts_clock() {
        return Err("this node's clock disagrees with those of its peers".to_owned());
    }
    let users = HistoryUsers::of(&state, table, node.options.clock.now_ms());
    let reread_users = async {
        node.confirmed_region_state().await.map(|it| HistoryUsers::of(&it, table, users.now_ms))
    };
    match collect(&objects, &users, scope, Box::pin(reread_users)).await {
        Ok(true) => Ok(()),
        Ok(false) => {
            Err(format!("a backup or an archiver of table {table} is choosing its objects"))
        }
        Err(error) => Err(error.to_string()),
    }
}

#[async_trait]
impl RegionTask for Expirer {
    fn timeout(&self) -> Option<Duration> {
        None
    }

    async fn tick(&mut self, _: u64) -> Result<NextTick, String> {
        if !self.archive.is_configured() {
            return Ok(None);
        }
        let now_ms = self.archive.node.options.clock.now_ms();
        // The clock may have been set back.
        self.due_ms = self.due_ms.min(now_ms + DAY_MS);
        if now_ms >= self.due_ms
            && self.archive.trusts_clock()
            && !self.archive.node.control.global_state().keeps_old_backups()
        {
            self.due_ms = now_ms + RETRY_MS;
            self.expire_all().await?;
            self.due_ms = now_ms + DAY_MS;
        }
        Ok(Some(POLL_INTERVAL))
    }
}
