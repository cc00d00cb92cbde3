//! Tracks the monitor's keys, and the acknowledged write of each key until the outcome of that write is known.
//!
//! A key is written again only when its last write has reached the other regions. So the table
//! has a few dozen items, and a stranded write keeps its key until its region returns.
//!
//! # Invariants
//!
//! - A write is missing only if a strongly consistent read through the router did not return it. A write that the
//!   router resent is not missing while the region that accepted it returns it.
//! - A write is lost only if every region responded without it.
//! - A load balancer can move the clients without a handover and without any sign. Behind one, reads of the load check
//!   the latest writes, and a write is missing however young it is.
//! - A write that some region may lack is tracked until later writes have been acknowledged, however long that takes.
//! - If writes that are no longer tracked may be missing too, [`MissingWrites::is_partial`] says so.
//!
//! Tested by `monitor/tests.rs`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;

use crate::measure::rpo_rto::{Contents, SECOND};
use crate::workload::record::{CallStatus, Key, Nanos, Record, Write};

/// The number of keys of one monitor. The last key receives the writes for which no other key is free.
pub(super) const KEYS_MAX: u16 = 4096;
/// The maximum number of keys that wait for replication. The other keys are reserved for writes after a failover.
const WAITING_MAX: usize = 2048;
/// A write no longer waits for every region once another has been acknowledged this much later.
const REPLICATION_TIMEOUT: Nanos = 10 * SECOND;
/// Behind a load balancer, a write waits for a region that responds but lags until this many have followed it.
const LAGGING_WRITES_MAX: u32 = 1024;
/// Writes that were acknowledged within this time may be replicated, and their keys freed, in any order.
const ADJACENT_WITHIN: Nanos = 2 * SECOND;
/// Outside an outage, a write younger than this may still be in transit during a router's planned move.
const TRANSIT_TIME: Nanos = SECOND;
/// A write that timed out may still be applied, so its key is not reused for this long, unless
/// `QUARANTINED_MAX` keys are in quarantine.
const QUARANTINE: Nanos = 60 * SECOND;
const QUARANTINED_MAX: usize = 512;
/// The maximum number of remembered sequence ranges of writes with an unknown outcome.
const UNKNOWN_RUNS_MAX: usize = 1024;

/// Where keys are read: through the router or load balancer, or in the region with this index in the cluster file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reader {
    Router,
    Region(usize),
}

/// The outcome of a missing write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Resolution {
    Merged,
    /// An earlier write that had timed out was applied later, and replaced this one.
    Overwritten,
    Lost,
}

/// The writes that were acknowledged while all keys were in use, and so cannot be checked.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct UntrackedWrites {
    pub(super) count: u64,
    pub(super) last_acknowledged: Nanos,
}

/// The writes that one read has newly found missing.
#[derive(Debug, Default)]
pub(super) struct MissingWrites {
    pub(super) writes: Vec<Record>,
    /// Whether older writes, whose keys have been reused, may be missing too.
    pub(super) is_partial: bool,
}

/// The writes that one round of a reader checks.
pub(super) struct Query {
    reader: Reader,
    epoch: u64,
    writes: Vec<(u16, Write)>,
    /// Never empty, so that every round shows whether the reader's endpoint responds.
    pub(super) keys: BTreeSet<Key>,
}

struct Entry {
    record: Record,
    /// When the previous write was acknowledged.
    previous_acknowledged: Option<Nanos>,
    /// What each region last returned for the key; absent if it was not read or does not respond.
    contents: Vec<Option<Option<Write>>>,
    /// The epoch in which the router returned the write.
    confirmed: Option<u64>,
    missing: bool,
    /// The region that accepted the write, if the router was sending reads to another one.
    resent_to: Option<usize>,
    /// Whether it may have gone through a load balancer.
    is_balanced: bool,
}

#[derive(Default)]
pub(super) struct Ledger {
    client: u16,
    sequence: u32,
    pub(super) last_acknowledged: Option<Nanos>,
    /// Keys in use; without an entry while the write is in flight or in quarantine.
    slots: BTreeMap<u16, Option<Entry>>,
    slots_used: u16,
    /// Keys in quarantine, with the time at which each leaves it.
    quarantined: VecDeque<(u16, Nanos)>,
    responding: Vec<bool>,
    /// For each region, the acknowledgement of the newest write whose key was freed before the region returned it.
    unverified_until: Vec<Option<Nanos>>,
    /// Whether the load may go through a load balancer.
    pub(super) is_balanced: bool,
    /// The latest two writes that the load's reads have yet to check.
    unchecked: VecDeque<(u16, Write)>,
    /// Increases whenever clients may have moved to another region.
    epoch: u64,
    unknown: VecDeque<RangeInclusive<u32>>,
    /// Reset whenever a key is free again.
    pub(super) untracked: UntrackedWrites,
    /// The missing writes whose outcome has become known. The caller drains this list.
    pub(super) resolved: Vec<(Write, Resolution)>,
}

