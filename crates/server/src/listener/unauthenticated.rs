//! Limits unauthenticated connections.
//!
//! Their number is limited in total and per address. When another one arrives, the longest-idle
//! connection is evicted, but only after a grace period that is long enough to authenticate. A
//! burst of new clients therefore queues, and clients that never authenticate cannot lock others
//! out. A router's health probes must work without authentication, so the most recently served
//! connection is evicted last.
//!
//! Tested below and by `listener/tests.rs`.

use super::ListenLimits;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout};

/// The connections of a listener, and which of them are unauthenticated.
pub(super) struct ConnectionTracker {
    limits: ListenLimits,
    tracked: Mutex<Connections>,
    /// Notified when there may be room for another connection.
    space: Notify,
}

#[derive(Default)]
struct Connections {
    connections: usize,
    /// The number of connections since the listener started.
    accepted: u64,
    next: u64,
    /// By connection number, in the order of eviction.
    unauthenticated: BTreeMap<u64, UnauthenticatedConnection>,
    /// The number of unauthenticated connections from each address.
    from: BTreeMap<IpAddr, usize>,
}

struct UnauthenticatedConnection {
    address: IpAddr,
    since: Instant,
    /// Sending on this channel closes the connection.
    evict_sender: oneshot::Sender<()>,
}

impl Connections {
    fn is_full(&self, limits: &ListenLimits) -> bool {
        self.connections >= limits.connections_max
            || self.unauthenticated.len() >= limits.unauthenticated_max
    }

    /// Puts an unauthenticated connection last in the eviction order and returns its number.
    fn insert(&mut self, connection: UnauthenticatedConnection) -> u64 {
        let number = self.next;
        self.next += 1;
        *self.from.entry(connection.address).or_default() += 1;
        self.unauthenticated.insert(number, connection);
        number
    }

    fn remove(&mut self, number: u64) -> Option<UnauthenticatedConnection> {
        let removed = self.unauthenticated.remove(&number)?;
        if let Some(count) = self.from.get_mut(&removed.address) {
            *count -= 1;
            if *count == 0 {
                self.from.remove(&removed.address);
            }
        }
        Some(removed)
    }
}

/// Whether the client of a connection has authenticated. It is passed to the handler with each request.
#[derive(Clone)]
pub struct ConnectionAuth(Arc<TrackedConnection>);

struct TrackedConnection {
    tracker: Arc<ConnectionTracker>,
    /// Changed only while `tracked` is locked.
    number: AtomicU64,
    is_authenticated: AtomicBool,
}

impl ConnectionAuth {
    /// The state of an unauthenticated connection that belongs to no listener.
    pub fn unauthenticated(address: IpAddr) -> Self {
        ConnectionTracker::new(ListenLimits::default()).enter(address).0
    }

    pub fn is_authenticated(&self) -> bool {
        self.0.is_authenticated.load(Ordering::Relaxed)
    }

    /// Marks the connection as authenticated, which exempts it from eviction.
    pub fn mark_authenticated(&self) {
        if !self.0.is_authenticated.swap(true, Ordering::Relaxed) {
            self.0.tracker.tracked().remove(self.0.number.load(Ordering::Relaxed));
            self.0.tracker.space.notify_one();
        }
    }

    /// Exempts an unauthenticated connection from eviction while another process verifies its request.
    pub fn suspend_eviction(&self) -> EvictionSuspension<'_> {
        let mut connection = None;
        if !self.is_authenticated() {
            connection = self.0.tracker.tracked().remove(self.0.number.load(Ordering::Relaxed));
            self.0.tracker.space.notify_one();
        }
        EvictionSuspension { auth: self, connection }
    }

    /// Records a successful response. An unauthenticated connection is then evicted after those
    /// that have had none.
    pub(super) fn record_success(&self) {
        if self.is_authenticated() {
            return;
        }
        let mut tracked = self.0.tracker.tracked();
        let number = self.0.number.load(Ordering::Relaxed);
        // The connection may have been evicted in the meantime.
        if let Some(connection) = tracked.remove(number) {
            self.0.number.store(tracked.insert(connection), Ordering::Relaxed);
        }
    }
}

