//! Evaluates a client's write.
//!
//! # Invariants
//!
//! - A failed condition, a rejected request and a write that changes nothing store nothing.
//! - A probe is refused whenever every write would be, and is otherwise answered by a commit.
//! - In a multi-region table, a put or update is stored even if it changes nothing. Its version
//!   must beat an older concurrent write from another region, which would otherwise silently undo
//!   what was acknowledged here. A delete of a missing item is stored only if it has a token
//!   record.
//!
//! Tested by `evaluator/tests.rs` and `evaluator/tests/model.rs`.

use super::expiry::ExpiryMove;
use super::{Evaluated, Evaluator};
use crate::PartitionError;
use crate::command::ItemMutation;
use crate::indexes::index;
use crate::record::{Image, ItemState, item_of};
use crate::request::{Action, Done, Refusal, Write, WriteOutcome};
use meridian_base::limits::ITEM_BYTES_MAX;
use meridian_base::{Cause, Sequence};
use meridian_expression::{ExpressionError, UpdateError};
use meridian_model::{Item, Key, SecondaryIndex, encode_item, item_bytes};

/// The item after a write.
struct After {
    image: Image,
    bytes: usize,
    /// The item itself, where it is at hand and asked for.
    item: Option<Item>,
}

/// The item before a write.
struct Before {
    state: Option<ItemState>,
    since: Option<Sequence>,
    item: Option<Item>,
    bytes: usize,
}

/// What a write would do to an item.
pub(super) struct Evaluation {
    state: Option<ItemState>,
    since: Option<Sequence>,
    after: Option<(Image, usize)>,
    nothing: bool,
    expiry: ExpiryMove,
    /// What it is answered with.
    pub(super) done: Done,
}

impl Evaluation {
    /// The same, but written even if it changes nothing.
    pub(super) fn forced(self) -> Self {
        Evaluation { nothing: false, ..self }
    }

    /// The item or tombstone before the write.
    pub(super) fn stored(&self) -> Option<&ItemState> {
        self.state.as_ref()
    }

    /// The item after it: its image and its size; none when there is none.
    pub(super) fn becomes(&self) -> Option<(Image, u64)> {
        self.after.as_ref().map(|(image, bytes)| (image.clone(), *bytes as u64))
    }
}

impl Evaluator {
    /// Evaluates a write against all that was decided before it.
    pub fn write(
        &mut self,
        write: &Write,
        now_ms: u64,
    ) -> Result<Evaluated<WriteOutcome>, PartitionError> {
        let key = write.key.encode().into_bytes();
        if let Some(refusal) = self.foreign(&key) {
            return Ok(refusal);
        }
        if let Some(freeze) = self.marks.freeze {
            return Ok(Evaluated::Held(freeze));
        }
        if self.is_over_limit(now_ms) {
            return Ok(Evaluated::OverLimit);
        }
        if matches!(write.action, Action::Probe) {
            let outcome = WriteOutcome::Done(Done::default());
            return Ok(Evaluated::Write { outcome, sequence: self.log_commit_time() });
        }
        if self.transactions.holds(&key) {
            let outcome = WriteOutcome::Conflict;
            return Ok(Evaluated::Answer { outcome, after: self.pending() });
        }
        let evaluation = match self.evaluated(write, &key)? {
            Ok(evaluation) => evaluation,
            Err((outcome, after)) => return Ok(Evaluated::Answer { outcome, after }),
        };
        let after = evaluation.since;
        let (done, sequence) = self.carry_out(key, evaluation, now_ms);
        let outcome = WriteOutcome::Done(done);
        Ok(match sequence {
            Some(sequence) => Evaluated::Write { outcome, sequence },
            None => Evaluated::Answer { outcome, after },
        })
    }

    /// What a write would do; or what it is refused with.
    pub(super) fn evaluate(
        &self,
        write: &Write,
        key: &[u8],
    ) -> Result<Result<Evaluation, WriteOutcome>, PartitionError> {
        Ok(self.evaluated(write, key)?.map_err(|(outcome, _)| outcome))
    }