impl Ledger {
    pub(super) fn new(client: u16, regions: usize) -> Ledger {
        Ledger {
            client,
            responding: vec![true; regions],
            unverified_until: vec![None; regions],
            ..Ledger::default()
        }
    }

    pub(super) fn key(&self, slot: u16) -> Key {
        Key::Hot { client: self.client, slot }
    }

    /// Every key that may hold an item, except those of missing writes, which are evidence.
    pub(super) fn disposable_keys(&self) -> Vec<Key> {
        let is_missing =
            |slot: &u16| matches!(self.slots.get(slot), Some(Some(entry)) if entry.missing);
        let slots = (0..self.slots_used).chain([KEYS_MAX - 1]);
        slots.filter(|slot| !is_missing(slot)).map(|slot| self.key(slot)).collect()
    }

    pub(super) fn missing_count(&self) -> usize {
        self.slots.values().flatten().filter(|entry| entry.missing).count()
    }

    pub(super) fn next_write(&mut self) -> (Key, Write) {
        self.sequence = self.sequence.wrapping_add(1);
        let free = (0..KEYS_MAX - 1).find(|slot| !self.slots.contains_key(slot));
        let free = free.filter(|_| self.slots.len() - self.missing_count() < WAITING_MAX);
        if let Some(slot) = free {
            self.slots.insert(slot, None);
            self.slots_used = self.slots_used.max(slot + 1);
            self.untracked = UntrackedWrites::default();
        }
        let write = Write { client: self.client, sequence: self.sequence };
        (self.key(free.unwrap_or(KEYS_MAX - 1)), write)
    }

    pub(super) fn record_completion(&mut self, record: &Record) {
        let Key::Hot { slot, .. } = record.key else { return };
        let Some(write) = record.write() else { return };
        let previous_acknowledged = self.last_acknowledged;
        if record.is_served() {
            self.last_acknowledged = Some(record.ended);
        }
        if record.status == CallStatus::Unknown {
            match self.unknown.back_mut() {
                Some(run) if run.end().wrapping_add(1) == write.sequence => {
                    *run = *run.start()..=write.sequence;
                }
                _ => self.unknown.push_back(write.sequence..=write.sequence),
            }
            self.unknown.drain(..self.unknown.len().saturating_sub(UNKNOWN_RUNS_MAX));
        }
        while let Some((slot, until)) = self.quarantined.front()
            && (*until <= record.ended || self.quarantined.len() >= QUARANTINED_MAX)
        {
            self.slots.remove(slot);
            self.quarantined.pop_front();
        }
        if self.slots.remove(&slot).is_none() {
            if record.is_served() {
                self.untracked.count += 1;
                self.untracked.last_acknowledged = record.ended;
            }
        } else if record.status == CallStatus::Unknown {
            self.slots.insert(slot, None);
            self.quarantined.push_back((slot, record.ended + QUARANTINE));
        } else if record.is_served() {
            let contents = vec![None; self.responding.len()];
            let entry = Entry {
                record: *record,
                previous_acknowledged,
                contents,
                confirmed: None,
                missing: false,
                resent_to: None,
                is_balanced: self.is_balanced || record.region.is_none(),
            };
            if entry.is_balanced {
                self.unchecked.push_back((slot, write));
                self.unchecked.drain(..self.unchecked.len().saturating_sub(2));
            }
            self.slots.insert(slot, Some(entry));
        }
    }

    /// Records that the router resent a completed write because of an RPO limit.
    pub(super) fn record_resend(&mut self, record: &Record) {
        if let Key::Hot { slot, .. } = record.key
            && let Some(Some(entry)) = self.slots.get_mut(&slot)
        {
            entry.resent_to = record.region.map(usize::from);
        }
    }

    /// Begins an epoch, in which every write must be read through the router again because clients may have moved.
    pub(super) fn begin_epoch(&mut self) {
        self.epoch += 1;
    }

    /// The query for the next read of the load, if a write awaits a check. It takes the write before the latest, because
    /// the latest may already be one of the new region. While no key is free, it keeps taking the last tracked write.
    pub(super) fn spot_check(&mut self) -> Option<Query> {
        let (slot, write) = match self.unchecked.len() {
            2.. => self.unchecked.pop_front()?,
            _ if self.untracked.count > 0 => *self.unchecked.front()?,
            _ => return None,
        };
        let keys = BTreeSet::from([self.key(slot)]);
        Some(Query { reader: Reader::Router, epoch: self.epoch, writes: vec![(slot, write)], keys })
    }

    pub(super) fn query(&self, reader: Reader) -> Query {
        let wanted = |(slot, entry): (&u16, &Option<Entry>)| {
            let entry = entry.as_ref()?;
            let open = match reader {
                // If responses do not name their region, a move may begin no epoch.
                Reader::Router => {
                    entry.confirmed != Some(self.epoch)
                        || entry.record.region.is_none()
                        || entry.is_absent_everywhere()
                }
                Reader::Region(region) => entry.is_visible_in(region) != Some(true),
            };
            entry.record.write().filter(|_| open || entry.missing).map(|write| (*slot, write))
        };
        let writes: Vec<(u16, Write)> = self.slots.iter().filter_map(wanted).collect();
        let keys =
            writes.iter().map(|write| write.0).chain([0]).map(|slot| self.key(slot)).collect();
        Query { reader, epoch: self.epoch, writes, keys }
    }

