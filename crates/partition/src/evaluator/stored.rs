//! The stored state of an item, including decisions that are not applied yet.
//!
//! # Invariants
//!
//! - Above a known ceiling there is no item or tombstone, whether applied or only decided. Writers
//!   that insert in key order, such as a restore, therefore need no lookups.
//!
//! Tested by `evaluator/tests.rs`, against a naive model that always looks up the key.

use super::Evaluator;
use crate::PartitionError;
use crate::layout;
use crate::record::{ItemState, Tombstone, decode_item_record};
use meridian_base::Sequence;
use meridian_storage::Control;

/// The greatest key for which anything is stored, once it has been determined.
#[derive(Default)]
pub(super) struct Ceiling(Option<Vec<u8>>);

impl Ceiling {
    fn is_below(&self, key: &[u8]) -> bool {
        self.0.as_deref().is_some_and(|last| last < key)
    }

    /// Something is to be stored of a key.
    pub(super) fn raise(&mut self, key: &[u8]) {
        if self.is_below(key) {
            self.0 = Some(key.to_vec());
        }
    }
}

impl Evaluator {
    /// The state of a key as decided so far, and the decision that made it, if it is not applied.
    pub(crate) fn current(
        &self,
        key: &[u8],
    ) -> Result<(Option<ItemState>, Option<Sequence>), PartitionError> {
        if self.ceiling.is_below(key) {
            return Ok((None, None));
        }
        if let Some((sequence, state)) = self.overlay.get(key) {
            return Ok((Some(state.clone()), Some(sequence)));
        }
        if let Some(bytes) = self.engine.get(&layout::item_key(self.spec.table, key))? {
            let state = decode_item_record(&bytes).map_err(PartitionError::corrupt("item"))?;
            return Ok((Some(state), None));
        }
        // A single-region table has no tombstones, so an insert need not check for one.
        Ok((if self.marks.remembers_deletes() { self.tombstone(key)? } else { None }, None))
    }

    /// Like `current`, with the tombstone whether or not the table is known to be global here.
    pub(super) fn current_or_tombstone(
        &self,
        key: &[u8],
    ) -> Result<(Option<ItemState>, Option<Sequence>), PartitionError> {
        let (state, after) = self.current(key)?;
        if state.is_some() || self.marks.remembers_deletes() || self.ceiling.is_below(key) {
            return Ok((state, after));
        }
        Ok((self.tombstone(key)?, after))
    }

    /// The tombstone of a key in the engine.
    fn tombstone(&self, key: &[u8]) -> Result<Option<ItemState>, PartitionError> {
        let bytes = self.engine.get(&layout::tombstone_key(self.spec.table, key))?;
        let stone = bytes.map(|bytes| Tombstone::decode(&bytes)).transpose();
        let stone = stone.map_err(PartitionError::corrupt("tombstone"))?;
        Ok(stone.map(Tombstone::into_state))
    }

    /// Determines the ceiling if it is not known yet.
    pub(super) fn find_ceiling(&mut self) -> Result<(), PartitionError> {
        if self.ceiling.0.is_some() {
            return Ok(());
        }
        let mut last = self.overlay.last_key().unwrap_or_default().to_vec();
        let (table, keys) = (self.spec.table, &self.spec.range);
        for range in [layout::items(table, keys), layout::tombstones(table, keys)] {
            self.engine.scan(range.reversed(), &mut |key, _| {
                let key = layout::encoded_of(key);
                if key > last.as_slice() {
                    last = key.to_vec();
                }
                Control::Break(())
            })?;
        }
        self.ceiling = Ceiling(Some(last));
        Ok(())
    }
}
