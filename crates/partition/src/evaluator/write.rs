//! Evaluates a client's write.
//!
//! # Invariants
//!
//! - A failed condition, a rejected request and a write that changes nothing store nothing.
//! - A probe is refused whenever every write would be. Otherwise its response waits for a commit.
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
use crate::record::{Image, ItemState, decode_image};
use crate::request::{Action, Done, Refusal, Write, WriteOutcome};
use meridian_base::limits::ITEM_BYTES_MAX;
use meridian_base::{Cause, Sequence};
use meridian_expression::{ExpressionError, UpdateError};
use meridian_model::{Item, Key, LazyItem, SecondaryIndex, encode_item, item_bytes};

/// The item after a write.
struct ItemAfter {
    image: Image,
    bytes: usize,
    /// The decoded item, if it is needed.
    item: Option<Item>,
}

/// The item before a write.
struct ItemBefore {
    state: Option<ItemState>,
    depends_on: Option<Sequence>,
    item: Option<Item>,
    bytes: usize,
}

/// What a write would do to an item.
pub(super) struct Evaluation {
    state: Option<ItemState>,
    depends_on: Option<Sequence>,
    after: Option<(Image, usize)>,
    is_no_op: bool,
    expiry: ExpiryMove,
    /// The response to the write.
    pub(super) done: Done,
}

impl Evaluation {
    /// Makes the evaluation produce a mutation even if the item is unchanged.
    pub(super) fn with_forced_write(self) -> Self {
        Evaluation { is_no_op: false, ..self }
    }

    /// The item or tombstone before the write.
    pub(super) fn stored(&self) -> Option<&ItemState> {
        self.state.as_ref()
    }

    pub(super) fn old_image_bytes(&self) -> usize {
        self.state.as_ref().and_then(|state| state.image.as_ref()).map_or(0, Image::len)
    }

    pub(super) fn new_image_bytes(&self) -> usize {
        self.after.as_ref().map_or(0, |(image, _)| image.len())
    }

    /// The image and size of the item after the write, or `None` if the item does not exist then.
    pub(super) fn new_item(&self) -> Option<(Image, u64)> {
        self.after.as_ref().map(|(image, bytes)| (image.clone(), *bytes as u64))
    }
}

impl Evaluator {
    /// Evaluates a write against the state that all earlier requests produced.
    pub fn write(
        &mut self,
        write: &Write,
        now_ms: u64,
    ) -> Result<Evaluated<WriteOutcome>, PartitionError> {
        let key = write.key.encode().into_bytes();
        if let Some(refusal) = self.refusal_for_key(&key) {
            return Ok(refusal);
        }
        if let Some(freeze) = self.marks.freeze {
            return Ok(Evaluated::Frozen(freeze));
        }
        if self.is_over_limit(now_ms) {
            return Ok(Evaluated::OverLimit);
        }
        if matches!(write.action, Action::Probe) {
            let outcome = WriteOutcome::Done(Done::default());
            return Ok(Evaluated::Write { outcome, sequence: self.log_commit_time() });
        }
        if self.transactions.has_intent(&key) {
            let outcome = WriteOutcome::Conflict;
            return Ok(Evaluated::ReadOnly { outcome, after: self.last_unapplied_batch() });
        }
        let evaluation = match self.evaluate_with_dependency(write, &key)? {
            Ok(evaluation) => evaluation,
            Err((outcome, after)) => return Ok(Evaluated::ReadOnly { outcome, after }),
        };
        let after = evaluation.depends_on;
        let (done, sequence) = self.push_write(key, evaluation, now_ms);
        let outcome = WriteOutcome::Done(done);
        Ok(match sequence {
            Some(sequence) => Evaluated::Write { outcome, sequence },
            None => Evaluated::ReadOnly { outcome, after },
        })
    }

    /// Returns the effect that a write would have, or its refusal, without changing any state.
    pub(super) fn evaluate(
        &self,
        write: &Write,
        key: &[u8],
    ) -> Result<Result<Evaluation, WriteOutcome>, PartitionError> {
        Ok(self.evaluate_with_dependency(write, key)?.map_err(|(outcome, _)| outcome))
    }

    fn evaluate_with_dependency(
        &self,
        write: &Write,
        key: &[u8],
    ) -> Result<Result<Evaluation, (WriteOutcome, Option<Sequence>)>, PartitionError> {
        let before = self.item_before(write, key)?;
        if let Some(outcome) = refused_by_condition(write, &before) {
            return Ok(Err((outcome, before.depends_on)));
        }
        Ok(match self.item_after(write, &before) {
            Ok(after) => Ok(self.evaluation(write, key, before, after)),
            Err(refusal) => Err((WriteOutcome::Refused(refusal), before.depends_on)),
        })
    }

    fn item_before(&self, write: &Write, key: &[u8]) -> Result<ItemBefore, PartitionError> {
        let (state, depends_on) = self.latest_state(key)?;
        let image = state.as_ref().and_then(|state| state.image.as_ref());
        // A plain put or delete does not need to decode the old item.
        let needs_item = match &write.action {
            Action::Update(_) | Action::UpdateExisting(_) | Action::Replace(_) => true,
            Action::Put(_) | Action::Delete | Action::Check | Action::Probe => {
                write.condition.is_some() || write.returns.old || self.needs_items()
            }
        };
        let item = match image {
            Some(image) if needs_item => {
                Some(decode_image(image).map_err(PartitionError::corrupt("item"))?)
            }
            Some(_) | None => None,
        };
        let bytes = state.as_ref().map_or(0, |state| stored_size(state.bytes));
        Ok(ItemBefore { state, depends_on, item, bytes })
    }

