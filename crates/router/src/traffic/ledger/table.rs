//! The counts of one table, and the decision whether an error is part of an interruption.
//!
//! Tested by `tests.rs`.

use super::disturbances::{Disturbance, Disturbances, is_prompt};
use super::flow::{Errors, Flow, FlowKey};
use super::observation::{Outcome, Rejection, Request, Unavailability};
use super::stalls::Stalls;
use super::timeline::Timeline;
use std::collections::BTreeMap;
use std::time::Duration;

#[derive(Debug, Default)]
pub(super) struct Table {
    pub(super) succeeded: u64,
    pub(super) application_errors: u64,
    pub(super) failed: u64,
    pub(super) last_request: Duration,
    pub(super) last_write: Option<Duration>,
    pub(super) flows: BTreeMap<FlowKey, Flow>,
    pub(super) timeline: Timeline,
    pub(super) stalls: Stalls,
}

impl Table {
    /// Returns whether the request failed in an interruption.
    pub(super) fn record(
        &mut self,
        key: FlowKey,
        request: &Request,
        outcome: Outcome,
        disturbances: &Disturbances,
    ) -> bool {
        self.last_request = self.last_request.max(request.arrived);
        let flow = self.flows.entry(key).or_default();
        flow.observe(request);
        let mut judge = Judge {
            key,
            flow,
            timeline: &mut self.timeline,
            stalls: &mut self.stalls,
            request,
            disturbances,
        };
        let failed = judge.record(outcome);
        if failed > 0 {
            self.failed += failed;
        } else if outcome == Outcome::Succeeded {
            self.succeeded += 1;
            if key.kind.is_write {
                self.last_write = Some(request.completed);
            }
        } else {
            self.application_errors += 1;
        }
        failed > 0
    }

    /// Attributes to a disturbance the errors that preceded its detection.
    pub(super) fn explain_errors(&mut self, new: &Disturbance, disturbances: &Disturbances) {
        for (key, flow) in &mut self.flows {
            self.timeline.record_possible_lockout(flow, new);
            let Some(errors) = flow.errors_leading_to(new.began) else { continue };
            self.timeline.begin(new.region, errors.since, Duration::ZERO, disturbances);
            self.timeline.record_errors(*key, &errors, false);
            self.failed += errors.count;
            flow.record_interrupted(errors.last);
            if let Some(served) = flow.last_served.filter(|_| errors.recovered.is_some()) {
                flow.record_served(served);
            }
        }
    }

    pub(super) fn forget_flows_before(&mut self, time: Duration) {
        self.flows.retain(|key, flow| flow.last_seen >= time || self.timeline.is_failing(key));
    }
}

/// Applies the outcome of one request to its flow and its table. Its methods return how many requests are newly known to
/// have failed in an interruption.
struct Judge<'t> {
    key: FlowKey,
    flow: &'t mut Flow,
    timeline: &'t mut Timeline,
    stalls: &'t mut Stalls,
    request: &'t Request,
    disturbances: &'t Disturbances,
}

