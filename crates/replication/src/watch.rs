//! The background tasks with which a region's nodes monitor the other regions.
//!
//! # Invariants
//!
//! - Only a region's leader manages replicas.

mod other_receivers;

use crate::context::Replication;
use crate::currency::assess;
use crate::currency::failback::AutomaticFailback;
use crate::failover::{detection, evacuate, fences, handover};
use crate::global_tables::replicas;
use crate::global_tables::round_trips::RoundTrips;
use crate::global_tables::settings::SettingsCopier;
use crate::progress::{ALL_TABLES, DueAnnouncement, LastAnnouncement, MOVED_AFTER, OriginStatus};
use crate::sleep::local_partitions;
use async_trait::async_trait;
use meridian_base::limits::CLOCK_AHEAD_MS_MAX;
use meridian_base::{Announcement, Hlc, NodeId, TableId};
use meridian_control::region::{Catalog, PartitionRecord};
use meridian_control::strong::Phase;
use meridian_model::KeyRange;
use meridian_replica::messages::regions::{RegionsRequest, RegionsResponse};
use meridian_replica::tasks::leader_tasks::NextTick;
use meridian_replica::tasks::region_tasks::{RegionTask, TickTrigger};
use meridian_runtime as rt;
use other_receivers::{HEARD_AGE_MAX, OtherReceivers};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Interval between checks of global table replicas while some are being created.
const BUSY_INTERVAL: Duration = Duration::from_millis(50);
/// The interval otherwise. A change of the cluster's or the region's state triggers a check immediately.
const IDLE_INTERVAL: Duration = Duration::from_secs(2);
/// Interval between rounds of recording and measuring what was received.
const STORE_INTERVAL: Duration = Duration::from_millis(500);

/// Starts the loops; they run until the node stops.
pub fn start(replication: &Arc<Replication>) {
    let node = &replication.node;
    node.spawn_region_task("global tables", replication, GlobalTables::new);
    node.spawn_region_task("round trips", replication, RoundTrips::new);
    node.spawn_region_task("settings copies", replication, SettingsCopier::new);
    node.spawn_restartable("replication lag", replication, |replication, _| watch_lag(replication));
    node.spawn_restartable("sleeping timestamps", replication, |replication, _| {
        local_partitions::announce(replication)
    });
    node.spawn_restartable("handover fences", replication, |replication, _| {
        fences::cancel_abandoned_handovers(replication)
    });
    node.spawn_restartable("currency", replication, |replication, _| assess::run(replication));
    node.spawn_region_task("automatic failback", replication, AutomaticFailback::new);
    handover::register_metrics();
    node.spawn_restartable("region failure detection", replication, |replication, _| {
        detection::listen(replication)
    });
}

struct GlobalTables {
    replication: Arc<Replication>,
    suspicions: replicas::SuspectedSources,
}

impl GlobalTables {
    fn new(replication: Arc<Replication>) -> Self {
        GlobalTables { replication, suspicions: BTreeMap::new() }
    }
}

#[async_trait]
impl RegionTask for GlobalTables {
    fn follows(&self) -> TickTrigger {
        TickTrigger::RegionAndGlobal
    }

    async fn tick(&mut self, term: u64) -> Result<NextTick, String> {
        evacuate::end_abandoned_drain(&self.replication).await;
        replicas::replace_failed_sources(&self.replication.node, &mut self.suspicions, term).await;
        let is_busy =
            replicas::step(&self.replication, term).await || is_pending(&self.replication);
        Ok(Some(if is_busy { BUSY_INTERVAL } else { IDLE_INTERVAL }))
    }
}

/// Whether a replica in this region is being added or removed, or a strong table is returning to this region or
/// stopping its expiry.
fn is_pending(replication: &Replication) -> bool {
    use meridian_control::table::ReplicaStatus::{Active, Creating, CreationFailed, Deleting};
    let global = replication.node.control.global_state();
    let mut own = global.tables_of(replication.regions.own_name());
    let own_name = replication.regions.own_name();
    let is_returning_here =
        |phase: &Phase| matches!(phase, Phase::Ending { keeper } if keeper == own_name);
    let state = replication.node.control.region_state();
    let stops_expiry = |record: &meridian_control::global::GlobalTable| {
        record.definition.ttl.is_none()
            && state.table_by_id(record.table).is_some_and(|it| it.definition.ttl.is_some())
    };
    global
        .strong_tables()
        .any(|(_, record, strong)| is_returning_here(&strong.phase) || stops_expiry(record))
        || own.any(|(_, _, replica)| match replica.status {
            Creating | Deleting => true,
            CreationFailed | Active => false,
        })
}

