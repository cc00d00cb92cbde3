//! Checks that the archive still has the histories and backups that the region relies on. It runs on the leader of
//! the region group.
//!
//! Each check takes one partition or one backup in turn, and usually costs one request. A loss starts a faster sweep
//! of all the others. A lost history is recorded as damage, so that its partition takes a new base backup.
//!
//! # Invariants
//!
//! - A history counts as lost only if its watermark shows that it had a base backup.
//! - A region without recovery and without backups sends no request.
//!
//! Tested by `cluster_tests/backup/store_faults.rs`.

use crate::archive::{Archive, backup_subject};
use crate::objects::{ObjectError, Objects, separate_damage};
use async_trait::async_trait;
use meridian_archive::{ObjectName, Subject};
use meridian_base::{BackupId, PartitionId, Position, TableId};
use meridian_control::region::{MANIFEST_ITSELF, RegionState, ScrubFinding};
use meridian_control::table::TableStatus;
use meridian_replica::tasks::leader_tasks::NextTick;
use meridian_replica::tasks::region_tasks::RegionTask;
use meridian_replica::tasks::task_board::TaskReporter;
use meridian_runtime as rt;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const CHECK_INTERVAL: Duration = Duration::from_secs(30);
const SWEEP_INTERVAL: Duration = Duration::from_millis(100);
/// While something is lost, the report is updated this often. That costs no request.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Target {
    History(TableId, PartitionId),
    Backup(BackupId),
}

pub struct Auditor {
    archive: Arc<Archive>,
    check_at: rt::Instant,
    /// The target that was checked last.
    previous: Option<Target>,
    /// How many targets the current sweep has yet to check.
    sweep_remaining: usize,
    lost: BTreeSet<Target>,
    /// Present while something is lost. The status shows a failing task of its name as a concern.
    report: Option<TaskReporter>,
}

impl Auditor {
    pub fn new(archive: Arc<Archive>) -> Self {
        Auditor {
            archive,
            check_at: rt::now() + CHECK_INTERVAL,
            previous: None,
            sweep_remaining: 0,
            lost: BTreeSet::new(),
            report: None,
        }
    }

    async fn check_next(&mut self) -> Result<(), String> {
        let targets = targets(&self.archive.node.control.region_state());
        let next = targets.iter().find(|target| Some(**target) > self.previous);
        let Some(&target) = next.or(targets.first()) else {
            self.sweep_remaining = 0;
            return Ok(());
        };
        self.previous = Some(target);
        let is_lost = match target {
            Target::History(table, partition) => self.check_history(table, partition).await?,
            Target::Backup(backup) => self.check_backup(backup).await?,
        };
        let has_changed =
            if is_lost { self.lost.insert(target) } else { self.lost.remove(&target) };
        if has_changed && is_lost {
            tracing::error!(
                ?target,
                "the archive has lost objects, so earlier times or a backup cannot be restored; see \
                 docs/operations/backups.md"
            );
            metrics::counter!("meridian_archive_damaged_total").increment(1);
        }
        if has_changed && self.sweep_remaining == 0 {
            self.sweep_remaining = targets.len();
        }
        self.sweep_remaining = self.sweep_remaining.saturating_sub(1);
        Ok(())
    }

    /// Returns true if the history is lost.
    async fn check_history(&self, table: TableId, partition: PartitionId) -> Result<bool, String> {
        let state = self.archive.node.control.region_state();
        let Some(objects) = self.archive.objects_of(Subject::Table(table)) else {
            return Ok(false);
        };
        let found = lost_history_end(&objects, &state, table, partition).await;
        let Some(end) = found.map_err(|error| error.to_string())? else { return Ok(false) };
        let state = self.archive.node.control.region_state();
        if !targets(&state).contains(&Target::History(table, partition)) {
            return Ok(false);
        }
        let known = state.table_by_id(table).and_then(|it| it.archive_damage.get(&partition));
        if known.is_none_or(|damage| damage.is_repaired) {
            // The region group ignores damage that does not exceed the one that was repaired last.
            let base_min = known.map_or(0, |damage| damage.base_min).max(end.0) + 1;
            self.suspect(table, partition, base_min).await?;
        }
        Ok(true)
    }

