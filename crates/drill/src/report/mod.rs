//! The result of a drill or of an observed outage, as HTML, JSON, JUnit XML and terminal text.
//!
//! # Invariants
//!
//! - [`Report::verdict`] is the only source of the verdict, for every format and the exit status.
//! - `report.json` keeps every field of schema 1; fields are only added.
//! - The HTML is one file that loads nothing from the network.
//! - A percentile that includes a trial without recovery is `null`, so that such a trial is never hidden.
//! - What was not measured is reported as such, never as a default.
//!
//! Tested by `report/tests` on recorded histories, without a cluster.

pub mod chart;
pub(crate) mod compare;
mod definitions;
mod environment;
mod figures;
pub(crate) mod history;
mod html;
mod json;
mod junit;
pub(crate) mod markup;
pub mod record;
mod series;
mod statement;
mod subject;
mod table_verdict;
mod tables;
#[cfg(test)]
mod tests;
mod text;
mod timeline;
mod verdict;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use serde::Serialize;

pub use environment::Environment;
pub(crate) use figures::{count_of, duration};
pub use series::{Bucket, LagSample, buckets};
pub use subject::{Effect, TestedCluster};
pub use table_verdict::TableTrial;
pub(crate) use table_verdict::{TableCriteria, TableRpo};
pub use text::Detail;
pub use verdict::{Ending, Objectives, Verdict};

/// The name of the measure and the objective of `--workload`.
pub(crate) const WORKLOAD_STATUS: &str = "workload_exit_status";

/// The measures of one trial; `report/definitions.rs` defines each.
#[derive(Debug, Clone, PartialEq, Default, Serialize)]
pub struct Trial {
    /// Time to recovery; absent if the load did not recover while it was watched.
    pub rto_ms: Option<f64>,
    /// The span of time that the missing writes cover.
    pub rpo_ms: f64,
    /// Acknowledged writes that the survivors did not show at the takeover.
    pub rpo_writes: u64,
    /// The missing writes that were found again, either merged or overwritten.
    pub stranded: u64,
    /// Stranded writes that are visible in the end.
    pub merged: u64,
    /// Writes that lost a conflict with a concurrent write.
    pub overwritten: u64,
    /// Acknowledged writes that are gone.
    pub lost: u64,
    /// Calls of the trial that certainly failed.
    pub failed: u64,
    /// Calls of the trial with an unknown outcome.
    pub unknown: u64,
    /// Longest time without a served call, of any client and of any partition.
    pub gap_ms_max: f64,
    /// All regions, and all replicas in them, hold the same data at the end.
    pub regions_equal: bool,
}

/// What the failback reported about one of the user's own tables.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct UserTable {
    pub table: String,
    pub stranded: u64,
    pub conflicts: u64,
}

/// A trial with its timeline and findings.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct TrialReport {
    pub trial: Trial,
    /// Further measures by name; they appear in the summary.
    pub measures: BTreeMap<String, f64>,
    /// The load over time, relative to T0.
    pub buckets: Vec<Bucket>,
    /// Events with their seconds after T0, in any order.
    pub marks: Vec<(f64, String)>,
    /// What went wrong; any finding fails the trial.
    pub findings: Vec<String>,
    /// The region in which writes were stranded.
    pub region: Option<String>,
    pub user_tables: Vec<UserTable>,
    /// The result of each application table.
    pub tables: Vec<TableTrial>,
    /// What the trial could not measure, and why. It makes the report incomplete.
    pub unmeasured: Vec<String>,
    /// The reason why more writes may be missing than the trial has found. Its RPO is then only a lower bound.
    pub rpo_gap: Option<String>,
}

impl TrialReport {
    /// Whether the field of [`Trial`] with this name is zero only because it was not measured.
    fn is_unknown(&self, name: &str) -> bool {
        let counts_writes = ["rpo_ms", "rpo_writes"].contains(&name);
        counts_writes && self.rpo_gap.is_some() && self.trial.rpo_writes == 0
    }

