//! Short reads of a replica's change log, which need no leadership.

use crate::partitions::hosting::HostedPartition;
use meridian_base::Position;
use meridian_partition::{ChangeLogGap, PartitionError};
use meridian_partition::{ChangesPage, ReadLimits, read_changes};

#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error(transparent)]
    Gap(#[from] ChangeLogGap),
    #[error(transparent)]
    Partition(#[from] PartitionError),
}

impl HostedPartition {
    /// The changes that directly follow a consumer's cursor; none if it has read them all.
    pub fn read_after(
        &self,
        cursor: Position,
        limits: ReadLimits,
    ) -> Result<ChangesPage, ReadError> {
        let mut records =
            read_changes(self.engine.as_ref(), self.spec.partition, cursor, limits)?.records;
        // The header is needed only to explain an empty page, and reading it waits for the replica's lock.
        let trimmed = if records.is_empty() { self.replica.header().trimmed } else { cursor };
        ChangeLogGap::check(&mut records, cursor, trimmed)?;
        Ok(ChangesPage { upto: records.last().map_or(cursor, |last| last.position), records })
    }

    /// The oldest changes that the log still has after a position.
    pub fn local_changes(
        &self,
        after: Position,
        limits: ReadLimits,
    ) -> Result<ChangesPage, PartitionError> {
        let engine = self.engine.as_ref();
        let partition = self.spec.partition;
        read_changes(engine, partition, after, limits)
    }

    /// The last change after `low` and up to `high` that was committed before a time; `low` if there is none.
    /// Commit times grow with positions.
    pub fn last_change_before(
        &self,
        Position(mut low): Position,
        Position(mut high): Position,
        before_ms: u64,
    ) -> Result<Position, PartitionError> {
        // The oldest change comes first, because usually not even that is old enough.
        let mut probe = low + 1;
        while low < high {
            let page =
                self.local_changes(Position(probe - 1), ReadLimits { records: 1, bytes: 0 })?;
            if page.records.first().is_some_and(|record| record.commit_ms < before_ms) {
                low = probe;
            } else {
                high = probe - 1;
            }
            probe = low + (high - low).div_ceil(2);
        }
        Ok(Position(low))
    }
}