    /// Returns true if the backup is lost. Looks only for the object that lists its contents.
    async fn check_backup(&self, id: BackupId) -> Result<bool, String> {
        let state = self.archive.node.control.region_state();
        let Some(backup) = state.all_backups().get(&id) else { return Ok(false) };
        let Some(objects) = self.archive.objects_of(backup_subject(backup)) else {
            return Ok(false);
        };
        let is_stored = if backup.is_manifest() {
            let own = objects.sibling(Subject::Backup(id));
            separate_damage(own.probe(&ObjectName::Manifest).await).map(|found| found.is_ok())
        } else {
            objects.list_confirmed("meta").await.map(|names| !names.is_empty())
        };
        if is_stored.map_err(|error| error.to_string())? {
            return Ok(false);
        }
        // The backup may have been deleted during the request.
        if !targets(&self.archive.node.control.region_state()).contains(&Target::Backup(id)) {
            return Ok(false);
        }
        if backup.is_manifest() {
            self.suspect(backup.table, MANIFEST_ITSELF, 0).await?;
        }
        Ok(true)
    }

    async fn suspect(
        &self,
        table: TableId,
        partition: PartitionId,
        base_min: u64,
    ) -> Result<(), String> {
        let finding = ScrubFinding::Suspected { base_min };
        self.archive.record_finding(table, partition, finding).await.map_err(|it| it.to_string())
    }

    /// Forgets the losses that are repaired or no longer matter, and reports the others.
    fn update_report(&mut self) {
        if !self.lost.is_empty() {
            let state = self.archive.node.control.region_state();
            let targets = targets(&state);
            let is_repaired = |target: &Target| match *target {
                Target::History(table, partition) => {
                    let table = state.table_by_id(table);
                    table.and_then(|it| it.unrepaired_damage(partition)).is_none()
                }
                Target::Backup(_) => false,
            };
            self.lost.retain(|target| targets.contains(target) && !is_repaired(target));
        }
        let Some(first) = self.lost.first() else {
            self.report = None;
            return;
        };
        let what = match *first {
            Target::History(table, _) => {
                format!("the history of table {}", self.archive.node.table_name(table))
            }
            Target::Backup(id) => format!("backup {}", id.0),
        };
        let others = match self.lost.len() - 1 {
            0 => String::new(),
            count => format!(", and {count} more partitions or backups"),
        };
        let tasks = &self.archive.node.tasks;
        let report = self.report.get_or_insert_with(|| tasks.begin("backup", "lost objects"));
        report.record_failure(format!("the archive has lost {what}{others}"));
    }
}

/// What the archive must have. The scrubber follows the backups that are known to be damaged.
fn targets(state: &RegionState) -> BTreeSet<Target> {
    let backups = state.backups().filter(|it| it.is_available() && it.damage().is_none());
    let mut targets: BTreeSet<Target> = backups.map(|backup| Target::Backup(backup.id)).collect();
    for table in state.tables().values() {
        if table.own.recovery.is_some() && table.status != TableStatus::Deleting {
            targets.extend(table.partitions.iter().map(|id| Target::History(table.id, *id)));
        }
    }
    targets
}

/// How far a partition was archived, if no base backup remains from which it could be restored.
async fn lost_history_end(
    objects: &Objects,
    state: &RegionState,
    table: TableId,
    partition: PartitionId,
) -> Result<Option<Position>, ObjectError> {
    if has_base(objects, state, partition).await? {
        return Ok(None);
    }
    let recovery = state.table_by_id(table).and_then(|it| it.own.recovery);
    let Some(recovery) = recovery else { return Ok(None) };
    let watermark = objects.watermark(partition).await?;
    let Some(watermark) = watermark.filter(|it| it.commit_ms > recovery.since_ms) else {
        return Ok(None);
    };
    // The first base backup may have been completed since the first listing.
    if has_base(objects, state, partition).await? {
        return Ok(None);
    }
    Ok(Some(watermark.position))
}

/// Whether a partition or one of its ancestors has a complete base backup.
async fn has_base(
    objects: &Objects,
    state: &RegionState,
    partition: PartitionId,
) -> Result<bool, ObjectError> {
    let mut generation = Some(partition);
    while let Some(partition) = generation {
        let names = objects.base_backup_names(partition).await?;
        if names.iter().any(|name| matches!(name, ObjectName::BaseBackupEnd { .. })) {
            return Ok(true);
        }
        generation = state.partitions().get(&partition).and_then(|record| record.parent);
    }
    Ok(false)
}

#[async_trait]
impl RegionTask for Auditor {
    async fn tick(&mut self, _term: u64) -> Result<NextTick, String> {
        if !self.archive.is_configured() {
            return Ok(None);
        }
        if rt::now() >= self.check_at {
            self.check_next()
                .await
                .map_err(|error| format!("cannot check the archive: {error}"))?;
            let interval = if self.sweep_remaining > 0 { SWEEP_INTERVAL } else { CHECK_INTERVAL };
            self.check_at = rt::now() + interval;
        }
        self.update_report();
        let wait = self.check_at.saturating_duration_since(rt::now());
        Ok(Some(if self.lost.is_empty() { wait } else { wait.min(REPORT_INTERVAL) }))
    }
}
