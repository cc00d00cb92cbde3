//! Reads the reports that drills and monitors of any release wrote, as runs.
//!
//! # Invariants
//!
//! - A run counts once, although it may be in the cluster, in a report directory and in its history.
//! - A report that cannot be read is a gap, because it could be that of a failure.
//!
//! Tested by `period_report/tests.rs`.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use meridian_admin::types::{Run, RunKind, RunVerdict, TableResult};
use serde::Deserialize as _;
use serde_json::Value;

use super::summary::{Evidence, Period};
use super::{KIND, unix_ms};
use crate::cli::times::moment;
use crate::report::count_of;
use crate::report::history::REPORT_FILE;

/// The start of the id of a run that only a file records. The path follows.
pub(super) const ID_PREFIX: &str = "file:";
/// Reaches the histories of a directory of report directories, and ends a cycle of links.
const DEPTH_MAX: usize = 4;
/// A report has its date in whole seconds.
const DATE_ERROR_MS: u64 = 1000;

pub(super) fn include(
    directories: &[PathBuf],
    period: Period,
    evidence: &mut Evidence,
) -> anyhow::Result<()> {
    let mut files = Vec::new();
    for directory in directories {
        let found = files.len();
        find(directory, DEPTH_MAX, &mut files).with_context(|| {
            format!("--include {}: cannot read the directory", directory.display())
        })?;
        if files.len() == found {
            evidence.notes.push(format!("The directory {} has no reports.", directory.display()));
        }
    }
    let (mut seen, mut added) = (BTreeSet::new(), Vec::new());
    for file in files {
        let run = match read(&file, &mut seen) {
            Ok(Some(run)) => run,
            Ok(None) => continue,
            Err(error) => {
                evidence.gaps.push(format!("{} could not be read: {error:#}.", file.display()));
                continue;
            }
        };
        match evidence.runs.iter_mut().find(|stored| is_same(stored, &run)) {
            Some(stored) if stored.tables_omitted > 0 && run.tables.len() > stored.tables.len() => {
                (stored.tables, stored.tables_omitted) = (run.tables, 0);
            }
            None if period.overlaps(run.began_ms, run.ended_ms) => added.push(run),
            Some(_) | None => {}
        }
    }
    if !added.is_empty() {
        evidence.notes.push(format!(
            "Included from files: {}. A file does not prove that its run was on this cluster, and one from before \
             release 0.5.0 has no results for single tables.",
            count_of(added.len() as u64, "run")
        ));
    }
    evidence.runs.extend(added);
    Ok(())
}

/// Subdirectories come first, because a copy in the history has its date in its name.
fn find(directory: &Path, depth: usize, files: &mut Vec<PathBuf>) -> std::io::Result<()> {
    let mut below = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        below.push(entry?.path());
    }
    below.sort();
    for path in below.iter().filter(|path| depth > 0 && path.is_dir()) {
        find(path, depth - 1, files)?;
    }
    files.extend(Some(directory.join(REPORT_FILE)).filter(|file| file.is_file()));
    Ok(())
}

/// `None` for a copy of an earlier file, and for the output of `meridian report`.
fn read(file: &Path, seen: &mut BTreeSet<u64>) -> anyhow::Result<Option<Run>> {
    let content = std::fs::read(file)?;
    let mut hasher = DefaultHasher::new();
    content.hash(&mut hasher);
    let report: Value = serde_json::from_slice(&content)?;
    if !seen.insert(hasher.finish()) || report["kind"] == KIND {
        return Ok(None);
    }
    ensure!(report["schema"] == 1, "it is not the report of a drill or a monitor");
    let scenario = report["scenario"].as_str().context("it has no scenario")?;
    let trials = report["trials"].as_array().context("it has no trials")?;
    let began_ms = began_ms(&report, file)?;
    let worst = |name: &str| -> Option<u64> {
        let values: Option<Vec<f64>> = trials.iter().map(|trial| trial[name].as_f64()).collect();
        values?.into_iter().reduce(f64::max).map(|ms| ms.ceil() as u64)
    };
    let nodes = report["environment"]["nodes"].as_array().map(Vec::as_slice).unwrap_or_default();
    let reasons = report["reasons"].as_array().map(Vec::as_slice).unwrap_or_default();
    let reasons: Vec<&str> = reasons.iter().filter_map(Value::as_str).collect();
    let regions: BTreeSet<&str> = trials.iter().filter_map(|it| it["region"].as_str()).collect();
    let tables: Option<Vec<TableResult>> = Option::deserialize(&report["tables"])?;
    Ok(Some(Run {
        id: format!("{ID_PREFIX}{}", file.display()),
        kind: if scenario == "monitor" { RunKind::Outage } else { RunKind::Drill },
        scenario: scenario.to_owned(),
        is_planned: matches!(scenario, "evacuate" | "evacuation"),
        region: regions.first().filter(|_| regions.len() == 1).map(|it| (*it).to_owned()),
        began_ms,
        ended_ms: began_ms,
        verdict: verdict(&report, trials),
        reason: (!reasons.is_empty()).then(|| reasons.join(" ")),
        version: nodes.iter().find_map(|node| node["version"].as_str()).map(str::to_owned),
        rto_ms: worst("rto_ms"),
        rpo_ms: worst("rpo_ms"),
        tables: tables.unwrap_or_default(),
        ..Run::default()
    }))
}

/// Releases before 0.3.0 recorded no date.
fn began_ms(report: &Value, file: &Path) -> anyhow::Result<u64> {
    let kept_as = || {
        let name = file.parent()?.file_name()?.to_str()?;
        let time = format!("{}:{}:{}", name.get(..13)?, name.get(13..15)?, name.get(15..18)?);
        moment(&time).ok()
    };
    let recorded = report["environment"]["date"].as_str().and_then(|date| moment(date).ok());
    match recorded.or_else(kept_as) {
        Some(ms) => Ok(ms),
        None => Ok(unix_ms(file.metadata()?.modified()?)),
    }
}

/// Releases before 0.3.0 recorded no verdict either.
fn verdict(report: &Value, trials: &[Value]) -> RunVerdict {
    let is_sound = |trial: &Value| {
        trial["rto_ms"].is_number() && trial["lost"] == 0 && trial["regions_equal"] == true
    };
    match report["verdict"].as_str() {
        Some(name) => RunVerdict::from(name.to_owned()),
        None if !trials.is_empty() && trials.iter().all(is_sound) => RunVerdict::Passed,
        None => RunVerdict::Failed,
    }
}

/// Different verdicts mean different runs, so that a file's failure is never taken for a recorded pass.
fn is_same(stored: &Run, file: &Run) -> bool {
    let (from_ms, until_ms) =
        (stored.began_ms.saturating_sub(DATE_ERROR_MS), stored.ended_ms.max(stored.began_ms));
    stored.kind == file.kind
        && (stored.scenario == file.scenario || stored.kind == RunKind::Outage)
        && stored.verdict == file.verdict
        && (from_ms..=until_ms).contains(&file.began_ms)
}
