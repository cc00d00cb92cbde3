//! Decides when items expire, and deletes expired items.
//!
//! A partition keeps an index of its items' expiry times in time order. The index is only a hint:
//! an item is deleted only if its TTL attribute confirms the expiry at that moment.
//!
//! # Invariants
//!
//! - A write updates the expiry index in the same command.
//! - An item is deleted only at or after the time in its TTL attribute.
//! - One call of [`Evaluator::expire`] reads, and adds to the batch, at most [`STEP_BYTES`] and one more item.
//!
//! Tested by `evaluator/tests/expiry.rs`.

use super::{Evaluator, STEP_BYTES};
use crate::command::{ItemMutation, Mutation, Note};
use crate::layout;
use crate::record::{Image, ItemState, decode_image};
use crate::{PartitionError, TimeToLive};
use meridian_base::{Cause, Change, Sequence};
use meridian_model::{AttributeValue, Item};
use meridian_storage::{Control, Engine, Range, View};
use std::ops::Bound;

/// An item whose expiry time is older than this is not deleted, because the attribute is probably not a timestamp (AWS:
/// five years).
const PAST_MAX_S: u64 = 5 * 365 * 24 * 3600;

/// An item's expiry time before and after a write, in seconds since the epoch.
pub(super) type ExpiryMove = (Option<u64>, Option<u64>);

/// Returns the expiry time in an item's TTL attribute, or `None` if the attribute is not a number of seconds.
pub fn expiry_time_s(item: &Item, attribute: &str) -> Option<u64> {
    match item.get(attribute)? {
        AttributeValue::N(number) => number.floor_u64(),
        _ => None,
    }
}

/// Whether time to live would delete the item at `now_ms`.
pub fn is_expired(item: &Item, attribute: &str, now_ms: u64) -> bool {
    let now_s = now_ms / 1000;
    expiry_time_s(item, attribute)
        .is_some_and(|due| (now_s.saturating_sub(PAST_MAX_S)..=now_s).contains(&due))
}

/// An entry of the expiry index: the expiry time in seconds, and the item's encoded key.
pub type ExpiryEntry = (u64, Vec<u8>);

/// Returns at most `limit` entries of the expiry index that are due at `now_s`, oldest first.
pub fn due_items(
    view: &dyn View,
    partition: meridian_base::PartitionId,
    now_s: u64,
    limit: usize,
) -> Result<Vec<ExpiryEntry>, PartitionError> {
    let mut found = Vec::new();
    view.scan(layout::expiries(partition, Some(now_s)), &mut |key, _| {
        found.extend(layout::expiry_of(key).map(|(due, encoded)| (due, encoded.to_vec())));
        if found.len() < limit { Control::Continue(()) } else { Control::Break(()) }
    })?;
    Ok(found)
}

/// Returns the earliest time in a partition's expiry index.
pub fn next_expiry_s(
    engine: &dyn Engine,
    partition: meridian_base::PartitionId,
) -> Result<Option<u64>, PartitionError> {
    let mut first = None;
    engine.scan(layout::expiries(partition, None), &mut |key, _| {
        first = layout::expiry_of(key).map(|(due, _)| due);
        Control::Break(())
    })?;
    Ok(first)
}

/// Scans at most `limit` items after a key for expiry times that the expiry index lacks. Also returns the key after
/// which the scan resumes. It ends early once it has found a step of items, which the evaluator must read again.
pub fn find_unindexed_expiries(
    view: &dyn View,
    spec: &crate::PartitionSpec,
    attribute: &str,
    after: Option<&[u8]>,
    limit: usize,
) -> Result<(Vec<ExpiryEntry>, Option<Vec<u8>>), PartitionError> {
    let whole = layout::items(spec.table, &spec.range);
    let range = match after {
        None => whole,
        Some(key) => Range { start: Bound::Excluded(layout::item_key(spec.table, key)), ..whole },
    };
    let mut found = Vec::new();
    let mut next = None;
    let mut scanned = 0usize;
    let mut found_bytes = 0;
    let mut scan_error = None;
    view.scan(range, &mut |key, value| {
        let encoded = layout::encoded_key_of(key);
        let due = crate::indexes::index::decode_stored_item(value)
            .map(|item| expiry_time_s(&item, attribute));
        let missing_entry = due.and_then(|due| match due {
            None => Ok(None),
            Some(due) => {
                let entry_key = layout::expiry_key(spec.partition, due, encoded);
                Ok(view.get(&entry_key)?.is_none().then_some(due))
            }
        });
        match missing_entry {
            Ok(Some(due)) => {
                found.push((due, encoded.to_vec()));
                found_bytes += value.len();
            }
            Ok(None) => {}
            Err(error) => {
                scan_error = Some(error);
                return Control::Break(());
            }
        }
        scanned += 1;
        if scanned < limit && found_bytes < STEP_BYTES {
            return Control::Continue(());
        }
        next = Some(encoded.to_vec());
        Control::Break(())
    })?;
    scan_error.map_or(Ok((found, next)), Err)
}

impl Evaluator {
    pub(super) fn ttl_attribute(&self) -> Option<&str> {
        match &self.marks.time_to_live {
            Some(setting) => setting.attribute.as_deref(),
            None => self.ttl.as_deref(),
        }
    }

