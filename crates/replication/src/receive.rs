//! Receives changes from other regions and routes each to its local partition.
//!
//! # Invariants
//!
//! - A batch is acknowledged only when a quorum of every target partition has merged its part. A parked
//!   change has not been delivered.
//! - The amount being committed concurrently is bounded. Senders wait for their acknowledgements,
//!   which provides backpressure.

use crate::batch::{BatchAck, SequencedBatch, decode_bundle, encode_bundle};
use crate::context::Replication;
use bytes::Bytes;
use futures_util::future::join_all;
use meridian_base::{CLOCK_APART_MS_MAX, Change, Hlc, NodeId, boxed};
use meridian_control::global::RegionStatus;
use meridian_geo::{Ack, ReplicationBatch};
use meridian_partition::evaluator::ReplicatedOutcome;
use meridian_partition::transact::{TokenRecord, Transact};
use meridian_partition::{Link, Replicated};
use meridian_replica::messages::items::{ItemAnswer, ItemRequest};
use meridian_runtime as rt;
use std::time::Duration;

/// How long a batch waits for the one before it, which a faster thread may have overtaken.
const REORDER_TIMEOUT: Duration = Duration::from_millis(500);

/// What became of the changes of a batch.
#[derive(Debug, Clone, Copy, Default)]
struct Outcome {
    conflicts: u64,
    diverged: u64,
    /// Some are not merged, because their versions are ahead of the leader's clock.
    has_parked: bool,
}

/// Handles a batch from another region, or a bundle of them.
#[boxed]
pub async fn receive(node: &Replication, payload: &[u8]) -> Result<Bytes, String> {
    let Some(bundle) = decode_bundle(payload) else { return receive_batch(node, payload).await };
    let batches = bundle.map_err(|e| e.to_string())?.into_iter();
    let acks = join_all(batches.map(|batch| receive_batch(node, batch))).await;
    for why in acks.iter().filter_map(|ack| ack.as_ref().err()) {
        tracing::debug!(why, "an announcement was rejected");
    }
    Ok(encode_bundle(acks.iter().map(|ack| ack.as_deref().unwrap_or_default())))
}

async fn receive_batch(node: &Replication, payload: &[u8]) -> Result<Bytes, String> {
    let sequenced = SequencedBatch::decode(payload).map_err(|e| e.to_string())?;
    if node.catalog().table_by_id(sequenced.batch.table).is_none() {
        return Err(format!(
            "table {} does not exist in this region",
            node.table_name(sequenced.batch.table)
        ));
    }
    check_sender(node, &sequenced.batch)?;
    let link = check_link(node, &sequenced)?;
    let is_late = may_be_stranded(node, &sequenced.batch);
    let closed = if sequenced.is_copy() {
        commit_tokens(node, &sequenced).await?;
        commit(node, &sequenced.batch, link, is_late).await?;
        Hlc(0)
    } else {
        let replication_progress = &node.regions.replication_progress;
        let now_ms = node.options.clock.now_ms();
        let mut arrival = replication_progress.arrive(&sequenced, now_ms, REORDER_TIMEOUT).await?;
        commit_tokens(node, &sequenced).await?;
        arrival.tokens_committed().await?;
        commit(node, &sequenced.batch, link, is_late || arrival.late).await?;
        let closed = arrival.committed();
        measure(node, &sequenced.batch);
        closed
    };
    let batch = &sequenced.batch;
    let (table, partition, upto) = (batch.table, batch.partition, batch.upto);
    let ack = Ack { table, partition, upto, closed };
    let origin_is_lost = node.regions.withholds_renewal(batch.region.number);
    Ok(BatchAck { ack, better: better(node, batch), origin_is_lost }.encode())
}

/// Rejects batches from an abandoned region, or from nodes that predate its rebuild, because they
/// could resurrect deleted items. Also rejects batches of paused tables, in case the sender does
/// not know about the pause.
fn check_sender(node: &Replication, batch: &ReplicationBatch) -> Result<(), String> {
    node.regions.check_incarnation(batch.region)?;
    let number = batch.region.number;
    if !node.regions.is_replica(batch.table, number) {
        let (table, region) = node.names(batch.table, number);
        return Err(format!("region {region} has no replica of table {table}"));
    }
    if node.regions.pauses.is_paused(batch.table, number) {
        return Err(format!("replication of table {} is paused", node.table_name(batch.table)));
    }
    Ok(())
}

/// Rejects a batch between replicas of other generations than the catalog's, so that its announcement does not count.
/// Returns the link that the evaluator checks again. A sender without one has not seen the finalization yet.
fn check_link(node: &Replication, sequenced: &SequencedBatch) -> Result<Option<Link>, String> {
    let (state, batch) = (node.control.region_state(), &sequenced.batch);
    let table = state.table_by_id(batch.table).filter(|table| table.sharing.revision > 0);
    let (Some(table), Some(own)) = (table, state.region()) else { return Ok(sequenced.link) };
    let link = sequenced
        .link
        .unwrap_or(Link { sender: (batch.region.number, 0), receiver: (own.number, 0) });
    match link.holds(|region| table.global.as_ref()?.generations.get(&region).copied()) {
        true => Ok(Some(link)),
        false => {
            Err(format!("the replica generations of table {} differ in this region", table.name))
        }
    }
}

/// Who leads the partition here that most of the origin's changes go to.
fn better(node: &Replication, batch: &ReplicationBatch) -> Option<NodeId> {
    let catalog = node.catalog();
    let target = catalog.partition_at(batch.table, &batch.start)?;
    node.hosting.partition(target.id)?.group.leader()
}