    /// Records the result of a query, which is `None` if the query failed.
    pub(super) fn record_read(
        &mut self,
        query: &Query,
        found: Option<&Contents>,
        now: Nanos,
        in_outage: bool,
    ) -> MissingWrites {
        if let Reader::Region(region) = query.reader {
            self.responding[region] = found.is_some();
        }
        let mut missing = MissingWrites::default();
        for (slot, write) in &query.writes {
            let content = found.and_then(|found| found.get(&self.key(*slot)).copied());
            let entry = self.slots.get_mut(slot).and_then(Option::as_mut);
            let Some(entry) = entry.filter(|tracked| tracked.record.write() == Some(*write)) else {
                continue;
            };
            match (query.reader, content) {
                (Reader::Region(region), _) => entry.contents[region] = content,
                (Reader::Router, None) => {}
                (Reader::Router, Some(content)) => {
                    let holds = |region: usize| {
                        self.responding[region] && entry.is_visible_in(region) != Some(false)
                    };
                    let is_found = content == Some(*write) || entry.resent_to.is_some_and(holds);
                    entry.confirmed = is_found.then_some(query.epoch);
                    let is_due =
                        in_outage || entry.is_balanced || now > entry.record.ended + TRANSIT_TIME;
                    if entry.confirmed.is_none() && !entry.missing && is_due {
                        entry.missing = true;
                        missing.is_partial |= entry.follows_unverified(&self.unverified_until);
                        missing.writes.push(Record { region: entry.origin(), ..entry.record });
                        entry.contents.fill(None);
                    }
                }
            }
        }
        self.free_resolved_keys();
        missing
    }

    /// Frees the keys whose writes are replicated or have a known outcome.
    fn free_resolved_keys(&mut self) {
        let last_acknowledged = self.last_acknowledged;
        let Ledger {
            slots, responding, unverified_until, sequence, epoch, unknown, resolved, ..
        } = self;
        slots.retain(|_, entry| {
            let Some(entry) = entry else { return true };
            let shown = |region: &usize| entry.is_visible_in(*region) == Some(true);
            let copies = (0..responding.len()).filter(shown).count();
            let all_responding =
                (0..responding.len()).all(|region| !responding[region] || shown(&region));
            let confirmed = entry.confirmed == Some(*epoch);
            if !entry.missing {
                let is_old = last_acknowledged > Some(entry.record.ended + REPLICATION_TIMEOUT);
                let followers =
                    entry.record.write().map_or(0, |it| sequence.wrapping_sub(it.sequence));
                let may_pass_over =
                    copies > 1 && (!entry.is_balanced || followers > LAGGING_WRITES_MAX);
                let suffices = is_old && confirmed && (all_responding || may_pass_over);
                if copies < responding.len() && !suffices {
                    return true;
                }
                for region in (0..responding.len()).filter(|region| !shown(region)) {
                    let until = &mut unverified_until[region];
                    *until = (*until).max(Some(entry.record.ended));
                }
                return false;
            }
            let timed_out = |other: &Write| unknown.iter().any(|run| run.contains(&other.sequence));
            let resolution = if confirmed && all_responding {
                Resolution::Merged
            } else if !entry.is_absent_everywhere() {
                return true;
            } else if entry.contents.iter().flatten().flatten().any(timed_out) {
                Resolution::Overwritten
            } else {
                Resolution::Lost
            };
            resolved.extend(entry.record.write().map(|write| (write, resolution)));
            false
        });
    }
}

impl Entry {
    fn is_visible_in(&self, region: usize) -> Option<bool> {
        self.contents[region].map(|content| content == self.record.write())
    }

    /// The region that acknowledged the write: the one that its response named, or the only one that may have it.
    fn origin(&self) -> Option<u8> {
        let regions = 0..self.contents.len();
        let holders = Vec::from_iter(regions.filter(|it| self.is_visible_in(*it) != Some(false)));
        match holders[..] {
            [holder] if self.record.region.is_none() => u8::try_from(holder).ok(),
            _ => self.record.region,
        }
    }

    /// Whether a region that lacks this write may also lack the previous one, which is no longer tracked. If no region
    /// is known to lack it, any may.
    fn follows_unverified(&self, unverified_until: &[Option<Nanos>]) -> bool {
        let Some(previous) = self.previous_acknowledged else { return false };
        let lacks = |region: &usize| self.is_visible_in(*region) == Some(false);
        let mut suspects = Vec::from_iter((0..self.contents.len()).filter(lacks));
        if suspects.is_empty() {
            suspects.extend(0..self.contents.len());
        }
        let mut times = suspects.into_iter().filter_map(|region| unverified_until[region]);
        times.any(|until| previous <= until + ADJACENT_WITHIN)
    }

    fn is_absent_everywhere(&self) -> bool {
        (0..self.contents.len()).all(|region| self.is_visible_in(region) == Some(false))
    }
}
