//! The interruptions of one table.
//!
//! # Invariants
//!
//! - Only the newest interruption can be open, and it is open exactly while a flow is failing.
//! - A failing flow ends by its own success. Another flow's success suffices only if no node responded to the failing
//!   one, or if that has stopped sending.
//! - A flow that stops sending leaves a doubt, unless another's success has shown that the cause of its errors is gone.
//!
//! Tested by `tests.rs`.

use super::disturbances::{AFTERMATH, Disturbance, Disturbances};
use super::doubts::{Doubt, Doubts};
use super::flow::{Errors, Flow, FlowKey};
use super::observation::{Request, Unavailability};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

pub(super) const INTERRUPTIONS_MAX: usize = 16;
/// A failing flow has stopped sending after this time, which exceeds the longest backoff of the SDKs.
const FAILING_IDLE_MAX: Duration = Duration::from_secs(30);
/// Held requests are resent at intervals of up to this, so one that completes so soon after the others is no relapse.
const STRAGGLER_DELAY_MAX: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(super) struct Period {
    pub(super) region: usize,
    pub(super) began: Duration,
    /// When a flow last recovered. It is the end once no flow is failing.
    recovered: Duration,
    pub(super) failed: u64,
    pub(super) last_failed: Option<Duration>,
    pub(super) error: Option<&'static str>,
}

#[derive(Debug)]
struct Failing {
    last: Duration,
    code: &'static str,
    is_unanswered: bool,
    /// Whether the last error was about the table, and not about the key, the operation or another table.
    is_about_table: bool,
    /// When an equally demanding request of another flow first succeeded after such an error.
    table_recovered: Option<Duration>,
}

impl Failing {
    fn is_idle_at(&self, now: Duration) -> bool {
        self.last + FAILING_IDLE_MAX < now
    }
}

#[derive(Debug, Default)]
pub(super) struct Timeline {
    periods: VecDeque<Period>,
    failing: BTreeMap<FlowKey, Failing>,
    last_served: Duration,
    dropped_until: Option<Duration>,
    pub(super) doubts: Doubts,
}

impl Timeline {
    /// The end of the newest interruption or doubt that was dropped.
    pub(super) fn dropped_until(&self) -> Option<Duration> {
        self.dropped_until.max(self.doubts.dropped_until)
    }

    pub(super) fn is_open(&self) -> bool {
        !self.failing.is_empty()
    }

    pub(super) fn is_failing(&self, key: &FlowKey) -> bool {
        self.failing.contains_key(key)
    }

    /// The region of the newest interruption.
    pub(super) fn region(&self) -> Option<usize> {
        self.periods.back().map(|period| period.region)
    }

    /// The end of the newest interruption.
    pub(super) fn ended(&self) -> Option<Duration> {
        self.periods.back().filter(|_| !self.is_open()).map(|period| period.recovered)
    }

    /// Each interruption with its end, oldest first.
    pub(super) fn periods(&self) -> impl Iterator<Item = (&Period, Option<Duration>)> {
        self.periods.iter().enumerate().map(|(index, period)| {
            let is_newest = index + 1 == self.periods.len();
            (period, if is_newest { self.ended() } else { Some(period.recovered) })
        })
    }

    /// Makes the newest interruption the one to which trouble from `since` belongs. That is a new one unless the last is
    /// open, or ended within `relapse_period` and no other disturbance has followed.
    pub(super) fn begin(
        &mut self,
        region: usize,
        since: Duration,
        relapse_period: Duration,
        disturbances: &Disturbances,
    ) {
        let is_over = |end: Duration| {
            since > end && (since > end + relapse_period || disturbances.has_any_after(end))
        };
        let is_new = self.ended().is_some_and(is_over);
        let previous_end =
            self.periods.iter().nth_back(1).map_or(Duration::ZERO, |it| it.recovered);
        if !is_new && let Some(period) = self.periods.back_mut() {
            period.began = period.began.min(since).max(previous_end);
            return;
        }
        if self.periods.len() >= INTERRUPTIONS_MAX {
            self.dropped_until = self.periods.pop_front().map(|period| period.recovered);
        }
        self.periods.push_back(Period {
            region,
            began: since,
            recovered: since,
            failed: 0,
            last_failed: None,
            error: None,
        });
    }

