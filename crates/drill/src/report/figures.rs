//! The figures of a report as rows of text, shared by the HTML page and the terminal.
//!
//! # Invariants
//!
//! - An RPO below the resolution of the load is never shown as a number.
//! - A 99th percentile is shown only for at least [`P99_VALUES_MIN`] values.
//!
//! Tested by `report/tests`.

pub(crate) use meridian_client::readable::{count_of, milliseconds as duration};
use std::collections::BTreeMap;

use meridian_admin::types::Figure;

use super::{Kind, Report, Trial, WORKLOAD_STATUS};
use crate::measure::rpo_rto::percentile;

/// The smallest number of values for which the 99th percentile can differ from the maximum.
const P99_VALUES_MIN: usize = 100;

/// The drill fails if any of these figures is not zero.
const MUST_BE_ZERO: [&str; 3] = ["lost", "lost_updates_evacuation", "lost_updates_failback"];

type Field = (&'static str, &'static str, fn(&Trial) -> f64);

/// The numeric fields of a trial: name, column heading, value. No recovery is an infinite RTO.
const FIELDS: [Field; 10] = [
    ("rto_ms", "RTO", |trial| trial.rto_ms.unwrap_or(f64::INFINITY)),
    ("rpo_ms", "RPO", |trial| trial.rpo_ms),
    ("rpo_writes", "missing", |trial| trial.rpo_writes as f64),
    ("stranded", "stranded", |trial| trial.stranded as f64),
    ("merged", "merged", |trial| trial.merged as f64),
    ("overwritten", "overwritten", |trial| trial.overwritten as f64),
    ("lost", "lost", |trial| trial.lost as f64),
    ("failed", "failed", |trial| trial.failed as f64),
    ("unknown", "unknown", |trial| trial.unknown as f64),
    ("gap_ms_max", "gap of one client", |trial| trial.gap_ms_max),
];

/// Rows of cells; the first row is the heading.
pub(super) type Rows = Vec<Vec<String>>;

