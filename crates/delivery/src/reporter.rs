//! Records the progress of this region's consumers in the global group, and ends the backlogs of swapped tables. It runs
//! on the region's leader.
//!
//! The leader of each partition reports a time up to which its change log is complete, and the end of that log. Once the
//! checkpoints of all partitions have passed those ends, the consumer has every write up to the earliest of the times.
//!
//! # Invariants
//!
//! - Progress advances only if every partition of the table has reported a mark.
//! - While nothing is written, a record changes at most once in [`REFRESH_INTERVAL_MS`].
//!
//! Tested by `cluster_tests/regions/succession.rs` and `cluster_tests/delivery/swaps.rs`.

use super::subscription::Subscription;
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::join_all;
use meridian_admin::types::TriggerProgress;
use meridian_base::{CLOCK_SKEW_MS_MAX, NodeId, PartitionId, Position, TableId};
use meridian_control::global::{
    self, Delivered, DeliveryKey, DeliveryReport, GlobalState, operations,
};
use meridian_control::region::{Command, RegionState, STREAM_KEPT_MS, TableRecord};
use meridian_partition::{Consumer, Marks, PartitionSpec};
use meridian_replica::messages::control::{
    ControlRequest, ControlResponse, DeliveryMark, decode, encode,
};
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_replica::tasks::leader_tasks::NextTick;
use meridian_replica::tasks::region_tasks::RegionTask;
use meridian_replication::context::Replication;
use meridian_transport::Kind;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(1);
/// The interval while a swapped table still has a backlog to deliver.
const BACKLOG_INTERVAL: Duration = Duration::from_millis(200);
const CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// The interval at which the progress of an idle table is recorded. Other regions retain their tombstones until the
/// recorded progress has passed them, even tombstones that changed nothing in this region.
const REFRESH_INTERVAL_MS: u64 = 60_000;
/// The age from which a backlog is reported. Checkpoints lag by a second, so a younger backlog has usually been
/// delivered.
const BACKLOG_AGE_MS_MIN: u64 = 2_000;

/// The delivery progress of the partitions that this node leads, and of its sleeping partitions.
pub async fn local_delivery_marks(replication: &Replication) -> Vec<DeliveryMark> {
    let global = replication.node.control.global_state();
    let state = replication.node.control.region_state();
    let mut all = Vec::new();
    for hosted in replication
        .node
        .hosting
        .partitions()
        .into_iter()
        .filter(|it| it.group.leader_term().is_some())
    {
        let marks = hosted.replica.marks();
        let table = state.table_by_id(hosted.spec.table);
        let subscriptions =
            table.map(|it| Subscription::of_table(&global, &state, it)).unwrap_or_default();
        if subscriptions.is_empty() {
            continue;
        }
        // Both times must be read before the end of the change log.
        let complete_ms = replication.complete_upto_ms(&hosted.spec, &marks);
        let now_ms = replication.node.options.clock.now_ms();
        if subscriptions.iter().any(|it| it.backlog.is_some())
            && hosted.barrier.pass().await.is_err()
        {
            continue;
        }
        let open = subscriptions.iter().filter_map(|it| open_partition_mark(&hosted, it, now_ms));
        all.extend(open.map(|mark| DeliveryMark { complete_ms, ..mark }));
    }
    for sleeping in replication.node.hosting.sleeping_partitions() {
        let spec = &sleeping.spec;
        let marks = sleeping.marks();
        for it in Subscription::of_partition(&global, &state, spec, &marks) {
            let complete_ms = replication.complete_upto_ms(spec, &marks);
            all.push(DeliveryMark {
                complete_ms,
                ..delivery_mark(&it, spec, &marks, sleeping.position)
            });
        }
    }
    all
}

fn delivery_mark(
    subscription: &Subscription,
    spec: &PartitionSpec,
    marks: &Marks,
    end: Position,
) -> DeliveryMark {
    let checkpoint = marks.checkpoints.get(&subscription.key).filter(|it| it.has_passed_ancestors);
    DeliveryMark {
        table: spec.table.0,
        trigger: subscription.trigger(),
        partition: spec.partition.0,
        end: end.0,
        position: checkpoint.map(|it| it.position.0),
        ..DeliveryMark::default()
    }
}

fn open_partition_mark(
    hosted: &HostedPartition,
    subscription: &Subscription,
    now_ms: u64,
) -> Option<DeliveryMark> {
    let (header, marks) = hosted.replica.state();
    let (backlog, oldest_ms) = match marks.cursors.contains_key(&Consumer::Stream) {
        true => subscription.undelivered_changes(hosted, &marks, header.position)?,
        false => (0, None),
    };
    let is_behind = subscription.settings.is_paused
        || oldest_ms.is_some_and(|ms| ms + BACKLOG_AGE_MS_MIN < now_ms);
    // A later leader's clock may be behind.
    let ended_ms = subscription
        .backlog
        .as_ref()
        .map(|it| it.end_ms)
        .filter(|ms| ms + CLOCK_SKEW_MS_MAX < now_ms);
    Some(DeliveryMark {
        backlog: if is_behind { backlog } else { 0 },
        finished_ms: ended_ms.filter(|_| backlog == 0),
        ..delivery_mark(subscription, &hosted.spec, &marks, header.position)
    })
}