impl Judge<'_> {
    fn record(&mut self, outcome: Outcome) -> u64 {
        let now = self.request.completed;
        if self.timeline.is_open() {
            self.timeline.end_idle_flows(now);
        }
        match outcome {
            Outcome::Succeeded | Outcome::Declined => self.record_served(),
            Outcome::Invalid => self.record_usual_error(),
            Outcome::Rejected(rejection, code) => self.record_rejection(rejection, code),
            Outcome::Unavailable(Unavailability::Unprocessed, code)
                if self.flow.has_had(Rejection::Throttled, now) =>
            {
                self.record_rejection(Rejection::Throttled, code)
            }
            Outcome::Unavailable(unavailability, code) => {
                self.record_unavailable(unavailability, code)
            }
        }
    }

    fn record_served(&mut self) -> u64 {
        let request = self.request;
        if !is_prompt(request) {
            self.record_wait();
        }
        self.timeline.record_served(&self.key, request.completed);
        self.flow.record_served(request.completed);
        0
    }

    fn record_wait(&mut self) {
        let request = self.request;
        if let Some(region) = self.disturbances.cause_of_wait(request) {
            let is_overtaken = self.flow.is_served_since(request.arrived);
            self.timeline.record_wait(region, request, is_overtaken, self.disturbances);
        } else if let Some(stall) = self.flow.detect_stall(request) {
            self.stalls.add(stall);
        }
    }

    /// Must precede an error that replaces the flow's unexplained errors instead of continuing them.
    fn keep_stall(&mut self) {
        if let Some(stall) = self.flow.stall() {
            self.stalls.add(stall);
        }
    }

    /// A flow that has never been served has recovered when it gets its usual error again.
    fn record_usual_error(&mut self) -> u64 {
        if self.flow.last_served.is_none() {
            self.timeline.end_flow(&self.key, self.request.completed);
        }
        0
    }

    fn record_rejection(&mut self, rejection: Rejection, code: &'static str) -> u64 {
        let error = Errors::of(self.request, code, None);
        let unusual = if self.flow.is_usual(rejection, error.last) {
            self.flow.detect_lockout(rejection, error)
        } else {
            Some(error)
        };
        let cause = self.flow.region_left(self.request).or_else(|| self.cause_of_relapse());
        if let Some(errors) = unusual
            && let Some(region) = cause
        {
            self.keep_stall();
            return self.interrupt(region, &errors);
        }
        self.flow.record_usual(rejection, error);
        match self.disturbances.cause_of_arrival(self.request) {
            Some(cause) => self.timeline.record_possible_lockout(self.flow, cause),
            None => self.flow.record_rejected_undisturbed(error.last),
        }
        self.record_usual_error()
    }

    fn record_unavailable(&mut self, unavailability: Unavailability, code: &'static str) -> u64 {
        let errors =
            self.flow.with_unexplained(Errors::of(self.request, code, Some(unavailability)));
        if errors.count == 1 {
            self.keep_stall();
        }
        let is_unrelated = errors.are_chronic_at(self.request.arrived) || self.is_isolated();
        match self.cause_of_unavailability(unavailability).filter(|_| !is_unrelated) {
            Some(region) => self.interrupt(region, &errors),
            None => {
                self.flow.record_unexplained(errors);
                0
            }
        }
    }

    fn cause_of_unavailability(&self, unavailability: Unavailability) -> Option<usize> {
        let request = self.request;
        let last_served = self.flow.last_served;
        let is_refusal = unavailability == Unavailability::Refused;
        // The regional listener refuses a region that is out of service, even if that responds.
        let out_of_service = request.kind.pinned.filter(|_| is_refusal && last_served.is_some());
        self.disturbances
            .cause_of_wait(request)
            .or_else(|| self.disturbances.cause_of_error(request, is_refusal, last_served))
            .or(out_of_service.filter(|_| request.region.is_none()))
            .or_else(|| self.flow.region_left(request))
            .or_else(|| self.cause_of_relapse())
    }

    fn cause_of_relapse(&self) -> Option<usize> {
        let continues =
            self.timeline.is_failing(&self.key) || self.flow.would_relapse(self.request);
        self.timeline.region().filter(|_| continues)
    }

    /// Whether this is a single error of a flow that has been available since the last interruption.
    fn is_isolated(&self) -> bool {
        self.flow.is_available()
            && self.timeline.ended().is_some_and(|end| {
                self.request.arrived > end
                    && self.flow.is_served_since(end)
                    && !self.disturbances.has_any_after(end)
            })
    }

    fn interrupt(&mut self, region: usize, errors: &Errors) -> u64 {
        let is_overtaken = self.flow.is_served_since(self.request.arrived);
        self.timeline.begin(region, errors.since, self.flow.relapse_period(), self.disturbances);
        self.timeline.record_errors(self.key, errors, is_overtaken);
        self.flow.record_interrupted(errors.last);
        errors.count
    }
}
