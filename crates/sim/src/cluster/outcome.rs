//! The result of one seed, and the coverage of many.

use crate::cluster::record::event::{Event, Kind};
use crate::violation::Violation;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fmt;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome {
    pub seed: u64,
    /// Empty for a good run.
    pub violations: Vec<Violation>,
    /// The last faults, operator actions and warnings before the first violation.
    pub timeline: Vec<String>,
    /// A hash of all scheduling decisions and messages.
    pub trace_hash: u64,
    pub coverage: Coverage,
}

impl Outcome {
    pub fn violates(&self, property: &str) -> bool {
        self.violations.iter().any(|violation| violation.property == property)
    }
}

/// How often each fault, action and notable state occurred.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Coverage {
    seeds: u64,
    virtual_ms: u64,
    counts: BTreeMap<Event, u64>,
}

impl Coverage {
    pub(super) fn of_run(virtual_ms: u64, counts: BTreeMap<Event, u64>) -> Coverage {
        Coverage { seeds: 1, virtual_ms, counts }
    }

    pub fn to_json(&self) -> Value {
        let counts: Value =
            self.counts.iter().map(|(event, count)| (format!("{event:?}"), *count)).collect();
        json!({"seeds": self.seeds, "virtual_ms": self.virtual_ms, "counts": counts})
    }

    /// Ignores the events that this version does not have.
    pub fn from_json(json: &Value) -> Option<Coverage> {
        let counts = json["counts"].as_object()?.iter();
        let counts = counts
            .filter_map(|(name, count)| Some((Event::named(name)?, count.as_u64()?)))
            .collect();
        Some(Coverage {
            seeds: json["seeds"].as_u64()?,
            virtual_ms: json["virtual_ms"].as_u64()?,
            counts,
        })
    }

    pub fn add(&mut self, other: &Coverage) {
        self.seeds += other.seeds;
        self.virtual_ms += other.virtual_ms;
        for (event, count) in &other.counts {
            *self.counts.entry(*event).or_default() += count;
        }
    }

    fn count(&self, event: Event) -> u64 {
        self.counts.get(&event).copied().unwrap_or(0)
    }

    /// The names of the events that never occurred.
    pub fn missing(&self) -> Vec<String> {
        let missing = Event::ALL.iter().filter(|event| self.count(**event) == 0);
        missing.map(|event| format!("{event:?}")).collect()
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let of = |kind| Event::ALL.iter().copied().filter(move |event| event.kind() == kind);
        let sections = [
            ("clusters", Kind::Shape),
            ("faults", Kind::Fault),
            ("targeted faults", Kind::Targeted),
            ("losses", Kind::Loss),
            ("actions", Kind::Action),
            ("states", Kind::State),
        ];
        for (title, kind) in sections {
            let counts = of(kind).map(|event| format!("{event:?} {}", self.count(event)));
            writeln!(f, "{title}: {}", counts.collect::<Vec<_>>().join(", "))?;
        }
        let faults = [Kind::Fault, Kind::Targeted, Kind::Loss]
            .into_iter()
            .flat_map(of)
            .map(|event| self.count(event))
            .sum();
        let [seconds, writes, elections, faults] = [
            self.virtual_ms / 1000,
            self.count(Event::WriteAcknowledged),
            self.count(Event::Election),
            faults,
        ]
        .map(|total| total / self.seeds.max(1));
        write!(
            f,
            "per seed: {seconds} virtual seconds, {writes} acknowledged writes, {elections} elections, {faults} faults"
        )
    }
}
