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
pub(super) struct Splitting {
    /// The writes since the preparation, which the view that the boundary was counted in may lack.
    recorded: Option<Vec<Recorded>>,
    /// The memory that further records may take. A preparation that needs more is given up.
    room_bytes: usize,
    /// The sequence of the seal, until it is applied.
    sealing: Option<Sequence>,
}

struct Recorded {
    position: Position,
    key: Vec<u8>,
    /// The item's size before and after the write.
    sizes: [Option<u32>; 2],
    /// Replaces the sizes if the table has local indexes.
    counts: Option<Box<[Counts; 2]>>,
}

impl Recorded {
    fn memory_bytes(&self) -> usize {
        // The vector that holds it may be half empty.
        2 * size_of::<Recorded>() + self.key.len() + self.counts.as_deref().map_or(0, size_of_val)
    }

    fn apply_to(&self, total: Counts, spec: &PartitionSpec) -> Counts {
        let of_size = |bytes: u32| Counts::of_item(spec, &self.key, bytes.into(), None);
        let by_size = || self.sizes.map(|size| size.map(of_size).unwrap_or_default());
        let [before, after] = self.counts.as_deref().copied().unwrap_or_else(by_size);
        total.plus(after).minus(before)
    }
}

impl Splitting {
    pub(super) fn applied(&mut self, upto: Sequence) {
        self.sealing.take_if(|sequence| *sequence <= upto);
    }
}

impl Evaluator {
    /// Begins to record writes. A boundary must come from a view that is opened after everything that is
    /// pending now has been applied.
    pub fn prepare_split(&mut self, memory_bytes_max: usize) {
        (self.splitting.recorded, self.splitting.room_bytes) = (Some(Vec::new()), memory_bytes_max);
    }

    pub fn cancel_split(&mut self) {
        self.splitting.recorded = None;
        self.transactions.refused_until_ms = 0;
    }

    /// Seals the partition; none if that is not prepared, or is not possible yet.
    pub fn seal_for_split(
        &mut self,
        boundary: Boundary,
        children: [PartitionId; 2],
    ) -> Option<Sequence> {
        let is_possible = self.transactions.is_quiet()
            && !self.transactions.is_closed
            && self.parked.is_empty()
            && self.marks.freeze.is_none()
            && self.marks.seal.is_none()
            && !self.marks.is_being_copied()
            && self.spec.range.split_at(&boundary.key).is_some();
        let recorded = self.splitting.recorded.take_if(|_| is_possible)?;
        let Boundary { key, left, position } = boundary;
        let missed = recorded.iter().filter(|one| one.position > position && one.key < key);
        let left = missed.fold(left, |left, one| one.apply_to(left, &self.spec));
        let last = self.last;
        self.marks.seal_with(Seal { key: key.clone(), children, last, commit_ms: self.commit_ms });
        let sequence =
            self.push(Mutation::Seal(Box::new(SealMutation { key, children, last, left })), 128);
        self.splitting.sealing = Some(sequence);
        Some(sequence)
    }

    pub(super) fn record_for_split(&mut self, item: &ItemMutation) {
        let Splitting { recorded: Some(recorded), room_bytes, .. } = &mut self.splitting else {
            return;
        };
        let (before, after) = Counts::around(&self.spec, item);
        if before == after {
            return;
        }
        let sizes = [item.old_bytes, item.image.as_ref().map(|_| item.bytes)];
        let record = Recorded {
            position: self.position,
            key: item.key.clone(),
            sizes: sizes.map(|size| size.map(|bytes| u32::try_from(bytes).unwrap_or(u32::MAX))),
            counts: (!self.spec.local.is_empty()).then(|| Box::new([before, after])),
        };
        match room_bytes.checked_sub(record.memory_bytes()) {
            Some(left) => {
                *room_bytes = left;
                recorded.push(record);
            }
            None => self.splitting.recorded = None,
        }
    }

    /// The refusal for a key that this partition does not serve. `Elsewhere` proves that the seal is committed.
    pub(crate) fn foreign<T>(&self, key: &[u8]) -> Option<Evaluated<T>> {
        if self.splitting.sealing.is_some() {
            return Some(Evaluated::Busy);
        }
        (self.marks.seal.is_some() || !self.spec.range.contains(key))
            .then_some(Evaluated::Elsewhere)
    }
}
