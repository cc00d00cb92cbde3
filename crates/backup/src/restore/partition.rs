//! What both ways to restore a partition share: finding its source, reporting its progress, and retrying.
//!
//! Tested by `cluster_tests/backup/{restore_progress,store_faults}.rs`.

use crate::archive::Archive;
use crate::objects::{ObjectError, Objects};
use crate::restore::reading::size_at;
use meridian_archive::{ArchiveError, Part};
use meridian_control::region::{Command, RegionState, Restore, RestoreSource, Restored};
use meridian_partition::{PartitionError, PartitionSpec};
use meridian_replica::control::control_client::ProposalError;
use meridian_replica::refused::Refused;
use meridian_replica::tasks::attempts::Retries;
use meridian_replica::tasks::task_board::Report;
use meridian_runtime as rt;
use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// Initial and maximum backoff after a failure.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(5);
/// After so many attempts in a row that failed by what is in the archive, nothing but an operator helps.
const GIVE_UP_MIN: u32 = 5;
/// For how many archive read-back intervals a failing restore is retried before it is reported as
/// impossible, since recent objects may still be uploaded again. Two attempts fall within that
/// time.
const GIVE_UP_CHECKS: u32 = 3;
/// Interval between progress reports.
pub(super) const REPORT_INTERVAL: Duration = Duration::from_secs(2);

/// Why restoring stopped for now.
#[derive(Debug, thiserror::Error)]
pub enum Interrupted {
    /// The object store, or what is in it.
    #[error(transparent)]
    Object(#[from] ObjectError),
    #[error(transparent)]
    Refused(#[from] Refused),
    /// The archive says nothing of the table.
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
    /// True when the archive lacks what is needed, or has it damaged.
    fn is_of_archive(&self) -> bool {
        match self {
            // The leader of the source may yet get there.
            Interrupted::Object(ObjectError::Archive(ArchiveError::NotArchived { .. })) => false,
            Interrupted::Object(ObjectError::Archive(_))
            | Interrupted::Undescribed
            | Interrupted::Partition(PartitionError::Chunk(_) | PartitionError::Change(_)) => true,
            Interrupted::Object(
                ObjectError::Store(_) | ObjectError::Silent | ObjectError::Spill(_),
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
    pub node: Arc<Archive>,
    pub spec: PartitionSpec,
    pub source: RestoreSource,
    restored: Mutex<Restored>,
}

impl PartitionRestore {
    pub fn new(node: Arc<Archive>, spec: PartitionSpec, source: RestoreSource) -> Self {
        PartitionRestore { node, spec, source, restored: Mutex::default() }
    }

    fn restored(&self) -> MutexGuard<'_, Restored> {
        self.restored.lock().expect("no holder panics")
    }

    /// The table's restore, while it waits for this partition.
    pub(super) fn pending_in<'a>(&self, state: &'a RegionState) -> Option<&'a Restore> {
        let restore = state.table_by_id(self.spec.table)?.restore.as_ref()?;
        restore.pending.contains(&self.spec.partition).then_some(restore)
    }

    /// Finds the partitions of the source that held its keys, and starts to count the progress from zero.
    pub(super) async fn parts(&self, objects: &Objects) -> Result<Vec<Part>, Interrupted> {
        let (at_ms, range) = (self.source.at_ms, &self.spec.range);
        let (_, lineage) = objects.history(at_ms, range).await?.ok_or(Interrupted::Undescribed)?;
        let parts_ms = if rt::is_planted(rt::Planted::ForgottenParent) { u64::MAX } else { at_ms };
        let parts = lineage.parts_at(parts_ms).into_iter().filter_map(|part| part.within(range));
        let (parts, mut bytes_total) = (Vec::from_iter(parts), 0);
        for part in &parts {
            bytes_total += size_at(objects, part, at_ms).await?.base_bytes;
        }
        *self.restored() = Restored { bytes_total, ..Restored::default() };
        Ok(parts)
    }

    pub(super) fn count(&self, items: usize, bytes: u64) {
        let mut restored = self.restored();
        *restored = *restored + Restored { items: items as u64, bytes, bytes_total: 0 };
    }

    /// Tells the region group how far the partition is, unless it knows. A report that is lost is followed by the next.
    pub(super) async fn report_progress(&self) {
        let (table, partition, restored) = (self.spec.table, self.spec.partition, *self.restored());
        let is_news = self.pending_in(&self.node.control.region_state()).is_some_and(|restore| {
            let is_known = |known: &Restored| {
                *known == restored || restore.is_bulk && known.bytes >= restored.bytes
            };
            restore.failures.contains_key(&partition)
                || !restore.progress.get(&partition).is_some_and(is_known)
        });
        if is_news {
            let command = Command::RestoreProgress { table, partition, restored };
            let _ = self.node.propose_to_region(&command).await;
        }
    }

    pub(super) async fn keep_reporting(&self) -> Infallible {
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
    hopeless: u32,
    since: rt::Instant,
    reported: Option<ArchiveError>,
}

impl Attempts {
    pub fn new(report: Report) -> Self {
        let retries = Retries::new(report, BACKOFF_MIN, BACKOFF_MAX);
        Attempts { retries, hopeless: 0, since: rt::now(), reported: None }
    }

    /// Reports a failure, and waits until the next attempt is due.
    pub async fn back_off(&mut self, restore: &PartitionRestore, why: Interrupted) {
        let (node, table, partition) = (&restore.node, restore.spec.table, restore.spec.partition);
        self.hopeless = if why.is_of_archive() { self.hopeless + 1 } else { 0 };
        self.since = if self.hopeless > 1 { self.since } else { rt::now() };
        let cause = if self.hopeless > 0 { "archive" } else { "other" };
        metrics::counter!("meridian_restore_failures_total", "cause" => cause).increment(1);
        if let Interrupted::Object(ObjectError::Archive(error)) = &why
            && self.reported.replace(error.clone()).as_ref() != Some(error)
        {
            node.report_damage(error).await;
        }
        if self.hopeless < GIVE_UP_MIN {
            tracing::warn!(partition = partition.0, %why, "restoring a partition failed and will be retried");
            return self.retries.wait().await;
        }
        tracing::error!(
            table = table.0,
            partition = partition.0,
            %why,
            "a restore lacks objects of the archive and will be retried"
        );
        let timeout = node.check_every() * GIVE_UP_CHECKS;
        if self.since.elapsed() >= timeout {
            let is_bulk =
                restore.pending_in(&node.control.region_state()).is_some_and(|it| it.is_bulk);
            let voter = is_bulk.then_some(node.id().0);
            let command = Command::RestoreFailed { table, partition, why: why.to_string(), voter };
            // A report that is lost is followed by the next.
            let _ = node.propose_to_region(&command).await;
        }
        rt::sleep(timeout / 2).await;
    }
}