async fn watch_lag(replication: Arc<Replication>) {
    let others = OtherReceivers::default();
    futures_util::future::join(
        others.poll(&replication),
        store_announcements(Arc::clone(&replication), &others),
    )
    .await;
}

/// Stores the received announcements in the partitions that they concern, and publishes the lag.
async fn store_announcements(replication: Arc<Replication>, others: &OtherReceivers) {
    let node = &replication.node;
    let mut region = node.control.watch_region();
    let mut gauges = LagGauges::new();
    let mut publish_at = rt::now();
    let mut before = node.catalog();
    loop {
        // React to catalog changes immediately: a deleted table may return under its id, and must not inherit
        // announcements.
        tokio::select! {
            biased;
            () = rt::sleep_until(publish_at) => {}
            _ = region.changed() => {}
        }
        if rt::now() >= publish_at {
            publish_at = rt::now() + STORE_INTERVAL;
            replication.keep_announcements(replication.regions.rosters.expire());
            publish_lag(&replication, others, &mut gauges);
        }
        let catalog = node.catalog();
        let replication_progress = &replication.regions.replication_progress;
        replication_progress.forget_origins(|heard| {
            // A node that is catching up can skip the states in which the origin had no replica.
            let is_replaced = generation(&before, heard)
                .is_some_and(|it| Some(it) != generation(&catalog, heard));
            if is_replaced {
                OriginStatus::Gone
            } else {
                origin_status(&replication, others, &catalog, heard)
            }
        });
        before = Arc::clone(&catalog);
        let due = replication_progress.announcements_to_store();
        let stores = due.iter().map(|due| store(&replication, &catalog, due));
        futures_util::future::join_all(stores).await;
    }
}

fn generation(catalog: &Catalog, origin: &LastAnnouncement) -> Option<u64> {
    catalog
        .table_by_id(origin.table)?
        .global
        .as_ref()?
        .generations
        .get(&origin.received.region.number)
        .copied()
}

fn origin_status(
    replication: &Replication,
    others: &OtherReceivers,
    catalog: &Catalog,
    heard: &LastAnnouncement,
) -> OriginStatus {
    let Announcement { region, partition, closed, .. } = heard.received;
    if catalog.table_by_id(heard.table).is_none()
        || !replication.regions.is_replica(heard.table, region.number)
        || heard.silent >= MOVED_AFTER
            && (is_split(replication, heard) || others.has_superseded(heard))
    {
        OriginStatus::Gone
    } else if heard.silent < MOVED_AFTER || newest_closed(replication, others, heard) == closed {
        OriginStatus::NothingNewer
    } else if replication.regions.rosters.closed(heard.table, region, partition) > Some(closed) {
        OriginStatus::Asleep
    } else {
        classify_newer(
            newest_closed(replication, others, heard),
            heard.silent,
            replication.node.options.clock.now_ms(),
        )
    }
}

/// Interprets a closed timestamp that is newer than the one that this node received `silent` ago. A former receiver
/// must forget the partition: it sees only the stored timestamp, and would overstate the lag by the interval between
/// saves.
fn classify_newer(closed: Hlc, silent: Duration, now_ms: u64) -> OriginStatus {
    let age_ms = now_ms.saturating_add(CLOCK_AHEAD_MS_MAX).saturating_sub(closed.ms());
    if Duration::from_millis(age_ms) < silent { OriginStatus::Moved } else { OriginStatus::Newer }
}

/// Whether a local replica or a roster has an announcement from a descendant of an origin partition.
fn is_split(replication: &Replication, heard: &LastAnnouncement) -> bool {
    let sleeping = || replication.regions.rosters.heard(&(heard.table..=heard.table));
    replication.overlapping_marks(heard).iter().any(|marks| marks.has_superseded(&heard.received))
        || sleeping().iter().any(|one| one.received.supersedes(&heard.received))
}

/// The newest closed timestamp of an origin partition. The partition may have fallen asleep, or may now send to another
/// node of the region.
fn newest_closed(
    replication: &Replication,
    others: &OtherReceivers,
    heard: &LastAnnouncement,
) -> Hlc {
    let Announcement { region, partition, closed, .. } = heard.received;
    let replica_marks = replication.overlapping_marks(heard);
    let stored = replica_marks
        .iter()
        .filter_map(|marks| Some(marks.received.get(&(region, partition))?.closed));
    stored
        .chain(others.closed(heard))
        .chain(replication.regions.rosters.closed(heard.table, region, partition))
        .fold(closed, Hlc::max)
}

