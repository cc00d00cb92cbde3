//! Finds the beginning and the end of outages in the outcomes of the monitor's requests.
//!
//! An outage begins with a *silence* (a period without any response), with more failed or slow requests than a
//! recovered window may contain, with a failover that clients noticed, with a missing write, or with a region that
//! stops responding. It ends when the load has recovered, as the RTO defines it.
//!
//! # Invariants
//!
//! - A silence counts only if requests were waiting, so a pause of the monitor itself is not an outage.
//! - For a long outage, only the first and the latest requests are kept, but the figures cover all requests.
//!
//! Tested by `monitor/tests.rs`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::ledger::{MissingWrites, UntrackedWrites};
use super::regions::RegionWatch;
use crate::measure::client_moves::settled_at;
use crate::measure::rpo_rto::{MS, RecoveryRule, SECOND, recovery};
use crate::workload::record::{CallStatus, Nanos, Record};

/// A time without a response that counts as an outage. During a failover, half of it suffices.
const SILENCE: Nanos = 200 * MS;
/// An outage requires this many failed or waiting requests, of which the last has waited for `WAIT_MIN`.
const REQUESTS_MIN: usize = 3;
const WAIT_MIN: Nanos = 50 * MS;
/// Every request has completed this long after it was due.
const COMPLETION_TIME_MAX: Nanos = 1100 * MS;
/// Requests are kept for a window and this much more, for the timeline before an outage.
const HISTORY: Nanos = 5 * SECOND;
/// The number of requests that are kept from the start of an outage.
const HEAD_MAX: usize = 20_000;
/// A check of the writes that found a symptom began at most this long before it.
const VERIFICATION_TIME_MAX: Nanos = 3 * SECOND;
/// How long the end of an outage waits for a check of the writes.
const VERIFICATION_TIMEOUT: Nanos = 15 * SECOND;
/// An outage with this many missing writes ends although more go missing, as they do if a load balancer spreads the
/// requests over regions.
const MISSING_MAX: usize = 20_000;

/// What was observed of one outage.
#[derive(Debug, Default)]
pub(super) struct Outage {
    /// The start of the outage (T0).
    pub(super) t0: Nanos,
    pub(super) rto: Option<Nanos>,
    /// The window that established the RTO.
    pub(super) window: Nanos,
    /// The longest time without a response, and when it ended.
    pub(super) silence: (Nanos, Option<Nanos>),
    pub(super) failed: u64,
    pub(super) unknown: u64,
    /// The requests from shortly before T0, in order of completion.
    pub(super) records: Vec<Record>,
    /// The start and end of the period whose requests were dropped from `records`.
    pub(super) omitted: Option<(Nanos, Nanos)>,
    pub(super) missing: Vec<Record>,
    pub(super) untracked: UntrackedWrites,
    /// Whether writes that were no longer tracked may be missing too.
    is_partial: bool,
    /// When the latest complete check of the writes began.
    verified: Option<Nanos>,
    /// The regions that stopped responding, by their index in the cluster file.
    pub(super) silent_regions: BTreeSet<usize>,
    /// Those of them that had not returned when the outage ended.
    pub(super) still_silent_regions: BTreeSet<usize>,
    /// The longest pause of the monitor itself.
    pub(super) paused: Nanos,
    /// The time of the latest symptom of the outage.
    last_symptom: Nanos,
}

pub(super) struct Detector {
    rule: RecoveryRule,
    records: VecDeque<Record>,
    last_response: Nanos,
    /// When the first requests since the last response were sent.
    waiting: Vec<Nanos>,
    /// The region that serves the clients.
    region: Option<u8>,
    /// The time of the previous region's last response.
    previous_region_left: Nanos,
    /// Requests that were due before this belong to an outage that is over.
    last_outage_end: Nanos,
    /// See [`Detector::record_verification`].
    verified: Option<Nanos>,
    watches: BTreeMap<usize, RegionWatch>,
    pub(super) open: Option<Outage>,
}

impl Detector {
    pub(super) fn new(rule: RecoveryRule) -> Detector {
        Detector {
            rule,
            records: VecDeque::new(),
            last_response: 0,
            waiting: Vec::new(),
            region: None,
            previous_region_left: 0,
            last_outage_end: 0,
            verified: None,
            watches: BTreeMap::new(),
            open: None,
        }
    }

    pub(super) fn record_sent(&mut self, now: Nanos) {
        if self.waiting.len() < REQUESTS_MIN {
            self.waiting.push(now);
        }
    }

    /// Records that the monitor itself did not run from `from` until `now`.
    pub(super) fn record_pause(&mut self, from: Nanos, now: Nanos) {
        match &mut self.open {
            Some(outage) => outage.paused = outage.paused.max(now - from),
            None => {
                self.last_outage_end = now;
                self.last_response = now;
                self.waiting.clear();
            }
        }
    }

