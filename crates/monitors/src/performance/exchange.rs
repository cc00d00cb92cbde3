//! Sends this node's report to its regional peers, times those calls, and polls the other regions.
//!
//! # Invariants
//!
//! - At most one report is in flight to each peer, and none is sent to a peer that is not connected.
//! - One slow node does not make all others report to each other more often.
//!
//! Tested below.

use bytes::Bytes;
use meridian_base::NodeId;
use meridian_control::health::NodeReport;
use meridian_replica::context::NodeContext;
use meridian_replica::messages::control::{ControlRequest, ControlResponse, decode, encode};
use meridian_runtime as rt;
use meridian_transport::{CallError, Kind};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of samples between two reports while the node is healthy. Otherwise every sample is reported.
const HEALTHY_REPORT_SAMPLES: u64 = 4;
/// The number of samples between two polls of the other regions while the node is healthy.
const HEALTHY_POLL_SAMPLES: u64 = 10;
const POLL_SAMPLES: u64 = 3;

#[derive(Default)]
struct RoundTrip {
    last: Duration,
    pending_since: Option<rt::Instant>,
}

/// Shared with the task of the call in flight.
#[derive(Clone, Default)]
struct Timer(Arc<Mutex<RoundTrip>>);

impl Timer {
    fn get(&self) -> MutexGuard<'_, RoundTrip> {
        self.0.lock().expect("the lock is not poisoned")
    }
}

/// Decides which peers receive the report of a sample.
#[derive(Default)]
struct Recipients {
    /// Whether the previous sample showed a healthy node.
    was_quiet: bool,
    /// The slow peers of the previous sample.
    were_slow: BTreeSet<u64>,
}

impl Recipients {
    /// A node judges its network by the round trips that its peers report, so a slow peer receives every sample. The
    /// first sample after a recovery is reported too.
    fn select(&mut self, sample: u64, report: &NodeReport, peers: &[NodeId]) -> Vec<NodeId> {
        let is_quiet = report.is_well_below_thresholds();
        let was_quiet = std::mem::replace(&mut self.was_quiet, is_quiet);
        let mut slow = std::mem::replace(&mut self.were_slow, report.slow_peers().collect());
        slow.extend(&self.were_slow);
        let is_for_all = !was_quiet || !is_quiet || sample.is_multiple_of(HEALTHY_REPORT_SAMPLES);
        peers.iter().copied().filter(|peer| is_for_all || slow.contains(&peer.0)).collect()
    }
}

pub(super) struct Exchange {
    node: Arc<NodeContext>,
    timers: BTreeMap<NodeId, Timer>,
    samples: u64,
    polls: usize,
    recipients: Recipients,
}

impl Exchange {
    pub(super) fn new(node: &Arc<NodeContext>) -> Exchange {
        let node = Arc::clone(node);
        let timers = BTreeMap::new();
        Exchange { node, timers, samples: 0, polls: 0, recipients: Recipients::default() }
    }

    /// The last or the pending round trip to each of these peers, whichever is longer. Other peers are forgotten.
    pub(super) fn round_trips(
        &mut self,
        peers: &[NodeId],
    ) -> impl Iterator<Item = (NodeId, Duration)> {
        self.timers.retain(|id, _| peers.contains(id));
        self.timers.iter().map(|(id, timer)| {
            let timer = timer.get();
            (*id, timer.pending_since.map_or(timer.last, |since| since.elapsed().max(timer.last)))
        })
    }

    /// Starts the calls that are due after a sample.
    pub fn advance(&mut self, report: NodeReport, peers: &[NodeId]) {
        let is_quiet = report.is_well_below_thresholds();
        let recipients = self.recipients.select(self.samples, &report, peers);
        if !recipients.is_empty() {
            let named_keys = self.node.performance.named_keys(self.node.id());
            let report = NodeReport { named_keys, ..report };
            let message = Bytes::from(encode(&ControlRequest::Health(Box::new(report))));
            recipients.iter().for_each(|peer| self.send(*peer, message.clone()));
        }
        if self.samples.is_multiple_of(if is_quiet { HEALTHY_POLL_SAMPLES } else { POLL_SAMPLES }) {
            self.poll_regions();
        }
        self.samples += 1;
    }

    fn is_connected(&self, peer: NodeId) -> bool {
        self.node.peers.protocol(peer).is_some()
    }

    fn send(&mut self, peer: NodeId, message: Bytes) {
        if !self.is_connected(peer) {
            return;
        }
        let timer = self.timers.entry(peer).or_default().clone();
        let began = rt::now();
        if timer.get().pending_since.is_some() {
            return;
        }
        timer.get().pending_since = Some(began);
        let peers = self.node.peers.clone();
        rt::spawn(async move {
            let response = peers.call(peer, Kind::Control, message, CALL_TIMEOUT).await;
            let was_sent = !matches!(response, Err(CallError::NotSent));
            let last = if was_sent { began.elapsed() } else { Duration::ZERO };
            *timer.get() = RoundTrip { last, pending_since: None };
        });
    }

    /// Polls one node of each other region, choosing the nodes round-robin.
    fn poll_regions(&mut self) {
        self.polls += 1;
        let global = self.node.control.global_state();
        for region in global.regions().keys().filter(|name| **name != self.node.options.region) {
            let nodes = global.nodes_of(region).map(|(id, _)| id);
            let candidates: Vec<NodeId> =
                nodes.filter(|id| self.node.is_alive(*id) && self.is_connected(*id)).collect();
            let Some(&other) = candidates.get(self.polls % candidates.len().max(1)) else {
                continue;
            };
            let peers = self.node.peers.clone();
            let performance = Arc::clone(&self.node.performance);
            rt::spawn(async move {
                let request = Bytes::from(encode(&ControlRequest::RegionHealth));
                if let Ok(response) = peers.call(other, Kind::Control, request, CALL_TIMEOUT).await
                    && let Ok(ControlResponse::RegionHealth(Some(health))) = decode(&response)
                {
                    performance.record_region(*health);
                }
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of recipients of each sample, given the number of peers that are slow in it.
    fn recipient_counts(peer_count: u64, slow_counts: [u64; 7]) -> Vec<usize> {
        let peers = Vec::from_iter((0..peer_count).map(NodeId));
        let mut recipients = Recipients::default();
        let mut counts = Vec::new();
        for (sample, slow_count) in (0..).zip(slow_counts) {
            let round_trip = |id| (id, if id < slow_count { 40 } else { 1 });
            let round_trips_ms = (0..peer_count).map(round_trip).collect();
            let report = NodeReport { round_trips_ms, ..NodeReport::default() };
            counts.push(recipients.select(sample, &report, &peers).len());
        }
        counts
    }

    #[test]
    fn a_slow_minority_of_the_peers_gets_every_report_and_the_others_do_not() {
        assert_eq!(recipient_counts(29, [0; 7]), [29, 0, 0, 0, 29, 0, 0]);
        assert_eq!(recipient_counts(29, [0, 1, 14, 1, 1, 0, 0]), [29, 1, 14, 14, 29, 1, 0]);
        assert_eq!(recipient_counts(29, [0, 15, 0, 0, 0, 0, 0]), [29, 29, 29, 0, 29, 0, 0]);
        assert_eq!(recipient_counts(2, [0, 1, 0, 0, 0, 0, 0]), [2, 2, 2, 0, 2, 0, 0]);
    }
}