    /// Adds errors to the newest interruption. `is_overtaken` means that their flow has since been served.
    pub(super) fn record_errors(&mut self, key: FlowKey, errors: &Errors, is_overtaken: bool) {
        let Some(period) = self.periods.back_mut() else { return };
        period.failed += errors.count;
        period.last_failed = period.last_failed.max(Some(errors.last));
        period.error = Some(errors.code);
        if let Some(recovered) = errors.recovered {
            period.recovered = period.recovered.max(recovered);
        } else if !is_overtaken || errors.since >= period.recovered {
            // Otherwise the request was sent during the interruption, and has only now timed out.
            let is_unanswered = errors.unavailability == Some(Unavailability::Unanswered)
                && self.failing.get(&key).is_none_or(|it| it.is_unanswered);
            let is_about_table = !key.kind.has_several_tables
                && errors.unavailability.is_some_and(|it| it != Unavailability::Unprocessed);
            let failing = Failing {
                last: errors.last,
                code: errors.code,
                is_unanswered,
                is_about_table,
                table_recovered: None,
            };
            self.failing.insert(key, failing);
        }
    }

    /// Adds a doubt if a disturbance may have locked out a flow that was never served here. One for each suffices.
    pub(super) fn record_possible_lockout(&mut self, flow: &Flow, cause: &Disturbance) {
        if let Some(error) = flow.possible_lockout_by(cause.began)
            && !self.doubts.has_any_since(cause.region, cause.began)
        {
            let began = error.last.max(cause.began);
            let doubt = Doubt { region: cause.region, began, last_error: began, code: error.code };
            self.doubts.add(doubt);
        }
    }

    /// Adds a request that was served after a wait. `is_overtaken` means that its flow was served during the wait.
    pub(super) fn record_wait(
        &mut self,
        region: usize,
        request: &Request,
        is_overtaken: bool,
        disturbances: &Disturbances,
    ) {
        self.begin(region, request.arrived, AFTERMATH, disturbances);
        let Some(period) = self.periods.back_mut() else { return };
        let is_straggler = is_overtaken
            && request.arrived < period.recovered
            && request.completed <= period.recovered + STRAGGLER_DELAY_MAX;
        if !is_straggler {
            period.recovered = period.recovered.max(request.completed);
        }
    }

    pub(super) fn record_served(&mut self, key: &FlowKey, now: Duration) {
        self.last_served = now;
        if !self.is_open() {
            return;
        }
        self.end_failing(|other, failing| {
            let is_as_demanding =
                key.kind.is_write || !(other.kind.is_write || other.kind.needs_leader);
            let is_comparable = is_as_demanding && key.kind.pinned == other.kind.pinned;
            if is_comparable && failing.is_about_table && !failing.is_idle_at(now) {
                failing.table_recovered.get_or_insert(now);
            }
            let is_proven = failing.is_unanswered && is_comparable;
            (other == key || is_proven).then_some(now)
        });
    }

    /// Ends the failure of one flow, without evidence about any other.
    pub(super) fn end_flow(&mut self, key: &FlowKey, now: Duration) {
        self.end_failing(|other, _| (other == key).then_some(now));
    }

    /// Ends the failures of flows that have stopped sending, if the table has served another flow since.
    pub(super) fn end_idle_flows(&mut self, now: Duration) {
        let last_served = self.last_served;
        let Some(&Period { region, began, .. }) = self.periods.back() else { return };
        let has_stopped = |it: &Failing| it.is_idle_at(now) && it.last < last_served;
        for failing in self.failing.values() {
            if has_stopped(failing) && failing.table_recovered.is_none() {
                self.doubts.add(Doubt {
                    region,
                    began,
                    last_error: failing.last,
                    code: failing.code,
                });
            }
        }
        self.end_failing(|_, failing| {
            has_stopped(failing).then_some(failing.table_recovered.unwrap_or(failing.last))
        });
    }

    /// `end_of` returns when a flow stopped failing, if it has.
    fn end_failing(&mut self, end_of: impl Fn(&FlowKey, &mut Failing) -> Option<Duration>) {
        let Some(period) = self.periods.back_mut() else { return };
        self.failing.retain(|key, failing| {
            let Some(end) = end_of(key, failing) else { return true };
            period.recovered = period.recovered.max(end);
            false
        });
    }
}
