//! Computes the RPO, and the outcome of every acknowledged write.
//!
//! # Invariants
//!
//! - A write is missing only if a client read showed another region without it.
//! - A write with an unknown outcome can take effect after its timeout. A write that it may have replaced still counts
//!   towards the RPO, but the cluster need not list it.
//!
//! Tested by `rpo_rto/tests.rs`.

use std::collections::{BTreeMap, BTreeSet};

use meridian_checker::{Operation, check_durable};

use crate::workload::record::{CallStatus, Key, Nanos, Record, ReportedContent, Write};

/// The write that each key holds in one region. A key without an item maps to `None`.
pub type Contents = BTreeMap<Key, Option<Write>>;

/// The results of the completed trials, which the next trial needs because it writes some of the same keys.
#[derive(Debug, Clone, Default)]
pub struct PastTrials {
    /// The content of each key at the end of the last trial that wrote it.
    pub contents: Contents,
    /// Writes that ended as unknown: they may still take effect.
    pub unknown: BTreeMap<Key, Vec<Record>>,
}

impl PastTrials {
    /// Adds a completed trial.
    pub fn add(&mut self, records: &[Record], last_content: &Contents) {
        self.contents.extend(last_content);
        let writes = records.iter().filter(|record| record.write().is_some());
        for record in writes.filter(|record| record.status == CallStatus::Unknown) {
            self.unknown.entry(record.key).or_default().push(*record);
        }
    }
}

/// What another region showed of a region's writes, when clients left that region or while it could not replicate.
#[derive(Debug, Clone, Default)]
pub struct ReplicationCheck {
    /// The index of the region in the cluster file.
    pub region: u8,
    /// T0 of the fault.
    pub began: Nanos,
    /// The start and end of the period in which the region acknowledged the writes that were read.
    pub acknowledged: (Nanos, Nanos),
    /// The content that the other region returned for each key.
    pub visible: Contents,
    /// Whether the clients moved to another region.
    pub failed_over: bool,
}

impl ReplicationCheck {
    /// Whether the region acknowledged this write in the period. Where responses name no region, those that began
    /// in the period count.
    pub fn includes_write(&self, call: &Record) -> bool {
        let (from, until) = self.acknowledged;
        let is_of_region = match call.region {
            Some(region) => region == self.region && call.ended <= until,
            None => call.started < until,
        };
        call.acknowledged_write().is_some() && call.ended >= from && is_of_region
    }

    /// The keys that the other region showed without an item, or with a write that is older than one of `calls`.
    pub fn outdated_keys(&self, calls: &[Record]) -> BTreeSet<Key> {
        let mut keys = BTreeSet::new();
        for call in calls.iter().filter(|call| self.includes_write(call)) {
            if self.visible.get(&call.key).is_some_and(|shown| *shown < call.write()) {
                keys.insert(call.key);
            }
        }
        keys
    }

    /// The keys for which `contents` has a newer write than the other region showed.
    pub fn keys_newer_in(&self, contents: &Contents) -> BTreeSet<Key> {
        let mut keys = BTreeSet::new();
        for (key, content) in contents {
            if self.visible.get(key).is_some_and(|shown| shown < content) {
                keys.insert(*key);
            }
        }
        keys
    }
}

/// The observations from which the losses of a trial are computed.
pub struct Evidence<'a> {
    /// The calls of the trial.
    pub records: &'a [Record],
    /// The results of the earlier trials.
    pub past: &'a PastTrials,
    /// One for each failover and each interruption of replication.
    pub exposures: &'a [ReplicationCheck],
    /// What each region shows in the end.
    pub finals: &'a [Contents],
    /// Keys whose stranded or conflicting writes the cluster itself listed.
    pub listed: &'a BTreeSet<Key>,
}

