//! Decides from the probes of a region's nodes whether the region has definitely failed.
//!
//! Times are durations since the router started. A failure is definite if every node refuses connections, and one of
//! the last nodes to respond closed its port during a lease, in which it had promised to keep it open (see
//! `shutdown_notice`). Only probe results count, never the time that has passed without one, so timeouts and pauses of
//! the router prove nothing.
//!
//! Tested below.

use std::time::Duration;

/// What the probes of one node have shown.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Liveness {
    /// When the last probe that got a response was sent.
    responded: Option<Duration>,
    /// Until when the node has promised to keep its port open.
    leased_until: Option<Duration>,
    refusal: Option<Refusal>,
}

/// An uninterrupted series of refused connections.
#[derive(Debug, Clone, Copy)]
struct Refusal {
    /// When the first refusal arrived.
    first: Duration,
    /// When the last refused probe was sent.
    last: Duration,
}

impl Liveness {
    /// The lease counts from `sent`, which is before the node granted it.
    pub(crate) fn record_response(&mut self, sent: Duration, lease: Option<Duration>) {
        let leased_until = lease.map(|lease| sent.saturating_add(lease));
        *self = Liveness { responded: Some(sent), leased_until, refusal: None };
    }

    pub(crate) fn record_refusal(&mut self, sent: Duration, now: Duration) {
        let first = self.refusal.map_or(now, |refusal| refusal.first);
        self.refusal = Some(Refusal { first, last: sent });
    }

    /// A probe timed out, or its connection broke.
    pub(crate) fn record_inconclusive(&mut self) {
        self.refusal = None;
    }

    /// When the last probe that got a response was sent.
    pub(crate) fn last_response(&self) -> Option<Duration> {
        self.responded
    }

    pub(crate) fn leased_until(&self) -> Option<Duration> {
        self.leased_until
    }

    /// The end of the lease during which the port closed.
    fn broken_lease(&self) -> Option<Duration> {
        let refusal = self.refusal?;
        self.leased_until.filter(|until| refusal.first < *until)
    }
}

/// For how long all nodes of a region are known to have refused connections after a crash.
pub(crate) fn refusal_duration(nodes: &[Liveness]) -> Option<Duration> {
    let refusals: Vec<Refusal> = nodes.iter().map(|node| node.refusal).collect::<Option<_>>()?;
    let broken_lease = nodes.iter().filter_map(Liveness::broken_lease).max()?;
    // If a node responded later, the region survived that crash, and its other nodes were shut down gracefully.
    if nodes.iter().any(|node| node.responded > Some(broken_lease)) {
        return None;
    }
    let first = refusals.iter().map(|refusal| refusal.first).max()?;
    refusals.iter().map(|refusal| refusal.last).min()?.checked_sub(first)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Option<Duration> = Some(Duration::from_millis(500));

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// A node that last responded at `responded`, and refused probes at the times in `refused`.
    fn node(responded: u64, lease: Option<Duration>, refused: &[u64]) -> Liveness {
        let mut node = Liveness::default();
        node.record_response(ms(responded.saturating_sub(100)), LEASE);
        node.record_response(ms(responded), lease);
        refused.iter().for_each(|index| node.record_refusal(ms(*index), ms(*index)));
        node
    }

    #[test]
    fn a_failure_lasts_from_the_last_first_refusal_to_the_oldest_confirmation() {
        let nodes = [node(1000, LEASE, &[1100, 1300]), node(1050, LEASE, &[1150, 1350])];
        assert_eq!(refusal_duration(&nodes), Some(ms(150)));
        assert_eq!(refusal_duration(&[]), None);
    }

    #[test]
    fn one_node_that_may_be_alive_is_enough() {
        let dead = node(1000, LEASE, &[1100, 1300]);
        assert_eq!(refusal_duration(&[dead, node(1000, LEASE, &[])]), None);
        let mut slow = dead;
        slow.record_inconclusive();
        assert_eq!(refusal_duration(&[dead, slow]), None);
    }

    #[test]
    fn a_node_that_announced_its_shutdown_or_grants_no_lease_has_not_crashed() {
        assert_eq!(refusal_duration(&[node(1000, None, &[1100, 1900])]), None);
    }

    #[test]
    fn a_router_that_may_have_missed_the_announcement_concludes_nothing() {
        assert_eq!(refusal_duration(&[node(1000, LEASE, &[1500, 1900])]), None);
        let mut paused = node(1000, LEASE, &[]);
        paused.record_refusal(ms(1100), ms(4000));
        paused.record_refusal(ms(4200), ms(4200));
        assert_eq!(refusal_duration(&[paused]), None);
    }

    #[test]
    fn only_a_crash_that_ended_the_service_counts() {
        let early = |lease| node(1000, lease, &[1100, 9300]);
        let late = |lease| node(9000, lease, &[9100, 9300]);
        assert_eq!(refusal_duration(&[early(LEASE), late(None)]), None);
        assert_eq!(refusal_duration(&[early(None), late(LEASE)]), Some(ms(200)));
        assert_eq!(refusal_duration(&[late(None), late(LEASE)]), Some(ms(200)), "mixed versions");
    }
}
