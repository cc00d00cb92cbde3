//! A new leader takes over the archive of a partition before its predecessor has read anything back.
//!
//! Read-back reports a change as missing exactly when it uploads it again, so a false alarm shows as a new
//! segment.

use crate::cluster_tests::backup::archive::{Content, content, latest_ms, objects_of, restore};
use crate::cluster_tests::harness::faulty_store::{Fault, FaultyStore};
use crate::cluster_tests::harness::region::Region;
use crate::cluster_tests::harness::testing::{eventually, put, set_recovery};
use meridian_api::backend::Backend;
use meridian_archive::ObjectName;
use meridian_backup::archiving::base_backup::BaseBackupView;
use meridian_base::Position;
use meridian_partition::Consumer;
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_storage::EngineKind;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Longer than a test takes.
const NO_READ_BACK: Duration = Duration::from_secs(3600);

fn replicas(region: &Region) -> Vec<Arc<HostedPartition>> {
    region.nodes.values().flat_map(|node| node.context.hosting.partitions()).collect()
}

/// Writes to both partitions.
async fn write(region: &Region, value: &str) -> Content {
    let written: Content = (0..12).map(|n| (format!("k{n}"), value.to_owned())).collect();
    for (key, value) in &written {
        put(region.node(1), key, value).await;
    }
    written
}

/// Returns a time after all writes so far and before all later ones.
async fn archived_moment(region: &Region) -> u64 {
    let at_ms = region.node(1).now_ms() + 300;
    eventually("the moment is archived", async || latest_ms(region.node(1)).await > at_ms).await;
    at_ms
}

async fn take_base_backups(region: &Region) {
    let objects = objects_of(region.node(1));
    let mut taken = BTreeSet::new();
    eventually("each partition has another base backup", async || {
        for hosted in replicas(region) {
            // Only a leader can open a view.
            if let Ok(view) = BaseBackupView::open(&hosted).await {
                taken.insert(view.store(&hosted, &objects).await.unwrap().partition);
            }
        }
        taken.len() == 2
    })
    .await;
}

async fn start_nodes(region: &mut Region) {
    for id in [1, 2, 3] {
        region.start_node(id).await;
    }
    region.is_ready().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_before_a_base_backup_are_not_reported_as_missing() {
    let store = Arc::new(FaultyStore::new());
    let mut region =
        Region::start_with(EngineKind::Lsm, Arc::clone(&store) as _, NO_READ_BACK).await;
    // These changes are after the cursor and in the first base backup, so no segment ever contains them.
    store.set(Fault::Refuses);
    set_recovery(region.node(1), Some(1)).await;
    let cursor = |hosted: &Arc<HostedPartition>| hosted.cursor(Consumer::Archive);
    eventually("the cursors exist", async || {
        replicas(&region).iter().all(|one| cursor(one).is_some())
    })
    .await;
    write(&region, "in the first base backup").await;
    store.set(Fault::None);
    archived_moment(&region).await;
    // These are in segments that end before the newest base backup, two or more for each partition.
    for value in ["one", "two"] {
        write(&region, value).await;
        archived_moment(&region).await;
    }
    take_base_backups(&region).await;
    region.stop_nodes().await;
    let segments = store.names("/log/").await;

    region.archive.readback_interval = Duration::from_millis(100);
    start_nodes(&mut region).await;
    eventually("everything is read back", async || {
        for node in region.nodes.values() {
            node.context
                .control
                .region_state()
                .partitions()
                .keys()
                .for_each(|id| node.context.hosting.request_wake(*id, true));
        }
        let replicas = replicas(&region);
        let is_read = |one| cursor(one) == Some(one.replica.header().position);
        !replicas.is_empty() && replicas.iter().all(is_read)
    })
    .await;
    assert_eq!(store.names("/log/").await, segments);
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_base_backup_that_overtook_the_segments_leaves_no_gap() {
    let store = Arc::new(FaultyStore::new());
    let mut region = Region::start_with(EngineKind::Lsm, store, NO_READ_BACK).await;
    set_recovery(region.node(1), Some(1)).await;
    archived_moment(&region).await;
    let objects = objects_of(region.node(1));
    let table = region.node(1).table("t").unwrap();
    let mut watermarks = Vec::new();
    for partition in table.partitions.iter().copied() {
        watermarks.push(objects.partition_watermark(partition).await.unwrap().unwrap());
    }
    let expected = write(&region, "at the moment").await;
    let at_ms = archived_moment(&region).await;
    write(&region, "in the second base backup").await;
    take_base_backups(&region).await;
    region.stop_nodes().await;
    // The leaders stopped before they had uploaded any of these changes.
    for watermark in watermarks {
        let partition = watermark.partition;
        objects.delete(&objects.segments(partition, Position(0)).await.unwrap()).await.unwrap();
        objects.put(&ObjectName::Watermark { partition }, watermark.encode()).await.unwrap();
    }
    drop(objects);

    // The restore also has to spill, and its partitions have to take turns.
    region.archive.memory_bytes = 1024;
    start_nodes(&mut region).await;
    archived_moment(&region).await;
    restore(region.node(1), "r", at_ms).await;
    assert_eq!(content(region.node(1), "r", &expected).await, expected);
    region.stop().await;
}
