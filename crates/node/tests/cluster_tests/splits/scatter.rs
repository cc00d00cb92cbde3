//! The order in which scattered entries reach the children of a partition.

use crate::cluster_tests::harness::testing::{Cluster, answered, awake, eventually};
use crate::cluster_tests::tables::indexes::{added, is_active, update};
use futures_util::FutureExt;
use meridian_api::backend::Backend;
use meridian_base::Position;
use meridian_node::Node;
use meridian_partition::IndexBatch;
use meridian_placement::splits::procedure::{Cause, Splitter};
use meridian_replica::messages::items::ItemRequest;
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_replica::refused::ItemError;
use meridian_runtime as rt;
use std::cell::RefCell;
use std::sync::Arc;
use tokio::sync::watch;

/// Scatters two entries of a sealed parent, while another request discovers the seal between them. Returns the number
/// of entries in each request.
async fn scatter_across_a_seal(node: &Node, parent: &HostedPartition) -> Vec<usize> {
    let items = &node.context.items;
    let table = parent.spec.table;
    let source = node.table("t").unwrap().partitions[0];
    let batch = IndexBatch { source, upto: Position(0), is_backfill: false, entries: Vec::new() };
    let request = ItemRequest::IndexBatch(batch);
    let runtime = tokio::runtime::Handle::current();
    let await_refusal = || {
        runtime.block_on(eventually("the parent refuses", async || {
            let response = items.send_to_partition(table, parent.spec.partition, &request).await;
            matches!(response, Err(ItemError::Moved))
        }));
    };
    // A nested `block_on` on this thread would consume the wake-ups of the test's other futures.
    let discover_seal = || std::thread::scope(|scope| scope.spawn(await_refusal).join().unwrap());
    let first = parent.spec.range.start.clone();
    let second = [first.as_slice(), &[0]].concat();
    let sizes = RefCell::new(Vec::new());
    let sent = items.scatter(
        table,
        vec![first, second.clone()],
        |key| {
            if *key == second {
                discover_seal();
            }
            key.as_slice()
        },
        |keys| {
            sizes.borrow_mut().push(keys.len());
            request.clone()
        },
    );
    // Only the grouping matters, so a request may time out.
    let _ = sent.await;
    sizes.into_inner()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_batch_is_not_divided_between_a_parent_and_its_child() {
    let cluster = Cluster::start(1).await;
    cluster.make_table().await;
    let node = cluster.node(1);
    update(node, &added("by-v")).await;
    is_active(node, "by-v").await;
    let index = node.table("t").unwrap().indexes[0].id;
    let id = node.context.catalog().partitions_of(index).next().unwrap().id;
    let parent = awake(node, id).await;
    let splitter = answered(async || Splitter::claim(&node.splits, &parent).ok_or("busy")).await;

    let (release, is_released) = watch::channel(false);
    let observed = Arc::clone(&parent);
    rt::set_interceptor(Box::new(move |point| {
        let is_held = matches!(point, rt::Point::Progress("split sealed"))
            && observed.replica.marks().seal.is_some();
        let mut is_released = is_released.clone();
        is_held.then(|| async move { drop(is_released.wait_for(|it| *it).await) }.boxed())
    }));
    let splitting = eventually("the parent is sealed", async || {
        parent.record_request();
        let _ = splitter.split(Cause::Manual).await;
        parent.replica.marks().seal.is_some()
    });
    let scattering = async {
        eventually("the catalog has the children of the seal", async || {
            let marks = parent.replica.marks();
            let catalog = node.context.catalog();
            marks.seal.as_ref().is_some_and(|seal| catalog.partition(seal.children[0]).is_some())
        })
        .await;
        let sizes = scatter_across_a_seal(node, &parent).await;
        release.send_replace(true);
        sizes
    };
    let ((), sizes) = futures_util::future::join(splitting, scattering).await;
    assert!(!sizes.is_empty() && sizes.iter().all(|size| *size == 2), "{sizes:?}");
    rt::set_interceptor(Box::new(|_| None));
    drop(splitter);
    cluster.stop().await;
}