/// When this is dropped, the connection can be evicted again, unless it has been marked as authenticated.
pub struct EvictionSuspension<'a> {
    auth: &'a ConnectionAuth,
    connection: Option<UnauthenticatedConnection>,
}

impl Drop for EvictionSuspension<'_> {
    fn drop(&mut self) {
        if let Some(connection) = self.connection.take()
            && !self.auth.is_authenticated()
        {
            let mut tracked = self.auth.0.tracker.tracked();
            self.auth.0.number.store(tracked.insert(connection), Ordering::Relaxed);
            self.auth.0.tracker.space.notify_one();
        }
    }
}

impl Drop for TrackedConnection {
    fn drop(&mut self) {
        let mut tracked = self.tracker.tracked();
        tracked.connections -= 1;
        tracked.remove(*self.number.get_mut());
        drop(tracked);
        self.tracker.space.notify_one();
    }
}

impl ConnectionTracker {
    pub(super) fn new(limits: ListenLimits) -> Arc<Self> {
        Arc::new(ConnectionTracker { limits, tracked: Mutex::default(), space: Notify::new() })
    }

    fn tracked(&self) -> MutexGuard<'_, Connections> {
        self.tracked.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn is_at_limit(&self) -> bool {
        self.tracked().connections >= self.limits.connections_max
    }

    pub(super) fn accepted(&self) -> u64 {
        self.tracked().accepted
    }

    /// Waits until there is room for another connection, evicting the oldest unauthenticated one if
    /// necessary.
    pub(super) async fn space(&self) {
        loop {
            let wait_max = {
                let mut tracked = self.tracked();
                if !tracked.is_full(&self.limits) {
                    return;
                }
                let left = self.evict(&mut tracked, |_| true);
                if !tracked.is_full(&self.limits) {
                    return;
                }
                left.unwrap_or(self.limits.unauthenticated_grace)
            };
            // A connection that closes or authenticates ends the wait early.
            let _ = timeout(wait_max, self.space.notified()).await;
        }
    }

    /// Evicts the oldest of the selected unauthenticated connections, or returns its remaining
    /// grace period.
    fn evict(
        &self,
        tracked: &mut Connections,
        is_selected: impl Fn(&UnauthenticatedConnection) -> bool,
    ) -> Option<Duration> {
        let (number, oldest) =
            tracked.unauthenticated.iter().find(|(_, connection)| is_selected(connection))?;
        let number = *number;
        let age = oldest.since.elapsed();
        if age < self.limits.unauthenticated_grace {
            return Some(self.limits.unauthenticated_grace - age);
        }
        // The send fails if the connection has just closed.
        let _ = tracked.remove(number).map(|connection| connection.evict_sender.send(()));
        metrics::counter!("meridian_http_strangers_dropped_total").increment(1);
        None
    }