    pub(super) fn is_silent(&self, now: Nanos) -> bool {
        now >= self.last_response + SILENCE && self.has_waited(now)
    }

    /// The region that serves the clients, once one has responded.
    pub(super) fn region(&self) -> Option<u8> {
        self.region
    }

    /// Whether that region has responded in the last `quiet`, and no other has.
    pub(super) fn has_settled(&mut self, now: Nanos, quiet: Nanos) -> bool {
        let from = now.saturating_sub(quiet);
        let records = self.records.make_contiguous();
        let recent = &records[records.partition_point(|record| record.ended < from)..];
        settled_at(recent, from..=now, now - from, |region| Some(region) == self.region).is_some()
    }

    pub(super) fn record_region_response(&mut self, region: usize, now: Nanos) {
        self.watches.entry(region).or_default().record_response(now);
    }

    /// Records a failed read in a region that has this many endpoints.
    pub(super) fn record_region_failure(&mut self, region: usize, endpoints: usize, now: Nanos) {
        let watch = self.watches.entry(region).or_default();
        if let Some(since) = watch.record_failure(endpoints, now, self.open.is_some()) {
            self.open_outage(since.max(self.last_outage_end), now).silent_regions.insert(region);
        }
    }

    /// The T0 of the outage that begins if an overdue region turns out to be silent, which takes several timeouts.
    pub(super) fn in_doubt_since(&self, now: Nanos) -> Option<Nanos> {
        let since = self.watches.values().filter_map(|watch| watch.in_doubt_since(now)).min()?;
        Some(since.max(self.last_outage_end))
    }

    /// The regions that have stopped responding, and have not returned.
    pub(super) fn silent_regions(&self) -> BTreeSet<usize> {
        let silent = self.watches.iter().filter(|(_, watch)| watch.is_silent());
        silent.map(|(region, _)| *region).collect()
    }

    fn has_waited(&self, now: Nanos) -> bool {
        self.waiting.get(REQUESTS_MIN - 1).is_some_and(|sent| now >= sent + WAIT_MIN)
    }

    /// Records a request, in order of completion. Returns true if the clients may just have moved to another region.
    pub(super) fn record_completion(&mut self, record: &Record) -> bool {
        let now = record.ended;
        let was_silent = self.is_silent(now);
        let region = record.region.filter(|_| record.is_served());
        let moved = region.zip(self.region).is_some_and(|(new, old)| new != old);
        let gap = now.saturating_sub(self.last_response);
        if was_silent || (moved && gap >= SILENCE / 2 && self.has_waited(now)) {
            self.open_outage(self.last_response, now);
        }
        if let Some(outage) = &mut self.open {
            outage.count(record);
        }
        self.records.push_back(*record);
        if moved || self.is_bad(record) {
            self.check_bad_requests(moved, now);
        }
        if record.is_served() {
            if let Some(outage) = self.open.as_mut().filter(|outage| gap >= outage.silence.0) {
                outage.silence = (gap, Some(now));
            }
            if moved {
                self.previous_region_left = self.last_response;
                if let Some(left) = self.region {
                    self.watches.entry(usize::from(left)).or_default().mark_unstable(now);
                }
            }
            self.region = region.or(self.region);
            self.last_response = now;
            self.waiting.clear();
        }
        moved || (was_silent && record.is_served())
    }

    fn is_bad(&self, record: &Record) -> bool {
        !record.is_served() || record.latency() > self.rule.latency_max
    }

    fn check_bad_requests(&mut self, moved: bool, now: Nanos) {
        let (span, needed) = match moved {
            true => (COMPLETION_TIME_MAX, 1),
            false => (self.rule.window, REQUESTS_MIN.max(self.rule.calls / 100 + 1)),
        };
        let from = self.last_outage_end.max(now.saturating_sub(span + COMPLETION_TIME_MAX));
        let recent = self.records.iter().rev().take_while(|record| record.ended >= from);
        let bad: Vec<&Record> =
            recent.filter(|record| record.intended >= from && self.is_bad(record)).collect();
        let Some(first) =
            bad.iter().map(|record| record.intended).min().filter(|_| bad.len() >= needed)
        else {
            return;
        };
        // Requests that a crash interrupted had not exceeded the latency limit at the time of the last response.
        let last = self.last_response;
        let were_cut_off =
            first + self.rule.latency_max > last && bad.iter().all(|record| record.ended > last);
        self.open_outage(if were_cut_off { last } else { first }, now);
    }

    /// Opens an outage at `t0` unless one is open.
    fn open_outage(&mut self, t0: Nanos, now: Nanos) -> &mut Outage {
        let outage = self.open.get_or_insert_with(|| {
            let mut outage = Outage { t0, ..Outage::default() };
            let mut last = t0;
            for record in self.records.iter().filter(|record| record.ended > t0) {
                outage.count(record);
                if record.is_served() {
                    outage.silence = outage.silence.max((record.ended - last, Some(record.ended)));
                    last = record.ended;
                }
            }
            outage
        });
        outage.last_symptom = now;
        outage
    }

