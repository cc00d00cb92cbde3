//! The batches that a partition of a global index receives.

use super::{Pipeline, Work};
use crate::tasks::index_pace::gathers_until;
use meridian_base::TableId;
use meridian_control::region::Catalog;
use meridian_partition::{BackfillProgress, Evaluated, IndexBatch, PartitionError};

impl Pipeline {
    /// If the first request is a batch of changes that was sent on a tick, waits for those of the other sources.
    pub(super) fn gather_index_batches(&mut self) {
        if matches!(&self.first, Some(Work::IndexBatch(batch, ..)) if !batch.is_backfill)
            && let Some(until) = gathers_until(&self.options.pacing, self.options.clock.now_ms())
        {
            self.batching.extend_to(until);
        }
    }

    pub(super) fn evaluate_index_batch(
        &mut self,
        batch: IndexBatch,
        catalog: &Catalog,
    ) -> Result<Evaluated<()>, PartitionError> {
        let evaluator = &mut self.options.evaluator;
        match backfill_progress(catalog, evaluator.spec().table) {
            Some(progress) => evaluator.evaluate_index_batch(batch, progress),
            // The catalog does not have the index yet, or the index has been deleted.
            None => Ok(Evaluated::Busy),
        }
    }
}

fn backfill_progress(catalog: &Catalog, index: TableId) -> Option<BackfillProgress<'_>> {
    let table = catalog.table_by_id(catalog.table_by_id(index)?.index_of?)?;
    let record = table.indexes.iter().find(|record| record.id == index)?;
    Some(BackfillProgress { partitions: &table.partitions, unfilled: &record.unfilled })
}
