//! Tracks each group's live records and the segments that hold them.
//!
//! # Invariants
//!
//! - The runs of a group cover its live log indexes in ascending order without gaps or overlaps.
//!   Their segment numbers never decrease, because a later index is appended later.
//! - The cost of the queries made after each append does not depend on the number of groups.
//! - Only the oldest segments are removed, so a truncation record is never removed before the
//!   entries that it truncates.
//!
//! Tested by the property tests of the log.

use super::record::{Kind, RecordRef};
use super::{Pin, Purged};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Consecutive entries of a group in one segment.
#[derive(Debug, Clone, Copy)]
struct Run {
    first: u64,
    last: u64,
    segment: u64,
}

/// A small record that is rewritten before its segment is removed.
#[derive(Debug, Clone)]
struct RetainedRecord<T> {
    segment: u64,
    value: T,
}

#[derive(Debug, Default)]
struct Group {
    runs: VecDeque<Run>,
    vote: Option<RetainedRecord<Vec<u8>>>,
    committed: Option<RetainedRecord<Vec<u8>>>,
    purged: Option<RetainedRecord<Purged>>,
}

/// The live records of all groups.
#[derive(Debug, Default)]
pub(crate) struct LiveRecords {
    groups: BTreeMap<u64, Group>,
    /// The segment in which the entries of each group begin, and the group.
    begins: BTreeSet<(u64, u64)>,
}

impl LiveRecords {
    /// Applies a record that is stored in `segment`.
    pub fn apply(&mut self, segment: u64, record: &RecordRef<'_>) {
        let id = record.group;
        let kept = || Some(RetainedRecord { segment, value: record.payload.to_vec() });
        match record.kind {
            Kind::Entry => self.change(id, |group| group.entry(record.index, segment)),
            Kind::Vote => self.change(id, |group| group.vote = kept()),
            Kind::Committed => self.change(id, |group| group.committed = kept()),
            Kind::Truncate => self.change(id, |group| group.truncate(record.index)),
            Kind::Purge => self.change(id, |group| group.purge(segment, record)),
            Kind::Forget => {
                self.change(id, |group| group.runs.clear());
                self.groups.remove(&id);
            }
            Kind::Trim | Kind::Seal => {}
        }
    }

    /// Modifies a group, and updates its entry in `begins`.
    fn change(&mut self, id: u64, change: impl FnOnce(&mut Group)) {
        let group = self.groups.entry(id).or_default();
        let before = group.begins();
        change(group);
        let after = group.begins();
        if before == after {
            return;
        }
        if let Some(segment) = before {
            self.begins.remove(&(segment, id));
        }
        if let Some(segment) = after {
            self.begins.insert((segment, id));
        }
    }

    /// The bounds of a group's log, which determine where its next entry may be written.
    pub fn bounds(&self, group: u64) -> Bounds {
        self.groups.get(&group).map_or(Bounds::default(), Group::bounds)
    }

    /// The oldest segment with a live entry.
    pub fn oldest_entry_segment(&self) -> Option<u64> {
        self.begins.first().map(|(segment, _)| *segment)
    }

    /// The groups with live entries in `segment`, which must be the oldest segment.
    pub fn pins(&self, segment: u64) -> Vec<Pin> {
        let upto =
            |g: &Group| g.runs.iter().take_while(|r| r.segment == segment).last().map(|r| r.last);
        let groups = self.begins.range((segment, 0)..=(segment, u64::MAX));
        let pin = |group| Some(Pin { group, upto: upto(self.groups.get(&group)?)? });
        groups.filter_map(|(_, group)| pin(*group)).collect()
    }

    /// The votes, committed positions and purges in segments before `segment`, as group, kind, log index and payload.
    pub fn retained_before(&self, segment: u64) -> Vec<(u64, Kind, u64, Vec<u8>)> {
        let mut found = Vec::new();
        for (id, group) in &self.groups {
            let old = |kept: &&RetainedRecord<Vec<u8>>| kept.segment < segment;
            if let Some(kept) = group.vote.as_ref().filter(old) {
                found.push((*id, Kind::Vote, 0, kept.value.clone()));
            }
            if let Some(kept) = group.committed.as_ref().filter(old) {
                found.push((*id, Kind::Committed, 0, kept.value.clone()));
            }
            if let Some(kept) = group.purged.as_ref().filter(|kept| kept.segment < segment) {
                found.push((*id, Kind::Purge, kept.value.upto, kept.value.bytes.clone()));
            }
        }
        found
    }
}

