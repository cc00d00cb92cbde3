//! The active faults of a node.

use super::FaultHost;
use super::store::TimedFault;
use meridian_admin::fault::{ActiveFault, Fault, FaultKind, Member};
use meridian_storage::fault::Slowdown;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The values of the label `kind`. Each is always exported, so that the end of a fault shows as 0.
const KINDS: [&str; 10] = [
    "crash",
    "blackhole",
    "isolate",
    "delay",
    "cut",
    "bandwidth",
    "pause-replication",
    "clock",
    "full-disk",
    "slow-disk",
];

#[derive(Default)]
pub(super) struct State {
    pub timed: Vec<TimedFault>,
    /// The faults of `/admin/blackhole` and `/admin/fault`.
    pub untimed: Vec<Fault>,
    /// A minimal clock fault that makes a requested one visible to other nodes while the request is being checked.
    pub clock_claim: Option<Fault>,
    /// None until the node has started.
    pub host: Option<Arc<dyn FaultHost>>,
    /// The members that were stored with the faults.
    pub members: Vec<Member>,
    full_disk_ended: Option<Instant>,
}

impl State {
    pub fn active(&self) -> Vec<ActiveFault> {
        let timed = self.timed.iter().map(|timed| (&timed.fault, Some(timed.remaining_ms())));
        let all = timed.chain(self.untimed.iter().map(|fault| (fault, None)));
        all.map(|(fault, remaining_ms)| ActiveFault { fault: fault.clone(), remaining_ms })
            .collect()
    }

    pub fn faults(&self) -> Vec<Fault> {
        self.active().into_iter().map(|active| active.fault).collect()
    }

    /// The faults that must be in effect: the active faults, and `clock_claim` until the requested fault has started.
    pub fn effects(&self) -> Vec<Fault> {
        let mut faults = self.faults();
        let is_pending = |claim: &Fault| faults.iter().all(|fault| fault.id != claim.id);
        let claim = self.clock_claim.clone().filter(is_pending);
        faults.extend(claim);
        faults
    }

    /// The slow-disk faults. They carry their deadlines, because blocked syncs can keep the registry from running.
    pub fn slowdowns(&self) -> Vec<Slowdown> {
        let slowdown = |timed: &TimedFault| {
            let FaultKind::SlowDisk { delay_ms, hang } = timed.fault.kind else { return None };
            let delay = (!hang).then_some(Duration::from_millis(delay_ms));
            Some(Slowdown { delay, deadline: timed.deadline.into_std() })
        };
        self.timed.iter().filter_map(slowdown).collect()
    }

    pub fn members(&self) -> Vec<Member> {
        self.host.as_ref().map_or_else(|| self.members.clone(), |host| host.members())
    }

    /// Removes and returns the faults that `ends` selects by fault and deadline.
    pub fn remove(&mut self, ends: impl Fn(&Fault, Option<Instant>) -> bool) -> Vec<Fault> {
        let timed = self.timed.extract_if(.., |timed| ends(&timed.fault, Some(timed.deadline)));
        let mut ended: Vec<Fault> = timed.map(|timed| timed.fault).collect();
        if ended.iter().any(|fault| fault.kind == FaultKind::FullDisk) {
            self.full_disk_ended = Some(Instant::now());
        }
        ended.extend(self.untimed.extract_if(.., |fault| ends(fault, None)));
        ended
    }

    pub fn had_full_disk(&self, period: Duration) -> bool {
        self.timed.iter().any(|timed| timed.fault.kind == FaultKind::FullDisk)
            || self.full_disk_ended.is_some_and(|ended| ended.elapsed() < period)
    }

    pub fn publish_metrics(&self) {
        let faults = self.faults();
        for kind in KINDS {
            let count = faults.iter().filter(|fault| fault.kind.name() == kind).count();
            metrics::gauge!("meridian_faults_active", "kind" => kind).set(count as f64);
        }
    }
}
