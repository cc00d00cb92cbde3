//! Which replica on a node owns the items of a key range. A parent and its children share the same engine keys, so
//! only the owner may read, write or delete them.
//!
//! Tested by `split/tests.rs`.

use crate::header::{Header, Marks};
use crate::{PartitionError, PartitionSpec, layout};
use meridian_base::{Incarnation, PartitionId};
use meridian_storage::{Batch, Engine};

/// Whether the items of the replica's range belong to its descendants.
pub fn is_disowned(engine: &dyn Engine, partition: PartitionId) -> Result<bool, PartitionError> {
    Ok(engine.get(&layout::disowned_key(partition))?.is_some())
}

/// Whether the engine holds any state of the replica, even that of an interrupted installation.
pub fn has_state(engine: &dyn Engine, partition: PartitionId) -> Result<bool, PartitionError> {
    Ok(engine.get(&layout::header_key(partition))?.is_some()
        || engine.get(&layout::installing_key(partition))?.is_some())
}

/// Whether the items of the replica's range are part of its state.
pub fn holds_items(engine: &dyn Engine, partition: PartitionId) -> Result<bool, PartitionError> {
    Ok(has_state(engine, partition)? && !is_disowned(engine, partition)?)
}

/// Marks an empty replica of a retired parent as disowned, because it may replay writes that its children have
/// superseded.
pub fn disown_if_empty(engine: &dyn Engine, partition: PartitionId) -> Result<(), PartitionError> {
    if !has_state(engine, partition)? {
        let mut batch = Batch::new();
        batch.put(layout::disowned_key(partition), [1]);
        engine.write(batch)?;
    }
    Ok(())
}

/// Whether the replica was created by its parent's seal and has accepted no command since. It is then valid
/// without a Raft log.
pub fn is_new_child(engine: &dyn Engine, spec: &PartitionSpec) -> Result<bool, PartitionError> {
    Ok(engine.get(&layout::installing_key(spec.partition))?.is_none()
        && Marks::load(engine, spec)?.birth.is_some()
        && Header::load(engine, spec)?.incarnation == Incarnation(0))
}
