//! The outcomes of a run of cluster seeds, optionally in a file with one JSON object per line.
//!
//! Each record is a single append, so processes can share the file, and files can be concatenated. A record that a crash
//! has truncated is ignored. A failure stays a failure when the code changes.

use anyhow::{Context, Result};
use meridian_sim::cluster::Coverage;
use meridian_sim::cluster::outcome::Outcome;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::sync::{Mutex, MutexGuard};

#[derive(Default)]
pub struct Totals {
    pub seeds: BTreeSet<u64>,
    pub failed: BTreeSet<u64>,
    pub coverage: Coverage,
}

impl Totals {
    fn add(&mut self, record: &Value) {
        let Some(seed) = record["seed"].as_u64() else {
            return;
        };
        let Some(coverage) = Coverage::from_json(&record["coverage"]) else {
            return;
        };
        if self.seeds.insert(seed) {
            self.coverage.add(&coverage);
        }
        self.failed.extend(record.get("violations").map(|_| seed));
    }
}

#[derive(Default)]
pub struct Journal {
    file: Option<File>,
    totals: Mutex<Totals>,
}

impl Journal {
    pub fn open(path: Option<&Path>) -> Result<Journal> {
        let Some(path) = path else { return Ok(Journal::default()) };
        let file = File::options().create(true).append(true).open(path);
        let file = file.with_context(|| format!("cannot open {}", path.display()))?;
        let mut totals = Totals::default();
        for line in std::fs::read(path)?.split(|byte| *byte == b'\n') {
            totals.add(&serde_json::from_slice(line).unwrap_or_default());
        }
        Ok(Journal { file: Some(file), totals: Mutex::new(totals) })
    }

    pub fn totals(&self) -> MutexGuard<'_, Totals> {
        self.totals.lock().expect("the lock is not poisoned")
    }

    pub fn has(&self, seed: u64) -> bool {
        self.totals().seeds.contains(&seed)
    }

    pub fn record(&self, outcome: &Outcome) -> Result<()> {
        let mut record = json!({"seed": outcome.seed, "coverage": outcome.coverage.to_json()});
        if !outcome.violations.is_empty() {
            // The seed may not replay by the time that somebody reads this.
            let violations = outcome.violations.iter();
            record["violations"] =
                violations.map(|it| format!("{}: {}", it.property, it.detail)).collect();
            record["timeline"] = json!(outcome.timeline);
        }
        self.totals().add(&record);
        let Some(mut file) = self.file.as_ref() else { return Ok(()) };
        let written = file.write_all(format!("\n{record}").as_bytes());
        written.and_then(|()| file.sync_data()).context("cannot write the journal")
    }
}
