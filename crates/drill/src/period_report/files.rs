//! Reads the reports that drills and monitors of any release wrote, as runs.
//!
//! # Invariants
//!
//! - A run counts once, although it may be in the cluster, in a report directory and in its history.
//! - An unreadable report counts as missing evidence, because it could be the report of a failure.
//! - The report of a playground, of another cluster or of a drill that changed nothing is left out.
//!
//! Tested by `period_report/tests`.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use meridian_admin::types::{Figure, Run, RunKind, RunVerdict, TableResult};
use serde::Deserialize as _;
use serde_json::Value;

use super::KIND;
use super::evidence::{ClusterName, Evidence, Period};
use crate::legacy;
use crate::report::count_of;
use crate::report::history::{REPORT_FILE, parse_report, read_report};

/// The start of the id of a run that only a file records. The path follows.
pub(super) const ID_PREFIX: &str = "file:";
/// Deep enough for the histories inside a directory of report directories. It also ends a cycle of symbolic links.
const DEPTH_MAX: usize = 4;
/// A report has its date in whole seconds.
const DATE_ERROR_MS: u64 = 1000;

/// What a report file says about the cluster of its run.
#[derive(PartialEq)]
enum Origin {
    ThisCluster,
    /// The file names no cluster, like that of a monitor.
    Unnamed,
    /// A temporary playground or another cluster.
    Elsewhere,
    /// The drill ended before it changed any cluster.
    Nowhere,
}

struct ReportFile {
    run: Run,
    origin: Origin,
    tables_without_copy: BTreeSet<String>,
}

pub(super) fn include(
    directories: &[PathBuf],
    period: Period,
    evidence: &mut Evidence,
) -> anyhow::Result<()> {
    let mut files = Vec::new();
    for directory in directories {
        let found = files.len();
        find_reports(directory, DEPTH_MAX, &mut files).with_context(|| {
            format!("--include {}: cannot read the directory", directory.display())
        })?;
        if files.len() == found {
            evidence.notes.push(format!("The directory {} has no reports.", directory.display()));
        }
    }
    let mut seen = BTreeSet::new();
    let mut added = Vec::new();
    let mut foreign = 0;
    let mut rejected = 0;
    for file in files {
        let ReportFile { run, origin, tables_without_copy } =
            match read(&file, &evidence.cluster, &mut seen) {
                Ok(Some(found)) => found,
                Ok(None) => continue,
                Err(error) => {
                    evidence.gaps.push(format!("{} could not be read: {error:#}.", file.display()));
                    continue;
                }
            };
        let is_in_period = period.overlaps(run.began_ms, run.ended_ms);
        if origin == Origin::Elsewhere {
            foreign += u64::from(is_in_period);
            continue;
        }
        let stored = evidence.runs.iter_mut().find(|stored| is_same_run(stored, &run));
        // A file that names no cluster must not excuse a table of a stored run.
        let id = match &stored {
            Some(stored) if origin == Origin::ThisCluster => stored.id.clone(),
            _ => run.id.clone(),
        };
        evidence.tables_without_copy.insert(id, tables_without_copy);
        match stored {
            Some(stored) if stored.tables_omitted > 0 && run.tables.len() > stored.tables.len() => {
                stored.tables = run.tables;
                stored.tables_omitted = 0;
            }
            None if origin == Origin::Nowhere => rejected += u64::from(is_in_period),
            None if is_in_period => {
                if origin == Origin::Unnamed {
                    evidence.unattributed_runs.insert(run.id.clone());
                }
                added.push(run);
            }
            Some(_) | None => {}
        }
    }
    let unattributed = evidence.unattributed_runs.len() as u64;
    for (count, text) in [
        (added.len() as u64, "Included from files"),
        (
            unattributed,
            "Counted only if they failed or missed, because their files name no cluster",
        ),
        (foreign, "Left out, because they tested a temporary playground or another cluster"),
        (rejected, "Left out, because they changed nothing"),
    ] {
        if count > 0 {
            evidence.notes.push(format!("{text}: {}.", count_of(count, "run")));
        }
    }
    evidence.runs.extend(added);
    Ok(())
}

/// Collects the report files below a directory. Subdirectories come first, because the directory name of a copy in the
/// history includes its date.
fn find_reports(directory: &Path, depth: usize, files: &mut Vec<PathBuf>) -> std::io::Result<()> {
    let mut below = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        below.push(entry?.path());
    }
    below.sort();
    for path in below.iter().filter(|path| depth > 0 && path.is_dir()) {
        find_reports(path, depth - 1, files)?;
    }
    files.extend(Some(directory.join(REPORT_FILE)).filter(|file| file.is_file()));
    Ok(())
}

