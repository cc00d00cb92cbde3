//! Runs a partition's archive tasks while this node is its leader.

use crate::archive::Archive;
use crate::archiving::archiver::{Archiver, ClockSteps};
use crate::archiving::log::LogWriter;
use crate::backups::backup_writer::BackupWriter;
use crate::restore::partition::{Interrupted, PartitionRestore};
use crate::restore::restorer::Restorer;
use async_trait::async_trait;
use meridian_archive::Subject;
use meridian_base::BackupId;
use meridian_control::region::{BackupKind, Recovery, RegionState, TableRecord};
use meridian_partition::Consumer;
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_replica::tasks::leader_tasks::{LeaderTask, Next};
use meridian_replica::tasks::task::Task;
use meridian_replica::tasks::task_board::Report;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Before an order that failed is given again.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Runs what the archive needs of a partition.
pub struct ArchiveSupervisor {
    node: Arc<Archive>,
    hosted: Arc<HostedPartition>,
    /// The term and the settings with which it was started, and whether the partition was sealed.
    archiving: Option<((u64, Recovery, bool), Task)>,
    restoring: Option<(u64, Task)>,
    /// Shows why a restore cannot start.
    unconfigured: Option<Report>,
    backing_up: BTreeMap<BackupId, (u64, Task)>,
}

impl ArchiveSupervisor {
    /// Runs what the archive needs of a partition.
    pub fn new(node: &Arc<Archive>, hosted: &Arc<HostedPartition>) -> Self {
        let (node, hosted) = (Arc::clone(node), Arc::clone(hosted));
        ArchiveSupervisor {
            node,
            hosted,
            archiving: None,
            restoring: None,
            unconfigured: None,
            backing_up: BTreeMap::new(),
        }
    }

    async fn back_up(&mut self, term: u64, state: &RegionState) -> bool {
        let table = self.hosted.spec.table;
        let of_user = |state: &RegionState| -> Vec<BackupId> {
            let under_way = state.backups_under_way(table);
            under_way.filter(|one| one.kind == BackupKind::User).map(|one| one.id).collect()
        };
        let mut wanted = of_user(state);
        // The children of a split take over from their sealed parent once the catalog lists them.
        let (partition, is_sealed) = (self.hosted.spec.partition, self.is_sealed());
        let has_part = |id: &BackupId| {
            state.all_backups().get(id).is_some_and(|one| one.parts.contains_key(&partition))
        };
        wanted.retain(|id| !is_sealed && has_part(id));
        self.backing_up.retain(|id, (old, _)| *old == term && wanted.contains(id));
        for backup in &wanted {
            if self.backing_up.contains_key(backup) {
                continue;
            }
            let subject = Subject::Backup(*backup);
            let Some(objects) = self.node.objects_of(subject) else {
                if self.node.is_kept() {
                    return false;
                }
                self.warn_unarchived("a backup is pending");
                return true;
            };
            let (node, hosted, backup) =
                (Arc::clone(&self.node), Arc::clone(&self.hosted), *backup);
            let task = BackupWriter { node, hosted, objects, backup }.start();
            self.backing_up.insert(backup, (term, task));
        }
        let is_wanted = |state: &RegionState| !of_user(state).is_empty();
        !wanted.is_empty()
            || self.node.drop_consumer(&self.hosted, Consumer::Backup, is_wanted).await
    }

    fn is_sealed(&self) -> bool {
        self.hosted.replica.marks().seal.is_some()
    }

    fn warn_unarchived(&self, why: &str) {
        tracing::warn!(
            partition = self.hosted.spec.partition.0,
            "{why}, but this node leads the partition and has no archive: the change log retains \
             the changes"
        );
    }

    async fn archive(&mut self, term: u64, table: &TableRecord) -> bool {
        let Some(recovery) = table.own.recovery else {
            self.archiving = None;
            let id = table.id;
            let is_kept = |state: &RegionState| {
                state.table_by_id(id).is_some_and(|table| table.own.recovery.is_some())
            };
            return self.node.drop_consumer(&self.hosted, Consumer::Archive, is_kept).await;
        };
        let purpose = (term, recovery, self.is_sealed());
        if self.archiving.as_ref().is_some_and(|(old, _)| *old == purpose) {
            return true;
        }
        self.archiving = None;
        let Some(objects) = self.node.objects_of(Subject::Table(table.id)) else {
            if self.node.is_kept() {
                return false;
            }
            self.warn_unarchived("point-in-time recovery is enabled");
            return true;
        };
        let (node, hosted) = (Arc::clone(&self.node), Arc::clone(&self.hosted));
        let log = LogWriter { hosted: Arc::clone(&hosted), objects: Arc::clone(&objects) };
        let clock_steps = ClockSteps::default();
        let task = Archiver { node, hosted, objects, log, recovery, clock_steps }.start();
        self.archiving = Some((purpose, task));
        true
    }

    fn restore(&mut self, term: u64, table: &TableRecord) -> bool {
        let partition = self.hosted.spec.partition;
        let restore = table.restore.as_ref().filter(|r| r.pending.contains(&partition));
        let Some(restore) = restore else {
            (self.restoring, self.unconfigured) = (None, None);
            return true;
        };
        if self.restoring.as_ref().is_some_and(|(old, _)| *old == term) {
            return true;
        }
        self.restoring = None;
        let source = restore.source.clone();
        let objects = self.node.objects_of_source(&source).filter(|_| !restore.is_bulk);
        if objects.is_none() && !restore.is_bulk {
            let report = self
                .unconfigured
                .get_or_insert_with(|| self.hosted.tasks.begin("restore", "source"));
            report.fails(Interrupted::Unconfigured.to_string());
            return false;
        }
        self.unconfigured = None;
        let (node, hosted) = (Arc::clone(&self.node), Arc::clone(&self.hosted));
        let restore = PartitionRestore::new(node, hosted.spec.clone(), source);
        let task = Restorer { restore, hosted, objects }.start();
        self.restoring = Some((term, task));
        true
    }
}

#[async_trait]
impl LeaderTask for ArchiveSupervisor {
    fn name(&self) -> &'static str {
        "backups"
    }

    /// Starts and ends what the table asks for.
    async fn tick(&mut self, term: Option<u64>) -> Result<Next, String> {
        let state = self.node.control.region_state();
        let (Some(term), Some(table)) = (term, state.table_by_id(self.hosted.spec.table)) else {
            (self.archiving, self.restoring, self.unconfigured) = (None, None, None);
            self.backing_up.clear();
            return Ok(None);
        };
        let archived = self.archive(term, table).await;
        let backed_up = self.back_up(term, &state).await;
        let is_settled = self.restore(term, table) && archived && backed_up;
        Ok((!is_settled).then_some(RETRY_INTERVAL))
    }
}
