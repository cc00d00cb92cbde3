//! Chooses the partitions of a table that is restored or imported, from the size of its data.
//!
//! Tested by `cluster_tests/backup/sizing.rs`.

use crate::archive::Archive;
use crate::objects::ObjectError;
use crate::restore::reading::{PARTITIONS_AT_ONCE, size_at};
use futures_util::{StreamExt, stream};
use meridian_base::boxed;
use meridian_control::partition_count::{FILLED_PARTITIONS_MAX, ranges_for_data};
use meridian_control::region::RestoreSource;
use meridian_control::table::TableDefinition;
use meridian_model::KeyRange;
use meridian_runtime as rt;
use std::time::Duration;

/// How long the request for a restore waits for the sizes. A table that starts too small splits later.
const SIZING_TIMEOUT: Duration = Duration::from_secs(4);

impl Archive {
    /// Half the size at which a partition splits, which leaves room to grow.
    fn initial_partition_bytes(&self) -> u64 {
        self.node.options.splits.bytes / 2
    }

    /// The ranges for about `bytes` of items whose keys are not known.
    pub fn ranges_for_bytes(&self, definition: &TableDefinition, bytes: u64) -> Vec<KeyRange> {
        self.ranges_for(definition, &[(KeyRange::full(), bytes)])
    }

    fn ranges_for(&self, definition: &TableDefinition, sizes: &[(KeyRange, u64)]) -> Vec<KeyRange> {
        let count = self.node.partitions_min(definition)..=FILLED_PARTITIONS_MAX;
        ranges_for_data(sizes, self.initial_partition_bytes(), count)
    }

    #[boxed]
    pub async fn ranges_for_restore(
        &self,
        definition: &TableDefinition,
        source: &RestoreSource,
    ) -> Vec<KeyRange> {
        let mut sizes = Vec::new();
        // The restore itself reports what is wrong with the archive.
        let _ = rt::timeout(SIZING_TIMEOUT, self.measure(source, &mut sizes)).await;
        self.ranges_for(definition, &sizes)
    }

    /// Lists the source's partitions in `sizes`. Until it is measured, each counts as one new partition.
    async fn measure(
        &self,
        source: &RestoreSource,
        sizes: &mut Vec<(KeyRange, u64)>,
    ) -> Result<(), ObjectError> {
        let Some(objects) = self.objects_of_source(source) else { return Ok(()) };
        let at_ms = source.at_ms;
        let partition_bytes = self.initial_partition_bytes();
        let Some((_, lineage)) = objects.history(at_ms, &KeyRange::full()).await? else {
            return Ok(());
        };
        let parts = lineage.parts_at(at_ms);
        sizes.extend(parts.iter().map(|part| (part.range.clone(), partition_bytes)));
        let objects = &objects;
        let measured =
            stream::iter(parts).map(|part| async move { size_at(objects, &part, at_ms).await });
        let mut measured = measured.buffered(PARTITIONS_AT_ONCE).boxed();
        for (_, bytes) in sizes {
            let Some(size) = measured.next().await.transpose()? else { break };
            // The log may consist of overwrites, so it adds at most one partition.
            *bytes = size.base_bytes.saturating_add(size.log_bytes.min(partition_bytes));
        }
        Ok(())
    }
}
