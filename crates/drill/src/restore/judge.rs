//! Checks that each item of a restored table has a content that its history allows at the restore point.
//!
//! A write takes effect once, between its start and its acknowledgement. A write acknowledged
//! before the restore point must be present unless a later one supersedes it. A write that began
//! after the restore point must be absent. For a write in flight, both outcomes are correct. An
//! item with no call in flight has exactly one correct content.
//!
//! # Invariants
//!
//! - An item is judged by its own history alone.
//! - A write with an unknown outcome may be present or absent.
//!
//! Tested by `judge/tests.rs`, with deliberately wrong items and against the checker on random histories.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use super::cutoff::Cutoff;
use super::ledger::{Event, Ledger};
use crate::workload::record::{Key, Write};

/// The maximum number of wrong items that a verdict lists.
const LISTED_MAX: usize = 10;

/// An item that a scan returned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScannedItem {
    /// The write that the item holds, or `None` if no client wrote it.
    pub write: Option<Write>,
    /// True if the item has exactly the attributes of that write, with their complete values.
    pub is_complete: bool,
}

/// What is wrong with an item.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Defect {
    /// The item lacks a write that was acknowledged before the restore point: it is missing or outdated.
    Lost,
    /// The item has a content that was written after the restore point, or was never written.
    Other,
    /// The item exists although it was deleted or never written.
    Extra,
}

/// The result of checking all items.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ComparisonResult {
    /// Items that lack an acknowledged write.
    pub lost: u64,
    /// Items with a content that was written too late, or never.
    pub wrong: u64,
    /// Items that should not exist.
    pub extra: u64,
    /// Items with more than one correct content, because a call was in flight at the restore point.
    pub ambiguous: u64,
    /// Items that the scan returned.
    pub scanned: u64,
    /// Descriptions of the first wrong items.
    pub findings: Vec<String>,
}

impl ComparisonResult {
    /// The number of incorrect items of any kind.
    pub fn defect_count(&self) -> u64 {
        self.lost + self.wrong + self.extra
    }

    fn add(&mut self, key: &str, wrong: Defect, description: String) {
        match wrong {
            Defect::Lost => self.lost += 1,
            Defect::Other => self.wrong += 1,
            Defect::Extra => self.extra += 1,
        }
        if self.findings.len() < LISTED_MAX {
            self.findings.push(format!("item {key}: {wrong:?}: {description}"));
        }
    }
}

/// The distinct contents that an item may have had at the restore point.
pub fn allowed_contents(events: &[Event], cutoff: Cutoff) -> Vec<Option<Write>> {
    let before = |event: &&Event| event.is_acknowledged() && event.ended < cutoff.earliest;
    // The last write acknowledged before the restore point supersedes all writes that ended before it started.
    let superseding = events.iter().filter(before).map(|event| event.started).max();
    let mut contents: Vec<Option<Write>> = events
        .iter()
        .filter(|event| event.started < cutoff.latest)
        .filter(|event| superseding.is_none_or(|began| event.ended >= began))
        .map(|event| event.content)
        .collect();
    if superseding.is_none() {
        contents.push(None);
    }
    contents.sort_unstable();
    contents.dedup();
    contents
}

/// What is wrong with an item, if anything is.
pub fn judge(events: &[Event], cutoff: Cutoff, scanned: Option<ScannedItem>) -> Option<Defect> {
    let allowed = allowed_contents(events, cutoff);
    let Some(scanned) = scanned else {
        return (!allowed.contains(&None)).then_some(Defect::Lost);
    };
    let right = scanned.is_complete && scanned.write.is_some() && allowed.contains(&scanned.write);
    if right {
        return None;
    }
    if allowed == [None] {
        return Some(Defect::Extra);
    }
    let older = |event: &Event| event.content == scanned.write && event.ended < cutoff.earliest;
    let is_older = scanned.is_complete && scanned.write.is_some() && events.iter().any(older);
    Some(if is_older { Defect::Lost } else { Defect::Other })
}

/// Compares all items of a restored table, keyed by the text of their keys, with the history.
pub fn compare(
    ledger: &Ledger,
    cutoff: Cutoff,
    table: &BTreeMap<String, ScannedItem>,
) -> ComparisonResult {
    let mut comparison =
        ComparisonResult { scanned: table.len() as u64, ..ComparisonResult::default() };
    for (key, events) in ledger.iter() {
        let text = key.to_string();
        let scanned = table.get(&text).copied();
        let allowed = allowed_contents(events, cutoff);
        comparison.ambiguous += u64::from(allowed.len() > 1);
        if let Some(wrong) = judge(events, cutoff, scanned) {
            let describe_item =
                format!("{} instead of {}", describe_item(scanned), describe_all(&allowed));
            comparison.add(&text, wrong, describe_item);
        }
    }
    for (text, scanned) in table {
        let known = text.parse::<Key>().ok().filter(|key| key.to_string() == *text);
        if known.and_then(|key| ledger.events(key)).is_none() {
            comparison.add(
                text,
                Defect::Extra,
                format!("{}, which nobody wrote", describe_item(Some(*scanned))),
            );
        }
    }
    comparison
}

fn describe_item(scanned: Option<ScannedItem>) -> String {
    match scanned {
        None => "nothing".to_owned(),
        Some(ScannedItem { write: Some(write), is_complete: true }) => format!("write {write}"),
        Some(ScannedItem { write: Some(write), is_complete: false }) => {
            format!("a part of write {write}")
        }
        Some(ScannedItem { write: None, .. }) => "an item of no client".to_owned(),
    }
}

fn describe_all(allowed: &[Option<Write>]) -> String {
    let describe = |content: &Option<Write>| match content {
        None => "nothing".to_owned(),
        Some(write) => format!("write {write}"),
    };
    allowed.iter().map(describe).collect::<Vec<_>>().join(" or ")
}
