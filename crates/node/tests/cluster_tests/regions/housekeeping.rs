//! The bookkeeping of a change log: trims, held notes, and the changes that a new leader resends.

use crate::cluster_tests::harness::testing::{
    Cluster, TIMEOUT, answered, awake, eventually, pause_replication, put,
};
use futures_util::{FutureExt, StreamExt};
use meridian_api::backend::Backend;
use meridian_base::{
    Announcement, Cause, Change, Hlc, Incarnation, Origin, PartitionId, Position, RegionId,
    Version, VersionVector,
};
use meridian_geo::ReplicationBatch;
use meridian_model::{AttributeValue, Key};
use meridian_node::Node;
use meridian_partition::Consumer;
use meridian_partition::logs::findings;
use meridian_replica::partitions::pipeline::InternalRequest;
use meridian_replication::batch::SequencedBatch;
use meridian_replication::housekeeping::Cleaner;
use meridian_replication::receive::receive;
use meridian_runtime as rt;
use std::sync::Arc;

/// More than one order removes, and one of a round before.
const CHANGES: u64 = 9_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_change_log_is_trimmed_up_to_its_readers_at_once() {
    let cluster = Cluster::start_with(1, |options| options.options.partitions = 1).await;
    cluster.make_table().await;
    let node = cluster.node(1);
    let writes = (0..CHANGES).map(|n| async move { put(node, &format!("k{n}"), "v").await });
    futures_util::stream::iter(writes).buffer_unordered(500).collect::<Vec<()>>().await;
    let hosted = node.context.hosting.partitions().remove(0);
    let written = hosted.replica.header().position;
    assert!(written.0 >= CHANGES);
    let cleaner = Cleaner::new(Arc::clone(&node.replication), Arc::clone(&hosted));
    cleaner.trim(written, rt::now() + TIMEOUT).await;
    assert_eq!(hosted.replica.header().trimmed, written);
    cluster.stop().await;
}

/// What makes a pipeline store its held notes.
#[derive(Debug, Clone, Copy)]
enum Trigger {
    Write,
    InternalRequest,
    Release,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_held_note_is_visible_to_the_leader_and_needs_no_entry_beside_a_write() {
    let cluster = Cluster::start_with(1, |options| options.options.partitions = 1).await;
    cluster.make_table().await;
    let node = cluster.node(1);
    let mut closed = 0;
    for trigger in [Trigger::Write, Trigger::InternalRequest, Trigger::Release] {
        // An attempt fails if the partition's own tasks propose an entry meanwhile, or if the process stalls.
        eventually(&format!("{trigger:?} stores the note"), async || {
            put(node, "k", "v").await;
            let Some(hosted) = node.context.hosting.partitions().pop() else { return false };
            closed += 1;
            let announcement = Announcement {
                region: RegionId::new(2),
                partition: PartitionId(16),
                start: Vec::new(),
                end: None,
                closed: Hlc(closed),
                stable: Hlc(0),
            };
            let is_stored =
                || hosted.replica.marks().received.values().any(|it| *it == announcement);
            let applied = || hosted.replica.header().applied.map_or(0, |at| at.index.0);
            let before = applied();
            let mut stored =
                Box::pin(hosted.store_note(InternalRequest::Received(announcement.clone())));
            let is_held = stored.as_mut().now_or_never().is_none()
                && hosted.flush().await.is_ok()
                && hosted.pacing.announcements().contains(&announcement)
                && !is_stored();
            if !is_held {
                return false;
            }
            match trigger {
                Trigger::Write => put(node, "k", &closed.to_string()).await,
                Trigger::InternalRequest => {
                    let _ = hosted.execute_internal(InternalRequest::CancelSplit).await;
                }
                Trigger::Release => hosted.release_notes(),
            }
            hosted.flush().await.is_ok()
                && is_stored()
                && applied() == before + 1
                && matches!(stored.await, Ok(true))
        })
        .await;
    }
    cluster.stop().await;
}

pub(super) fn encoded_key(key: &str) -> Vec<u8> {
    Key { partition: AttributeValue::S(key.to_owned()), sort: None }.encode().into_bytes()
}

pub(super) struct Deletion<'a> {
    key: &'a str,
    hlc: Hlc,
    commit_ms: u64,
}

impl<'a> Deletion<'a> {
    /// Its commit time stays recent however long the process stalls.
    pub(super) fn recent(key: &'a str, now_ms: u64) -> Self {
        Deletion { key, hlc: Hlc::from_ms(now_ms + 100), commit_ms: now_ms + 600_000 }
    }
}

