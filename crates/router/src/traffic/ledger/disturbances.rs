//! The events with which an interruption can begin: the latest silence of each region, and the latest move from it.

use super::observation::Request;
use std::time::Duration;

/// An error this soon after a disturbance is attributed to it, and one this soon after a recovery is a relapse.
pub(super) const AFTERMATH: Duration = Duration::from_secs(10);
/// Replaces [`AFTERMATH`] for requests of a kind that has not been served since.
pub(super) const AFTERMATH_UNSERVED: Duration = Duration::from_secs(600);
/// A request has waited if the region that served it was silent for this long in the meantime.
const WAIT_MIN: Duration = Duration::from_millis(250);

pub(super) fn is_prompt(request: &Request) -> bool {
    request.waited_for.is_none() && request.completed < request.arrived + WAIT_MIN
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Disturbance {
    pub(super) region: usize,
    is_move: bool,
    pub(super) began: Duration,
    detected: Duration,
    /// `None` while the region is silent.
    ended: Option<Duration>,
}

impl Disturbance {
    /// How long it coincided with a request, if at all.
    fn overlap(&self, request: &Request) -> Option<Duration> {
        let end = self.ended.unwrap_or(Duration::MAX).min(request.completed);
        end.checked_sub(self.began.max(request.arrived))
    }

    fn is_recent(&self, request: &Request, period: Duration) -> bool {
        self.began <= request.completed && request.arrived <= self.detected + period
    }
}

/// Oldest first.
#[derive(Debug, Default)]
pub(super) struct Disturbances(Vec<Disturbance>);

impl Disturbances {
    pub(super) fn record_move(&mut self, region: usize, now: Duration) -> Disturbance {
        self.add(Disturbance { region, is_move: true, began: now, detected: now, ended: Some(now) })
    }

    /// Returns the silence if it is new.
    pub(super) fn record_health(
        &mut self,
        region: usize,
        silent_since: Option<Duration>,
        now: Duration,
    ) -> Option<Disturbance> {
        if let Some(silence) =
            self.0.iter_mut().find(|it| it.region == region && it.ended.is_none())
        {
            if silent_since.is_none() {
                silence.ended = Some(now);
            }
            return None;
        }
        let began = silent_since?;
        Some(self.add(Disturbance { region, is_move: false, began, detected: now, ended: None }))
    }

    fn add(&mut self, new: Disturbance) -> Disturbance {
        self.0.retain(|old| old.region != new.region || old.is_move != new.is_move);
        self.0.push(new);
        new
    }

    pub(super) fn has_any_after(&self, time: Duration) -> bool {
        self.0.iter().any(|it| it.began > time)
    }

    /// The newest disturbance that may have brought the sender of a request here from another router.
    pub(super) fn cause_of_arrival(&self, request: &Request) -> Option<&Disturbance> {
        self.0.iter().rfind(|it| it.ended.is_none() || it.is_recent(request, AFTERMATH_UNSERVED))
    }

    /// The region whose silence, or the move from which, made a request wait.
    pub(super) fn cause_of_wait(&self, request: &Request) -> Option<usize> {
        if is_prompt(request) {
            return None;
        }
        let has_delayed = |it: &&Disturbance| {
            it.overlap(request).is_some_and(|overlap| {
                request.waited_for == Some(it.region)
                    || (request.region == Some(it.region) && overlap >= WAIT_MIN)
            })
        };
        if let Some(disturbance) = self.0.iter().rfind(has_delayed) {
            return Some(disturbance.region);
        }
        if !request.was_held {
            return None;
        }
        // The target of a move holds requests until it has caught up.
        let moved = self.0.iter().rfind(|it| it.is_move && it.is_recent(request, AFTERMATH));
        moved.map(|it| it.region).or(request.waited_for)
    }

    /// The region whose disturbance explains why a request found its table unavailable. It need not be the region that
    /// got the request, which may depend on another for a quorum or for the table itself.
    pub(super) fn cause_of_error(
        &self,
        request: &Request,
        is_refusal: bool,
        last_served: Option<Duration>,
    ) -> Option<usize> {
        let explains = |it: &&Disturbance| {
            let is_unserved = last_served.is_some_and(|served| served <= it.detected);
            let period = if is_unserved { AFTERMATH_UNSERVED } else { AFTERMATH };
            it.is_recent(request, period) || (is_refusal && (is_unserved || it.ended.is_none()))
        };
        self.0.iter().rfind(explains).map(|it| it.region)
    }
}
