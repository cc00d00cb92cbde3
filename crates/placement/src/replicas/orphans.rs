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

use crate::replicas::assigned::{is_held, spec_of};
use crate::replicas::local::LocalReplicas;
use meridian_base::{GroupId, PartitionId, TableId};
use meridian_control::region::{Catalog, RegionState, Stage};
use meridian_model::KeyRange;
use meridian_partition::{PartitionError, PartitionReplica, leftovers, ownership};
use meridian_runtime as rt;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The partitions of which the log or the engine holds something, and that have no replica here.
async fn unhosted(node: &LocalReplicas) -> Result<BTreeSet<PartitionId>, String> {
    let engine = Arc::clone(&node.engine);
    let stored = rt::blocking(move || leftovers::partitions_held(engine.as_ref())).await;
    let mut found = stored.map_err(|error| error.to_string())?;
    found.extend(node.log.unopened().into_iter().filter_map(|group| {
        match GroupId::from_u64(group) {
            GroupId::Partition(id) => Some(id),
            GroupId::Global(_) | GroupId::Region => None,
        }
    }));
    found.retain(|id| !node.hosting.holds(*id));
    Ok(found)
}

/// Removes all there is; an error where some is left for the next time. `is_assigned` tells what this node is to
/// hold, as far as it knows.
pub async fn remove(
    node: &LocalReplicas,
    is_assigned: impl Fn(PartitionId) -> bool,
) -> Result<(), String> {
    let mut left = unhosted(node).await?;
    left.retain(|id| !is_assigned(*id));
    if left.is_empty() {
        return Ok(());
    }
    let state = node.region_as_of_now().await;
    let state = state.ok_or("cannot confirm the region's current state")?;
    let catalog = Catalog::of(&state);
    left.retain(|id| catalog.partition(*id).is_none_or(|record| !is_held(node, &catalog, record)));
    if left.iter().any(|id| {
        node.moving.lock().expect("no holder panics").contains(id) || node.hosting.holds(*id)
    }) {
        return Err("a replica that is no longer assigned is still being rebuilt".to_owned());
    }
    if left.iter().any(|id| catalog.partition(*id).is_none()) {
        remove_unowned_items(node, &state).await?;
    }
    for id in left {
        let known = catalog
            .partition(id)
            .and_then(|record| Some((record, catalog.table_by_id(record.table)?)));
        let spec = known.map(|(record, table)| spec_of(node, record, table)).transpose()?;
        let engine = Arc::clone(&node.engine);
        let removed = rt::blocking(move || match spec {
            Some(spec) => PartitionReplica::for_install(engine, spec).destroy(),
            None => leftovers::remove_partition(&engine, id),
        });
        removed.await.map_err(|error| error.to_string())?;
        node.log.forget(GroupId::Partition(id).to_u64()).await?;
        tracing::info!(partition = id.0, "deleted the data of an orphaned replica");
    }
    Ok(())
}

/// The range of a partition that has left the catalog is unknown, so its items are those that no other replica
/// here owns.
async fn remove_unowned_items(node: &LocalReplicas, state: &RegionState) -> Result<(), String> {
    let moving = node.moving.lock().expect("no holder panics").clone();
    if moving.iter().any(|id| !state.is_to_come(*id) && state.partitions().get(id).is_none()) {
        return Err("a replica of a removed partition is still being rebuilt".to_owned());
    }
    let failed = |error: PartitionError| error.to_string();
    let mut kept: BTreeMap<TableId, Vec<KeyRange>> = BTreeMap::new();
    // Ancestors come first, so a range is kept even if a seal passes it on meanwhile.
    let mut hosted = node.hosting.ids_of(|_| true);
    hosted.sort_by_key(|id| id.counter());
    for spec in hosted.into_iter().filter_map(|id| node.hosting.spec(id)) {
        if !ownership::is_disowned(node.engine.as_ref(), spec.partition).map_err(failed)? {
            kept.entry(spec.table).or_default().push(spec.range);
        }
    }
    for record in state.partitions().values() {
        let may_own = record.stage != Stage::Retired && record.replicas.holds(node.id())
            || moving.contains(&record.id)
            || ownership::holds_items(node.engine.as_ref(), record.id).map_err(failed)?;
        if may_own {
            kept.entry(record.table).or_default().push(record.range.clone());
        }
    }
    let engine = Arc::clone(&node.engine);
    let removed = rt::blocking(move || {
        let mut tables = leftovers::tables_held(engine.as_ref())?.into_iter();
        tables.try_for_each(|table| {
            leftovers::remove_outside(&engine, table, kept.remove(&table).unwrap_or_default())
        })
    });
    removed.await.map_err(failed)
}