/// Makes region 2 receive the first batch of a chain from a partition of region 1.
pub(super) async fn receive_deletions(
    cluster: &Cluster,
    partition: PartitionId,
    deletions: &[Deletion<'_>],
) {
    let sender = cluster.node(1);
    let table = sender.table("t").unwrap().id;
    let region = sender.context.region_id().unwrap();
    let link = sender.replication.regions.targets(table)[0].link;
    let incarnation = Incarnation(1);
    let changes = Vec::from_iter(deletions.iter().map(|deletion| Change {
        key: encoded_key(deletion.key),
        image: None,
        version: Version { hlc: deletion.hlc, region },
        base: VersionVector::default(),
        origin: Origin { region, partition, incarnation, position: Position(1) },
        cause: Cause::Write,
        commit_ms: deletion.commit_ms,
    }));
    let batch = ReplicationBatch {
        table,
        region,
        partition,
        incarnation,
        start: Vec::new(),
        end: None,
        after: Position(0),
        upto: Position(2),
        changes,
        closed: None,
        stable: Hlc(0),
        late: false,
        sent_ms: sender.now_ms(),
    };
    let payload = SequencedBatch { chain: 1, number: 0, tokens: Vec::new(), batch, link }.encode();
    answered(async || receive(&cluster.node(2).replication, &payload).await).await;
}

/// The encoded keys of the writes that a node has recorded as stranded.
pub(super) fn stranded_keys(node: &Node) -> Vec<Vec<u8>> {
    let view = node.context.engine.view().unwrap();
    let mut stranded = Vec::new();
    for partition in &node.table("t").unwrap().partitions {
        let spec = node.context.hosting.spec(*partition).unwrap();
        let records = findings::stranded(view.as_ref(), &spec, 0, 100).unwrap();
        stranded.extend(records.into_iter().map(|(_, record)| record.key));
    }
    stranded
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_change_that_is_only_resent_does_not_make_its_batch_late() {
    let cluster = Cluster::global_table(2).await;
    cluster.put(1, "resent", "newer").await;
    cluster.shows(2, "resent", "newer").await;
    let sender = cluster.node(1);
    // The receiver has never heard of these partitions, as if their leaders had sent to another node before.
    let send = async |partition: PartitionId, old_key: &str, old_version: Hlc, recent_key: &str| {
        let now_ms = sender.now_ms();
        let old = Deletion { key: old_key, hlc: old_version, commit_ms: now_ms - 9_000 };
        receive_deletions(&cluster, partition, &[old, Deletion::recent(recent_key, now_ms)]).await;
    };
    send(PartitionId(9_000), "resent", Hlc(1), "recent").await;
    send(PartitionId(9_001), "stranded", Hlc::from_ms(sender.now_ms() + 100), "other").await;

    let stranded = stranded_keys(cluster.node(2));
    assert!(stranded.contains(&encoded_key("stranded")), "{stranded:?}");
    assert!(!stranded.contains(&encoded_key("recent")), "{stranded:?}");
    cluster.stop().await;
}

/// The note of an earlier attempt can move the stored cursor past a replicator that has restarted.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replicator_behind_its_stored_cursor_does_not_copy_the_partition_again() {
    let cluster = Cluster::global_table(2).await;
    let node = cluster.node(1);
    let table = node.table("t").unwrap().id;
    let target = node.replication.regions.targets(table)[0].number;
    let partition = node.context.catalog().partition_at(table, &encoded_key("k")).unwrap().id;
    cluster.put(1, "k", "sent").await;
    cluster.shows(2, "k", "sent").await;
    let copy = Consumer::Copy(target);
    eventually("the first copy has ended", async || {
        awake(node, partition).await.cursor(copy).is_none()
    })
    .await;

    // The receiver rejects every batch, so the replicator keeps reading from the same position.
    cluster.node(2).faults.set_network_faults(&[pause_replication(2)]);
    cluster.put(1, "k", "rejected").await;
    let hosted = awake(node, partition).await;
    let _busy = hosted.sleep_state.keep_awake();
    let end = hosted.replica.header().position;
    eventually("the change log is trimmed", async || {
        for consumer in [Consumer::Region(target), Consumer::Stream] {
            let _ = hosted.execute_internal(InternalRequest::Cursor(consumer, end)).await;
        }
        let _ = hosted.execute_internal(InternalRequest::Trim(end)).await;
        hosted.replica.header().trimmed >= end
    })
    .await;
    let progress = &node.replication.regions.replication_progress;
    eventually("the replicator continues from the stored cursor", async || {
        progress.progress(partition, target).is_some_and(|it| it.acked >= end)
    })
    .await;
    assert_eq!(hosted.cursor(copy), None);
    cluster.stop().await;
}
