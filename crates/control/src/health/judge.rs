//! Turns the measurements of one node into its report.
//!
//! # Invariants
//!
//! - A node is slow only in comparison with most of its peers, so the report of a single peer evicts no node.
//! - At most a third of a region's nodes stay evicted, unless more are stalled.
//! - Time in which the process did not run counts as neither a slow sync nor an impairment.
//!
//! Tested by `judge_tests.rs`.

use super::report::{lower_median, upper_median};
use super::{
    Cause, DEGRADED_AFTER_MS, Impairment, NodeReport, OUTLIER_FACTOR, SAMPLE_INTERVAL_MS,
    SLOW_ROUND_TRIP_MS, SLOW_SYNC_MS, Verdict,
};
use meridian_base::NodeId;
use std::collections::{BTreeMap, VecDeque};

/// The duration of a sync from which a node is stalled.
const STALLED_MS: u64 = 1_000;
/// Longer syncs or round trips impair a node that is not busy.
const IMPAIRED_MS: u64 = 250;
/// A sync that is pending for this long impairs even a busy node.
const HUNG_MS: u64 = 10_000;
/// The period over which disk I/O is averaged.
const IO_WINDOW_MS: u64 = 5_000;
/// A sample that is taken this late indicates a starved processor.
const LATE_MS: u64 = 50;
/// The most time that one sample accounts for. The process was paused for the rest.
const STEP_MS_MAX: u64 = 500;
/// How long a slow node must perform well before it is healthy again. This probation doubles if the node soon becomes
/// slow again.
const PROBATION_MS_MIN: u64 = 30_000;
/// The longest probation. A node that stays healthy for this long starts again with the shortest probation.
const PROBATION_MS_MAX: u64 = 600_000;
/// The number of samples in a [`Window`].
const WINDOW: u32 = 10;
/// The most samples of a window that may disagree with the rest.
const EXCEPTIONS_MAX: u32 = 2;

/// What a node has measured.
#[derive(Debug, Clone, Default)]
pub struct Sample {
    /// The time since the previous sample; [`SAMPLE_INTERVAL_MS`] unless the timer fired late.
    pub elapsed_ms: u64,
    /// The duration of the last sync of the Raft log, or of the engine's disk if that is longer.
    pub last_sync_ms: u64,
    /// For how long the current write or sync has been pending.
    pub pending_sync_ms: u64,
    /// The bytes read from and written to devices since the previous sample.
    pub io_bytes: u64,
    /// See [`NodeReport::round_trips_ms`].
    pub round_trips_ms: BTreeMap<u64, u64>,
    pub is_short_of_disk: bool,
    /// Whether the node, or a router on its behalf, has recently throttled requests for lack of capacity.
    pub is_throttling: bool,
    /// See [`NodeReport::has_spare_space`].
    pub has_spare_space: bool,
    /// The number of nodes in the region.
    pub nodes: usize,
}

/// Whether a condition held in each of the last samples.
#[derive(Debug, Clone, Copy, Default)]
struct Window(u16);

impl Window {
    /// Adds a sample, and returns the number of samples in which the condition held.
    fn push(&mut self, holds: bool) -> u32 {
        self.0 = (self.0 << 1 | u16::from(holds)) & ((1 << WINDOW) - 1);
        self.0.count_ones()
    }
}

/// The recent history of one node.
#[derive(Debug, Default)]
pub struct Judge {
    node: NodeId,
    busy_bytes_per_s: u64,
    previous: NodeReport,
    pending_sync_ms: u64,
    /// The duration and the bytes of each sample within [`IO_WINDOW_MS`], newest first.
    io: VecDeque<(u64, u64)>,
    is_disk_busy: bool,
    late: Window,
    slow_disk: Window,
    slow_network: Window,
    /// The samples in which the node exceeded half of a slowness threshold.
    marginal: Window,
    /// The verdict that lasts until the probation ends.
    probation_verdict: Verdict,
    probation_ms: u64,
    /// The elapsed time of the probation, or the time since it ended.
    recovered_ms: u64,
    impairment: Option<Impairment>,
    /// Samples that contradict `impairment`.
    unimpaired: Window,
}

impl Judge {
    /// A node whose disk I/O exceeds `busy_bytes_per_s` is busy.
    pub fn new(node: NodeId, busy_bytes_per_s: u64) -> Judge {
        Judge { node, busy_bytes_per_s, ..Judge::default() }
    }

