//! Opens the children of a split as soon as the local replica of their parent is sealed. Writes to their keys
//! pause until then, so this does not wait for the reconciliation of other replicas.
//!
//! Tested by `cluster_tests/splits` of `meridian-node`.

use crate::replicas::local::LocalReplicas;
use crate::replicas::local::ReplicaGuard;
use crate::replicas::ownership::SealFlush;
use crate::replicas::partitions::{StartState, open};
use crate::replicas::{assigned, ownership};
use crate::splits::next_finished;
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use meridian_base::{GroupId, PartitionId};
use meridian_control::region::Stage;
use meridian_replica::control::freshness::Freshness;
use meridian_runtime as rt;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The retry interval while a pending child that is assigned to this node is not open.
const RETRY: Duration = Duration::from_millis(50);

/// Runs until the node stops. Splits proceed concurrently, although the engine serializes their flushes.
pub async fn open_pending(replicas: Arc<LocalReplicas>) {
    let mut catalogs = replicas.node.control.watch_catalog();
    catalogs.mark_changed();
    let mut jobs = Vec::new();
    let mut running = BTreeSet::new();
    loop {
        tokio::select! {
            biased;
            children = next_finished(&mut jobs) => {
                running.remove(&children);
            }
            changed = replicas.node.until_stopped(catalogs.changed()) => {
                let Some(Ok(())) = changed else { break };
                let catalog = Arc::clone(&catalogs.borrow_and_update());
                let splits = catalog.state().tables().values().flat_map(|table| table.splits.values());
                for children in splits.filter(|it| it.sealed.is_none()).map(|it| it.children) {
                    if running.insert(children) {
                        jobs.push(open_both(&replicas, children).map(move |()| children).boxed());
                    }
                }
            }
        }
    }
    // Opening a replica is not cancellation-safe.
    while !jobs.is_empty() {
        next_finished(&mut jobs).await;
    }
}

/// Returns when nothing is left to do for either child, or when the node stops.
async fn open_both(replicas: &Arc<LocalReplicas>, children: [PartitionId; 2]) {
    let node = &replicas.node;
    let mut catalogs = node.control.watch_catalog();
    let mut seals = node.hosting.seals.subscribe();
    loop {
        catalogs.mark_unchanged();
        seals.mark_unchanged();
        let flush = SealFlush::default();
        let opened = join_all(children.map(|id| open_child(replicas, id, flush.clone()))).await;
        if opened.into_iter().all(|is_done| is_done) {
            return;
        }
        let is_running = async {
            tokio::select! {
                biased;
                changed = catalogs.changed() => changed.is_ok(),
                _ = seals.changed() => true,
                () = rt::sleep(RETRY) => true,
            }
        };
        let Some(true) = node.until_stopped(is_running).await else { return };
    }
}

/// Returns true if nothing is left to do for the child on this node.
async fn open_child(replicas: &Arc<LocalReplicas>, id: PartitionId, flush: SealFlush) -> bool {
    let node = &replicas.node;
    // Read the freshness before the catalog, which is then at least as new.
    let may_create = node.control.region_freshness.get() == Freshness::Confirmed
        || node.log.has_group(GroupId::Partition(id).to_u64());
    let catalog = node.catalog();
    let record = catalog.partition(id).filter(|one| one.stage == Stage::Pending);
    let Some(record) = record.filter(|one| assigned::is_assigned_here(replicas, &catalog, one))
    else {
        return true;
    };
    let Some(table) = catalog.table_by_id(record.table) else { return true };
    if node.hosting.has_replica(id) {
        return true;
    }
    if !may_create || !ownership::may_open(replicas, catalog.state(), record) {
        return false;
    }
    let Some(guard) = ReplicaGuard::begin(replicas, id) else { return false };
    if node.hosting.has_replica(id) {
        return true;
    }
    replicas.table_keys.follow(node);
    if let Err(error) = open(guard, record, table, StartState::Child(flush)).await {
        tracing::warn!(table = table.name, partition = id.0, why = %error, "a replica cannot be opened yet");
        return false;
    }
    let parent = record.parent.and_then(|parent| node.hosting.partition(parent));
    if let Some(child) = node.hosting.partition(id)
        && parent.is_some_and(|parent| parent.group.leader_term().is_some())
        && child.group.leader().is_none()
    {
        // If this fails, a member campaigns after the usual election timeout.
        let _ = child.group.elect().await;
    }
    node.hosting.has_replica(id)
}
