//! Bounds the calls that one client of a load has in flight, as the connection pool of an SDK does.
//!
//! # Invariants
//!
//! - The pool delays no call while the latency stays within the limit that counts as served.
//! - Every call has ended [`CALL_TIME_MAX`] after its scheduled start, so a stall accumulates no tasks.
//!
//! Tested below, and through `load.rs` against a silent endpoint.

use std::time::Duration;

use meridian_client::dynamo::CALL_TIMEOUT;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout_at};

/// How long after its scheduled start a call may still get a place.
pub const PLACE_TIMEOUT: Duration = Duration::from_millis(500);
/// The timeout of a call begins when it has a place. Otherwise a full pool would send only calls that are about to time
/// out, and each would cost a connection.
pub const CALL_TIME_MAX: Duration = PLACE_TIMEOUT.saturating_add(CALL_TIMEOUT);
const PLACES_MIN: usize = 4;

pub struct ConnectionPool {
    places: Semaphore,
}

/// The size of the pool of a client that starts `calls_per_s` calls a second.
pub fn pool_size(calls_per_s: f64, latency_limit: Duration) -> usize {
    // With the wait for a place, this outlasts every pause that is shorter than the timeout of a call.
    let covered = latency_limit.clamp(CALL_TIMEOUT - PLACE_TIMEOUT, CALL_TIMEOUT);
    let in_flight = (calls_per_s * covered.as_secs_f64()).ceil() as usize;
    in_flight.saturating_add(1).clamp(PLACES_MIN, Semaphore::MAX_PERMITS)
}

impl ConnectionPool {
    pub fn new(calls_per_s: f64, latency_limit: Duration) -> ConnectionPool {
        ConnectionPool { places: Semaphore::new(pool_size(calls_per_s, latency_limit)) }
    }

    /// A place for the call that was scheduled for `intended`, or `None` if none became free in time.
    pub async fn place(&self, intended: Instant) -> Option<SemaphorePermit<'_>> {
        timeout_at(intended + PLACE_TIMEOUT, self.places.acquire()).await.ok()?.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::future::join_all;
    use tokio::time::sleep_until;

    const LIMIT: Duration = Duration::from_millis(500);

    /// Starts 100 calls a second for 3 s, and returns how long each waited for its place. `respond` maps the time at
    /// which a call is sent to the time of its response.
    async fn waits(respond: impl Fn(Instant) -> Instant) -> Vec<Option<Duration>> {
        let pool = ConnectionPool::new(100.0, LIMIT);
        let began = Instant::now();
        let call = async |number: u64| {
            let intended = began + Duration::from_millis(10 * number);
            sleep_until(intended).await;
            let _place = pool.place(intended).await?;
            let waited = intended.elapsed();
            sleep_until(respond(Instant::now())).await;
            Some(waited)
        };
        let calls = (0..300).map(call);
        join_all(calls).await
    }

    #[tokio::test(start_paused = true)]
    async fn no_call_waits_at_the_latency_limit() {
        let waits = waits(|sent| sent + LIMIT).await;
        assert_eq!(waits, [Some(Duration::ZERO); 300]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_pause_below_the_timeout_fails_no_call() {
        let resumed = Instant::now() + Duration::from_millis(990);
        let waits = waits(|sent| sent.max(resumed)).await;
        assert!(waits.iter().all(Option::is_some), "{waits:?}");
        assert!(waits.iter().any(|waited| *waited > Some(Duration::ZERO)));
    }
}