impl Report {
    /// The growth drill injects no fault, so its report omits the fields about recovery.
    fn fields(&self) -> &'static [Field] {
        let from = FIELDS.iter().position(|field| self.kind() != Kind::Growth || field.0 == "lost");
        &FIELDS[from.unwrap_or(0)..]
    }

    /// Every measure with its values over the trials.
    pub(super) fn all_measures(&self) -> Vec<(String, Vec<f64>)> {
        let mut all: Vec<(String, Vec<f64>)> = self
            .fields()
            .iter()
            .map(|(name, ..)| ((*name).to_owned(), self.values(name)))
            .collect();
        let mut extra: BTreeMap<String, Vec<f64>> = BTreeMap::new();
        for (name, value) in self.trials.iter().flat_map(|result| &result.measures) {
            extra.entry(name.clone()).or_default().push(*value);
        }
        all.extend(extra);
        all.extend(self.measures.clone());
        all
    }

    /// One measure over the trials that have it.
    pub(super) fn values(&self, name: &str) -> Vec<f64> {
        let field = FIELDS.iter().find(|field| field.0 == name);
        let values = self.trials.iter().filter_map(|result| match (field, name) {
            _ if result.is_unknown(name) => None,
            (Some((.., of)), _) => Some(of(&result.trial)),
            (None, "failed_requests") => Some((result.trial.failed + result.trial.unknown) as f64),
            (None, _) => result.measures.get(name).copied(),
        });
        values.collect()
    }

    /// The time between two writes of the load, below which an RPO cannot be seen.
    pub(super) fn resolution_ms(&self) -> Option<f64> {
        let applies = matches!(self.kind(), Kind::Fault | Kind::Monitor | Kind::RegionRebuild)
            && self.rate > 0.0;
        applies.then(|| 1000.0 / self.rate)
    }

    /// The RTO of the drill's own load in the worst trial.
    pub(super) fn rto_ms(&self) -> Figure {
        match self.worst("rto_ms") {
            _ if self.kind() == Kind::Growth => Figure::unknown("the drill injects no fault"),
            None => Figure::unknown("no trial was completed"),
            Some(ms) if ms.is_finite() => Figure::measured(ms.ceil() as u64),
            Some(_) => Figure::unknown("service did not recover while it was observed"),
        }
    }

    /// The RPO of the worst trial. Below the resolution of the load, it is only bounded.
    pub(super) fn rpo_ms(&self) -> Figure {
        let resolution_ms = self.resolution_ms().unwrap_or(0.0);
        if let Some(reason) = self.rpo_gap() {
            let found = Figure::measured(self.worst("rpo_ms").unwrap_or(0.0) as u64);
            return found.max(Figure::unknown(reason));
        }
        match self.worst("rpo_ms") {
            _ if matches!(self.kind(), Kind::Growth | Kind::VaultRecovery) => {
                Figure::unknown("the drill interrupts no writes")
            }
            None => Figure::unknown("no trial was completed"),
            Some(ms) if ms < resolution_ms => Figure::AtMost { value: resolution_ms.ceil() as u64 },
            Some(ms) => Figure::measured(ms.ceil() as u64),
        }
    }

    fn worst(&self, name: &str) -> Option<f64> {
        self.values(name).into_iter().reduce(f64::max)
    }

    pub(crate) fn show(&self, name: &str, value: Option<f64>) -> String {
        match value {
            None => "not measured".to_owned(),
            Some(value) if ["rpo_ms", "rpo_writes"].contains(&name) && self.rpo_gap().is_some() => {
                format!("at least {}", show(name, value, None))
            }
            Some(value) => show(name, value, self.resolution_ms()),
        }
    }

    /// The statistics that are shown for the given number of values: their headings and percentiles.
    fn statistics(values: usize) -> &'static [(&'static str, f64)] {
        match values {
            0 | 1 => &[("result", 100.0)],
            2..P99_VALUES_MIN => &[("median", 50.0), ("maximum", 100.0)],
            _ => &[("median", 50.0), ("p99", 99.0), ("maximum", 100.0)],
        }
    }

    /// The main results that `is_shown` selects by name, each beside its objective.
    pub(super) fn result_rows(&self, is_shown: impl Fn(&str) -> bool) -> Rows {
        let statistics = Self::statistics(self.trials.len());
        let checks = self.checks();
        let mut head = vec!["figure"];
        head.extend(statistics.iter().map(|(heading, _)| *heading));
        head.extend(["objective", ""]);
        let mut rows = vec![head.into_iter().map(str::to_owned).collect::<Vec<_>>()];
        for (name, label) in self.headline_figures().iter().filter(|figure| is_shown(figure.0)) {
            let values = self.values(name);
            let (objective, met) = match checks.iter().find(|check| check.name == *name) {
                Some(check) => (format!("at most {}", check.show(check.limit)), check.met),
                None if values.is_empty() => continue,
                None if MUST_BE_ZERO.contains(name) => {
                    ("0".to_owned(), Some(values.iter().all(|n| *n == 0.0)))
                }
                None if ["rto_ms", "rpo_ms", "failed_requests"].contains(name) => {
                    ("none set".to_owned(), None)
                }
                None => (String::new(), None),
            };
            let mut row = vec![(*label).to_owned()];
            row.extend(
                statistics
                    .iter()
                    .map(|(_, percent)| self.show(name, percentile(&values, *percent))),
            );
            row.push(objective);
            row.push(met.map_or("", |met| if met { "met" } else { "MISSED" }).to_owned());
            rows.push(row);
        }
        rows
    }

    pub(super) fn headline_figures(&self) -> &'static [(&'static str, &'static str)] {
        const RTO: (&str, &str) = ("rto_ms", "Recovery time (RTO)");
        const RPO: (&str, &str) = ("rpo_ms", "Recovery point (RPO)");
        const FAILED: (&str, &str) = ("failed_requests", "Requests failed or with unknown outcome");
        const WORKLOAD: (&str, &str) = (WORKLOAD_STATUS, "Exit status of the workload");
        match self.kind() {
            Kind::Growth => &[
                ("partitions_at_start", "Partitions at the start"),
                ("partitions_at_end", "Partitions at the end"),
                ("nodes_at_end", "Nodes at the end"),
                ("lost", "Items that lack a write"),
                FAILED,
                ("split_pause_p99_ms", "Pause of writes at a split, p99, at most"),
                ("bytes_deviation_percent", "Largest deviation of a node's bytes, in percent"),
            ],
            Kind::RegionRebuild => &[
                RTO,
                RPO,
                ("rebuild_ms", "Time until the region was complete"),
                ("rpo_writes", "Acknowledged writes that only the lost disks had"),
                ("lost", "Other acknowledged writes lost"),
                FAILED,
            ],
            Kind::Restore => &[RTO, RPO, ("lost", "Items that lack a write"), FAILED],
            Kind::VaultRecovery => &[
                RTO,
                ("cluster_start_ms", "Starting the empty cluster"),
                ("recover_ms", "Recovering from the vault"),
                ("lost", "Items missing or different"),
            ],
            Kind::Transactions => &[RTO, RPO, ("lost", "Violations found"), FAILED, WORKLOAD],
            Kind::Fault | Kind::Monitor => &[
                RTO,
                ("outage_ms", "Longest time without a response"),
                ("clients_left_ms", "Time until all clients had moved"),
                RPO,
                ("rpo_ms_user_tables", "RPO of application tables, from their versions"),
                ("lag_ms_p50", "Replication lag before the fault, median"),
                ("lag_ms_p99", "Replication lag before the fault, p99"),
                ("rpo_writes", "Acknowledged writes missing at the failover"),
                ("lost", "Acknowledged writes lost"),
                ("lost_updates_failover", "Counter updates lost in a failover"),
                ("lost_updates_evacuation", "Counter updates lost in an evacuation"),
                ("lost_updates_failback", "Counter updates lost in a failback"),
                ("lost_updates_return", "Counter updates lost in the return"),
                FAILED,
                WORKLOAD,
            ],
        }
    }

    /// Every measure by its name in JSON.
    pub(super) fn measure_rows(&self) -> Rows {
        let measures = self.all_measures();
        let most = measures.iter().map(|(_, values)| values.len()).max().unwrap_or(0);
        let statistics = Self::statistics(most);
        let head = statistics.iter().map(|(heading, _)| (*heading).to_owned());
        let mut rows = vec![std::iter::once("figure".to_owned()).chain(head).collect::<Vec<_>>()];
        for (name, values) in measures {
            let cell = |(heading, percent): &(&str, f64)| match *heading {
                "p99" if values.len() < P99_VALUES_MIN => String::new(),
                _ => self.show(&name, percentile(&values, *percent)),
            };
            rows.push(std::iter::once(name.clone()).chain(statistics.iter().map(cell)).collect());
        }
        rows
    }

    /// One row for each trial.
    pub(super) fn trial_rows(&self) -> Rows {
        let head =
            ["trial"].into_iter().chain(self.fields().iter().map(|field| field.1)).chain(["equal"]);
        let mut rows = vec![head.map(str::to_owned).collect::<Vec<_>>()];
        for (number, result) in (1..).zip(&self.trials) {
            let mut row = vec![format!("{number}")];
            for (name, _, of) in self.fields() {
                let value = if result.is_unknown(name) { None } else { Some(of(&result.trial)) };
                row.push(self.show(name, value));
            }
            let equal = if result.trial.regions_equal { "yes" } else { "NO" };
            row.push(if self.kind() == Kind::Monitor { "not checked" } else { equal }.to_owned());
            rows.push(row);
        }
        rows
    }

    /// The stranded and conflicting writes of each of the user's tables, summed over the trials.
    pub(super) fn user_tables(&self) -> BTreeMap<&str, (u64, u64)> {
        let mut tables: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
        for table in self.trials.iter().flat_map(|result| &result.user_tables) {
            let sums = tables.entry(&table.table).or_default();
            *sums = (sums.0 + table.stranded, sums.1 + table.conflicts);
        }
        tables
    }

    pub(super) fn user_table_rows(&self) -> Rows {
        let head = ["application table", "stranded writes", "conflicts"].map(str::to_owned);
        let rows = self.user_tables().into_iter().map(|(table, (stranded, conflicts))| {
            vec![table.to_owned(), stranded.to_string(), conflicts.to_string()]
        });
        std::iter::once(head.to_vec()).chain(rows).collect()
    }
}

/// A value of a measure, with its unit if it is a time.
pub(super) fn show(name: &str, value: f64, resolution_ms: Option<f64>) -> String {
    match resolution_ms {
        Some(resolution)
            if ["rpo_ms", "rpo_ms_drill_table"].contains(&name) && value < resolution =>
        {
            format!("under {}", duration(resolution))
        }
        _ if name.split('_').any(|word| word == "ms") => duration(value),
        _ => number(value),
    }
}

fn number(value: f64) -> String {
    if !value.is_finite() {
        "never".to_owned()
    } else if value.abs() < 10.0 && value.fract() != 0.0 {
        format!("{value:.2}")
    } else {
        format!("{value:.0}")
    }
}
