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
use crate::errors::ReceiveError;
use bytes::Bytes;
use futures_util::future::join_all;
use meridian_base::{CLOCK_SKEW_MS_MAX, Change, Hlc, NodeId, boxed};
use meridian_control::global::operations::Kind;
use meridian_control::global::{GlobalState, RegionStatus};
use meridian_geo::{Ack, ReplicationBatch};
use meridian_partition::evaluator::ReplicatedOutcome;
use meridian_partition::transact::{TokenRecord, Transact};
use meridian_partition::{Link, Replicated};
use meridian_replica::context::NodeContext;
use meridian_replica::messages::items::{ItemRequest, ItemResponse};
use meridian_runtime as rt;
use std::time::Duration;

/// How long a batch waits for its predecessor, which it may have overtaken on another thread.
const REORDER_TIMEOUT: Duration = Duration::from_millis(500);
/// A change that is younger than this is neither late nor much of a lag, even if it is resent.
const RESENT_AGE_MS_MIN: u64 = 500;

/// The result of merging the changes of a batch.
#[derive(Debug, Clone, Copy, Default)]
struct Outcome {
    applied: u64,
    conflicts: u64,
    diverged: u64,
    /// Some changes are not merged, because their versions are ahead of the leader's clock.
    has_parked: bool,
}

/// Handles a batch from another region, or a bundle of them.
#[boxed]
pub async fn receive(replication: &Replication, payload: &[u8]) -> Result<Bytes, ReceiveError> {
    let Some(bundle) = decode_bundle(payload) else {
        return receive_batch(replication, payload).await;
    };
    let batches = bundle?.into_iter();
    let acks = join_all(batches.map(|batch| receive_batch(replication, batch))).await;
    for error in acks.iter().filter_map(|ack| ack.as_ref().err()) {
        tracing::debug!(why = %error, "an announcement was rejected");
    }
    Ok(encode_bundle(acks.iter().map(|ack| ack.as_deref().unwrap_or_default())))
}

async fn receive_batch(replication: &Replication, payload: &[u8]) -> Result<Bytes, ReceiveError> {
    let node = &replication.node;
    let mut sequenced = SequencedBatch::decode(payload)?;
    if node.catalog().table_by_id(sequenced.batch.table).is_none() {
        return Err(ReceiveError::UnknownTable { table: node.table_name(sequenced.batch.table) });
    }
    check_sender(replication, &sequenced.batch)?;
    let link = check_link(node, &sequenced)?;
    let closed = if sequenced.is_copy() {
        commit_tokens(replication, &sequenced).await?;
        commit(replication, &sequenced.batch, link, may_be_stranded(node, &sequenced.batch))
            .await?;
        Hlc(0)
    } else {
        let replication_progress = &replication.regions.replication_progress;
        let now_ms = node.options.clock.now_ms();
        let mut arrival = replication_progress.arrive(&sequenced, now_ms, REORDER_TIMEOUT).await?;
        commit_tokens(replication, &sequenced).await?;
        arrival.tokens_committed().await?;
        let is_late = |batch: &ReplicationBatch| {
            may_be_stranded(node, batch) || arrival.is_late(&batch.changes)
        };
        if sequenced.number == 0 {
            let late = is_late(&sequenced.batch);
            remove_resent(replication, &mut sequenced.batch, link, late).await?;
        }
        let late = is_late(&sequenced.batch);
        if commit(replication, &sequenced.batch, link, late).await? != Delivery::Known {
            record_lag(node, &sequenced.batch);
        }
        arrival.committed()
    };
    let batch = &sequenced.batch;
    let table = batch.table;
    let partition = batch.partition;
    let upto = batch.upto;
    let ack = Ack { table, partition, upto, closed };
    let origin_is_lost = replication.regions.withholds_renewal(batch.region.number);
    Ok(BatchAck { ack, leader_hint: leader_hint(node, batch), origin_is_lost }.encode())
}

/// Rejects batches from an abandoned region, or from nodes that predate its rebuild, because they
/// could resurrect deleted items. Also rejects batches of paused tables, in case the sender does
/// not know about the pause.
fn check_sender(replication: &Replication, batch: &ReplicationBatch) -> Result<(), ReceiveError> {
    replication.regions.check_incarnation(batch.region)?;
    let number = batch.region.number;
    if !replication.regions.is_replica(batch.table, number) {
        let (table, region) = replication.node.table_and_region_names(batch.table, number);
        return Err(ReceiveError::NotReplica { region, table });
    }
    if replication.regions.pauses.is_paused(batch.table, number) {
        return Err(ReceiveError::Paused { table: replication.node.table_name(batch.table) });
    }
    Ok(())
}

