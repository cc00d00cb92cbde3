//! The background tasks with which a region's nodes monitor the other regions.
//!
//! # Invariants
//!
//! - Only a region's leader manages replicas.

use crate::context::Replication;
use crate::currency::assess;
use crate::currency::failback::AutomaticFailback;
use crate::failover::{detection, evacuate, fences, handover};
use crate::global_tables::replicas;
use crate::global_tables::round_trips::RoundTrips;
use crate::global_tables::settings::SettingsCopier;
use crate::other_receivers::{HEARD_AGE_MAX, OtherReceivers};
use crate::progress::{ALL_TABLES, Elsewhere, Heard, MOVED_AFTER};
use crate::sleep::local_partitions;
use async_trait::async_trait;
use meridian_base::limits::CLOCK_AHEAD_MS_MAX;
use meridian_base::{Hlc, NodeId, Received, TableId};
use meridian_control::region::{Catalog, PartitionRecord};
use meridian_control::strong::Phase;
use meridian_model::KeyRange;
use meridian_replica::messages::regions::{RegionsAnswer, RegionsRequest};
use meridian_replica::tasks::leader_tasks::Next;
use meridian_replica::tasks::region_tasks::{Follows, RegionTask};
use meridian_runtime as rt;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Interval between checks of global table replicas while some are being created.
const BUSY_INTERVAL: Duration = Duration::from_millis(50);
/// The same otherwise; changes of the cluster's or the region's state are seen at once.
const IDLE_INTERVAL: Duration = Duration::from_secs(2);
/// Interval between rounds of recording and measuring what was received.
const NOTE_INTERVAL: Duration = Duration::from_millis(500);

/// Starts the loops; they run until the node stops.
pub fn start(node: &Arc<Replication>) {
    node.spawn_region_task("global tables", node, GlobalTables::new);
    node.spawn_region_task("round trips", node, RoundTrips::new);
    node.spawn_region_task("settings copies", node, SettingsCopier::new);
    node.spawn_restartable("replication lag", node, |node, _| watch_lag(node));
    node.spawn_restartable("sleeping timestamps", node, |node, _| local_partitions::announce(node));
    node.spawn_restartable("handover fences", node, |node, _| fences::cancel_abandoned(node));
    node.spawn_restartable("currency", node, |node, _| assess::run(node));
    node.spawn_region_task("automatic failback", node, AutomaticFailback::new);
    handover::register_metrics();
    node.spawn_restartable("region failure detection", node, |node, _| detection::listen(node));
}

struct GlobalTables {
    node: Arc<Replication>,
    suspicions: replicas::Suspicions,
}

impl GlobalTables {
    fn new(node: Arc<Replication>) -> Self {
        GlobalTables { node, suspicions: BTreeMap::new() }
    }
}

#[async_trait]
impl RegionTask for GlobalTables {
    fn follows(&self) -> Follows {
        Follows::RegionAndGlobal
    }

    async fn tick(&mut self, term: u64) -> Result<Next, String> {
        evacuate::end_abandoned(&self.node).await;
        replicas::replace_failed_sources(&self.node, &mut self.suspicions, term).await;
        let is_busy = replicas::step(&self.node, term).await || is_pending(&self.node);
        Ok(Some(if is_busy { BUSY_INTERVAL } else { IDLE_INTERVAL }))
    }
}

/// True while a replica here is on its way in or out.
fn is_pending(node: &Replication) -> bool {
    use meridian_control::table::ReplicaStatus::{Active, Creating, CreationFailed, Deleting};
    let global = node.control.global_state();
    let mut own = global.tables_of(node.regions.own());
    let keeps =
        |phase: &Phase| matches!(phase, Phase::Ending { keeper } if keeper == node.regions.own());
    global.strong_tables().any(|(_, _, strong)| keeps(&strong.phase))
        || own.any(|(_, _, replica)| match replica.status {
            Creating | Deleting => true,
            CreationFailed | Active => false,
        })
}

async fn watch_lag(node: Arc<Replication>) {
    let others = OtherReceivers::default();
    futures_util::future::join(others.poll(&node), note_received(Arc::clone(&node), &others)).await;
}