async fn store(replication: &Replication, catalog: &Catalog, due: &DueAnnouncement) {
    let received = &due.received;
    let range = KeyRange { start: received.start.clone(), end: received.end.clone() };
    let mut bytes = Vec::new();
    received.encode(&mut bytes);
    for partition in catalog.partitions_over(due.table, &range) {
        let request = RegionsRequest::Received {
            partition: partition.id.0,
            received: bytes.clone(),
            may_wait: due.may_wait,
        };
        for to in holders(replication, &partition) {
            match replication.ask_regions(to, &request).await {
                Ok(RegionsResponse::NotHere) | Err(_) => {}
                Ok(_) => break,
            }
        }
    }
}

/// The voters of a partition, beginning with its leader if that is known.
pub fn holders(replication: &Replication, partition: &PartitionRecord) -> Vec<NodeId> {
    let leader =
        replication.node.hosting.partition(partition.id).and_then(|hosted| hosted.group.leader());
    let others = partition.replicas.voters.iter().copied().filter(|id| Some(*id) != leader);
    leader.into_iter().chain(others).collect()
}

/// The age of a closed timestamp. If it is ahead of the clock, the lag is the time for which the origin's next write
/// would be parked.
pub fn lag_ms(closed: Hlc, now_ms: u64) -> u64 {
    let parked_ms = closed.ms().saturating_sub(now_ms.saturating_add(CLOCK_AHEAD_MS_MAX));
    now_ms.saturating_sub(closed.ms()).max(parked_ms)
}

/// The gauges of the replication lag, by table and origin region.
type LagGauges = BTreeMap<(TableId, u16), metrics::Gauge>;

fn publish_lag(replication: &Replication, others: &OtherReceivers, gauges: &mut LagGauges) {
    let node = &replication.node;
    let now_ms = node.options.clock.now_ms();
    let asleep = replication.regions.rosters.closed_timestamps().into_iter();
    let mut lags: Vec<_> = asleep.map(|(id, closed)| (id, Some(lag_ms(closed, now_ms)))).collect();
    let awake = replication.regions.replication_progress.last_announcements(&ALL_TABLES);
    for heard in awake.iter().filter(|heard| heard.received.closed.0 > 0) {
        // The partition may now send to another node, which notifies only the replicas of its key range.
        let is_known =
            heard.silent <= HEARD_AGE_MAX || !replication.overlapping_marks(heard).is_empty();
        let lag = if is_known {
            Some(lag_ms(newest_closed(replication, others, heard), now_ms))
        } else {
            None
        };
        lags.push(((heard.table, heard.received.region.number), lag));
    }
    for parked in replication.parked_here() {
        lags.push(((TableId(parked.table), parked.origin), Some(parked.delay_ms)));
    }
    node.performance
        .record_lags(lags.iter().filter_map(|((_, origin), lag)| Some((*origin, (*lag)?))));
    // For each table and region, publish an unknown lag if there is one, and otherwise the greatest.
    lags.sort_by_key(|(id, lag)| (*id, lag.map(Reverse)));
    lags.dedup_by_key(|(id, _)| *id);
    gauges.retain(|id, gauge| {
        let is_current = lags.binary_search_by_key(id, |(id, _)| *id).is_ok();
        if !is_current {
            gauge.set(f64::NAN);
        }
        is_current
    });
    for (id, lag_ms) in lags {
        if !gauges.contains_key(&id) && node.catalog().table_by_id(id.0).is_some() {
            let (table, origin) = node.table_and_region_names(id.0, id.1);
            let gauge = metrics::gauge!("meridian_replication_lag_ms", "table" => table, "origin" => origin);
            gauges.insert(id, gauge);
        }
        if let Some(gauge) = gauges.get(&id) {
            gauge.set(lag_ms.map_or(f64::NAN, |ms| ms as f64));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timestamp_from_after_the_last_batch_proves_that_another_node_receives() {
        let classify_newer =
            |closed_ms| classify_newer(Hlc::from_ms(closed_ms), Duration::from_secs(10), 100_000);
        assert!(matches!(classify_newer(95_000), OriginStatus::Moved));
        assert!(
            matches!(classify_newer(80_000), OriginStatus::Newer),
            "a backlog may be sent again"
        );
        assert!(matches!(classify_newer(90_000 + CLOCK_AHEAD_MS_MAX), OriginStatus::Newer));
    }
}
