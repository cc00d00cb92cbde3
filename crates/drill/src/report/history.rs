//! Keeps every report. A report directory holds the latest one, and `history` in it has a copy of each.
//!
//! Tested below.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Context as _, anyhow};
use meridian_client::operator_file::{self, GENERATED_BYTES_MAX};
use meridian_client::readable::excerpt;
use serde::Deserialize;
use serde_json::Value;

pub const REPORT_FILE: &str = "report.json";
const HISTORY: &str = "history";
/// The files that accompany [`REPORT_FILE`] in every report.
const RENDERED_FILES: [&str; 2] = ["report.html", "junit.xml"];
/// The maximum number of characters of the scenario's name that a directory name includes.
const NAME_CHARS_MAX: usize = 60;

/// The field that every report has.
#[derive(Deserialize)]
struct Header {
    #[serde(rename = "schema")]
    _schema: u64,
}

pub fn read_report(file: &Path) -> std::io::Result<String> {
    operator_file::read_within(file, GENERATED_BYTES_MAX)
}

/// Parses a report of any kind. Other JSON is refused before its tree is built, which can take many times its size.
pub fn parse_report(text: &str) -> anyhow::Result<Value> {
    serde_json::from_str::<Header>(text).map_err(|error| anyhow!(excerpt(error)))?;
    Ok(serde_json::from_str(text)?)
}

/// Copies the report in a directory to the history, unless it is there already. Returns the directory of the copy,
/// or `None` if there is no report. The report may be of any release.
pub fn copy_to_history(directory: &Path) -> anyhow::Result<Option<PathBuf>> {
    let failed = || format!("cannot keep the report in {}", directory.join(HISTORY).display());
    directory.join(REPORT_FILE).is_file().then(|| copy(directory)).transpose().with_context(failed)
}

/// Keeps the previous report before a new run replaces it. The history may still lack it.
///
/// If the copy fails, the report's files get a suffix such as `.previous-1`, so that the new report does not
/// destroy them.
pub fn preserve_previous(directory: &Path) -> anyhow::Result<()> {
    let Err(error) = copy_to_history(directory) else { return Ok(()) };
    let renamed = |name: &str, number: u32| directory.join(format!("{name}.previous-{number}"));
    let mut number = 1;
    while renamed(REPORT_FILE, number).exists() {
        number += 1;
    }
    for name in RENDERED_FILES.into_iter().chain([REPORT_FILE]) {
        // The caller reports the failed copy, which usually has the same cause as a failure here.
        let _ = fs::rename(directory.join(name), renamed(name, number));
    }
    Err(error)
}

fn copy(directory: &Path) -> std::io::Result<PathBuf> {
    let file = directory.join(REPORT_FILE);
    let content = operator_file::read_bytes(&file, GENERATED_BYTES_MAX)?;
    let report = parse_report(&String::from_utf8_lossy(&content)).unwrap_or_default();
    // A file that has no date, or cannot be parsed, is kept under its time of modification.
    let date = report["environment"]["date"].as_str();
    let began = date.and_then(|date| humantime::parse_rfc3339(date).ok());
    let began = began.map_or_else(|| file.metadata()?.modified(), Ok)?;
    let name = name(began, report["scenario"].as_str().unwrap_or("drill"));
    let mut target = directory.join(HISTORY).join(&name);
    for number in 2.. {
        match operator_file::read_bytes(&target.join(REPORT_FILE), GENERATED_BYTES_MAX) {
            Ok(kept) if kept == content => return Ok(target),
            Ok(_) => target.set_file_name(format!("{name}-{number}")),
            Err(_) => break,
        }
    }
    fs::create_dir_all(&target)?;
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let is_attachment = name.starts_with("failback-") && name.ends_with(".json")
            || name.starts_with("workload-") && name.ends_with(".log");
        let is_page = RENDERED_FILES.contains(&name.as_str());
        if is_page || is_attachment && entry.metadata()?.modified()? >= began {
            fs::copy(entry.path(), target.join(name))?;
        }
    }
    // The report file is written last, because it marks the copy as complete.
    let partial = target.join(".partial");
    fs::write(&partial, content)?;
    fs::rename(partial, target.join(REPORT_FILE))?;
    Ok(target)
}

/// The directory name of a copy. The scenario's name is sanitized, because a scenario file could make it a path.
fn name(began: SystemTime, scenario: &str) -> String {
    let time = humantime::format_rfc3339_seconds(began).to_string().replace(':', "");
    let safe = |letter: char| if letter.is_ascii_alphanumeric() { letter } else { '-' };
    format!("{time}-{}", scenario.chars().take(NAME_CHARS_MAX).map(safe).collect::<String>())
}

/// The directories of the kept reports, oldest first.
pub fn list_history(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory.join(HISTORY)).into_iter().flatten().flatten();
    let mut kept: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    kept.retain(|path| path.join(REPORT_FILE).is_file());
    kept.sort();
    kept
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::Report;

    #[test]
    fn every_report_is_kept_once_with_its_own_attachments() {
        let folder = tempfile::tempdir().unwrap();
        let directory = folder.path();
        assert_eq!(copy_to_history(directory).unwrap(), None);
        let write = |name: &str, text: &str| {
            fs::write(directory.join(name), text).unwrap();
            fs::File::options().write(true).open(directory.join(name)).unwrap()
        };
        let old = include_str!("../../samples/report-1.json");
        write(REPORT_FILE, old).set_modified(SystemTime::UNIX_EPOCH).unwrap();
        let first = copy_to_history(directory).unwrap().unwrap();
        assert!(first.ends_with("history/1970-01-01T000000Z-region-loss"), "{first:?}");
        write("failback-a-4.json", "{}").set_modified(SystemTime::UNIX_EPOCH).unwrap();
        let mut report = Report { scenario: "../up".into(), ..Report::default() };
        report.environment.date = "2020-01-01T00:00:00Z".into();
        for rate in [1.0, 1.0, 2.0] {
            write("workload-1.log", &rate.to_string());
            Report { rate, ..report.clone() }.write(directory).unwrap();
            copy_to_history(directory).unwrap();
        }
        let kept = list_history(directory);
        let read = |at: usize, name| fs::read_to_string(kept[at].join(name)).ok();
        assert_eq!((kept.len(), read(0, REPORT_FILE).unwrap().as_str()), (3, old));
        assert!(kept[2].ends_with("history/2020-01-01T000000Z----up-2"), "{kept:?}");
        assert_eq!([1, 2].map(|at| read(at, "workload-1.log").unwrap()), ["1", "2"]);
        assert!(read(2, "report.html").is_some() && read(2, "failback-a-4.json").is_none());
    }
}
