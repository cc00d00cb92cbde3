//! Builds the first state of a replica from sorted items, without its log.
//!
//! # Invariants
//!
//! - The same items give the same keys and values on every node.
//! - The header is stored last, durably. Until then the replica is treated like one whose snapshot installation was
//!   interrupted.
//!
//! Tested below.

use super::PartitionReplica;
use crate::header::{Header, LogPosition, Marks};
use crate::indexes::index::projected_bytes;
use crate::layout::{self, PartitionSpec};
use crate::record::{decode_image, encode_item_record};
use crate::{PartitionError, ownership};
use meridian_base::{CLOCK_SKEW_MS_MAX, Hlc, Position, Version, VersionVector};
use meridian_model::codec::{VisitedValue, visit_item};
use meridian_model::{SecondaryIndex, value_bytes};
use meridian_storage::{Batch, Engine, Replacement};
use std::sync::Arc;

/// A bulk load in progress. Nothing else may write to the partition's keys while it exists.
pub struct BulkLoad {
    spec: PartitionSpec,
    replacement: Replacement,
    header: Header,
    last_key: Vec<u8>,
    /// Entries of local indexes, which do not have the order of the items.
    entries: Batch,
}

impl BulkLoad {
    /// Starts a load, and removes the data of any earlier attempt. `created_ms` is the time at which the table was
    /// created.
    pub fn begin(
        engine: &Arc<dyn Engine>,
        spec: PartitionSpec,
        created_ms: u64,
    ) -> Result<Self, PartitionError> {
        let mut replica = PartitionReplica::for_install(Arc::clone(engine), spec.clone());
        if ownership::has_state(engine.as_ref(), spec.partition)? || replica.holds_anything()? {
            replica.remove_all()?;
        }
        let marker = layout::installing_key(spec.partition);
        let mut batch = Batch::new();
        batch.put(marker.clone(), [1]);
        engine.write(batch)?;
        let mut ranges = vec![layout::items(spec.table, &spec.range)];
        ranges.extend(layout::partition_ranges(spec.partition));
        Ok(BulkLoad {
            spec,
            replacement: Replacement::begin(engine, &ranges, &marker)?.yielding(),
            header: Header { committed_ms: created_ms, ..Header::default() },
            last_key: Vec::new(),
            entries: Batch::new(),
        })
    }

    /// Adds the next item. A version from a clock that was ahead is lowered, so that later writes need not exceed it.
    pub fn push(
        &mut self,
        key: &[u8],
        image: &[u8],
        version: Version,
    ) -> Result<(), PartitionError> {
        let BulkLoad { spec, replacement, header, last_key, entries } = self;
        if key <= last_key.as_slice() || !spec.range.contains(key) {
            return Err(PartitionError::Chunk("its keys are out of order or out of range"));
        }
        let mut bytes = 0;
        let count = |name: &str, value: VisitedValue<'_>| {
            let size = match value {
                VisitedValue::Text(text) => text.len(),
                VisitedValue::Other(value) => value_bytes(&value),
            };
            bytes += (name.len() + size) as u64;
        };
        visit_item(image, count).map_err(PartitionError::Change)?;
        let hlc = version.hlc.min(Hlc::from_ms(header.committed_ms + CLOCK_SKEW_MS_MAX));
        let version = Version { hlc, ..version };
        let record = encode_item_record(version, &VersionVector::default(), bytes, image);
        replacement.push(&layout::item_key(spec.table, key), &record)?;
        if !spec.local.is_empty() {
            let item = decode_image(image).map_err(PartitionError::Change)?;
            for ((number, index), index_size) in layout::local_numbers(spec).zip(&mut header.local)
            {
                let Some(entry) = index.entry(key, &item) else { continue };
                entries.put(layout::local_key(spec.table, number, &entry), Vec::new());
                index_size.entries += 1;
                index_size.bytes += projected_bytes(&spec.schema, index, &item);
            }
        }
        header.items += 1;
        header.item_bytes += bytes;
        header.last = header.last.max(hlc);
        key.clone_into(last_key);
        Ok(())
    }

    /// The index entries of the items since the last call. The caller must write them before [`BulkLoad::finish`].
    pub fn take_entries(&mut self) -> Batch {
        std::mem::take(&mut self.entries)
    }

    /// Makes the items the replica's durable state at a log position.
    pub fn finish(mut self, applied: LogPosition, membership: &[u8]) -> Result<(), PartitionError> {
        debug_assert!(self.entries.is_empty(), "the index entries were written");
        // The positions are set as if each item had been written normally while the change log had no consumer.
        let partition = self.spec.partition;
        let position = Position(self.header.items);
        let header = Header { applied: Some(applied), position, trimmed: position, ..self.header };
        self.replacement.push(&layout::membership_key(partition), membership)?;
        self.replacement.push(&layout::marks_key(partition), &Marks::default().encode())?;
        self.replacement.push(&layout::header_key(partition), &header.encode())?;
        Ok(self.replacement.finish()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{item, key, spec_in};
    use meridian_base::{LogIndex, RegionId};
    use meridian_storage::MemoryEngine;

    fn load(engine: &Arc<dyn Engine>, count: i64) -> BulkLoad {
        let mut load = BulkLoad::begin(engine, spec_in(1), 1_000).unwrap();
        let mut numbers = Vec::from_iter(0..count);
        numbers.sort_by_key(|n| key(*n).encode().into_bytes());
        for n in numbers {
            let mut image = Vec::new();
            meridian_model::encode_item(&item(n, "v"), &mut image);
            let version = Version { hlc: Hlc::from_ms(900_000), region: RegionId::new(2) };
            load.push(&key(n).encode().into_bytes(), &image, version).unwrap();
        }
        engine.write(load.take_entries()).unwrap();
        load
    }

    #[test]
    fn a_load_is_durable_or_leaves_nothing() {
        let memory = Arc::new(MemoryEngine::new());
        let engine: Arc<dyn Engine> = Arc::<MemoryEngine>::clone(&memory);
        drop(load(&engine, 20));
        let interrupted = PartitionReplica::open(Arc::clone(&engine), spec_in(1));
        assert!(matches!(interrupted, Err(PartitionError::Installing(_))));

        let applied = LogPosition { term: 1, index: LogIndex(1) };
        load(&engine, 10).finish(applied, b"members").unwrap();
        let replica = PartitionReplica::open(Arc::new(memory.crash()), spec_in(1)).unwrap();
        assert_eq!((replica.applied(), replica.header().items), (Some(applied), 10));
        assert_eq!(replica.membership(), Some(&b"members"[..]));
        assert_eq!(replica.header().last, Hlc::from_ms(1_000 + CLOCK_SKEW_MS_MAX));
    }

    #[test]
    fn an_item_out_of_order_is_refused() {
        let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::new());
        let pushed = load(&engine, 3).push(&[0], b"", Version::default());
        assert!(matches!(pushed, Err(PartitionError::Chunk(_))));
    }
}