    /// Adds a sample. `peers` are the recent reports of the region's other nodes. The fields of the result that
    /// concern the region, `degradation` and `lag_ms`, are left empty.
    pub fn sample(&mut self, sample: Sample, peers: &BTreeMap<NodeId, NodeReport>) -> NodeReport {
        let step_ms = sample.elapsed_ms.min(STEP_MS_MAX);
        let pending_ms = sample.pending_sync_ms.min(self.pending_sync_ms + STEP_MS_MAX);
        let sync_ms = sample.last_sync_ms.min(self.previous.sync_ms + STEP_MS_MAX).max(pending_ms);
        // A blocked writer causes no I/O, so the load that blocked it must be remembered.
        let is_blocked = pending_ms > self.pending_sync_ms.max(IMPAIRED_MS);
        self.is_disk_busy = self.has_heavy_io(&sample) || self.is_disk_busy && is_blocked;
        self.pending_sync_ms = pending_ms;
        let is_late = sample.elapsed_ms >= SAMPLE_INTERVAL_MS + LATE_MS;
        let is_starved = self.late.push(is_late) > EXCEPTIONS_MAX;
        let is_busy = self.is_disk_busy || is_starved;

        self.compare(sync_ms, is_starved, step_ms, peers);
        let verdict = if sync_ms >= STALLED_MS { Verdict::Stalled } else { self.probation_verdict };
        let slowness = slowness(sync_ms, &sample.round_trips_ms, peers);
        let cause = slowness.filter(|_| !is_busy || pending_ms >= HUNG_MS);
        let impairment = self.track_impairment(cause, step_ms);
        let full_ms = self.previous.full_ms.map_or(0, |ms| ms + step_ms);
        self.previous = NodeReport {
            verdict,
            is_evicted: self.is_evicted(verdict, sample.nodes, peers),
            sync_ms,
            round_trips_ms: sample.round_trips_ms,
            is_busy,
            is_overloaded: (slowness.is_some() || sample.is_throttling) && impairment.is_none(),
            impairment,
            full_ms: sample.is_short_of_disk.then_some(full_ms),
            has_spare_space: sample.has_spare_space,
            ..NodeReport::default()
        };
        self.previous.clone()
    }

    fn has_heavy_io(&mut self, sample: &Sample) -> bool {
        self.io.push_front((sample.elapsed_ms.max(1), sample.io_bytes));
        let mut age_ms = 0;
        self.io.retain(|(elapsed_ms, _)| {
            let is_recent = age_ms < IO_WINDOW_MS;
            age_ms += elapsed_ms;
            is_recent
        });
        let bytes: u64 = self.io.iter().map(|(_, bytes)| bytes).sum();
        bytes / (IO_WINDOW_MS / 1_000) > self.busy_bytes_per_s
    }

    /// Compares the node with its peers, and starts, extends or ends its probation.
    fn compare(
        &mut self,
        sync_ms: u64,
        is_starved: bool,
        step_ms: u64,
        peers: &BTreeMap<NodeId, NodeReport>,
    ) {
        let usual_ms = upper_median(peers.values().map(|peer| peer.sync_ms));
        let is_disk_slow = |ms| usual_ms.is_some_and(|usual| is_outlier(ms, usual, SLOW_SYNC_MS));
        // A node that is short of CPU responds late regardless of its network, and transferring its leaderships would
        // only move the load to another node.
        let is_network_slow = |scale| !is_starved && is_slow_to_reach(self.node, scale, peers);
        let has_slow_network = is_network_slow(1);
        let has_marginal_network = is_network_slow(2);
        let is_marginal = is_disk_slow(2 * sync_ms) || has_marginal_network;
        let stalls_alone = self.pending_sync_ms >= STALLED_MS && is_disk_slow(self.pending_sync_ms);
        let [disk, network, marginal] = [
            self.slow_disk.push(is_disk_slow(sync_ms)),
            self.slow_network.push(has_slow_network),
            self.marginal.push(is_marginal),
        ];
        if stalls_alone || disk >= WINDOW - EXCEPTIONS_MAX {
            self.begin_probation(Verdict::SlowDisk);
        } else if network >= WINDOW - EXCEPTIONS_MAX {
            self.begin_probation(Verdict::SlowNetwork);
        } else if self.probation_verdict.is_healthy() {
            self.recovered_ms += step_ms;
        } else {
            self.recovered_ms =
                if marginal > EXCEPTIONS_MAX { 0 } else { self.recovered_ms + step_ms };
            if self.recovered_ms >= self.probation_ms {
                self.probation_verdict = Verdict::Healthy;
                self.recovered_ms = 0;
            }
        }
    }

