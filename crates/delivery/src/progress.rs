//! The lag, errors and discarded records of subscriptions, for the status and for metrics.
//!
//! # Invariants
//!
//! - Progress is derived from stored checkpoints, so a partition without a leader still shows its lag.
//!
//! Tested by `cluster_tests/delivery` of `meridian-node`.

use super::filter::feasibility::RecordShape;
use super::subscription::{KINESIS, Subscription, TASK};
use bytes::Bytes;
use futures_util::future::join_all;
use meridian_admin::types::{TriggerProgress, TriggerState};
use meridian_base::{NodeId, PartitionId, Position, boxed};
use meridian_control::global::GlobalState;
use meridian_control::region::{Discards, RegionState, SplitCommand};
use meridian_partition::{Marks, PartitionSpec, Subscriber};
use meridian_replica::context::NodeContext;
use meridian_replica::messages::control::{
    ControlRequest, ControlResponse, DeliveryProgress, decode, encode,
};
use meridian_replica::messages::regions::{RegionsRequest, RegionsResponse};
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_replica::tasks::task_board::TaskState;
use meridian_runtime as rt;
use meridian_transport::Kind;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

const CALL_TIMEOUT: Duration = Duration::from_millis(500);
const METRICS_INTERVAL: Duration = Duration::from_secs(5);
/// The consecutive failures after which an error is reported. Fewer failures are normal during a change of leaders.
const FAILURES_MIN: u32 = 3;

/// The progress according to this node's replicas.
pub fn node_progress(node: &NodeContext) -> Vec<DeliveryProgress> {
    let global = node.control.global_state();
    let state = node.control.region_state();
    let mut rows = Vec::from_iter(
        node.hosting.partitions().iter().flat_map(|it| open_partition_progress(node, it)),
    );
    for sleeping in node.hosting.sleeping_partitions() {
        let spec = &sleeping.spec;
        let marks = sleeping.marks();
        let all = Subscription::of_partition(&global, &state, spec, &marks);
        rows.extend(
            all.iter().map(|it| stored_progress(it, spec, &marks)).filter(|it| it.discarded > 0),
        );
    }
    rows
}

fn stored_progress(
    subscription: &Subscription,
    spec: &PartitionSpec,
    marks: &Marks,
) -> DeliveryProgress {
    let checkpoint = marks.checkpoints.get(&subscription.key).copied().unwrap_or_default();
    DeliveryProgress {
        table: subscription.table.clone(),
        name: subscription.name.clone(),
        partition: spec.partition.0,
        position: checkpoint.position.0,
        discarded: checkpoint.discarded,
        discarded_ms: checkpoint.discarded_ms,
        ..DeliveryProgress::default()
    }
}

fn open_partition_progress(node: &NodeContext, hosted: &HostedPartition) -> Vec<DeliveryProgress> {
    let global = node.control.global_state();
    let state = node.control.region_state();
    let (header, marks) = hosted.replica.state();
    Subscription::of_partition(&global, &state, &hosted.spec, &marks)
        .iter()
        .filter_map(|it| subscription_progress(node, hosted, it, &marks, header.position))
        .collect()
}

/// The progress of a subscription in an open replica whose change log ends at `end`.
pub(super) fn subscription_progress(
    node: &NodeContext,
    hosted: &HostedPartition,
    subscription: &Subscription,
    marks: &Marks,
    end: Position,
) -> Option<DeliveryProgress> {
    let row = stored_progress(subscription, &hosted.spec, marks);
    let (backlog, oldest_ms) = subscription.undelivered_changes(hosted, marks, end)?;
    let task = hosted.tasks.all().into_iter().find(|it| it.name == TASK && it.about == row.name);
    let error = task.and_then(|task| match task.state {
        TaskState::Failing { error, attempts, .. } if attempts >= FAILURES_MIN => Some(error),
        _ => None,
    });
    let lag_ms = oldest_ms.map_or(0, |ms| node.options.clock.now_ms().saturating_sub(ms));
    Some(DeliveryProgress { backlog, lag_ms, error, ..row })
}

async fn fetch_progress(node: &NodeContext, other: NodeId) -> Vec<DeliveryProgress> {
    if other == node.id() {
        return node_progress(node);
    }
    request_progress(node, other, &ControlRequest::Deliveries, CALL_TIMEOUT).await
}

/// The rows with which another node responds to `request`. A call that fails returns no rows.
pub(super) async fn request_progress(
    node: &NodeContext,
    other: NodeId,
    request: &ControlRequest,
    timeout: Duration,
) -> Vec<DeliveryProgress> {
    let request = Bytes::from(encode(request));
    match node.peers.call(other, Kind::Control, request, timeout).await.map(|it| decode(&it)) {
        Ok(Ok(ControlResponse::Deliveries(rows))) => rows,
        _ => Vec::new(),
    }
}