/// Stores what was heard with the partitions that it concerns, and shows the lag.
async fn note_received(node: Arc<Replication>, others: &OtherReceivers) {
    let (mut region, mut shown) = (node.control.watch_region(), Shown::new());
    let (mut show_at, mut before) = (rt::now(), node.catalog());
    loop {
        // A table that is gone may come back under its id, and has heard nothing then.
        tokio::select! {
            biased;
            () = rt::sleep_until(show_at) => {}
            _ = region.changed() => {}
        }
        if rt::now() >= show_at {
            show_at = rt::now() + NOTE_INTERVAL;
            node.remember(node.regions.rosters.expire());
            show_lag(&node, others, &mut shown);
        }
        let catalog = node.catalog();
        let replication_progress = &node.regions.replication_progress;
        replication_progress.forget_origins(|heard| {
            // A node that is catching up can skip the states in which the origin had no replica.
            let is_replaced = generation(&before, heard)
                .is_some_and(|it| Some(it) != generation(&catalog, heard));
            if is_replaced { Elsewhere::Gone } else { elsewhere(&node, others, &catalog, heard) }
        });
        before = Arc::clone(&catalog);
        let due = replication_progress.to_store();
        let notes = due.iter().map(|(table, received)| store(&node, &catalog, *table, received));
        futures_util::future::join_all(notes).await;
    }
}

fn generation(catalog: &Catalog, origin: &Heard) -> Option<u64> {
    catalog
        .table_by_id(origin.table)?
        .global
        .as_ref()?
        .generations
        .get(&origin.received.region.number)
        .copied()
}

fn elsewhere(
    node: &Replication,
    others: &OtherReceivers,
    catalog: &Catalog,
    heard: &Heard,
) -> Elsewhere {
    let Received { region, partition, closed, .. } = heard.received;
    if catalog.table_by_id(heard.table).is_none()
        || !node.regions.is_replica(heard.table, region.number)
        || heard.silent >= MOVED_AFTER && (is_split(node, heard) || others.has_superseded(heard))
    {
        Elsewhere::Gone
    } else if heard.silent < MOVED_AFTER || newest(node, others, heard) == closed {
        Elsewhere::NothingNewer
    } else if node.regions.rosters.closed(heard.table, region, partition) > Some(closed) {
        Elsewhere::Asleep
    } else {
        newer(newest(node, others, heard), heard.silent, node.options.clock.now_ms())
    }
}

/// Interprets a closed timestamp that is newer than the one that this node heard `silent` ago. A former receiver must
/// forget the partition: it sees only the stored timestamp, and would overstate the lag by the interval between saves.
fn newer(closed: Hlc, silent: Duration, now_ms: u64) -> Elsewhere {
    let age_ms = now_ms.saturating_add(CLOCK_AHEAD_MS_MAX).saturating_sub(closed.ms());
    if Duration::from_millis(age_ms) < silent { Elsewhere::Moved } else { Elsewhere::Newer }
}

/// Whether a descendant of an origin partition has been heard by a replica here, or in a roster.
fn is_split(node: &Replication, heard: &Heard) -> bool {
    let sleeping = || node.regions.rosters.heard(&(heard.table..=heard.table));
    node.marks_to_notify(heard).iter().any(|marks| marks.has_superseded(&heard.received))
        || sleeping().iter().any(|one| one.received.supersedes(&heard.received))
}

/// The newest closed timestamp of an origin partition: it may have fallen asleep, or another node of the region may
/// have heard more of it since.
fn newest(node: &Replication, others: &OtherReceivers, heard: &Heard) -> Hlc {
    let Received { region, partition, closed, .. } = heard.received;
    let told = node.marks_to_notify(heard);
    let stored =
        told.iter().filter_map(|marks| Some(marks.received.get(&(region, partition))?.closed));
    stored
        .chain(others.closed(heard))
        .chain(node.regions.rosters.closed(heard.table, region, partition))
        .fold(closed, Hlc::max)
}