    fn begin_probation(&mut self, verdict: Verdict) {
        if self.probation_verdict.is_healthy() {
            // A busy disk does not double the probation, because a node that receives replicas may become slow each
            // time that the planner resumes its moves.
            let is_slow_again = self.recovered_ms < PROBATION_MS_MAX && !self.is_disk_busy;
            let doubled_ms = if is_slow_again { 2 * self.probation_ms } else { 0 };
            self.probation_ms = doubled_ms.clamp(PROBATION_MS_MIN, PROBATION_MS_MAX);
        }
        self.probation_verdict = verdict;
        self.recovered_ms = 0;
    }

    /// Updates the current impairment, and returns it if it must be reported. An impairment dates from the start of the
    /// pending sync, and continues despite an occasional good sample. A good sample cannot be the one with which the
    /// impairment reaches [`DEGRADED_AFTER_MS`].
    fn track_impairment(&mut self, cause: Option<Cause>, step_ms: u64) -> Option<Impairment> {
        let Some(ongoing) = &mut self.impairment else {
            self.unimpaired = Window::default();
            let duration_ms = self.pending_sync_ms;
            self.impairment = cause.map(|cause| Impairment { duration_ms, cause });
            return self.impairment;
        };
        let is_reported =
            cause.is_some() || self.previous.impairment.is_some_and(lasts_long_enough_to_degrade);
        ongoing.duration_ms += step_ms;
        ongoing.cause = cause.unwrap_or(ongoing.cause);
        if self.unimpaired.push(cause.is_none()) > EXCEPTIONS_MAX {
            self.impairment = None;
        }
        self.impairment.filter(|_| is_reported)
    }

    /// Whether this node is evicted. The limit of a third of the nodes admits stalled nodes first, then those that are
    /// already evicted, and then the lowest ids.
    fn is_evicted(
        &self,
        verdict: Verdict,
        nodes: usize,
        peers: &BTreeMap<NodeId, NodeReport>,
    ) -> bool {
        let own = (true, !self.previous.is_evicted, self.node);
        let slow = peers.iter().filter(|(_, peer)| !peer.verdict.is_healthy());
        let ahead = slow
            .filter(|(id, peer)| (peer.verdict != Verdict::Stalled, !peer.is_evicted, **id) < own);
        verdict == Verdict::Stalled || !verdict.is_healthy() && ahead.count() < nodes / 3
    }
}

fn lasts_long_enough_to_degrade(impairment: Impairment) -> bool {
    impairment.duration_ms >= DEGRADED_AFTER_MS
}

fn is_outlier(ms: u64, usual_ms: u64, floor_ms: u64) -> bool {
    ms > floor_ms.max(usual_ms.saturating_mul(OUTLIER_FACTOR))
}

/// Whether the round trips of most peers to `node`, multiplied by `scale`, far exceed those among themselves.
fn is_slow_to_reach(node: NodeId, scale: u64, peers: &BTreeMap<NodeId, NodeReport>) -> bool {
    let reports_slow = |peer: &&NodeReport| {
        let others = peer.round_trips_ms.iter().filter(|(id, _)| **id != node.0);
        let usual_ms = lower_median(others.map(|(_, ms)| *ms));
        let ms = peer.round_trips_ms.get(&node.0).map(|ms| ms.saturating_mul(scale));
        ms.zip(usual_ms).is_some_and(|(ms, usual)| is_outlier(ms, usual, SLOW_ROUND_TRIP_MS))
    };
    peers.values().filter(reports_slow).count() * 2 > peers.len().max(2)
}

/// Whether the disk or the network is too slow in absolute terms. Round trips to busy peers reflect their load, and
/// are ignored.
fn slowness(
    sync_ms: u64,
    round_trips_ms: &BTreeMap<u64, u64>,
    peers: &BTreeMap<NodeId, NodeReport>,
) -> Option<Cause> {
    if sync_ms > IMPAIRED_MS {
        return Some(Cause::SlowDisks);
    }
    let is_idle = |id: u64| peers.get(&NodeId(id)).is_some_and(|peer| !peer.is_busy);
    let comparable = round_trips_ms.iter().filter(|(id, _)| is_idle(**id)).map(|(_, ms)| *ms);
    lower_median(comparable).filter(|ms| *ms > IMPAIRED_MS).map(|_| Cause::SlowNetwork)
}