    fn evaluated(
        &self,
        write: &Write,
        key: &[u8],
    ) -> Result<Result<Evaluation, (WriteOutcome, Option<Sequence>)>, PartitionError> {
        let before = self.before(write, key)?;
        if let Some(outcome) = refused_by_condition(write, &before) {
            return Ok(Err((outcome, before.since)));
        }
        Ok(match self.after(write, &before) {
            Ok(after) => Ok(self.evaluation(write, key, before, after)),
            Err(refusal) => Err((WriteOutcome::Refused(refusal), before.since)),
        })
    }

    fn before(&self, write: &Write, key: &[u8]) -> Result<Before, PartitionError> {
        let (state, since) = self.current(key)?;
        let image = state.as_ref().and_then(|state| state.image.as_ref());
        // A plain put or delete need not know what it replaces.
        let wanted = match &write.action {
            Action::Update(_) | Action::UpdateExisting(_) | Action::Replace(_) => true,
            Action::Put(_) | Action::Delete | Action::Check | Action::Probe => {
                write.condition.is_some() || write.returns.old || self.needs_items()
            }
        };
        let item = match image {
            Some(image) if wanted => Some(item_of(image).map_err(PartitionError::corrupt("item"))?),
            Some(_) | None => None,
        };
        let bytes = state.as_ref().map_or(0, |state| size(state.bytes));
        Ok(Before { state, since, item, bytes })
    }

    /// The item after the write; none when the write deletes it.
    fn after(&self, write: &Write, before: &Before) -> Result<Option<After>, Refusal> {
        match &write.action {
            Action::Delete => Ok(None),
            Action::Check | Action::Probe => Ok(before.state.as_ref().and_then(|state| {
                let image = state.image.clone()?;
                Some(After { image, bytes: before.bytes, item: before.item.clone() })
            })),
            Action::Put(_) | Action::Replace(_) => {
                let Some(item) = write.action.item() else { return Ok(None) };
                let bytes = item_bytes(item);
                if self.is_too_large(&write.key, item, bytes) {
                    return Err(Refusal::ItemTooLarge);
                }
                let kept = self.keeps_item(write).then(|| item.clone());
                Ok(Some(After { image: image_of(item, bytes), bytes, item: kept }))
            }
            Action::UpdateExisting(_) if before.item.is_none() => Ok(None),
            Action::Update(update) | Action::UpdateExisting(update) => {
                let updated = match &before.item {
                    Some(item) => update.apply(item),
                    None => update.create(&write.key.to_item(&self.spec.schema)),
                };
                let refusal = |error| match error {
                    ExpressionError::Update(UpdateError::OperandType) => Refusal::OperandType,
                    ExpressionError::Update(UpdateError::TooLarge) => Refusal::UpdatedItemTooLarge,
                    other => Refusal::Expression(other.to_string()),
                };
                let updated = updated.map_err(refusal)?.item;
                if let Some(name) = self.changed_key(&write.key, &updated) {
                    return Err(Refusal::KeyUpdated(name));
                }
                index::check(self.indexes(), &updated)?;
                let bytes = item_bytes(&updated);
                if self.is_too_large(&write.key, &updated, bytes) {
                    return Err(Refusal::UpdatedItemTooLarge);
                }
                let image = image_of(&updated, bytes);
                Ok(Some(After { image, bytes, item: self.keeps_item(write).then_some(updated) }))
            }
        }
    }

    /// Whether an item is over the limit, alone or with its entries in the local indexes.
    fn is_too_large(&self, key: &Key, item: &Item, bytes: usize) -> bool {
        let local = self.spec.local.iter().map(|index| index as &dyn SecondaryIndex);
        let with_entries = || {
            let key = key.encode().into_bytes();
            index::are_too_large(&self.spec.schema, local, &key, (item, bytes))
        };
        bytes > ITEM_BYTES_MAX || (!self.spec.local.is_empty() && with_entries())
    }

    /// Whether the item after the write is needed beside its image.
    fn keeps_item(&self, write: &Write) -> bool {
        write.returns.new || self.needs_items()
    }

    /// The key attribute that an update changed, if it did.
    fn changed_key(&self, key: &Key, updated: &Item) -> Option<String> {
        let wanted = key.to_item(&self.spec.schema);
        wanted.into_iter().find(|(name, value)| updated.get(name) != Some(value)).map(|(n, _)| n)
    }