/// The range of a group's live and purged log indexes.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Bounds {
    /// The first and the last live entry.
    entries: Option<(u64, u64)>,
    /// The last purged entry.
    purged: Option<u64>,
}

impl Bounds {
    /// As [`Bounds::missing_predecessor`], but allows a gap after a purge during replay. The missing entries may have
    /// been in a segment that was removed after a later purge.
    pub fn missing_predecessor_in_replay(&self, record: &RecordRef<'_>) -> Option<u64> {
        self.missing_predecessor(record)
            .filter(|_| self.entries.is_some() || self.purged >= Some(record.index))
    }

    /// If `record` is an entry that would leave a gap or is already purged, returns the log index that it should follow.
    pub fn missing_predecessor(&self, record: &RecordRef<'_>) -> Option<u64> {
        if record.kind != Kind::Entry {
            return None;
        }
        let last = self.entries.map(|(_, last)| last).or(self.purged);
        let below = self.purged.filter(|purged| record.index <= *purged);
        below.or(last.filter(|last| record.index > last.saturating_add(1)))
    }

    /// The bounds after `record` is applied.
    pub fn after(self, record: &RecordRef<'_>) -> Bounds {
        let cut = |from: u64| match self.entries {
            Some((first, last)) if first < from => Some((first, last.min(from - 1))),
            Some(_) | None => None,
        };
        match record.kind {
            Kind::Entry => {
                let first = cut(record.index).map_or(record.index, |(first, _)| first);
                Bounds { entries: Some((first, record.index)), ..self }
            }
            Kind::Truncate => Bounds { entries: cut(record.index), ..self },
            Kind::Purge => {
                let live = self.entries.filter(|(_, last)| *last > record.index);
                let entries = live.map(|(first, last)| (first.max(record.index + 1), last));
                Bounds { entries, purged: self.purged.max(Some(record.index)) }
            }
            Kind::Forget => Bounds::default(),
            Kind::Vote | Kind::Committed | Kind::Trim | Kind::Seal => self,
        }
    }
}

impl Group {
    /// The segment of the group's first live entry.
    fn begins(&self) -> Option<u64> {
        self.runs.front().map(|run| run.segment)
    }

    fn bounds(&self) -> Bounds {
        Bounds {
            entries: self.runs.front().zip(self.runs.back()).map(|(f, l)| (f.first, l.last)),
            purged: self.purged.as_ref().map(|kept| kept.value.upto),
        }
    }

    fn entry(&mut self, index: u64, segment: u64) {
        self.truncate(index);
        debug_assert!(
            self.runs.back().is_none_or(|run| run.last + 1 == index && run.segment <= segment),
            "a group's entries must be contiguous and in segment order"
        );
        match self.runs.back_mut() {
            Some(run) if run.segment == segment => run.last = index,
            Some(_) | None => self.runs.push_back(Run { first: index, last: index, segment }),
        }
    }

    fn truncate(&mut self, from: u64) {
        while self.runs.back().is_some_and(|run| run.first >= from) {
            self.runs.pop_back();
        }
        if let Some(run) = self.runs.back_mut() {
            run.last = run.last.min(from.saturating_sub(1));
        }
    }

    fn purge(&mut self, segment: u64, record: &RecordRef<'_>) {
        let upto = record.index;
        if self.purged.as_ref().is_some_and(|kept| kept.value.upto > upto) {
            return;
        }
        let value = Purged { upto, bytes: record.payload.to_vec() };
        self.purged = Some(RetainedRecord { segment, value });
        while self.runs.front().is_some_and(|run| run.last <= upto) {
            self.runs.pop_front();
        }
        if let Some(run) = self.runs.front_mut() {
            run.first = run.first.max(upto.saturating_add(1));
        }
    }
}
