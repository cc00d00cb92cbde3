//! Derives the highest version that a partition's leader may assign from its table's RPO limit.
//!
//! The replicators report the closed timestamps that other regions acknowledge, and the pipeline passes the resulting
//! version limit to the evaluator.
//!
//! # Invariants
//!
//! - With a limit, only an acknowledgement or a waiver opens the gate. It is closed while nothing is known.
//! - An acknowledgement outlives a term and a sleep, because the other region still has those writes. The leader
//!   stores it periodically, for its successors and its children.
//! - Without a limit, the pipeline pays one atomic load per batch.
//! - An acknowledged timestamp that is ahead of the clock counts only up to the clock, because later writes are parked.
//!
//! Tested below, by `cluster_tests/regions/rpo_limit.rs` of `meridian-node`, and by the cluster simulation.

use meridian_base::Hlc;
use meridian_control::rpo_limit::RpoLimit;
use meridian_runtime as rt;
use metrics::Counter;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

/// How long writes wait for a leader's first acknowledgement. It covers the round trips that follow a split, and ends
/// before a transaction's prepare times out, so that the client learns the cause.
const GRACE_PERIOD: Duration = Duration::from_secs(2);
const UNLIMITED: u64 = u64::MAX;
/// The bounds of [`store_interval`].
const STORE_INTERVAL_MIN: Duration = Duration::from_secs(1);
const STORE_INTERVAL_MAX: Duration = Duration::from_secs(60);
/// The shortest sleep that is interrupted to store acknowledgements.
const WAKE_INTERVAL_MS_MIN: u64 = 300_000;

/// The other regions of a table, as far as they matter to its RPO limit.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RpoPeers {
    /// The numbers of the regions whose acknowledgements count.
    pub counted: BTreeSet<u16>,
    /// No other region is expected to acknowledge, so the limit does not apply.
    pub is_waived: bool,
}

/// The newest closed timestamp of a partition that each region has acknowledged, by the number of the region.
pub type Acknowledged = BTreeMap<u16, Hlc>;

#[derive(Default)]
struct State {
    limit: Option<RpoLimit>,
    peers: RpoPeers,
    acknowledged: Acknowledged,
    grace_until: Option<rt::Instant>,
}

pub struct RpoGate {
    state: Mutex<State>,
    /// Derived from the state, so that the pipeline takes no lock.
    version_limit: AtomicU64,
}

impl Default for RpoGate {
    fn default() -> Self {
        RpoGate { state: Mutex::default(), version_limit: AtomicU64::new(UNLIMITED) }
    }
}

/// How often a leader stores its acknowledgements. A successor may refuse writes this much too early.
pub fn store_interval(limit: RpoLimit) -> Duration {
    Duration::from_millis(limit.ms() / 16).clamp(STORE_INTERVAL_MIN, STORE_INTERVAL_MAX)
}

/// Whether a partition that has slept for `slept_ms` must wake to store its acknowledgements.
pub fn is_store_due(
    limit: RpoLimit,
    slept_ms: u64,
    known: &Acknowledged,
    stored: &Acknowledged,
) -> bool {
    let interval_ms = WAKE_INTERVAL_MS_MIN.max(limit.ms() / 4);
    let is_stale = |(region, closed): (&u16, &Hlc)| {
        closed.ms().saturating_sub(stored.get(region).map_or(0, |it| it.ms())) >= interval_ms
    };
    // With a shorter RPO limit, the stored acknowledgements would be too old to be useful for most of the time.
    interval_ms < limit.ms() && slept_ms >= interval_ms && known.iter().any(is_stale)
}

/// Counts the writes to a table that the gates of this node refused.
pub fn refusal_counter(table: &str) -> Counter {
    metrics::counter!("meridian_rpo_refusals_total", "table" => table.to_owned())
}

impl RpoGate {
    /// The gate of a replica that wakes. It stays closed until [`RpoGate::set_peers`] sets the regions that count.
    pub fn resuming(acknowledged: Acknowledged) -> RpoGate {
        let state = Mutex::new(State { acknowledged, ..State::default() });
        RpoGate { state, ..RpoGate::default() }
    }

    pub fn acknowledged(&self) -> Acknowledged {
        self.state().acknowledged.clone()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the lock is not poisoned")
    }

    fn update(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state();
        change(&mut state);
        let counted =
            state.peers.counted.iter().filter_map(|region| state.acknowledged.get(region));
        let newest_ms = counted.max().map_or(0, |closed| closed.ms());
        let limit = state.limit.filter(|_| !state.peers.is_waived);
        let limit = limit.map(|limit| Hlc::from_ms(newest_ms.saturating_add(limit.ms())).0);
        self.version_limit.store(limit.unwrap_or(UNLIMITED), Ordering::Relaxed);
    }

    /// The first version that a write must not get.
    pub fn version_limit(&self) -> Option<Hlc> {
        let limit = self.version_limit.load(Ordering::Relaxed);
        (limit != UNLIMITED).then_some(Hlc(limit))
    }

    /// As [`RpoGate::version_limit`], but at most the table's limit ahead of the clock. No other region could merge a
    /// later version in time.
    pub fn version_limit_at(&self, now_ms: u64) -> Option<Hlc> {
        let acknowledged = self.version_limit()?;
        let limit = self.state().limit?;
        Some(acknowledged.min(Hlc::from_ms(now_ms.saturating_add(limit.ms()))))
    }