    /// Records missing writes, which are an outage even if every request was served.
    pub(super) fn record_missing(
        &mut self,
        missing: MissingWrites,
        untracked: UntrackedWrites,
        now: Nanos,
    ) {
        let failover = Some(self.previous_region_left)
            .filter(|time| *time > self.last_outage_end && time + HISTORY > now);
        let outage = self.open_outage(failover.unwrap_or(now), now);
        outage.missing.extend(missing.writes);
        outage.is_partial |= missing.is_partial;
        outage.untracked = outage.untracked.max(untracked);
    }

    /// Records that all tracked writes were read through the router, beginning at `began`.
    pub(super) fn record_verification(&mut self, began: Nanos) {
        self.verified = self.verified.max(Some(began));
    }

    /// Returns the open outage if it is over. The `last` poll returns it even if it continues.
    pub(super) fn poll(&mut self, now: Nanos, last: bool) -> Option<Outage> {
        let silent = self.is_silent(now);
        if silent {
            self.open_outage(self.last_response, now);
        }
        self.drop_old_records(now);
        let is_in_doubt = self.in_doubt_since(now).is_some();
        let silent_regions = self.silent_regions();
        let outage = self.open.as_mut()?;
        let until = if last { now } else { now.saturating_sub(COMPLETION_TIME_MAX) };
        let continues = outage.last_symptom > until || is_in_doubt;
        if !last && continues && outage.missing.len() < MISSING_MAX {
            return None;
        }
        let records = &*self.records.make_contiguous();
        let mut rule = self.rule;
        outage.rto = recovery(records, outage.t0, until, &rule);
        // If the monitor stops before a whole window has passed, a shorter window is used.
        while last && outage.rto.is_none() && rule.window >= SECOND {
            rule.window /= 2;
            rule.calls /= 2;
            let is_good =
                recovery(records, now.saturating_sub(2 * rule.window), now, &rule).is_some();
            outage.rto = recovery(records, outage.t0, until, &rule).filter(|_| is_good);
        }
        if silent {
            outage.rto = None;
            outage.silence = outage.silence.max((now - self.last_response, None));
        }
        if outage.rto.is_none() && !last {
            return None;
        }
        outage.verified = self.verified;
        if let Some(needed) = outage.verification_needed_from()
            && self.verified.is_some_and(|verified| verified < needed)
            && now < needed + VERIFICATION_TIMEOUT
            && !last
        {
            return None;
        }
        outage.still_silent_regions = &outage.silent_regions & &silent_regions;
        outage.window = rule.window;
        outage.records =
            records.iter().filter(|record| record.ended + HISTORY >= outage.t0).copied().collect();
        self.last_outage_end = until;
        self.open.take()
    }

    fn drop_old_records(&mut self, now: Nanos) {
        let earliest_t0 = self.in_doubt_since(now).unwrap_or(now);
        let from = earliest_t0.saturating_sub(self.rule.window + HISTORY);
        let old = self.records.partition_point(|record| record.ended < from);
        match &mut self.open {
            None => drop(self.records.drain(..old)),
            Some(outage) if old > HEAD_MAX => {
                outage.omitted = Some((self.records[HEAD_MAX - 1].ended, from));
                self.records.drain(HEAD_MAX..old);
            }
            Some(_) => {}
        }
    }
}

impl Outage {
    /// The regions that stayed away or stranded writes. A region that only stalled, for example under the load that it
    /// took over, is not among them.
    pub(super) fn lost_regions(&self) -> BTreeSet<usize> {
        let mut lost = self.still_silent_regions.clone();
        lost.extend(self.stranding_region());
        lost
    }

    /// The region that acknowledged the missing writes, if that is known.
    pub(super) fn stranding_region(&self) -> Option<usize> {
        self.missing.iter().find_map(|write| write.region).map(usize::from)
    }

    /// The time from which a check of the writes shows all that are missing. Absent without a recovery.
    fn verification_needed_from(&self) -> Option<Nanos> {
        Some((self.t0 + self.rto?).max(self.last_symptom.saturating_sub(VERIFICATION_TIME_MAX)))
    }

    /// The reason why more writes may be missing than were found.
    pub(super) fn rpo_gap(&self) -> Option<&'static str> {
        let Some(needed) = self.verification_needed_from() else {
            return Some("only reads after a recovery show which writes are missing");
        };
        if self.verified < Some(needed) {
            return Some("the monitor could not read its writes after the recovery");
        }
        if self.is_partial {
            return Some("the new region may also lack older writes, whose keys were reused");
        }
        None
    }

    fn count(&mut self, record: &Record) {
        self.failed += u64::from(record.status == CallStatus::Failed);
        self.unknown += u64::from(record.status == CallStatus::Unknown);
    }
}