/// Rejects a batch between replicas of other generations than the catalog's, so that its announcement does not count.
/// Returns the link that the evaluator checks again. A sender without one knows no generations yet.
fn check_link(
    node: &NodeContext,
    sequenced: &SequencedBatch,
) -> Result<Option<Link>, ReceiveError> {
    let state = node.control.region_state();
    let batch = &sequenced.batch;
    let table = state.table_by_id(batch.table).filter(|table| table.sharing.revision > 0);
    let (Some(table), Some(own)) = (table, state.region()) else { return Ok(sequenced.link) };
    let link = sequenced
        .link
        .unwrap_or(Link { sender: (batch.region.number, 0), receiver: (own.number, 0) });
    if !link.holds(|region| table.global.as_ref()?.generations.get(&region).copied()) {
        return Err(ReceiveError::OtherGeneration { table: table.name.clone() });
    }
    Ok(Some(link))
}

/// The leader of the local partition that contains the start of the batch's key range, where most of its changes go.
fn leader_hint(node: &NodeContext, batch: &ReplicationBatch) -> Option<NodeId> {
    let catalog = node.catalog();
    let target = catalog.partition_at(batch.table, &batch.start)?;
    node.hosting.partition(target.id)?.group.leader()
}

/// Whether clients may have left the origin before these changes arrived. Routers leave a degraded region although it
/// is neither silent nor Lost, but they keep sending it the requests for tables of which it is the write region. For
/// those tables, only the backlog from before the routers' notice counts.
fn may_be_stranded(node: &NodeContext, batch: &ReplicationBatch) -> bool {
    let global = node.control.global_state();
    let region = global.region_numbered(batch.region.number);
    let region = region.filter(|(name, _)| !may_have_returned(node, &global, name));
    batch.late
        || region.is_some_and(|(name, record)| match record.status {
            RegionStatus::Lost | RegionStatus::Recovering => true,
            RegionStatus::Active | RegionStatus::Draining { .. } | RegionStatus::Evacuated => {
                let is_write_region =
                    || global.table_by_id(batch.table).is_some_and(|it| it.write_region.is(name));
                oldest_age(node, batch).is_some_and(|age| {
                    node.notices.may_have_stranded(name, age)
                        && (!is_write_region()
                            || node.notices.is_old_and_precedes_notice(name, age))
                })
            }
        })
}

/// Whether the failback of a region has fenced its handover here, and `global` does not show the outcome yet. Traffic
/// may already have returned to the region, and the failback has delivered the stranded writes before the fence.
fn may_have_returned(node: &NodeContext, global: &GlobalState, region: &str) -> bool {
    let Some(record) = global.regions().get(region) else { return false };
    let fence = node.catalog().state().handover_fences().get(region).copied();
    fence.is_some_and(|fence| fence >= record.handover.epoch)
        && global.running_operation(region, Kind::Failback).is_some()
}

async fn commit_tokens(
    replication: &Replication,
    sequenced: &SequencedBatch,
) -> Result<(), ReceiveError> {
    if sequenced.tokens.is_empty() {
        return Ok(());
    }
    let replication_progress = &replication.regions.replication_progress;
    let _permit = replication_progress.commit_permits.acquire().await?;
    let store = |records| ItemRequest::Transact(Box::new(Transact::StoreTokenRecords(records)));
    let stored = replication.node.items.scatter(
        sequenced.batch.table,
        sequenced.tokens.clone(),
        token_key,
        store,
    );
    stored.await.map(drop).map_err(|error| ReceiveError::StoreTokens(error.to_string()))
}

fn token_key(record: &TokenRecord) -> &[u8] {
    &record.key
}

fn change_key(change: &Change) -> &[u8] {
    &change.key
}

/// Removes the old changes of a batch that also has recent ones, if they had arrived before. A new leader resends from
/// the stored cursor, which may be seconds old. That must not make the recent changes count as late, or as lagging.
async fn remove_resent(
    replication: &Replication,
    batch: &mut ReplicationBatch,
    link: Option<Link>,
    late: bool,
) -> Result<(), ReceiveError> {
    let now_ms = replication.node.options.clock.now_ms();
    let is_old = |change: &Change| change.commit_ms.saturating_add(RESENT_AGE_MS_MIN) < now_ms;
    if batch.changes.iter().all(is_old) || !batch.changes.iter().any(is_old) {
        return Ok(());
    }
    let mut old = batch.clone();
    old.changes.retain(is_old);
    if commit(replication, &old, link, late).await? == Delivery::Known {
        batch.changes.retain(|change| !is_old(change));
    }
    Ok(())
}