/// Whether clients may have left the origin before these changes arrived. Routers leave a degraded region although
/// it is neither silent nor Lost, but they keep sending it the tables of which it is the write region. Of those, only
/// the backlog from before the notice counts.
fn may_be_stranded(node: &Replication, batch: &ReplicationBatch) -> bool {
    let global = node.control.global_state();
    let region = global.region_numbered(batch.region.number);
    batch.late
        || region.is_some_and(|(name, record)| match record.status {
            RegionStatus::Lost | RegionStatus::Recovering => true,
            RegionStatus::Active | RegionStatus::Draining { .. } | RegionStatus::Evacuated => {
                let stays =
                    || global.table_by_id(batch.table).is_some_and(|it| it.write_region.is(name));
                oldest_age(node, batch).is_some_and(|age| {
                    node.notices.may_have_stranded(name, age)
                        && (!stays() || node.notices.was_left_behind(name, age))
                })
            }
        })
}

async fn commit_tokens(node: &Replication, sequenced: &SequencedBatch) -> Result<(), String> {
    if sequenced.tokens.is_empty() {
        return Ok(());
    }
    let replication_progress = &node.regions.replication_progress;
    let _room = replication_progress.room.acquire().await.map_err(|e| e.to_string())?;
    let store = |records| ItemRequest::Transact(Box::new(Transact::StoreTokenRecords(records)));
    let stored =
        node.items.scatter(sequenced.batch.table, sequenced.tokens.clone(), token_key, store);
    stored.await.map(drop).map_err(|e| e.to_string())
}

fn token_key(record: &TokenRecord) -> &[u8] {
    &record.key
}

fn change_key(change: &Change) -> &[u8] {
    &change.key
}

async fn commit(
    node: &Replication,
    batch: &ReplicationBatch,
    link: Option<Link>,
    late: bool,
) -> Result<(), String> {
    if batch.changes.is_empty() {
        return Ok(());
    }
    if rt::is_planted(rt::Planted::ParkedChangeAcknowledged) {
        return deliver(node, batch, link, late).await.map(drop);
    }
    node.hold_until_due(batch).await?;
    if deliver(node, batch, link, late).await? == Delivery::Merged {
        return Ok(());
    }
    // The clock of a partition's leader may be behind this node's.
    rt::sleep(Duration::from_millis(CLOCK_APART_MS_MAX)).await;
    match deliver(node, batch, link, late).await? {
        Delivery::Merged => Ok(()),
        Delivery::Parked => Err("the changes are ahead of a leader's clock".to_owned()),
    }
}

#[derive(PartialEq, Eq)]
enum Delivery {
    Merged,
    Parked,
}

async fn deliver(
    node: &Replication,
    batch: &ReplicationBatch,
    link: Option<Link>,
    late: bool,
) -> Result<Delivery, String> {
    let replication_progress = &node.regions.replication_progress;
    let _room = replication_progress.room.acquire().await.map_err(|e| e.to_string())?;
    node.items.currency.activity().received.insert(batch.region.number, rt::now());
    let merge = |changes| ItemRequest::Replicate(changes, late, link);
    let answers = node.items.scatter(batch.table, batch.changes.clone(), change_key, merge).await;
    let outcomes = answers.map_err(|e| e.to_string())?.into_iter().map(|answer| match answer {
        ItemAnswer::Replicate(outcomes) => Ok(summed(&outcomes)),
        other => Err(other.unexpected().to_string()),
    });
    let outcomes = outcomes.collect::<Result<Vec<Outcome>, String>>()?;
    let conflicts: u64 = outcomes.iter().map(|outcome| outcome.conflicts).sum();
    if conflicts > 0 {
        metrics::counter!("meridian_replication_conflicts_total").increment(conflicts);
    }
    if outcomes.iter().any(|outcome| outcome.diverged > 0) {
        let (table, region) = node.names(batch.table, batch.region.number);
        tracing::error!(
            table,
            region,
            "two writes have the same version but different contents; see the conflict log"
        );
    }
    if outcomes.iter().any(|outcome| outcome.has_parked) {
        return Ok(Delivery::Parked);
    }
    Ok(Delivery::Merged)
}

fn summed(outcomes: &[Replicated]) -> Outcome {
    let count = |is: fn(&Replicated) -> bool| outcomes.iter().filter(|o| is(o)).count() as u64;
    Outcome {
        conflicts: count(|o| o.conflict),
        diverged: count(|o| o.outcome == ReplicatedOutcome::Diverged),
        has_parked: outcomes
            .iter()
            .any(|o| matches!(o.outcome, ReplicatedOutcome::Parked | ReplicatedOutcome::Refused)),
    }
}

/// Records how long ago the oldest change of a batch was committed at its origin.
fn measure(node: &Replication, batch: &ReplicationBatch) {
    let Some(lag) = oldest_age(node, batch) else { return };
    let (table, origin) = node.names(batch.table, batch.region.number);
    metrics::histogram!("meridian_replication_lag_seconds", "table" => table, "origin" => origin)
        .record(lag.as_secs_f64());
}

fn oldest_age(node: &Replication, batch: &ReplicationBatch) -> Option<Duration> {
    let oldest_ms = batch.changes.iter().map(|change| change.commit_ms).min()?;
    Some(Duration::from_millis(node.options.clock.now_ms().saturating_sub(oldest_ms)))
}