/// The writes that a fault delayed, overwrote or lost.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Losses {
    /// The number of writes that were acknowledged before the failover, and that the survivors lacked at that time.
    pub missing: u64,
    /// The time from the acknowledgement of the oldest missing write to that of the newest, or to T0 if that is
    /// later. With several exposures, it is the longest such time.
    pub rpo: Nanos,
    /// The region of that exposure.
    pub region: Option<u8>,
    /// Missing writes that are not lost: merged or overwritten in the end.
    pub stranded: u64,
    /// Missing writes that are visible in the end, or were replaced by a later write of the same region.
    pub merged: u64,
    /// Missing writes, and other writes of the same keys, that lost a conflict with a concurrent write.
    pub overwritten: u64,
    /// Acknowledged writes that are neither visible nor superseded.
    pub lost: Vec<(Key, Write)>,
    /// Missing or overwritten writes that the cluster did not list.
    pub unlisted: Vec<(Key, Write)>,
    /// Keys with a content that no client wrote.
    pub foreign: Vec<Key>,
}

/// The missing writes of one key, each with whether the clients left its region.
type MissingWrites = BTreeMap<Write, bool>;

/// An acknowledged write that another region did not show.
struct Absence {
    write: Write,
    acknowledged: Nanos,
    /// Whether the region may have received the write, and then a delayed one that replaced it.
    may_be_replaced: bool,
}

/// Classifies every acknowledged write of the trial.
pub fn losses(evidence: &Evidence<'_>) -> Losses {
    let by_key = writes_by_key(evidence.records);
    let mut result = Losses::default();
    let mut missing: BTreeMap<Key, MissingWrites> = BTreeMap::new();
    let mut left_behind: BTreeSet<(Key, Write)> = BTreeSet::new();
    for exposure in evidence.exposures {
        let mut oldest = Nanos::MAX;
        let mut newest = exposure.began;
        for (key, calls) in &by_key {
            for absence in missing_writes(*key, calls, exposure) {
                let Absence { write, acknowledged, may_be_replaced } = absence;
                oldest = oldest.min(acknowledged);
                newest = newest.max(acknowledged);
                *missing.entry(*key).or_default().entry(write).or_default() |= exposure.failed_over;
                if exposure.failed_over && !may_be_replaced {
                    left_behind.insert((*key, write));
                }
            }
        }
        if newest.checked_sub(oldest).is_some_and(|rpo| rpo >= result.rpo) {
            result.rpo = newest - oldest;
            result.region = Some(exposure.region);
        }
    }
    for (key, calls) in &by_key {
        let missing = missing.remove(key).unwrap_or_default();
        result.missing += u64::try_from(missing.len()).unwrap_or(u64::MAX);
        if !evidence.listed.contains(key) {
            let writes = missing.keys().map(|write| (*key, *write));
            result.unlisted.extend(writes.filter(|write| left_behind.contains(write)));
        }
        classify_key_writes(*key, calls, &missing, evidence, &mut result);
    }
    let lost: BTreeSet<(Key, Write)> = result.lost.iter().copied().collect();
    result.unlisted.retain(|write| !lost.contains(write));
    result
}

