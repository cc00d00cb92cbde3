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
use crate::split::SealMutation;
use crate::split::boundary::Boundary;
use crate::split::counts::Counts;
use meridian_base::{PartitionId, Position, Sequence};

/// Writes that a preparation records before it gives up.
const RECORDED_MAX: usize = 1_000_000;

#[derive(Default)]
pub(super) struct Splitting {
    /// The writes since the preparation, which the view that the boundary was counted in may lack.
    recorded: Option<Vec<Recorded>>,
    /// The sequence of the seal, until it is applied.
    sealing: Option<Sequence>,
}

struct Recorded {
    position: Position,
    key: Vec<u8>,
    before: Counts,
    after: Counts,
}

impl Splitting {
    pub(super) fn applied(&mut self, upto: Sequence) {
        self.sealing.take_if(|sequence| *sequence <= upto);
    }
}

impl Evaluator {
    /// Begins to record writes. A boundary must come from a view that is opened after everything that is
    /// pending now has been applied.
    pub fn prepare_split(&mut self) {
        self.splitting.recorded = Some(Vec::new());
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
            && self.parked.is_empty()
            && self.marks.freeze.is_none()
            && self.marks.seal.is_none()
            && !self.marks.is_being_copied()
            && self.spec.range.split_at(&boundary.key).is_some();
        let recorded = self.splitting.recorded.take_if(|_| is_possible)?;
        let Boundary { key, left, position } = boundary;
        let missed = recorded.iter().filter(|one| one.position > position && one.key < key);
        let left = missed.fold(left, |left, one| left.plus(one.after).minus(one.before));
        let last = self.last;
        self.marks.seal_with(Seal { key: key.clone(), children, last, commit_ms: self.commit_ms });
        let sequence =
            self.push(Mutation::Seal(Box::new(SealMutation { key, children, last, left })), 128);
        self.splitting.sealing = Some(sequence);
        Some(sequence)
    }

    pub(super) fn record_for_split(&mut self, item: &ItemMutation) {
        self.splitting.recorded.take_if(|recorded| recorded.len() >= RECORDED_MAX);
        if let Some(recorded) = &mut self.splitting.recorded {
            let (before, after) = Counts::around(&self.spec, item);
            recorded.push(Recorded {
                position: self.position,
                key: item.key.clone(),
                before,
                after,
            });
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
