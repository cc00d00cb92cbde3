//! The rules for data that only old releases wrote.
//!
//! Release 0.5.0 dropped the positions of an index partition's former sources, with
//! [`Note::RemoveSources`](crate::Note::RemoveSources). Its logs and marks still contain the result.
//!
//! Tested by `indexes/index_batch/tests.rs`.

use crate::header::Marks;
use meridian_base::PartitionId;

impl Marks {
    /// Whether a source has no position in the marks, and is not above one whose position was dropped.
    pub(crate) fn is_removed_source(&self, source: PartitionId) -> bool {
        let covers =
            |last: &PartitionId| last.assigned_by() == source.assigned_by() && source <= *last;
        !self.source_positions.contains_key(&source) && self.removed_sources.iter().any(covers)
    }

    pub(crate) fn remove_sources(
        &mut self,
        removed: Vec<PartitionId>,
        remaining: Vec<PartitionId>,
    ) {
        for source in remaining {
            // `remaining` may come from a stale catalog, and so list a source that was already removed.
            if !self.is_removed_source(source) {
                self.source_positions.entry(source).or_default();
            }
        }
        for source in removed {
            self.source_positions.remove(&source);
            if !self.is_removed_source(source) {
                self.removed_sources.retain(|last| last.assigned_by() != source.assigned_by());
                self.removed_sources.insert(source);
            }
        }
    }
}
