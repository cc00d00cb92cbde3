//! Marks a replica that may lack the initial items of its table, which were bulk loaded before the table became active.
//!
//! The marker is local: no snapshot, hash or comparison includes it. It needs no sync, because a crash leaves a
//! prefix of the engine's batches.
//!
//! Tested by `split/tests.rs`.

use crate::{PartitionError, layout};
use meridian_base::PartitionId;
use meridian_storage::{Batch, Engine};

const FORMAT: u8 = 1;

pub fn exists(engine: &dyn Engine, partition: PartitionId) -> Result<bool, PartitionError> {
    Ok(engine.get(&layout::load_marker_key(partition))?.is_some())
}

/// Must precede the replica's first entry or snapshot.
pub fn store(engine: &dyn Engine, partition: PartitionId) -> Result<(), PartitionError> {
    let mut batch = Batch::new();
    put(&mut batch, partition);
    Ok(engine.write(batch)?)
}

pub(crate) fn put(batch: &mut Batch, partition: PartitionId) {
    batch.put(layout::load_marker_key(partition), [FORMAT]);
}

/// Must follow the batch that completes the load, or the removal of the replica.
pub fn remove(engine: &dyn Engine, partition: PartitionId) -> Result<(), PartitionError> {
    if exists(engine, partition)? {
        let mut batch = Batch::new();
        batch.delete(layout::load_marker_key(partition));
        engine.write(batch)?;
    }
    Ok(())
}
