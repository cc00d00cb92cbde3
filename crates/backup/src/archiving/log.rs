//! Writes a partition's change log to an archive, as segments and a record of how far they reach.

use crate::objects::{ObjectError, Objects};
use meridian_archive::{ArchivedChange, LogSegment, ObjectName, Watermark};
use meridian_base::Position;
use meridian_partition::ChangeLogGap;
use meridian_partition::{ChangeRecord, PartitionError, ReadLimits};
use meridian_replica::control::control_client::ProposalError;
use meridian_replica::partitions::change_reads::ReadError;
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_replica::refused::Refused;
use meridian_runtime as rt;
use std::sync::Arc;

/// The size limits of a segment.
const SEGMENT: ReadLimits = ReadLimits { records: 16_384, bytes: 4 * 1024 * 1024 };

/// An error that interrupts an archiving attempt.
#[derive(Debug, thiserror::Error)]
pub enum Interrupted {
    #[error(transparent)]
    Object(#[from] ObjectError),
    /// The partition group refused a request, for example because another replica is the leader.
    #[error(transparent)]
    Refused(#[from] Refused),
    #[error(transparent)]
    Partition(#[from] PartitionError),
    /// The storage engine cannot open a view.
    #[error(transparent)]
    Storage(#[from] meridian_storage::StorageError),
    #[error("the region group: {0}")]
    Control(ProposalError),
    #[error("the partition was split, and its items belong to its children")]
    Sealed,
    #[error(
        "a backup needs {0}, which has other items than its partition; the next write allows a new base backup"
    )]
    Pinned(String),
    #[error("the archive has changes that the partition has lost")]
    Diverged,
    #[error(
        "the partition has lost archived changes; archiving resumes when its change log, now at {position}, has \
         passed {end}. See docs/operations/damaged-data.md"
    )]
    RolledBack { position: Position, end: Position },
    /// The change log no longer has changes that are not archived.
    #[error(transparent)]
    Gap(ChangeLogGap),
}

/// An uploaded segment.
pub struct UploadedSegment {
    pub name: ObjectName,
    /// The position of its last change.
    pub last: Position,
    /// How many bytes it has in the store.
    pub bytes: u64,
}

/// Uploads the change log of one partition.
pub struct LogWriter {
    pub hosted: Arc<HostedPartition>,
    pub objects: Arc<Objects>,
}

impl LogWriter {
    /// Stores the next changes after a position.
    pub async fn put_segment(&self, after: Position) -> Result<UploadedSegment, Interrupted> {
        let segment = self.changes(after, SEGMENT.records).await?;
        let LogSegment { partition, first, last, .. } = segment;
        let name = ObjectName::Log { partition, first, last };
        let plain = segment.encode();
        // The upload may wait behind those of all other partitions.
        drop(segment);
        let bytes = self.objects.put(&name, plain).await?;
        metrics::counter!("meridian_archive_bytes_total").increment(bytes);
        Ok(UploadedSegment { name, last, bytes })
    }

    /// Reads up to `records_max` changes after a position, within the limits of a segment. Fails with `Gap` if the
    /// change log lacks the first of them.
    pub async fn changes(
        &self,
        after: Position,
        records_max: usize,
    ) -> Result<LogSegment, Interrupted> {
        let hosted = Arc::clone(&self.hosted);
        let partition = self.hosted.spec.partition;
        let limits = ReadLimits { records: records_max.min(SEGMENT.records), ..SEGMENT };
        let page = match rt::blocking(move || hosted.read_after(after, limits)).await {
            Ok(page) if page.records.is_empty() => {
                Err(Interrupted::Gap(ChangeLogGap { after, first: Position(u64::MAX) }))
            }
            Ok(page) => Ok(page),
            Err(ReadError::Gap(gap)) => Err(Interrupted::Gap(gap)),
            Err(ReadError::Partition(error)) => Err(error.into()),
        }?;
        let last = page.upto;
        let changes = page.records.into_iter().map(to_archived).collect();
        Ok(LogSegment { partition, first: after.next(), last, changes })
    }

    /// Records that all changes up to a position are stored, and that nothing more was, or will be, committed at or
    /// before a time.
    pub async fn put_watermark(
        &self,
        position: Position,
        commit_ms: u64,
    ) -> Result<(), Interrupted> {
        let partition = self.hosted.spec.partition;
        let watermark = Watermark { partition, position, commit_ms };
        self.objects.put(&ObjectName::Watermark { partition }, watermark.encode()).await?;
        Ok(())
    }
}

fn to_archived(record: ChangeRecord) -> ArchivedChange {
    ArchivedChange {
        position: record.position,
        commit_ms: record.effective_ms(),
        key: record.key,
        image: record.new,
        version: record.version,
        cause: record.cause,
    }
}
