//! Small requests that change large items, and therefore need several commands.

use crate::cluster_tests::harness::testing::{Cluster, answered, strong_get};
use crate::cluster_tests::tables::streams::turn_on;
use crate::cluster_tests::tables::transact::single_partition;
use futures_util::FutureExt;
use meridian_api::backend::Backend;
use meridian_api::transactions::transact::{CancelReason, TransactWrite, TransactWriteOutcome};
use meridian_base::{
    Cause, Change, GroupId, Hlc, Incarnation, Origin, PartitionId, Position, RegionId, Version,
    VersionVector,
};
use meridian_expression::{Condition, ExpressionKind, Placeholders, Update};
use meridian_model::{AttributeValue, Key};
use meridian_partition::{Action, ReadLimits, ReplicatedOutcome, Returns, Write, read_changes};
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_runtime as rt;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// With their old images, they exceed what a transaction can write in one command.
const ITEMS: usize = 14;

fn key(number: usize) -> Key {
    Key { partition: AttributeValue::S(format!("item-{number}")), sort: None }
}

async fn large_items(dir: &Path) -> (Cluster, Arc<HostedPartition>) {
    let (cluster, hosted) = single_partition(dir).await;
    for number in 0..ITEMS {
        cluster.put(1, &format!("item-{number}"), &"x".repeat(390_000)).await;
    }
    (cluster, hosted)
}

/// Enables a stream, and returns the position at which it begins.
async fn log_old_images(cluster: &Cluster, hosted: &HostedPartition) -> Position {
    turn_on(cluster.node(1)).await;
    hosted.replica.header().position
}

/// Actions that set an attribute in `count` items. The last large item has the condition.
fn updates(cluster: &Cluster, count: usize, condition: &str) -> Vec<TransactWrite> {
    let node = cluster.node(1);
    let values = BTreeMap::from([(":x".to_owned(), AttributeValue::Bool(true))]);
    let mut placeholders = Placeholders::new(None, Some(values)).unwrap();
    let update = Update::parse("SET touched = :x", &mut placeholders).unwrap();
    let condition = Condition::parse(ExpressionKind::Condition, condition, &mut placeholders);
    let action = |number| TransactWrite {
        table: node.table("t").unwrap(),
        write: Write {
            key: key(number),
            action: Action::Update(update.clone()),
            condition: None,
            returns: Returns::default(),
        },
    };
    let mut writes: Vec<TransactWrite> = (0..count).map(action).collect();
    writes[ITEMS - 1].write.condition = Some(condition.unwrap());
    writes
}

async fn update_all(cluster: &Cluster, condition: &str) -> TransactWriteOutcome {
    let node = cluster.node(1);
    let writes = updates(cluster, ITEMS, condition);
    // On a busy machine, an attempt can time out, and its intents then cancel the next one.
    answered(async || match node.transact_write(writes.clone(), None, None).await {
        Ok(TransactWriteOutcome::Cancelled(reasons))
            if reasons.contains(&Some(CancelReason::Conflict)) =>
        {
            Err("a conflict".to_owned())
        }
        outcome => outcome.map_err(|error| format!("{error:?}")),
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_on_large_items_takes_several_commands_and_stays_atomic() {
    let dir = tempfile::tempdir().unwrap();
    let (cluster, hosted) = large_items(dir.path()).await;
    let before = log_old_images(&cluster, &hosted).await;

    let mut reasons = vec![None; ITEMS];
    reasons[ITEMS - 1] = Some(CancelReason::ConditionFailed(None));
    let outcome = update_all(&cluster, "attribute_not_exists(v)").await;
    assert_eq!(outcome, TransactWriteOutcome::Cancelled(reasons));
    assert_eq!(hosted.replica.header().position, before, "a cancelled transaction has written");

    let outcome = update_all(&cluster, "attribute_exists(v)").await;
    assert!(matches!(outcome, TransactWriteOutcome::Done(done) if done.len() == ITEMS));
    let limits = ReadLimits { records: 100, bytes: usize::MAX };
    let log = read_changes(hosted.engine.as_ref(), hosted.spec.partition, before, limits);
    let records = log.unwrap().records;
    assert_eq!(records.len(), ITEMS);
    assert!(records[0].transacted_ms.is_some(), "the transaction took one command");
    assert!(records.iter().all(|record| record.transacted_ms == records[0].transacted_ms));
    cluster.stop().await;
}

/// Runs one attempt at a transaction of 100 actions, which waits at the selected points beyond every ordinary timeout.
async fn commit_slowly(is_slow: fn(rt::Point<'_>) -> bool) {
    let dir = tempfile::tempdir().unwrap();
    let (cluster, hosted) = large_items(dir.path()).await;
    log_old_images(&cluster, &hosted).await;
    let writes = updates(&cluster, 100, "attribute_exists(v)");
    let resume_at = rt::now() + Duration::from_secs(6);
    rt::set_interceptor(Box::new(move |point| {
        is_slow(point).then(|| async move { rt::sleep_until(resume_at).await }.boxed())
    }));
    let outcome = cluster.node(1).transact_write(writes, None, None).await;
    assert!(matches!(outcome, Ok(TransactWriteOutcome::Done(_))), "{outcome:?}");
    assert!(rt::now() >= resume_at, "the transaction was not delayed");
    cluster.stop().await;
}

#[tokio::test]
async fn a_slow_prepare_of_many_actions_completes() {
    commit_slowly(|point| matches!(point, rt::Point::Apply(GroupId::Partition(_)))).await;
}

#[tokio::test]
async fn recovery_leaves_a_slow_transaction_of_many_actions_to_its_coordinator() {
    commit_slowly(|point| matches!(point, rt::Point::Progress("transaction prepared"))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicated_deletes_of_large_items_take_several_commands() {
    let dir = tempfile::tempdir().unwrap();
    let (cluster, hosted) = large_items(dir.path()).await;
    log_old_images(&cluster, &hosted).await;
    let before = hosted.replica.header();
    let region = RegionId::new(9);
    let delete = |number| Change {
        key: key(number).encode().into_bytes(),
        image: None,
        version: Version { hlc: Hlc(before.last.0 + 1), region },
        base: VersionVector::default(),
        origin: Origin {
            region,
            partition: PartitionId(1),
            incarnation: Incarnation(1),
            position: Position(1),
        },
        cause: Cause::Write,
        commit_ms: before.committed_ms,
    };
    let outcomes = hosted.replicate((0..ITEMS).map(delete).collect(), false, None).await.unwrap();
    let applied = outcomes.iter().filter(|one| one.outcome == ReplicatedOutcome::Applied);
    assert_eq!(applied.count(), ITEMS);
    assert_eq!(strong_get(cluster.node(1), "t", &format!("item-{}", ITEMS - 1)).await, None);
    let commands = hosted.replica.header().sequence.0 - before.sequence.0;
    assert!(commands >= 5, "{commands} commands carried 5.5 MB of old images");
    cluster.stop().await;
}
