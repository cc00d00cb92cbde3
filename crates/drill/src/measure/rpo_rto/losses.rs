//! Computes the RPO, and the outcome of every acknowledged write.
//!
//! # Invariants
//!
//! - A write is missing only if a client read showed another region without it.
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

/// Classifies every acknowledged write of the trial.
pub fn losses(evidence: &Evidence<'_>) -> Losses {
    let by_key = writes_by_key(evidence.records);
    let mut result = Losses::default();
    let mut missing: BTreeMap<Key, MissingWrites> = BTreeMap::new();
    for exposure in evidence.exposures {
        let mut oldest = Nanos::MAX;
        let mut newest = exposure.began;
        for (key, calls) in &by_key {
            for (write, acknowledged) in missing_writes(*key, calls, exposure) {
                oldest = oldest.min(acknowledged);
                newest = newest.max(acknowledged);
                *missing.entry(*key).or_default().entry(write).or_default() |= exposure.failed_over;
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
            let left_behind = missing.iter().filter(|(_, failed_over)| **failed_over);
            result.unlisted.extend(left_behind.map(|(write, _)| (*key, *write)));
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

/// The writes of one key that the other region did not show, with the times of their acknowledgement.
fn missing_writes(
    key: Key,
    calls: &[&Record],
    exposure: &ReplicationCheck,
) -> BTreeMap<Write, Nanos> {
    let covered: Vec<&Record> =
        calls.iter().copied().filter(|call| exposure.includes_write(call)).collect();
    let mut missing = BTreeMap::new();
    let mut not_shown = |content: Option<Write>, seen_from: Nanos| {
        // A write that began before the shown one completed may have been replaced by it.
        let visible = calls.iter().find(|call| content.is_some() && call.write() == content);
        for call in covered.iter().filter(|call| call.ended <= seen_from) {
            if visible.is_none_or(|visible| visible.ended < call.started) {
                missing.extend(call.write().map(|write| (write, call.ended)));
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

/// The writes among the calls, by key, in order of their start.
fn writes_by_key(records: &[Record]) -> BTreeMap<Key, Vec<&Record>> {
    let mut by_key: BTreeMap<Key, Vec<&Record>> = BTreeMap::new();
    for record in records.iter().filter(|record| record.write().is_some()) {
        by_key.entry(record.key).or_default().push(record);
    }
    by_key.values_mut().for_each(|calls| calls.sort_unstable_by_key(|call| call.started));
    by_key
}