async fn commit(
    replication: &Replication,
    batch: &ReplicationBatch,
    link: Option<Link>,
    late: bool,
) -> Result<Delivery, ReceiveError> {
    if batch.changes.is_empty() {
        return Ok(Delivery::Known);
    }
    rt::planted!(ParkedChangeAcknowledged, return deliver(replication, batch, link, late).await);
    replication.hold_until_due(batch).await?;
    let delivery = deliver(replication, batch, link, late).await?;
    if delivery != Delivery::Parked {
        return Ok(delivery);
    }
    // The clock of a partition's leader may be behind this node's.
    rt::sleep(Duration::from_millis(CLOCK_SKEW_MS_MAX)).await;
    match deliver(replication, batch, link, late).await? {
        Delivery::Merged | Delivery::Known => Ok(Delivery::Merged),
        Delivery::Parked => Err(ReceiveError::AheadOfLeader),
    }
}

#[derive(PartialEq, Eq)]
enum Delivery {
    Merged,
    /// Every change, or a write that is based on it, had arrived before.
    Known,
    Parked,
}

async fn deliver(
    replication: &Replication,
    batch: &ReplicationBatch,
    link: Option<Link>,
    late: bool,
) -> Result<Delivery, ReceiveError> {
    let node = &replication.node;
    let replication_progress = &replication.regions.replication_progress;
    let _permit = replication_progress.commit_permits.acquire().await?;
    node.items.currency.activity().received.insert(batch.region.number, rt::now());
    let merge = |changes| ItemRequest::Replicate(changes, late, link);
    let responses = node.items.scatter(batch.table, batch.changes.clone(), change_key, merge).await;
    let responses = responses.map_err(|error| ReceiveError::Merge(error.to_string()))?;
    let outcomes = responses.into_iter().map(|response| match response {
        ItemResponse::Replicate(outcomes) => Ok(summarize(&outcomes)),
        other => Err(ReceiveError::Merge(other.unexpected_response_error().to_string())),
    });
    let outcomes = outcomes.collect::<Result<Vec<Outcome>, ReceiveError>>()?;
    let conflicts: u64 = outcomes.iter().map(|outcome| outcome.conflicts).sum();
    if conflicts > 0 {
        metrics::counter!("meridian_replication_conflicts_total").increment(conflicts);
    }
    if outcomes.iter().any(|outcome| outcome.diverged > 0) {
        let (table, region) = node.table_and_region_names(batch.table, batch.region.number);
        tracing::error!(
            table,
            region,
            "two writes have the same version but different contents; see the conflict log"
        );
    }
    if outcomes.iter().any(|outcome| outcome.has_parked) {
        return Ok(Delivery::Parked);
    }
    if conflicts == 0 && outcomes.iter().all(|outcome| outcome.applied == 0) {
        return Ok(Delivery::Known);
    }
    Ok(Delivery::Merged)
}

fn summarize(outcomes: &[Replicated]) -> Outcome {
    let count = |is: fn(&Replicated) -> bool| outcomes.iter().filter(|o| is(o)).count() as u64;
    Outcome {
        applied: count(|o| o.outcome == ReplicatedOutcome::Applied),
        conflicts: count(|o| o.conflict),
        diverged: count(|o| o.outcome == ReplicatedOutcome::Diverged),
        has_parked: outcomes
            .iter()
            .any(|o| matches!(o.outcome, ReplicatedOutcome::Parked | ReplicatedOutcome::Refused)),
    }
}

/// Records how long ago the oldest change of a batch was committed at its origin.
fn record_lag(node: &NodeContext, batch: &ReplicationBatch) {
    let Some(lag) = oldest_age(node, batch) else { return };
    let (table, origin) = node.table_and_region_names(batch.table, batch.region.number);
    metrics::histogram!("meridian_replication_lag_seconds", "table" => table, "origin" => origin)
        .record(lag.as_secs_f64());
}

fn oldest_age(node: &NodeContext, batch: &ReplicationBatch) -> Option<Duration> {
    let oldest_ms = batch.changes.iter().map(|change| change.commit_ms).min()?;
    Some(Duration::from_millis(node.options.clock.now_ms().saturating_sub(oldest_ms)))
}
