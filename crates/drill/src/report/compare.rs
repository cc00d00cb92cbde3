//! `meridian drill compare`: two saved reports side by side.
//!
//! # Invariants
//!
//! - It reads the reports of every release. What a report lacks is shown as absent, never as zero.
//!
//! Tested below, with a sample of the oldest format.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::figures::{Rows, show};
use super::history::{self, REPORT_FILE};
use super::json::SCHEMA;
use super::text::add_table;
use crate::cli::page::Page;

/// Shown for what a report does not contain.
const ABSENT: &str = "-";
/// The facts that precede the figures: label, and JSON pointer.
const FACTS: [(&str, &str); 7] = [
    ("scenario", "/scenario"),
    ("fault", "/fault"),
    ("verdict", "/verdict"),
    ("date", "/environment/date"),
    ("measured by", "/environment/version"),
    ("writes per second", "/rate"),
    ("round trip, ms", "/latency_ms"),
];

/// The fields that every release has written.
#[derive(Deserialize)]
struct RequiredFields {
    schema: u32,
    trials: Vec<Value>,
    summary: Map<String, Value>,
}

struct SavedReport {
    file: PathBuf,
    required: RequiredFields,
    document: Value,
}

pub struct Comparison([SavedReport; 2]);

impl SavedReport {
    fn read(path: &Path) -> anyhow::Result<SavedReport> {
        let file = if path.is_dir() { path.join(REPORT_FILE) } else { path.to_owned() };
        let content = history::read_report(&file)
            .with_context(|| format!("cannot read {}", file.display()))?;
        let invalid =
            || format!("{} is not a report; give a {REPORT_FILE} or its directory", file.display());
        let document = history::parse_report(&content).with_context(invalid)?;
        let required = RequiredFields::deserialize(&document).with_context(invalid)?;
        ensure!(
            required.schema == SCHEMA,
            "{} has schema {}, but this release reads schema {SCHEMA}; use the release that wrote it",
            file.display(),
            required.schema
        );
        Ok(SavedReport { file, required, document })
    }

    fn fact(&self, pointer: &str) -> &Value {
        self.document.pointer(pointer).unwrap_or(&Value::Null)
    }

    /// The RTO is infinite if the load did not recover.
    fn figure(&self, name: &str, statistic: &str) -> Option<f64> {
        let value = self.required.summary.get(name)?[statistic].as_f64();
        value.or((name == "rto_ms" && !self.required.trials.is_empty()).then_some(f64::INFINITY))
    }

    fn format_figure(&self, name: &str, statistic: &str) -> String {
        let resolution_ms = self.document["rpo_resolution_ms"].as_f64();
        self.figure(name, statistic)
            .map_or(ABSENT.to_owned(), |value| show(name, value, resolution_ms))
    }
}

impl Comparison {
    /// Reads two reports. The latest one in `directory` stands in for a missing second, and its predecessor for a
    /// missing first.
    pub fn read(paths: &[PathBuf], directory: &Path) -> anyhow::Result<Comparison> {
        let kept = history::list_history(directory);
        let (first, second) = match (paths, kept.as_slice()) {
            ([first, second, ..], _) | ([], [.., first, second]) => {
                (first.as_path(), second.as_path())
            }
            ([first], _) => (first.as_path(), directory),
            ([], _) => anyhow::bail!(
                "{} has fewer than two reports; name two reports, or another directory with --report",
                directory.display()
            ),
        };
        Ok(Comparison([SavedReport::read(first)?, SavedReport::read(second)?]))
    }

    /// The figures of the second report, and then those that only the first has.
    fn names(&self) -> Vec<&String> {
        let [first, second] = self.0.each_ref().map(|report| &report.required.summary);
        second.keys().chain(first.keys().filter(|name| !second.contains_key(*name))).collect()
    }

    /// The second median minus the first.
    fn change(&self, name: &str) -> Option<f64> {
        let change = self.0[1].figure(name, "p50")? - self.0[0].figure(name, "p50")?;
        change.is_finite().then(|| (change * 1000.0).round() / 1000.0)
    }

    fn warnings(&self) -> Vec<String> {
        let [first, second] = &self.0;
        let differing = [("scenario", "scenarios"), ("fault", "faults"), ("rate", "rates")];
        let differing = differing
            .into_iter()
            .filter(|(field, _)| first.document[field] != second.document[field]);
        differing.map(|(_, what)| format!("the reports are of different {what}")).collect()
    }

