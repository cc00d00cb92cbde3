//! Measures this node's disk and network, and publishes the verdicts of `control::health` on it and its region.
//!
//! # Invariants
//!
//! - The monitor waits only for its timer, so it keeps reporting while disks hang or peers do not respond.
//!
//! Tested by `cluster_tests/faults/slow_disks.rs` and the cluster simulation. See `docs/internals/health.md`.

mod engine_disk;
mod exchange;
mod meters;
mod region;

use engine_disk::EngineDisk;
use exchange::Exchange;
use meridian_base::NodeId;
use meridian_control::health::{Judge, Members, SAMPLE_INTERVAL_MS, Sample};
use meridian_raft::log::SyncTimes;
use meridian_replica::context::NodeContext;
use meridian_replica::health::observe::silent_ms;
use meridian_replica::options::DataDir;
use meridian_runtime as rt;
use meridian_runtime::os::IoCounters;
use meters::Meters;
use region::RegionMonitor;
use std::sync::Arc;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_millis(SAMPLE_INTERVAL_MS);
/// The most by which one period is shortened to align the samples with the shared tick.
const ALIGNMENT_STEP: Duration = Duration::from_millis(5);
/// A log that has not synced for this long is probed at the next sample, which makes about two probes a second.
const PROBE_AFTER: Duration = Duration::from_millis(300);
/// After a sync that takes longer than this, the disk is probed immediately. One slow sync therefore affects the
/// verdict for no longer than its own duration.
const PROBE_AFTER_SYNC: Duration = Duration::from_millis(100);
/// The last sync of an idle log counts for this long, which exceeds the interval between probes.
const SYNC_AGE_MAX: Duration = Duration::from_millis(700);

/// Runs until the node stops.
pub async fn watch(node: Arc<NodeContext>) {
    let mut monitor = Monitor {
        engine_disk: EngineDisk::open(&node).await,
        judge: Judge::new(node.id(), node.options.busy_disk_bytes_per_s),
        exchange: Exchange::new(&node),
        region: RegionMonitor::new(),
        meters: Meters::default(),
        io: read_io(&node),
        node,
    };
    loop {
        let began = rt::now();
        // The judge derives the timer's delay from the period, so a late sample must not shorten the next one much.
        let earliest = began + INTERVAL - ALIGNMENT_STEP;
        rt::sleep_until(rt::next_tick(INTERVAL, Duration::ZERO).max(earliest)).await;
        monitor.sample(began.elapsed());
    }
}

struct Monitor {
    node: Arc<NodeContext>,
    engine_disk: Option<Arc<EngineDisk>>,
    judge: Judge,
    exchange: Exchange,
    region: RegionMonitor,
    meters: Meters,
    io: Option<IoCounters>,
}

impl Monitor {
    fn sample(&mut self, elapsed: Duration) {
        let node = &*self.node;
        let state = self.node.control.region_state();
        if !state.nodes().contains_key(&node.id()) {
            return;
        }
        let others = state.nodes().iter().filter(|(_, known)| !known.state.is_removed());
        let others = others.map(|(id, _)| *id).filter(|id| *id != node.id());
        let (peers, silent): (Vec<NodeId>, Vec<NodeId>) = others.partition(|id| node.is_alive(*id));
        let mut members = collect_members(node, &peers, &silent);

        let (last_sync, pending_sync) = self.probe_disks();
        let io = read_io(node);
        let earlier_io = std::mem::replace(&mut self.io, io);
        let spare_bytes = node.disk_space.spare_bytes();
        let sample = Sample {
            elapsed_ms: millis(elapsed),
            last_sync_ms: millis(last_sync),
            pending_sync_ms: pending_sync.map_or(0, millis),
            // An unknown load does not excuse a slow disk.
            io_bytes: disk_bytes_between(earlier_io, io).unwrap_or(0),
            round_trips_ms: self
                .exchange
                .round_trips(&peers)
                .map(|(id, time)| (id.0, millis(time)))
                .collect(),
            is_short_of_disk: node.disk_space.is_short(),
            is_throttling: node.hosting.admission.is_throttling(),
            has_spare_space: spare_bytes.is_none_or(|it| it >= node.options.disk_free_bytes_min),
            nodes: members.count,
        };
        let report = self.judge.sample(sample, &members.reports);
        let (report, region) = self.region.assess(node, report, &mut members);

        node.network.delay_campaigns(report.is_evicted);
        self.meters.update(&report, &region);
        node.performance.publish(&report, region);
        self.exchange.advance(report, &peers);
    }