/// Compares the writes of one key with what every region shows in the end.
fn classify_key_writes(
    key: Key,
    calls: &[&Record],
    missing: &MissingWrites,
    evidence: &Evidence<'_>,
    result: &mut Losses,
) {
    let past = evidence.past;
    let initial = past.contents.get(&key).copied().flatten().map(Write::value);
    let late = past.unknown.get(&key).into_iter().flatten();
    // Only acknowledged writes can be reported as lost, so the reported indexes refer to `calls`.
    let operations: Vec<Operation> =
        calls.iter().copied().chain(late).map(Record::operation).collect();
    let mut lost = BTreeSet::new();
    let mut overwritten = BTreeSet::new();
    let mut visible = BTreeSet::new();
    for contents in evidence.finals {
        let last_content = contents.get(&key).copied().flatten();
        visible.extend(last_content);
        let durability = check_durable(initial, &operations, last_content.map(Write::value));
        if durability.foreign && !result.foreign.contains(&key) {
            result.foreign.push(key);
        }
        for write in
            durability.lost.iter().filter_map(|position| calls[*position].acknowledged_write())
        {
            // A stranded write that wins over a later one of the survivors was concurrent with it.
            if last_content.is_some_and(|winner| missing.get(&winner) == Some(&true)) {
                overwritten.insert(write);
            } else {
                lost.insert(write);
            }
        }
    }
    for (write, failed_over) in missing.iter().filter(|(write, _)| !lost.contains(write)) {
        result.stranded += 1;
        let is_successor = |last: &Write| last >= write && missing.contains_key(last);
        if !failed_over || visible.iter().any(is_successor) {
            result.merged += 1;
        } else {
            overwritten.insert(*write);
        }
    }
    result.overwritten += u64::try_from(overwritten.len()).unwrap_or(u64::MAX);
    let unlisted_overwrites = overwritten
        .iter()
        .filter(|write| !missing.contains_key(write) && !evidence.listed.contains(&key));
    result.unlisted.extend(unlisted_overwrites.map(|write| (key, *write)));
    result.lost.extend(lost.into_iter().map(|write| (key, write)));
}

/// The writes of one key that the other region did not show. A write appears once for each read that lacked it.
fn missing_writes(key: Key, calls: &[&Record], exposure: &ReplicationCheck) -> Vec<Absence> {
    let covered: Vec<&Record> =
        calls.iter().copied().filter(|call| exposure.includes_write(call)).collect();
    let mut missing = Vec::new();
    let mut not_shown = |content: Option<Write>, seen_from: Nanos| {
        // A write that began before the shown one completed may have been replaced by it.
        let visible = calls.iter().find(|call| content.is_some() && call.write() == content);
        for call in covered.iter().filter(|call| call.ended <= seen_from) {
            if let Some(write) = call.write()
                && visible.is_none_or(|visible| visible.ended < call.started)
            {
                let may_be_replaced = visible.is_some_and(|shown| was_delayed(shown, call, calls));
                missing.push(Absence { write, acknowledged: call.ended, may_be_replaced });
            }
        }
    };
    if let Some(content) = exposure.visible.get(&key) {
        not_shown(*content, Nanos::MAX);
    }
    // The first write in the new region returns the previous content of the key there.
    let moved = |call: &&&Record| match call.region {
        Some(region) => region != exposure.region && call.ended >= exposure.began,
        None => call.started >= exposure.acknowledged.1,
    };
    let first = calls.iter().filter(moved).find(|call| call.acknowledged_write().is_some());
    if let Some(call) = first.filter(|_| exposure.failed_over)
        && let ReportedContent::Content(content) = call.seen
    {
        not_shown(content, call.started);
    }
    missing
}

/// Whether `earlier` has an unknown outcome, and certainly had not taken effect in the region of `later` before that
/// write did. The proof is the chain of old contents that leads from `later` back to the first write of the trial.
fn was_delayed(earlier: &Record, later: &Record, calls: &[&Record]) -> bool {
    if earlier.status != CallStatus::Unknown {
        return false;
    }
    let mut seen = later.seen;
    // The bound ends a cycle, which only a faulty cluster can report.
    for _ in 0..calls.len() {
        let ReportedContent::Content(content) = seen else { return false };
        if content == earlier.write() {
            return false;
        }
        match calls.iter().find(|call| call.write() == content) {
            Some(previous) => seen = previous.seen,
            None => return true,
        }
    }
    false
}

/// The writes among the calls, by key, in order of their start.
fn writes_by_key(records: &[Record]) -> BTreeMap<Key, Vec<&Record>> {
    let mut by_key: BTreeMap<Key, Vec<&Record>> = BTreeMap::new();
    for record in records.iter().filter(|record| record.write().is_some()) {
        by_key.entry(record.key).or_default().push(record);
    }
    by_key.values_mut().for_each(|calls| calls.sort_unstable_by_key(|call| call.started));
    by_key
}
