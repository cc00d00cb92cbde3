//! Removes the remains of replicas that were dropped while the node was down, whose removal was interrupted, or
//! that a late seal created after they had moved away. Their Raft log entries would otherwise pin the log that
//! all groups share.
//!
//! # Invariants
//!
//! - Nothing is removed based on a stale region state, which could delete a replica that has since
//!   been reassigned here, or a child that the state does not show yet.
//! - A replica's log is removed last, so an interrupted removal is detected again.
//!
//! Tested by `cluster_tests/recovery/leftovers.rs` and `cluster_tests/splits`.

use crate::errors::ReplicaError;
use crate::replicas::assigned::{is_assigned_here, spec_of};
use crate::replicas::local::LocalReplicas;
use crate::replicas::ownership::persist_catalog;
use meridian_base::{GroupId, PartitionId, TableId};
use meridian_control::region::{Catalog, RegionState, Stage};
use meridian_model::KeyRange;
use meridian_partition::{PartitionReplica, leftovers, ownership};
use meridian_replica::context::NodeContext;
use meridian_runtime as rt;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The partitions that have data in the log or the engine, but no replica on this node.
async fn unhosted_partitions(node: &NodeContext) -> Result<BTreeSet<PartitionId>, ReplicaError> {
    let engine = Arc::clone(&node.engine);
    let stored = rt::blocking(move || leftovers::stored_partitions(engine.as_ref())).await;
    let mut found = stored?;
    found.extend(node.log.unopened_groups().into_iter().filter_map(
        |group| match GroupId::from_u64(group) {
            GroupId::Partition(id) => Some(id),
            GroupId::Global(_) | GroupId::Region => None,
        },
    ));
    found.retain(|id| !node.hosting.has_replica(*id));
    Ok(found)
}

/// Removes all orphaned replicas, and fails if any must wait for a later attempt. `is_assigned` tells which partitions
/// this node's catalog assigns to it.
pub async fn remove(
    replicas: &LocalReplicas,
    is_assigned: impl Fn(PartitionId) -> bool,
) -> Result<(), ReplicaError> {
    let node = &replicas.node;
    let mut orphans = unhosted_partitions(node).await?;
    orphans.retain(|id| !is_assigned(*id));
    if orphans.is_empty() {
        return Ok(());
    }
    let state = node.confirmed_region_state().await;
    let state = state.ok_or(ReplicaError::UnconfirmedState)?;
    let catalog = Catalog::of(&state);
    orphans.retain(|id| {
        catalog.partition(*id).is_none_or(|record| !is_assigned_here(replicas, &catalog, record))
    });
    if orphans.is_empty() {
        return Ok(());
    }
    persist_catalog(node).await?;
    if orphans.iter().any(|id| {
        replicas.moving.lock().expect("the lock is not poisoned").contains(id)
            || node.hosting.has_replica(*id)
    }) {
        return Err(ReplicaError::UnassignedInUse);
    }
    if orphans.iter().any(|id| catalog.partition(*id).is_none()) {
        remove_unowned_items(replicas, &state).await?;
    }
    for id in orphans {
        let known = catalog
            .partition(id)
            .and_then(|record| Some((record, catalog.table_by_id(record.table)?)));
        let spec = known.map(|(record, table)| spec_of(node, record, table)).transpose()?;
        let engine = Arc::clone(&node.engine);
        let removed = rt::blocking(move || match spec {
            Some(spec) => PartitionReplica::for_install(engine, spec).destroy(),
            None => leftovers::remove_partition(&engine, id),
        });
        removed.await?;
        node.log
            .forget(GroupId::Partition(id).to_u64())
            .await
            .map_err(|error| ReplicaError::DeleteLog(error.to_string()))?;
        tracing::info!(partition = id.0, "deleted the data of an orphaned replica");
    }
    Ok(())
}

/// The range of a partition that has left the catalog is unknown, so its items are those that no other replica
/// here owns.
async fn remove_unowned_items(
    replicas: &LocalReplicas,
    state: &RegionState,
) -> Result<(), ReplicaError> {
    let node = &replicas.node;
    let moving = replicas.moving.lock().expect("the lock is not poisoned").clone();
    if moving
        .iter()
        .any(|id| !state.is_not_yet_created(*id) && state.partitions().get(id).is_none())
    {
        return Err(ReplicaError::RemovedInUse);
    }

    let mut kept: BTreeMap<TableId, Vec<KeyRange>> = BTreeMap::new();
    // Ancestors come first, so a range is kept even if a seal transfers it to the children meanwhile.
    let mut hosted = node.hosting.partition_ids_of(|_| true);
    hosted.sort_by_key(|id| id.counter());
    for spec in hosted.into_iter().filter_map(|id| node.hosting.spec(id)) {
        if !ownership::is_disowned(node.engine.as_ref(), spec.partition)? {
            kept.entry(spec.table).or_default().push(spec.range);
        }
    }
    for record in state.partitions().values() {
        let may_own = record.stage != Stage::Retired && record.replicas.holds(node.id())
            || moving.contains(&record.id)
            || ownership::holds_items(node.engine.as_ref(), record.id)?;
        if may_own {
            kept.entry(record.table).or_default().push(record.range.clone());
        }
    }
    let engine = Arc::clone(&node.engine);
    let removed = rt::blocking(move || {
        let mut tables = leftovers::stored_tables(engine.as_ref())?.into_iter();
        tables.try_for_each(|table| {
            leftovers::remove_outside(&engine, table, kept.remove(&table).unwrap_or_default())
        })
    });
    Ok(removed.await?)
}
