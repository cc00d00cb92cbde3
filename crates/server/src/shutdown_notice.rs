//! How a node announces a graceful shutdown, so that a router can tell it from a crash.
//!
//! A router's probe asks for a lease: the node's promise not to close its client port voluntarily for that long. A node
//! that is shutting down grants no new lease, announces the shutdown, and waits until its leases have expired. A port
//! that refuses connections during a lease therefore belongs to a process that died. A router that misses the
//! announcement, because it was paused or the network is slow, holds no lease by then and does not assume a crash.
//!
//! Tested below and by `tests/fast_failover.rs` of `meridian-router`.

use http::{HeaderMap, HeaderName, HeaderValue};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// In a probe, the lease that is requested; in its response, the lease that is granted. Milliseconds.
pub static LEASE: HeaderName = HeaderName::from_static("x-meridian-lease-ms");
/// In the response to a probe: the node is shutting down.
pub static STOPPING: HeaderName = HeaderName::from_static("x-meridian-stopping");

/// Longest lease, and so the longest time by which callers, who are not authenticated, can delay a shutdown.
const LEASE_MAX: Duration = Duration::from_secs(2);

/// The leases that a node has granted.
#[derive(Debug, Clone, Default)]
pub struct ShutdownNotice(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    is_stopping: bool,
    leased_until: Option<Instant>,
}

impl ShutdownNotice {
    /// Announces the shutdown and waits until every lease has expired. The client port must stay open until then.
    pub async fn announce(&self) {
        let leased_until = {
            let mut state = self.state();
            state.is_stopping = true;
            state.leased_until
        };
        if let Some(until) = leased_until {
            tokio::time::sleep_until(until).await;
        }
    }

    /// Adds the announcement, or the lease that `request` asks for, to the response to a probe.
    pub fn respond(&self, request: &HeaderMap, response: &mut HeaderMap) {
        let mut state = self.state();
        if state.is_stopping {
            response.insert(STOPPING.clone(), HeaderValue::from_static("true"));
        } else if let Some(requested) = lease(request) {
            let granted = requested.min(LEASE_MAX);
            state.leased_until = state.leased_until.max(Some(Instant::now() + granted));
            set_lease(response, granted);
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub fn lease(headers: &HeaderMap) -> Option<Duration> {
    headers.get(&LEASE)?.to_str().ok()?.parse().ok().map(Duration::from_millis)
}

pub fn set_lease(headers: &mut HeaderMap, lease: Duration) {
    headers.insert(LEASE.clone(), u64::try_from(lease.as_millis()).unwrap_or(u64::MAX).into());
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    fn probe(notice: &ShutdownNotice, requested: &'static str) -> HeaderMap {
        let request = HeaderMap::from_iter([(LEASE.clone(), HeaderValue::from_static(requested))]);
        let mut response = HeaderMap::new();
        notice.respond(&request, &mut response);
        response
    }

    #[tokio::test]
    async fn a_shutdown_waits_for_leases_and_grants_no_more() {
        let notice = ShutdownNotice::default();
        let begin = Instant::now();
        assert_eq!(lease(&probe(&notice, "40")), Some(Duration::from_millis(40)));
        probe(&notice, "1");
        notice.announce().await;
        assert!(begin.elapsed() >= Duration::from_millis(40));
        let response = probe(&notice, "40");
        assert!(response.contains_key(&STOPPING) && lease(&response).is_none());
    }

    #[tokio::test]
    async fn a_lease_is_bounded_and_granted_only_on_request() {
        let notice = ShutdownNotice::default();
        assert!(probe(&notice, "soon").is_empty());
        assert!(notice.announce().now_or_never().is_some());
        let response = probe(&ShutdownNotice::default(), "18446744073709551615");
        assert_eq!(lease(&response), Some(LEASE_MAX));
    }
}
