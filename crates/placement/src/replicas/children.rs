//! Opens the children of a split as soon as the local replica of their parent is sealed. Writes to their keys
//! pause until then, so this does not wait for the reconciliation of other replicas.
//!
//! Tested by `cluster_tests/splits` of `meridian-node`.

use crate::replicas::local::LocalReplicas;
use crate::replicas::local::Moving;
use crate::replicas::ownership::SealFlush;
use crate::replicas::partitions::{Begins, open};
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

/// Retry interval while a pending child of this node is not open.
const RETRY: Duration = Duration::from_millis(50);

/// Runs until the node stops. Splits proceed concurrently, although the engine serializes their flushes.
pub async fn open_pending(node: Arc<LocalReplicas>) {
    let mut catalogs = node.control.watch_catalog();
    catalogs.mark_changed();
    let (mut jobs, mut running) = (Vec::new(), BTreeSet::new());
    loop {
        tokio::select! {
            biased;
            children = next_finished(&mut jobs) => {
                running.remove(&children);
            }
            changed = node.until_stopped(catalogs.changed()) => {
                let Some(Ok(())) = changed else { break };
                let catalog = Arc::clone(&catalogs.borrow_and_update());
                let splits = catalog.state().tables().values().flat_map(|table| table.splits.values());
                for children in splits.filter(|it| it.sealed.is_none()).map(|it| it.children) {
                    if running.insert(children) {
                        jobs.push(open_both(&node, children).map(move |()| children).boxed());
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
async fn open_both(node: &Arc<LocalReplicas>, children: [PartitionId; 2]) {
    let (mut catalogs, mut seals) = (node.control.watch_catalog(), node.hosting.seals.subscribe());
    loop {
        catalogs.mark_unchanged();
        seals.mark_unchanged();
        let flush = SealFlush::default();
        let opened = join_all(children.map(|id| open_child(node, id, flush.clone()))).await;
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
async fn open_child(node: &Arc<LocalReplicas>, id: PartitionId, flush: SealFlush) -> bool {
    // Read before the catalog, which is then at least as new.
    let may_create = node.control.region_freshness.get() == Freshness::Confirmed
        || node.log.knows(GroupId::Partition(id).to_u64());
    let catalog = node.catalog();
    let record = catalog.partition(id).filter(|one| one.stage == Stage::Pending);
    let Some(record) = record.filter(|one| assigned::is_held(node, &catalog, one)) else {
        return true;
    };
    let Some(table) = catalog.table_by_id(record.table) else { return true };
    if node.hosting.holds(id) {
        return true;
    }
    if !may_create || !ownership::may_open(node, catalog.state(), record) {
        return false;
    }
    let Some(moving) = Moving::begin(node, id) else { return false };
    if node.hosting.holds(id) {
        return true;
    }
    node.table_keys.follow(node);
    if let Err(why) = open(moving, record, table, Begins::Child(flush)).await {
        tracing::warn!(table = table.name, partition = id.0, %why, "a replica cannot be opened yet");
        return false;
    }
    let parent = record.parent.and_then(|parent| node.hosting.partition(parent));
    if let Some(child) = node.hosting.partition(id)
        && parent.is_some_and(|parent| parent.group.leading().is_some())
        && child.group.leader().is_none()
    {
        // Otherwise a member stands for election after the usual timeout.
        let _ = child.group.elect().await;
    }
    node.hosting.holds(id)
}