async fn fetch_marks(replication: &Replication, other: NodeId) -> Vec<DeliveryMark> {
    if other == replication.node.id() {
        return local_delivery_marks(replication).await;
    }
    let request = Bytes::from(encode(&ControlRequest::DeliveryMarks));
    match replication
        .node
        .peers
        .call(other, Kind::Control, request, CALL_TIMEOUT)
        .await
        .map(|it| decode(&it))
    {
        Ok(Ok(ControlResponse::DeliveryMarks(marks))) => marks,
        _ => Vec::new(),
    }
}

/// The marks of one consumer, by partition.
type MarksByPartition = BTreeMap<u64, DeliveryMark>;

/// The end positions of a table's change logs. All writes up to `complete_ms` precede these positions.
#[derive(Clone)]
struct Sample {
    complete_ms: u64,
    ends: BTreeMap<u64, u64>,
    taken_ms: u64,
}

/// The state that the region's leader keeps for one consumer.
#[derive(Default)]
struct Tracker {
    /// The oldest sample that the checkpoints have not passed.
    pending: Option<Sample>,
    /// The newest end positions, by partition.
    latest_ends: BTreeMap<u64, u64>,
    /// When `latest_ends` were first seen. The recorded progress must reach this time.
    latest_seen_ms: u64,
}

impl Tracker {
    /// Returns a time up to which the consumer has every write, if the recorded progress must be updated to that time.
    fn advance(
        &mut self,
        table: &TableRecord,
        delivery_marks: &MarksByPartition,
        recorded_ms: Option<u64>,
        now_ms: u64,
    ) -> Option<u64> {
        let current: Vec<_> =
            table.partitions.iter().map(|id| delivery_marks.get(&id.0)).collect::<Option<_>>()?;
        let complete_ms = current.iter().map(|mark| mark.complete_ms).min()??;
        let ends: BTreeMap<_, _> = current.iter().map(|mark| (mark.partition, mark.end)).collect();
        if self.latest_ends != ends {
            self.latest_ends = ends.clone();
            self.latest_seen_ms = now_ms;
        }
        let fresh = Sample { complete_ms, ends, taken_ms: now_ms };
        let pending = self.pending.take().filter(|it| it.ends.keys().eq(fresh.ends.keys()));
        let is_passed = |sample: &&Sample| {
            current.iter().all(|mark| mark.position >= sample.ends.get(&mark.partition).copied())
        };
        let passed =
            [Some(&fresh), pending.as_ref()].into_iter().flatten().find(is_passed).cloned();
        self.pending = if passed.is_some() { Some(fresh) } else { pending.or(Some(fresh)) };
        let needs_recording = |sample: &Sample| {
            recorded_ms.is_none_or(|ms| {
                ms < sample.complete_ms
                    && (ms < self.latest_seen_ms + CLOCK_SKEW_MS_MAX
                        || ms + REFRESH_INTERVAL_MS < sample.taken_ms)
            })
        };
        passed.filter(needs_recording).map(|sample| sample.complete_ms)
    }
}

pub struct Reporter {
    replication: Arc<Replication>,
    trackers: BTreeMap<DeliveryKey, Tracker>,
}

impl Reporter {
    pub fn new(replication: Arc<Replication>) -> Self {
        Reporter { replication, trackers: BTreeMap::default() }
    }
}

#[async_trait]
impl RegionTask for Reporter {
    async fn tick(&mut self, _: u64) -> Result<NextTick, String> {
        report_progress(&self.replication, &mut self.trackers).await;
        let has_backlogs = !self.replication.node.control.region_state().backlogs().is_empty();
        Ok(Some(if has_backlogs { BACKLOG_INTERVAL } else { INTERVAL }))
    }
}

async fn report_progress(replication: &Replication, trackers: &mut BTreeMap<DeliveryKey, Tracker>) {
    let global = replication.node.control.global_state();
    let state = replication.node.control.region_state();
    let has_work = !state.backlogs().is_empty()
        || global.deliveries().any(|(_, it)| it.region == state.name())
        || !Subscription::of_region(&global, &state).is_empty();
    if !has_work || !global.is_supported() {
        trackers.clear();
        return;
    }
    super::swap::close_backlogs(&replication.node).await;
    let members = state
        .nodes()
        .iter()
        .filter(|(id, it)| !it.state.is_removed() && replication.node.is_alive(**id));
    let mut marks = join_all(members.map(|(id, _)| fetch_marks(replication, *id))).await.concat();
    marks.sort_by_key(|mark| (mark.complete_ms.is_some(), mark.finished_ms, mark.position));
    let mut delivery_marks: BTreeMap<DeliveryKey, MarksByPartition> = BTreeMap::new();
    for mark in marks {
        delivery_marks
            .entry((TableId(mark.table), mark.trigger))
            .or_default()
            .insert(mark.partition, mark);
    }
    finish_backlogs(replication, &global, &state, &delivery_marks).await;
    let at_ms = replication.node.options.clock.now_ms();
    let changes = changed_records(&global, &state, &delivery_marks, trackers, at_ms);
    // A deposed leader's catalog could lack a table, whose backlog it would count as lost.
    if let Some(region) = state.region().filter(|_| !changes.is_empty())
        && replication
            .node
            .confirmed_region_state()
            .await
            .is_some_and(|now| now.tables().len() == state.tables().len())
    {
        // The next round repeats a report that was lost.
        let _ = replication
            .node
            .control
            .global(&global::Command::Deliveries(DeliveryReport { region, changes, at_ms }))
            .await;
    }
}

