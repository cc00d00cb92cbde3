//! What the loader and the restorer of a partition share: finding its source, reporting its progress, and retrying.
//!
//! Tested by `cluster_tests/backup/{restore_progress,store_faults}.rs`.

use crate::archive::Archive;
use crate::objects::{ObjectError, Objects};
use crate::restore::reading::size_at;
use meridian_archive::{ArchiveError, RestorePart};
use meridian_control::region::{Command, RegionState, Restore, RestoreSource, Restored};
use meridian_model::KeyRange;
use meridian_partition::{PartitionError, PartitionSpec};
use meridian_replica::control::control_client::ProposalError;
use meridian_replica::refused::Refused;
use meridian_replica::tasks::attempts::Retries;
use meridian_replica::tasks::task_board::TaskReporter;
use meridian_runtime as rt;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// Initial and maximum backoff after a failure.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(5);
/// After this many consecutive failures caused by the archive's contents, an operator must intervene.
const ARCHIVE_FAILURES_MAX: u32 = 5;
/// For how many archive read-back intervals a failing restore is retried before it is reported as
/// impossible, since recent objects may still be uploaded again. Two attempts fall within that
/// time.
const GIVE_UP_READBACK_INTERVALS: u32 = 3;
/// Interval between progress reports.
pub(super) const REPORT_INTERVAL: Duration = Duration::from_secs(2);

/// An error that interrupts a restore attempt.
#[derive(Debug, thiserror::Error)]
pub enum Interrupted {
    /// The object store, or what is in it.
    #[error(transparent)]
    Object(#[from] ObjectError),
    #[error(transparent)]
    Refused(#[from] Refused),
    /// The archive has no meta object for the table.
    #[error("the archive has no description of the table")]
    Undescribed,
    #[error("this node's configuration lacks the archive or the vault to restore from")]
    Unconfigured,
    #[error(transparent)]
    Partition(#[from] PartitionError),
    #[error("the region group: {0}")]
    Control(ProposalError),
}

impl Interrupted {
    /// Whether a required object of the archive is missing or damaged.
    fn is_caused_by_archive(&self) -> bool {
        match self {
            // The source's leader may still archive that time.
            Interrupted::Object(ObjectError::Archive(ArchiveError::NotArchived { .. })) => false,
            Interrupted::Object(ObjectError::Archive(_))
            | Interrupted::Undescribed
            | Interrupted::Partition(PartitionError::Chunk(_) | PartitionError::Change(_)) => true,
            Interrupted::Object(
                ObjectError::Store(_) | ObjectError::Unresponsive | ObjectError::Spill(_),
            )
            | Interrupted::Refused(_)
            | Interrupted::Unconfigured
            | Interrupted::Partition(_)
            | Interrupted::Control(_) => false,
        }
    }
}

impl From<ArchiveError> for Interrupted {
    fn from(error: ArchiveError) -> Self {
        Interrupted::Object(error.into())
    }
}

/// The restore of one partition on this node.
pub struct PartitionRestore {
    pub archive: Arc<Archive>,
    pub spec: PartitionSpec,
    pub source: RestoreSource,
    restored: Mutex<Restored>,
}

impl PartitionRestore {
    pub fn new(archive: Arc<Archive>, spec: PartitionSpec, source: RestoreSource) -> Self {
        PartitionRestore { archive, spec, source, restored: Mutex::default() }
    }

    fn restored(&self) -> MutexGuard<'_, Restored> {
        self.restored.lock().expect("the lock is not poisoned")
    }

    /// The table's restore, while it waits for this partition.
    pub(super) fn pending_in<'a>(&self, state: &'a RegionState) -> Option<&'a Restore> {
        let restore = state.table_by_id(self.spec.table)?.restore.as_ref()?;
        restore.pending.contains(&self.spec.partition).then_some(restore)
    }

    /// Finds the partitions of the source that held its keys, and starts to count the progress from zero.
    pub(super) async fn parts(&self, objects: &Objects) -> Result<Vec<RestorePart>, Interrupted> {
        let found = self.source_parts(objects, &self.spec.range).await?;
        self.parts_among(objects, &found).await
    }

