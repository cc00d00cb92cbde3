//! The positions up to which an index partition has applied the changes of its sources, the partitions of its table.
//!
//! Each position has its own engine key, so the cost of a batch does not depend on the number of sources. Positions
//! that are in the marks, as in a new child, move to their keys with the next batch.
//!
//! # Invariants
//!
//! - Until the seal, the positions are either all in the marks or all under their own keys.
//! - No position is dropped. Partitions never merge, so a table has fewer former partitions than current ones.
//!
//! Tested by `indexes/index_batch/tests.rs`.

use super::Evaluator;
use crate::command::{Mutation, Note};
use crate::record::decode_source_position;
use crate::{PartitionError, layout};
use meridian_base::codec::DecodeError;
use meridian_base::{PartitionId, Position, Sequence};
use meridian_storage::Control;
use std::collections::BTreeMap;

#[derive(Default)]
pub(super) struct Sources {
    /// The positions that have their own keys, including those that are not applied yet.
    keyed: BTreeMap<PartitionId, Position>,
    /// The sources with a position that [`Evaluator::has_only_sources_among`] has not found in any list yet.
    unchecked: Vec<PartitionId>,
}

impl Evaluator {
    pub(super) fn load_sources(&self) -> Result<Sources, PartitionError> {
        let mut keyed = BTreeMap::new();
        let mut outcome = Ok(());
        self.engine.scan(layout::source_positions(self.spec.partition), &mut |key, value| {
            outcome = decode_source_position(value).and_then(|position| {
                let source = layout::source_of(key).ok_or(DecodeError::Unknown("source"))?;
                keyed.insert(source, position);
                Ok(())
            });
            if outcome.is_ok() { Control::Continue(()) } else { Control::Break(()) }
        })?;
        outcome.map_err(PartitionError::corrupt("source position"))?;
        let unchecked = keyed.keys().chain(self.marks.source_positions.keys()).copied().collect();
        Ok(Sources { keyed, unchecked })
    }

    pub(crate) fn source_position(&self, source: PartitionId) -> Option<Position> {
        self.sources.keyed.get(&source).or(self.marks.source_positions.get(&source)).copied()
    }

    /// Whether every source with a position is among the partitions from which the index is backfilled. That list does
    /// not change, so each source is looked up only once.
    pub(crate) fn has_only_sources_among(&mut self, partitions: &[PartitionId]) -> bool {
        self.sources.unchecked.retain(|source| !partitions.contains(source));
        self.sources.unchecked.is_empty()
    }

    pub(crate) fn advance_source(&mut self, source: PartitionId, position: Position) -> Sequence {
        let previous = self.source_position(source);
        debug_assert!(previous < Some(position), "the position of a source did not advance");
        if previous.is_none() {
            self.sources.unchecked.push(source);
        }
        for (source, position) in std::mem::take(&mut self.marks.source_positions) {
            self.push_source_position(source, position);
        }
        self.push_source_position(source, position)
    }

    fn push_source_position(&mut self, source: PartitionId, position: Position) -> Sequence {
        self.sources.keyed.insert(source, position);
        self.push(Mutation::SourcePosition { source, position }, 0)
    }

    /// Copies the positions to the marks, from which the children of a split inherit them.
    pub(super) fn copy_source_positions_to_marks(&mut self) {
        for (source, position) in std::mem::take(&mut self.sources.keyed) {
            self.push_note(Note::Indexed { source, position });
        }
    }
}
