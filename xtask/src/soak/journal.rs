//! The progress of `soak --once`, as a file with one JSON object per line.
//!
//! # Invariants
//!
//! - The start and the outcome of each attempt are synced before the soak continues.
//! - Each record is a single append, so shards can share the file, and their files can be concatenated.
//! - A record that a crash has truncated is ignored, and does not damage the next one.
//!
//! Tested below.

use super::plan::Test;
use super::runner::{Outcome, Run};
use anyhow::{Context, Result};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::path::Path;

#[derive(Default, Clone)]
struct History {
    attempts: usize,
    failures: usize,
    /// None if the last attempt did not finish.
    outcome: Option<Outcome>,
    /// That of the last failure or skip.
    log: String,
}

pub struct Journal {
    file: File,
    tests: BTreeMap<String, History>,
}

impl Journal {
    pub fn open(folder: &Path) -> Result<Journal> {
        let path = folder.join("journal.jsonl");
        let file = File::options().create(true).append(true).open(&path);
        let file = file.with_context(|| format!("cannot open {}", path.display()))?;
        File::open(folder)?.sync_all()?;
        let mut journal = Journal { file, tests: BTreeMap::new() };
        for line in std::fs::read(&path)?.split(|byte| *byte == b'\n') {
            journal.apply(&serde_json::from_slice(line).unwrap_or_default());
        }
        Ok(journal)
    }

    /// Runs a test, and records that.
    pub fn attempt(&mut self, test: &Test, run: impl FnOnce() -> Result<Run>) -> Result<Run> {
        self.append(&json!({"test": test.id}))?;
        let run = run()?;
        let outcome = run.outcome.name();
        let seconds = run.took.as_secs();
        let log = run.output.to_string_lossy();
        self.append(&json!({"test": test.id, "outcome": outcome, "seconds": seconds, "log": log}))?;
        Ok(run)
    }

    fn append(&mut self, record: &Value) -> Result<()> {
        self.apply(record);
        let written = self.file.write_all(format!("\n{record}").as_bytes());
        written.and_then(|()| self.file.sync_data()).context("cannot write the soak's journal")
    }

    fn apply(&mut self, record: &Value) {
        let Some(id) = record["test"].as_str() else { return };
        let history = self.tests.entry(id.to_owned()).or_default();
        history.outcome = Outcome::ALL.into_iter().find(|one| record["outcome"] == one.name());
        history.attempts += usize::from(history.outcome.is_none());
        history.failures += usize::from(history.outcome == Some(Outcome::Failed));
        if matches!(history.outcome, Some(Outcome::Failed | Outcome::Skipped)) {
            history.log = record["log"].as_str().unwrap_or_default().to_owned();
        }
    }

    fn history(&self, test: &Test) -> History {
        self.tests.get(&test.id).cloned().unwrap_or_default()
    }

    /// The tests to run. Those with the fewest attempts come first, so that a failing one does not delay the others.
    pub fn pending<'a>(&self, tests: &'a [Test]) -> Vec<&'a Test> {
        let mut pending = Vec::from_iter(tests.iter().filter(|test| test.skip_reason.is_none()));
        pending.retain(|test| self.history(test).outcome != Some(Outcome::Passed));
        pending.sort_by_key(|test| (self.history(test).attempts, test.usual));
        pending
    }

    /// Lists every test that did not pass at once, and returns whether all have passed or were skipped.
    pub fn report(&self, tests: &[Test], out: &mut impl Write) -> Result<bool> {
        let mut passed = 0;
        let mut skipped = 0;
        let mut remaining = Vec::new();
        for test in tests {
            let History { attempts, failures, outcome, log } = self.history(test);
            let id = &test.id;
            match (outcome, &test.skip_reason) {
                (Some(Outcome::Passed), _) => {
                    passed += 1;
                    if failures > 0 {
                        writeln!(
                            out,
                            "ok      {id}: failed {failures} of {attempts} attempts; see {log}"
                        )?;
                    }
                }
                (Some(Outcome::Failed), _) => {
                    remaining.push(test.usual);
                    writeln!(out, "FAILED  {id}: see {log}")?;
                }
                (Some(Outcome::Skipped), reason) | (None, reason @ Some(_)) => {
                    skipped += 1;
                    writeln!(out, "skipped {id}: {}", reason.as_ref().unwrap_or(&log))?;
                }
                (None, None) => {
                    remaining.push(test.usual);
                    let state = if attempts > 0 { "not finished" } else { "not started" };
                    writeln!(out, "pending {id}: {state}")?;
                }
            }
        }
        let minutes = remaining.iter().map(|usual| usual.as_secs()).sum::<u64>().div_ceil(60);
        let count = remaining.len();
        writeln!(
            out,
            "\n{passed} passed, {skipped} skipped, {count} remaining (about {minutes} min)"
        )?;
        Ok(remaining.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::soak::runner::MINUTE;

    fn finish(journal: &mut Journal, test: &Test, outcome: Outcome) {
        let run = Run { name: String::new(), took: MINUTE, outcome, output: "a.log".into() };
        journal.attempt(test, || Ok(run)).unwrap();
    }

    #[test]
    fn only_what_has_not_passed_is_repeated_after_a_crash() {
        let folder = tempfile::tempdir().unwrap();
        let open = || Journal::open(folder.path()).unwrap();
        let mut tests = ["passes", "fails", "skips", "crashes", "new", "unsuitable"]
            .map(|id| Test { id: id.to_owned(), usual: MINUTE, skip_reason: None });
        tests[5].skip_reason = Some("requires root".to_owned());
        let report = || {
            let mut text = Vec::new();
            (open().report(&tests, &mut text).unwrap(), String::from_utf8(text).unwrap())
        };
        let mut journal = open();
        for (test, outcome) in tests.iter().zip(Outcome::ALL) {
            finish(&mut journal, test, outcome);
        }
        assert!(journal.attempt(&tests[3], || anyhow::bail!("interrupted")).is_err());
        journal.file.write_all(b"\n{\"test\":\"crashes\",\"outcome\":\"ok\"").unwrap();
        let (is_complete, text) = report();
        assert!(!is_complete && text.contains("pending crashes: not finished"), "{text}");
        assert!(text.ends_with("1 passed, 2 skipped, 3 remaining (about 3 min)\n"), "{text}");

        let mut journal = open();
        let pending = journal.pending(&tests);
        let ids = Vec::from_iter(pending.iter().map(|test| test.id.as_str()));
        assert_eq!(ids, ["new", "fails", "skips", "crashes"]);
        pending.into_iter().for_each(|test| finish(&mut journal, test, Outcome::Passed));
        let (is_complete, text) = report();
        assert!(is_complete && text.contains("fails: failed 1 of 2 attempts"), "{text}");
        assert!(open().pending(&tests).is_empty());
    }
}