    /// The partitions of the source that held the keys of a range.
    pub(super) async fn source_parts(
        &self,
        objects: &Objects,
        range: &KeyRange,
    ) -> Result<Vec<RestorePart>, Interrupted> {
        let at_ms = self.source.at_ms;
        let (_, lineage) = objects.history(at_ms, range).await?.ok_or(Interrupted::Undescribed)?;
        let mut parts_ms = at_ms;
        rt::planted!(ForgottenParent, parts_ms = u64::MAX);
        Ok(lineage.parts_at(parts_ms))
    }

    /// As [`PartitionRestore::parts`], if the partitions of the source are known.
    pub(super) async fn parts_among(
        &self,
        objects: &Objects,
        source_parts: &[RestorePart],
    ) -> Result<Vec<RestorePart>, Interrupted> {
        let at_ms = self.source.at_ms;
        let range = &self.spec.range;
        let overlapping = source_parts.iter().filter(|part| part.range.overlaps(range));
        let parts = Vec::from_iter(overlapping.filter_map(|part| part.clone().within(range)));
        let mut bytes_total = 0;
        for part in &parts {
            bytes_total += size_at(objects, part, at_ms).await?.base_bytes;
        }
        *self.restored() = Restored { bytes_total, ..Restored::default() };
        Ok(parts)
    }

    pub(super) fn record_restored(&self, items: usize, bytes: u64) {
        let mut restored = self.restored();
        *restored = *restored + Restored { items: items as u64, bytes, bytes_total: 0 };
    }

    /// Reports the partition's progress to the region group if it has changed. The next report replaces a lost one.
    pub(super) async fn report_progress(&self) {
        let table = self.spec.table;
        let partition = self.spec.partition;
        let restored = *self.restored();
        let has_changed =
            self.pending_in(&self.archive.node.control.region_state()).is_some_and(|restore| {
                let is_known = |known: &Restored| known.bytes >= restored.bytes;
                restore.failures.contains_key(&partition)
                    || !restore.progress.get(&partition).is_some_and(is_known)
            });
        if has_changed {
            let command = Command::RestoreProgress { table, partition, restored };
            let _ = self.archive.node.propose_to_region(&command).await;
        }
    }

    pub(super) async fn keep_reporting(&self) -> ! {
        loop {
            rt::sleep(REPORT_INTERVAL).await;
            self.report_progress().await;
        }
    }
}

/// The attempts of a [`PartitionRestore`].
pub(super) struct Attempts {
    pub retries: Retries,
    /// The attempts in a row that failed because of the archive's contents, and the time of the first.
    archive_failures: u32,
    since: rt::Instant,
    reported: Option<ArchiveError>,
}

impl Attempts {
    pub fn new(report: TaskReporter) -> Self {
        let retries = Retries::new(report, BACKOFF_MIN, BACKOFF_MAX);
        Attempts { retries, archive_failures: 0, since: rt::now(), reported: None }
    }

    /// Reports a failure, and waits until the next attempt is due.
    pub async fn back_off(&mut self, restore: &PartitionRestore, error: Interrupted) {
        let archive = &restore.archive;
        let table = restore.spec.table;
        let partition = restore.spec.partition;
        self.archive_failures =
            if error.is_caused_by_archive() { self.archive_failures + 1 } else { 0 };
        self.since = if self.archive_failures > 1 { self.since } else { rt::now() };
        let cause = if self.archive_failures > 0 { "archive" } else { "other" };
        metrics::counter!("meridian_restore_failures_total", "cause" => cause).increment(1);
        if let Interrupted::Object(ObjectError::Archive(error)) = &error
            && self.reported.replace(error.clone()).as_ref() != Some(error)
        {
            archive.report_damage(error).await;
        }
        if self.archive_failures < ARCHIVE_FAILURES_MAX {
            tracing::warn!(partition = partition.0, why = %error, "restoring a partition failed and will be retried");
            return self.retries.wait().await;
        }
        tracing::error!(
            table = table.0,
            partition = partition.0,
            why = %error,
            "a restore lacks objects of the archive and will be retried"
        );
        let timeout = archive.readback_interval() * GIVE_UP_READBACK_INTERVALS;
        if self.since.elapsed() >= timeout {
            let voter = Some(archive.node.id().0);
            let command =
                Command::RestoreFailed { table, partition, why: error.to_string(), voter };
            // A report that is lost is followed by the next.
            let _ = archive.node.propose_to_region(&command).await;
        }
        rt::sleep(timeout / 2).await;
    }
}
