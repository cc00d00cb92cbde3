//! A drill that is rejected before it begins replaces the passing report of an earlier run. No test starts a cluster.

#![cfg(test)]

use std::fs;
use std::process::Command;

use serde_json::Value;
use tempfile::TempDir;

const BINARY: &str = env!("CARGO_BIN_EXE_meridian");
const REPORT_FILES: [&str; 3] = ["report.json", "junit.xml", "report.html"];
const EARLIER_REPORT: &str = r#"{"scenario": "earlier", "verdict": "passed"}"#;

const DRILLS_ON_ANY_CLUSTER: [&str; 8] = [
    "run scenario.toml",
    "chaos",
    "region-loss",
    "evacuate",
    "node-loss",
    "transactions",
    "restore",
    "growth",
];
const DRILLS_ON_PLAYGROUNDS: [&str; 2] = ["region-rebuild", "vault-recovery"];

fn all_drills() -> impl Iterator<Item = &'static str> {
    DRILLS_ON_ANY_CLUSTER.into_iter().chain(DRILLS_ON_PLAYGROUNDS)
}

/// A working directory with a scenario file, and a passing report in `reports`.
fn directory_with_passing_report() -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    let scenario = "[[step]]\nfault = 'crash'\nfor = '3s'";
    fs::write(directory.path().join("scenario.toml"), scenario).unwrap();
    let reports = directory.path().join("reports");
    fs::create_dir(&reports).unwrap();
    for name in REPORT_FILES {
        fs::write(reports.join(name), EARLIER_REPORT).unwrap();
    }
    directory
}

/// Runs a drill, and checks that it fails and that its own report, whose error mentions `cause`, is the latest.
fn assert_rejected(directory: &TempDir, arguments: &str, cause: &str) {
    let output = Command::new(BINARY)
        .arg("drill")
        .args(arguments.split(' '))
        .args(["--report", "reports"])
        .current_dir(directory)
        .env("XDG_STATE_HOME", directory.path())
        .env("XDG_CONFIG_HOME", directory.path())
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(1), "{arguments}: {output:?}");
    let read = |name| fs::read_to_string(directory.path().join("reports").join(name)).unwrap();
    let report: Value = serde_json::from_str(&read("report.json")).unwrap();
    assert_eq!(report["verdict"], "failed", "{arguments}: {report}");
    assert!(report["error"].as_str().unwrap().contains(cause), "{arguments}: {report}");
    assert_eq!(report["effect"]["changed_nothing"], true, "{arguments}: {report}");
    assert_eq!(report["cluster"]["is_temporary"], !arguments.contains("--cluster"), "{arguments}");
    assert!(read("junit.xml").contains(r#"name="verdict" value="failed""#), "{arguments}");
    assert!(read("report.html").contains(r#"data-verdict="failed""#), "{arguments}");
}

fn assert_rejected_with_history(arguments: &str, cause: &str) {
    let directory = directory_with_passing_report();
    assert_rejected(&directory, arguments, cause);
    let mut history = fs::read_dir(directory.path().join("reports/history")).unwrap();
    let is_kept = history.any(|entry| {
        fs::read_to_string(entry.unwrap().path().join("report.json")).unwrap() == EARLIER_REPORT
    });
    assert!(is_kept, "{arguments}");
}

#[test]
fn a_missing_access_key_replaces_the_report() {
    for drill in DRILLS_ON_ANY_CLUSTER {
        let arguments = format!("{drill} --cluster missing.json --access-key-file missing.key");
        assert_rejected_with_history(&arguments, "missing.key");
    }
}

#[test]
fn invalid_arguments_replace_the_report() {
    for drill in DRILLS_ON_PLAYGROUNDS {
        let arguments = format!("{drill} --cluster missing.json");
        assert_rejected_with_history(&arguments, "takes no --cluster");
    }
    assert_rejected_with_history("restore --pairs 1", "--pairs requires a rate limit");
    assert_rejected_with_history("run missing.toml", "missing.toml");
}

#[test]
fn a_missing_certificate_authority_replaces_the_report() {
    for drill in all_drills() {
        let arguments = format!("{drill} --cluster missing.json --ca missing.pem");
        assert_rejected_with_history(&arguments, "missing.pem");
    }
}

#[test]
fn a_report_that_cannot_be_copied_to_the_history_is_renamed() {
    for drill in all_drills() {
        let directory = directory_with_passing_report();
        let reports = directory.path().join("reports");
        fs::write(reports.join("history"), "not a directory").unwrap();
        let arguments = format!("{drill} --cluster missing.json");
        assert_rejected(&directory, &arguments, "cannot keep the report");
        let previous = fs::read_to_string(reports.join("report.json.previous-1")).unwrap();
        assert_eq!(previous, EARLIER_REPORT, "{drill}");
    }
}