    pub fn json(&self) -> Value {
        let side = |report: &SavedReport| {
            let mut side = json!({ "file": report.file.display().to_string(), "trials": report.required.trials.len() });
            for (_, pointer) in FACTS {
                side[pointer.rsplit('/').next().unwrap_or(pointer)] = report.fact(pointer).clone();
            }
            side
        };
        let figures = self.names().into_iter().map(|name| {
            let [first, second] = self.0.each_ref().map(|report| report.required.summary.get(name));
            (name.clone(), json!({ "first": first, "second": second, "change": self.change(name) }))
        });
        json!({
            "first": side(&self.0[0]),
            "second": side(&self.0[1]),
            "figures": figures.collect::<Map<_, _>>(),
            "warnings": self.warnings(),
        })
    }

    pub fn table(&self) -> String {
        let row = |label: &str, cell: &dyn Fn(&SavedReport) -> String| {
            vec![label.to_owned(), cell(&self.0[0]), cell(&self.0[1])]
        };
        let mut facts: Rows = vec![["", "first", "second"].map(str::to_owned).to_vec()];
        facts.extend(FACTS.map(|(label, pointer)| {
            row(label, &|report| match report.fact(pointer) {
                Value::Null => ABSENT.to_owned(),
                Value::String(text) => text.replace(char::is_control, " "),
                other => {
                    other.as_f64().map_or_else(|| other.to_string(), |number| number.to_string())
                }
            })
        }));
        facts.push(row("trials", &|report| report.required.trials.len().to_string()));
        let head = ["median / maximum", "first", "second", "change of the median"];
        let mut figures: Rows = vec![head.map(str::to_owned).to_vec()];
        for name in self.names() {
            let mut cells = row(name, &|report| match report.figure(name, "max") {
                Some(_) => format!(
                    "{} / {}",
                    report.format_figure(name, "p50"),
                    report.format_figure(name, "max")
                ),
                None => ABSENT.to_owned(),
            });
            cells.extend(self.change(name).filter(|change| *change != 0.0).map(|change| {
                format!(
                    "{}{}",
                    if change > 0.0 { '+' } else { '-' },
                    show(name, change.abs(), None)
                )
            }));
            figures.push(cells);
        }
        let mut page = Page::default();
        page.path("first:  ", &self.0[0].file).path("second: ", &self.0[1].file);
        for warning in self.warnings() {
            page.text(&format!("warning: {warning}"));
        }
        add_table(&mut page, &facts);
        add_table(&mut page, &figures);
        page.render(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::{Report, Trial, TrialReport};

    #[test]
    fn a_report_with_only_the_required_fields_is_compared_with_the_latest() {
        let folder = tempfile::tempdir().unwrap();
        let trial = |rto_ms| TrialReport {
            trial: Trial { rto_ms, ..Trial::default() },
            measures: [("lost_updates".to_owned(), 2.0)].into(),
            ..TrialReport::default()
        };
        let trials = vec![trial(Some(250.0)), trial(None)];
        let report =
            Report { scenario: "region-loss".into(), rate: 300.0, trials, ..Report::default() };
        report.write(folder.path()).unwrap();
        let old = Path::new(env!("CARGO_MANIFEST_DIR")).join("samples/report-1.json");
        let comparison = Comparison::read(&[old], folder.path()).unwrap();
        let table = comparison.table();
        let lines: Vec<String> = table
            .lines()
            .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "))
            .collect();
        for line in [
            "verdict - failed",
            "rto_ms 1.10 s / 1.10 s 250 ms / never -850 ms",
            "lost_updates - 2 / 2",
            "failback_ms 900 ms / 900 ms -",
            "warning: the reports are of different faults",
        ] {
            assert!(lines.iter().any(|shown| shown == line), "{line} is not in {table}");
        }
        let json = comparison.json();
        assert_eq!(json["figures"]["rto_ms"]["change"], -850.0);
        assert_eq!(json["figures"]["lost_updates"]["first"], Value::Null);
    }

    #[test]
    fn what_is_no_report_is_named() {
        let folder = tempfile::tempdir().unwrap();
        let error = |paths: &[PathBuf]| {
            format!("{:#}", Comparison::read(paths, folder.path()).err().unwrap())
        };
        assert!(error(&[]).contains("fewer than two reports"));
        assert!(error(&[folder.path().to_owned()]).contains("cannot read"));
        for (content, expected) in [
            ("<html>", "is not a report"),
            ("{\"schema\": 1}", "is not a report"),
            ("{\"schema\": 2, \"trials\": [], \"summary\": {}}", "has schema 2"),
        ] {
            std::fs::write(folder.path().join(REPORT_FILE), content).unwrap();
            assert!(error(&[folder.path().to_owned()]).contains(expected), "{content}");
        }
    }
}
