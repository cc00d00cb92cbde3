//! A *flow* is the requests of one kind from one access key for one table. Its history tells whether an error is usual.
//!
//! Tested by `tests.rs`.

use super::callers::CallerId;
use super::disturbances::{AFTERMATH, AFTERMATH_UNSERVED};
use super::observation::{Kind, Rejection, Request, Unavailability};
use super::stalls::{STALL_TIME_MIN, Stall};
use std::time::Duration;

/// Errors belong together, and to a disturbance that follows them, if no more than this lies in between.
const ERROR_GAP_MAX: Duration = Duration::from_secs(2);
/// Errors that have lasted for longer when a disturbance begins did not begin with it.
const DETECTION_TIME_MAX: Duration = Duration::from_secs(60);
/// A rejection is usual for this long after it last occurred outside an interruption.
const USUAL_TIME: Duration = Duration::from_secs(3600);
/// An error after this many served requests is isolated: the flow is still 99 % available.
const SERVED_BEFORE_ISOLATED_ERROR: u64 = 100;
/// Usual rejections are a lockout once their run exceeds twice the longest earlier one by this many.
const LOCKOUT_MARGIN_REQUESTS: u64 = 10;
/// A flow is usually slow if more than this many of its requests, and most of them, were slow.
const UNUSUALLY_SLOW_REQUESTS_MAX: u64 = 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FlowKey {
    pub(super) caller: CallerId,
    pub(super) kind: Kind,
}

/// Consecutive errors of a flow.
#[derive(Debug, Clone, Copy)]
pub(super) struct Errors {
    /// When the first of the requests arrived.
    pub(super) since: Duration,
    /// When the last of them failed.
    pub(super) last: Duration,
    pub(super) count: u64,
    pub(super) code: &'static str,
    /// Of the last error. `None` for a rejection.
    pub(super) unavailability: Option<Unavailability>,
    /// When the flow was first served after the last error.
    pub(super) recovered: Option<Duration>,
}

impl Errors {
    pub(super) fn of(
        request: &Request,
        code: &'static str,
        unavailability: Option<Unavailability>,
    ) -> Self {
        Errors {
            since: request.arrived,
            last: request.completed,
            count: 1,
            code,
            unavailability,
            recovered: None,
        }
    }

    fn after(self, earlier: Option<Errors>) -> Self {
        let Some(earlier) = earlier else { return self };
        Errors { since: earlier.since.min(self.since), count: earlier.count + self.count, ..self }
    }

    pub(super) fn are_chronic_at(&self, time: Duration) -> bool {
        self.since + DETECTION_TIME_MAX < time
    }
}

/// A change of the region that responds to a flow.
#[derive(Debug, Clone, Copy)]
struct Move {
    from: usize,
    at: Duration,
    is_served_since: bool,
}

#[derive(Debug, Default)]
pub(super) struct Flow {
    pub(super) last_seen: Duration,
    pub(super) last_served: Option<Duration>,
    served_in_a_row: u64,
    /// How many of those were slow.
    slow_requests: u64,
    region: Option<usize>,
    moved: Option<Move>,
    /// When each kind of rejection last occurred outside an interruption.
    usual: [Option<Duration>; 3],
    /// The usual rejections since the flow was last served.
    rejections: Option<Errors>,
    rejections_in_a_row_max: u64,
    /// When the flow was first rejected while no disturbance was known.
    rejected_undisturbed: Option<Duration>,
    /// The newest rejection that may be a lockout, if the flow has never been served.
    possible_lockout: Option<Errors>,
    /// Errors that nothing explains yet. The router detects a silence only after the first requests have failed.
    unexplained: Option<Errors>,
    /// Since when those errors have kept the flow from being served. `None` if it had never been served.
    stalled_since: Option<Duration>,
    /// When the flow last failed in an interruption, unless it has been served since.
    interrupted: Option<Duration>,
    /// When the flow was first served after its last interruption.
    recovered: Option<Duration>,
}

impl Flow {
    pub(super) fn observe(&mut self, request: &Request) {
        self.last_seen = request.completed;
        let Some(region) = request.region else { return };
        if let Some(from) = self.region.replace(region)
            && from != region
        {
            self.moved = Some(Move { from, at: request.arrived, is_served_since: false });
        }
    }

    pub(super) fn record_served(&mut self, now: Duration) {
        self.last_served = Some(now);
        self.served_in_a_row += 1;
        self.possible_lockout = None;
        if let Some(moved) = &mut self.moved {
            moved.is_served_since = true;
        }
        if let Some(run) = self.rejections.take() {
            self.rejections_in_a_row_max = self.rejections_in_a_row_max.max(run.count);
        }
        if self.interrupted.take().is_some() {
            self.recovered = Some(now);
        }
        if let Some(errors) = &mut self.unexplained
            && errors.recovered.is_none()
        {
            errors.recovered = Some(now);
            if errors.unavailability == Some(Unavailability::Unprocessed) {
                self.usual[Rejection::Throttled as usize] = Some(now);
            }
        }
    }

    pub(super) fn record_interrupted(&mut self, now: Duration) {
        self.served_in_a_row = 0;
        self.slow_requests = 0;
        self.unexplained = None;
        self.rejections = None;
        self.interrupted = Some(now);
    }

