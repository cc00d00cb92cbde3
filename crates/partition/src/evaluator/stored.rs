//! The stored state of an item, including mutations that are not applied yet.
//!
//! # Invariants
//!
//! - Above the greatest key, once it is known, there is no item or tombstone, either in the engine or in the overlay.
//!   Writers that insert in key order, such as a restore, therefore need no lookups.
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
pub(super) struct GreatestKey(Option<Vec<u8>>);

impl GreatestKey {
    fn is_below(&self, key: &[u8]) -> bool {
        self.0.as_deref().is_some_and(|last| last < key)
    }

    /// Raises the greatest key to a key that is about to be written.
    pub(super) fn raise(&mut self, key: &[u8]) {
        if self.is_below(key) {
            self.0 = Some(key.to_vec());
        }
    }
}

impl Evaluator {
    /// Returns the latest state of a key, and the batch that wrote it if that batch is not applied yet.
    pub(crate) fn latest_state(
        &self,
        key: &[u8],
    ) -> Result<(Option<ItemState>, Option<Sequence>), PartitionError> {
        if self.greatest_key.is_below(key) {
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
        Ok((
            if self.marks.needs_tombstones_for_deletes() { self.tombstone(key)? } else { None },
            None,
        ))
    }

    /// Like `latest_state`, but also looks for a tombstone if this partition does not know that its table is global.
    pub(super) fn latest_state_or_tombstone(
        &self,
        key: &[u8],
    ) -> Result<(Option<ItemState>, Option<Sequence>), PartitionError> {
        let (state, after) = self.latest_state(key)?;
        if state.is_some()
            || self.marks.needs_tombstones_for_deletes()
            || self.greatest_key.is_below(key)
        {
            return Ok((state, after));
        }
        Ok((self.tombstone(key)?, after))
    }

    /// The tombstone of a key in the engine.
    fn tombstone(&self, key: &[u8]) -> Result<Option<ItemState>, PartitionError> {
        let bytes = self.engine.get(&layout::tombstone_key(self.spec.table, key))?;
        let tombstone = bytes.map(|bytes| Tombstone::decode(&bytes)).transpose();
        let tombstone = tombstone.map_err(PartitionError::corrupt("tombstone"))?;
        Ok(tombstone.map(Tombstone::into_state))
    }

    /// Determines the greatest key if it is not known yet.
    pub(super) fn load_greatest_key(&mut self) -> Result<(), PartitionError> {
        if self.greatest_key.0.is_some() {
            return Ok(());
        }
        let mut last = self.overlay.last_key().unwrap_or_default().to_vec();
        let table = self.spec.table;
        let keys = &self.spec.range;
        for range in [layout::items(table, keys), layout::tombstones(table, keys)] {
            self.engine.scan(range.reversed(), &mut |key, _| {
                let key = layout::encoded_key_of(key);
                if key > last.as_slice() {
                    last = key.to_vec();
                }
                Control::Break(())
            })?;
        }
        self.greatest_key = GreatestKey(Some(last));
        Ok(())
    }
}
