//! The number of requests that a router may have in flight to one node.
//!
//! The signal is the *delay* of a request: its latency without the path's round trip, and without the time that the node
//! worked on it. What remains was spent in queues, of the link, of either process's scheduler or of the node's
//! admission. Requests that are slow by nature, such as the writes of a strong table, therefore do not lower the limit.
//!
//! # Invariants
//!
//! - The limit grows only while requests wait for it, and not while admitted ones wait for connections.
//! - It shrinks only while nearly all responses are delayed, or the node's own queue sheds requests.
//! - The requests that were sent before a reduction cause no further one.
//!
//! Tested by `tests.rs`.

use std::time::Duration;

/// The least limit of a node that has not been congested recently.
pub const LIMIT_INITIAL: u64 = 48;
/// Fewer requests would make the node's batches inefficient.
const LIMIT_MIN: u64 = 32;
/// Each request in flight occupies one of the node's 10,000 connections.
const LIMIT_MAX: u64 = 2048;
/// A response is late if its delay exceeds this and a third of the round trip, which allows for the jitter of long paths.
/// A request passes the node's scheduler several times, so its latency grows by a multiple of its delay.
const DELAY_TARGET_MIN: Duration = Duration::from_millis(25);
/// A greater mean delay halves the limit.
const DELAY_SEVERE: Duration = Duration::from_millis(200);
/// The limit changes after a window with as many responses as there were requests in flight, within these bounds. The
/// first responses to a burst are always prompt, and retransmitted ones arrive together.
const WINDOW_MIN: Duration = Duration::from_millis(50);
const WINDOW_MAX: Duration = Duration::from_millis(500);
const WINDOW_SAMPLES_MIN: u32 = 8;
/// A prompt probe ends a window in which requests have waited for this long without any delayed response.
const STUCK_AFTER: Duration = Duration::from_millis(200);
/// How long a node counts as congested after a reduction.
const CONGESTION_MEMORY: Duration = Duration::from_secs(2);
/// The path's round trip is that of the fastest probe in the current period and the previous one.
const ROUND_TRIP_PERIOD: Duration = Duration::from_secs(3);

/// What a response says about the node.
#[derive(Debug, Clone, Copy)]
pub struct Sample {
    pub took: Duration,
    /// The part of `took` that the request would also have needed alone, apart from the round trip.
    pub work: Duration,
    pub is_throttled: bool,
}

#[derive(Debug, Default)]
struct Window {
    began: Duration,
    samples: u32,
    prompt: u32,
    late: u32,
    total_delay: Duration,
    has_shed_request: bool,
    sent_max: u64,
    had_waiters: bool,
}

#[derive(Debug)]
pub(super) struct Limit {
    value: u64,
    /// The limit of a node that is not congested returns to this.
    baseline: u64,
    window: Window,
    reduced_at: Duration,
    congested_until: Duration,
    /// The fastest probe of the current period, and of the previous one.
    round_trips: [Option<Duration>; 2],
    period_began: Duration,
}

impl Limit {
    pub(super) fn new() -> Self {
        Limit {
            value: LIMIT_INITIAL,
            baseline: LIMIT_INITIAL,
            window: Window::default(),
            reduced_at: Duration::ZERO,
            congested_until: Duration::ZERO,
            round_trips: [None; 2],
            period_began: Duration::ZERO,
        }
    }

    pub(super) fn value(&self) -> u64 {
        self.value
    }

    pub(super) fn set_baseline(&mut self, requests: u64) {
        self.baseline = requests.max(LIMIT_INITIAL);
    }

    pub(super) fn is_congested(&self, now: Duration) -> bool {
        now < self.congested_until
    }

    /// Whether waiting requests cannot expect the limit to grow to their number.
    pub(super) fn is_exhausted(&self, now: Duration) -> bool {
        self.is_congested(now) || self.value == LIMIT_MAX
    }

    pub(super) fn round_trip(&self) -> Duration {
        self.round_trips.into_iter().flatten().min().unwrap_or_default()
    }

    pub(super) fn record_demand(&mut self, sent: u64, has_waiters: bool, now: Duration) {
        // The responses from before a burst say nothing about the room for it.
        if has_waiters && !self.window.had_waiters {
            self.window = Window { began: now, had_waiters: true, ..Window::default() };
        }
        self.record_sent(sent);
    }

    /// `sent` counts the requests in flight that have a connection.
    pub(super) fn record_sent(&mut self, sent: u64) {
        self.window.sent_max = self.window.sent_max.max(sent);
    }

    /// A probe also counts as a response, so that the limit can grow while all requests in flight are stuck.
    pub(super) fn record_probe(&mut self, took: Duration, now: Duration) {
        if now >= self.period_began + ROUND_TRIP_PERIOD {
            self.round_trips = [None, self.round_trips[0]];
            self.period_began = now;
        }
        self.round_trips[0] = Some(self.round_trips[0].map_or(took, |fastest| fastest.min(took)));
        self.record_response(Sample { took, work: Duration::ZERO, is_throttled: false }, now);
        let Window { began, samples, prompt, had_waiters, .. } = self.window;
        if had_waiters && samples > 0 && prompt == samples && now >= began + STUCK_AFTER + took {
            self.end_window(now);
        }
    }

    pub(super) fn record_response(&mut self, sample: Sample, now: Duration) {
        let Sample { took, work, is_throttled } = sample;
        let delay = took.saturating_sub(work + self.round_trip());
        let target = DELAY_TARGET_MIN.max(self.round_trip() / 3);
        let is_late = delay > target;
        if now.saturating_sub(took) < self.reduced_at {
            if is_late {
                self.congested_until = now + CONGESTION_MEMORY;
            }
            return;
        }
        self.window.samples += 1;
        self.window.prompt += u32::from(delay < target / 2);
        self.window.late += u32::from(is_late);
        self.window.has_shed_request |= is_late && is_throttled;
        self.window.total_delay += delay;
        let has_turned_over = u64::from(self.window.samples) >= self.window.sent_max;
        let duration = if has_turned_over { WINDOW_MIN } else { WINDOW_MAX };
        if self.window.samples >= WINDOW_SAMPLES_MIN && now >= self.window.began + duration {
            self.end_window(now);
        }
    }

    fn end_window(&mut self, now: Duration) {
        let window =
            std::mem::replace(&mut self.window, Window { began: now, ..Window::default() });
        // Lost packets delay some responses. A queue delays nearly all, unless it serves the newest first and sheds the
        // others.
        let is_queued = 4 * window.late >= 3 * window.samples || window.has_shed_request;
        let is_limiting = window.had_waiters && 4 * window.sent_max >= 3 * self.value;
        let is_congested = self.is_congested(now);
        let value = if is_queued && 2 * window.sent_max >= LIMIT_MIN {
            self.reduced_at = now;
            self.congested_until = now + CONGESTION_MEMORY;
            let used = self.value.min(window.sent_max);
            let is_severe = window.total_delay / window.samples > DELAY_SEVERE;
            if is_severe { used / 2 } else { used * 3 / 4 }
        } else if is_limiting {
            let has_room = 2 * window.prompt > window.samples && !is_congested;
            if has_room { 2 * self.value } else { self.value + self.value / 8 }
        } else if is_congested {
            self.value
        } else {
            let unused = self.value.saturating_sub(2 * window.sent_max);
            self.baseline.max(self.value - unused / 16)
        };
        self.value = value.clamp(LIMIT_MIN, LIMIT_MAX);
    }
}
