//! Replaces the contents of some key ranges with sorted rows, or deletes the ranges if there are no
//! rows.
//!
//! # Invariants
//!
//! - An engine that supports it makes this one atomic, durable change. Other engines keep a marker
//!   from before the first deletion until everything is durable. If the marker is present, the
//!   ranges are incomplete.
//!
//! Tested by the conformance suite, and by `meridian-partition`, interrupted after every row.

use super::ledger::retry_while_full;
use super::lsm::Load;
use super::{Batch, Control, Engine, Range};
use crate::StorageError;
use std::ops::Bound;
use std::sync::Arc;

/// The number of keys that one batch removes. Other writers wait for the batch.
pub(super) const REMOVED_KEYS: usize = 128;
/// Size of a batch of new rows, bytes.
const BATCH_BYTES: usize = 256 * 1024;

/// A replacement in progress. No other writer may modify its ranges until it is finished.
pub struct Replacement {
    engine: Arc<dyn Engine>,
    strategy: Strategy,
}

enum Strategy {
    Files(Box<Load>),
    Batches { batch: Batch, bytes: usize, marker: Vec<u8> },
}

impl Replacement {
    /// Starts to replace the ranges. The `marker` key is removed when the replacement is finished.
    pub fn begin(
        engine: &Arc<dyn Engine>,
        ranges: &[Range],
        marker: &[u8],
    ) -> Result<Replacement, StorageError> {
        let key = Bound::Included(marker.to_vec());
        let marker_range = Range { start: key.clone(), end: key, reverse: false };
        let strategy = match engine.load(&[ranges, &[marker_range]].concat()) {
            Some(load) => Strategy::Files(Box::new(load)),
            None => {
                let mut batch = Batch::new();
                batch.put(marker, [1]);
                engine.write(batch)?;
                engine.persist()?;
                ranges.iter().try_for_each(|range| remove_keys(engine.as_ref(), range))?;
                Strategy::Batches { batch: Batch::new(), bytes: 0, marker: marker.to_vec() }
            }
        };
        Ok(Replacement { engine: Arc::clone(engine), strategy })
    }

    /// Delays other writers less, and may take twice as long. Must be called before the first row.
    pub fn yielding(mut self) -> Self {
        if let Strategy::Files(load) = &mut self.strategy {
            load.sync_each_write();
        }
        self
    }

    /// Appends a row. The caller must push rows in key order, and only within the ranges.
    pub fn push(&mut self, key: &[u8], value: &[u8]) -> Result<(), StorageError> {
        match &mut self.strategy {
            Strategy::Files(load) => load.push(key, value),
            Strategy::Batches { batch, bytes, .. } => {
                batch.put(key, value);
                *bytes += key.len() + value.len();
                if *bytes < BATCH_BYTES {
                    return Ok(());
                }
                *bytes = 0;
                self.engine.write(std::mem::take(batch))
            }
        }
    }

    /// Completes the replacement durably. The ranges then contain exactly the pushed rows.
    pub fn finish(self) -> Result<(), StorageError> {
        match self.strategy {
            Strategy::Files(mut load) => retry_while_full(|| load.finish(None)),
            Strategy::Batches { batch, marker, .. } => {
                self.engine.write(batch)?;
                self.engine.persist()?;
                let mut last = Batch::new();
                last.delete(marker);
                self.engine.write(last)?;
                self.engine.persist()
            }
        }
    }
}

fn remove_keys(engine: &dyn Engine, range: &Range) -> Result<(), StorageError> {
    let mut rest = Some(range.clone());
    while let Some(range) = rest {
        rest = remove_some(engine, &range)?;
    }
    Ok(())
}

/// Removes one batch of keys from a range. Returns the remainder of the range if it may contain more keys.
fn remove_some(engine: &dyn Engine, range: &Range) -> Result<Option<Range>, StorageError> {
    let mut batch = Batch::new();
    let mut last = None;
    engine.scan_keys(range.clone(), &mut |key| {
        batch.delete(key);
        if batch.len() < REMOVED_KEYS {
            return Control::Continue(());
        }
        last = Some(key.to_vec());
        Control::Break(())
    })?;
    if !batch.is_empty() {
        engine.write(batch)?;
    }
    // The next scan starts after the removed keys, so that it need not skip their tombstones.
    Ok(last.map(|last| Range { start: Bound::Excluded(last), ..range.clone() }))
}