async fn store(node: &Replication, catalog: &Catalog, table: TableId, received: &Received) {
    let range = KeyRange { start: received.start.clone(), end: received.end.clone() };
    let mut bytes = Vec::new();
    received.encode(&mut bytes);
    for partition in catalog.partitions_over(table, &range) {
        let request =
            RegionsRequest::Received { partition: partition.id.0, received: bytes.clone() };
        for to in holders(node, &partition) {
            match node.ask_regions(to, &request).await {
                Ok(RegionsAnswer::NotHere) | Err(_) => {}
                Ok(_) => break,
            }
        }
    }
}

/// The nodes that hold a partition, the one that leads it first where that is known.
pub fn holders(node: &Replication, partition: &PartitionRecord) -> Vec<NodeId> {
    let leader = node.hosting.partition(partition.id).and_then(|hosted| hosted.group.leader());
    let others = partition.replicas.voters.iter().copied().filter(|id| Some(*id) != leader);
    leader.into_iter().chain(others).collect()
}

/// The age of a closed timestamp. If it is ahead of the clock, the lag is the time for which the origin's next write
/// would be parked.
pub fn lag_ms(closed: Hlc, now_ms: u64) -> u64 {
    let parked_ms = closed.ms().saturating_sub(now_ms.saturating_add(CLOCK_AHEAD_MS_MAX));
    now_ms.saturating_sub(closed.ms()).max(parked_ms)
}

/// The lags that are shown, by table and origin region.
type Shown = BTreeMap<(TableId, u16), metrics::Gauge>;

fn show_lag(node: &Replication, others: &OtherReceivers, shown: &mut Shown) {
    let now_ms = node.options.clock.now_ms();
    let asleep = node.regions.rosters.timestamps().into_iter();
    let mut lags: Vec<_> = asleep.map(|(id, closed)| (id, Some(lag_ms(closed, now_ms)))).collect();
    let awake = node.regions.replication_progress.heard(&ALL_TABLES);
    for heard in awake.iter().filter(|heard| heard.received.closed.0 > 0) {
        // Another node may hear it now, and only the partitions there are told.
        let is_known = heard.silent <= HEARD_AGE_MAX || !node.marks_to_notify(heard).is_empty();
        let lag = if is_known { Some(lag_ms(newest(node, others, heard), now_ms)) } else { None };
        lags.push(((heard.table, heard.received.region.number), lag));
    }
    for parked in node.parked_here() {
        lags.push(((TableId(parked.table), parked.origin), Some(parked.delay_ms)));
    }
    node.performance
        .record_lags(lags.iter().filter_map(|((_, origin), lag)| Some((*origin, (*lag)?))));
    // The first of a table and region is the one to show: an unknown lag, or else the greatest.
    lags.sort_by_key(|(id, lag)| (*id, lag.map(Reverse)));
    lags.dedup_by_key(|(id, _)| *id);
    shown.retain(|id, gauge| {
        let stays = lags.binary_search_by_key(id, |(id, _)| *id).is_ok();
        if !stays {
            gauge.set(f64::NAN);
        }
        stays
    });
    for (id, lag_ms) in lags {
        if !shown.contains_key(&id) && node.catalog().table_by_id(id.0).is_some() {
            let (table, origin) = node.names(id.0, id.1);
            let gauge = metrics::gauge!("meridian_replication_lag_ms", "table" => table, "origin" => origin);
            shown.insert(id, gauge);
        }
        if let Some(gauge) = shown.get(&id) {
            gauge.set(lag_ms.map_or(f64::NAN, |ms| ms as f64));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timestamp_from_after_the_last_batch_proves_that_another_node_receives() {
        let newer = |closed_ms| newer(Hlc::from_ms(closed_ms), Duration::from_secs(10), 100_000);
        assert!(matches!(newer(95_000), Elsewhere::Moved));
        assert!(matches!(newer(80_000), Elsewhere::Newer), "a backlog may be sent again");
        assert!(matches!(newer(90_000 + CLOCK_AHEAD_MS_MAX), Elsewhere::Newer));
    }
}
