//! Short reads of a replica's change log, which need no leadership.

use crate::partitions::hosting::HostedPartition;
use meridian_base::Position;
use meridian_partition::{ChangesPage, ReadLimits, read_changes};

impl HostedPartition {
    pub fn local_changes(
        &self,
        after: Position,
        limits: ReadLimits,
    ) -> Result<ChangesPage, String> {
        let (engine, partition) = (self.engine.as_ref(), self.spec.partition);
        read_changes(engine, partition, after, limits).map_err(|e| e.to_string())
    }

    /// The last change after `low` and up to `high` that was committed before a time; `low` if there is none.
    /// Commit times grow with positions.
    pub fn last_change_before(
        &self,
        Position(mut low): Position,
        Position(mut high): Position,
        before_ms: u64,
    ) -> Result<Position, String> {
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