/// `None` for a copy of an earlier file, for the output of `meridian report`, and for an interruption that its monitor
/// did not count as an outage.
fn read(
    file: &Path,
    cluster: &ClusterName,
    seen: &mut BTreeSet<u64>,
) -> anyhow::Result<Option<ReportFile>> {
    let content = read_report(file)?;
    let mut hasher = DefaultHasher::new();
    content.hash(&mut hasher);
    let report = parse_report(&content).context("it is not a report")?;
    let is_planned_interruption = report["fault"] == "planned interruption";
    if !seen.insert(hasher.finish()) || report["kind"] == KIND || is_planned_interruption {
        return Ok(None);
    }
    ensure!(report["schema"] == 1, "it is not the report of a drill or a monitor");
    let scenario = report["scenario"].as_str().context("it has no scenario")?;
    let trials = report["trials"].as_array().context("it has no trials")?;
    let began_ms = legacy::began_ms(&report, file)?;
    let worst = |name: &str| -> Option<u64> {
        if let Ok(figure) = Figure::deserialize(&report["figures"][name]) {
            return figure.upper_bound();
        }
        let values: Option<Vec<f64>> = trials.iter().map(|trial| trial[name].as_f64()).collect();
        values?.into_iter().reduce(f64::max).map(|ms| ms.ceil() as u64)
    };
    let nodes = report["environment"]["nodes"].as_array().map(Vec::as_slice).unwrap_or_default();
    let reasons = report["reasons"].as_array().map(Vec::as_slice).unwrap_or_default();
    let reasons: Vec<&str> = reasons.iter().filter_map(Value::as_str).collect();
    let regions: BTreeSet<&str> =
        trials.iter().filter_map(|trial| trial["region"].as_str()).collect();
    let resolution_ms =
        report["rpo_resolution_ms"].as_f64().filter(|_| report["figures"].is_null());
    let resolution_ms = resolution_ms.map_or(0, |ms| ms.ceil() as u64);
    let rows = report["tables"].as_array().map(Vec::as_slice).unwrap_or_default();
    let mut run = Run {
        id: format!("{ID_PREFIX}{}", file.display()),
        kind: if scenario == "monitor" { RunKind::Outage } else { RunKind::Drill },
        scenario: scenario.to_owned(),
        is_planned: matches!(scenario, "evacuate" | "evacuation"),
        region: regions.first().filter(|_| regions.len() == 1).map(|region| (*region).to_owned()),
        began_ms,
        ended_ms: began_ms,
        verdict: legacy::verdict(&report, trials),
        reason: (!reasons.is_empty()).then(|| reasons.join(" ")),
        version: nodes.iter().find_map(|node| node["version"].as_str()).map(str::to_owned),
        rto_ms: worst("rto_ms"),
        rpo_ms: worst("rpo_ms").map(|ms| ms.max(resolution_ms)),
        tables: rows.iter().map(TableResult::deserialize).collect::<Result<_, _>>()?,
        ..Run::default()
    };
    let effect = &report["effect"];
    if effect.is_object() {
        run.region = effect["region"].as_str().map(str::to_owned);
        run.is_planned = effect["is_planned"] == true;
    }
    let origin = origin(&report, &run, cluster);
    let tables_without_copy = rows
        .iter()
        .filter(|row| row["has_lost_copy"] == false)
        .filter_map(|row| row["table"].as_str().map(str::to_owned))
        .collect();
    Ok(Some(ReportFile { run, origin, tables_without_copy }))
}

fn origin(report: &Value, run: &Run, cluster: &ClusterName) -> Origin {
    let stated = report["effect"]["changed_nothing"].as_bool();
    let changed_nothing = stated.unwrap_or_else(|| legacy::changed_nothing(report, run));
    let is_skipped = run.verdict == RunVerdict::Skipped;
    if report["cluster"]["is_temporary"] == true {
        return Origin::Elsewhere;
    }
    if changed_nothing && !is_skipped {
        return Origin::Nowhere;
    }
    match report["cluster"]["id"].as_str().zip(cluster.id.as_deref()) {
        Some((named, own)) if named == own => Origin::ThisCluster,
        Some(_) => Origin::Elsewhere,
        None => Origin::Unnamed,
    }
}

/// Whether both describe the same run. The verdicts must match, so that a recorded pass never hides a file's failure.
fn is_same_run(stored: &Run, file: &Run) -> bool {
    let from_ms = stored.began_ms.saturating_sub(DATE_ERROR_MS);
    let until_ms = stored.ended_ms.max(stored.began_ms);
    stored.kind == file.kind
        && (stored.scenario == file.scenario || stored.kind == RunKind::Outage)
        && stored.verdict == file.verdict
        && (from_ms..=until_ms).contains(&file.began_ms)
}