    /// Counts the stranded writes of the user's tables towards the trial's figures. `tables` has the stranded writes
    /// of each and the conflicts among them, and `rpo_ms` is the time that they span.
    pub(crate) fn add_user_tables(&mut self, tables: BTreeMap<String, (u64, u64)>, rpo_ms: f64) {
        let trial = &mut self.trial;
        self.measures.insert("rpo_ms_drill_table".to_owned(), trial.rpo_ms);
        self.measures.insert("rpo_ms_user_tables".to_owned(), rpo_ms);
        trial.rpo_ms = trial.rpo_ms.max(rpo_ms);
        for (table, (stranded, conflicts)) in tables {
            trial.rpo_writes += stranded;
            trial.stranded += stranded;
            trial.merged += stranded - conflicts;
            trial.overwritten += conflicts;
            self.user_tables.push(UserTable { table, stranded, conflicts });
        }
    }
}

/// A whole drill, or one outage that `meridian monitor` observed.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Report {
    /// For example `region-loss`. `growth`, `restore`, `transactions` and `vault-recovery` have definitions of their own.
    pub scenario: String,
    pub fault: String,
    /// One sentence about the scenario; may be empty.
    pub description: String,
    /// Absent in the report of a monitor, as is `effect`.
    pub cluster: Option<TestedCluster>,
    pub effect: Option<Effect>,
    pub environment: Environment,
    pub seed: Option<u64>,
    /// The rate of writes per second, which is also the rate of reads.
    pub rate: f64,
    /// How long requests must succeed for the load to count as recovered.
    pub window: Duration,
    /// The latency within which they must succeed.
    pub latency_limit: Duration,
    /// The settings of the measurement, as pairs of a label and a value.
    pub settings: Vec<(String, String)>,
    /// What the drill announced that it would do, one sentence for each step.
    pub plan: Vec<String>,
    pub objectives: Objectives,
    /// What the reader should know; a warning does not change the verdict.
    pub warnings: Vec<String>,
    /// The regions that were still out of service when the drill ended.
    pub awaiting_failback: Vec<String>,
    pub ending: Ending,
    pub trials: Vec<TrialReport>,
    /// Measures that belong to the whole drill rather than to one trial. They appear in the summary.
    pub measures: BTreeMap<String, Vec<f64>>,
}

impl Report {
    /// Writes `report.html`, `report.json` and `junit.xml` into a directory. Each file is replaced
    /// atomically, so a reader never sees half of one.
    pub fn write(&self, directory: &Path) -> anyhow::Result<()> {
        let failed = || format!("cannot write the report to {}", directory.display());
        std::fs::create_dir_all(directory).with_context(failed)?;
        for (name, text) in [
            ("report.html", html::page(self)),
            ("junit.xml", junit::document(self)),
            ("report.json", format!("{:#}\n", self.json())),
        ] {
            let partial = directory.join(format!(".{name}.partial"));
            std::fs::write(&partial, text).with_context(failed)?;
            std::fs::rename(&partial, directory.join(name)).with_context(failed)?;
        }
        Ok(())
    }

    /// The scenario and its fault.
    pub(crate) fn title(&self) -> String {
        if self.fault.is_empty() || self.fault == self.scenario {
            self.scenario.clone()
        } else {
            format!("{} ({})", self.scenario, self.fault)
        }
    }

    /// See [`TrialReport::rpo_gap`].
    fn rpo_gap(&self) -> Option<&String> {
        self.trials.iter().find_map(|trial| trial.rpo_gap.as_ref())
    }

    fn kind(&self) -> Kind {
        Kind::of(&self.scenario)
    }
}

/// The kinds of report, which give some fields of [`Trial`] different meanings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Fault,
    Growth,
    Monitor,
    RegionRebuild,
    Restore,
    Transactions,
    VaultRecovery,
}

impl Kind {
    fn of(scenario: &str) -> Kind {
        match scenario {
            "growth" => Kind::Growth,
            "region-rebuild" => Kind::RegionRebuild,
            "restore" => Kind::Restore,
            "transactions" => Kind::Transactions,
            "vault-recovery" => Kind::VaultRecovery,
            "monitor" => Kind::Monitor,
            _ => Kind::Fault,
        }
    }
}

/// Whether a report with this name defines its figures differently from that of a scenario file.
pub(crate) fn is_reserved_name(scenario: &str) -> bool {
    Kind::of(scenario) != Kind::Fault
}

/// Converts nanoseconds to milliseconds, rounded to one decimal.
pub fn ms(nanos: u64) -> f64 {
    (nanos as f64 / 100_000.0).round() / 10.0
}
