//! Seals a partition, and refuses requests for the keys that it gave to its children.
//!
//! # Invariants
//!
//! - A seal needs a preparation of the same incarnation. Once a leader has cancelled the preparation, or another
//!   incarnation has begun, a partition that is not sealed can therefore never be sealed for that split.
//! - A sealed partition holds no intent, parked change, freeze or unfinished copy.
//!
//! Tested by `split/tests.rs`.

use super::{Evaluated, Evaluator};
use crate::command::{ItemMutation, Mutation};
use crate::header::Seal;
use crate::layout::PartitionSpec;
use crate::split::SealMutation;
use crate::split::boundary::Boundary;
use crate::split::counts::Counts;
use meridian_base::{PartitionId, Position, Sequence};

#[derive(Default)]
pub(super) struct SplitState {
    /// The writes since the split was prepared. The view from which the boundary was computed may lack them.
    recorded: Option<Vec<RecordedWrite>>,
    /// The memory that further records may use. A preparation that needs more is cancelled.
    budget_bytes: usize,
    /// The sequence of the seal, until it is applied.
    sealing: Option<Sequence>,
}

struct RecordedWrite {
    position: Position,
    key: Vec<u8>,
    /// The item's size before and after the write.
    sizes: [Option<u32>; 2],
    /// Replaces the sizes if the table has local indexes.
    counts: Option<Box<[Counts; 2]>>,
}

impl RecordedWrite {
    fn memory_bytes(&self) -> usize {
        // The size is doubled, because the vector of records may be half empty.
        2 * size_of::<RecordedWrite>()
            + self.key.len()
            + self.counts.as_deref().map_or(0, size_of_val)
    }

    fn apply_to(&self, total: Counts, spec: &PartitionSpec) -> Counts {
        let of_size = |bytes: u32| Counts::of_item(spec, &self.key, bytes.into(), None);
        let by_size = || self.sizes.map(|size| size.map(of_size).unwrap_or_default());
        let [before, after] = self.counts.as_deref().copied().unwrap_or_else(by_size);
        total.plus(after).minus(before)
    }
}

impl SplitState {
    pub(super) fn record_applied(&mut self, upto: Sequence) {
        self.sealing.take_if(|sequence| *sequence <= upto);
    }
}

impl Evaluator {
    /// Begins to record writes. A boundary must come from a view that is opened after all currently pending batches
    /// have been applied.
    pub fn prepare_split(&mut self, memory_bytes_max: usize) {
        self.split_state.recorded = Some(Vec::new());
        self.split_state.budget_bytes = memory_bytes_max;
    }

    pub fn cancel_split(&mut self) {
        self.split_state.recorded = None;
        self.transactions.refused_until_ms = 0;
    }

    /// Seals the partition. Returns `None` if the split is not prepared or not yet possible.
    pub fn seal_for_split(
        &mut self,
        boundary: Boundary,
        children: [PartitionId; 2],
    ) -> Option<Sequence> {
        let is_possible = self.transactions.has_no_intents()
            && !self.transactions.is_closed
            && self.parked.is_empty()
            && self.marks.freeze.is_none()
            && self.marks.seal.is_none()
            && !self.marks.is_being_copied()
            && self.spec.range.split_at(&boundary.key).is_some();
        if !is_possible {
            return None;
        }
        let recorded = self.split_state.recorded.take()?;
        let Boundary { key, left, position } = boundary;
        let missed = recorded.iter().filter(|write| write.position > position && write.key < key);
        let left = missed.fold(left, |left, write| write.apply_to(left, &self.spec));
        let last = self.last;
        self.copy_source_positions_to_marks();
        self.marks.seal_with(Seal { key: key.clone(), children, last, commit_ms: self.commit_ms });
        let sequence =
            self.push(Mutation::Seal(Box::new(SealMutation { key, children, last, left })), 128);
        self.split_state.sealing = Some(sequence);
        Some(sequence)
    }

    pub(super) fn record_for_split(&mut self, item: &ItemMutation) {
        let SplitState { recorded: Some(recorded), budget_bytes, .. } = &mut self.split_state
        else {
            return;
        };
        let (before, after) = Counts::before_and_after(&self.spec, item);
        if before == after {
            return;
        }
        let sizes = [item.old_bytes, item.image.as_ref().map(|_| item.bytes)];
        let record = RecordedWrite {
            position: self.position,
            key: item.key.clone(),
            sizes: sizes.map(|size| size.map(|bytes| u32::try_from(bytes).unwrap_or(u32::MAX))),
            counts: (!self.spec.local.is_empty()).then(|| Box::new([before, after])),
        };
        match budget_bytes.checked_sub(record.memory_bytes()) {
            Some(left) => {
                *budget_bytes = left;
                recorded.push(record);
            }
            None => self.split_state.recorded = None,
        }
    }

    /// The refusal for a key that this partition does not serve. `WrongPartition` proves that the seal is committed.
    pub(crate) fn refusal_for_key<T>(&self, key: &[u8]) -> Option<Evaluated<T>> {
        if self.split_state.sealing.is_some() {
            return Some(Evaluated::Busy);
        }
        if self.marks.seal.is_some() || !self.spec.range.contains(key) {
            return Some(Evaluated::WrongPartition);
        }
        None
    }
}
