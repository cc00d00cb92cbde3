//! The event log.
//!
//! # Invariants
//!
//! - Each kind of event has its own limit, so that thousands of new tables do not displace a failover.
//!
//! Tested below.

use super::series::{ALLOCATION_BYTES, NAME_BYTES_MAX, RETENTION_S};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::SystemTime;

pub const EVENTS_PER_KIND_MAX: usize = 1000;
/// A longer text is truncated.
const TEXT_BYTES_MAX: usize = 360;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Region,
    Node,
    Router,
    Problem,
    Table,
    Fault,
    Operation,
    Console,
}

impl Kind {
    pub const ALL: [Kind; 8] = [
        Kind::Region,
        Kind::Node,
        Kind::Router,
        Kind::Problem,
        Kind::Table,
        Kind::Fault,
        Kind::Operation,
        Kind::Console,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Kind::Region => "Region",
            Kind::Node => "Node",
            Kind::Router => "Router",
            Kind::Problem => "Problem",
            Kind::Table => "Table",
            Kind::Fault => "Fault",
            Kind::Operation => "Operation",
            Kind::Console => "Console",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Severity {
    Info,
    Bad,
}

impl Severity {
    pub fn bad_if(is_bad: bool) -> Severity {
        if is_bad { Severity::Bad } else { Severity::Info }
    }
}

#[derive(Debug)]
pub struct Change {
    pub kind: Kind,
    /// The id of a node, or the name of a table or region. It is empty if the kind has no such subject.
    pub subject: String,
    pub text: String,
    pub severity: Severity,
}

impl Change {
    pub fn new(kind: Kind, subject: &str, text: String, severity: Severity) -> Change {
        Change {
            kind,
            subject: truncate_text(subject, NAME_BYTES_MAX),
            text: truncate_text(&text, TEXT_BYTES_MAX),
            severity,
        }
    }
}

/// Returns a truncated copy without spare capacity.
fn truncate_text(text: &str, bytes_max: usize) -> String {
    if text.len() <= bytes_max {
        return text.to_owned();
    }
    let end = text.floor_char_boundary(bytes_max - '…'.len_utf8());
    [&text[..end], "…"].concat()
}

pub struct Event {
    number: u64,
    /// When the console saw the change, on the clock of the history and on the wall clock.
    pub at_s: f64,
    pub time: SystemTime,
    pub change: Change,
}

#[derive(Default)]
pub struct EventLog {
    /// The events of each kind, the oldest first.
    kinds: BTreeMap<Kind, VecDeque<Arc<Event>>>,
    count: u64,
}

impl EventLog {
    /// Adds changes, and drops the events that have expired.
    pub fn record(&mut self, at_s: f64, time: SystemTime, changes: Vec<Change>) {
        for change in changes {
            let events = self.kinds.entry(change.kind).or_default();
            // Each region of a global table reports the same change of its settings.
            let is_repeated = change.kind == Kind::Table && {
                let latest = events.iter().rfind(|event| event.change.subject == change.subject);
                latest.is_some_and(|event| event.change.text == change.text)
            };
            if is_repeated {
                continue;
            }
            if events.len() == EVENTS_PER_KIND_MAX {
                events.pop_front();
            }
            self.count += 1;
            events.push_back(Arc::new(Event { number: self.count, at_s, time, change }));
        }
        for events in self.kinds.values_mut() {
            while events.front().is_some_and(|event| at_s - event.at_s > RETENTION_S as f64) {
                events.pop_front();
            }
        }
    }

    /// The matching events from `from_s` on, the newest first.
    pub fn since(&self, from_s: f64, is_wanted: impl Fn(&Change) -> bool) -> Vec<Arc<Event>> {
        let all = self.kinds.values().flatten();
        let mut events: Vec<Arc<Event>> =
            all.filter(|event| event.at_s >= from_s && is_wanted(&event.change)).cloned().collect();
        events.sort_by_key(|event| std::cmp::Reverse(event.number));
        events
    }

    /// An upper bound of the allocated memory.
    pub fn bytes(&self) -> usize {
        let slots: usize = self.kinds.values().map(VecDeque::capacity).sum();
        let events = self.kinds.values().flatten().map(|event| {
            let texts = event.change.subject.capacity() + event.change.text.capacity();
            size_of::<Event>() + texts + 3 * ALLOCATION_BYTES
        });
        slots * size_of::<Arc<Event>>() + events.sum::<usize>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(log: &EventLog) -> Vec<String> {
        log.since(0.0, |_| true).iter().map(|event| event.change.text.clone()).collect()
    }

    fn of_table(name: &str, text: &str) -> Change {
        Change::new(Kind::Table, name, text.to_owned(), Severity::Info)
    }

    #[test]
    fn many_tables_displace_no_failover_but_a_day_does() {
        let mut log = EventLog::default();
        let time = SystemTime::UNIX_EPOCH;
        log.record(
            1.0,
            time,
            vec![Change::new(Kind::Router, "", "failover".to_owned(), Severity::Bad)],
        );
        let names = (0..EVENTS_PER_KIND_MAX + 5).map(|number| number.to_string());
        log.record(9.0, time, names.map(|name| of_table(&name, &name)).collect());
        let all = texts(&log);
        assert_eq!((&*all[0], &*all[999], &*all[1000], all.len()), ("1004", "5", "failover", 1001));
        assert_eq!(log.since(2.0, |_| true).len(), 1000);
        log.record(2.0 + RETENTION_S as f64, time, Vec::new());
        assert_eq!(texts(&log).len(), 1000);
    }

    #[test]
    fn a_change_that_several_regions_report_is_logged_once() {
        let mut log = EventLog::default();
        let changes = ["to eu", "to eu", "to us", "to us", "to eu"].map(|text| of_table("t", text));
        log.record(0.0, SystemTime::UNIX_EPOCH, changes.into());
        assert_eq!(texts(&log), ["to eu", "to us", "to eu"]);
    }

    #[test]
    fn a_long_text_is_cut_between_characters() {
        assert_eq!(truncate_text("😀😀😀", 12), "😀😀😀");
        assert_eq!(truncate_text("😀😀😀", 10), "😀…");
    }
}