async fn finish_backlogs(
    replication: &Replication,
    global: &GlobalState,
    state: &RegionState,
    delivery_marks: &BTreeMap<DeliveryKey, MarksByPartition>,
) {
    for (id, backlog) in state.backlogs() {
        let Some(table) = state.table_by_id(*id) else { continue };
        let consumers = backlog
            .triggers
            .iter()
            .copied()
            .map(Some)
            .chain(backlog.kinesis.as_ref().map(|_| None));
        for trigger in consumers {
            let is_deleted = trigger.is_some_and(|id| {
                global.revision() > id && global.triggers().values().all(|it| it.id != id)
            });
            let has_finished = |partition: PartitionId| {
                let mark = delivery_marks
                    .get(&(*id, trigger))
                    .and_then(|delivery_marks| delivery_marks.get(&partition.0));
                mark.is_some_and(|mark| mark.finished_ms == Some(backlog.end_ms))
            };
            if is_deleted
                || table
                    .retired_partitions()
                    .chain(table.partitions.iter().copied())
                    .all(has_finished)
            {
                let finish = Command::FinishBacklog { table: *id, end_ms: backlog.end_ms, trigger };
                // The next round repeats a command that was lost.
                let _ = replication.node.propose_to_region(&finish).await;
            }
        }
    }
}

/// The records of this region that must change, each with its table and its present value.
fn changed_records(
    global: &GlobalState,
    state: &RegionState,
    delivery_marks: &BTreeMap<DeliveryKey, MarksByPartition>,
    trackers: &mut BTreeMap<DeliveryKey, Tracker>,
    now_ms: u64,
) -> Vec<(u64, Option<Delivered>, Option<Delivered>)> {
    let own = global.deliveries().filter(|(_, it)| it.region == state.name());
    let mut records: BTreeMap<_, _> =
        own.map(|(table, it)| ((table, it.trigger), it.clone())).collect();
    records.extend(
        delivery_marks
            .keys()
            .filter(|key| global.delivery_progress(**key, state.name()).is_none())
            .map(|key| {
                (
                    *key,
                    Delivered {
                        region: state.name().to_owned(),
                        trigger: key.1,
                        ..Delivered::default()
                    },
                )
            }),
    );
    trackers.retain(|key, _| records.contains_key(key));
    let changed = records.into_iter().filter_map(|(key, mut next)| {
        let table = state.table_by_id(key.0);
        if table.is_none_or(|table| table.created_ms != next.replica_ms) {
            next.abandon(now_ms);
        }
        let subscriptions =
            table.map(|table| Subscription::of_table(global, state, table)).unwrap_or_default();
        match (table, subscriptions.iter().find(|it| it.trigger() == key.1)) {
            (Some(table), Some(subscription)) => {
                let delivery_marks = delivery_marks.get(&key)?;
                next.table_name = subscription.table.clone();
                next.replica_ms = table.created_ms;
                next.backlog = delivery_marks.values().map(|mark| mark.backlog).sum();
                let advanced = trackers.entry(key).or_default().advance(
                    table,
                    delivery_marks,
                    next.version_ms,
                    now_ms,
                );
                next.version_ms = advanced.or(next.version_ms).filter(|_| table.global.is_some());
            }
            (Some(_), None) => {
                next.version_ms = None;
                next.backlog = 0;
            }
            // If the table's replica is added again within the stream's retention period, delivery continues from this
            // version.
            (None, _) => {
                next.version_ms = next.version_ms.filter(|_| {
                    next.reported_ms + STREAM_KEPT_MS > now_ms || is_being_rebuilt(global, state)
                })
            }
        }
        let is_needed = next.version_ms.is_some()
            || next.backlog > 0
            || now_ms.saturating_sub(next.lost_ms) / 1000 < TriggerProgress::DISCARD_AGE_S_MAX;
        let known = global.delivery_progress(key, state.name());
        let next = is_needed.then_some(next);
        (known != next.as_ref()).then(|| {
            (key.0.0, known.cloned(), next.map(|next| Delivered { reported_ms: now_ms, ..next }))
        })
    });
    changed.collect()
}

fn is_being_rebuilt(global: &GlobalState, state: &RegionState) -> bool {
    global.running_operation(state.name(), operations::Kind::Add).is_some()
}