/// One row for each subscription of this region, from the most advanced replica of each partition.
#[boxed]
pub async fn region_progress(node: &NodeContext) -> Vec<TriggerProgress> {
    let global = node.control.global_state();
    let state = node.control.region_state();
    let subscriptions = Subscription::of_region(&global, &state);
    let now_ms = node.options.clock.now_ms();
    if subscriptions.is_empty() {
        return add_lost_backlogs(&global, &state, removed_region_rows(&global).collect(), now_ms);
    }
    let members = state.nodes().iter().filter(|(_, it)| !it.state.is_removed());
    let (rows, missing) = tokio::join!(
        join_all(members.map(|(id, _)| fetch_progress(node, *id))),
        tables_missing_everywhere(node, &global, &state, &subscriptions)
    );
    let mut rows = rows.concat();
    // Ignore removed parents. The table's record already counts their discards, and their replicas can outlast the
    // removal.
    rows.retain(|it| state.partitions().get(&PartitionId(it.partition)).is_some());
    rows.sort_by_key(|it| (it.position, it.error.is_some(), it.backlog));
    let mut newest: BTreeMap<_, BTreeMap<u64, &DeliveryProgress>> = BTreeMap::new();
    for row in &rows {
        newest.entry((&row.table, &row.name)).or_default().insert(row.partition, row);
    }
    let summary = |it: &Subscription| {
        let parts = || newest.get(&(&it.table, &it.name)).into_iter().flat_map(BTreeMap::values);
        let error = parts().find_map(|part| part.error.clone());
        let (condition, error) = trigger_state_and_error(&state, it, &missing, error)?;
        let discarded_ms = parts().map(|part| part.discarded_ms).max().filter(|ms| *ms > 0);
        Some(TriggerProgress {
            region: state.name().to_owned(),
            table: it.table.clone(),
            trigger: it.name.clone(),
            state: condition,
            lag_ms: parts().map(|part| part.lag_ms).max().unwrap_or(0),
            backlog: parts().map(|part| part.backlog).sum(),
            discarded: parts().map(|part| part.discarded).sum::<u64>()
                + removed_partition_discards(&state, it),
            last_discard_age_s: discarded_ms.map(|ms| now_ms.saturating_sub(ms) / 1000),
            error,
        })
    };
    let rows = subscriptions.iter().filter_map(summary).chain(removed_region_rows(&global));
    add_lost_backlogs(&global, &state, rows.collect(), now_ms)
}

fn removed_partition_discards(state: &RegionState, subscription: &Subscription) -> u64 {
    let Some(table) = state.tables().get(&subscription.table) else { return 0 };
    let count = match subscription.key.subscriber {
        Subscriber::Trigger(id) => table.discards.triggers.get(&id),
        Subscriber::Kinesis(id) => table.discards.kinesis.get(&id),
    };
    count.copied().unwrap_or(0)
}

/// The command that removes a retired parent, or releases one that spans regions, and preserves the counts of its
/// discards.
pub fn removal_command(node: &NodeContext, hosted: &HostedPartition) -> SplitCommand {
    let parent = hosted.spec.partition;
    let mut discards = Discards::default();
    for (key, checkpoint) in &hosted.replica.marks().checkpoints {
        if key.region == hosted.spec.region.number && checkpoint.discarded > 0 {
            match key.subscriber {
                Subscriber::Trigger(id) => discards.triggers.insert(id, checkpoint.discarded),
                Subscriber::Kinesis(id) => discards.kinesis.insert(id, checkpoint.discarded),
            };
        }
    }
    if node.control.region_state().is_strong(parent) {
        return SplitCommand::MarkDrained { parent, discards };
    }
    if discards == Discards::default() {
        return SplitCommand::Remove { parent };
    }
    SplitCommand::RemoveWithDiscards { parent, discards }
}

/// Counts the backlogs that were lost with a replica of this region, or with a removed region, as discarded.
fn add_lost_backlogs(
    global: &GlobalState,
    state: &RegionState,
    mut rows: Vec<TriggerProgress>,
    now_ms: u64,
) -> Vec<TriggerProgress> {
    let is_reported =
        |region: &str| region == state.name() || global.nodes_of(region).next().is_none();
    for (_, it) in global.deliveries().filter(|(_, it)| it.lost > 0 && is_reported(&it.region)) {
        let trigger = global.triggers().iter().find(|(_, trigger)| Some(trigger.id) == it.trigger);
        let new = TriggerProgress {
            region: it.region.clone(),
            table: it.table_name.clone(),
            trigger: trigger.map_or(KINESIS, |(name, _)| name).to_owned(),
            state: TriggerState::NoTable,
            ..TriggerProgress::default()
        };
        let is_same = |row: &TriggerProgress| {
            (&row.region, &row.table, &row.trigger) == (&new.region, &new.table, &new.trigger)
        };
        let age_s = now_ms.saturating_sub(it.lost_ms) / 1000;
        if age_s < TriggerProgress::DISCARD_AGE_S_MAX && !rows.iter().any(is_same) {
            rows.push(new.clone());
        }
        if let Some(row) = rows.iter_mut().find(|row| is_same(row)) {
            row.discarded += it.lost;
            row.last_discard_age_s = Some(row.last_discard_age_s.unwrap_or(age_s).min(age_s));
        }
    }
    rows
}