    /// Registers a new connection. The receiver completes if the connection is evicted.
    pub(super) fn enter(
        self: &Arc<Self>,
        address: IpAddr,
    ) -> (ConnectionAuth, oneshot::Receiver<()>) {
        let (evict_sender, evicted) = oneshot::channel();
        let mut tracked = self.tracked();
        let count = tracked.from.get(&address).copied().unwrap_or_default();
        if count >= self.limits.unauthenticated_per_address_max {
            self.evict(&mut tracked, |connection| connection.address == address);
        }
        tracked.connections += 1;
        tracked.accepted += 1;
        let number = tracked.insert(UnauthenticatedConnection {
            address,
            since: Instant::now(),
            evict_sender,
        });
        drop(tracked);
        let number = AtomicU64::new(number);
        let is_authenticated = AtomicBool::new(false);
        (
            ConnectionAuth(Arc::new(TrackedConnection {
                tracker: self.clone(),
                number,
                is_authenticated,
            })),
            evicted,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::oneshot::error::TryRecvError;

    fn address(host: u8) -> IpAddr {
        IpAddr::from([192, 0, 2, host])
    }

    fn tracker(stay_ms: u64, limits: ListenLimits) -> Arc<ConnectionTracker> {
        ConnectionTracker::new(ListenLimits {
            unauthenticated_grace: Duration::from_millis(stay_ms),
            ..limits
        })
    }

    #[tokio::test]
    async fn the_oldest_gives_way_after_its_time() {
        let tracker =
            tracker(50, ListenLimits { unauthenticated_max: 2, ..ListenLimits::default() });
        let begin = Instant::now();
        let (_first, mut first_leaves) = tracker.enter(address(1));
        let (second, mut second_leaves) = tracker.enter(address(2));
        tracker.space().await;
        assert!(begin.elapsed() >= Duration::from_millis(50));
        assert_eq!(first_leaves.try_recv(), Ok(()));
        assert_eq!(second_leaves.try_recv(), Err(TryRecvError::Empty));
        let (_third, mut third_leaves) = tracker.enter(address(3));
        second.mark_authenticated();
        tracker.space().await;
        assert_eq!(
            third_leaves.try_recv(),
            Err(TryRecvError::Empty),
            "an authenticated connection is not tracked"
        );
        assert_eq!(second_leaves.try_recv(), Err(TryRecvError::Closed), "nobody told it to end");
    }

    #[tokio::test]
    async fn who_was_served_goes_after_those_who_were_not() {
        let tracker =
            tracker(50, ListenLimits { unauthenticated_max: 2, ..ListenLimits::default() });
        let (probe, mut probe_leaves) = tracker.enter(address(1));
        let (silent, mut silent_leaves) = tracker.enter(address(2));
        probe.record_success();
        tracker.space().await;
        assert_eq!(silent_leaves.try_recv(), Ok(()));
        assert_eq!(probe_leaves.try_recv(), Err(TryRecvError::Empty));
        // A response does not protect a connection from eviction forever.
        let (next, _) = tracker.enter(address(3));
        probe.record_success();
        let (last, _) = tracker.enter(address(4));
        tracker.space().await;
        assert_eq!(probe_leaves.try_recv(), Ok(()));
        drop((probe, silent, next, last));
        assert!(tracker.tracked().from.is_empty());
    }

    #[tokio::test]
    async fn who_is_known_stays_until_it_goes_by_itself() {
        let tracker = tracker(10, ListenLimits { connections_max: 1, ..ListenLimits::default() });
        let (known, mut leaves) = tracker.enter(address(1));
        known.mark_authenticated();
        assert!(timeout(Duration::from_millis(50), tracker.space()).await.is_err());
        assert_eq!(leaves.try_recv(), Err(TryRecvError::Closed), "nobody told it to end");
        drop(known);
        tracker.space().await;
    }

    #[tokio::test]
    async fn eviction_resumes_after_a_request_that_was_not_authenticated() {
        let tracker = tracker(0, ListenLimits { connections_max: 1, ..ListenLimits::default() });
        let (connection, mut evicted) = tracker.enter(address(1));
        let suspension = connection.suspend_eviction();
        assert!(timeout(Duration::from_millis(20), tracker.space()).await.is_err());
        assert_eq!(evicted.try_recv(), Err(TryRecvError::Empty));
        drop(suspension);
        assert!(timeout(Duration::from_millis(20), tracker.space()).await.is_err());
        assert_eq!(evicted.try_recv(), Ok(()));
    }

    #[tokio::test]
    async fn each_address_gives_way_to_itself() {
        let limits = ListenLimits { unauthenticated_per_address_max: 1, ..ListenLimits::default() };
        for (stay_ms, evicted) in [(0, Ok(())), (3_600_000, Err(TryRecvError::Empty))] {
            let tracker = tracker(stay_ms, limits);
            let (_other, mut other_leaves) = tracker.enter(address(1));
            let (_first, mut first_leaves) = tracker.enter(address(2));
            let (_second, _) = tracker.enter(address(2));
            assert_eq!(first_leaves.try_recv(), evicted, "{stay_ms}");
            assert_eq!(other_leaves.try_recv(), Err(TryRecvError::Empty));
        }
    }
}
