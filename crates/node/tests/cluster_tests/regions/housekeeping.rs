//! What nobody needs any more goes as fast as it comes.

use crate::cluster_tests::harness::testing::{Cluster, TIMEOUT, put};
use futures_util::StreamExt;
use meridian_replication::housekeeping::Cleaner;
use meridian_runtime as rt;
use std::sync::Arc;

/// More than one order removes, and one of a round before.
const CHANGES: u64 = 9_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_change_log_is_trimmed_up_to_its_readers_at_once() {
    let cluster = Cluster::start_with(1, |options| options.partitions = 1).await;
    cluster.make_table().await;
    let node = cluster.node(1);
    let writes = (0..CHANGES).map(|n| async move { put(node, &format!("k{n}"), "v").await });
    futures_util::stream::iter(writes).buffer_unordered(500).collect::<Vec<()>>().await;
    let hosted = node.hosting.partitions().remove(0);
    let written = hosted.replica.header().position;
    assert!(written.0 >= CHANGES);
    let cleaner = Cleaner::new(Arc::clone(&node.replication), Arc::clone(&hosted));
    cleaner.trim(written, rt::now() + TIMEOUT).await;
    assert_eq!(hosted.replica.header().trimmed, written);
    cluster.stop().await;
}