    pub fn set_limit(&self, limit: Option<RpoLimit>) {
        self.update(|state| {
            if std::mem::replace(&mut state.limit, limit) != limit {
                state.begin_grace_period();
            }
        });
    }

    /// Forgets the acknowledgements of regions that no longer count, because their copies may be gone.
    pub fn set_peers(&self, peers: RpoPeers) {
        self.update(|state| {
            if state.peers != peers {
                state.acknowledged.retain(|region, _| peers.counted.contains(region));
                state.peers = peers;
                state.begin_grace_period();
            }
        });
    }

    /// Closes the gate until the next leadership has determined which regions count.
    pub fn end_term(&self) {
        self.update(|state| {
            state.peers = RpoPeers::default();
            state.begin_grace_period();
        });
    }

    /// Records that a region has committed all of the partition's writes up to `closed`.
    pub fn acknowledge(&self, region: u16, closed: Hlc) {
        self.update(|state| {
            if state.peers.counted.contains(&region) {
                let known = state.acknowledged.entry(region).or_default();
                *known = closed.max(*known);
            }
        });
    }

    /// Called when the leader starts or resumes its announcements.
    pub fn begin_grace_period(&self) {
        self.state().begin_grace_period();
    }

    /// Whether a write that is over the limit waits instead of being refused.
    pub fn is_in_grace_period(&self) -> bool {
        rt::planted!(RpoWithoutGrace, return false);
        self.state().grace_until.is_some_and(|until| rt::now() < until)
    }
}

impl State {
    fn begin_grace_period(&mut self) {
        self.grace_until = Some(rt::now() + GRACE_PERIOD);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counting(regions: &[u16]) -> RpoPeers {
        RpoPeers { counted: regions.iter().copied().collect(), is_waived: false }
    }

    #[tokio::test]
    async fn the_newest_acknowledgement_of_a_counted_region_sets_the_limit() {
        let gate = RpoGate::default();
        let limit_ms = || gate.version_limit().map(Hlc::ms);
        gate.set_peers(counting(&[2, 3]));
        assert_eq!(limit_ms(), None);
        gate.set_limit(Some(RpoLimit::MIN));
        assert_eq!(limit_ms(), Some(5_000));
        for (region, ms) in [(2, 20_000), (3, 10_000), (2, 15_000), (4, 90_000)] {
            gate.acknowledge(region, Hlc::from_ms(ms));
        }
        assert_eq!(limit_ms(), Some(25_000));
        gate.set_peers(counting(&[3]));
        assert_eq!(limit_ms(), Some(15_000));
        gate.set_peers(RpoPeers { is_waived: true, ..counting(&[]) });
        assert_eq!(limit_ms(), None);
        gate.set_peers(counting(&[2, 3]));
        assert_eq!(limit_ms(), Some(5_000));
    }

    #[tokio::test]
    async fn an_acknowledgement_counts_only_up_to_the_clock() {
        let gate = RpoGate::default();
        gate.set_peers(counting(&[2]));
        gate.set_limit(Some(RpoLimit::MIN));
        gate.acknowledge(2, Hlc::from_ms(90_000));
        assert_eq!(gate.version_limit_at(20_000), Some(Hlc::from_ms(25_000)));
        assert_eq!(gate.version_limit_at(99_000), Some(Hlc::from_ms(95_000)));
    }

    #[tokio::test]
    async fn acknowledgements_from_before_a_sleep_apply_only_while_their_region_counts() {
        let gate = RpoGate::resuming([(2, Hlc::from_ms(20_000)), (3, Hlc::from_ms(90_000))].into());
        let limit_ms = || gate.version_limit().map(Hlc::ms);
        gate.set_limit(Some(RpoLimit::MIN));
        for _term in 0..2 {
            gate.end_term();
            assert_eq!(limit_ms(), Some(5_000));
            gate.set_peers(counting(&[2]));
            assert_eq!(limit_ms(), Some(25_000));
        }
        assert_eq!(gate.acknowledged(), [(2, Hlc::from_ms(20_000))].into());
    }

    #[test]
    fn a_sleeping_partition_stores_its_acknowledgements_four_times_within_a_long_limit() {
        const HOUR_MS: u64 = 3_600_000;
        let at = |hours| Acknowledged::from([(2, Hlc::from_ms(hours * HOUR_MS))]);
        let is_due =
            |limit, slept, known| is_store_due(limit, slept * HOUR_MS, &at(known), &at(100));
        assert!(is_due(RpoLimit::MAX, 6, 106));
        assert!(!is_due(RpoLimit::MAX, 5, 106));
        assert!(!is_due(RpoLimit::MAX, 6, 105));
        assert!(!is_due(RpoLimit::MIN, 6, 106));
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_change_begins_a_grace_period() {
        let gate = RpoGate::default();
        gate.set_peers(counting(&[2]));
        assert!(gate.is_in_grace_period());
        tokio::time::advance(GRACE_PERIOD).await;
        gate.set_peers(counting(&[2]));
        assert!(!gate.is_in_grace_period());
    }
}
