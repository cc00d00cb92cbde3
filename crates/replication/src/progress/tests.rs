//! Tests of the order in which batches are accepted.

use super::*;
use crate::batch::BatchAck;
use meridian_base::{Cause, Change, Incarnation, NodeId, Origin, Version, VersionVector};
use meridian_geo::{Ack, ReplicationBatch};

fn sequenced(chain: u64, number: u64, upto: u64, closed: Option<u64>) -> SequencedBatch {
    let batch = ReplicationBatch {
        table: TableId(1),
        region: RegionId::new(2),
        partition: PartitionId(16),
        incarnation: Incarnation(1),
        start: Vec::new(),
        end: None,
        after: Position(upto),
        upto: Position(upto),
        changes: Vec::new(),
        closed: closed.map(Hlc),
        stable: Hlc(0),
        late: false,
        sent_ms: 0,
    };
    SequencedBatch { chain, number, tokens: Vec::new(), batch, link: None }
}

async fn arrive(
    replication_progress: &Arc<ReplicationProgress>,
    sequenced: SequencedBatch,
) -> Result<Arrival, ChainError> {
    replication_progress.arrive(&sequenced, 10_000, Duration::ZERO).await
}

#[test]
fn a_sequenced_batch_round_trips() {
    let sent = sequenced(7, 3, 9, Some(90));
    assert_eq!(SequencedBatch::decode(&sent.encode()), Ok(sent));
    assert!(sequenced(7, 0, 0, None).is_copy());
    for leader_hint in [None, Some(NodeId(5))] {
        let table = TableId(1);
        let partition = PartitionId(16);
        let ack = Ack { table, partition, upto: Position(9), closed: Hlc(90) };
        let ack = BatchAck { ack, leader_hint, origin_is_lost: false };
        assert_eq!(BatchAck::decode(&ack.encode()), Ok(ack));
    }
}

#[tokio::test]
async fn a_closed_version_waits_for_the_batches_before_it() {
    let replication_progress = Arc::new(ReplicationProgress::default());
    let first = arrive(&replication_progress, sequenced(7, 0, 7, None)).await.unwrap();
    let second = arrive(&replication_progress, sequenced(7, 1, 7, Some(90))).await.unwrap();
    assert_eq!(second.committed(), Hlc(0));
    assert_eq!(first.committed(), Hlc(90));
}

#[tokio::test(start_paused = true)]
async fn many_announcements_are_stored_in_turn() {
    let replication_progress = Arc::new(ReplicationProgress::default());
    let mut stored = BTreeSet::new();
    for round in 0..3 {
        for partition in 0..3 * STORES_MAX as u64 {
            let mut sent = sequenced(7, round, 7, Some(90 + round));
            sent.batch.partition = PartitionId(partition);
            arrive(&replication_progress, sent).await.unwrap().committed();
        }
        let due = replication_progress.announcements_to_store();
        assert_eq!(due.len(), STORES_MAX);
        stored.extend(due.into_iter().map(|due| due.received.partition));
        tokio::time::advance(STORE_INTERVAL_IDLE).await;
    }
    assert_eq!(stored.len(), 3 * STORES_MAX);
}

#[tokio::test(start_paused = true)]
async fn the_first_announcement_of_a_chain_and_the_last_before_a_silence_do_not_wait() {
    let progress = Arc::new(ReplicationProgress::default());
    let may_wait =
        || Vec::from_iter(progress.announcements_to_store().iter().map(|it| it.may_wait));
    for chain in [7, 8] {
        for number in 0..3 {
            tokio::time::advance(STORE_INTERVAL_IDLE).await;
            let sent = sequenced(chain, number, 7, Some(10 * chain + number));
            arrive(&progress, sent).await.unwrap().committed();
            assert_eq!(may_wait(), [number > 0]);
        }
    }
    assert!(may_wait().is_empty());
    tokio::time::advance(SILENCE_MIN).await;
    assert_eq!(may_wait(), [false]);
    assert!(may_wait().is_empty());
}

#[tokio::test]
async fn a_batch_waits_for_the_one_before_it() {
    let replication_progress = Arc::new(ReplicationProgress::default());
    let late = sequenced(7, 1, 9, Some(90));
    let second = replication_progress.arrive(&late, 10_000, Duration::from_secs(10));
    let first = async {
        arrive(&replication_progress, sequenced(7, 0, 7, None)).await.unwrap().committed()
    };
    let (second, _) = futures_util::future::join(second, first).await;
    assert_eq!(second.unwrap().committed(), Hlc(90));
}

#[tokio::test]
async fn a_batch_after_one_that_failed_is_sent_back() {
    let replication_progress = Arc::new(ReplicationProgress::default());
    assert!(arrive(&replication_progress, sequenced(7, 1, 9, Some(90))).await.is_err());
    let first = arrive(&replication_progress, sequenced(7, 0, 7, None)).await.unwrap();
    let second = arrive(&replication_progress, sequenced(7, 1, 8, Some(80))).await.unwrap();
    drop(first);
    assert_eq!(second.committed(), Hlc(0));
    assert!(arrive(&replication_progress, sequenced(7, 2, 9, Some(90))).await.is_err());
    let again = arrive(&replication_progress, sequenced(8, 0, 7, Some(70))).await.unwrap();
    assert_eq!(again.committed(), Hlc(70));
    assert_eq!(replication_progress.last_announcements(&ALL_TABLES)[0].received.closed, Hlc(70));
    assert_eq!(replication_progress.announcements_to_store().len(), 1);
    assert_eq!(replication_progress.announcements_to_store().len(), 0);
}

#[tokio::test(start_paused = true)]
async fn the_next_batch_of_a_backlog_is_expected_for_long() {
    for (ages_ms, silent_s, origin_status, is_taken) in [
        ([100, 100], 1, OriginStatus::Newer, true),
        ([9_000, 100], 3, OriginStatus::Newer, false),
        ([9_000, 9_000], 90, OriginStatus::Newer, true),
        ([9_000, 9_000], 301, OriginStatus::Newer, false),
        ([9_000, 9_000], 301, OriginStatus::NothingNewer, true),
        ([9_000, 9_000], 3, OriginStatus::Moved, false),
        ([9_000, 9_000], 3, OriginStatus::Asleep, false),
        ([9_000, 9_000], 0, OriginStatus::Gone, false),
    ] {
        let replication_progress = Arc::new(ReplicationProgress::default());
        for (number, age_ms) in (0..).zip(ages_ms) {
            let mut sent = sequenced(7, number, 7 + number, None);
            let ReplicationBatch { region, partition, incarnation, upto, .. } = sent.batch;
            sent.batch.changes.push(Change {
                key: vec![1],
                image: None,
                version: Version { hlc: Hlc(1), region },
                base: VersionVector::default(),
                origin: Origin { region, partition, incarnation, position: upto },
                cause: Cause::Write,
                commit_ms: 10_000 - age_ms,
            });
            arrive(&replication_progress, sent).await.unwrap().committed();
        }
        tokio::time::advance(Duration::from_secs(silent_s)).await;
        replication_progress.forget_origins(|_| origin_status);
        let next = arrive(&replication_progress, sequenced(7, 2, 9, None)).await;
        assert_eq!(next.is_ok(), is_taken, "{ages_ms:?}, {silent_s} s, {origin_status:?}");
    }
}