    fn evaluation(
        &self,
        write: &Write,
        key: &[u8],
        before: Before,
        after: Option<After>,
    ) -> Evaluation {
        let old_image = before.state.as_ref().and_then(|state| state.image.as_ref());
        let unchanged = old_image == after.as_ref().map(|after| &after.image);
        let nothing = unchanged && (after.is_none() || !self.marks.is_global());
        let new = after.as_ref().and_then(|after| after.item.as_ref());
        let old = before.item.as_ref();
        let cost = |index: &dyn SecondaryIndex| {
            index::write_cost(&self.spec.schema, index, &self.vectors, key, [old, new])
        };
        let local_units = self.spec.local.iter().map(|index| cost(index)).collect();
        let global_units = self.global.iter().map(|(id, index)| (*id, cost(index))).collect();
        let expiry = self.expiry_move(old, new);
        let capacity_bytes = |item: Option<&Item>, bytes| {
            item.map_or(bytes, |it| self.vectors.capacity_bytes(it, bytes))
        };
        let old_bytes = capacity_bytes(old, before.bytes);
        let new_bytes = capacity_bytes(new, after.as_ref().map_or(0, |after| after.bytes));
        let (after, new) = match after {
            Some(after) => (Some((after.image, after.bytes)), after.item),
            None => (None, None),
        };
        let done = Done {
            local_units,
            global_units,
            old: if write.returns.old { before.item } else { None },
            old_bytes,
            new_bytes,
            new: new.filter(|_| write.returns.new),
        };
        let Before { state, since, .. } = before;
        Evaluation { state, since, after, nothing, expiry, done }
    }

    /// Decides what was evaluated; none when it changes nothing.
    pub(super) fn carry_out(
        &mut self,
        key: Vec<u8>,
        evaluation: Evaluation,
        now_ms: u64,
    ) -> (Done, Option<Sequence>) {
        let Evaluation { state, after, nothing, expiry, done, .. } = evaluation;
        if nothing {
            return (done, None);
        }
        self.move_expiry(&key, expiry);
        let version = self.stamp(state.as_ref(), now_ms);
        let base = state.as_ref().map(ItemState::seen).unwrap_or_default();
        let may_have_tombstone = state.as_ref().is_some_and(ItemState::is_tombstone);
        let had = state.filter(|state| !state.is_tombstone());
        let (image, bytes) = after.map_or((None, 0), |(image, bytes)| (Some(image), bytes as u64));
        let sequence = self.decide(ItemMutation {
            key,
            image,
            bytes,
            old_bytes: had.as_ref().map(|state| state.bytes),
            old: had.and_then(|state| state.image).filter(|_| self.keeps_old()),
            may_have_tombstone,
            version,
            base,
            origin: None,
            cause: Cause::Write,
            transacted_ms: None,
            overtakes: None,
        });
        (done, Some(sequence))
    }
}

fn refused_by_condition(write: &Write, before: &Before) -> Option<WriteOutcome> {
    let is_superseded = match (&write.action, &before.state) {
        // An older tombstone may remain from a time when the partition kept them.
        (Action::Replace(replacement), Some(state)) if state.is_tombstone() => {
            !replacement.is_of_delete || state.version > replacement.version
        }
        (Action::Replace(replacement), Some(state)) => state.version != replacement.version,
        (Action::Replace(replacement), None) => !replacement.is_of_delete,
        _ => false,
    };
    let empty = Item::new();
    let item = before.item.as_ref().unwrap_or(&empty);
    if !is_superseded && write.condition.as_ref().is_none_or(|it| it.matches(item)) {
        return None;
    }
    let old = if write.returns.old_on_failure { before.item.clone() } else { None };
    Some(WriteOutcome::ConditionFailed { old, old_bytes: before.bytes })
}

/// The image of an item of that size.
fn image_of(item: &Item, bytes: usize) -> Image {
    // With a type and two lengths for each attribute.
    let mut image = Vec::with_capacity(bytes + 8 * item.len());
    encode_item(item, &mut image);
    image.into()
}

/// A stored size, which was counted in memory once.
fn size(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}