/// The triggers of removed regions. Every region reports them, because no region delivers them.
fn removed_region_rows(global: &GlobalState) -> impl Iterator<Item = TriggerProgress> {
    global.triggers().iter().filter_map(|(name, it)| {
        Some(TriggerProgress {
            region: it
                .source
                .region
                .clone()
                .filter(|region| global.nodes_of(region).next().is_none())?,
            table: it.source.table.clone(),
            trigger: name.clone(),
            state: TriggerState::NoTable,
            ..TriggerProgress::default()
        })
    })
}

/// Whether the status still reports a discard of this partition, which must then not be removed.
pub fn has_recent_discard(marks: &Marks, now_ms: u64) -> bool {
    marks.checkpoints.values().any(|it| {
        now_ms.saturating_sub(it.discarded_ms) / 1000 < TriggerProgress::DISCARD_AGE_S_MAX
    })
}

/// The tables of triggers in origin mode that no region has. A region that does not respond may have any table.
async fn tables_missing_everywhere<'a>(
    node: &NodeContext,
    global: &GlobalState,
    state: &RegionState,
    subscriptions: &'a [Subscription],
) -> BTreeSet<&'a str> {
    let mut tables = BTreeSet::new();
    for it in subscriptions.iter().filter(|it| it.skips_replicated) {
        if state.tables().get(&it.table).is_none() && global.tables().get(&it.table).is_none() {
            tables.insert(it.table.as_str());
        }
    }
    let mut queried_tables = Vec::new();
    let mut calls = Vec::new();
    for region in global.regions().keys().filter(|it| *it != state.name()) {
        let nodes = Vec::from_iter(global.nodes_of(region).map(|(id, _)| id));
        let Some(other) = nodes.iter().find(|id| node.is_alive(**id)).or(nodes.first()) else {
            continue;
        };
        for &table in &tables {
            queried_tables.push(table);
            calls.push(lacks_table(node, *other, table));
        }
    }
    for (table, is_missing) in queried_tables.into_iter().zip(join_all(calls).await) {
        if !is_missing {
            tables.remove(table);
        }
    }
    tables
}

async fn lacks_table(node: &NodeContext, other: NodeId, table: &str) -> bool {
    let request = RegionsRequest::Table { name: table.to_owned() };
    let response = rt::timeout(CALL_TIMEOUT, node.call_regions(other, &request)).await;
    matches!(response, Ok(Ok(RegionsResponse::Table(None))))
}

/// The state and the error to show. None for a trigger in origin mode whose table is only in other regions.
fn trigger_state_and_error(
    state: &RegionState,
    subscription: &Subscription,
    missing_everywhere: &BTreeSet<&str>,
    error: Option<String>,
) -> Option<(TriggerState, Option<String>)> {
    let Subscription { table, settings, skips_replicated, .. } = subscription;
    let trigger_state = match state.tables().get(table) {
        None if *skips_replicated && !missing_everywhere.contains(table.as_str()) => return None,
        None => TriggerState::NoTable,
        Some(_) if settings.is_paused => TriggerState::Paused,
        Some(_) if error.is_some() => TriggerState::Failing,
        Some(it) if subscription.kinesis.is_none() && it.definition.stream.is_none() => {
            TriggerState::NoStream
        }
        Some(it) => {
            let region = (!skips_replicated).then(|| state.name());
            match RecordShape::of(table, region, Some(&it.definition)).check(&settings.filters) {
                Ok(()) => TriggerState::Active,
                Err(reason) => return Some((TriggerState::BadFilter, Some(reason))),
            }
        }
    };
    Some((trigger_state, error))
}

/// Publishes the lag of the partitions for which this node delivers, until the node stops.
pub async fn export_lag_metrics(node: Arc<NodeContext>) {
    loop {
        rt::sleep(METRICS_INTERVAL).await;
        let subscriptions =
            Subscription::of_region(&node.control.global_state(), &node.control.region_state());
        if subscriptions.is_empty() {
            continue;
        }
        let mut lags_ms: BTreeMap<(String, String), u64> = BTreeMap::new();
        let mut open = node.hosting.partitions();
        open.retain(|it| it.tasks.all().iter().any(|task| task.name == TASK));
        for row in open.iter().flat_map(|it| open_partition_progress(&node, it)) {
            let lag_ms = lags_ms.entry((row.table, row.name)).or_default();
            *lag_ms = row.lag_ms.max(*lag_ms);
        }
        for it in subscriptions {
            let labels = it.labels();
            let lag_ms = lags_ms.remove(&(it.table, it.name)).unwrap_or(0);
            metrics::gauge!("meridian_trigger_lag_seconds", &labels)
                .set(Duration::from_millis(lag_ms));
            // An alert sees the first increase only of a series that already exists.
            metrics::counter!("meridian_trigger_discarded_total", &labels).increment(0);
        }
    }
}
