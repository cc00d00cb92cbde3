//! The soak tests that pytest collects, and their division into shards.
//!
//! A test's shard depends only on the checkout, not on what a machine can run. Tested below.

use anyhow::{Context, Result};
use std::cmp::Reverse;
use std::str::FromStr;
use std::time::Duration;

/// A test as pytest's option `--plan` describes it; see `tests/suite.py`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Test {
    pub id: String,
    pub usual: Duration,
    pub skip_reason: Option<String>,
}

pub fn parse(json: &str) -> Result<Vec<Test>> {
    let entries: Vec<serde_json::Value> = serde_json::from_str(json).context("pytest's plan")?;
    let parse = |entry: &serde_json::Value| {
        Some(Test {
            id: entry["id"].as_str()?.to_owned(),
            usual: Duration::try_from_secs_f64(entry["minutes"].as_f64()? * 60.0).ok()?,
            skip_reason: entry["skip"].as_str().map(str::to_owned),
        })
    };
    let parsed = entries.iter().map(|entry| parse(entry).with_context(|| format!("bad {entry}")));
    parsed.collect()
}

#[derive(Clone, Copy)]
pub struct Shard {
    /// From 1 to `count`.
    number: u16,
    count: u16,
}

impl FromStr for Shard {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let shard = text.split_once('/').and_then(|(number, count)| {
            Some(Shard { number: number.parse().ok()?, count: count.parse().ok()? })
        });
        let shard = shard.filter(|shard| (1..=shard.count).contains(&shard.number));
        shard.ok_or("expected K/N with K from 1 to N, such as 2/8")
    }
}

impl Shard {
    /// Assigns each test, the longest first, to the shard with the least work, and returns this shard's tests.
    pub fn select(self, mut tests: Vec<Test>) -> Vec<Test> {
        let mut loads = Vec::from_iter((1..=self.count).map(|number| (Duration::ZERO, number)));
        tests.sort_by_key(|test| (Reverse(test.usual), test.id.clone()));
        tests.retain(|test| {
            let (load, number) = loads.iter_mut().min().expect("there is at least one shard");
            *load += test.usual;
            *number == self.number
        });
        tests.sort_by(|one, other| one.id.cmp(&other.id));
        tests
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_has_durations_and_skip_reasons() {
        let plan = r#"[{"id": "a.py::test_a", "minutes": 3, "skip": null},
                       {"id": "b.py::test_b[x]", "minutes": 0.5, "skip": "requires root"}]"#;
        let test = |id: &str, seconds, skip_reason: Option<&str>| Test {
            id: id.to_owned(),
            usual: Duration::from_secs(seconds),
            skip_reason: skip_reason.map(str::to_owned),
        };
        let expected =
            [test("a.py::test_a", 180, None), test("b.py::test_b[x]", 30, Some("requires root"))];
        assert_eq!(parse(plan).unwrap(), expected);
        assert!(parse(r#"[{"id": "a.py::test_a", "minutes": "long"}]"#).is_err());
    }

    #[test]
    fn shards_have_every_test_once_and_equal_durations() {
        let tests = [("a", 1), ("b", 6), ("c", 2), ("d", 3)].map(|(id, seconds)| Test {
            id: id.to_owned(),
            usual: Duration::from_secs(seconds),
            skip_reason: None,
        });
        let ids = |shard: &str| {
            let selected = shard.parse::<Shard>().unwrap().select(tests.to_vec());
            String::from_iter(selected.into_iter().map(|test| test.id))
        };
        assert_eq!(["1/1", "1/2", "2/2", "5/5"].map(ids), ["abcd", "b", "acd", ""]);
        for text in ["0/2", "3/2", "0/0", "2", "a/b"] {
            assert!(text.parse::<Shard>().is_err(), "{text}");
        }
    }
}
