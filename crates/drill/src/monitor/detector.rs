//! Finds the beginning and the end of outages in the outcomes of the monitor's requests.
//!
//! An outage begins with a silence, with more bad requests than a recovered window may contain,
//! with a failover that clients noticed, or with a missing write. It ends by the definition of the RTO.
//!
//! # Invariants
//!
//! - A silence counts only if requests were waiting: a pause of the monitor itself is no outage.
//! - Of a long outage only the first and the latest requests are kept; its figures cover all.
//!
//! Tested by `monitor/tests.rs`.

use std::collections::VecDeque;

use crate::measure::rpo_rto::{MS, Rule, SECOND, recovery};
use crate::workload::record::{Fate, Nanos, Record};

/// Time without a response that is an outage; half of it suffices at a failover.
const SILENCE: Nanos = 200 * MS;
/// Requests that must have failed or been waiting, and for how long the last must have waited.
const REQUESTS_MIN: usize = 3;
const WAIT_MIN: Nanos = 50 * MS;
/// Every request has completed this long after it was due.
const SETTLED: Nanos = 1100 * MS;
/// Requests are kept for a window and this much more, for the timeline before an outage.
const HISTORY: Nanos = 5 * SECOND;
/// The first requests of an outage that are kept.
const HEAD_MAX: usize = 20_000;

/// What was observed of one outage.
#[derive(Debug, Default)]
pub(super) struct Outage {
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
    /// From when until when requests were dropped from `records`.
    pub(super) omitted: Option<(Nanos, Nanos)>,
    pub(super) missing: Vec<Record>,
    /// See [`super::ledger::Ledger::untracked`].
    pub(super) untracked: (u64, Nanos),
    /// The longest pause of the monitor itself.
    pub(super) paused: Nanos,
    /// The last sign of trouble.
    troubled: Nanos,
}

pub(super) struct Detector {
    rule: Rule,
    records: VecDeque<Record>,
    last_response: Nanos,
    /// When the first requests since the last response were sent.
    waiting: Vec<Nanos>,
    /// The region that serves, and when the one before it last responded.
    region: (Option<u8>, Nanos),
    /// Requests that were due before this belong to an outage that is over.
    cleared: Nanos,
    pub(super) open: Option<Outage>,
}

impl Detector {
    pub(super) fn new(rule: Rule) -> Detector {
        let (records, waiting) = (VecDeque::new(), Vec::new());
        Detector {
            rule,
            records,
            last_response: 0,
            waiting,
            region: (None, 0),
            cleared: 0,
            open: None,
        }
    }

    pub(super) fn sent(&mut self, now: Nanos) {
        if self.waiting.len() < REQUESTS_MIN {
            self.waiting.push(now);
        }
    }

    /// The monitor itself did not run from `from` until `now`.
    pub(super) fn paused(&mut self, from: Nanos, now: Nanos) {
        match &mut self.open {
            Some(outage) => outage.paused = outage.paused.max(now - from),
            None => (self.cleared, self.last_response, self.waiting) = (now, now, Vec::new()),
        }
    }

    pub(super) fn is_silent(&self, now: Nanos) -> bool {
        now >= self.last_response + SILENCE && self.has_waited(now)
    }

    /// The region that serves the clients, once one has responded.
    pub(super) fn region(&self) -> Option<u8> {
        self.region.0
    }

    fn has_waited(&self, now: Nanos) -> bool {
        self.waiting.get(REQUESTS_MIN - 1).is_some_and(|sent| now >= sent + WAIT_MIN)
    }