    pub(super) fn record_unexplained(&mut self, errors: Errors) {
        self.served_in_a_row = 0;
        self.slow_requests = 0;
        if errors.count == 1 {
            self.stalled_since = self.last_served.map(|served| served.max(errors.since));
        }
        self.unexplained = Some(errors);
    }

    /// The stall that the unexplained errors amount to.
    pub(super) fn stall(&self) -> Option<Stall> {
        let errors = self.unexplained?;
        let began = self.stalled_since?;
        errors.recovered.is_none_or(|end| end >= began + STALL_TIME_MIN).then_some(Stall {
            began,
            ended: errors.recovered,
            failed: errors.count,
            last_failed: Some(errors.last),
            error: Some(errors.code),
        })
    }

    /// The stall that a request amounts to, which is about to be recorded as served.
    pub(super) fn detect_stall(&mut self, request: &Request) -> Option<Stall> {
        if request.completed < request.arrived + STALL_TIME_MIN {
            return None;
        }
        self.slow_requests += 1;
        let is_usual = self.slow_requests > UNUSUALLY_SLOW_REQUESTS_MAX
            && 2 * self.slow_requests > self.served_in_a_row;
        let was_unserved = self.last_served.is_some_and(|served| served <= request.arrived);
        let stall =
            Stall { began: request.arrived, ended: Some(request.completed), ..Stall::default() };
        (was_unserved && !is_usual).then_some(stall)
    }

    pub(super) fn record_usual(&mut self, rejection: Rejection, error: Errors) {
        self.usual[rejection as usize] = Some(error.last);
        let run = error.after(self.rejections);
        self.rejections = Some(run);
        let is_lasting = rejection != Rejection::Throttled || run.count > LOCKOUT_MARGIN_REQUESTS;
        if self.last_served.is_none() && is_lasting {
            self.possible_lockout = Some(error);
        }
    }

    pub(super) fn record_rejected_undisturbed(&mut self, now: Duration) {
        self.rejected_undisturbed.get_or_insert(now);
    }

    /// The newest rejection of a flow that has never been served, if its rejections came with a disturbance that began at
    /// `began`. Another router may have served the flow until then.
    pub(super) fn possible_lockout_by(&self, began: Duration) -> Option<Errors> {
        let is_older = self.rejected_undisturbed.is_some_and(|first| first + ERROR_GAP_MAX < began);
        self.possible_lockout.filter(|it| !is_older && began <= it.last + ERROR_GAP_MAX)
    }

    /// An error, together with the unexplained ones that led up to it.
    pub(super) fn with_unexplained(&self, error: Errors) -> Errors {
        let leads_up = |earlier: &Errors| match earlier.recovered {
            Some(_) => error.since <= earlier.last + ERROR_GAP_MAX && !self.is_available(),
            None => error.since <= earlier.last + DETECTION_TIME_MAX,
        };
        error.after(self.unexplained.filter(leads_up))
    }

    /// The unexplained errors that a disturbance which began at `began` explains.
    pub(super) fn errors_leading_to(&self, began: Duration) -> Option<Errors> {
        self.unexplained.filter(|it| began <= it.last + ERROR_GAP_MAX && !it.are_chronic_at(began))
    }

    pub(super) fn is_available(&self) -> bool {
        self.served_in_a_row >= SERVED_BEFORE_ISOLATED_ERROR
    }

    pub(super) fn is_served_since(&self, time: Duration) -> bool {
        self.last_served.is_some_and(|served| served > time)
    }

    /// How long after the end of an interruption an error of this flow reopens it.
    pub(super) fn relapse_period(&self) -> Duration {
        if self.interrupted.is_some() { AFTERMATH_UNSERVED } else { AFTERMATH }
    }

    /// Whether an error would continue the flow's part in an interruption.
    pub(super) fn would_relapse(&self, request: &Request) -> bool {
        let last = self.interrupted.or(self.recovered);
        last.is_some_and(|last| request.arrived <= last + self.relapse_period())
    }

    /// Whether the flow has had this rejection before, or has never had anything else.
    pub(super) fn is_usual(&self, rejection: Rejection, now: Duration) -> bool {
        self.last_served.is_none() || self.has_had(rejection, now)
    }

    pub(super) fn has_had(&self, rejection: Rejection, now: Duration) -> bool {
        self.usual[rejection as usize].is_some_and(|last| now <= last + USUAL_TIME)
    }

    /// The region that served the flow, if the flow has just left it or has not been served since.
    pub(super) fn region_left(&self, request: &Request) -> Option<usize> {
        let moved = self.moved.filter(|_| self.last_served.is_some())?;
        (!moved.is_served_since || request.arrived <= moved.at + AFTERMATH).then_some(moved.from)
    }

    /// The run of rejections that `error` continues, if a flow that used to get some has got nothing else since a move.
    /// That rejection is then no longer usual.
    pub(super) fn detect_lockout(&mut self, rejection: Rejection, error: Errors) -> Option<Errors> {
        let moved = self.moved.filter(|it| !it.is_served_since && self.last_served.is_some())?;
        let run = error.after(self.rejections);
        let is_long = run.count > 2 * self.rejections_in_a_row_max + LOCKOUT_MARGIN_REQUESTS;
        if !is_long || run.since + ERROR_GAP_MAX < moved.at {
            return None;
        }
        self.usual[rejection as usize] = None;
        Some(run)
    }
}
