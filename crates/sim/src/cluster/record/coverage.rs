//! What one or many runs have exercised, and what they have not.

use crate::cluster::record::event::{Event, Kind};
use meridian_admin::backend::AdminCall;
use meridian_wire::Operation;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// How many of the faults that never occurred in a phase the report names.
const FAULTS_NAMED_MAX: usize = 6;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Coverage {
    pub(super) seeds: u64,
    pub(super) virtual_ms: u64,
    pub(super) counts: BTreeMap<Event, u64>,
    /// The DynamoDB operations that have succeeded.
    pub(super) operations: BTreeSet<String>,
    /// The admin calls that have succeeded.
    pub(super) admin_calls: BTreeSet<String>,
    /// For each phase of an operation, the faults that began in it.
    pub(super) pairs: BTreeMap<String, BTreeSet<Event>>,
}

fn strings(list: &Value) -> impl Iterator<Item = &str> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str)
}

fn names(events: impl IntoIterator<Item = Event>) -> Vec<&'static str> {
    events.into_iter().map(Event::name).collect()
}

impl Coverage {
    pub fn to_json(&self) -> Value {
        let counts: Value =
            self.counts.iter().map(|(event, count)| (event.name(), *count)).collect();
        let pairs = self.pairs.iter().map(|(phase, faults)| (phase, names(faults.iter().copied())));
        json!({
            "seeds": self.seeds,
            "virtual_ms": self.virtual_ms,
            "counts": counts,
            "operations": self.operations,
            "admin_calls": self.admin_calls,
            "pairs": pairs.collect::<Value>(),
        })
    }

    /// Ignores the events that this version does not have.
    pub fn from_json(json: &Value) -> Option<Coverage> {
        let counts = json["counts"].as_object()?.iter();
        let pairs = json["pairs"].as_object().into_iter().flatten();
        Some(Coverage {
            seeds: json["seeds"].as_u64()?,
            virtual_ms: json["virtual_ms"].as_u64()?,
            counts: counts
                .filter_map(|(name, count)| Some((Event::named(name)?, count.as_u64()?)))
                .collect(),
            operations: strings(&json["operations"]).map(str::to_owned).collect(),
            admin_calls: strings(&json["admin_calls"]).map(str::to_owned).collect(),
            pairs: pairs
                .map(|(phase, of)| (phase.clone(), strings(of).filter_map(Event::named).collect()))
                .collect(),
        })
    }

    pub fn add(&mut self, other: &Coverage) {
        self.seeds += other.seeds;
        self.virtual_ms += other.virtual_ms;
        for (event, count) in &other.counts {
            *self.counts.entry(*event).or_default() += count;
        }
        self.operations.extend(other.operations.iter().cloned());
        self.admin_calls.extend(other.admin_calls.iter().cloned());
        for (phase, faults) in &other.pairs {
            self.pairs.entry(phase.clone()).or_default().extend(faults);
        }
    }

    fn count(&self, event: Event) -> u64 {
        self.counts.get(&event).copied().unwrap_or(0)
    }

    /// The names of the events that never occurred.
    pub fn missing(&self) -> Vec<&'static str> {
        names(Event::ALL.iter().copied().filter(|event| self.count(*event) == 0))
    }

    /// A line for each phase, with the number of faults that began in it and the first that did not.
    pub fn describe_pairs(&self) -> Vec<String> {
        let describe = |(phase, seen): (&String, &BTreeSet<Event>)| {
            let mut never = names(Event::of_kind(Kind::Fault).filter(|it| !seen.contains(it)));
            if never.len() > FAULTS_NAMED_MAX {
                never.splice(FAULTS_NAMED_MAX.., ["..."]);
            }
            let never = if never.is_empty() {
                String::new()
            } else {
                format!("; never {}", never.join(", "))
            };
            format!("{phase}: {} kinds of faults{never}", seen.len())
        };
        self.pairs.iter().map(describe).collect()
    }
}

fn write_unused(
    f: &mut fmt::Formatter<'_>,
    title: &str,
    all: &[&str],
    used: &BTreeSet<String>,
) -> fmt::Result {
    let never = Vec::from_iter(all.iter().copied().filter(|name| !used.contains(*name)));
    writeln!(f, "{title}: {} of {}; never {}", used.len(), all.len(), never.join(", "))
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sections = [
            ("clusters", Kind::Shape),
            ("tables", Kind::Table),
            ("features", Kind::Feature),
            ("placements", Kind::Placement),
            ("faults", Kind::Fault),
            ("targeted faults", Kind::Targeted),
            ("losses", Kind::Loss),
            ("actions", Kind::Action),
            ("states", Kind::State),
            ("regions lost at", Kind::LostAt),
        ];
        for (title, kind) in sections {
            let counts = Event::of_kind(kind).map(|it| format!("{it:?} {}", self.count(it)));
            writeln!(f, "{title}: {}", counts.collect::<Vec<_>>().join(", "))?;
        }
        write_unused(f, "operations", &Operation::ALL.map(Operation::name), &self.operations)?;
        write_unused(f, "admin calls", AdminCall::VARIANT_NAMES, &self.admin_calls)?;
        let pairs: usize = self.pairs.values().map(BTreeSet::len).sum();
        writeln!(f, "pairs of a fault and a phase: {pairs}, in {} phases", self.pairs.len())?;
        let faults = Event::ALL.iter().filter(|it| it.is_fault()).map(|it| self.count(*it)).sum();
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_report_names_what_was_never_done_also_after_a_journal() {
        let mut all = Operation::ALL.map(|it| it.name().to_owned()).to_vec();
        all.retain(|name| name != "Query");
        let one = Coverage {
            operations: all.into_iter().collect(),
            admin_calls: ["Status".to_owned()].into(),
            pairs: [("split".to_owned(), [Event::Kill].into())].into(),
            ..Coverage::default()
        };
        let mut total = Coverage::default();
        total.add(&Coverage::from_json(&one.to_json()).unwrap());
        assert_eq!(total, one);
        assert!(total.to_string().contains("; never Query\nadmin calls: 1 of "));
        assert!(total.to_string().contains("; never Tables, "));
        assert!(total.describe_pairs()[0].starts_with("split: 1 kinds of faults; never PowerLoss"));
    }
}