    /// Returns the item after the write, or `None` if it does not exist then.
    fn item_after(&self, write: &Write, before: &ItemBefore) -> Result<Option<ItemAfter>, Refusal> {
        match &write.action {
            Action::Delete => Ok(None),
            Action::Check | Action::Probe => Ok(before.state.as_ref().and_then(|state| {
                let image = state.image.clone()?;
                Some(ItemAfter { image, bytes: before.bytes, item: before.item.clone() })
            })),
            Action::Put(_) | Action::Replace(_) => {
                let Some(item) = write.action.item() else { return Ok(None) };
                let bytes = item_bytes(item);
                if self.is_too_large(&write.key, item, bytes) {
                    return Err(Refusal::ItemTooLarge);
                }
                let kept = self.keeps_item(write).then(|| item.clone());
                Ok(Some(ItemAfter { image: image_of(item, bytes), bytes, item: kept }))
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
                Ok(Some(ItemAfter {
                    image,
                    bytes,
                    item: self.keeps_item(write).then_some(updated),
                }))
            }
        }
    }

    /// Whether an item is over the limit, alone or with its entries in the local indexes.
    fn is_too_large(&self, key: &Key, item: &Item, bytes: usize) -> bool {
        let local = self.spec.local.iter().map(|index| index as &dyn SecondaryIndex);
        let with_entries = || {
            let key = key.encode().into_bytes();
            index::is_too_large_with_entries(&self.spec.schema, local, &key, item, bytes)
        };
        bytes > ITEM_BYTES_MAX || (!self.spec.local.is_empty() && with_entries())
    }

    /// Whether the decoded item after the write is needed in addition to its image.
    fn keeps_item(&self, write: &Write) -> bool {
        write.returns.new || self.needs_items()
    }

    /// The key attribute that an update changed, if it did.
    fn changed_key(&self, key: &Key, updated: &Item) -> Option<String> {
        let key_attributes = key.to_item(&self.spec.schema);
        key_attributes
            .into_iter()
            .find(|(name, value)| updated.get(name) != Some(value))
            .map(|(name, _)| name)
    }

    fn evaluation(
        &self,
        write: &Write,
        key: &[u8],
        before: ItemBefore,
        after: Option<ItemAfter>,
    ) -> Evaluation {
        let old_image = before.state.as_ref().and_then(|state| state.image.as_ref());
        let unchanged = old_image == after.as_ref().map(|after| &after.image);
        let is_no_op = unchanged && (after.is_none() || !self.marks.is_global());
        let new = after.as_ref().and_then(|after| after.item.as_ref());
        let old = before.item.as_ref();
        let cost = |index: &dyn SecondaryIndex| {
            index::write_cost(&self.spec.schema, index, &self.vectors, key, [old, new])
        };
        let local_units = self.spec.local.iter().map(|index| cost(index)).collect();
        let global_units =
            self.global_indexes.iter().map(|(id, index)| (*id, cost(index))).collect();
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
        let ItemBefore { state, depends_on, .. } = before;
        Evaluation { state, depends_on, after, is_no_op, expiry, done }
    }

    /// Adds the mutations of an evaluated write to the open batch. Returns no sequence if the write changes nothing.
    pub(super) fn push_write(
        &mut self,
        key: Vec<u8>,
        evaluation: Evaluation,
        now_ms: u64,
    ) -> (Done, Option<Sequence>) {
        let Evaluation { state, after, is_no_op, expiry, done, .. } = evaluation;
        if is_no_op {
            return (done, None);
        }
        self.move_expiry(&key, expiry);
        let version = self.next_version(state.as_ref(), now_ms);
        let base = state.as_ref().map(ItemState::successor_context).unwrap_or_default();
        let may_have_tombstone = state.as_ref().is_some_and(ItemState::is_tombstone);
        let live = state.filter(|state| !state.is_tombstone());
        let (image, bytes) = after.map_or((None, 0), |(image, bytes)| (Some(image), bytes as u64));
        let sequence = self.push_local_write(ItemMutation {
            key,
            image,
            bytes,
            old_bytes: live.as_ref().map(|state| state.bytes),
            old: live.and_then(|state| state.image).filter(|_| self.keeps_old_images()),
            may_have_tombstone,
            version,
            base,
            origin: None,
            cause: Cause::Write,
            transacted_ms: None,
            older_reserved_version: None,
        });
        (done, Some(sequence))
    }
}

fn refused_by_condition(write: &Write, before: &ItemBefore) -> Option<WriteOutcome> {
    let is_superseded = match (&write.action, &before.state) {
        // An older tombstone may remain from a time when the partition kept them.
        (Action::Replace(replacement), Some(state)) if state.is_tombstone() => {
            !replacement.replaces_delete || state.version > replacement.version
        }
        (Action::Replace(replacement), Some(state)) => state.version != replacement.version,
        (Action::Replace(replacement), None) => !replacement.replaces_delete,
        _ => false,
    };
    let empty = Item::new();
    let item = before.item.as_ref().unwrap_or(&empty);
    if !is_superseded && write.condition.as_ref().is_none_or(|it| it.matches(item)) {
        return None;
    }
    let returned = before.item.as_ref().filter(|_| write.returns.old_on_failure);
    let old = returned.map(LazyItem::encoded);
    Some(WriteOutcome::ConditionFailed { old, old_bytes: before.bytes })
}

/// Encodes an item whose size is `bytes`.
fn image_of(item: &Item, bytes: usize) -> Image {
    // Each attribute also needs a type and two lengths.
    let mut image = Vec::with_capacity(bytes + 8 * item.len());
    encode_item(item, &mut image);
    image.into()
}

/// Converts a stored size, which was originally computed as a `usize`.
fn stored_size(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}
