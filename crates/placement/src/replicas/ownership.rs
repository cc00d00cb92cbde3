//! Ensures that at most one replica on this node owns a key, although ancestors and descendants share their items.
//!
//! # Invariants
//!
//! - A replica is not opened while an ancestor here may still write the items of its range.
//! - An empty replica of a retired parent never owns items: its children are durable on a majority without it.
//! - Only a current catalog lets an empty replica delete the items in its range.
//!
//! Tested by `cluster_tests/splits` and by the cluster simulation.

use crate::errors::ReplicaError;
use crate::replicas::assigned::spec_of;
use crate::replicas::local::LocalReplicas;
use meridian_base::PartitionId;
use meridian_control::region::{PartitionRecord, RegionState, Stage, TableRecord};
use meridian_partition::{PartitionError, PartitionReplica, PartitionSpec, leftovers, ownership};
use meridian_replica::context::NodeContext;
use meridian_replica::partitions::partition_machine::Access;
use meridian_runtime as rt;
use meridian_storage::Engine;
use std::sync::{Arc, Mutex};

/// Whether no ancestor of a partition owns its items on this node.
pub fn may_open(replicas: &LocalReplicas, state: &RegionState, record: &PartitionRecord) -> bool {
    let node = &replicas.node;
    rt::planted!(EarlyChild, return true);
    let Some(parent) = record.parent else { return true };
    // A lagging catalog may show the children of an aborted split. Opening them would delete the items of the
    // children for which the parent was sealed later.
    let seal = node.hosting.marks(parent).and_then(|marks| marks.seal.clone());
    if record.stage == Stage::Pending && seal.is_none_or(|seal| !seal.children.contains(&record.id))
    {
        return false;
    }
    // An ancestor that has left the catalog is inert once it is closed and no longer being rebuilt.
    let mut busy =
        Vec::from_iter(replicas.moving.lock().expect("the lock is not poisoned").iter().copied());
    busy.extend(node.hosting.partition_ids_of(|table| table == record.table));
    let is_removed_owner = |id: &PartitionId| {
        record.id.may_descend_from(*id)
            && state.partitions().get(id).is_none()
            && !has_disowned(node, *id)
    };
    let may_own = |ancestor: &PartitionRecord| {
        let is_here = ancestor.stage != Stage::Retired
            || busy.contains(&ancestor.id)
            || ownership::has_state(node.engine.as_ref(), ancestor.id).unwrap_or(true);
        is_here && !has_disowned(node, ancestor.id)
    };
    !busy.iter().any(is_removed_owner) && !state.ancestors(record).any(may_own)
}

/// Whether opening a replica could delete the items of its descendants. A node that stops while it removes a retired
/// parent keeps the parent's log, and may restart with a catalog from before the split.
pub fn needs_current_catalog(
    node: &NodeContext,
    record: &PartitionRecord,
    table: &TableRecord,
) -> bool {
    let Ok(spec) = spec_of(node, record, table) else { return true };
    leftovers::would_delete_items(node.engine.as_ref(), &spec).unwrap_or(true)
}

/// Makes the region group's commit index durable. Call it before a replica's data is deleted, so that a power failure
/// cannot restore a catalog that still needs that data.
pub async fn persist_catalog(node: &NodeContext) -> Result<(), ReplicaError> {
    node.log
        .write_durably(Vec::new())
        .await
        .map_err(|error| ReplicaError::SyncLog(error.to_string()))
}

/// An open replica counts as an owner until it has stopped serving reads.
fn has_disowned(node: &NodeContext, id: PartitionId) -> bool {
    match node.hosting.partition(id) {
        Some(hosted) => hosted.replica.access() == Access::Disowned,
        None => ownership::is_disowned(node.engine.as_ref(), id).unwrap_or(false),
    }
}

/// The engine flush that makes a seal durable. Both children share it, because one batch creates them.
#[derive(Clone, Default)]
pub struct SealFlush(Arc<Mutex<bool>>);

impl SealFlush {
    /// The caller must have seen the seal's batch in the engine.
    fn run_once(&self, engine: &dyn Engine) -> Result<(), PartitionError> {
        let mut is_done = self.0.lock().expect("the lock is not poisoned");
        if !*is_done {
            engine.persist()?;
            *is_done = true;
        }
        Ok(())
    }
}

/// Opens the engine's copy of a replica. It may block. `keeps_state` is set if the replica has a log, or has just been
/// loaded.
pub fn open(
    engine: Arc<dyn Engine>,
    spec: PartitionSpec,
    keeps_state: bool,
    stage: Stage,
    flush: &SealFlush,
) -> Result<PartitionReplica, PartitionError> {
    let mut is_new_child = !keeps_state && ownership::is_new_child(engine.as_ref(), &spec)?;
    rt::planted!(NewbornDeleted, is_new_child = false);
    if is_new_child {
        // A new child's log begins after the seal, so it cannot restore the parent's writes after a crash.
        flush.run_once(engine.as_ref())?;
    } else if !keeps_state {
        // The engine's data was left by a replica whose log was dropped.
        PartitionReplica::for_install(Arc::clone(&engine), spec.clone()).destroy()?;
    }
    rt::planted!(RetiredOwner, return PartitionReplica::open_or_empty(engine, spec));
    if stage == Stage::Retired {
        ownership::disown_if_empty(engine.as_ref(), spec.partition)?;
    }
    PartitionReplica::open_or_empty(engine, spec)
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_base::{Position, RegionId, TableId};
    use meridian_model::{KeyKind, KeyRange, KeySchema};
    use meridian_partition::{Birth, Header, Marks, layout};
    use meridian_storage::{Batch, MemoryEngine};

    #[test]
    fn a_child_is_durable_before_it_gets_a_log() {
        let spec = PartitionSpec {
            table: TableId(7),
            partition: PartitionId(20),
            region: RegionId::new(1),
            range: KeyRange::full(),
            schema: KeySchema::simple("p", KeyKind::S),
            local: Vec::new(),
        };
        let birth = Birth { parent: PartitionId(16), position: Position(1), commit_ms: 1 };
        let marks = Marks { birth: Some(birth), ..Marks::default() };
        let engine = Arc::new(MemoryEngine::new());
        let mut seal = Batch::new();
        let sibling = PartitionSpec { partition: PartitionId(21), ..spec.clone() };
        for child in [spec.partition, sibling.partition] {
            seal.put(layout::marks_key(child), marks.encode());
            seal.put(layout::header_key(child), Header::default().encode());
        }
        engine.write(seal).unwrap();

        let flush = SealFlush::default();
        let later = layout::header_key(PartitionId(30));
        for child in [spec, sibling] {
            open(Arc::<MemoryEngine>::clone(&engine), child.clone(), false, Stage::Pending, &flush)
                .unwrap();
            let durable = engine.crash();
            assert_eq!(Marks::load(&durable, &child).unwrap(), marks);
            assert!(durable.get(&later).unwrap().is_none(), "the sibling flushed again");
            let mut unrelated = Batch::new();
            unrelated.put(later.clone(), Header::default().encode());
            engine.write(unrelated).unwrap();
        }
    }
}
