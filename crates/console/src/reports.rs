//! The directory of `--reports`: one subdirectory for each drill and for each period of `meridian report`, and
//! `failbacks` for the console's own failbacks.
//!
//! These functions block on the file system.

use meridian_client::operator_file::{self, GENERATED_BYTES_MAX};
use serde_json::Value;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// The number of reports or failbacks that are read, the newest first.
const LISTED_MAX: usize = 50;
const PERIOD_PREFIX: &str = "period-";

/// A JSON file in a subdirectory.
pub struct SavedReport {
    pub directory: String,
    pub written: SystemTime,
    pub content: Value,
}

/// Creates the directory for a drill that begins now, and returns its name.
pub fn create(root: &Path, scenario: &str) -> std::io::Result<String> {
    let time = humantime::format_rfc3339_millis(SystemTime::now()).to_string().replace(':', "");
    let name = format!("{time}-{scenario}");
    fs::create_dir_all(root.join(&name)).map(|()| name)
}

pub fn drills(root: &Path) -> Vec<SavedReport> {
    let mut reports = read_newest(root, |name| name == "report.json");
    reports.retain(|report| !report.directory.starts_with(PERIOD_PREFIX));
    reports
}

/// The directory of the report on a period. A new report on the same period replaces the previous one.
pub fn period_directory(period: &str) -> String {
    format!("{PERIOD_PREFIX}{period}")
}

/// The responses of failbacks, which list stranded writes.
pub fn failbacks(root: &Path) -> Vec<SavedReport> {
    read_newest(root, |name| name.starts_with("failback-") && name.ends_with(".json"))
}

pub fn save_failback(root: &Path, response: &Value) -> std::io::Result<()> {
    let directory = root.join("failbacks");
    let since_epoch = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    fs::create_dir_all(&directory)?;
    let file = directory.join(format!("failback-{}.json", since_epoch.as_micros()));
    meridian_server::process::replace_file(&file, format!("{response:#}\n").as_bytes())
}

/// The `report.html` of a subdirectory. The name is compared with the existing ones, and never used as a path.
pub fn html(root: &Path, name: &str) -> Option<String> {
    let directory =
        entries(root).find(|path| path.file_name().is_some_and(|file_name| file_name == name))?;
    operator_file::read_within(&directory.join("report.html"), GENERATED_BYTES_MAX).ok()
}

fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
}

fn read_newest(root: &Path, is_wanted: fn(&str) -> bool) -> Vec<SavedReport> {
    let name = |path: &Path| path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let files = entries(root)
        .flat_map(|directory| entries(&directory))
        .filter(|file| is_wanted(&name(file)));
    let mut files: Vec<_> =
        files.filter_map(|file| Some((file.metadata().ok()?.modified().ok()?, file))).collect();
    files.sort_by(|left, right| right.cmp(left));
    let read = |(written, file): (SystemTime, PathBuf)| {
        let text = operator_file::read_within(&file, GENERATED_BYTES_MAX).ok()?;
        let content = serde_json::from_str(&text).ok()?;
        Some(SavedReport { directory: name(file.parent()?), written, content })
    };
    files.into_iter().take(LISTED_MAX).filter_map(read).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_cannot_leave_the_directory() {
        let outer = tempfile::tempdir().unwrap();
        let root = outer.path().join("reports");
        let name = create(&root, "region-loss").unwrap();
        fs::write(root.join(&name).join("report.html"), "inside").unwrap();
        fs::write(outer.path().join("report.html"), "outside").unwrap();
        assert_eq!(html(&root, &name).unwrap(), "inside");
        for name in ["..", &format!("{name}/../.."), outer.path().to_str().unwrap()] {
            assert_eq!(html(&root, name), None, "{name}");
        }
    }
}