    /// Sets [`crate::Marks::time_to_live`]. Returns `None` if that changes nothing, or if the stored version is higher.
    /// A sweep stays valid for as long as the attribute stays the same.
    pub fn record_time_to_live(&mut self, mut next: Option<TimeToLive>) -> Option<Sequence> {
        if let Some(stored) = &self.marks.time_to_live
            && let Some(next) = &mut next
        {
            if next.version < stored.version {
                return None;
            }
            next.is_swept |= stored.is_swept && stored.attribute == next.attribute;
        }
        if self.marks.time_to_live == next {
            return None;
        }
        Some(self.push_note(Note::TimeToLive(next)))
    }

    /// Returns the expiry times of an item before and after a write.
    pub(super) fn expiry_move(&self, before: Option<&Item>, after: Option<&Item>) -> ExpiryMove {
        let Some(attribute) = self.ttl_attribute() else { return (None, None) };
        let due = |item: Option<&Item>| item.and_then(|item| expiry_time_s(item, attribute));
        (due(before), due(after))
    }

    /// Returns the expiry times of an item before and after a replicated change.
    pub(super) fn replicated_expiry_move(
        &self,
        change: &Change,
        stored: Option<&ItemState>,
    ) -> Result<ExpiryMove, PartitionError> {
        if self.ttl_attribute().is_none() {
            return Ok((None, None));
        }
        let read = |image: Option<&Image>| {
            let item = image.map(|image| decode_image(image)).transpose();
            item.map_err(PartitionError::corrupt("replicated image"))
        };
        let before = read(stored.and_then(|state| state.image.as_ref()))?;
        let after = read(change.image.as_ref())?;
        Ok(self.expiry_move(before.as_ref(), after.as_ref()))
    }

    /// Adds the update of an item's expiry entry to the open batch, if the time has changed.
    pub(super) fn move_expiry(&mut self, key: &[u8], expiry: ExpiryMove) {
        let (from, to) = expiry;
        if from != to {
            self.push(Mutation::Expiry { key: key.to_vec(), from, to }, key.len());
        }
    }

    /// Deletes those of the items that have expired, and corrects the stored expiry entries of the
    /// others. Large items end the pass early, and the remaining ones stay due. Returns `None` if there is nothing to do.
    pub fn expire(
        &mut self,
        due: Vec<ExpiryEntry>,
        now_ms: u64,
    ) -> Result<Option<Sequence>, PartitionError> {
        let now_s = now_ms / 1000;
        let mut sequence = None;
        let mut read_bytes = 0;
        for (scheduled_s, key) in due {
            if read_bytes >= self.step_bytes {
                break;
            }
            let is_blocked = self.marks.freeze.is_some() || self.transactions.has_intent(&key);
            if is_blocked
                || self.refusal_for_key::<()>(&key).is_some()
                || self.is_over_limit(now_ms)
            {
                continue;
            }
            let (state, _) = self.latest_state(&key)?;
            let image = state.as_ref().and_then(|state| state.image.as_ref());
            read_bytes += image.map_or(0, Image::len);
            let item = image.map(|image| decode_image(image)).transpose();
            let item = item.map_err(PartitionError::corrupt("item"))?;
            let (attribute_s, _) = self.expiry_move(item.as_ref(), None);
            let oldest_s = now_s.saturating_sub(PAST_MAX_S);
            // The caller has checked only up to `scheduled_s` that no renewal from another region is outstanding.
            let is_expired =
                attribute_s.is_some_and(|due| due <= now_s.min(scheduled_s) && due >= oldest_s);
            let to =
                attribute_s.filter(|due| !is_expired && *due != scheduled_s && *due >= oldest_s);
            sequence = Some(self.push(
                Mutation::Expiry { key: key.clone(), from: Some(scheduled_s), to },
                key.len(),
            ));
            if is_expired && let Some(state) = state {
                let version = self.next_version(Some(&state), now_ms);
                sequence = Some(self.push_local_write(ItemMutation {
                    key,
                    image: None,
                    bytes: 0,
                    old_bytes: Some(state.bytes),
                    base: state.successor_context(),
                    old: state.image.filter(|_| self.keeps_old_images()),
                    may_have_tombstone: false,
                    version,
                    origin: None,
                    cause: Cause::Ttl,
                    transacted_ms: None,
                    older_reserved_version: None,
                }));
            }
        }
        Ok(sequence)
    }

    /// Adds expiry entries for the items whose TTL attribute still holds the given time. Returns `None` if there is
    /// nothing to do.
    pub fn index_expiries(
        &mut self,
        items: Vec<ExpiryEntry>,
    ) -> Result<Option<Sequence>, PartitionError> {
        let mut sequence = None;
        for (due, key) in items {
            if self.refusal_for_key::<()>(&key).is_some() {
                continue;
            }
            let (state, _) = self.latest_state(&key)?;
            let image = state.as_ref().and_then(|state| state.image.as_ref());
            let item = image.map(|image| decode_image(image)).transpose();
            let item = item.map_err(PartitionError::corrupt("item"))?;
            if self.expiry_move(item.as_ref(), None).0 == Some(due) {
                let bytes = key.len();
                sequence =
                    Some(self.push(Mutation::Expiry { key, from: None, to: Some(due) }, bytes));
            }
        }
        Ok(sequence)
    }
}
