//! Keeps a node from evaluating a write that was delayed on its way from a router.
//!
//! A request can wait in a socket buffer for as long as its node is paused or cut off. It gets its version when it is
//! evaluated, so it would then overwrite everything that another region has written to the item since the failover.
//!
//! A node reports its monotonic clock to probes, and a router states each write's expiry on that clock. A read expires
//! too, but only when the router stops waiting for it.
//!
//! # Invariants
//!
//! - No two clocks are compared. An expiry on the clock of another process is ignored.
//! - A slow probe can only postpone an expiry.
//!
//! Tested below, and by `tests/operations/regions/test_routers.py`.

use http::{HeaderMap, HeaderName, HeaderValue};
use std::time::Duration;
use tokio::time::Instant;

/// In the response to a probe: the node's [`ClockReading`].
static CLOCK: HeaderName = HeaderName::from_static("x-meridian-clock");
/// In a request: the [`ClockReading`] by which its headers must have reached the node.
pub static EXPIRES: HeaderName = HeaderName::from_static("x-meridian-expires");
/// Marks the response to a request that had expired, and had no effect.
pub static EXPIRED: HeaderName = HeaderName::from_static("x-meridian-expired");
/// The additional time for a body, at 1 Mbit/s.
const TIME_PER_BYTE: Duration = Duration::from_micros(8);

/// A time on the clock of one process. The text form is `PROCESS.MILLISECONDS`.
#[derive(Debug, Clone, Copy)]
struct ClockReading {
    process: u32,
    time: Duration,
}

impl ClockReading {
    fn parse(header: &HeaderValue) -> Option<ClockReading> {
        let (process, ms) = header.to_str().ok()?.split_once('.')?;
        let time = Duration::from_millis(ms.parse().ok()?);
        Some(ClockReading { process: process.parse().ok()?, time })
    }

    fn header(self) -> HeaderValue {
        let text = format!("{}.{}", self.process, self.time.as_millis());
        text.try_into().expect("digits are valid in a header")
    }
}

/// A node's own clock.
pub(crate) struct NodeClock {
    process: u32,
    started: Instant,
}

impl NodeClock {
    pub(crate) fn start() -> NodeClock {
        NodeClock { process: rand::random(), started: Instant::now() }
    }

    /// Adds the current time to the response to a probe.
    pub(crate) fn report(&self, response: &mut HeaderMap) {
        let now = ClockReading { process: self.process, time: self.started.elapsed() };
        response.insert(CLOCK.clone(), now.header());
    }

    /// Whether a request has expired, with an allowance for the `body_bytes` that have arrived.
    pub(crate) fn has_expired(&self, request: &HeaderMap, body_bytes: usize) -> bool {
        let allowance = TIME_PER_BYTE * u32::try_from(body_bytes).unwrap_or(u32::MAX);
        let expiry = request.get(&EXPIRES).and_then(ClockReading::parse);
        expiry.is_some_and(|deadline| {
            deadline.process == self.process && deadline.time + allowance < self.started.elapsed()
        })
    }
}

/// A node's clock as a router knows it. The router's times are durations since its start.
#[derive(Debug, Clone, Copy)]
pub struct ProbedClock {
    reading: ClockReading,
    probe_sent: Duration,
}

impl ProbedClock {
    /// `None` if the response has no valid clock reading.
    pub fn of(response: &HeaderMap, probe_sent: Duration) -> Option<ProbedClock> {
        Some(ProbedClock { reading: ClockReading::parse(response.get(&CLOCK)?)?, probe_sent })
    }

    /// The value of [`EXPIRES`] for the router's time `deadline`, plus the time that the probe took to reach the node.
    pub fn expiry(self, deadline: Duration) -> HeaderValue {
        let time = self.reading.time.saturating_add(deadline.saturating_sub(self.probe_sent));
        ClockReading { time, ..self.reading }.header()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::advance;

    #[tokio::test(start_paused = true)]
    async fn a_write_expires_only_on_the_probed_process() {
        let node = NodeClock::start();
        let mut response = HeaderMap::new();
        let other = NodeClock { process: node.process.wrapping_add(1), ..node };
        advance(Duration::from_secs(70)).await;
        node.report(&mut response);
        let probed = ProbedClock::of(&response, Duration::from_secs(5)).unwrap();
        let write = |expiry| HeaderMap::from_iter([(EXPIRES.clone(), expiry)]);
        let request = write(probed.expiry(Duration::from_secs(6)));

        advance(Duration::from_millis(1_000)).await;
        assert!(!node.has_expired(&request, 0));
        advance(Duration::from_millis(1)).await;
        assert!(node.has_expired(&request, 0) && !other.has_expired(&request, 0));
        assert!(node.has_expired(&request, 124) && !node.has_expired(&request, 125));
        assert!(!node.has_expired(&write(HeaderValue::from_static("soon")), 0));
        assert!(!node.has_expired(&HeaderMap::new(), 0));
    }
}
