//! Predicts the memory of the item that a write will return.
//!
//! A write can be refused only before it has had an effect, when the size of its item is still unknown. Reserving the
//! maximum would throttle the writes of small items, so the prediction follows the table's recent results.
//!
//! Tested by `api_tests/memory.rs`.

use meridian_api::memory::SMALL_BYTES_MAX;
use meridian_api::memory::items::{overhead_bytes, result_bytes};
use meridian_api::transactions::transact::CancelReason;
use meridian_base::TableId;
use meridian_base::limits::TABLES_MAX;
use meridian_model::{Item, LazyItem, item_bytes};
use meridian_partition::WriteOutcome;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The largest prediction. It fits into the smallest budget beside the largest request.
const PREDICTED_BYTES_MAX: usize = 6 << 20;

/// The predictions for the tables whose writes have recently returned large items.
#[derive(Default)]
pub(super) struct ReturnedItems(Mutex<BTreeMap<TableId, usize>>);

impl ReturnedItems {
    /// `None` if the item is expected to be small.
    pub(super) fn predicted_bytes(&self, table: TableId) -> Option<usize> {
        self.predictions().get(&table).copied()
    }

    /// A larger result raises the prediction at once, and a smaller one lowers it by at most an eighth.
    pub(super) fn record(&self, table: TableId, outcome: &WriteOutcome) {
        let bytes: usize = match outcome {
            WriteOutcome::Done(done) => done.old.iter().chain(&done.new).map(memory_bytes).sum(),
            WriteOutcome::ConditionFailed { old, .. } => old.as_ref().map_or(0, lazy_memory_bytes),
            WriteOutcome::Refused(_) | WriteOutcome::Conflict => return,
        };
        let mut predictions = self.predictions();
        let earlier = predictions.remove(&table).unwrap_or(0);
        let predicted = (earlier - earlier / 8).max(bytes).min(PREDICTED_BYTES_MAX);
        if predicted <= SMALL_BYTES_MAX {
            return;
        }
        // The oldest table has probably been deleted.
        if predictions.len() >= TABLES_MAX {
            predictions.pop_first();
        }
        predictions.insert(table, predicted);
    }

    fn predictions(&self) -> MutexGuard<'_, BTreeMap<TableId, usize>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The memory that the response to a cancelled transaction needs for the items of its failed conditions.
pub(super) fn cancellation_bytes(reasons: &[Option<CancelReason>]) -> usize {
    let mut bytes = 0;
    for reason in reasons {
        let Some(CancelReason::ConditionFailed(Some(item))) = reason else { continue };
        bytes += lazy_memory_bytes(item);
    }
    bytes
}

fn lazy_memory_bytes(item: &LazyItem) -> usize {
    match item {
        LazyItem::Encoded(image) => result_bytes(image.len(), 0),
        LazyItem::Decoded(item) => memory_bytes(item),
    }
}

fn memory_bytes(item: &Item) -> usize {
    result_bytes(item_bytes(item), overhead_bytes(item))
}