    /// Takes the requests in order of completion. True if clients may just have changed region.
    pub(super) fn completed(&mut self, record: &Record) -> bool {
        let now = record.ended;
        let was_silent = self.is_silent(now);
        let region = record.region.filter(|_| record.served());
        let moved = region.zip(self.region.0).is_some_and(|(new, old)| new != old);
        let gap = now.saturating_sub(self.last_response);
        if was_silent || (moved && gap >= SILENCE / 2 && self.has_waited(now)) {
            self.trouble(self.last_response, now);
        }
        if let Some(outage) = &mut self.open {
            outage.count(record);
        }
        self.records.push_back(*record);
        if moved || self.is_bad(record) {
            self.check_bad_requests(moved, now);
        }
        if record.served() {
            if let Some(outage) = self.open.as_mut().filter(|outage| gap >= outage.silence.0) {
                outage.silence = (gap, Some(now));
            }
            let since = if moved { self.last_response } else { self.region.1 };
            self.region = (region.or(self.region.0), since);
            self.last_response = now;
            self.waiting.clear();
        }
        moved || (was_silent && record.served())
    }

    fn is_bad(&self, record: &Record) -> bool {
        !record.served() || record.latency() > self.rule.latency_max
    }

    fn check_bad_requests(&mut self, moved: bool, now: Nanos) {
        let (span, needed) = match moved {
            true => (SETTLED, 1),
            false => (self.rule.window, REQUESTS_MIN.max(self.rule.calls / 100 + 1)),
        };
        let from = self.cleared.max(now.saturating_sub(span + SETTLED));
        let recent = self.records.iter().rev().take_while(|one| one.ended >= from);
        let bad: Vec<&Record> =
            recent.filter(|one| one.intended >= from && self.is_bad(one)).collect();
        let Some(first) = bad.iter().map(|one| one.intended).min().filter(|_| bad.len() >= needed)
        else {
            return;
        };
        // Requests that a crash cut off were still in good time at the last response.
        let last = self.last_response;
        let were_cut_off =
            first + self.rule.latency_max > last && bad.iter().all(|one| one.ended > last);
        self.trouble(if were_cut_off { last } else { first }, now);
    }

    /// Opens an outage at `t0` unless one is open.
    fn trouble(&mut self, t0: Nanos, now: Nanos) -> &mut Outage {
        let outage = self.open.get_or_insert_with(|| {
            let mut outage = Outage { t0, ..Outage::default() };
            let mut last = t0;
            for record in self.records.iter().filter(|one| one.ended > t0) {
                outage.count(record);
                if record.served() {
                    outage.silence = outage.silence.max((record.ended - last, Some(record.ended)));
                    last = record.ended;
                }
            }
            outage
        });
        outage.troubled = now;
        outage
    }

    /// Missing writes are an outage even if every request was served.
    pub(super) fn missing(&mut self, writes: Vec<Record>, untracked: (u64, Nanos), now: Nanos) {
        let failover = Some(self.region.1).filter(|at| *at > self.cleared && at + HISTORY > now);
        let outage = self.trouble(failover.unwrap_or(now), now);
        outage.missing.extend(writes);
        outage.untracked = outage.untracked.max(untracked);
    }

    /// Returns the open outage if it is over; at the `last` poll, in any case.
    pub(super) fn poll(&mut self, now: Nanos, last: bool) -> Option<Outage> {
        let silent = self.is_silent(now);
        if silent {
            self.trouble(self.last_response, now);
        }
        self.forget(now);
        let outage = self.open.as_mut()?;
        let until = if last { now } else { now.saturating_sub(SETTLED) };
        if !last && outage.troubled > until {
            return None;
        }
        let (records, mut rule) = (&*self.records.make_contiguous(), self.rule);
        outage.rto = recovery(records, outage.t0, until, &rule);
        // The monitor stops before a whole window has passed: a shorter one has to do.
        while last && outage.rto.is_none() && rule.window >= SECOND {
            (rule.window, rule.calls) = (rule.window / 2, rule.calls / 2);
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
        outage.window = rule.window;
        outage.records =
            records.iter().filter(|one| one.ended + HISTORY >= outage.t0).copied().collect();
        self.cleared = until;
        self.open.take()
    }

    fn forget(&mut self, now: Nanos) {
        let from = now.saturating_sub(self.rule.window + HISTORY);
        let old = self.records.partition_point(|one| one.ended < from);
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
    fn count(&mut self, record: &Record) {
        self.failed += u64::from(record.fate == Fate::Failed);
        self.unknown += u64::from(record.fate == Fate::Unknown);
    }
}