    /// Probes the disks that are due, and returns the longest recent sync and the longest pending one.
    fn probe_disks(&self) -> (Duration, Option<Duration>) {
        let log = self.node.log.sync_times();
        if needs_probe(&self.node, log) {
            self.node.log.probe();
        }
        let Some(disk) = &self.engine_disk else { return (recent_sync(log), log.pending) };
        let engine = disk.sync_times();
        if needs_probe(&self.node, engine) {
            disk.probe();
        }
        (recent_sync(log).max(recent_sync(engine)), log.pending.max(engine.pending))
    }
}

/// Collects the reports of the reachable peers, and the time for which each of the others has been unreachable.
fn collect_members(node: &NodeContext, peers: &[NodeId], silent: &[NodeId]) -> Members {
    let mut reports = node.performance.peers();
    reports.retain(|id, _| peers.contains(id));
    let known_ms = if silent.is_empty() { Default::default() } else { silent_ms(node) };
    let silent_ms = silent.iter().map(|id| (*id, known_ms.get(id).copied().unwrap_or(0))).collect();
    Members { count: 1 + peers.len() + silent.len(), reports, silent_ms }
}

/// The duration of the last sync, or zero if it is stale. If the log is not probed, one slow sync would otherwise count
/// until the next write.
fn recent_sync(syncs: SyncTimes) -> Duration {
    let is_stale = syncs.pending.is_none() && syncs.age.is_some_and(|age| age > SYNC_AGE_MAX);
    if is_stale { Duration::ZERO } else { syncs.last }
}

/// Whether a probe is due. A node that is alone in its cluster needs none, because it cannot hand off its work, and a
/// probe must not use up the disk's reserve.
fn needs_probe(node: &NodeContext, syncs: SyncTimes) -> bool {
    syncs.pending.is_none()
        && (syncs.age.is_none_or(|age| age >= PROBE_AFTER) || syncs.last > PROBE_AFTER_SYNC)
        && !matches!(node.options.data, DataDir::Memory)
        && !node.disk_space.is_short()
        && node.control.global_state().nodes().len() > 1
}

fn read_io(node: &NodeContext) -> Option<IoCounters> {
    let DataDir::Path(_) = node.options.data else { return None };
    rt::os::io_counters()
}

/// The disk I/O between two readings. Both write counters are upper bounds: the kernel charges a whole folio, which
/// can be 2 MiB, for each small append that follows a sync.
fn disk_bytes_between(earlier: Option<IoCounters>, later: Option<IoCounters>) -> Option<u64> {
    let earlier = earlier?;
    let later = later?;
    let dirtied = later.dirtied.saturating_sub(earlier.dirtied);
    let written = later.written.saturating_sub(earlier.written);
    Some(later.read.saturating_sub(earlier.read) + dirtied.min(written))
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_large_folios_nor_sockets_count_as_disk_writes() {
        let counters = |written, read, dirtied| Some(IoCounters { read, dirtied, written });
        let since_start = |later| disk_bytes_between(counters(1_000, 100, 4_000), later);
        assert_eq!(since_start(counters(371_000, 100, 63_004_000)), Some(370_000));
        assert_eq!(since_start(counters(9_001_000, 100, 12_192)), Some(8_192));
        assert_eq!(since_start(counters(1_000, 4_196, 4_000)), Some(4_096));
        assert_eq!(since_start(None), None);
    }

    #[test]
    fn a_slow_sync_stops_counting_once_the_log_is_idle() {
        let ms = Duration::from_millis;
        let recent =
            |age, pending| recent_sync(SyncTimes { last: ms(1_500), age: Some(ms(age)), pending });
        assert_eq!(recent(200, None), ms(1_500));
        assert_eq!(recent(900, Some(ms(800))), ms(1_500));
        assert_eq!(recent(900, None), Duration::ZERO);
    }
}
